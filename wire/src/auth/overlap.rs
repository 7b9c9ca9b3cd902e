//! Whether two regular expressions match a common name.
//!
//! This walks their automata side by side, as [`cover`](super::cover) does with one.
//!
//! **Invariant:** in doubt the answer is no.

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

/// Whether there is a name that `one` and `other` match, and `unless` does not.
#[doc(hidden)]
#[must_use]
pub fn overlap(one: &str, other: &str, unless: &str) -> bool {
    let [Some(one), Some(other), Some(unless)] = [one, other, unless].map(compile) else { return false };
    let first = [&one, &other, &unless].map(|nfa| Progress::of(nfa, &[nfa.start_unanchored()].into(), true));
    // Most bytes are alike to all three, and one of each kind stands for the rest.
    let kind = |byte: u8| [&one, &other, &unless].map(|nfa| nfa.byte_classes().get(byte));
    let bytes = BTreeMap::from_iter(NAME_BYTES.iter().map(|byte| (kind(*byte), *byte)));

    let (mut open, mut seen) = (VecDeque::from([first]), BTreeSet::new());
    while let Some([in_one, in_other, in_unless]) = open.pop_front().filter(|_| seen.len() < WALKS_MAX) {
        for &byte in bytes.values() {
            let next =
                [in_one.after(&one, byte), in_other.after(&other, byte), in_unless.after(&unless, byte)];
            let [in_one, in_other, in_unless] = &next;
            if in_one.is_over() || in_other.is_over() || !seen.insert(next.clone()) {
                continue;
            }
            if in_one.may_end(&one) && in_other.may_end(&other) && !in_unless.may_end(&unless) {
                return true;
            }
            open.push_back(next);
        }
    }
    false
}

impl Progress {
    fn of(nfa: &NFA, states: &BTreeSet<StateID>, is_at_start: bool) -> Self {
        let reached = closure(nfa, states, is_at_start, false);
        if has_match(nfa, &reached) { Self::Matched } else { Self::In(reached) }
    }

    fn after(&self, nfa: &NFA, byte: u8) -> Self {
        let Self::In(states) = self else { return Self::Matched };
        Self::of(nfa, &states.iter().filter_map(|state| step(nfa.state(*state), byte)).collect(), false)
    }

    fn is_over(&self) -> bool {
        matches!(self, Self::In(states) if states.is_empty())
    }

    /// Whether it matches a name that ends here.
    fn may_end(&self, nfa: &NFA) -> bool {
        let Self::In(states) = self else { return true };
        has_match(nfa, &closure(nfa, states, false, true))
    }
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
            (r"(", r"", "^$", false),
        ] {
            assert_eq!(overlap(one, other, unless), expected, "{one} and {other}");
        }
    }
}
