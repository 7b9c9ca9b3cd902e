//! What a node remembers of other processes that share an id. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::Duration,
};

use bruit_gossip::{NodeId, Now, Sealer};
use bruit_wire::WallMs;

/// Most addresses and processes that are remembered.
const REMEMBERED_MAX: usize = 4096;
/// Most sightings that wait to be reported.
const UNREPORTED_MAX: usize = 64;

/// Another process with the id that this node has, or had.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Namesake {
    pub node: NodeId,
    pub host: String,
    pub address: SocketAddr,
}

#[derive(Default)]
pub(crate) struct Clones {
    pub(crate) host: String,
    /// See [`bruit_gossip::Claim::member_since`].
    pub(crate) member_since: Option<WallMs>,
    /// This process's token, and what seals under it. Few nodes ever need them.
    pub(crate) voice: Option<(u64, Sealer)>,
    /// When each address was last sent something about an id.
    addressed: BTreeMap<(NodeId, SocketAddr), Duration>,
    /// The tokens of the processes that have a worse claim.
    outranked: BTreeSet<u64>,
    /// The one to which this process has given way.
    pub(crate) winner: Option<Namesake>,
    pub(crate) unreported: Vec<Namesake>,
    /// Sealed datagrams to send.
    pub(crate) outbox: Vec<(SocketAddr, Vec<u8>)>,
}

impl Clones {
    pub(crate) fn new(host: &str, member_since: Option<WallMs>) -> Self {
        Self { host: host.to_owned(), member_since, ..Self::default() }
    }

    /// Whether to send something about `node` to an address now. If so, count it as sent.
    pub(crate) fn admit(&mut self, now: Now, node: NodeId, to: SocketAddr, pause: Duration) -> bool {
        if self.addressed.get(&(node, to)).is_some_and(|last| now.elapsed.saturating_sub(*last) < pause) {
            return false;
        }
        if self.addressed.len() >= REMEMBERED_MAX {
            self.addressed.clear();
        }
        self.addressed.insert((node, to), now.elapsed);
        true
    }

    /// Note that the process with this token has a worse claim. Return whether that is news.
    pub(crate) fn outrank(&mut self, token: u64) -> bool {
        if self.outranked.len() >= REMEMBERED_MAX {
            self.outranked.clear();
        }
        self.outranked.insert(token)
    }

    pub(crate) fn report(&mut self, namesake: Namesake) {
        if self.unreported.len() < UNREPORTED_MAX {
            self.unreported.push(namesake);
        }
    }
}
