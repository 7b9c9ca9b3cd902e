//! TCP and UDP sockets of the operating system.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket},
    path::Path,
    sync::Arc,
    time::Duration,
};

use quinn::{AsyncUdpSocket, Runtime, TokioRuntime};
use rustix::net::sockopt::{set_ipv6_v6only, set_socket_keepalive, set_tcp_keepidle, set_tcp_keepintvl};
use tokio::net::{TcpListener, TcpSocket, TcpStream, lookup_host};

use super::{
    super::{BoxFut, Conn, Ends, Listener, Net},
    budget::Budget,
    movable,
};

/// Connections that the kernel completes before they are accepted; further ones wait or are refused.
const BACKLOG: u32 = 1024;
/// Idle time before the first TCP keep-alive probe, and between probes, as in nsqd. Nothing else detects a vanished
/// client that has turned heartbeats off, or a server that has forgotten one connection and responds on new ones.
pub const KEEP_ALIVE: Duration = Duration::from_secs(15);

pub(super) struct RealNet(pub(super) Option<Budget>);

impl RealNet {
    fn bounded(&self, listener: Box<dyn Listener>) -> Box<dyn Listener> {
        match &self.0 {
            Some(budget) => budget.bound(listener),
            None => listener,
        }
    }
}

impl Net for RealNet {
    fn listen(&self, address: SocketAddr) -> BoxFut<'_, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let listener = match address.ip().is_unspecified() {
                true => listen_everywhere(address.port())?,
                false => listen_at(address)?,
            };
            Ok(self.bounded(Box::new(RealListener { listener, expects_moves: false })))
        })
    }

    fn connect(&self, address: SocketAddr) -> BoxFut<'_, io::Result<Conn>> {
        Box::pin(async move { Ok(conn(tcp_socket(address)?.connect(address).await?, false)) })
    }

    fn bind_udp(&self, address: SocketAddr) -> BoxFut<'_, io::Result<Arc<dyn AsyncUdpSocket>>> {
        // quinn's own socket sends many packets with one system call where the kernel can.
        Box::pin(async move { TokioRuntime.wrap_udp_socket(UdpSocket::bind(address)?) })
    }

    fn resolve<'a>(&'a self, host: &'a str, port: u16) -> BoxFut<'a, io::Result<Vec<SocketAddr>>> {
        Box::pin(async move { Ok(lookup_host((host, port)).await?.collect()) })
    }

    fn listen_unix<'a>(&'a self, path: &'a Path) -> BoxFut<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move { Ok(self.bounded(super::unix::listen(path).await?)) })
    }

    fn connect_unix<'a>(&'a self, path: &'a Path) -> BoxFut<'a, io::Result<Conn>> {
        Box::pin(super::unix::connect(path))
    }

    fn resolve_srv<'a>(
        &'a self,
        name: &'a str,
        server: Option<SocketAddr>,
    ) -> BoxFut<'a, io::Result<Vec<(String, u16)>>> {
        Box::pin(super::srv::resolve(name, server))
    }

    fn ask_program<'a>(&'a self, argv: &'a [String], max: usize) -> BoxFut<'a, io::Result<Vec<u8>>> {
        Box::pin(super::program::output(argv, max))
    }

    fn route(&self, to: SocketAddr) -> io::Result<IpAddr> {
        let any: IpAddr =
            if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        // Connecting a datagram socket asks the kernel for a route and sends nothing.
        let socket = UdpSocket::bind((any, 0))?;
        socket.connect(to)?;
        Ok(socket.local_addr()?.ip())
    }

    fn interfaces(&self) -> Vec<IpAddr> {
        let all = if_addrs::get_if_addrs().unwrap_or_default().into_iter();
        let usable = all.filter(|it| it.is_oper_up() && !it.is_loopback() && !it.is_link_local());
        usable.map(|interface| interface.ip()).collect()
    }
}

/// Listen on every address of this machine, IPv4 and IPv6, as Go's programs do for 0.0.0.0: `localhost` is ::1
/// to many clients.
fn listen_everywhere(port: u16) -> io::Result<TcpListener> {
    match listen_at((Ipv6Addr::UNSPECIFIED, port).into()) {
        // This machine has no IPv6.
        Err(error) if error.kind() != io::ErrorKind::AddrInUse => {
            listen_at((Ipv4Addr::UNSPECIFIED, port).into())
        }
        outcome => outcome,
    }
}

/// A socket with keep-alive, which accepted connections inherit.
fn tcp_socket(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    set_socket_keepalive(&socket, true)?;
    set_tcp_keepidle(&socket, KEEP_ALIVE)?;
    set_tcp_keepintvl(&socket, KEEP_ALIVE)?;
    Ok(socket)
}

fn listen_at(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = tcp_socket(address)?;
    if address.is_ipv6() {
        // By default, some systems do not accept IPv4 on [::].
        set_ipv6_v6only(&socket, false)?;
    }
    // Let a restarted node reuse its port while old connections linger in TIME_WAIT.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

fn conn(stream: TcpStream, may_move: bool) -> Conn {
    // Fails only if the connection is already gone, which its first read will report.
    let _ = stream.set_nodelay(true);
    if may_move {
        return movable::conn(stream);
    }
    let (reader, writer) = stream.into_split();
    Conn { reader: Box::new(reader), writer: Box::new(writer) }
}

struct RealListener {
    listener: TcpListener,
    expects_moves: bool,
}

impl Listener for RealListener {
    fn accept(&mut self) -> BoxFut<'_, io::Result<(Conn, Ends)>> {
        Box::pin(async move {
            let (stream, peer) = self.listener.accept().await?;
            // On a socket for both protocols, an IPv4 peer appears as ::ffff:10.0.0.1.
            let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());
            let local = stream.local_addr()?.ip().to_canonical();
            Ok((conn(stream, self.expects_moves), Ends { peer, local }))
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    fn expect_moves(&mut self) {
        self.expects_moves = true;
    }
}

#[cfg(test)]
mod tests {
    use std::{
        future::poll_fn,
        io::{IoSlice, IoSliceMut},
    };

    use quinn::udp::{RecvMeta, Transmit};
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpStream,
    };

    use super::*;

    static NET: RealNet = RealNet(None);

    #[tokio::test]
    async fn bytes_travel_both_ways_and_writes_are_vectored() {
        let mut listener = NET.listen(([127, 0, 0, 1], 0).into()).await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (mut conn, Ends { peer, .. }) = listener.accept().await.unwrap();
        assert_eq!(peer, client.local_addr().unwrap());
        assert!(conn.writer.is_write_vectored());

        let slices = [IoSlice::new(b"ab"), IoSlice::new(b"cd")];
        assert_eq!(conn.writer.write_vectored(&slices).await.unwrap(), 4);
        let mut received = [0; 4];
        client.read_exact(&mut received).await.unwrap();
        assert_eq!(&received, b"abcd");

        client.write_all(b"back").await.unwrap();
        conn.reader.read_exact(&mut received).await.unwrap();
        assert_eq!(&received, b"back");
    }

    #[tokio::test]
    async fn an_address_that_stands_for_all_hears_ipv4_and_ipv6() {
        let mut listener = NET.listen(([0, 0, 0, 0], 0).into()).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let has_ipv6 = UdpSocket::bind((Ipv6Addr::LOCALHOST, 0)).is_ok();
        let hosts: [IpAddr; 2] = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
        for host in hosts.into_iter().take(if has_ipv6 { 2 } else { 1 }) {
            let client = TcpStream::connect((host, port)).await.unwrap();
            let (_, ends) = listener.accept().await.unwrap();
            assert_eq!(ends, Ends { peer: client.local_addr().unwrap(), local: host });
        }
        let error = NET.listen(([0, 0, 0, 0], port).into()).await.err().unwrap();
        assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn both_ends_of_a_connection_send_keep_alive_probes() {
        use crate::real::platform::{Platform, eventually};

        let mut listener = NET.listen(([127, 0, 0, 1], 0).into()).await.unwrap();
        let server = listener.local_addr().unwrap();
        let _opened = NET.connect(server).await.unwrap();
        let (_accepted, Ends { peer: client, .. }) = listener.accept().await.unwrap();
        for (local, remote) in [(server, client), (client, server)] {
            let next_probe = || Platform::NATIVE.next_keep_alive(local.port(), remote.port());
            eventually(|| next_probe().is_some_and(|wait| wait <= KEEP_ALIVE));
        }
    }

    #[tokio::test]
    async fn a_port_that_is_taken_says_so() {
        let first = NET.listen(([127, 0, 0, 1], 0).into()).await.unwrap();
        let error = NET.listen(first.local_addr().unwrap()).await.err().unwrap();
        assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
    }

    #[tokio::test]
    async fn a_stream_is_opened_and_a_closed_port_refuses() {
        let mut listener = NET.listen(([127, 0, 0, 1], 0).into()).await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut near = NET.connect(address).await.unwrap();
        let (mut far, _) = listener.accept().await.unwrap();
        near.writer.write_all(b"hello").await.unwrap();
        let mut received = [0; 5];
        far.reader.read_exact(&mut received).await.unwrap();
        assert_eq!(&received, b"hello");

        drop((listener, near, far));
        let error = NET.connect(address).await.err().unwrap();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
    }

    #[tokio::test]
    async fn datagrams_travel_and_a_free_port_is_told() {
        let any = SocketAddr::from(([127, 0, 0, 1], 0));
        let (near, far) = (NET.bind_udp(any).await.unwrap(), NET.bind_udp(any).await.unwrap());
        let (from, to) = (near.local_addr().unwrap(), far.local_addr().unwrap());
        assert_ne!((from.port(), to.port()), (0, 0));
        let contents = b"sealed";
        let transmit = Transmit { destination: to, ecn: None, contents, segment_size: None, src_ip: None };
        let mut poller = near.clone().create_io_poller();
        poll_fn(|cx| poller.as_mut().poll_writable(cx)).await.unwrap();
        near.try_send(&transmit).unwrap();

        let (mut bytes, mut meta) = ([0; 100], [RecvMeta::default()]);
        let received = poll_fn(|cx| far.poll_recv(cx, &mut [IoSliceMut::new(&mut bytes)], &mut meta)).await;
        assert_eq!(received.unwrap(), 1);
        assert_eq!((meta[0].addr, &bytes[..meta[0].len]), (from, &contents[..]));

        let error = NET.bind_udp(to).await.err().unwrap();
        assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
    }

    #[tokio::test]
    async fn names_and_addresses_resolve() {
        for host in ["127.0.0.1", "localhost"] {
            let found = NET.resolve(host, 4160).await.unwrap();
            assert!(!found.is_empty(), "{host}");
            assert!(
                found.iter().all(|address| address.ip().is_loopback() && address.port() == 4160),
                "{found:?}"
            );
        }
        // By RFC 6761 this name never exists.
        assert!(NET.resolve("nobody.invalid", 4160).await.is_err());
    }

    #[tokio::test]
    async fn the_route_to_loopback_is_loopback() {
        let local = NET.route(SocketAddr::from(([127, 0, 0, 1], 4160))).unwrap();
        assert_eq!(local, IpAddr::from([127, 0, 0, 1]));
    }
}
