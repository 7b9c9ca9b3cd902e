//! Tells nodes about members that went down or were stopped before they started.
//!
//! Summaries and exchanges compare only live members, so each ping names a few that are away. It also says for how
//! long: otherwise nodes that restart would remind each other of a dead member forever.

use std::time::Duration;

use foca::Member;
use rand::seq::IteratorRandom as _;

use super::Mesh;
use crate::{
    NodeId, Now, Peer,
    packet::{Builder, Item},
};

/// Most members that one ping names.
const PER_PING: usize = 3;
/// Nodes notice a death at about the same time. Smaller differences are not corrected.
const TOLERANCE: Duration = Duration::from_secs(10);
/// For how long a member of a small mesh may have had no ping, and how many such members a node that leaves tells.
const UNTOLD: Duration = Duration::from_secs(3);
const NEWCOMERS_MAX: usize = 8;

impl Mesh {
    /// Name some random members that are down or have left, if there is room.
    pub(super) fn add_down_members(&mut self, now: Now, builder: &mut Builder) {
        let down = self.roster.iter().filter(|entry| {
            !entry.is_active()
                && !self.catalogue.is_gone_for_good(&entry.peer)
                && entry.peer.id != self.me.id
                && entry.peer.gossip != self.me.gossip
                && self.roster.best(entry.peer.id).is_some_and(|best| best.peer == entry.peer)
        });
        for entry in down.sample(&mut self.rng, PER_PING) {
            let (peer, seconds) = (entry.peer, entry.age(now).as_secs());
            let item =
                if entry.left { Item::Stopped { peer, seconds } } else { Item::Down { peer, seconds } };
            let item = item.to_bytes();
            if item.len() <= builder.room() {
                builder.push(&item);
            }
        }
    }

    /// Before a goodbye, name them to the members that no ping may have reached yet. A new node whose only peer leaves would
    /// otherwise take itself for the last of its mesh.
    pub(super) fn tell_newcomers(&mut self, now: Now) {
        let newcomers = self.roster.active().filter(|it| it.peer.id != self.me.id && it.age(now) < UNTOLD);
        for to in Vec::from_iter(newcomers.map(|entry| entry.peer.gossip).take(NEWCOMERS_MAX)) {
            let mut builder = Builder::news();
            self.add_down_members(now, &mut builder);
            if builder.has_news() {
                self.send(to, builder.finish());
            }
        }
    }

    /// Take in such a member. This never changes the state of one that is live here.
    pub(super) fn hear_absent(
        &mut self,
        now: Now,
        sender: NodeId,
        peer: &Peer,
        age: Duration,
        has_left: bool,
    ) {
        if self.add_absent(now, peer, age, has_left) {
            // The sender also knows which topics it had.
            self.want_exchange(now, self.roster.best(sender).map(|entry| entry.peer));
        }
    }

    /// Take in a member that this node knew before its start, if nobody has spoken of it since.
    pub(super) fn recall(&mut self, now: Now, peer: &Peer, age: Duration, has_left: bool) {
        if self.is_stranger(peer) {
            self.add_absent(now, peer, age, has_left);
        }
    }

    fn is_stranger(&self, peer: &Peer) -> bool {
        self.roster.best(peer.id).is_none() && self.roster.at(peer.gossip).is_none()
    }

    /// Note that a member has been away for some time. Return whether it was unknown until now.
    fn add_absent(&mut self, now: Now, peer: &Peer, age: Duration, has_left: bool) -> bool {
        if age >= self.listed_for(peer.id) || peer.id == self.me.id || peer.gossip == self.me.gossip {
            return false;
        }
        let is_new = self.is_stranger(peer) && !self.catalogue.is_gone_for_good(peer);
        if is_new {
            self.apply_updates(now, vec![Member::down(*peer)], false);
        }
        if let Some(entry) = self.roster.at_mut(peer.gossip)
            && entry.peer == *peer
            && !entry.is_active()
        {
            let is_longer = is_new || age > entry.age(now) + TOLERANCE;
            self.members_version += u64::from(is_longer || (has_left && !entry.left));
            // SWIM may have told of it first, and knows only deaths.
            entry.left |= has_left;
            if is_longer {
                (entry.since, entry.down_before) = (now, age);
            }
        }
        is_new
    }
}
