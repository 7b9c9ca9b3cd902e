//! Which keys of an ordered channel may pass its [`Gate`](crate::Gate). Pure.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// For each key, the last term whose messages may be delivered: no message of that key from an earlier term is unfinished.
///
/// Nodes send this to each other in postcard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Clearance {
    /// The term of all keys that are not listed.
    rest: u64,
    /// The keys with an earlier one, by [their hashes](crate::Order::key_hash).
    keys: BTreeMap<u64, u64>,
}

impl Clearance {
    /// The same term for all keys.
    pub const fn up_to(term: u64) -> Self {
        Self { rest: term, keys: BTreeMap::new() }
    }

    /// Like [`Self::up_to`], except for these hashes with their terms. The first term of each counts.
    pub fn except(rest: u64, listed: impl IntoIterator<Item = (u64, u64)>) -> Self {
        let mut keys = BTreeMap::new();
        for (key_hash, term) in listed {
            keys.entry(key_hash).or_insert(term);
        }
        keys.retain(|_, term| *term < rest);
        Self { rest, keys }
    }

    pub fn term_of(&self, key_hash: u64) -> u64 {
        self.keys.get(&key_hash).copied().unwrap_or(self.rest)
    }

    /// The term up to which every key may go.
    pub fn oldest(&self) -> u64 {
        self.keys.values().copied().fold(self.rest, u64::min)
    }

    /// How many keys it lists.
    pub fn listed(&self) -> usize {
        self.keys.len()
    }

    /// Allow only what `other` allows too, as for messages in two places.
    pub fn restrict(&mut self, other: &Self) {
        for (&key_hash, &term) in &other.keys {
            self.keys.entry(key_hash).and_modify(|own| *own = term.min(*own)).or_insert(term);
        }
        if other.rest < self.rest || !other.keys.is_empty() {
            self.rest = self.rest.min(other.rest);
            self.keys.retain(|_, term| *term < self.rest);
        }
    }

    /// What either allows, as for two findings about the same messages. So a node that goes away takes no key's clearance back.
    #[must_use]
    pub fn or(&self, other: &Self) -> Self {
        let listed = self.keys.keys().chain(other.keys.keys());
        Self::except(
            self.rest.max(other.rest),
            listed.map(|&it| (it, self.term_of(it).max(other.term_of(it)))),
        )
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn clearances() -> impl Strategy<Value = Clearance> {
        let listed = prop::collection::vec((0_u64..4, 1_u64..6), 0..5);
        (1_u64..6, listed).prop_map(|(rest, listed)| Clearance::except(rest, listed))
    }

    proptest! {
        #[test]
        fn clearances_combine_key_by_key(one in clearances(), other in clearances()) {
            let mut both = one.clone();
            both.restrict(&other);
            for key in 0..5 {
                prop_assert_eq!(both.term_of(key), one.term_of(key).min(other.term_of(key)));
                prop_assert_eq!(one.or(&other).term_of(key), one.term_of(key).max(other.term_of(key)));
            }
            prop_assert_eq!(both.oldest(), one.oldest().min(other.oldest()));
            prop_assert_eq!(one.or(&both), one);
        }
    }
}
