//! Detects when a QUIC connection that links use has gone dead. SWIM detects nodes that are gone, but not a path that
//! is cut for QUIC alone, nor a connection that the peer has closed unheard.

use std::time::Duration;

use parking_lot::Mutex;
use quinn::Connection;
use tokio::time::Instant;

use super::Relays;

/// How often to check whether anything has arrived.
const BEAT: Duration = Duration::from_secs(1);
/// Ping the peer after this many silent beats, and again after as many more.
const ASK_AFTER: u32 = 2;
/// Close the connection after this many silent beats. Every link on it is then lost.
const GONE_AFTER: u32 = 6;

/// The connections that links use, in the order in which they came into use. There are few: one or two per peer.
#[derive(Default)]
pub(super) struct KeepAlives(Mutex<Connections>);

#[derive(Default)]
struct Connections {
    watched: Vec<Watched>,
    next: Option<Instant>,
}

struct Watched {
    connection: Connection,
    links: usize,
    keep_alive: KeepAlive,
}

/// What has been heard on a connection. Pure.
#[derive(Debug, Default)]
struct KeepAlive {
    heard: u64,
    silent: u32,
}

#[derive(Debug, PartialEq, Eq)]
enum Beat {
    Fine,
    Ask,
    Gone,
}

/// Watches a connection for as long as this value exists.
pub(super) struct KeepAliveGuard<'a> {
    keep_alives: &'a KeepAlives,
    connection: usize,
}

impl KeepAlives {
    /// Watch a connection for one more link.
    pub(super) fn watch(&self, connection: &Connection) -> KeepAliveGuard<'_> {
        let id = connection.stable_id();
        let mut state = self.0.lock();
        match state.watched.iter_mut().find(|watched| watched.connection.stable_id() == id) {
            Some(watched) => watched.links += 1,
            None => {
                let (connection, keep_alive) = (connection.clone(), KeepAlive::default());
                state.watched.push(Watched { connection, links: 1, keep_alive });
            }
        }
        KeepAliveGuard { keep_alives: self, connection: id }
    }

    /// Close the connections that have gone silent, if a beat is due. Return those whose peers are to be pinged.
    fn beat(&self, now: Instant) -> Vec<Connection> {
        let mut state = self.0.lock();
        if state.next.is_some_and(|next| next > now) {
            return Vec::new();
        }
        state.next = Some(now + BEAT);
        let mut ask = Vec::new();
        for Watched { connection, keep_alive, .. } in &mut state.watched {
            match keep_alive.beat(connection.stats().udp_rx.datagrams) {
                Beat::Fine => {}
                Beat::Ask => ask.push(connection.clone()),
                Beat::Gone => connection.close(quinn::VarInt::from_u32(0), b"silent"),
            }
        }
        ask
    }
}

impl Relays {
    /// Check the connections that links use, if a beat is due.
    pub(super) fn check_keep_alives(&self, now: Instant) {
        for connection in self.keep_alives.beat(now) {
            let mesh = self.mesh.clone();
            self.env.background.spawn(Box::pin(async move {
                // The next beat shows whether an answer came.
                let _ = mesh.ping(&connection).await;
            }));
        }
    }
}

impl Drop for KeepAliveGuard<'_> {
    fn drop(&mut self) {
        let mut state = self.keep_alives.0.lock();
        let at = state.watched.iter().position(|watched| watched.connection.stable_id() == self.connection);
        if let Some(watched) = at.and_then(|at| state.watched.get_mut(at)) {
            watched.links -= 1;
        }
        state.watched.retain(|watched| watched.links > 0);
    }
}

impl KeepAlive {
    /// Take the total number of datagrams received, and judge the connection.
    fn beat(&mut self, heard: u64) -> Beat {
        self.silent = if heard == self.heard { self.silent + 1 } else { 0 };
        self.heard = heard;
        match self.silent {
            GONE_AFTER.. => Beat::Gone,
            silent if silent > 0 && silent % ASK_AFTER == 0 => Beat::Ask,
            _ => Beat::Fine,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_is_silent_is_asked_and_given_up_unless_something_comes() {
        let mut keep_alive = KeepAlive::default();
        let mut beats = |heard: &[u64]| heard.iter().map(|heard| keep_alive.beat(*heard)).collect::<Vec<_>>();
        use Beat::{Ask, Fine, Gone};
        assert_eq!(beats(&[3, 5, 5, 5]), [Fine, Fine, Fine, Ask]);
        assert_eq!(beats(&[6, 6, 6, 6, 6, 6]), [Fine, Fine, Ask, Fine, Ask, Fine]);
        assert_eq!(beats(&[6, 6, 7]), [Gone, Gone, Fine]);
    }
}
