//! Finds the few of many bindings that a message fits. Pure.

use std::{collections::BTreeSet, mem, ptr, sync::Arc};

use bruit_wire::{SharedMap, nsq::Headers};

use super::binding::{Binding, hash_in, hash_of, routing_key, words};

/// Values by bindings. A search takes a lookup for each word of the key, and for each list of headers that bindings ask for. Parts
/// are shared, so a copy for one changed binding is cheap.
#[derive(Debug, Clone)]
pub struct Bindings<T> {
    keys: Filed<Vec<T>>,
    hashes: Filed<Vec<T>>,
    patterns: Trie<T>,
    /// By the names of headers, and then by their [joined] values. Those that want no header take every message.
    headers: SharedMap<Arc<[String]>, Arc<Filed<Vec<T>>>>,
    /// Those that want any of no headers.
    never: Vec<T>,
}

type Filed<V> = SharedMap<Arc<[u8]>, Arc<V>>;

/// The patterns that begin with the same words, by their next one.
#[derive(Debug, Clone)]
struct Trie<T> {
    /// Those of the pattern that ends here.
    values: Vec<T>,
    next: Filed<Self>,
}

impl<T> Default for Bindings<T> {
    fn default() -> Self {
        let (keys, hashes, patterns, headers, never) = Default::default();
        Self { keys, hashes, patterns, headers, never }
    }
}

impl<T> Default for Trie<T> {
    fn default() -> Self {
        Self { values: Vec::new(), next: Filed::default() }
    }
}

impl<T: Clone> Bindings<T> {
    /// What is added twice fits twice, and has to be removed twice.
    pub fn add(&mut self, binding: &Binding, value: &T) {
        self.edit(binding, |values| values.push(value.clone()));
    }

    pub fn remove(&mut self, binding: &Binding, value: &T)
    where
        T: PartialEq,
    {
        self.edit(binding, |values| {
            if let Some(at) = values.iter().position(|it| it == value) {
                values.remove(at);
            }
        });
    }

    /// Change each list in which the values of a binding are filed. Other bindings may have theirs there too.
    pub(crate) fn edit(&mut self, binding: &Binding, change: impl Fn(&mut Vec<T>)) {
        let change = |values: &mut Vec<T>| {
            change(values);
            !values.is_empty()
        };
        match binding {
            Binding::Key(key) => match hash_in(key) {
                Some(hash) => self.hashes.edit(hash.as_bytes().into(), change),
                None => self.keys.edit(key.as_bytes().into(), change),
            },
            Binding::Pattern(pattern) => _ = self.patterns.edit(words(pattern.as_bytes()), &change),
            Binding::Any => self.edit_having(&[], change),
            Binding::Headers { needs_all: true, pairs } => self.edit_having(pairs, change),
            Binding::Headers { pairs, .. } if pairs.is_empty() => _ = change(&mut self.never),
            Binding::Headers { pairs, .. } => pairs.chunks(1).for_each(|pair| self.edit_having(pair, change)),
        }
    }

    /// Change the values for messages that have all of these headers.
    fn edit_having(&mut self, pairs: &[(String, String)], change: impl FnOnce(&mut Vec<T>) -> bool) {
        let values = joined(pairs.iter().map(|(_, value)| Some(value.as_bytes()))).unwrap_or_default();
        self.headers.edit(pairs.iter().map(|(name, _)| name.clone()).collect(), |by_values| {
            by_values.edit(values.into(), change);
            !by_values.is_empty()
        });
    }

    /// The value of each binding that a message fits. One that fits in several ways may come several times.
    pub fn fitting<'a, 'h>(&'a self, headers: Headers<'h>) -> impl Iterator<Item = &'a T> + use<'a, 'h, T> {
        let key = routing_key(headers);
        let hash = if self.hashes.is_empty() { None } else { hash_of(key) };
        let exact = self.keys.get(key).into_iter().chain(hash.and_then(|it| self.hashes.get(it.as_bytes())));
        let having = self.headers.iter().filter_map(move |(names, by_values)| {
            by_values.get(&joined(names.iter().map(|name| headers.get(name)))?[..])
        });
        let matching = self.patterns.matching(key).into_iter().map(|trie| &trie.values);
        exact.chain(having).map(|values| &**values).chain(matching).flatten()
    }

    pub fn is_empty(&self) -> bool {
        let has_keys = !self.keys.is_empty() || !self.hashes.is_empty() || !self.patterns.is_empty();
        !has_keys && self.headers.is_empty() && self.never.is_empty()
    }
}

impl<T: Clone> Trie<T> {
    fn is_empty(&self) -> bool {
        self.values.is_empty() && self.next.is_empty()
    }

    /// Change the values of the pattern with these words. Return whether anything is left here.
    fn edit<'w>(
        &mut self,
        mut words: impl Iterator<Item = &'w [u8]>,
        change: &impl Fn(&mut Vec<T>) -> bool,
    ) -> bool {
        match words.next() {
            Some(word) => self.next.edit(word.into(), |next| next.edit(words, change)),
            None => _ = change(&mut self.values),
        }
        !self.is_empty()
    }

    fn after(&self, word: &[u8]) -> Option<&Self> {
        self.next.get(word).map(|next| &**next)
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
                while let Some(any) = place.after(b"#").filter(|it| seen.insert(ptr::from_ref(*it))) {
                    staying.push(any);
                    place = any;
                }
            }
            let Some(word) = words.next() else { break };
            mem::swap(&mut passing, &mut before);
            for place in before.drain(..).chain(staying.iter().copied()) {
                passing.extend(place.after(b"*"));
                passing.extend(place.after(word).filter(|_| word != b"*" && word != b"#"));
            }
        }
        passing.append(&mut staying);
        passing
    }
}

/// Values in a row, each behind its length. `None` if one is missing.
fn joined<'a>(values: impl Iterator<Item = Option<&'a [u8]>>) -> Option<Vec<u8>> {
    let mut row = Vec::new();
    for value in values {
        row.extend(value?.len().to_le_bytes());
        row.extend(value?);
    }
    Some(row)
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
            all.add(&Binding::Pattern(format!("orders.*.{number}.#")), &number);
        }
        assert_eq!(all.patterns.matching(b"orders.de.4711.paid").len(), 1);
        assert_eq!(Vec::from_iter(all.fitting(keyed("orders.de.4711.paid").headers())), [&4711]);
    }

    #[test]
    fn bindings_for_other_values_of_headers_are_not_looked_at() {
        let mut all = Bindings::default();
        for number in 0..10_000 {
            let pairs =
                vec![("kind".to_owned(), "order".to_owned()), ("tenant".to_owned(), number.to_string())];
            all.add(&Binding::Headers { needs_all: true, pairs }, &number);
        }
        assert_eq!(all.headers.len(), 1, "one lookup");
        assert_eq!(
            Vec::from_iter(all.fitting(block(&[("Tenant", "4711"), ("kind", "order")]).headers())),
            [&4711]
        );
    }

    /// Backtracking would never end.
    #[test]
    fn many_wildcards_take_no_long_search() {
        let (binding, key) = (Binding::Pattern("#.a.".repeat(60) + "b"), keyed(&["a"; 127].join(".")));
        assert!(!binding.fits(key.headers()));
        let mut all = Bindings::default();
        all.add(&binding, &());
        assert_eq!(all.fitting(key.headers()).count(), 0);
    }

    proptest! {
        #[test]
        fn it_finds_what_trying_each_binding_finds(
            added in prop::collection::vec(prop_oneof![bindings("[ab]?"), WORDS.prop_map(Binding::Pattern)], 0..30),
            key in WORDS,
        ) {
            let (mut all, message) = (Bindings::default(), block(&[(ROUTING_KEY, &key), ("A", "b"), ("b", "")]));
            added.iter().enumerate().for_each(|(place, binding)| all.add(binding, &place));
            for (first, binding) in added.iter().enumerate() {
                let mut found = Vec::from_iter(all.fitting(message.headers()).copied());
                found.sort_unstable();
                found.dedup();
                let fitting = (first..added.len()).filter(|place| added[*place].fits(message.headers()));
                prop_assert_eq!(found, Vec::from_iter(fitting));
                prop_assert!(!all.is_empty());
                all.remove(binding, &first);
            }
            prop_assert!(all.is_empty());
        }
    }
}
