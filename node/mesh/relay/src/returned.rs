//! Keeps a broadcast in its owner's order. Pure.
//!
//! Messages go back if their consumer has no room when they arrive. Later ones that were on their way by then would overtake
//! them, so those go back too. The owner sends all of them again, the lowest first.

use std::collections::BTreeMap;

/// If this many have not come again, other consumers of the channel have taken them.
const RETURNED_MAX: usize = 4_096;

/// The messages that went back unseen, and have not come again.
#[derive(Debug, Default)]
pub(super) struct Returned {
    /// The turn in which each went back, by its sequence.
    turns: BTreeMap<u64, u64>,
    turn: u64,
}

impl Returned {
    pub(super) const fn begin_turn(&mut self) {
        self.turn += 1;
    }

    pub(super) fn add(&mut self, sequence: u64) {
        if self.turns.len() >= RETURNED_MAX {
            self.turns.clear();
        }
        self.turns.insert(sequence, self.turn);
    }

    /// Note that messages have arrived. Return whether earlier ones are still to come.
    pub(super) fn is_overtaken_by(&mut self, first: u64, count: u64) -> bool {
        // One that comes again shows that the owner has heard of all that went back before it. Lower ones among those are gone,
        // or they would have come first. So nothing waits for a message that has expired.
        let heard = self.turns.get(&first).copied().unwrap_or(0);
        let end = first.saturating_add(count);
        self.turns.retain(|sequence, turn| *sequence >= end || (*sequence < first && *turn > heard));
        self.turns.range(..first).next().is_some()
    }
}
