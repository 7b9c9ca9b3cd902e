//! How quickly a lane turns to further nodes while those that it has tried do not respond.
//!
//! If one or two are silent, the next will most likely work, so it is tried at once. If many are, or if this node is overloaded,
//! they share a cause, and each attempt adds a handshake and a description to it. So the attempts back off.
//!
//! This only delays streams to nodes that are not known to have copies. No release and no report rests on it.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bruit_gossip::{NodeId, rank};

use crate::{Control, Share, Stream, Time};

/// How long a node may take to answer a new stream before another one is tried as well.
const SILENCE: Duration = Duration::from_millis(400);
/// With so many unresponsive nodes the attempts begin to back off. A mesh of five has no more than that to try.
const MANY: u32 = 4;
/// The first pause between two attempts, and how often it doubles.
const PAUSE: Duration = Duration::from_secs(1);
const DOUBLINGS_MAX: u32 = 2;
/// The longest that a node ranks lower for a failed attempt, and for how much longer it counts as unresponsive.
const AVOIDED_MAX: Duration = Duration::from_secs(120);
const REMEMBERED: Duration = Duration::from_secs(10);

/// The search of one lane.
#[derive(Debug, Default)]
pub(crate) struct Search {
    /// The holders that are listed only because a stream to them was opened, and that have not answered it. Nothing is sent
    /// before an answer, so they have got no copies.
    unanswered: BTreeSet<NodeId>,
    failures: BTreeMap<NodeId, Failure>,
    /// When a node without copies was last tried, and when the next one may be.
    last_attempt: Time,
    next_attempt: Time,
    /// Whether enough replicas worked at the last step.
    had_enough: bool,
}

/// A node's last stream has ended without having worked.
#[derive(Debug, Clone, Copy)]
struct Failure {
    at: Time,
    /// How many other nodes were unresponsive then.
    others: u32,
}

impl Failure {
    /// Until when other nodes come first, if the `overload` stays as it is.
    fn avoided_until(self, overload: Duration) -> Time {
        // Retries get at most half of the attempts, or the search would never get past the best-ranked nodes.
        self.at + (pause(self.others, overload) * 2 * self.others).min(AVOIDED_MAX)
    }
}

impl Search {
    /// Note that a node may have copies, whatever becomes of its stream.
    pub(crate) fn keep_holder(&mut self, node: NodeId) {
        self.unanswered.remove(&node);
    }

    pub(crate) fn note_answer(&mut self, node: NodeId) {
        self.keep_holder(node);
        self.failures.remove(&node);
    }

    /// Whether other nodes should be tried before this one is again.
    pub(crate) fn avoids(&self, node: NodeId, now: Time, overload: Duration) -> bool {
        self.failures.get(&node).is_some_and(|failure| now < failure.avoided_until(overload))
    }
}

impl Control {
    /// Note how much `extra` time a response takes because this node, or most of its peers, are overloaded.
    pub const fn note_overload(&mut self, extra: Duration) {
        self.overload = extra;
    }

    /// Whether a stream keeps this node waiting, so that another node should be tried.
    pub(crate) fn is_silent(&self, stream: &Stream) -> bool {
        let patience = SILENCE + self.extra_time / 2 + self.allowance(stream) + self.queueing_allowance();
        stream.is_slow || (stream.answered().is_none() && self.facts.now >= stream.opened + patience)
    }

    /// Forget the attempts that are over.
    pub(crate) fn tend_search(&mut self, owner: NodeId) {
        let works = |it: &Stream| it.share == Share::Full && it.is_described() && !it.is_slow;
        let has_enough = self.streams_of(owner).filter(|(_, it)| works(it)).count() >= self.wanted(owner);
        let pause = pause(self.unresponsive(owner, None), self.overload);
        let unanswered = self.lane(owner).search.unanswered.iter().copied();
        let given_up = Vec::from_iter(unanswered.filter(|node| self.stream_to(owner, *node).is_none()));

        let Self { facts, lanes, arrivals, overload, .. } = self;
        let Some(lane) = lanes.get_mut(&owner) else { return };
        // As holders, they would be asked again and again until each had been heard and released.
        for node in given_up {
            lane.search.unanswered.remove(&node);
            lane.holders.remove(&node);
        }
        // A node that has gone down or restarted explains its own failure.
        lane.search.failures.retain(|node, failure| {
            arrivals.get(node).is_some_and(|(_, since)| *since <= failure.at)
                && facts.now < failure.avoided_until(*overload) + REMEMBERED
        });
        // A pause ends with its cause.
        lane.search.next_attempt = lane.search.next_attempt.min(lane.search.last_attempt + pause);
        // Attempts at a better place for the copies must not delay the replacement of a replica.
        if std::mem::replace(&mut lane.search.had_enough, has_enough) && !has_enough {
            lane.search.next_attempt = facts.now;
        }
    }

    /// Whether the plan may name a node now.
    pub(crate) fn may_try(&self, owner: NodeId, node: NodeId) -> bool {
        let lane = self.lane(owner);
        self.facts.now >= lane.search.next_attempt
            || lane.holders.contains(&node)
            || self.arrivals.get(&node).is_some_and(|(_, since)| *since > lane.search.last_attempt)
    }

    /// Note that a stream to a node is being opened, which makes that a holder.
    pub(crate) fn note_attempt(&mut self, owner: NodeId, node: NodeId) {
        // A hash serves as jitter: it differs between servers and between attempts.
        let percent = 50 + (rank(self.facts.me, NodeId::new(self.last_number)) % 51) as u32;
        let pause = pause(self.unresponsive(owner, Some(node)), self.overload) * percent / 100;
        let (now, lane) = (self.facts.now, self.lanes.entry(owner).or_default());
        if lane.holders.insert(node) {
            lane.search.unanswered.insert(node);
            (lane.search.last_attempt, lane.search.next_attempt) = (now, now + pause);
        }
    }

    /// Note that a node's stream has timed out or broken off without having worked.
    pub(crate) fn note_failure(&mut self, owner: NodeId, node: NodeId, now: Time) {
        let failure = Failure { at: now, others: self.unresponsive(owner, Some(node)) };
        self.lanes.entry(owner).or_default().search.failures.insert(node, failure);
    }

    /// How many nodes are silent or have failed lately.
    fn unresponsive(&self, owner: NodeId, except: Option<NodeId>) -> u32 {
        let silent = self.streams_of(owner).filter(|(_, it)| self.is_silent(it)).map(|(_, it)| it.peer.id);
        let failed = self.lane(owner).search.failures.keys().copied();
        BTreeSet::from_iter(silent.chain(failed).filter(|node| Some(*node) != except)).len() as u32
    }
}

/// The time between two attempts while so many nodes are `unresponsive`.
fn pause(unresponsive: u32, overload: Duration) -> Duration {
    match unresponsive {
        0 => Duration::ZERO,
        1..MANY => overload * unresponsive,
        MANY.. => overload * MANY + PAUSE * (1 << (unresponsive - MANY).min(DOUBLINGS_MAX)),
    }
}
