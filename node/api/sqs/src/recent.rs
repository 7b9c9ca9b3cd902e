//! What a node remembers of the latest requests, within a limit. Pure.

use std::collections::{BTreeMap, VecDeque};

/// A map that forgets its oldest entries once all together weigh too much.
pub(crate) struct Recent<K, V> {
    entries: BTreeMap<K, V>,
    /// Keys and weights, the oldest first.
    order: VecDeque<(K, usize)>,
    room: usize,
}

impl<K: Ord + Clone, V> Recent<K, V> {
    pub(crate) const fn new(most_weight: usize) -> Self {
        Self { entries: BTreeMap::new(), order: VecDeque::new(), room: most_weight }
    }

    pub(crate) fn get(&self, key: &K) -> Option<&V> {
        self.entries.get(key)
    }

    /// An entry that replaces another keeps the age of that one.
    pub(crate) fn insert(&mut self, key: K, value: V, weight: usize) {
        while self.room < weight {
            let Some((oldest, freed)) = self.order.pop_front() else { return };
            self.entries.remove(&oldest);
            self.room += freed;
        }
        self.room -= weight;
        self.order.push_back((key.clone(), weight));
        self.entries.insert(key, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_entries_make_room_and_one_that_is_too_heavy_is_not_kept() {
        let mut recent = Recent::new(10);
        [(1, 4), (2, 4), (3, 4)].into_iter().for_each(|(key, weight)| recent.insert(key, (), weight));
        assert_eq!([1, 2, 3].map(|key| recent.get(&key).is_some()), [false, true, true]);
        recent.insert(4, (), 11);
        recent.insert(5, (), 10);
        assert_eq!([4, 5].map(|key| recent.get(&key).is_some()), [false, true]);
    }
}
