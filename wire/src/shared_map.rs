//! A sorted map for snapshots: a clone shares the entries, and a change copies only its neighbours.

use std::{borrow::Borrow, sync::Arc};

/// A chunk that has more entries is split.
const CHUNK_MAX: usize = 128;

/// A clone costs a pointer for each 64 to 128 entries.
#[derive(Debug, Clone)]
pub struct SharedMap<K, V> {
    /// In the order of the keys. None is empty.
    chunks: Vec<Arc<Vec<(K, V)>>>,
    len: usize,
}

impl<K, V> Default for SharedMap<K, V> {
    fn default() -> Self {
        Self { chunks: Vec::new(), len: 0 }
    }
}

impl<K: Ord + Clone, V: Clone> SharedMap<K, V> {
    /// The number of entries.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Whether there are no entries.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The value of a key.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let (chunk, place) = self.find(key);
        self.chunks.get(chunk)?.get(place.ok()?).map(|(_, value)| value)
    }

    /// Set the value of a key, or remove it with `None`. Return what it was.
    pub fn set(&mut self, key: K, value: Option<V>) -> Option<V> {
        if self.chunks.is_empty() {
            self.chunks.push(Arc::default());
        }
        let (chunk, place) = self.find(&key);
        let entries = Arc::make_mut(self.chunks.get_mut(chunk)?);
        let before = place.ok().map(|at| entries.remove(at).1);
        self.len = self.len + usize::from(value.is_some()) - usize::from(before.is_some());
        if let Some(value) = value {
            entries.insert(place.unwrap_or_else(|at| at), (key, value));
        }

        if entries.is_empty() {
            self.chunks.remove(chunk);
        } else if entries.len() > CHUNK_MAX {
            let upper = entries.split_off(CHUNK_MAX / 2);
            self.chunks.insert(chunk + 1, Arc::new(upper));
        }
        before
    }

    /// All values, by key.
    pub fn values(&self) -> impl ExactSizeIterator<Item = &V> {
        Counted {
            left: self.len,
            items: self.chunks.iter().flat_map(|chunk| chunk.iter()).map(|(_, value)| value),
        }
    }

    /// All entries, by key.
    pub fn iter(&self) -> impl Iterator<Item = &(K, V)> {
        self.chunks.iter().flat_map(|chunk| chunk.iter())
    }

    /// The entries from `key` on.
    pub fn starting_at<'a>(&'a self, key: &K) -> impl Iterator<Item = &'a (K, V)> + use<'a, K, V> {
        let (chunk, Ok(at) | Err(at)) = self.find(key);
        self.chunks.iter().skip(chunk).flat_map(|chunk| chunk.iter()).skip(at)
    }

    /// The entries that `other` may lack or have with another value. That is quick if one is a recent clone of the other.
    pub fn unshared<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a (K, V)> {
        let is_shared = |chunk: &Arc<Vec<(K, V)>>| {
            let theirs = chunk.first().and_then(|(key, _)| other.chunks.get(other.chunk_of(key)));
            theirs.is_some_and(|theirs| Arc::ptr_eq(chunk, theirs))
        };
        self.chunks.iter().filter(move |chunk| !is_shared(chunk)).flat_map(|chunk| chunk.iter())
    }

    /// The chunk in which a key is or would be.
    fn chunk_of<Q: Ord + ?Sized>(&self, key: &Q) -> usize
    where
        K: Borrow<Q>,
    {
        let begins_before =
            |chunk: &Arc<Vec<(K, V)>>| chunk.first().is_some_and(|(first, _)| first.borrow() <= key);
        self.chunks.partition_point(begins_before).saturating_sub(1)
    }

    /// The same, with its place in there.
    fn find<Q: Ord + ?Sized>(&self, key: &Q) -> (usize, Result<usize, usize>)
    where
        K: Borrow<Q>,
    {
        let chunk = self.chunk_of(key);
        let entries = self.chunks.get(chunk).map_or(&[][..], |entries| entries);
        (chunk, entries.binary_search_by(|(other, _)| other.borrow().cmp(key)))
    }
}

impl<K: Ord + Clone, V: Clone + Default> SharedMap<K, Arc<V>> {
    /// Change the value of a key, which begins as the default. It stays only if `change` returns true. A value is copied only if a
    /// clone of the map has it too.
    pub fn edit(&mut self, key: K, change: impl FnOnce(&mut V) -> bool) {
        let mut value = self.set(key.clone(), None).unwrap_or_default();
        if change(Arc::make_mut(&mut value)) {
            self.set(key, Some(value));
        }
    }
}

/// An iterator whose length is known.
struct Counted<I> {
    left: usize,
    items: I,
}

impl<I: Iterator> Iterator for Counted<I> {
    type Item = I::Item;

    fn next(&mut self) -> Option<I::Item> {
        self.left = self.left.saturating_sub(1);
        self.items.next()
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl<I: Iterator> ExactSizeIterator for Counted<I> {}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn it_is_a_sorted_map_whose_clones_stay_as_they_were(
            changes in prop::collection::vec((0_u16..600, prop::option::weighted(0.7, any::<u8>())), 0..1_000),
        ) {
            let (mut map, mut model) = (SharedMap::default(), BTreeMap::new());
            for (key, value) in changes {
                let clone = map.clone();
                let before = match value {
                    Some(value) => model.insert(key, value),
                    None => model.remove(&key),
                };
                prop_assert_eq!(map.set(key, value), before);
                prop_assert_eq!((map.get(&key), clone.get(&key)), (value.as_ref(), before.as_ref()));
                prop_assert_eq!(map.starting_at(&key).next().map(|it| it.0), model.range(key..).next().map(|it| *it.0));

                let unshared = Vec::from_iter(map.unshared(&clone).map(|it| it.0));
                prop_assert!(unshared.len() <= CHUNK_MAX + 1 && unshared.contains(&key) == value.is_some());
            }
            prop_assert!(map.values().eq(model.values()) && map.values().len() == model.len());
        }
    }
}
