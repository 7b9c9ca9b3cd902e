//! Messages that a channel is to deliver again, or whose delay is over, in the order of their turns. Pure.

use std::{collections::BTreeMap, ops::Range};

use bruit_journal::{checkpoint::HeldRange, ranges::RangeSet};

use super::turns::Place;

#[derive(Debug, Default)]
pub(super) struct Requeued {
    /// By place in the line and first number: how many messages, and their deliveries so far.
    ranges: BTreeMap<(Place, u64), (u64, u16)>,
    messages: u64,
}

impl Requeued {
    /// Add messages that are in no other place of the channel.
    pub(super) fn put(&mut self, place: Place, first: u64, count: u64, attempts: u16) {
        self.messages += count;
        let after = self.ranges.get(&(place, first + count)).filter(|range| range.1 == attempts);
        let whole = count + after.map_or(0, |range| range.0);
        if whole > count {
            self.ranges.remove(&(place, first + count));
        }
        let before = self.ranges.range_mut((place, 0)..(place, first)).next_back();
        match before.filter(|((_, start), range)| start + range.0 == first && range.1 == attempts) {
            Some((_, range)) => range.0 += whole,
            None => drop(self.ranges.insert((place, first), (whole, attempts))),
        }
    }

    /// The messages whose turn comes first, and their place in the line.
    pub(super) fn front(&self) -> Option<(Place, HeldRange)> {
        self.ranges.first_key_value().map(|(key, range)| (key.0, held(key, range)))
    }

    /// Remove the first `count` messages of those at the front.
    pub(super) fn pass(&mut self, count: u64) {
        let Some(((place, first), (before, attempts))) = self.ranges.pop_first() else { return };
        self.messages -= count;
        if count < before {
            self.ranges.insert((place, first + count), (before - count, attempts));
        }
    }

    /// The first of these `numbers` that have a place, as far as they are one range.
    pub(super) fn first_within(&self, place: Place, numbers: Range<u64>) -> Option<HeldRange> {
        let before = self.ranges.range((place, 0)..(place, numbers.start)).next_back();
        let within = self.ranges.range((place, numbers.start)..(place, numbers.end));
        before.into_iter().chain(within).find_map(|((_, first), (count, attempts))| {
            let (first, end) = (numbers.start.max(*first), numbers.end.min(first + count));
            (first < end).then(|| HeldRange {
                first,
                count: end - first,
                due: 0,
                attempts: *attempts,
                length: 0,
            })
        })
    }

    /// Give messages another place. They are [part of one range](Self::first_within).
    pub(super) fn move_range(&mut self, from: Place, numbers: Range<u64>, to: Place) {
        let found = self.ranges.range((from, 0)..=(from, numbers.start)).next_back();
        let Some((&(_, first), &(count, attempts))) = found else { return };
        debug_assert!(!numbers.is_empty() && numbers.end <= first + count, "they are not all there");
        self.ranges.remove(&(from, first));
        for (first, end) in [(first, numbers.start), (numbers.end, first + count)] {
            if first < end {
                self.ranges.insert((from, first), (end - first, attempts));
            }
        }
        self.messages -= numbers.end - numbers.start;
        self.put(to, numbers.start, numbers.end - numbers.start, attempts);
    }

    /// Have all messages that are in line sorted.
    pub(super) fn leave_line(&mut self) {
        while let Some((place @ Place::InLine(_), held)) = self.front() {
            self.move_range(place, held.first..held.first + held.count, Place::Unsorted);
        }
    }

    /// Give all messages that are not in line a place there.
    pub(super) fn enter_line(&mut self, to: Place) {
        while let Some((&(place, first), &(count, _))) = self.ranges.range((Place::Unsorted, 0)..).next() {
            self.move_range(place, first..first + count, to);
        }
    }

    /// Take out the messages in `ranges`.
    pub(super) fn take(&mut self, ranges: &RangeSet) -> Vec<HeldRange> {
        let mut taken = Vec::new();
        for ((place, first), (count, attempts)) in std::mem::take(self).ranges {
            for (first, end, is_taken) in ranges.parts(first, first + count) {
                let count = end - first;
                match is_taken {
                    Some(()) => taken.push(HeldRange { first, count, due: 0, attempts, length: 0 }),
                    None => self.put(place, first, count, attempts),
                }
            }
        }
        taken
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = HeldRange> + '_ {
        self.ranges.iter().map(|(key, range)| held(key, range))
    }

    /// The ranges, each as its first number and the number after its last.
    pub(super) fn ranges(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        self.ranges.iter().map(|((_, first), (count, _))| (*first, first + count))
    }

    /// Number of ranges, each of which takes about 50 bytes of memory.
    pub(super) fn len(&self) -> usize {
        self.ranges.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// Number of messages.
    pub(super) const fn messages(&self) -> u64 {
        self.messages
    }
}

const fn held((_, first): &(Place, u64), (count, attempts): &(u64, u16)) -> HeldRange {
    HeldRange { first: *first, count: *count, due: 0, attempts: *attempts, length: 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neighbours_with_one_place_are_one_range_in_whatever_order_they_come() {
        let mut requeued = Requeued::default();
        for first in [5, 3, 4, 7, 6] {
            requeued.put(Place::InLine(9), first, 1, 2);
        }
        requeued.put(Place::InLine(9), 8, 1, 3);
        requeued.put(Place::InLine(1), 2, 1, 2);
        assert_eq!(requeued.ranges().collect::<Vec<_>>(), [(2, 3), (3, 8), (8, 9)]);
        requeued.pass(1);
        requeued.pass(2);
        let held = |first, count| HeldRange { first, count, due: 0, attempts: 2, length: 0 };
        assert_eq!((requeued.front(), requeued.messages()), (Some((Place::InLine(9), held(5, 3))), 4));
        assert_eq!(requeued.take(&RangeSet::from_iter([(6, 7)])), [held(6, 1)]);
        assert_eq!((requeued.ranges().next(), requeued.messages()), (Some((5, 6)), 3));
    }
}
