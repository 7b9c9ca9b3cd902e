//! What a consumer's node remembers of an `#ephemeral` channel: its age, and how far it has got in each owner's log. Pure.
//!
//! Whatever is forgotten here costs a second delivery, and never a message.

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use bruit_broker::Consumed;
use bruit_gossip::NodeId;
use bruit_wire::MeshMs;
use tokio::time::Instant;

use super::{
    bookmark::Bookmark,
    messages::{Report, Resuming},
};

/// Most ranges of one owner.
const RANGES_MAX: usize = 4_096;
/// How long an owner may be away before the messages that it had announced count as missed.
const AWAY_MAX: Duration = Duration::from_secs(120);
/// How long a former member is remembered. Its replicas keep its finished messages for less.
const REMEMBERED: Duration = Duration::from_secs(20 * 60);

#[derive(Debug)]
pub(crate) struct History {
    began: Instant,
    /// How old the subscription was then, if it came with a bookmark.
    earlier: Duration,
    owners: BTreeMap<NodeId, Log>,
    /// The messages of other nodes that it is known to have missed.
    pub(crate) missed: u64,
}

#[derive(Debug)]
struct Log {
    consumed: Consumed,
    /// When a link last said anything about it.
    heard: Instant,
    /// The messages that were announced and not finished when the owner's link ended.
    owed: u64,
}

impl History {
    pub(crate) const fn new(now: Instant) -> Self {
        Self { began: now, earlier: Duration::ZERO, owners: BTreeMap::new(), missed: 0 }
    }

    pub(crate) fn from_bookmark(bookmark: &Bookmark, now: Instant, now_ms: MeshMs) -> Self {
        // Both times are rounded down.
        let earlier = Duration::from_millis(now_ms.since(bookmark.subscribed_ms) + 1);
        let mut history = Self { earlier, ..Self::new(now) };
        bookmark.owners().for_each(|(owner, consumed)| history.log(owner, now).consumed = consumed);
        history
    }

    /// The node's `own` log comes first, and then those that were heard of last.
    pub(crate) fn bookmark(&self, own: (NodeId, &Consumed), now: Instant, now_ms: MeshMs) -> Bookmark {
        let mut others = Vec::from_iter(self.owners.iter().filter(|(owner, _)| **owner != own.0));
        others.sort_by_key(|(_, log)| Reverse(log.heard));
        let others = others.into_iter().map(|(owner, log)| (*owner, &log.consumed));
        let age_ms = bruit_broker::millis(self.age(now)) + 1;
        Bookmark::new(now_ms.minus(age_ms), [own].into_iter().chain(others))
    }

    /// For how long the channel has wanted messages.
    pub(crate) fn age(&self, now: Instant) -> Duration {
        self.earlier + (now - self.began)
    }

    /// What a link tells an owner. The time before a bookmark does not count: the mesh may have had no channel then.
    pub(crate) fn resuming(&self, owner: NodeId, now: Instant) -> Resuming {
        Resuming { consumed: self.consumed(owner), listening: now - self.began }
    }

    pub(crate) fn consumed(&self, owner: NodeId) -> Consumed {
        self.owners.get(&owner).map(|log| log.consumed.clone()).unwrap_or_default()
    }

    /// Note what a consumer here has finished. The owner may never hear of it.
    pub(crate) fn finish(&mut self, owner: NodeId, sequences: &[u64], now: Instant) {
        let log = self.log(owner, now);
        log.owed = log.owed.saturating_sub(sequences.len() as u64);
        for run in sequences.chunk_by(|last, next| last + 1 == *next) {
            if log.consumed.0.entries() < RANGES_MAX {
                log.consumed.0.insert(run[0], run[0] + run.len() as u64);
            }
        }
    }

    /// The first report of a link replaces what is known, since the owner's disk may have been set back.
    pub(crate) fn take_report(&mut self, owner: NodeId, report: Report, is_first: bool, now: Instant) {
        self.missed = self.missed.saturating_add(report.missed);
        let log = self.log(owner, now);
        log.owed = 0;
        let is_full = log.consumed.0.entries() >= RANGES_MAX;
        if (is_first || is_full) && report.consumed.first_wanted().is_some() {
            log.consumed = report.consumed;
        } else {
            log.consumed.0.extend(report.consumed.0.iter());
        }
    }

    /// Note that the link to an owner has ended while so many messages were `owed`.
    pub(crate) fn close(&mut self, owner: NodeId, owed: u64, now: Instant) {
        self.log(owner, now).owed = owed;
    }

    /// Give up on owners that have been away for long. Return those whose messages are missed, each with how many.
    pub(crate) fn review(&mut self, now: Instant, is_known: impl Fn(NodeId) -> bool) -> Vec<(NodeId, u64)> {
        let overdue = self.owners.iter_mut().filter(|(_, log)| log.owed > 0 && now >= log.heard + AWAY_MAX);
        let missed = Vec::from_iter(overdue.map(|(owner, log)| (*owner, std::mem::take(&mut log.owed))));
        self.missed = missed.iter().fold(self.missed, |sum, (_, count)| sum.saturating_add(*count));
        self.owners.retain(|owner, log| now < log.heard + REMEMBERED || is_known(*owner));
        missed
    }

    fn log(&mut self, owner: NodeId, now: Instant) -> &mut Log {
        let new = || Log { consumed: Consumed::default(), heard: now, owed: 0 };
        let log = self.owners.entry(owner).or_insert_with(new);
        log.heard = now;
        log
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(first_wanted: u64) -> Report {
        Report { consumed: Consumed([(0, first_wanted)].into_iter().collect()), missed: 0 }
    }

    #[test]
    fn a_position_advances_with_fins_and_goes_back_only_with_a_new_link() {
        let (now, owner) = (Instant::now(), NodeId::new(1));
        let mut history = History::new(now);
        history.take_report(owner, report(5), true, now);
        history.finish(owner, &[5, 6, 8], now);
        history.take_report(owner, report(6), false, now);
        assert_eq!(Vec::from_iter(history.consumed(owner).0.iter()), [(0, 7), (8, 9)]);

        history.take_report(owner, report(2), true, now);
        assert_eq!(history.consumed(owner), report(2).consumed);
    }

    #[test]
    fn what_an_absent_owner_had_announced_is_missed_unless_a_replica_or_the_owner_brings_it() {
        let (now, [gone, served, back]) = (Instant::now(), [1, 2, 3].map(NodeId::new));
        let mut history = History::new(now);
        [gone, served, back].into_iter().for_each(|owner| history.close(owner, 2, now));
        history.finish(served, &[1, 2], now);
        history.take_report(back, report(1), true, now);

        assert_eq!(history.review(now + AWAY_MAX / 2, |_| false), []);
        assert_eq!(history.review(now + AWAY_MAX, |_| false), [(gone, 2)]);
        assert_eq!(history.review(now + REMEMBERED, |owner| owner == back), []);
        assert_eq!((history.missed, history.owners.len()), (2, 1));
    }
}
