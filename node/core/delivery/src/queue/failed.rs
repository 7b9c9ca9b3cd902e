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
        for (first, end, (_, cause)) in self.parts() {
            causes.entry(cause).or_default().insert(first, end);
        }
        causes
    }

    pub(super) fn held(&self) -> impl Iterator<Item = HeldRange> + '_ {
        let held = |(first, end, (attempts, _))| HeldRange {
            first,
            count: end - first,
            attempts,
            ..HeldRange::default()
        };
        self.parts().map(held)
    }

    /// Take out the messages in `ranges`.
    pub(super) fn take(&mut self, ranges: &RangeSet) -> Vec<HeldRange> {
        let within = |held: HeldRange| {
            let parts = ranges.within(held.first, held.first + held.count);
            parts.map(move |(first, end)| HeldRange { first, count: end - first, ..held })
        };
        let taken: Vec<HeldRange> = self.held().flat_map(within).collect();
        for held in &taken {
            self.ranges.remove(held.first, held.first + held.count);
            self.dead_elsewhere.remove(held.first, held.first + held.count);
            self.count -= held.count;
        }
        taken
    }

    fn parts(&self) -> impl Iterator<Item = (u64, u64, (u16, Cause))> + '_ {
        let parts = self.ranges.iter().flat_map(|(first, end)| self.ranges.parts(first, end));
        parts.filter_map(|(first, end, value)| Some((first, end, value?)))
    }
}
