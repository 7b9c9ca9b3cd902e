//! Sequence numbers stored as ranges: those a channel has finished, and those it holds.

use std::{collections::BTreeMap, ops::Range};

use serde::{Deserialize, Serialize};

use super::record::Span;

/// A set of numbers.
pub type RangeSet = RangeMap<()>;

/// A map from numbers to values. Consecutive numbers with the same value are stored as one range.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeMap<V> {
    /// For the first number of each range: the number after its last, and its value.
    ranges: BTreeMap<u64, (u64, V)>,
}

impl<V> Default for RangeMap<V> {
    fn default() -> Self {
        Self { ranges: BTreeMap::new() }
    }
}

impl<V: Copy + PartialEq> RangeMap<V> {
    /// Set the value of all numbers in `first..end`.
    pub fn set(&mut self, first: u64, end: u64, value: V) {
        if first >= end {
            return;
        }
        self.remove(first, end);
        let before = self.ranges.range(..first).next_back();
        let joined = before.filter(|(_, range)| **range == (first, value)).map(|(&start, _)| start);
        let after = self.ranges.get(&end).filter(|range| range.1 == value).map(|range| range.0);
        if after.is_some() {
            self.ranges.remove(&end);
        }
        self.ranges.insert(joined.unwrap_or(first), (after.unwrap_or(end), value));
    }

    /// Remove the numbers `first..end`.
    pub fn remove(&mut self, first: u64, end: u64) {
        if first >= end {
            return;
        }
        while let Some((&start, &(stop, value))) = self.ranges.range(..end).next_back() {
            if stop <= first {
                break;
            }
            self.ranges.remove(&start);
            if start < first {
                self.ranges.insert(start, (first, value));
            }
            if end < stop {
                self.ranges.insert(end, (stop, value));
            }
        }
    }

    /// The value of a number.
    pub fn at(&self, number: u64) -> Option<V> {
        let (_, &(end, value)) = self.ranges.range(..=number).next_back()?;
        (number < end).then_some(value)
    }

    /// The value of each range, in order.
    pub fn values(&self) -> impl Iterator<Item = V> + '_ {
        self.ranges.values().map(|(_, value)| *value)
    }

    /// Whether no number has a value.
    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// The ranges in order, each as its first number and the number after its last.
    pub fn iter(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        self.ranges.iter().map(|(&first, &(end, _))| (first, end))
    }

    /// The ranges in order.
    pub fn ranges(&self) -> impl Iterator<Item = Range<u64>> + '_ {
        self.iter().map(|(first, end)| first..end)
    }

    /// The number after the highest one, or 0 if there is none.
    pub(crate) fn end(&self) -> u64 {
        self.ranges.last_key_value().map_or(0, |(_, &(end, _))| end)
    }

    /// Number of ranges.
    pub(crate) fn entries(&self) -> usize {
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
        let mut parts = Vec::new();
        let mut at = from;
        let lowest = self.ranges.range(..=from).next_back().map_or(from, |(&start, _)| start);
        for (&start, &(stop, value)) in self.ranges.range(lowest..to.max(lowest)) {
            let (first, end) = (start.max(from), stop.min(to));
            if first >= end {
                continue;
            }
            if at < first {
                parts.push((at, first, None));
            }
            parts.push((first, end, Some(value)));
            at = end;
        }
        if at < to {
            parts.push((at, to, None));
        }
        parts
    }

    /// The ranges of `from..to` that have a value.
    pub fn within(&self, from: u64, to: u64) -> impl Iterator<Item = (u64, u64)> + use<V> {
        let parts = self.parts(from, to).into_iter();
        parts.filter(|(.., value)| value.is_some()).map(|(first, end, _)| (first, end))
    }

    /// The ranges of `from..to` that have no value.
    pub fn missing(&self, from: u64, to: u64) -> impl Iterator<Item = (u64, u64)> + use<V> {
        let parts = self.parts(from, to).into_iter();
        parts.filter(|(.., value)| value.is_none()).map(|(first, end, _)| (first, end))
    }
}

impl RangeSet {
    /// Add the numbers `first..end`.
    pub fn insert(&mut self, first: u64, end: u64) {
        self.set(first, end, ());
    }

    /// How many numbers the set holds.
    pub fn count(&self) -> u64 {
        self.iter().map(|(first, end)| end - first).sum()
    }

    /// The numbers that are in both sets.
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        self.iter().flat_map(|(first, end)| other.within(first, end)).collect()
    }

    /// The numbers that are not in `other`.
    #[must_use]
    pub fn difference(&self, other: &Self) -> Self {
        self.iter().flat_map(|(first, end)| other.missing(first, end)).collect()
    }

    /// The ranges as the journal writes them.
    pub fn spans(&self) -> impl Iterator<Item = Span> + '_ {
        self.iter().flat_map(|(first, end)| Span::over(first, end))
    }

    /// Whether the set has all of `first..end`, which is not empty.
    pub(crate) fn covers(&self, first: u64, end: u64) -> bool {
        self.ranges.range(..=first).next_back().is_some_and(|(_, (stop, ()))| end <= *stop)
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
        // Most lists are in order already. A tree is built from one many times faster than by inserting each range.
        let mut ranges: Vec<(u64, u64)> = ranges.into_iter().filter(|(first, end)| first < end).collect();
        ranges.sort_unstable();
        ranges.dedup_by(|(first, end), (_, earlier_end)| {
            let joins = first <= earlier_end;
            if joins {
                *earlier_end = (*end).max(*earlier_end);
            }
            joins
        });
        Self { ranges: ranges.into_iter().map(|(first, end)| (first, (end, ()))).collect() }
    }
}

#[cfg(test)]
mod tests {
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
            for n in 0..60 {
                let expected = inserted.iter().any(|&(first, len)| (first..first + len).contains(&n));
                prop_assert_eq!(set.contains(n), expected);
            }
        }
    }
}
