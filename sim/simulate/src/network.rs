//! A perfect loopback network in memory. Latency and faults are added on top of it, as they are for real nodes.

use std::{
    collections::BTreeMap,
    io::{self, ErrorKind, IoSliceMut},
    net::{IpAddr, Ipv4Addr, SocketAddr},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bruit_chaos::pipe;
use bruit_env::{BoxFut, Conn, Ends, Listener, Net};
use parking_lot::Mutex;
use quinn::{
    AsyncUdpSocket, UdpPoller,
    udp::{RecvMeta, Transmit},
};
use tokio::sync::mpsc::{Receiver, Sender, channel};

pub(crate) const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
/// Most connections or datagrams that wait at a port.
const BACKLOG: usize = 16_384;

/// Its sender, and its bytes.
type Datagram = (SocketAddr, Vec<u8>);

/// All clones are the same network. A port belongs to whoever bound it last.
#[derive(Debug, Clone, Default)]
pub(crate) struct Network(Arc<Mutex<Ports>>);

#[derive(Debug, Default)]
struct Ports {
    tcp: BTreeMap<u16, Sender<Conn>>,
    udp: BTreeMap<u16, Sender<Datagram>>,
}

impl Net for Network {
    fn listen(&self, address: SocketAddr) -> BoxFut<'_, io::Result<Box<dyn Listener>>> {
        let (sender, arrivals) = channel(BACKLOG);
        self.0.lock().tcp.insert(address.port(), sender);
        Box::pin(async move { Ok(Box::new(Port { address, arrivals, accepted: 0 }) as _) })
    }

    fn connect(&self, address: SocketAddr) -> BoxFut<'_, io::Result<Conn>> {
        let (ours, theirs) = pipe();
        let is_open =
            self.0.lock().tcp.get(&address.port()).is_some_and(|port| port.try_send(theirs).is_ok());
        Box::pin(async move { if is_open { Ok(ours) } else { Err(ErrorKind::ConnectionRefused.into()) } })
    }

    fn bind_udp(&self, address: SocketAddr) -> BoxFut<'_, io::Result<Arc<dyn AsyncUdpSocket>>> {
        let (sender, arrivals) = channel(BACKLOG);
        self.0.lock().udp.insert(address.port(), sender);
        Box::pin(async move {
            Ok(Arc::new(Socket { address, arrivals: arrivals.into(), network: self.clone() }) as _)
        })
    }

    fn resolve<'a>(&'a self, host: &'a str, port: u16) -> BoxFut<'a, io::Result<Vec<SocketAddr>>> {
        Box::pin(
            async move { Ok(vec![SocketAddr::new(host.parse().map_err(|_| ErrorKind::NotFound)?, port)]) },
        )
    }

    fn route(&self, _: SocketAddr) -> io::Result<IpAddr> {
        Ok(LOOPBACK)
    }
}

struct Port {
    address: SocketAddr,
    arrivals: Receiver<Conn>,
    /// Gives each peer a port of its own.
    accepted: u16,
}

impl Listener for Port {
    fn accept(&mut self) -> BoxFut<'_, io::Result<(Conn, Ends)>> {
        Box::pin(async {
            let conn = self.arrivals.recv().await.ok_or(ErrorKind::AddrInUse)?;
            self.accepted = self.accepted.wrapping_add(1);
            Ok((conn, Ends::on_loopback(self.accepted)))
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }
}

#[derive(Debug)]
struct Socket {
    address: SocketAddr,
    arrivals: Mutex<Receiver<Datagram>>,
    network: Network,
}

impl AsyncUdpSocket for Socket {
    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        if let Some(port) = self.network.0.lock().udp.get(&transmit.destination.port()) {
            // Datagrams may be lost.
            let _ = port.try_send((self.address, transmit.contents.to_vec()));
        }
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let ([buffer, ..], [meta, ..]) = (buffers, meta) else { return Poll::Ready(Ok(0)) };
        let (addr, bytes) = ready!(self.arrivals.lock().poll_recv(cx)).ok_or(ErrorKind::AddrInUse)?;
        let len = bytes.len().min(buffer.len());
        buffer[..len].copy_from_slice(&bytes[..len]);
        *meta = RecvMeta { addr, len, stride: len, ecn: None, dst_ip: None };
        Poll::Ready(Ok(1))
    }

    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(self.network.clone())
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }
}

/// There is always room for a datagram.
impl UdpPoller for Network {
    fn poll_writable(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
