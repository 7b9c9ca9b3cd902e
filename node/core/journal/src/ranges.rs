//! Sequence numbers stored as ranges: those a channel has finished, and those it holds.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::{dense_map::DenseMap, record::Span};

/// A set of numbers.
pub type RangeSet = RangeMap<()>;

/// A map from numbers to values. Consecutive numbers with the same value are stored as one range.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeMap<V> {
    /// For the first number of each range: the number after its last, and its value.
    ranges: DenseMap<u64, (u64, V)>,
}

impl<V> Default for RangeMap<V> {
    fn default() -> Self {
        Self { ranges: DenseMap::default() }
    }
}

impl<V: Copy + PartialEq> RangeMap<V> {
    /// Set the value of all numbers in `first..end`.
    pub fn set(&mut self, first: u64, end: u64, value: V) {
        if first >= end {
            return;
        }
        let mut stop = end;
        if first < self.end() {
            self.remove(first, end);
            if let Some(&(after, _)) = self.ranges.get(&end).filter(|range| range.1 == value) {
                self.ranges.remove(&end);
                stop = after;
            }
        }
        match self.ranges.last_below_mut(&first) {
            Some((_, before)) if *before == (first, value) => before.0 = stop,
            _ => self.ranges.insert(first, (stop, value)),
        }
    }

    /// Remove the numbers `first..end`.
    pub fn remove(&mut self, first: u64, end: u64) {
        if first >= end {
            return;
        }
        while let Some((start, range)) = self.ranges.last_below_mut(&end).filter(|(_, range)| first < range.0)
        {
            let (stop, value) = *range;
            if start < first {
                range.0 = first;
            } else {
                self.ranges.remove(&start);
            }
            if end < stop {
                self.ranges.insert(end, (stop, value));
            }
            if start <= first {
                break;
            }
        }
    }

    /// The value of a number.
    pub fn at(&self, number: u64) -> Option<V> {
        self.overlapping(number, number.saturating_add(1)).next().map(|(.., value)| value)
    }

    /// The ranges of `from..to` that have a value, each with it.
    pub fn overlapping(&self, from: u64, to: u64) -> impl Iterator<Item = (u64, u64, V)> + '_ {
        self.ranges.skip_while(move |(_, (stop, _))| *stop <= from).map_while(
            move |&(start, (stop, value))| {
                (start.max(from) < to).then_some((start.max(from), stop.min(to), value))
            },
        )
    }

    /// Those of these `numbers` that have a value, each range with it.
    pub fn among(&self, numbers: &RangeSet) -> impl Iterator<Item = (u64, u64, V)> {
        numbers.iter().flat_map(|(first, end)| self.overlapping(first, end))
    }

    /// How many numbers of `from..to` have a value.
    pub fn count_within(&self, from: u64, to: u64) -> u64 {
        self.overlapping(from, to).map(|(first, end, _)| end - first).sum()
    }

    /// The value of each range, in order.
    pub fn values(&self) -> impl Iterator<Item = V> + '_ {
        self.ranges.iter().map(|(_, (_, value))| *value)
    }

    /// Whether no number has a value.
    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// The ranges in order, each as its first number and the number after its last.
    pub fn iter(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        self.ranges.iter().map(|&(first, (end, _))| (first, end))
    }

    /// The ranges in order.
    pub fn ranges(&self) -> impl Iterator<Item = Range<u64>> + '_ {
        self.iter().map(|(first, end)| first..end)
    }

    /// The lowest number.
    pub fn first(&self) -> Option<u64> {
        self.ranges.first().map(|&(first, _)| first)
    }

    /// The number after the highest one, or 0 if there is none.
    pub fn end(&self) -> u64 {
        self.ranges.last().map_or(0, |&(_, (end, _))| end)
    }

    /// Number of ranges.
    pub fn entries(&self) -> usize {
        self.ranges.len()
    }

    /// Keep the last `most` ranges.
    pub(crate) fn shrink(&mut self, most: usize) {
        while self.ranges.len() > most {
            self.ranges.pop_first();
        }
    }

    /// Split `from..to` into ranges that have the same value, or none.
    pub fn parts(&self, from: u64, to: u64) -> Vec<(u64, u64, Option<V>)> {
        self.each_part(from, to).collect()
    }

    /// The same [parts](Self::parts), without a list.
    pub fn each_part(&self, mut from: u64, to: u64) -> impl Iterator<Item = (u64, u64, Option<V>)> + '_ {
        let mut ranges = self.overlapping(from, to);
        let mut next = ranges.next();
        std::iter::from_fn(move || {
            let (end, value) = match next {
                _ if from >= to => return None,
                Some((first, end, value)) if first == from => {
                    next = if end < to { ranges.next() } else { None };
                    (end, Some(value))
                }
                Some((first, ..)) => (first, None),
                None => (to, None),
            };
            Some((std::mem::replace(&mut from, end), end, value))
        })
    }

    /// The ranges of `from..to` that have a value.
    pub fn within(&self, from: u64, to: u64) -> impl Iterator<Item = (u64, u64)> + use<V> {
        Vec::from_iter(self.overlapping(from, to).map(|(first, end, _)| (first, end))).into_iter()
    }

    /// The ranges of `from..to` that have no value.
    pub fn missing(&self, from: u64, to: u64) -> impl Iterator<Item = (u64, u64)> + use<V> {
        Vec::from_iter(self.gaps(from, to)).into_iter()
    }

    /// The same, without a list.
    pub(crate) fn gaps(&self, from: u64, to: u64) -> impl Iterator<Item = (u64, u64)> + '_ {
        self.each_part(from, to).filter(|(.., value)| value.is_none()).map(|(first, end, _)| (first, end))
    }
}

impl RangeSet {
    /// Every number that a message can have.
    pub fn all() -> Self {
        Self::from_iter([(0, u64::MAX)])
    }

    /// Add the numbers `first..end`.
    pub fn insert(&mut self, first: u64, end: u64) {
        self.set(first, end, ());
    }

    /// How many numbers the set holds.
    pub fn count(&self) -> u64 {
        self.iter().map(|(first, end)| end - first).sum()
    }

    /// The numbers that are in either set.
    #[must_use]
    pub fn union(self, other: Self) -> Self {
        let (mut larger, smaller) =
            if self.entries() >= other.entries() { (self, other) } else { (other, self) };
        larger.extend(smaller.iter());
        larger
    }

    /// The numbers that are in both sets.
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        other.among(self).map(|(first, end, ())| (first, end)).collect()
    }

    /// The numbers that are not in `other`.
    #[must_use]
    pub fn difference(&self, other: &Self) -> Self {
        self.iter().flat_map(|(first, end)| other.gaps(first, end)).collect()
    }

    /// The ranges as the journal writes them.
    pub fn spans(&self) -> impl Iterator<Item = Span> + '_ {
        self.iter().flat_map(|(first, end)| Span::over(first, end))
    }

    /// Whether the set has all of `first..end`, which is not empty.
    pub(crate) fn covers(&self, first: u64, end: u64) -> bool {
        self.overlapping(first, end).next() == Some((first, end, ()))
    }

    pub fn contains(&self, number: u64) -> bool {
        self.at(number).is_some()
    }
}

impl Extend<Range<u64>> for RangeSet {
    fn extend<I: IntoIterator<Item = Range<u64>>>(&mut self, ranges: I) {
        ranges.into_iter().for_each(|range| self.insert(range.start, range.end));
    }
}

impl FromIterator<Range<u64>> for RangeSet {
    fn from_iter<I: IntoIterator<Item = Range<u64>>>(ranges: I) -> Self {
        ranges.into_iter().map(|range| (range.start, range.end)).collect()
    }
}

impl Extend<(u64, u64)> for RangeSet {
    fn extend<I: IntoIterator<Item = (u64, u64)>>(&mut self, ranges: I) {
        ranges.into_iter().for_each(|(first, end)| self.insert(first, end));
    }
}

impl FromIterator<(u64, u64)> for RangeSet {
    fn from_iter<I: IntoIterator<Item = (u64, u64)>>(ranges: I) -> Self {
        // Appending is many times faster than inserting. Most lists are in order already, and need no copy.
        let mut set = Self::default();
        let mut ranges = ranges.into_iter().filter(|(first, end)| first < end).peekable();
        while let Some((first, end)) = ranges.next_if(|(first, _)| *first >= set.end()) {
            set.insert(first, end);
        }
        if ranges.peek().is_some() {
            let mut all = Vec::from_iter(std::mem::take(&mut set).iter().chain(ranges));
            // These are often a few sorted lists in a row, which only the stable sort merges in one pass.
            all.sort_by_key(|(first, _)| *first);
            all.into_iter().for_each(|(first, end)| set.insert(first.max(set.end()), end));
        }
        set
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn behaves_like_a_value_for_each_number(
            steps in prop::collection::vec((prop::option::of(0..3), 0_u64..40, 0_u64..12), 0..40),
            (from, to) in (0_u64..50, 0_u64..50),
        ) {
            let (mut ranges, mut model) = (RangeMap::default(), BTreeMap::new());
            for (value, first, len) in steps {
                match value {
                    Some(value) => {
                        ranges.set(first, first + len, value);
                        model.extend((first..first + len).map(|n| (n, value)));
                    }
                    None => {
                        ranges.remove(first, first + len);
                        model.retain(|n, _| !(first..first + len).contains(n));
                    }
                }
            }
            prop_assert_eq!(ranges.end(), model.keys().last().map_or(0, |n| n + 1));
            let parts = ranges.parts(from, to);
            let numbers = parts.iter().flat_map(|&(first, end, value)| (first..end).map(move |n| (n, value)));
            let expected = (from..to).map(|n| (n, model.get(&n).copied()));
            prop_assert_eq!(numbers.collect::<Vec<_>>(), expected.collect::<Vec<_>>());
            prop_assert!(parts.windows(2).all(|pair| pair[0].2 != pair[1].2), "neighbours are alike: {:?}", parts);
        }

        #[test]
        fn a_set_contains_what_was_inserted(inserted in prop::collection::vec((0_u64..40, 0_u64..12), 0..10)) {
            let mut set = RangeSet::default();
            inserted.iter().for_each(|&(first, len)| set.insert(first, first + len));
            prop_assert_eq!(&RangeSet::from_iter(inserted.iter().map(|&(first, len)| (first, first + len))), &set);
            for n in 0..60 {
                let expected = inserted.iter().any(|&(first, len)| (first..first + len).contains(&n));
                prop_assert_eq!(set.contains(n), expected);
            }
        }
    }
}
