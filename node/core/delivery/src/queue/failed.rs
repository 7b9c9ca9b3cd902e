//! Messages that a channel delivers no more, until they are handed over to the channel of its dead letters. Pure.

use bruit_journal::{
    checkpoint::HeldRange,
    ranges::{RangeMap, RangeSet},
};

use crate::dead_letters::{Cause, DeadLetters};

#[derive(Debug, Default)]
pub struct Failed {
    /// Deliveries so far, and why there are no more.
    ranges: RangeMap<(u16, Cause)>,
    count: u64,
    /// Those that are dead letters at another node already. A filter that has come since must not take them away.
    dead_elsewhere: RangeSet,
}

impl Failed {
    /// Add messages that are in no other place of the channel.
    pub(super) fn add(&mut self, first: u64, end: u64, attempts: u16, cause: Cause) {
        self.ranges.set(first, end, (attempts, cause));
        self.count += end - first;
    }

    /// Note that these are dead letters at another node.
    pub fn note_dead_elsewhere(&mut self, ranges: &RangeSet) {
        self.dead_elsewhere.extend(ranges.intersection(&self.ranges.iter().collect()).iter());
    }

    /// The messages that have to pass the channel's filter before they become dead letters.
    pub fn to_filter(&self) -> RangeSet {
        RangeSet::from_iter(self.ranges.iter()).difference(&self.dead_elsewhere)
    }

    /// Number of messages.
    pub(super) const fn len(&self) -> u64 {
        self.count
    }

    /// Whether there are no messages.
    pub const fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub(super) fn has_all(&self, ranges: &RangeSet) -> bool {
        ranges.iter().all(|(first, end)| self.ranges.count_within(first, end) == end - first)
    }

    /// The messages by the cause.
    pub fn by_cause(&self) -> DeadLetters {
        let mut causes = DeadLetters::new();
        for (first, end, (_, cause)) in self.ranges.overlapping(0, u64::MAX) {
            causes.entry(cause).or_default().insert(first, end);
        }
        causes
    }

    /// Those with these numbers.
    pub(super) fn within(&self, ranges: &RangeSet) -> impl Iterator<Item = HeldRange> {
        self.ranges.among(ranges).map(|(first, end, (attempts, _))| HeldRange {
            first,
            count: end - first,
            attempts,
            ..HeldRange::default()
        })
    }

    /// Take out the messages in `ranges`.
    pub(super) fn take(&mut self, ranges: &RangeSet) -> Vec<HeldRange> {
        let taken = Vec::from_iter(self.within(ranges));
        for held in &taken {
            self.ranges.remove(held.first, held.first + held.count);
            self.dead_elsewhere.remove(held.first, held.first + held.count);
            self.count -= held.count;
        }
        taken
    }
}
