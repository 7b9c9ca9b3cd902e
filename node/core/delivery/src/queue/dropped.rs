//! What policies have dropped from a channel lately. Pure.
//!
//! A node needs some seconds to notice that it is cut off, and meanwhile follows policies that the mesh may have replaced. So a
//! drop is final only once the node has stayed in touch for a while. Until then the messages stay on disk, and come back if a
//! late policy would have spared them.

use std::{collections::VecDeque, ops::Range};

use bruit_journal::ranges::RangeSet;
use bruit_policy::{Policies, bounds::Then};

/// Drops within this many ms share an entry.
const GRAIN: u64 = 250;
/// Most entries for a policy. Later drops join the last one.
const ENTRIES_MAX: usize = 160;
/// About the most ranges for a policy. Beyond that, neighbours are joined. A filter can tell which of the messages between them it
/// has dropped. After other policies, those may come twice.
const RANGES_MAX: usize = 4096;

/// A policy that can drop messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DropPolicy {
    Expire,
    MaxDepth,
    MaxAttempts,
    Only,
}

#[derive(Debug, Default)]
pub struct Dropped {
    by_policy: Option<Box<[Log; 4]>>,
}

#[derive(Debug, Default)]
struct Log {
    /// The oldest first.
    entries: VecDeque<Entry>,
    /// Those that have no time yet.
    latest: Ranges,
    /// How many ranges the entries have.
    count: usize,
}

#[derive(Debug)]
struct Entry {
    /// The node time by which all were dropped.
    until: u64,
    ranges: Ranges,
}

#[derive(Debug, Default)]
struct Ranges(Vec<Range<u64>>);

impl DropPolicy {
    /// The one with this key.
    pub fn named(key: &str) -> Option<Self> {
        match key {
            "expire" => Some(Self::Expire),
            "max-depth" => Some(Self::MaxDepth),
            "max-attempts" => Some(Self::MaxAttempts),
            "only" => Some(Self::Only),
            _ => None,
        }
    }

    /// Whether a channel may keep messages `after` a change that it has dropped `before`.
    pub fn is_relaxed(self, topic: &str, channel: &str, before: &Policies, after: &Policies) -> bool {
        let dropping = |bound: Option<(u64, Then)>| bound.filter(|it| it.1 == Then::Drop).map(|it| it.0);
        let limit = |policies: &Policies| match self {
            Self::Expire => dropping(policies.bounds(topic, channel).expire),
            Self::MaxDepth => dropping(policies.bounds(topic, channel).max_depth),
            Self::MaxAttempts => {
                let max = policies.max_attempts(topic, channel);
                max.drop.then_some(max.attempts.into())
            }
            Self::Only => None,
        };
        match self {
            Self::Only => before.only(topic, channel) != after.only(topic, channel),
            _ => limit(before).is_some_and(|old| limit(after).is_none_or(|new| new > old)),
        }
    }
}

impl Ranges {
    /// Add a range, while the policy has so many `others` elsewhere.
    fn add(&mut self, range: Range<u64>, others: usize) {
        let is_full = self.0.len() + others >= RANGES_MAX;
        match self.0.last_mut() {
            Some(last) if is_full || last.end == range.start => {
                *last = last.start.min(range.start)..last.end.max(range.end);
            }
            _ => self.0.push(range),
        }
    }
}

impl Dropped {
    pub fn add(&mut self, policy: DropPolicy, numbers: Range<u64>) {
        let log = &mut self.by_policy.get_or_insert_default()[policy as usize];
        log.latest.add(numbers, log.count);
    }

    /// Note that all drops so far have happened by `now`.
    pub fn stamp(&mut self, now: u64) {
        for Log { entries, latest, count } in self.logs().filter(|log| !log.latest.0.is_empty()) {
            let is_full = entries.len() >= ENTRIES_MAX;
            match entries.back_mut() {
                Some(last) if is_full || last.until / GRAIN == now / GRAIN => {
                    last.until = now;
                    let others = *count - last.ranges.0.len();
                    latest.0.drain(..).for_each(|range| last.ranges.add(range, others));
                    *count = others + last.ranges.0.len();
                }
                _ => {
                    *count += latest.0.len();
                    entries.push_back(Entry { until: now, ranges: std::mem::take(latest) });
                }
            }
        }
    }

    /// Make the drops before a node time final. Return the lowest number of the others.
    pub fn forget_before(&mut self, time: u64) -> Option<u64> {
        for Log { entries, count, .. } in self.logs() {
            entries.retain(|entry| entry.until >= time);
            *count = entries.iter().map(|entry| entry.ranges.0.len()).sum();
        }
        let all = self.logs().flat_map(|log| log.entries.iter().map(|it| &it.ranges).chain([&log.latest]));
        let lowest = all.flat_map(|ranges| &ranges.0).map(|range| range.start).min();
        self.by_policy.take_if(|_| lowest.is_none());
        lowest
    }

    /// Remove and return what a policy may have dropped since a node time.
    pub fn take_since(&mut self, policy: DropPolicy, time: u64) -> RangeSet {
        let Some(Log { entries, latest, count }) = self.logs().nth(policy as usize) else {
            return RangeSet::default();
        };
        let first = entries.partition_point(|entry| entry.until < time);
        *count = entries.range(..first).map(|entry| entry.ranges.0.len()).sum();
        entries.drain(first..).flat_map(|entry| entry.ranges.0).chain(latest.0.drain(..)).collect()
    }

    fn logs(&mut self) -> impl Iterator<Item = &mut Log> {
        self.by_policy.iter_mut().flat_map(|logs| logs.iter_mut())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_later_drops_of_one_policy_are_taken_and_only_once() {
        let mut dropped = Dropped::default();
        for second in 1..=3 {
            dropped.add(DropPolicy::Expire, 10 * second..10 * second + 2);
            dropped.add(DropPolicy::Only, 10 * second + 5..10 * second + 6);
            dropped.stamp(1000 * second);
        }
        let mut take = || Vec::from_iter(dropped.take_since(DropPolicy::Expire, 1500).iter());
        assert_eq!([take(), take()], [vec![(20, 22), (30, 32)], vec![]]);
        assert_eq!([0, 1500, 3001].map(|time| dropped.forget_before(time)), [Some(10), Some(25), None]);
    }

    #[test]
    fn a_flood_takes_bounded_memory_and_none_of_it_is_forgotten() {
        let mut dropped = Dropped::default();
        let numbers = || (0..100_000).step_by(2);
        for number in numbers() {
            dropped.add(DropPolicy::Only, number..number + 1);
            dropped.stamp(number);
        }
        let taken = dropped.take_since(DropPolicy::Only, 0);
        assert!(taken.iter().count() <= ENTRIES_MAX + RANGES_MAX && numbers().all(|it| taken.contains(it)));
    }
}
