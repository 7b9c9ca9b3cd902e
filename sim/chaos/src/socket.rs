//! A client's socket, for what a stream of bytes cannot say: a reset, and keep-alive.

use std::{io, os::fd::OwnedFd, time::Duration};

use bruit_env::real::{KEEP_ALIVE, Platform};
use rustix::net::sockopt::set_socket_linger;

/// The client's end of a connection through a fault proxy.
pub(crate) enum ClientEnd {
    /// In another process.
    Outside(Socket),
    /// `bruit-client` in this process. Its real sockets have keep-alive.
    Library,
    /// Any other client in this process.
    Plain,
}

impl ClientEnd {
    pub(crate) const fn is_outside(&self) -> bool {
        matches!(self, Self::Outside(_))
    }

    /// When the client's kernel will send a keep-alive probe at the latest, if it does.
    pub(crate) fn next_keep_alive(&self) -> Option<Duration> {
        match self {
            // Our kernel answers those without telling us.
            Self::Outside(socket) => {
                Platform::NATIVE.next_keep_alive(socket.client_port, socket.fault_proxy_port)
            }
            Self::Library => Some(KEEP_ALIVE),
            Self::Plain => None,
        }
    }
}

/// A second handle on the fault proxy's end of a connection.
pub(crate) struct Socket {
    pub(crate) handle: OwnedFd,
    pub(crate) client_port: u16,
    pub(crate) fault_proxy_port: u16,
}

impl Socket {
    /// Make closing the connection reset it, as a host does that knows nothing of it.
    pub(crate) fn reset_on_close(&self) -> io::Result<()> {
        Ok(set_socket_linger(&self.handle, Some(Duration::ZERO))?)
    }
}
