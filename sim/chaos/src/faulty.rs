//! A node's disk and sockets, with the faults that the board names.

use std::{
    collections::BTreeMap,
    io::{self, IoSliceMut},
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bruit_env::{
    AlignedBuf, BoxFut, Conn, DirEntry, DirLock, Disk, DiskFile, Ends, Env, Listener, Net, Open,
};
use bruit_plans::fault::Kind;
use bytes::Bytes;
use futures_util::TryFutureExt;
use parking_lot::Mutex;
use quinn::{
    AsyncUdpSocket, UdpPoller,
    udp::{RecvMeta, Transmit},
};
use rustix::io::Errno;
use tokio::{sync::mpsc, time::Instant};

use crate::{
    application,
    board::Board,
    cpu,
    line::UDP_HEADERS,
    link::{self, arrival},
};

/// Most datagrams on their way from a socket to one port. More are lost.
const TRAVELLING_MAX: usize = 16_384;

/// Wrap the environment of the node at position `node`.
pub(crate) fn env(inner: Env, node: usize, board: Arc<Board>) -> Env {
    let net = Arc::new(Faulty { inner: inner.net, node, board });
    Env { disk: net.wrap(inner.disk), net, ..inner }
}

struct Faulty<T: ?Sized> {
    inner: Arc<T>,
    node: usize,
    board: Arc<Board>,
}

impl<T: ?Sized> Faulty<T> {
    fn wrap<U: ?Sized>(&self, inner: Arc<U>) -> Arc<Faulty<U>> {
        Arc::new(Faulty { inner, node: self.node, board: Arc::clone(&self.board) })
    }

    /// Wait while the disk hangs or is being copied, and fail if it does.
    async fn reach_disk(&self) -> io::Result<()> {
        let node = self.node;
        self.board.until(|now| now.on_node(node, Kind::HangDisk).is_none() && now.frozen != Some(node)).await;
        let mut now = self.board.now.lock();
        if now.plain_on_node(node, Kind::FailDisk).is_none() {
            return Ok(());
        }
        now.disk_errors.insert(node, Instant::now());
        Err(Errno::IO.into())
    }

    /// Do an operation that the kernel cannot answer from memory.
    fn on_disk<'a, R>(
        &'a self,
        operation: impl FnOnce() -> BoxFut<'a, io::Result<R>> + Send + 'a,
    ) -> BoxFut<'a, io::Result<R>>
    where
        T: Send + Sync,
    {
        Box::pin(async move {
            self.reach_disk().await?;
            operation().await
        })
    }
}

impl Net for Faulty<dyn Net> {
    fn bind_udp(&self, address: SocketAddr) -> BoxFut<'_, io::Result<Arc<dyn AsyncUdpSocket>>> {
        Box::pin(async move {
            let socket = self.inner.bind_udp(address).await?;
            self.board.now.lock().udp_ports.insert(socket.local_addr()?.port(), self.node);
            Ok(Arc::new(Socket {
                inner: socket,
                node: self.node,
                board: Arc::clone(&self.board),
                paths: Mutex::default(),
            }) as _)
        })
    }

    fn listen(&self, address: SocketAddr) -> BoxFut<'_, io::Result<Box<dyn Listener>>> {
        if !self.board.now.lock().tcp_ports.contains_key(&address.port()) {
            return self.inner.listen(address);
        }
        Box::pin(async move {
            let port = if self.board.plan.is_simulated() { address.port() } else { 0 };
            let inner = self.inner.listen(SocketAddr::new(address.ip(), port)).await?;
            let inside = inner.local_addr()?;
            self.board.change(|now| now.listening.insert(self.node, inside));
            Ok(Box::new(BehindFaultProxy { inner, address, node: self.node, board: Arc::clone(&self.board) })
                as _)
        })
    }

    fn connect(&self, address: SocketAddr) -> BoxFut<'_, io::Result<Conn>> {
        match self.board.now.lock().tcp_ports.contains_key(&address.port()) {
            true => Box::pin(link::connect(&self.board, self.node, address.port())),
            false => Box::pin(application::connect(&self.board, self.node, address)),
        }
    }

    fn resolve<'a>(&'a self, host: &'a str, port: u16) -> BoxFut<'a, io::Result<Vec<SocketAddr>>> {
        self.inner.resolve(host, port)
    }

    fn route(&self, to: SocketAddr) -> io::Result<IpAddr> {
        self.inner.route(to)
    }
}

/// The NSQ port of a node, which believes that it listens at the `address` of its fault proxy. If it knew better, other nodes
/// would not use that port to see that it was killed, and failover would be slower than in production.
struct BehindFaultProxy {
    inner: Box<dyn Listener>,
    address: SocketAddr,
    node: usize,
    board: Arc<Board>,
}

impl Listener for BehindFaultProxy {
    fn accept(&mut self) -> BoxFut<'_, io::Result<(Conn, Ends)>> {
        self.inner.accept()
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }
}

impl Drop for BehindFaultProxy {
    fn drop(&mut self) {
        self.board.change(|now| now.listening.remove(&self.node));
    }
}

#[derive(derive_more::Debug)]
#[debug("{inner:?}")]
struct Socket {
    inner: Arc<dyn AsyncUdpSocket>,
    node: usize,
    board: Arc<Board>,
    /// The datagrams on their way to each address, in order.
    paths: Mutex<BTreeMap<SocketAddr, mpsc::Sender<Datagram>>>,
}

/// When it arrives, and its bytes.
type Datagram = (Instant, Vec<u8>);

impl Socket {
    fn path_to(&self, destination: SocketAddr) -> mpsc::Sender<Datagram> {
        let ((path, mut travelling), socket) =
            (mpsc::channel::<Datagram>(TRAVELLING_MAX), Arc::clone(&self.inner));
        self.board.spawn(async move {
            while let Some((due, ref contents)) = travelling.recv().await {
                arrival(due).await;
                // Datagrams may be lost.
                let _ = socket.try_send(&Transmit {
                    destination,
                    ecn: None,
                    contents,
                    segment_size: None,
                    src_ip: None,
                });
            }
        });
        path
    }
}

impl AsyncUdpSocket for Socket {
    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        cpu::charge_datagrams(1);
        let now = self.board.now.lock();
        // Another program may have taken the port of a node that has stopped, so unknown ports get nothing.
        let port = transmit.destination.port();
        let to = now.udp_ports.get(&port).copied().filter(|to| !now.cuts_quic(self.node, *to, port));
        let Some(to) = to.filter(|to| now.connects(self.node, *to)) else { return Ok(()) };
        let is_quic = now.last_gossip.get(&to).is_some_and(|gossip| gossip.port() != port);
        drop(now);
        if self.board.loses_datagram(self.node) {
            return Ok(());
        }

        let bytes = transmit.contents.len() + UDP_HEADERS;
        let Some(queued) = self.board.try_send(self.node, to, bytes) else { return Ok(()) };
        self.board.meter.lock().count_datagram([self.node, to], transmit.contents, is_quic);

        let transit = queued + self.board.transit(self.node, to);
        if transit.is_zero() {
            return self.inner.try_send(transmit);
        }
        let mut paths = self.paths.lock();
        let path = paths.entry(transmit.destination).or_insert_with(|| self.path_to(transmit.destination));
        for datagram in self.board.garble(self.node, transmit.contents) {
            let _ = path.try_send((Instant::now() + transit, datagram));
        }
        Ok(())
    }

    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.inner).create_io_poller()
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let received = self.inner.poll_recv(cx, buffers, meta);
        if let Poll::Ready(Ok(count)) = received {
            cpu::charge_datagrams(count);
        }
        received
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.inner.local_addr()
    }

    fn max_receive_segments(&self) -> usize {
        self.inner.max_receive_segments()
    }
}

impl Disk for Faulty<dyn Disk> {
    fn open<'a>(&'a self, path: &'a Path, how: Open) -> BoxFut<'a, io::Result<Arc<dyn DiskFile>>> {
        Box::pin(async move {
            if how.writes() {
                self.reach_disk().await?;
            }
            Ok(self.wrap(self.inner.open(path, how).await?) as _)
        })
    }

    fn free_bytes<'a>(&'a self, dir: &'a Path) -> BoxFut<'a, io::Result<u64>> {
        let is_full = self.board.now.lock().plain_on_node(self.node, Kind::FillDisk).is_some();
        if is_full {
            return Box::pin(async { Ok(0) });
        }
        Box::pin(self.inner.free_bytes(dir).inspect_ok(|free| {
            self.board.now.lock().free_bytes.insert(self.node, *free);
        }))
    }

    fn used_bytes<'a>(&'a self, dir: &'a Path) -> BoxFut<'a, io::Result<u64>> {
        self.inner.used_bytes(dir)
    }

    fn list<'a>(&'a self, dir: &'a Path) -> BoxFut<'a, io::Result<Vec<DirEntry>>> {
        self.inner.list(dir)
    }

    fn create_dir_all<'a>(&'a self, dir: &'a Path) -> BoxFut<'a, io::Result<()>> {
        self.inner.create_dir_all(dir)
    }

    fn rename<'a>(&'a self, from: &'a Path, to: &'a Path) -> BoxFut<'a, io::Result<()>> {
        self.on_disk(move || self.inner.rename(from, to))
    }

    fn remove<'a>(&'a self, path: &'a Path) -> BoxFut<'a, io::Result<()>> {
        self.on_disk(move || self.inner.remove(path))
    }

    fn sync_dir<'a>(&'a self, dir: &'a Path) -> BoxFut<'a, io::Result<()>> {
        self.on_disk(move || self.inner.sync_dir(dir))
    }

    fn lock(&self, path: PathBuf) -> BoxFut<'_, io::Result<Box<dyn DirLock>>> {
        self.inner.lock(path)
    }
}

impl DiskFile for Faulty<dyn DiskFile> {
    fn write_at(
        &self,
        offset: u64,
        data: AlignedBuf,
        sync: bool,
    ) -> BoxFut<'_, (AlignedBuf, io::Result<()>)> {
        let delay = self.board.now.lock().plain_on_node(self.node, Kind::SlowDisk).map(|fault| fault.by);
        let delay = delay.unwrap_or_default() + if sync { self.board.plan.sync } else { Duration::ZERO };
        Box::pin(async move {
            arrival(Instant::now() + delay).await;
            match self.reach_disk().await {
                Ok(()) => self.inner.write_at(offset, data, sync).await,
                Err(error) => (data, Err(error)),
            }
        })
    }

    fn read_at(&self, offset: u64, len: usize) -> BoxFut<'_, io::Result<Bytes>> {
        self.on_disk(move || self.inner.read_at(offset, len))
    }

    fn sync(&self) -> BoxFut<'_, io::Result<()>> {
        Box::pin(async move {
            arrival(Instant::now() + self.board.plan.sync).await;
            self.reach_disk().await?;
            self.inner.sync().await
        })
    }

    fn set_len(&self, len: u64) -> BoxFut<'_, io::Result<()>> {
        self.on_disk(move || self.inner.set_len(len))
    }

    fn size(&self) -> BoxFut<'_, io::Result<u64>> {
        self.inner.size()
    }

    fn is_removed(&self) -> bool {
        self.inner.is_removed()
    }
}
