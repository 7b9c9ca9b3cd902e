//! Finds the few of many bindings that a message fits. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem, ptr,
};

use bruit_wire::nsq::Headers;

use super::binding::{Binding, hash_in, hash_of, routing_key, words};

/// Values by bindings. Keys and patterns are looked up. Each different binding of headers is tried.
#[derive(Debug)]
pub struct Bindings<T> {
    keys: BTreeMap<Vec<u8>, Vec<T>>,
    hashes: BTreeMap<Vec<u8>, Vec<T>>,
    patterns: Trie<T>,
    others: BTreeMap<Binding, Vec<T>>,
}

/// The patterns that begin with the same words, by their next one.
#[derive(Debug)]
struct Trie<T> {
    /// Those of the pattern that ends here.
    values: Vec<T>,
    next: BTreeMap<Vec<u8>, Self>,
}

impl<T> Default for Bindings<T> {
    fn default() -> Self {
        Self {
            keys: BTreeMap::new(),
            hashes: BTreeMap::new(),
            patterns: Trie::default(),
            others: BTreeMap::new(),
        }
    }
}

impl<T> Default for Trie<T> {
    fn default() -> Self {
        Self { values: Vec::new(), next: BTreeMap::new() }
    }
}

impl<T> Bindings<T> {
    /// What is added twice fits twice, and has to be removed twice.
    pub fn add(&mut self, binding: Binding, value: T) {
        let values = match binding {
            Binding::Key(key) => {
                let (map, key) = self.place_of(&key);
                map.entry(key).or_default()
            }
            Binding::Pattern(pattern) => {
                let words = words(pattern.as_bytes());
                &mut words
                    .fold(&mut self.patterns, |trie, word| trie.next.entry(word.to_vec()).or_default())
                    .values
            }
            other => self.others.entry(other).or_default(),
        };
        values.push(value);
    }

    pub fn remove(&mut self, binding: &Binding, value: &T)
    where
        T: PartialEq,
    {
        match binding {
            Binding::Key(key) => {
                let (map, key) = self.place_of(key);
                remove_under(map, &key, value);
            }
            Binding::Pattern(pattern) => self.patterns.remove(words(pattern.as_bytes()), value),
            other => remove_under(&mut self.others, other, value),
        }
    }

    /// The value of each binding that a message fits. One with several such bindings comes several times.
    pub fn fitting<'a, 'h>(&'a self, headers: Headers<'h>) -> impl Iterator<Item = &'a T> + use<'a, 'h, T> {
        let key = routing_key(headers);
        let hash = if self.hashes.is_empty() { None } else { hash_of(key) };
        let exact = self.keys.get(key).into_iter().chain(hash.and_then(|it| self.hashes.get(it.as_bytes())));
        let matching = self.patterns.matching(key).into_iter().map(|trie| &trie.values);
        let others = self.others.iter().filter(move |(binding, _)| binding.fits(headers));
        exact.chain(matching).chain(others.map(|(_, values)| values)).flatten()
    }

    pub fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.hashes.is_empty() && self.patterns.is_empty() && self.others.is_empty()
    }

    fn place_of(&mut self, key: &str) -> (&mut BTreeMap<Vec<u8>, Vec<T>>, Vec<u8>) {
        match hash_in(key) {
            Some(hash) => (&mut self.hashes, hash.into()),
            None => (&mut self.keys, key.into()),
        }
    }
}

impl<T> Trie<T> {
    fn is_empty(&self) -> bool {
        self.values.is_empty() && self.next.is_empty()
    }

    fn remove<'w>(&mut self, mut words: impl Iterator<Item = &'w [u8]>, value: &T)
    where
        T: PartialEq,
    {
        let Some(word) = words.next() else { return remove_one(&mut self.values, value) };
        let Some(next) = self.next.get_mut(word) else { return };
        next.remove(words, value);
        if next.is_empty() {
            self.next.remove(word);
        }
    }

    /// Where the words of a key lead. All ways are followed side by side, so a word costs each place at most one step.
    fn matching(&self, key: &[u8]) -> Vec<&Self> {
        if self.is_empty() {
            return Vec::new();
        }
        // A place behind a `#` takes any further word, so it stays reached.
        let (mut staying, mut seen) = (Vec::new(), BTreeSet::new());
        let (mut passing, mut before) = (vec![self], Vec::new());
        let mut words = words(key);
        loop {
            for mut place in passing.iter().copied() {
                while let Some(any) = place.next.get(&b"#"[..]).filter(|it| seen.insert(ptr::from_ref(*it))) {
                    staying.push(any);
                    place = any;
                }
            }
            let Some(word) = words.next() else { break };
            mem::swap(&mut passing, &mut before);
            for place in before.drain(..).chain(staying.iter().copied()) {
                passing.extend(place.next.get(&b"*"[..]));
                passing.extend(place.next.get(word).filter(|_| word != b"*" && word != b"#"));
            }
        }
        passing.append(&mut staying);
        passing
    }
}

fn remove_under<K: Ord, T: PartialEq>(map: &mut BTreeMap<K, Vec<T>>, key: &K, value: &T) {
    let Some(values) = map.get_mut(key) else { return };
    remove_one(values, value);
    if values.is_empty() {
        map.remove(key);
    }
}

fn remove_one<T: PartialEq>(values: &mut Vec<T>, value: &T) {
    if let Some(at) = values.iter().position(|it| it == value) {
        values.remove(at);
    }
}

#[cfg(test)]
mod tests {
    use bruit_wire::amqp::ROUTING_KEY;
    use proptest::prelude::*;

    use super::*;
    use crate::amqp::binding::tests::{bindings, block, keyed};

    const WORDS: &str = "[ab*#]?(\\.[ab*##]?){0,4}";

    #[test]
    fn patterns_that_have_other_words_are_not_looked_at() {
        let mut all = Bindings::default();
        for number in 0..10_000 {
            all.add(Binding::Pattern(format!("orders.*.{number}.#")), number);
        }
        assert_eq!(all.patterns.matching(b"orders.de.4711.paid").len(), 1);
        assert_eq!(Vec::from_iter(all.fitting(keyed("orders.de.4711.paid").headers())), [&4711]);
    }

    /// Backtracking would never end.
    #[test]
    fn many_wildcards_take_no_long_search() {
        let (binding, key) = (Binding::Pattern("#.a.".repeat(60) + "b"), keyed(&["a"; 127].join(".")));
        assert!(!binding.fits(key.headers()));
        let mut all = Bindings::default();
        all.add(binding, ());
        assert_eq!(all.fitting(key.headers()).count(), 0);
    }

    proptest! {
        #[test]
        fn it_finds_what_trying_each_binding_finds(
            added in prop::collection::vec(prop_oneof![bindings("[ab]?"), WORDS.prop_map(Binding::Pattern)], 0..30),
            key in WORDS,
        ) {
            let (mut all, message) = (Bindings::default(), block(&[(ROUTING_KEY, &key), ("A", "b")]));
            added.iter().enumerate().for_each(|(place, binding)| all.add(binding.clone(), place));
            for (first, binding) in added.iter().enumerate() {
                let mut found = Vec::from_iter(all.fitting(message.headers()).copied());
                found.sort_unstable();
                let fitting = (first..added.len()).filter(|place| added[*place].fits(message.headers()));
                prop_assert_eq!(found, Vec::from_iter(fitting));
                prop_assert!(!all.is_empty());
                all.remove(binding, &first);
            }
            prop_assert!(all.is_empty());
        }
    }
}
