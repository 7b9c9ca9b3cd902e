//! Messages that a channel is to deliver again, or whose delay is over, in the order of their turns. Pure.

use std::{collections::BTreeMap, iter, ops::Range};

use bruit_journal::{checkpoint::HeldRange, ranges::RangeSet};

use super::{parts_within, turns::Place};

#[derive(Debug, Default)]
pub(super) struct Requeued {
    /// Those in line, the unsorted and the sorted ones. Each sorted message passes through the line, which is quick while that
    /// has a map of its own.
    maps: [Ranges; 3],
    messages: u64,
}

/// How many messages each range has, and their deliveries so far.
type Ranges = BTreeMap<Key, (u64, u16)>;

/// The place in the line and the first number of a range. One integer is compared faster than two.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Key(u128);

impl Key {
    fn new(place: Place, first: u64) -> Self {
        Self(u128::from(place.in_line().unwrap_or(0)) << 64 | u128::from(first))
    }

    const fn first(self) -> u64 {
        self.0 as u64
    }

    /// Its place, if it is in the map with this index.
    const fn place(self, map: usize) -> Place {
        [Place::InLine((self.0 >> 64) as u64), Place::Unsorted, Place::Sorted][map]
    }

    /// The key of the range that would follow `count` messages.
    const fn after(self, count: u64) -> Self {
        Self(self.0 + count as u128)
    }
}

const fn map_of(place: Place) -> usize {
    match place {
        Place::InLine(_) => 0,
        Place::Unsorted => 1,
        Place::Sorted => 2,
    }
}

impl Requeued {
    /// Add messages that are in no other place of the channel.
    pub(super) fn put(&mut self, place: Place, first: u64, count: u64, attempts: u16) {
        self.messages += count;
        let ranges = &mut self.maps[map_of(place)];
        let key = Key::new(place, first);
        let end = key.after(count);
        // Most come behind all others, and touch none.
        if ranges.last_key_value().is_none_or(|(last, range)| last.after(range.0) < key) {
            ranges.insert(key, (count, attempts));
            return;
        }

        let mut neighbours = ranges.range_mut(..=end).rev().peekable();
        let after = neighbours.next_if(|(start, _)| **start == end).filter(|(_, range)| range.1 == attempts);
        let whole = count + after.map_or(0, |(_, range)| range.0);
        match neighbours.next().filter(|(start, range)| start.after(range.0) == key && range.1 == attempts) {
            Some((_, before)) => before.0 += whole,
            None => drop(ranges.insert(key, (whole, attempts))),
        }
        if whole > count {
            ranges.remove(&end);
        }
    }

    /// The messages whose turn comes first, and their place in the line.
    pub(super) fn front(&self) -> Option<(Place, HeldRange)> {
        let map = self.maps.iter().position(|ranges| !ranges.is_empty())?;
        self.maps[map].first_key_value().map(|(key, range)| (key.place(map), held(*key, *range)))
    }

    /// Remove the first `count` messages of those at the front.
    pub(super) fn pass(&mut self, count: u64) {
        let Some(ranges) = self.maps.iter_mut().find(|ranges| !ranges.is_empty()) else { return };
        self.messages -= count;
        if let Some((key, (before, attempts))) = ranges.pop_first().filter(|(_, range)| count < range.0) {
            ranges.insert(key.after(count), (before - count, attempts));
        }
    }

    /// The first of these `numbers` that have a place, as far as they are one range.
    pub(super) fn first_within(&self, place: Place, numbers: Range<u64>) -> Option<HeldRange> {
        let ranges = &self.maps[map_of(place)];
        let (start, end) = (Key::new(place, numbers.start), Key::new(place, numbers.end));
        let (key, &(count, attempts)) = reaching(ranges, start)?;

        let (first, end) = (start.max(*key), end.min(key.after(count)));
        (first < end).then(|| held(first, (end.first() - first.first(), attempts)))
    }

    /// Give messages another place. They are [part of one range](Self::first_within).
    pub(super) fn move_range(&mut self, from: Place, numbers: Range<u64>, to: Place) {
        if let Some(attempts) = self.remove(from, numbers.clone()) {
            self.put(to, numbers.start, numbers.end - numbers.start, attempts);
        }
    }

    /// Take out messages that are part of one range, and return their deliveries so far.
    pub(super) fn remove(&mut self, from: Place, numbers: Range<u64>) -> Option<u16> {
        let ranges = &mut self.maps[map_of(from)];
        let (&key, range) = ranges.range_mut(..=Key::new(from, numbers.start)).next_back()?;
        let (end, attempts) = (key.first() + range.0, range.1);
        debug_assert!(
            key.place(map_of(from)) == from && !numbers.is_empty() && numbers.end <= end,
            "they are not all there"
        );
        range.0 = numbers.start - key.first();
        if range.0 == 0 {
            ranges.remove(&key);
        }
        if numbers.end < end {
            ranges.insert(Key::new(from, numbers.end), (end - numbers.end, attempts));
        }
        self.messages -= numbers.end - numbers.start;
        Some(attempts)
    }

    /// Have all messages that are in line sorted.
    pub(super) fn leave_line(&mut self) {
        while let Some((place @ Place::InLine(_), held)) = self.front() {
            self.move_range(place, held.first..held.first + held.count, Place::Unsorted);
        }
    }

    /// Give all messages that are not in line a place there.
    pub(super) fn enter_line(&mut self, to: Place) {
        for place in [Place::Unsorted, Place::Sorted] {
            while let Some(held) = self.first_within(place, 0..u64::MAX) {
                self.move_range(place, held.first..held.first + held.count, to);
            }
        }
    }

    /// The messages with these `numbers`, each with its place. Those in between are leapt over, so a few of many cost a lookup or two
    /// for each place.
    pub(super) fn within(&self, numbers: &RangeSet) -> impl Iterator<Item = (Place, HeldRange)> {
        self.maps.iter().enumerate().flat_map(move |(map, ranges)| {
            let mut ahead = ranges.range(..);
            let overlapping = iter::from_fn(move || {
                loop {
                    let (key, range) = ahead.next()?;
                    let wanted =
                        numbers.overlapping(key.first(), u64::MAX).next().map_or(u64::MAX, |it| it.0);
                    if wanted < key.first() + range.0 {
                        return Some((key.place(map), held(*key, *range)));
                    }
                    ahead = ranges.range(reaching(ranges, Key::new(key.place(map), wanted))?.0..);
                }
            });
            overlapping.flat_map(|(place, held)| parts_within(held, numbers).map(move |part| (place, part)))
        })
    }

    /// The first number of each sorted range from `from` on.
    pub(super) fn sorted_from(&self, from: u64) -> impl Iterator<Item = u64> {
        self.maps[map_of(Place::Sorted)].range(Key::new(Place::Sorted, from)..).map(|(key, _)| key.first())
    }

    /// Take out the messages in `ranges`.
    pub(super) fn take(&mut self, ranges: &RangeSet) -> Vec<HeldRange> {
        let found = Vec::from_iter(self.within(ranges));
        for (place, held) in &found {
            self.remove(*place, held.first..held.first + held.count);
        }
        found.into_iter().map(|(_, held)| held).collect()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = HeldRange> + '_ {
        self.maps.iter().flatten().map(|(key, range)| held(*key, *range))
    }

    /// The ranges, each as its first number and the number after its last.
    pub(super) fn ranges(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        self.iter().map(|held| (held.first, held.first + held.count))
    }

    /// Number of ranges, each of which takes about 50 bytes of memory.
    pub(super) fn len(&self) -> usize {
        self.maps.iter().map(Ranges::len).sum()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Number of messages.
    pub(super) const fn messages(&self) -> u64 {
        self.messages
    }
}

/// The range that has the message at `start`, or else the next one.
fn reaching(ranges: &Ranges, start: Key) -> Option<(&Key, &(u64, u16))> {
    let reaches = |(key, range): &(&Key, &(u64, u16))| start < key.after(range.0);
    Some(ranges.first_key_value()?)
        .filter(reaches)
        .or_else(|| ranges.range(..=start).next_back().filter(reaches))
        .or_else(|| ranges.range(start..).next())
}

const fn held(key: Key, (count, attempts): (u64, u16)) -> HeldRange {
    HeldRange { first: key.first(), count, due: 0, attempts, length: 0 }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    proptest! {
        #[test]
        fn leaping_finds_what_a_walk_does(places in vec(0_usize..5, 0..60), wanted in vec((0_u64..60, 1_u64..9), 0..6)) {
            let all = [Place::InLine(0), Place::InLine(7), Place::Unsorted, Place::Sorted];
            let mut requeued = Requeued::default();
            for (number, place) in (0..).zip(places) {
                all.get(place).into_iter().for_each(|place| requeued.put(*place, number, 1, 1));
            }
            let wanted = RangeSet::from_iter(wanted.into_iter().map(|(first, count)| first..first + count));
            let numbers = |held: HeldRange| held.first..held.first + held.count;
            let (walked, left): (Vec<_>, Vec<_>) = requeued.iter().flat_map(numbers).partition(|it| wanted.contains(*it));

            prop_assert_eq!(Vec::from_iter(requeued.take(&wanted).into_iter().flat_map(numbers)), walked);
            prop_assert_eq!(requeued.messages(), left.len() as u64);
            prop_assert_eq!(Vec::from_iter(requeued.iter().flat_map(numbers)), left);
        }
    }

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
