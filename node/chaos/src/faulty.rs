//! A node's real disk and datagram sockets, with the faults that the board names.

use std::{
    fmt,
    io::{self, IoSliceMut},
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use bruit_env::{AlignedBuf, BoxFut, Conn, DirEntry, DirLock, Disk, DiskFile, Env, Listener, Net, Open};
use bytes::Bytes;
use quinn::{
    AsyncUdpSocket, UdpPoller,
    udp::{RecvMeta, Transmit},
};
use tokio::{runtime::Handle, time::sleep};

use crate::{board::Board, fault::Kind};

/// Wrap the environment of the node at position `node`.
pub(crate) fn env(real: Env, node: usize, board: Arc<Board>) -> Env {
    let net = Arc::new(Faulty { real: real.net, node, board });
    Env { disk: net.wrap(real.disk), net, ..real }
}

struct Faulty<T: ?Sized> {
    real: Arc<T>,
    node: usize,
    board: Arc<Board>,
}

impl<T: ?Sized> Faulty<T> {
    fn wrap<U: ?Sized>(&self, real: Arc<U>) -> Arc<Faulty<U>> {
        Arc::new(Faulty { real, node: self.node, board: Arc::clone(&self.board) })
    }
}

impl Net for Faulty<dyn Net> {
    fn bind_udp(&self, address: SocketAddr) -> BoxFut<'_, io::Result<Arc<dyn AsyncUdpSocket>>> {
        Box::pin(async move {
            let socket = self.real.bind_udp(address).await?;
            self.board.now.lock().udp_ports.insert(socket.local_addr()?.port(), self.node);
            Ok(self.wrap(socket) as _)
        })
    }

    fn listen(&self, address: SocketAddr) -> BoxFut<'_, io::Result<Box<dyn Listener>>> {
        self.real.listen(address)
    }

    fn connect(&self, address: SocketAddr) -> BoxFut<'_, io::Result<Conn>> {
        self.real.connect(address)
    }

    fn resolve<'a>(&'a self, host: &'a str, port: u16) -> BoxFut<'a, io::Result<Vec<SocketAddr>>> {
        self.real.resolve(host, port)
    }

    fn route(&self, to: SocketAddr) -> io::Result<IpAddr> {
        self.real.route(to)
    }
}

impl AsyncUdpSocket for Faulty<dyn AsyncUdpSocket> {
    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let now = self.board.now.lock();
        // Another program may have taken the port of a node that has stopped, so unknown ports get nothing.
        let transit =
            now.udp_ports.get(&transmit.destination.port()).and_then(|to| now.transit(self.node, *to));
        drop(now);
        let Some(delay) = transit else { return Ok(()) };
        if delay.is_zero() {
            return self.real.try_send(transmit);
        }
        let (socket, contents) = (Arc::clone(&self.real), transmit.contents.to_vec());
        let Transmit { destination, ecn, segment_size, src_ip, .. } = *transmit;
        Handle::current().spawn(async move {
            sleep(delay).await;
            socket.try_send(&Transmit { destination, ecn, contents: &contents, segment_size, src_ip })
        });
        Ok(())
    }

    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.real).create_io_poller()
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        self.real.poll_recv(cx, buffers, meta)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.real.local_addr()
    }

    fn max_receive_segments(&self) -> usize {
        self.real.max_receive_segments()
    }
}

impl fmt::Debug for Faulty<dyn AsyncUdpSocket> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.real.fmt(f)
    }
}

impl Disk for Faulty<dyn Disk> {
    fn open<'a>(&'a self, path: &'a Path, how: Open) -> BoxFut<'a, io::Result<Arc<dyn DiskFile>>> {
        Box::pin(async move { Ok(self.wrap(self.real.open(path, how).await?) as _) })
    }

    fn free_bytes<'a>(&'a self, dir: &'a Path) -> BoxFut<'a, io::Result<u64>> {
        let is_full = self.board.now.lock().on_node(self.node, Kind::FillDisk).is_some();
        if is_full { Box::pin(async { Ok(0) }) } else { self.real.free_bytes(dir) }
    }

    fn list<'a>(&'a self, dir: &'a Path) -> BoxFut<'a, io::Result<Vec<DirEntry>>> {
        self.real.list(dir)
    }

    fn create_dir_all<'a>(&'a self, dir: &'a Path) -> BoxFut<'a, io::Result<()>> {
        self.real.create_dir_all(dir)
    }

    fn rename<'a>(&'a self, from: &'a Path, to: &'a Path) -> BoxFut<'a, io::Result<()>> {
        self.real.rename(from, to)
    }

    fn remove<'a>(&'a self, path: &'a Path) -> BoxFut<'a, io::Result<()>> {
        self.real.remove(path)
    }

    fn sync_dir<'a>(&'a self, dir: &'a Path) -> BoxFut<'a, io::Result<()>> {
        self.real.sync_dir(dir)
    }

    fn lock(&self, path: PathBuf) -> BoxFut<'_, io::Result<Box<dyn DirLock>>> {
        self.real.lock(path)
    }
}

impl DiskFile for Faulty<dyn DiskFile> {
    fn write_at(
        &self,
        offset: u64,
        data: AlignedBuf,
        sync: bool,
    ) -> BoxFut<'_, (AlignedBuf, io::Result<()>)> {
        let delay = self.board.now.lock().on_node(self.node, Kind::SlowDisk).map(|fault| fault.by);
        Box::pin(async move {
            if let Some(delay) = delay {
                sleep(delay).await;
            }
            self.real.write_at(offset, data, sync).await
        })
    }

    fn read_at(&self, offset: u64, len: usize) -> BoxFut<'_, io::Result<Bytes>> {
        self.real.read_at(offset, len)
    }

    fn sync(&self) -> BoxFut<'_, io::Result<()>> {
        self.real.sync()
    }

    fn set_len(&self, len: u64) -> BoxFut<'_, io::Result<()>> {
        self.real.set_len(len)
    }

    fn size(&self) -> BoxFut<'_, io::Result<u64>> {
        self.real.size()
    }
}
