//! Finds the few of many patterns that a text may match. Pure.

use std::{collections::BTreeMap, sync::Arc};

use bruit_wire::SharedMap;
use siphasher::sip::SipHasher13;

/// Values by patterns in which `*` stands for any characters. A pattern is filed under the longer one of its two literal ends, so a
/// search takes one lookup for each length that these have. Only their hashes are kept, which are quicker to compare. Parts are
/// shared, so a copy for one changed pattern is cheap.
#[derive(Debug, Clone)]
pub(super) struct Globs<T>(BTreeMap<Part, SharedMap<u64, Arc<Vec<T>>>>);

/// What has to be equal in a text, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    Whole(usize),
    First(usize),
    Last(usize),
}

impl Part {
    /// The hash of this part of a text, if it has one.
    fn of(self, text: &[u8]) -> Option<u64> {
        let part = match self {
            Self::Whole(len) => (text.len() == len).then_some(text),
            Self::First(len) => text.get(..len),
            Self::Last(len) => text.get(text.len().checked_sub(len)?..),
        };
        part.map(|part| SipHasher13::new().hash(part))
    }
}

impl<T> Default for Globs<T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<T: Clone> Globs<T> {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Change the values that are filed with those of a text. Unless `is_pattern`, a `*` in it stands for itself.
    pub(super) fn edit(&mut self, text: &str, is_pattern: bool, change: impl FnOnce(&mut Vec<T>)) {
        let part = match text.find('*').zip(text.rfind('*')).filter(|_| is_pattern) {
            None => Part::Whole(text.len()),
            Some((first, last)) if first >= text.len() - last - 1 => Part::First(first),
            Some((_, last)) => Part::Last(text.len() - last - 1),
        };
        let literal = part.of(text.as_bytes()).unwrap_or_default();
        let filed = self.0.entry(part).or_default();
        filed.edit(literal, |values| {
            change(values);
            !values.is_empty()
        });
        if filed.is_empty() {
            self.0.remove(&part);
        }
    }

    /// The values of all patterns that match, and maybe of some that do not.
    pub(super) fn candidates<'a, 't>(
        &'a self,
        text: &'t [u8],
    ) -> impl Iterator<Item = &'a T> + use<'a, 't, T> {
        self.0
            .iter()
            .filter_map(move |(part, values)| values.get(&part.of(text)?))
            .flat_map(|values| values.iter())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn no_pattern_that_matches_is_missed(patterns in prop::collection::vec("[ab*]{1,5}", 0..12), text in "[ab]{0,5}") {
            let mut globs = Globs::default();
            patterns.iter().for_each(|pattern| globs.edit(pattern, true, |all| all.push(pattern)));
            let found = Vec::from_iter(globs.candidates(text.as_bytes()).copied());
            prop_assert!(patterns.iter().all(|it| found.contains(&it) || !bruit_journal::matches(it, &text)));
        }
    }

    #[test]
    fn patterns_that_begin_or_end_otherwise_are_not_looked_at() {
        let mut globs = Globs::default();
        for number in 0..10_000 {
            [format!("a{number}"), format!("b{number}.*"), format!("*.c{number}")]
                .iter()
                .for_each(|it| globs.edit(it, true, |all| all.push(number)));
        }
        assert_eq!(Vec::from_iter(globs.candidates(b"b17.c4711")), [&17, &4711]);
    }
}
