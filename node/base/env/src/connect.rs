//! Connecting to a host that has several addresses, some of which may be dead ("Happy Eyeballs", RFC 8305).

use std::{io, net::SocketAddr, time::Duration};

use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::time::timeout;

use super::{Conn, Env};

/// How long an attempt runs before the next address is tried alongside it.
const HEAD_START: Duration = Duration::from_millis(300);

impl Env {
    /// Open a stream to whichever address of `host` accepts first. The caller sets the timeout.
    ///
    /// # Errors
    /// The name has no address, or all attempts failed. The error is then that of the last one.
    pub async fn connect(&self, host: &str, port: u16) -> io::Result<Conn> {
        self.connect_to_any(self.net.resolve(host, port).await?).await
    }

    /// The same for a host whose addresses are known.
    ///
    /// # Errors
    /// As [`connect`](Self::connect).
    #[crate::compiled_once]
    pub async fn connect_to_any(&self, addresses: Vec<SocketAddr>) -> io::Result<Conn> {
        let mut untried = alternate_families(addresses).into_iter();
        let mut attempts = FuturesUnordered::new();
        let mut failure = io::Error::other("its name has no address");
        loop {
            attempts.extend(untried.next().map(|address| self.net.connect(address)));
            match timeout(HEAD_START, attempts.next()).await {
                Ok(Some(Ok(conn))) => return Ok(conn),
                Ok(Some(Err(error))) => failure = error,
                Ok(None) => return Err(failure),
                Err(_) => {}
            }
        }
    }
}

/// Interleave IPv4 and IPv6 addresses, keeping the resolver's order otherwise.
fn alternate_families(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let mut seen = [0; 2];
    let rank = |address: SocketAddr| {
        let count = &mut seen[usize::from(address.is_ipv4())];
        *count += 1;
        (*count, address)
    };
    let mut ranked: Vec<(usize, SocketAddr)> = addresses.into_iter().map(rank).collect();
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, address)| address).collect()
}
