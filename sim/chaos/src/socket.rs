//! The real socket of a client in another process, for what a stream of bytes cannot say: a reset, and keep-alive.

use std::{io, os::fd::OwnedFd, time::Duration};

use bruit_env::real::Platform;
use rustix::net::sockopt::set_socket_linger;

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

    /// When the client's kernel will send a keep-alive probe, if it does. Our kernel answers those without telling us.
    pub(crate) fn next_keep_alive(&self) -> Option<Duration> {
        Platform::NATIVE.next_keep_alive(self.client_port, self.fault_proxy_port)
    }
}
