//! The messages of a channel that wait for a time, in the order in which they are due. Pure.

use std::cell::OnceCell;

use bruit_journal::{dense_map::DenseMap, ranges::RangeSet};

use super::{Deferred, DeferredKey};

/// Looking a message up costs about as much as walking past so many.
const LOOKUP: usize = 16;

#[derive(Debug, Default)]
pub(super) struct DeferredMessages {
    by_time: DenseMap<DeferredKey, Deferred>,
    /// The node time of each number. Few channels are ever asked for single messages, so it is made at the first such question.
    by_number: OnceCell<DenseMap<u64, u64>>,
}

impl DeferredMessages {
    pub(super) const fn len(&self) -> usize {
        self.by_time.len()
    }

    pub(super) fn first(&self) -> Option<&(DeferredKey, Deferred)> {
        self.by_time.first()
    }

    pub(super) fn get(&self, key: &DeferredKey) -> Option<&Deferred> {
        self.by_time.get(key)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &(DeferredKey, Deferred)> {
        self.by_time.iter()
    }

    /// Those with these numbers, in the order in which they are due.
    pub(super) fn within(&self, ranges: &RangeSet) -> impl Iterator<Item = (DeferredKey, Deferred)> {
        // Many are not copied first: they may be millions.
        let few = self.len() / LOOKUP;
        let are_many = match self.by_number.get() {
            Some(_) => self.keys_within(ranges).nth(few).is_some(),
            None => ranges.count() >= few as u64,
        };
        let walked =
            self.iter().take_while(move |_| are_many).filter(|(key, _)| ranges.contains(key.sequence));
        let looked_up = if are_many || ranges.is_empty() { Vec::new() } else { self.look_up(ranges) };
        walked.copied().chain(looked_up)
    }

    /// The number behind `count` of them from the number `from` on. `None` if there are no more, or if a walk would be as quick.
    pub(super) fn page_end(&self, from: u64, count: usize) -> Option<u64> {
        let later = RangeSet::from_iter([(from, u64::MAX)]);
        (count < self.len() / LOOKUP).then(|| self.keys_within(&later).nth(count))?.map(|key| key.sequence)
    }

    fn look_up(&self, ranges: &RangeSet) -> Vec<(DeferredKey, Deferred)> {
        let mut found =
            Vec::from_iter(self.keys_within(ranges).filter_map(|key| Some((key, *self.get(&key)?))));
        found.sort_unstable_by_key(|(key, _)| *key);
        found
    }

    /// In the order of their numbers.
    fn keys_within(&self, ranges: &RangeSet) -> impl Iterator<Item = DeferredKey> {
        let by_number = self.by_number.get_or_init(|| {
            let mut times = Vec::from_iter(self.iter().map(|(key, _)| (key.sequence, key.at)));
            times.sort_unstable();
            let mut by_number = DenseMap::default();
            times.into_iter().for_each(|(sequence, at)| by_number.insert(sequence, at));
            by_number
        });
        let times = ranges.iter().flat_map(|(first, end)| {
            by_number.skip_while(move |(sequence, _)| *sequence < first).take_while(move |(it, _)| *it < end)
        });
        times.map(|&(sequence, at)| DeferredKey { at, sequence })
    }

    /// Remove and return [those](Self::within).
    pub(super) fn take(&mut self, ranges: &RangeSet) -> Vec<(DeferredKey, Deferred)> {
        let taken = Vec::from_iter(self.within(ranges));
        if taken.len() * LOOKUP > self.len() {
            self.retain(|key| !ranges.contains(key.sequence));
        } else {
            for (key, _) in &taken {
                self.remove(key);
            }
        }
        taken
    }

    pub(super) fn insert(&mut self, key: DeferredKey, message: Deferred) {
        self.by_time.insert(key, message);
        if let Some(by_number) = self.by_number.get_mut() {
            by_number.insert(key.sequence, key.at);
        }
    }

    pub(super) fn remove(&mut self, key: &DeferredKey) -> Option<Deferred> {
        self.by_time.remove(key).inspect(|_| self.unlist(key))
    }

    pub(super) fn pop_first(&mut self) {
        if let Some((key, _)) = self.by_time.pop_first() {
            self.unlist(&key);
        }
    }

    pub(super) fn retain(&mut self, keep: impl Fn(&DeferredKey) -> bool) {
        self.by_time.retain(|key, _| keep(key));
        self.by_number.take();
    }

    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    fn unlist(&mut self, key: &DeferredKey) {
        if self.by_time.is_empty() {
            self.by_number.take();
        } else if let Some(by_number) = self.by_number.get_mut() {
            by_number.remove(&key.sequence);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MESSAGE: Deferred = Deferred { attempts: 0, due: 1, length: 0 };

    fn keys(found: impl IntoIterator<Item = (DeferredKey, Deferred)>) -> Vec<DeferredKey> {
        found.into_iter().map(|(key, _)| key).collect()
    }

    proptest! {
        #[test]
        fn a_lookup_finds_what_a_walk_does(steps in prop::collection::vec((0..5_u8, 0..300_u64, 1..30_u64), 1..60)) {
            let mut all = DeferredMessages::default();
            (0..200).for_each(|sequence| all.insert(DeferredKey { at: sequence * 7 % 31, sequence }, MESSAGE));
            for (step, sequence, count) in steps {
                let ranges = RangeSet::from_iter([(sequence, sequence + count)]);
                let walked = keys(all.iter().filter(|(key, _)| ranges.contains(key.sequence)).copied());
                prop_assert_eq!(&keys(all.within(&ranges)), &walked);
                match step {
                    0 => all.pop_first(),
                    1 => all.retain(|key| key.sequence != sequence),
                    2 => prop_assert_eq!(keys(all.take(&ranges)), walked),
                    _ => {
                        all.take(&RangeSet::from_iter([(sequence, sequence + 1)]));
                        all.insert(DeferredKey { at: count, sequence }, MESSAGE);
                    }
                }
                prop_assert!(all.by_number.get().is_none_or(|it| it.len() == all.len()));
            }
        }
    }

    #[test]
    fn only_a_question_for_a_few_of_many_costs_memory() {
        let mut all = DeferredMessages::default();
        (0..100).for_each(|sequence| all.insert(DeferredKey { at: 0, sequence }, MESSAGE));
        let has_index = [u64::MAX, 0, 1].map(|end| {
            assert_eq!(all.within(&RangeSet::from_iter([(0, end)])).count() as u64, end.min(100));
            all.by_number.get().is_some()
        });
        assert_eq!(has_index, [false, false, true]);
    }
}
