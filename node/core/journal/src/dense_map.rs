//! An ordered map for millions of small entries, most of which are added at its end. Pure.
//!
//! A `BTreeMap` that is filled in order leaves each of its nodes half empty, and descends the tree for every insert. Here the
//! entries lie in sorted blocks with little spare room, and appending one is a push.

use std::{collections::BTreeMap, fmt};

use serde::{Deserialize, Deserializer, Serialize, Serializer, ser::SerializeMap};

/// Most entries of a block. An insert moves half of them.
const BLOCK: usize = if cfg!(test) { 4 } else { 128 };
/// Entries by which a block grows at most when one is inserted in its middle.
const GROWTH: usize = 16;

/// The methods behave like those of `BTreeMap`.
#[derive(Clone)]
pub struct DenseMap<K, V> {
    /// In the order of their keys. None is empty.
    blocks: Vec<Vec<(K, V)>>,
    len: usize,
}

/// Where an entry is. Behind the last one, `block` is the number of blocks.
#[derive(Clone, Copy)]
struct Position {
    block: usize,
    index: usize,
}

impl<K, V> Default for DenseMap<K, V> {
    fn default() -> Self {
        Self { blocks: Vec::new(), len: 0 }
    }
}

impl<K, V> DenseMap<K, V> {
    pub const fn len(&self) -> usize {
        self.len
    }

    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn iter(&self) -> impl Iterator<Item = &(K, V)> {
        self.blocks.iter().flatten()
    }

    pub fn first(&self) -> Option<&(K, V)> {
        self.blocks.first()?.first()
    }

    pub fn last(&self) -> Option<&(K, V)> {
        self.blocks.last()?.last()
    }

    pub fn pop_first(&mut self) -> Option<(K, V)> {
        (self.len > 0).then(|| self.take(Position { block: 0, index: 0 }))
    }

    pub fn clear(&mut self) {
        *self = Self::default();
    }

    pub fn retain(&mut self, mut keep: impl FnMut(&K, &V) -> bool) {
        for (key, value) in std::mem::take(self).blocks.into_iter().flatten() {
            if keep(&key, &value) {
                self.push(key, value);
            }
        }
    }

    /// The entries from the first one on that `is_before` rejects. It must accept all earlier ones, and no later one.
    pub fn skip_while(&self, is_before: impl Fn(&(K, V)) -> bool) -> impl Iterator<Item = &(K, V)> {
        let Position { block, index } = self.partition_point(is_before);
        let mut blocks = self.blocks[block..].iter();
        blocks.next().map_or(&[][..], |first| &first[index..]).iter().chain(blocks.flatten())
    }

    fn partition_point(&self, is_before: impl Fn(&(K, V)) -> bool) -> Position {
        if self.last().is_none_or(&is_before) {
            return Position { block: self.blocks.len(), index: 0 };
        }
        let block = self.blocks.partition_point(|block| block.last().is_some_and(&is_before));
        Position { block, index: self.blocks[block].partition_point(is_before) }
    }

    fn push(&mut self, key: K, value: V) {
        self.len += 1;
        match self.blocks.last_mut() {
            Some(last) if last.len() < BLOCK => last.push((key, value)),
            Some(_) => {
                let mut block = Vec::with_capacity(BLOCK);
                block.push((key, value));
                self.blocks.push(block);
            }
            // Most maps never get a second entry.
            None => self.blocks = vec![vec![(key, value)]],
        }
    }

    fn take(&mut self, Position { block, index }: Position) -> (K, V) {
        self.len -= 1;
        let entry = self.blocks[block].remove(index);
        let left = self.blocks[block].len();
        if left == 0 {
            self.blocks.remove(block);
        } else if block > 0 && self.blocks[block - 1].len() + left <= BLOCK / 2 {
            // Otherwise scattered survivors would keep a block each.
            let survivors = self.blocks.remove(block);
            self.blocks[block - 1].extend(survivors);
        }
        entry
    }
}

impl<K: Ord + Copy, V> DenseMap<K, V> {
    pub fn get(&self, key: &K) -> Option<&V> {
        let Position { block, index } = self.find(key).ok()?;
        Some(&self.blocks[block][index].1)
    }

    /// The entry with the highest key below `key`.
    pub(crate) fn last_below_mut(&mut self, key: &K) -> Option<(K, &mut V)> {
        let (key, value) = match self.partition_point(|(other, _)| other < key) {
            Position { block, index: 0 } => self.blocks[block.checked_sub(1)?].last_mut()?,
            Position { block, index } => &mut self.blocks[block][index - 1],
        };
        Some((*key, value))
    }

    pub fn insert(&mut self, key: K, value: V) {
        match self.find(&key) {
            Ok(Position { block, index }) => self.blocks[block][index].1 = value,
            Err(Position { block, .. }) if block == self.blocks.len() => self.push(key, value),
            Err(Position { block, index }) => {
                self.len += 1;
                let entries = &mut self.blocks[block];
                if entries.len() == entries.capacity() {
                    entries.reserve_exact(entries.len().min(GROWTH));
                }
                entries.insert(index, (key, value));

                if entries.len() > BLOCK {
                    let upper = entries.split_off(BLOCK / 2);
                    entries.shrink_to_fit();
                    self.blocks.insert(block + 1, upper);
                }
            }
        }
    }

    pub fn remove(&mut self, key: &K) -> Option<V> {
        let position = self.find(key).ok()?;
        Some(self.take(position).1)
    }

    /// Where `key` is, or else where it belongs.
    fn find(&self, key: &K) -> Result<Position, Position> {
        let at = self.partition_point(|(other, _)| other < key);
        let is_there = self.blocks.get(at.block).is_some_and(|block| block[at.index].0 == *key);
        if is_there { Ok(at) } else { Err(at) }
    }
}

impl<K: PartialEq, V: PartialEq> PartialEq for DenseMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other.iter())
    }
}

impl<K: Eq, V: Eq> Eq for DenseMap<K, V> {}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for DenseMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter().map(|(key, value)| (key, value))).finish()
    }
}

impl<K: Serialize, V: Serialize> Serialize for DenseMap<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(self.len))?;
        self.iter().try_for_each(|(key, value)| map.serialize_entry(key, value))?;
        map.end()
    }
}

impl<'de, K: Deserialize<'de> + Ord, V: Deserialize<'de>> Deserialize<'de> for DenseMap<K, V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut map = Self::default();
        BTreeMap::deserialize(deserializer)?.into_iter().for_each(|(key, value)| map.push(key, value));
        Ok(map)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::checkpoint::extended;

    proptest! {
        #[test]
        fn behaves_like_a_tree(steps in prop::collection::vec((0_u8..40, 0_u8..60), 0..300)) {
            let mut map = DenseMap::default();
            let mut tree = BTreeMap::new();
            for (step, key) in steps {
                match step {
                    0 => {
                        map.retain(|it, _| it % 5 != key % 5);
                        tree.retain(|it, _| it % 5 != key % 5);
                    }
                    1..3 => prop_assert_eq!(map.pop_first(), tree.pop_first()),
                    3..18 => prop_assert_eq!(map.remove(&key), tree.remove(&key)),
                    _ => {
                        map.insert(key, step);
                        tree.insert(key, step);
                    }
                }
                prop_assert_eq!(map.get(&key), tree.get(&key));
                prop_assert_eq!(map.last_below_mut(&key), tree.range_mut(..key).next_back().map(|it| (*it.0, it.1)));
                prop_assert!(map.skip_while(|it| it.0 < key).map(|it| (&it.0, &it.1)).eq(tree.range(key..)));
                prop_assert!(map.blocks.iter().all(|block| (1..=BLOCK).contains(&block.len())));
            }
            let bytes = extended(Vec::new(), &tree);
            prop_assert_eq!(&extended(Vec::new(), &map), &bytes);
            prop_assert_eq!(postcard::from_bytes(&bytes), Ok(map));
        }
    }
}
