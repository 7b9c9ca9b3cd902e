//! Whether two regular expressions match a common name.
//!
//! This walks their automata side by side, as [`cover`](super::cover) does with one.
//!
//! **Invariant:** the work is bounded, so a question may stay open.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use regex_automata::{nfa::thompson::NFA, util::primitives::StateID};

use super::cover::{NAME_BYTES, WALKS_MAX, closure, compile, has_match, step};

/// Where an automaton is after some beginning of a name.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Progress {
    /// Whatever follows.
    Matched,
    /// Without any state, it can no longer match.
    In(BTreeSet<StateID>),
}

/// Whether there is a name that `one` and `other` match, and `unless` does not. In doubt the answer is no.
#[must_use]
pub fn overlap(one: &str, other: &str, unless: &str) -> bool {
    have_common_name(one, other, unless) == Some(true)
}

/// The same, or `None` if that cannot be told.
pub(super) fn have_common_name(one: &str, other: &str, unless: &str) -> Option<bool> {
    let [Some(one), Some(other), Some(unless)] = [one, other, unless].map(compile) else { return None };
    let first = [&one, &other, &unless].map(|nfa| Progress::In([nfa.start_unanchored()].into()));
    // Most bytes are alike to all three, and one of each kind stands for the rest.
    let kind = |byte: u8| [&one, &other, &unless].map(|nfa| nfa.byte_classes().get(byte));
    let bytes = BTreeMap::from_iter(NAME_BYTES.iter().map(|byte| (kind(*byte), *byte)));

    let (mut open, mut seen) = (VecDeque::from([(first, None)]), BTreeSet::new());
    while let Some(([in_one, in_other, in_unless], last)) = open.pop_front() {
        if seen.len() >= WALKS_MAX {
            return None;
        }
        for &byte in bytes.values() {
            let next = [(&in_one, &one), (&in_other, &other), (&in_unless, &unless)];
            let next = next.map(|(progress, nfa)| progress.after(nfa, last, byte));
            // Of the byte before them, assertions ask only whether it belongs to a word.
            let last = Some(if byte.is_ascii_alphanumeric() || byte == b'_' { b'a' } else { b'.' });
            let [in_one, in_other, in_unless] = &next;
            let is_hopeless = in_one.is_over() || in_other.is_over() || *in_unless == Progress::Matched;
            if is_hopeless || !seen.insert((next.clone(), last)) {
                continue;
            }
            if in_one.may_end(&one, last)
                && in_other.may_end(&other, last)
                && !in_unless.may_end(&unless, last)
            {
                return Some(true);
            }
            open.push_back((next, last));
        }
    }
    Some(false)
}

impl Progress {
    /// With `byte` behind the `last` one.
    fn after(&self, nfa: &NFA, last: Option<u8>, byte: u8) -> Self {
        let Self::In(states) = self else { return Self::Matched };
        let reached = between(nfa, states, last, Some(byte));
        if has_match(nfa, &reached) {
            return Self::Matched;
        }
        Self::In(reached.iter().filter_map(|state| step(nfa.state(*state), byte)).collect())
    }

    fn is_over(&self) -> bool {
        matches!(self, Self::In(states) if states.is_empty())
    }

    /// Whether it matches a name that ends here.
    fn may_end(&self, nfa: &NFA, last: Option<u8>) -> bool {
        let Self::In(states) = self else { return true };
        has_match(nfa, &between(nfa, states, last, None))
    }
}

/// The states that follow between two bytes. `None` is the beginning or the end of the name.
fn between(nfa: &NFA, states: &BTreeSet<StateID>, last: Option<u8>, next: Option<u8>) -> BTreeSet<StateID> {
    let around = Vec::from_iter(last.into_iter().chain(next));
    closure(nfa, states, |look| nfa.look_matcher().matches(look, &around, usize::from(last.is_some())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_common_name_counts_unless_the_third_expression_has_it_too() {
        for (one, other, unless, expected) in [
            (r"^shop[._]", r"^shop\.js[._]", "^$", true),
            (r"^shop[._]", r"^shop-eu[._]", "^$", false),
            (r"^shop$", r"^shop\.js$", "^$", false),
            (r"shop", r"bank", "^$", true),
            (r"-shop$", r"-eu-shop$", "^$", true),
            (r"^(news|a\..*)$", r"^(news|b\..*)$", "^news$", false),
            (r"^(news|a.*)$", r"^(news|ab.*)$", "^news$", true),
            (r"^shop\b", r"^shop-eu\b", "^$", true),
            (r"^shop\b", r"^shop_eu\b", "^$", false),
            (r"(", r"", "^$", false),
        ] {
            assert_eq!(overlap(one, other, unless), expected, "{one} and {other}");
        }
    }
}
