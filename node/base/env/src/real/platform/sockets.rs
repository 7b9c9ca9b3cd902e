//! Socket addresses, ports, and what the kernel tells about other processes' sockets.

use std::{
    ffi::OsStr,
    io,
    net::SocketAddr,
    os::unix::{ffi::OsStrExt, net},
    time::Duration,
};

use tokio::net::TcpSocket;

use super::Platform;

/// A TCP port that refuses connections, except while something listens there with `SO_REUSEADDR`.
#[derive(Debug)]
pub struct HeldPort {
    /// With the port that the kernel has chosen, if it was 0.
    pub address: SocketAddr,
    _bound: Option<TcpSocket>,
}

#[cfg_attr(
    not(target_os = "linux"),
    expect(unused_variables, reason = "some calls have no portable counterpart")
)]
impl Platform {
    /// The address of a Unix socket: a path, or `@` and an abstract name.
    ///
    /// # Errors
    /// It is too long, or the platform has no abstract names.
    pub fn unix_address(self, name: &OsStr) -> io::Result<net::SocketAddr> {
        let Some(name) = name.as_bytes().strip_prefix(b"@") else {
            return net::SocketAddr::from_pathname(name);
        };
        match self {
            #[cfg(target_os = "linux")]
            Self::Linux => <net::SocketAddr as std::os::linux::net::SocketAddrExt>::from_abstract_name(name),
            Self::Portable => {
                Err(io::Error::new(io::ErrorKind::Unsupported, "only Linux has abstract sockets"))
            }
        }
    }

    /// Find `address` free, and keep the kernel from giving its port to others where that is possible.
    ///
    /// # Errors
    /// The port is taken, or this machine lacks the address.
    pub fn hold_port(self, address: SocketAddr) -> io::Result<HeldPort> {
        let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        // On BSD's descendants, a socket that stayed bound would keep out the listener too.
        Ok(HeldPort { address: socket.local_addr()?, _bound: (self != Self::Portable).then_some(socket) })
    }

    /// The number of the network interface called `name`.
    pub(in crate::real) fn interface_index(self, name: &str) -> Option<u32> {
        match self {
            #[cfg(target_os = "linux")]
            Self::Linux => {
                rustix::net::netdevice::name_to_index(net::UnixDatagram::unbound().ok()?, name).ok()
            }
            Self::Portable => if_addrs::get_if_addrs().ok()?.into_iter().find(|it| it.name == name)?.index,
        }
    }

    /// When the TCP socket of any process here that connects these ports will send a keep-alive probe. `None` if it sends
    /// none, or the platform does not tell.
    #[must_use]
    pub fn next_keep_alive(self, local_port: u16, remote_port: u16) -> Option<Duration> {
        match self {
            #[cfg(target_os = "linux")]
            Self::Linux => super::procfs::next_keep_alive(local_port, remote_port),
            Self::Portable => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{
        net::{TcpListener, TcpStream},
        path::Path,
    };

    use super::{super::eventually, *};

    #[test]
    fn a_path_is_an_address_everywhere_and_an_abstract_name_on_linux() {
        for &platform in Platform::ALL {
            let address = platform.unix_address("/run/a".as_ref()).unwrap();
            assert_eq!(address.as_pathname(), Some(Path::new("/run/a")));
            let is_abstract = platform.unix_address("@a".as_ref()).map(|it| it.as_pathname().is_none());
            assert_eq!(is_abstract.ok(), (platform != Platform::Portable).then_some(true));
        }
    }

    #[test]
    fn a_held_port_refuses_until_something_listens() {
        for platform in Platform::ALL {
            let held = platform.hold_port(([127, 0, 0, 1], 0).into()).unwrap();
            assert_eq!(
                TcpStream::connect(held.address).unwrap_err().kind(),
                io::ErrorKind::ConnectionRefused
            );
            let _listener = TcpListener::bind(held.address).unwrap();
            TcpStream::connect(held.address).unwrap();
            assert_eq!(platform.hold_port(held.address).unwrap_err().kind(), io::ErrorKind::AddrInUse);
        }
    }

    #[test]
    fn an_interface_is_found_by_its_name() {
        let loopback = if_addrs::get_if_addrs().unwrap().into_iter().find(|it| it.is_loopback()).unwrap();
        for platform in Platform::ALL {
            assert_eq!(
                platform.interface_index(&loopback.name),
                Some(loopback.index.unwrap()),
                "{platform:?}"
            );
            assert_eq!(platform.interface_index("no-such"), None, "{platform:?}");
        }
    }

    #[test]
    fn only_linux_tells_of_a_keep_alive_probe() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (local, remote) = (client.local_addr().unwrap().port(), client.peer_addr().unwrap().port());
        assert_eq!(Platform::NATIVE.next_keep_alive(local, remote), None);
        rustix::net::sockopt::set_socket_keepalive(&client, true).unwrap();
        for &platform in Platform::ALL {
            eventually(|| {
                platform.next_keep_alive(local, remote).is_some() == (platform != Platform::Portable)
            });
        }
    }
}
