//! Today's software beside a later version, in one swarm.

use std::{sync::Arc, time::Duration};

use bruit_gossip::{
    DATAGRAM_MAX, ExchangeError, Input, Mesh, MeshStats, NodeId, Now, Output, Peer, Setup, View,
};
use bytes::Bytes;

use super::software::Software;

/// A version of the software.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Release {
    /// The version that is compiled in.
    #[default]
    Current,
    /// A later version, which says things that the current one does not know.
    Next,
}

impl Release {
    /// Return the version as nodes report it.
    pub const fn version(self) -> &'static str {
        match self {
            Self::Current => env!("CARGO_PKG_VERSION"),
            Self::Next => "9.0.0",
        }
    }
}

/// A mesh of the release that its setup names.
#[derive(Debug)]
pub struct Versions {
    release: Release,
    mesh: Mesh,
    me: NodeId,
    now: Now,
}

impl Versions {
    /// Return the counters and sizes of the mesh.
    pub fn stats(&self, now: Now) -> MeshStats {
        self.mesh.stats(now)
    }

    /// Return the mesh, for what [`Software`] has no method for.
    pub const fn mesh(&mut self) -> &mut Mesh {
        &mut self.mesh
    }

    /// Add what the next release has to say: a piece of news that no other release understands, and a note that
    /// changes in the first seconds of the node's life and may be deleted in the end.
    fn say_more(&self, datagram: &Bytes) -> Bytes {
        let turn = self.now.elapsed.as_secs().min(15) / 3;
        let value = if self.me.bits().is_multiple_of(3) && turn == 5 { "" } else { "value" };
        let stamp = (self.now.wall_ms.0 - self.now.elapsed.as_millis() as u64 + turn * 3_000) << 16;
        let mut note = [&stamp.to_le_bytes()[..], &[9, 3], &self.me.bits().to_le_bytes()].concat();
        note.extend_from_slice(value.as_bytes());
        note.splice(0..0, crc32fast::hash(&note).to_le_bytes());
        let mut more = vec![0xff, 0xff, 3, 0, 200, 1, 2];
        more.extend_from_slice(&(note.len() as u16 + 1).to_le_bytes());
        more.push(4);
        more.extend_from_slice(&note);
        let carries_news = datagram.get(1).is_some_and(|kind| *kind < 2);
        if !carries_news || datagram.len() + more.len() > DATAGRAM_MAX {
            return datagram.clone();
        }
        [&datagram[..], &more].concat().into()
    }
}

impl Software for Versions {
    fn new(setup: Setup, now: Now) -> Self {
        let release =
            if setup.about.version == Release::Next.version() { Release::Next } else { Release::Current };
        let me = setup.peer.id;
        Self { release, mesh: Mesh::new(setup, now), me, now }
    }

    fn handle(&mut self, now: Now, input: Input<'_>) {
        self.now = now;
        self.mesh.handle(now, input);
    }

    fn set_slowness(&mut self, slowness: Duration) {
        self.mesh.set_slowness(slowness);
    }

    fn poll_output(&mut self) -> Option<Output> {
        match self.mesh.poll_output()? {
            Output::Send { to, datagram } if self.release == Release::Next => {
                Some(Output::Send { to, datagram: self.say_more(&datagram) })
            }
            output => Some(output),
        }
    }

    fn next_timeout(&self) -> Option<Duration> {
        self.mesh.next_timeout()
    }

    fn view(&mut self, now: Now) -> Option<Arc<View>> {
        self.mesh.view(now)
    }

    fn names_to_save(&mut self) -> Option<Vec<u8>> {
        self.mesh.take_unsaved(true).map(|unsaved| unsaved.bytes)
    }

    fn exchange_open(&mut self, now: Now, peer: &Peer) -> Bytes {
        self.mesh.exchange_open(now, peer)
    }

    fn exchange_answer(&mut self, now: Now, from: NodeId, leg: &[u8]) -> Result<Bytes, ExchangeError> {
        self.mesh.exchange_answer(now, from, leg)
    }

    fn exchange_close(&mut self, now: Now, from: NodeId, leg: &[u8]) -> Result<Bytes, ExchangeError> {
        self.mesh.exchange_close(now, from, leg)
    }

    fn exchange_end(&mut self, now: Now, from: NodeId, leg: &[u8]) -> Result<(), ExchangeError> {
        self.mesh.exchange_end(now, from, leg)
    }

    fn exchange_over(&mut self, now: Now, peer: &Peer, bytes: Option<u64>) {
        self.mesh.exchange_over(now, peer, bytes);
    }
}
