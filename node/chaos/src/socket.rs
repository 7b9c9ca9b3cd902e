//! The real socket of a client in another process, for what a stream of bytes cannot say: a reset, and keep-alive.

use std::{fs, io, os::fd::OwnedFd, time::Duration};

use rustix::net::sockopt::set_socket_linger;

/// The kernel's tables of TCP sockets. Some runtimes reach an IPv4 address through an IPv6 socket.
const TABLES: [&str; 2] = ["/proc/net/tcp", "/proc/net/tcp6"];
/// How those tables name the keep-alive timer, and the unit in which they give its time.
const KEEP_ALIVE: &str = "02:";
const TICK: Duration = Duration::from_millis(10);

/// A second handle on the valve's end of a connection.
pub(crate) struct Socket {
    pub(crate) handle: OwnedFd,
    pub(crate) client_port: u16,
    pub(crate) valve_port: u16,
}

impl Socket {
    /// Make closing the connection reset it, as a host does that knows nothing of it.
    pub(crate) fn reset_on_close(&self) -> io::Result<()> {
        Ok(set_socket_linger(&self.handle, Some(Duration::ZERO))?)
    }

    /// When the client's kernel will send a keep-alive probe, if it does. Our kernel answers those without telling us.
    pub(crate) fn next_keep_alive(&self) -> Option<Duration> {
        let mut tables = TABLES.iter().filter_map(|path| fs::read_to_string(path).ok());
        tables.find_map(|table| table.lines().find_map(|row| self.keep_alive_in(row)))
    }

    fn keep_alive_in(&self, row: &str) -> Option<Duration> {
        let [_, local, remote, _, _, timer, ..] = Vec::from_iter(row.split_whitespace())[..] else {
            return None;
        };
        let has_port = |address: &str, port: u16| address.ends_with(&format!(":{port:04X}"));
        let is_client = has_port(local, self.client_port) && has_port(remote, self.valve_port);
        let ticks = timer.strip_prefix(KEEP_ALIVE).filter(|_| is_client)?;
        Some(TICK * u32::from_str_radix(ticks, 16).ok()?)
    }
}
