//! What happens when a data directory is set back or copied, so that the lives of a node are out of order.
//!
//! Others drop all datagrams of a life that is older than one they have heard. A node that was restored soon after some
//! restarts, or whose clone has come and gone, would stay out of the mesh without knowing why. So they tell it.

use std::{net::SocketAddr, time::Duration};

use bytes::Bytes;

use super::{
    Mesh,
    join::{SOMEBODY, plain},
};
use crate::{
    NodeId, Now, Peer,
    codec::GENERATION_MAX,
    digest::Digest,
    packet::{self, Datagram, Look},
};

/// For how long a life of this node that was marked down may be a clone that it has displaced.
const DISPLACED_FOR: Duration = Duration::from_secs(10);

impl Mesh {
    /// Answer a datagram that was dropped because `sender` has sealed others in the later generation `sealed`.
    pub(super) fn outlived(&mut self, now: Now, from: SocketAddr, sender: NodeId, sealed: u64) {
        let known = self.roster.best(sender);
        // While the later life runs, the datagram is a replay, or comes from a clone. Two that run would outrank each other
        // for ever.
        if self.left || known.is_some_and(|entry| entry.is_active()) {
            return;
        }
        let generation = known.map_or(0, |entry| entry.peer.generation);
        if self.corrections.take(now.elapsed).is_ok() {
            self.send(from, packet::outlived(sender, generation, sealed));
        }
    }

    /// Begin a life that is later than the one that a peer remembers.
    pub(super) fn outlive(&mut self, now: Now, from: SocketAddr, generation: u64, sealed: u64) {
        // The peer says this for every datagram that was on its way.
        if sealed < self.least_seal {
            return;
        }
        self.least_seal = sealed + 1;
        let latest = generation.max(sealed);
        if latest >= self.me.generation {
            self.begin_generation(now, latest + 1);
        }
        self.hello_to(now, plain(from));
    }

    /// Outrank a life of this node whose facts a peer has, such as a clone that is gone. The mesh would go on passing those
    /// round, and never take this life's.
    pub(super) fn outrank_facts(&mut self, now: Now, theirs: &Digest) {
        let Some((generation, _)) = theirs.knows(self.me.id) else { return };
        let is_later = self.me.generation < generation && generation < GENERATION_MAX;
        let has_clone = self.roster.of(self.me.id).any(|entry| entry.is_active() && entry.peer != self.me);
        if is_later && !has_clone && self.try_renew(now) {
            self.outrank(now, &Peer { generation, ..self.me });
        }
    }

    /// Go on above a clone that is about to give way. Peers may have taken its seals and facts for this node's.
    pub fn outrank_clone(&mut self, now: Now, generation: u64) {
        if (self.me.generation..GENERATION_MAX).contains(&generation) {
            // Seals only draw level, so that peers go on hearing further clones of that generation.
            self.least_seal = self.least_seal.max(generation);
            self.begin_generation(now, generation + 1);
        }
    }

    /// Return this node's generation, unless it has left.
    #[must_use]
    pub fn generation_as_member(&self) -> Option<u64> {
        (!self.left).then_some(self.me.generation)
    }

    /// Return a life of `node` that counts as running, at another address than this one.
    #[must_use]
    pub fn live_elsewhere(&self, node: NodeId, address: SocketAddr) -> Option<Peer> {
        let mut lives = self.roster.of(node).filter(|entry| entry.is_active()).map(|entry| entry.peer);
        lives.find(|peer| peer.gossip != plain(address))
    }

    /// Return the addresses at which another process may be running under this node's id.
    #[must_use]
    pub fn namesakes(&self, now: Now) -> Vec<SocketAddr> {
        let lives =
            self.roster.of(self.me.id).filter(|entry| entry.peer.gossip != self.me.gossip && !entry.left);
        let recent = lives.filter(|entry| entry.is_active() || entry.age(now) < DISPLACED_FOR);
        recent.map(|entry| entry.peer.gossip).collect()
    }

    /// Return the lowest generation whose seals the other nodes take: see [`Sealer::outlive`](crate::Sealer::outlive).
    #[must_use]
    pub const fn least_seal(&self) -> u64 {
        self.least_seal
    }
}

/// Return a datagram that asks whatever node is at `address` who it is. That one answers without taking the
/// sender for a member.
#[must_use]
pub fn ask_identity(address: SocketAddr, nonce: u32) -> Bytes {
    let subject = Peer { id: SOMEBODY, generation: 0, renewal: 0, gossip: address, mesh_port: 0 };
    packet::look(&Look { nonce, subject, suspected: None })
}

/// Return the nonce with which [`ask_identity`] has made this datagram, if it is such a question.
#[must_use]
pub fn asked_identity(datagram: &[u8]) -> Option<u32> {
    match Datagram::parse(datagram)? {
        Datagram::Look(look) if look.subject.id == SOMEBODY => Some(look.nonce),
        _ => None,
    }
}

/// Return who has answered [`ask_identity`] with this datagram, if it is such an answer.
#[must_use]
pub fn answered_identity(datagram: &[u8], asked: u32) -> Option<NodeId> {
    match Datagram::parse(datagram)? {
        Datagram::Looked { nonce, peer, .. } if nonce == asked => Some(peer.id),
        _ => None,
    }
}
