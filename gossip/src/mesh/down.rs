//! Tells nodes about members that went down before they started.
//!
//! Summaries and exchanges compare only live members, so each ping names a few that are down. It also says for how
//! long: otherwise nodes that restart would remind each other of a dead member forever.

use std::time::Duration;

use foca::Member;
use rand::seq::IteratorRandom as _;

use super::{Mesh, REMEMBERED};
use crate::{
    NodeId, Now, Peer,
    packet::{Builder, Item},
};

/// Most members that one ping names.
const PER_PING: usize = 3;
/// Nodes notice a death at about the same time. Smaller differences are not corrected.
const TOLERANCE: Duration = Duration::from_secs(10);

impl Mesh {
    /// Name some random members that are down, if there is room.
    pub(super) fn add_down_members(&mut self, now: Now, builder: &mut Builder) {
        let down = self.roster.iter().filter(|entry| {
            !entry.is_active()
                && !entry.left
                && entry.peer.id != self.me.id
                && entry.peer.gossip != self.me.gossip
                && self.roster.best(entry.peer.id).is_some_and(|best| best.peer == entry.peer)
        });
        for entry in down.sample(&mut self.rng, PER_PING) {
            let item = Item::Down { peer: entry.peer, seconds: entry.age(now).as_secs() }.to_bytes();
            if item.len() <= builder.room() {
                builder.push(&item);
            }
        }
    }

    /// Take in such a member. This never changes the state of one that is known here.
    pub(super) fn hear_down(&mut self, now: Now, sender: NodeId, peer: &Peer, age: Duration) {
        if self.add_absent(now, peer, age) {
            // The sender also knows which topics it had.
            self.want_exchange(now, self.roster.best(sender).map(|entry| entry.peer));
        }
    }

    /// Take in a member that this node knew before its start, if nobody has spoken of it since.
    pub(super) fn recall(&mut self, now: Now, peer: &Peer, age: Duration, has_left: bool) {
        if self.is_stranger(peer)
            && self.add_absent(now, peer, age)
            && let Some(entry) = self.roster.at_mut(peer.gossip)
        {
            entry.left = has_left;
        }
    }

    fn is_stranger(&self, peer: &Peer) -> bool {
        self.roster.best(peer.id).is_none() && self.roster.at(peer.gossip).is_none()
    }

    /// Note that a member has been away for some time. Return whether it was unknown until now.
    fn add_absent(&mut self, now: Now, peer: &Peer, age: Duration) -> bool {
        if age >= REMEMBERED || peer.id == self.me.id || peer.gossip == self.me.gossip {
            return false;
        }
        let is_new = self.is_stranger(peer) && !self.catalogue.is_gone_for_good(peer);
        if is_new {
            self.apply_updates(now, vec![Member::down(*peer)], false);
        }
        if let Some(entry) = self.roster.at_mut(peer.gossip)
            && entry.peer == *peer
            && !entry.is_active()
            && (is_new || age > entry.age(now) + TOLERANCE)
        {
            (entry.since, entry.down_before) = (now, age);
            self.members_version += 1;
        }
        is_new
    }
}
