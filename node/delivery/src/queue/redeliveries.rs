//! Ranges of messages that a channel has to redeliver: to deliver once more, or without waiting for the cursor. Pure.
//!
//! There is a message for each number of a range when it is queued, so their number is known without the topic's index.

use std::collections::{BTreeMap, VecDeque};

use bruit_journal::{
    Run,
    checkpoint::HeldRange,
    ranges::{RangeMap, RangeSet},
};

use super::{cache::Cache, source::Source};
use crate::tail::{Lookup, Tail};

/// Ranges among which the oldest message is looked for, or the first one that has to be read.
const SEEN: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct Redeliveries {
    /// Ranges to deliver now, one after the other.
    ready: VecDeque<Source>,
    /// Messages left in `ready`.
    waiting: u64,
    /// Ranges to deliver later, by due time in node time and first number.
    later: BTreeMap<(u64, u64), Later>,
    /// Messages in `later`.
    deferred: u64,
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
        match self.ready.back_mut() {
            // The first message of a range says how old the others may be.
            Some(last) if last.end == Some(first) && self.since.at(first) == self.since.at(first - 1) => {
                last.end = Some(end)
            }
            _ => self.ready.push_back(Source::range(first, end)),
        }
    }

    /// Add messages to deliver at `at`, node time, which is `due` by the wall clock.
    pub(super) fn add_later(&mut self, first: u64, end: u64, at: u64, due: u64) {
        self.deferred += end - first;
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
        self.ready.front()
    }

    /// Call `act` with the range that is being delivered, and keep count of what that leaves.
    pub(super) fn with_front<T>(&mut self, act: impl FnOnce(&mut Source) -> T) -> Option<T> {
        let front = self.ready.front_mut()?;
        let before = front.next;
        let done = act(front);
        self.waiting -= front.next.min(front.end.unwrap_or(front.next)) - before;
        if front.end.is_some_and(|end| front.next >= end) {
            self.ready.pop_front();
        }
        Some(done)
    }

    /// The run to read back while consumers are busy: that of the next message, or else the one that is needed after it.
    pub(super) fn prefetch(&self, tail: &Tail, cache: &Cache) -> Option<Run> {
        let next = self.ready.front()?.next;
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
        let before = std::mem::take(self);
        (self.total, self.since) = (before.total, before.since);
        let ready = before.ready.iter().map(|source| (source.next, source.end.unwrap_or(source.next), None));
        let later =
            before.later.into_iter().map(|((at, first), later)| (first, later.end, Some((at, later.due))));
        for (first, end, when) in ready.chain(later) {
            for (first, end, is_finished) in ranges.parts(first, end) {
                match when {
                    _ if is_finished.is_some() => finished.push((first, end)),
                    None => self.add(first, end),
                    Some((at, due)) => self.add_later(first, end, at, due),
                }
            }
        }
        finished
    }

    /// Take what the cursor has passed without a delivery, and return it.
    pub(super) fn take_passed(&mut self) -> impl Iterator<Item = (u64, u64)> {
        let ready: Vec<_> = self.ready().flat_map(|(first, end)| self.since.parts(first, end)).collect();
        let passed = ready.into_iter().filter(|(_, _, since)| since.is_none());
        self.finish(&passed.map(|(first, end, _)| (first, end)).collect()).into_iter()
    }

    /// Have the ranges to deliver now come in the order of their numbers.
    pub(super) fn sort(&mut self) {
        self.ready.make_contiguous().sort_by_key(|source| source.next);
    }

    /// Take all ranges to deliver now.
    pub(super) fn take_ready(&mut self) -> Vec<(u64, u64)> {
        let ready = self.ready().collect();
        (self.ready, self.waiting) = (VecDeque::new(), 0);
        ready
    }

    /// Drop all messages.
    pub(super) fn clear(&mut self) {
        *self = Self { total: self.total, ..Self::default() };
    }

    /// Number of ranges.
    pub(super) fn entries(&self) -> usize {
        self.ready.len() + self.later.len()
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
        self.ready.iter().map(|source| (source.next, source.end.unwrap_or(source.next)))
    }

    pub(super) fn held(&self) -> impl Iterator<Item = HeldRange> + '_ {
        let range =
            |first, end: u64, due| HeldRange { first, count: end - first, due, attempts: 0, length: 0 };
        let ready = self.ready().map(move |(first, end)| range(first, end, 0));
        ready.chain(self.later.iter().map(move |((_, first), later)| range(*first, later.end, later.due)))
    }

    /// The lowest number to deliver now, if it is in one of the first ranges.
    pub(super) fn oldest(&self) -> Option<u64> {
        self.ready.iter().take(SEEN).map(|source| source.next).min()
    }

    pub(super) fn forget_records(&mut self) {
        self.ready.iter_mut().for_each(Source::forget_records);
    }
}
