//! Whether a token's regular expression matches every name that a pattern with `*` stands for.
//!
//! Policies and routes also apply to names that are yet to come, so trying the existing ones proves nothing. This walks the
//! pattern and the expression's automaton side by side, over all characters that a name can have.
//!
//! **Invariant:** in doubt the answer is no.

use std::collections::BTreeSet;

use regex_automata::{
    nfa::thompson::{NFA, State},
    util::{look::Look, primitives::StateID, syntax},
};

pub(super) const NAME_BYTES: &[u8] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789._-#";
/// Most steps that one question may take.
pub(super) const WALKS_MAX: usize = 2_000;

/// Where the automaton may be after some beginning of a name.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Walk {
    /// How much of the pattern that beginning has used.
    used: usize,
    is_empty: bool,
    states: BTreeSet<StateID>,
}

pub(super) fn covers(expression: &str, glob: &str) -> bool {
    let Some(nfa) = compile(expression) else { return false };

    let first = Walk { used: 0, is_empty: true, states: BTreeSet::from([nfa.start_unanchored()]) };
    let (mut open, mut seen) = (vec![first], BTreeSet::new());
    while let Some(walk) = open.pop() {
        if !seen.insert(walk.clone()) {
            continue;
        }
        if seen.len() > WALKS_MAX {
            return false;
        }

        // A match that does not need the end of the name holds whatever follows.
        let reached = closure(&nfa, &walk.states, |look| look == Look::Start && walk.is_empty);
        if has_match(&nfa, &reached) {
            continue;
        }
        let after = |byte: u8, used: usize| {
            let states = reached.iter().filter_map(|state| step(nfa.state(*state), byte)).collect();
            Walk { used, is_empty: false, states }
        };
        match glob.as_bytes().get(walk.used) {
            // No name is empty.
            None if walk.is_empty
                || has_match(&nfa, &closure(&nfa, &walk.states, |look| look == Look::End)) => {}
            None => return false,
            Some(b'*') => {
                open.extend(NAME_BYTES.iter().map(|byte| after(*byte, walk.used)));
                open.push(Walk { used: walk.used + 1, ..walk.clone() });
            }
            Some(byte) => open.push(after(*byte, walk.used + 1)),
        }
    }
    true
}

pub(super) fn compile(expression: &str) -> Option<NFA> {
    let ascii = syntax::Config::new().unicode(false).utf8(false);
    NFA::compiler().syntax(ascii).configure(NFA::config().utf8(false)).build(expression).ok()
}

/// The states that follow without a further byte, given which assertions hold.
pub(super) fn closure(
    nfa: &NFA,
    states: &BTreeSet<StateID>,
    holds: impl Fn(Look) -> bool,
) -> BTreeSet<StateID> {
    let (mut open, mut reached) = (Vec::from_iter(states.iter().copied()), BTreeSet::new());
    while let Some(state) = open.pop() {
        if !reached.insert(state) {
            continue;
        }
        match nfa.state(state) {
            State::Union { alternates } => open.extend(alternates),
            State::BinaryUnion { alt1, alt2 } => open.extend([alt1, alt2]),
            State::Capture { next, .. } => open.push(*next),
            State::Look { look, next } if holds(*look) => open.push(*next),
            _ => {}
        }
    }
    reached
}

pub(super) fn step(state: &State, byte: u8) -> Option<StateID> {
    match state {
        State::ByteRange { trans } => trans.matches_byte(byte).then_some(trans.next),
        State::Sparse(transitions) => transitions.matches_byte(byte),
        State::Dense(transitions) => transitions.matches_byte(byte),
        _ => None,
    }
}

pub(super) fn has_match(nfa: &NFA, states: &BTreeSet<StateID>) -> bool {
    states.iter().any(|state| matches!(nfa.state(*state), State::Match { .. }))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_pattern_is_covered_only_if_all_its_names_are() {
        for (expression, glob, expected) in [
            (r"^shop\.", "shop.*", true),
            (r"^shop\.", "shop*", false),
            (r"^shop\.", "*", false),
            (r"^(orders|shop[.].*)$", "shop.*.eu", true),
            (r"^(orders|shop[.].*)$", "orders*", false),
            (r"^shop\.[a-z]*$", "shop.*", false),
            (r"^(q|7\.Z_-x)$", "*", false),
            (r"-eu$", "*-eu", true),
            (r"-eu$", "*-eu*", false),
            (r"eu", "*-eu*", true),
            (r"^.+$", "*", true),
            (r"^$", "*", false),
            (r"", "*", true),
            (r"^shop\b", "shop*", false),
        ] {
            assert_eq!(covers(expression, glob), expected, "{expression} and {glob}");
        }
    }

    proptest! {
        #[test]
        fn no_name_of_a_covered_pattern_is_left_out(
            expression in r"\^?([ab.]|\[\^a\]|\(a\|bb\))[*+?]?([ab.][*?]?){0,2}\$?",
            glob in "[ab*]{1,4}",
            fillings in prop::collection::vec("[abc]{0,3}", 4),
        ) {
            let mut fillings = fillings.into_iter();
            let name: String = glob.chars().map(|c| if c == '*' { fillings.next().unwrap() } else { c.to_string() }).collect();
            let is_matched = regex::Regex::new(&expression).unwrap().is_match(&name);
            prop_assert!(is_matched || name.is_empty() || !covers(&expression, &glob));
        }
    }
}
