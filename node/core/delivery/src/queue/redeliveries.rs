//! Ranges of messages that a channel has to redeliver: to deliver once more, or without waiting for the cursor. Pure.
//!
//! There is a message for each number of a range when it is queued, so their number is known without the topic's index.

use std::collections::{BTreeMap, VecDeque};

use bruit_journal::{
    Run,
    checkpoint::HeldRange,
    ranges::{RangeMap, RangeSet},
};

use super::{cache::Cache, parts_within, source::Source};
use crate::tail::{Lookup, Tail};

/// Ranges among which the oldest message is looked for, or the first one that has to be read.
const SEEN: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct Redeliveries {
    /// The range that is being delivered. `None` only if none is `behind` it either.
    front: Option<Box<Source>>,
    /// Ranges to deliver after it, one after the other. Scattered dead letters are a range each, so this has to be small.
    behind: VecDeque<(u64, u64)>,
    /// Messages left in both.
    waiting: u64,
    /// False if they are known to be in the order of their numbers.
    may_be_unsorted: bool,
    /// Ranges to deliver later, by due time in node time and first number.
    later: BTreeMap<(u64, u64), Later>,
    /// Messages in `later`.
    deferred: u64,
    /// No range reaches beyond this number.
    pub(super) end: u64,
    /// Messages ever queued.
    pub(super) total: u64,
    /// When the unfinished redeliveries were queued, wherever they are now. Their age begins then. See
    /// `QueuedAt`.
    since: RangeMap<u64>,
}

#[derive(Debug, Clone, Copy)]
struct Later {
    end: u64,
    /// The due time by the wall clock, for the journal.
    due: u64,
}

impl Redeliveries {
    /// Add messages to deliver now.
    pub(super) fn add(&mut self, first: u64, end: u64) {
        self.waiting += end - first;
        self.may_be_unsorted |= first < self.end;
        self.end = self.end.max(end);
        let Some(front) = &mut self.front else {
            self.front = Some(Box::new(Source::range(first, end)));
            return;
        };
        match self.behind.back_mut().map(|(_, end)| end).or(front.end.as_mut()) {
            // The first message of a range says how old the others may be.
            Some(last) if *last == first && self.since.at(first) == self.since.at(first - 1) => *last = end,
            _ => self.behind.push_back((first, end)),
        }
    }

    fn next_range(&mut self) {
        self.front = self.behind.pop_front().map(|(first, end)| Box::new(Source::range(first, end)));
        if self.front.is_none() {
            self.behind.shrink_to_fit();
        }
    }

    /// Add messages to deliver at `at`, node time, which is `due` by the wall clock.
    pub(super) fn add_later(&mut self, first: u64, end: u64, at: u64, due: u64) {
        self.deferred += end - first;
        self.end = self.end.max(end);
        self.later.insert((at, first), Later { end, due });
    }

    /// Let the age of messages begin at `since`, by the wall clock.
    pub(super) fn begin(&mut self, first: u64, end: u64, since: u64) {
        self.since.set(first, end, since);
    }

    /// When a message was queued for redelivery, if it was.
    pub(super) fn since(&self, sequence: u64) -> Option<u64> {
        self.since.at(sequence)
    }

    /// When a range of messages was queued for redelivery. It is split where they differ.
    pub(super) fn sinces(&self, first: u64, end: u64) -> Vec<(u64, u64, Option<u64>)> {
        self.since.parts(first, end)
    }

    pub(super) const fn all_sinces(&self) -> &RangeMap<u64> {
        &self.since
    }

    /// Forget when these finished messages were queued.
    pub(super) fn forget(&mut self, finished: impl Iterator<Item = (u64, u64)>) {
        if !self.since.is_empty() {
            finished.for_each(|(first, end)| self.since.remove(first, end));
        }
    }

    /// Make ready what is due.
    pub(super) fn expire(&mut self, now: u64) {
        while let Some(entry) = self.later.first_entry().filter(|entry| entry.key().0 <= now) {
            let ((_, first), Later { end, .. }) = entry.remove_entry();
            self.deferred -= end - first;
            self.add(first, end);
        }
    }

    pub(super) fn next_due(&self) -> Option<u64> {
        self.later.first_key_value().map(|((at, _), _)| *at)
    }

    /// The range that is being delivered.
    pub(super) fn front(&self) -> Option<&Source> {
        self.front.as_deref()
    }

    /// Call `act` with the range that is being delivered, and keep count of what that leaves.
    pub(super) fn with_front<T>(&mut self, act: impl FnOnce(&mut Source) -> T) -> Option<T> {
        let front = self.front.as_deref_mut()?;
        let before = front.next;
        let done = act(front);
        self.waiting -= front.next.min(front.end.unwrap_or(front.next)) - before;
        if front.end.is_some_and(|end| front.next >= end) {
            self.next_range();
        }
        Some(done)
    }

    /// The run to read back while consumers are busy: that of the next message, or else the one that is needed after it.
    pub(super) fn prefetch(&self, tail: &Tail, cache: &Cache) -> Option<Run> {
        let next = self.front()?.next;
        let wanted = match cache.end_of(next) {
            None => next,
            Some(held) => {
                let mut ranges = self.ready().take(SEEN);
                ranges.find(|(_, end)| *end > held).map(|(first, _)| first.max(held))?
            }
        };
        match cache.improve(wanted, tail.at_redelivery(wanted)) {
            Lookup::Cold(run) => Some(run),
            _ => None,
        }
    }

    /// Remove the messages in `ranges`, and return them.
    pub(super) fn finish(&mut self, ranges: &RangeSet) -> Vec<(u64, u64)> {
        let mut finished = Vec::new();
        if self.within(ranges).next().is_none() {
            return finished;
        }
        let mut before = std::mem::take(self);
        self.total = before.total;
        self.since = std::mem::take(&mut before.since);
        let ready = before.ready().map(|(first, end)| (first, end, None));
        let later =
            before.later.iter().map(|(&(at, first), later)| (first, later.end, Some((at, later.due))));
        for (first, end, when) in ready.chain(later) {
            for (first, end, is_finished) in ranges.each_part(first, end) {
                match when {
                    _ if is_finished.is_some() => finished.push((first, end)),
                    None => self.add(first, end),
                    Some((at, due)) => self.add_later(first, end, at, due),
                }
            }
        }
        finished
    }

    /// Take what the cursor has passed without a delivery, and return it. Those `ahead` of it stay.
    pub(super) fn take_passed(&mut self, ahead: &RangeSet) -> Vec<(u64, u64)> {
        let ready: Vec<_> = self.ready().flat_map(|(first, end)| self.since.parts(first, end)).collect();
        let passed = ready.into_iter().filter(|(_, _, since)| since.is_none());
        let passed: RangeSet = passed.map(|(first, end, _)| (first, end)).collect();
        self.finish(&passed.difference(ahead))
    }

    /// Have the ranges to deliver now come in the order of their numbers.
    pub(super) fn sort(&mut self) {
        if std::mem::take(&mut self.may_be_unsorted) && !self.ready().is_sorted() {
            self.behind = self.ready().collect();
            self.behind.make_contiguous().sort_unstable();
            self.next_range();
        }
    }

    /// Take all ranges to deliver now.
    pub(super) fn take_ready(&mut self) -> Vec<(u64, u64)> {
        let ready = self.ready().collect();
        self.behind.clear();
        self.next_range();
        self.waiting = 0;
        ready
    }

    /// In builds with assertions: compare the running counts with a recount.
    pub(super) fn check(&self) {
        debug_assert_eq!(self.waiting, self.ready().map(|(first, end)| end - first).sum::<u64>());
        debug_assert_eq!(self.waiting + self.deferred, self.held().map(|held| held.count).sum::<u64>());
    }

    /// Drop all messages.
    pub(super) fn clear(&mut self) {
        *self = Self { total: self.total, ..Self::default() };
    }

    /// Number of ranges.
    pub(super) fn entries(&self) -> usize {
        usize::from(self.front.is_some()) + self.behind.len() + self.later.len()
    }

    /// Messages to deliver now.
    pub(super) const fn waiting(&self) -> u64 {
        self.waiting
    }

    /// Messages to deliver later.
    pub(super) const fn deferred(&self) -> u64 {
        self.deferred
    }

    /// The ranges to deliver now.
    pub(super) fn ready(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        let front = self.front.iter().map(|source| (source.next, source.end.unwrap_or(source.next)));
        front.chain(self.behind.iter().copied())
    }

    /// Those with these numbers. They lie in the order of their turns, so each other range costs a comparison.
    pub(super) fn within(&self, ranges: &RangeSet) -> impl Iterator<Item = HeldRange> {
        let (lowest, end) = (ranges.first().unwrap_or(u64::MAX), ranges.end());
        // A new dead letter usually has a higher number than all earlier ones, which may be millions.
        let all = (lowest < self.end).then(|| self.held()).into_iter().flatten();
        let near = all.filter(move |held| held.first < end && lowest < held.first + held.count);
        near.flat_map(|held| parts_within(held, ranges))
    }

    fn held(&self) -> impl Iterator<Item = HeldRange> + '_ {
        let range =
            |first, end: u64, due| HeldRange { first, count: end - first, due, attempts: 0, length: 0 };
        let ready = self.ready().map(move |(first, end)| range(first, end, 0));
        ready.chain(self.later.iter().map(move |((_, first), later)| range(*first, later.end, later.due)))
    }

    /// The lowest number to deliver now, if it is in one of the first ranges.
    pub(super) fn oldest(&self) -> Option<u64> {
        self.ready().take(SEEN).map(|(first, _)| first).min()
    }

    pub(super) fn forget_records(&mut self) {
        if let Some(front) = &mut self.front {
            front.forget_records();
        }
    }
}
