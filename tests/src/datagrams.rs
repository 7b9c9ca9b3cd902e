//! Datagrams from outside the mesh: made up, damaged, or recorded in transit and replayed.

#![expect(clippy::disallowed_types, reason = "an attacker is outside of the node: its sockets are real")]

use std::{
    io::ErrorKind,
    net::{SocketAddr, UdpSocket},
};

use crate::wait;

/// The largest possible UDP payload, in bytes.
const DATAGRAM_MAX: usize = 65_507;

/// A socket that belongs to no node.
#[derive(Debug)]
pub struct Stranger {
    socket: UdpSocket,
}

impl Stranger {
    /// Open a socket on loopback.
    pub fn new() -> Self {
        let socket = UdpSocket::bind(("127.0.0.1", 0)).expect("a free port");
        socket.set_nonblocking(true).expect("a socket option");
        Self { socket }
    }

    /// The socket's address.
    pub fn address(&self) -> SocketAddr {
        self.socket.local_addr().expect("a bound socket has an address")
    }

    /// Send one datagram.
    pub fn send(&self, to: SocketAddr, bytes: &[u8]) {
        // An error may stem from an earlier datagram, for instance one to a closed port: try again.
        let mut outcome = self.socket.send_to(bytes, to);
        for _ in 0..3 {
            outcome = match outcome {
                Err(error) if error.kind() == ErrorKind::ConnectionRefused => self.socket.send_to(bytes, to),
                other => other,
            };
        }
        assert_eq!(outcome.expect("loopback takes a datagram"), bytes.len());
    }

    /// Forward datagrams between two nodes until `condition` holds. `other` must know `one` by this socket's
    /// address. Return the datagrams sent to `one`.
    pub fn relay(
        &self,
        one: SocketAddr,
        other: SocketAddr,
        what: &str,
        mut condition: impl FnMut() -> bool,
    ) -> Vec<Vec<u8>> {
        let mut recorded = Vec::new();
        wait::until(what, || {
            while let Some((from, datagram)) = self.receive() {
                self.send(if from == one { other } else { one }, &datagram);
                if from != one {
                    recorded.push(datagram);
                }
            }
            condition()
        });
        recorded
    }

    /// Return the next datagram that has already arrived.
    fn receive(&self) -> Option<(SocketAddr, Vec<u8>)> {
        let mut buffer = vec![0; DATAGRAM_MAX];
        let (len, from) = self.socket.recv_from(&mut buffer).ok()?;
        buffer.truncate(len);
        Some((from, buffer))
    }
}

impl Default for Stranger {
    fn default() -> Self {
        Self::new()
    }
}
