//! Joining, leaving, and healing after a partition.
//!
//! SWIM never revives an identity that it has marked down. A node that is wrongly marked down, or that rejoins after it has
//! left, therefore takes a new [identity](Peer) with the same id:
//!
//! | what has happened | the new identity has |
//! |---|---|
//! | peers have marked this identity down, or the node has left | the next `renewal` |
//! | peers remember a later identity at this address | a `generation` above that one |
//!
//! A *hello* is foca's announcement. Its receiver answers with the members that it knows.

use std::{net::SocketAddr, time::Duration};

use foca::{Identity as _, State};
use rand::{RngExt as _, seq::IteratorRandom as _};

use super::{Due, Mesh, spread::NewsId};
use crate::{Event, NodeId, Now, Output, Peer, packet::Item};

/// The id in a hello to an address whose node is not known yet.
pub(super) const SOMEBODY: NodeId = NodeId::new(0);
/// Maximum number of addresses to which a hello is repeated.
const JOINS_MAX: usize = 64;
/// How many hellos an address gets that does not answer, until the next join.
const HELLOS: u32 = 5;
const HELLO_AGAIN: Duration = Duration::from_millis(300);
/// Interval between hellos to dead members: at first, and after a long time.
const HEAL_FIRST: Duration = Duration::from_millis(1_000);
const HEAL_LATER: Duration = Duration::from_secs(10);
/// How many members hear a leaving node's goodbye, besides those that foca chooses.
const GOODBYES: usize = 5;

/// Maximum distance between a node's generation and the one that it outranks.
const OUTRANKED_BY: u64 = 1 << 20;

/// Minimum interval between two new identities. It doubles with each one in a streak, up to `DOUBLINGS_MAX` times.
const RENEWAL_APART: Duration = Duration::from_millis(200);
const DOUBLINGS_MAX: u32 = 6;

impl Mesh {
    /// Which of `policies`, `pauses` and `deletions` this node would bring to a mesh that it joins.
    #[must_use]
    pub fn impositions(&self) -> Vec<&'static str> {
        self.catalogue.impositions()
    }

    /// Say hello to an address, and again a few times until it answers.
    pub(super) fn join(&mut self, now: Now, address: SocketAddr) {
        // Whatever the address: a node that was alone knows none but its own.
        if self.left {
            self.rejoin(now);
        }
        let address = plain(address);
        if address == self.me.gossip || address.port() == 0 || address.ip().is_unspecified() {
            return;
        }
        if self.is_active_at(address) {
            return;
        }
        // Every address gets one hello, or silent ones would keep the node from those that answer.
        if self.joins.len() < JOINS_MAX {
            self.joins.insert(address, 1);
        }
        self.hello_to(now, address);
        self.timers.set_no_later(Due::Join, now.elapsed + HELLO_AGAIN);
    }

    /// Repeat the hellos that have got no answer, at growing intervals.
    pub(super) fn join_again(&mut self, now: Now) {
        let pending: Vec<_> = std::mem::take(&mut self.joins).into_iter().collect();
        for (address, times) in pending {
            if times >= HELLOS || self.is_active_at(address) {
                continue;
            }
            self.hello_to(now, address);
            self.joins.insert(address, times + 1);
        }
        if let Some(times) = self.joins.values().min() {
            self.timers.set(Due::Join, now.elapsed + HELLO_AGAIN * *times);
        }
    }

    fn is_active_at(&self, address: SocketAddr) -> bool {
        self.roster.at(address).is_some_and(|entry| entry.is_active())
    }

    /// Say hello to the node that is known at an address, or else to whoever is there.
    pub(super) fn hello_to(&mut self, now: Now, address: SocketAddr) {
        let somebody = Peer { id: SOMEBODY, generation: 0, renewal: 0, gossip: address, mesh_port: 0 };
        let peer = self.roster.at(address).map_or(somebody, |entry| entry.peer);
        self.hello(now, peer);
    }

    pub(super) fn hello(&mut self, now: Now, peer: Peer) {
        self.exchange.expect(peer.gossip);
        if let Err(error) = self.foca.announce(peer, &mut self.effects) {
            self.refuse_foca(&error);
        }
        self.settle(now);
    }

    /// Tell the members that this node leaves on purpose, and stop gossiping.
    pub(super) fn leave(&mut self, now: Now) {
        if self.left {
            return;
        }

        self.flush_news(now);
        self.tell_newcomers(now);
        // SWIM alone would only say that the node is down. The news goes out at once, since no later packet will carry it.
        self.tell(NewsId::Left(self.me.id), Item::Left(self.me).to_bytes());
        // In a small mesh, foca's packets use up nearly all tellings, and may all be redirected to one member that has just gone.
        let goodbye = self.pack_news();
        if let Err(error) = self.foca.leave_cluster(&mut self.effects) {
            self.refuse_foca(&error);
        }
        self.settle(now);
        if let Some(goodbye) = goodbye {
            for to in self.some_trusted(GOODBYES) {
                self.send(to, goodbye.clone());
            }
        }

        // Only the sweep goes on, which forgets old entries.
        self.left = true;
        self.eager = false;
        self.news.clear();
        self.timers.clear();
        self.cases.clear();
        self.looks.clear();
        self.joins.clear();
        self.exchange = super::exchange::Exchanging::default();
        self.members_version += 1;
        self.timers.set(Due::Sweep, now.elapsed + super::SWEEP);
    }

    /// Take a new identity after leaving.
    fn rejoin(&mut self, now: Now) {
        let Some(me) = self.me.renew() else { return };
        (self.left, self.leaves_for_good) = (false, false);
        self.change_identity(now, me);
    }

    fn change_identity(&mut self, now: Now, me: Peer) {
        if let Err(error) = self.foca.change_identity(me, &mut self.effects) {
            self.refuse_foca(&error);
        }
        self.become_known_as(now, me);
        // With a new identity, foca probes no member until an update makes it look for members. The members that
        // this node still knows may never send one.
        if let Err(error) = self.foca.apply_many(std::iter::empty(), false, &mut self.effects) {
            self.refuse_foca(&error);
        }
        self.settle(now);
    }

    /// Answer a peer that has marked `peer` down, which it takes for the node at this address.
    pub(super) fn refute_death(&mut self, now: Now, from: SocketAddr, peer: &Peer) {
        if peer.gossip != self.me.gossip {
            return;
        }

        let before = self.me;
        if *peer == self.me {
            // The incarnation does not matter: death holds for all of them.
            self.hear_about_me(now, 0, State::Down);
        } else if peer.win_addr_conflict(&self.me) && self.try_renew(now) {
            self.outrank(now, peer);
        }

        // Tell the peer this node's identity if it is new, or the peer knows only an earlier one. Gossip would not, if the two
        // have marked each other down.
        let is_peer_outdated = before.win_addr_conflict(peer);
        if self.me != before || is_peer_outdated {
            self.hello_to(now, plain(from));
        }
    }

    /// Outrank an identity that others remember at this address with a later generation. Another node had the
    /// address before, or a backup has reset this node's own generation. Without this, no node would ever listen
    /// to this one.
    pub(super) fn outrank(&mut self, now: Now, peer: &Peer) {
        // The next start counts on from the generation on disk. It must not reach this number, or its changes
        // would be taken for those of now.
        let generation = peer.generation.saturating_add(self.rng.random_range(1..=OUTRANKED_BY));
        self.begin_generation(now, generation);
    }

    /// Go on in a later generation, without a restart.
    pub(super) fn begin_generation(&mut self, now: Now, generation: u64) {
        let me = Peer { generation, renewal: 0, ..self.me };
        self.catalogue.raise_generation(me.generation);
        self.change_identity(now, me);
        self.tally.revivals += 1;
        self.outputs.push_back(Output::Event(Event::Revived(me)));
    }

    /// Say hello to a random member that is marked down: it may only have been cut off.
    pub(super) fn heal(&mut self, now: Now) {
        let me = self.me.id;
        let lost = self
            .roster
            .iter()
            .filter(|entry| entry.state == State::Down && !entry.left && entry.peer.id != me);
        let Some(peer) = lost.choose(&mut self.rng).map(|entry| entry.peer) else { return };
        let jitter = self.rng.random_range(0.8..1.2);
        self.timers.set(Due::Heal, now.elapsed + self.heal_interval(now).mul_f64(jitter));

        // A member that is alive at another address is not worth calling at its old one.
        let moved = self.roster.best(peer.id).is_some_and(|best| best.peer != peer && best.is_active());
        if !moved {
            self.hello(now, peer);
        }
    }

    /// The longer ago the last member went down, the less often it is called.
    pub(super) fn heal_interval(&self, now: Now) -> Duration {
        let age = now.elapsed.saturating_sub(self.last_death);
        (age / 10).clamp(HEAL_FIRST, HEAL_LATER)
    }

    /// Whether others have lately taken this node for dead. If a partition was the cause, they say the same of its whole side.
    pub(super) fn is_back_from_the_dead(&self, now: Now) -> bool {
        self.renewals.last.is_some_and(|at| now.elapsed < at + self.pace.backlog(self.roster.len()))
    }

    /// Check the claim of the node `by` that a member is down, which is alive for all that this node knows. Tell the member, so
    /// that it can take a new identity, and probe it.
    ///
    /// The claim counts as a confirmed suspicion. Otherwise a node that was cut off for a while would have to wait out a whole
    /// suspicion of its own, long after the others have marked the member down.
    pub(super) fn verify_death(&mut self, now: Now, by: NodeId, peer: &Peer) {
        self.send(peer.gossip, crate::packet::revive(peer));
        if let Some(entry) = self.roster.exactly(peer).copied() {
            self.hear_suspicion(now, peer, entry.incarnation, Some(by));
        }
        self.look_at(now, peer);
    }
}

/// Limits how often this node takes a new identity. Two nodes with the same id would otherwise displace each other without
/// pause.
#[derive(Debug, Default)]
pub(super) struct Renewals {
    last: Option<Duration>,
    /// Whether the present identity was contested sooner than any verdict can come.
    is_displaced: bool,
    /// How many identities in a row were.
    streak: u32,
}

impl Mesh {
    /// Return whether the node may take a new identity now, and count it if so.
    pub(super) fn try_renew(&mut self, now: Now) -> bool {
        let Renewals { last, is_displaced, streak } = &mut self.renewals;
        let since = last.map_or(Duration::MAX, |last| now.elapsed.saturating_sub(last));
        // An identity that has lasted until a verdict was lost to a stall or a partition. However often those come, the node
        // has to be back when each ends.
        *is_displaced |= since < self.pace.suspicion_min(self.roster.nodes());
        if *is_displaced && since < RENEWAL_APART * (1 << *streak) {
            return false;
        }
        *streak = if *is_displaced { (*streak + 1).min(DOUBLINGS_MAX) } else { 0 };
        (*last, *is_displaced) = (Some(now.elapsed), false);
        true
    }
}

/// Whether `later` is the same process as `earlier`, which has only taken a new identity.
pub(super) fn is_renewal(earlier: &Peer, later: &Peer) -> bool {
    earlier.renewal < later.renewal && *later == Peer { renewal: later.renewal, ..*earlier }
}

/// Drop the IPv6 scope and flow label of an address, which only its host understands.
pub(super) const fn plain(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip(), address.port())
}
