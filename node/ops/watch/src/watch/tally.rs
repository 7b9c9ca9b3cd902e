//! How many messages one process has published to each topic and finished in each channel, for the wall's count of today. Pure.
//!
//! The counts are kept for each quarter of an hour, since the day of every time zone begins with one. They only rise, so of two
//! copies the larger count is right.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::report::Life;

const QUARTER_MS: u64 = 900_000;
/// For how long counts are kept. A day can have 25 hours.
const KEPT_MS: u64 = 104 * QUARTER_MS;
/// Most queues of one process.
const QUEUES_MAX: usize = 10_000;
/// Most tallies of other processes, and most counts in all of them. A count takes 16 bytes.
const OTHERS_MAX: usize = 1000;
const COUNTS_MAX: usize = 500_000;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Tally {
    pub(super) life: Life,
    started_ms: u64,
    /// When the process was last known to run.
    pub(super) until_ms: u64,
    /// Whether the process has handed it on as it stopped or left, so that nothing is missing at its end.
    pub(super) is_closed: bool,
    /// Until when messages have gone uncounted, as far as the process knows.
    pub(super) lacks_until_ms: u64,
    /// By `TOPIC` or `TOPIC/CHANNEL`: the start of each quarter, in order, with its count.
    queues: BTreeMap<String, Vec<(u64, u64)>>,
}

/// The tallies of other processes, by [`Tally::id`].
#[derive(Debug, Default)]
pub(super) struct Tallies(pub(super) BTreeMap<String, Tally>);

/// How the ids of a process's tallies begin.
pub(super) fn id_prefix((node, generation): Life) -> String {
    format!("{node}.{generation}.")
}

const fn quarter_of(time_ms: u64) -> u64 {
    time_ms / QUARTER_MS * QUARTER_MS
}

/// The count of one quarter.
fn slot(counts: &mut Vec<(u64, u64)>, quarter: u64) -> &mut u64 {
    let at = counts.partition_point(|(other, _)| *other < quarter);
    if counts.get(at).is_none_or(|(other, _)| *other != quarter) {
        counts.insert(at, (quarter, 0));
    }
    &mut counts[at].1
}

impl Tally {
    /// What the node has counted before its start is not known yet.
    pub(super) const fn new(life: Life, started_ms: u64) -> Self {
        let (until_ms, lacks_until_ms) = (started_ms, started_ms);
        Self { life, started_ms, until_ms, is_closed: false, lacks_until_ms, queues: BTreeMap::new() }
    }

    /// The same at every node that keeps a copy.
    pub(super) fn id(&self) -> String {
        format!("{}{:x}", id_prefix(self.life), self.started_ms)
    }

    pub(super) fn add(&mut self, queue: String, now_ms: u64, messages: u64) {
        if self.queues.len() >= QUEUES_MAX && !self.queues.contains_key(&queue) {
            self.lacks_until_ms = now_ms;
            return;
        }
        let count = slot(self.queues.entry(queue).or_default(), quarter_of(now_ms));
        *count = count.saturating_add(messages);
    }

    /// The messages of the quarters that begin at `since_ms` or later.
    pub(super) fn count(&self, queue: &str, since_ms: u64) -> u64 {
        let counts = self.queues.get(queue).into_iter().flatten();
        counts.filter(|(quarter, _)| *quarter >= since_ms).fold(0, |sum, (_, it)| sum.saturating_add(*it))
    }

    /// A copy without the quarters that have ended by `time_ms`.
    pub(super) fn after(&self, time_ms: u64) -> Self {
        let recent = self.queues.iter().filter_map(|(queue, counts)| {
            let first = counts.partition_point(|(quarter, _)| *quarter < quarter_of(time_ms));
            (first < counts.len()).then(|| (queue.clone(), counts[first..].to_vec()))
        });
        Self { queues: recent.collect(), ..*self }
    }

    /// Forget the quarters that belong to nobody's today. Those ahead of the clock are left from before it was set back.
    pub(super) fn expire(&mut self, now_ms: u64) {
        self.queues.retain(|_, counts| {
            counts.retain(|(quarter, _)| quarter.abs_diff(now_ms) < KEPT_MS);
            !counts.is_empty()
        });
    }

    /// Take in another copy, which may have only the latest quarters.
    fn merge(&mut self, other: Self) {
        if other.until_ms >= self.until_ms || other.is_closed {
            (self.until_ms, self.is_closed) = (other.until_ms, other.is_closed);
        }
        self.lacks_until_ms = self.lacks_until_ms.max(other.lacks_until_ms);
        for (queue, counts) in other.queues {
            let own = self.queues.entry(queue).or_default();
            for (quarter, count) in counts {
                let known = slot(own, quarter);
                *known = count.max(*known);
            }
        }
    }

    fn size(&self) -> usize {
        self.queues.values().map(Vec::len).sum()
    }
}

impl Tallies {
    pub(super) fn merge(&mut self, tally: Tally) {
        let empty = || Tally { until_ms: 0, queues: BTreeMap::new(), ..tally };
        self.0.entry(tally.id()).or_insert_with(empty).merge(tally);
    }

    /// Forget what is old, and then the oldest tallies until the rest fits. Return until when that leaves counts missing.
    pub(super) fn expire(&mut self, now_ms: u64) -> u64 {
        self.0.retain(|_, tally| tally.until_ms.abs_diff(now_ms) < KEPT_MS);
        self.0.values_mut().for_each(|tally| tally.expire(now_ms));

        let (mut size, mut lacks_until_ms) = (self.0.values().map(Tally::size).sum::<usize>(), 0);
        while self.0.len() > OTHERS_MAX || size > COUNTS_MAX {
            let oldest = self.0.values().min_by_key(|tally| tally.until_ms).map(Tally::id);
            let Some(oldest) = oldest.and_then(|id| self.0.remove(&id)) else { break };
            size -= oldest.size();
            lacks_until_ms = oldest.until_ms;
        }
        lacks_until_ms
    }
}

#[cfg(test)]
mod tests {
    use bruit_gossip::NodeId;

    use super::*;

    const NOON: u64 = 1_795_262_400_000;

    fn tally(generation: u64) -> Tally {
        Tally::new((NodeId::new(1), generation), NOON + generation)
    }

    #[test]
    fn messages_are_counted_exactly_from_any_midnight() {
        let mut own = tally(1);
        (0..2 * 192).for_each(|half| own.add("t".into(), NOON + half * QUARTER_MS / 2, 1001));
        own.expire(NOON + 192 * QUARTER_MS);
        let since = |quarters: u64| own.count("t", NOON + quarters * QUARTER_MS);
        assert_eq!([0, 92, 191, 192].map(since), [103, 100, 1, 0].map(|quarters| quarters * 2002));
    }

    #[test]
    fn copies_add_up_to_the_same_in_any_order() {
        let mut own = tally(1);
        own.add("t".into(), NOON, 5);
        own.add("t".into(), NOON + QUARTER_MS, 1);
        let first = own.clone();
        own.add("t".into(), NOON + QUARTER_MS, 2);
        (own.until_ms, own.is_closed) = (NOON + QUARTER_MS, true);
        let last = own.after(NOON + QUARTER_MS + 1);
        assert_eq!(last.count("t", 0), 3);

        for copies in [[&first, &last], [&last, &first]] {
            let mut kept = Tallies::default();
            copies.into_iter().for_each(|copy| kept.merge(copy.clone()));
            assert_eq!(kept.0[&own.id()], own);
        }
    }

    #[test]
    fn what_finds_no_room_is_known_to_be_missing() {
        let mut own = tally(0);
        (0..=QUEUES_MAX).for_each(|queue| own.add(queue.to_string(), NOON + 7, 1));
        assert_eq!((own.queues.len(), own.lacks_until_ms), (QUEUES_MAX, NOON + 7));

        let mut kept = Tallies::default();
        (1..=OTHERS_MAX as u64).for_each(|generation| kept.merge(tally(generation)));
        assert_eq!(kept.expire(NOON), 0);
        kept.merge(tally(5000));
        assert_eq!((kept.expire(NOON), kept.0.len()), (NOON + 1, OTHERS_MAX));
        assert_eq!((kept.expire(NOON + 2 * KEPT_MS), kept.0.len()), (0, 0));
    }
}
