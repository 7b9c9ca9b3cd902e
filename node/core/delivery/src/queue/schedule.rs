//! When redeliveries come whose due times another clock has written: that of another node, or of an earlier start. Pure.
//!
//! The journal has no word for "at once", only a time that has just passed: see `QueuedAt`. To a clock that is an hour behind
//! the writer's, that time is an hour away. But no replay or redrive ever pauses for more than a second, whatever its rate. So a
//! longer gap before a due time is an error of the clocks, and is left out.
//!
//! A retry or lease is stored with its length, and never waits for longer than that. Releases up to 0.3.0 stored none. But if the
//! topic has a message that is stamped in the future, its owner's clock was ahead by at least that much, and their retries come
//! earlier by the same. Only timers move: what is stored, and decides expiry, stays.

use std::collections::{BTreeMap, BTreeSet};

use bruit_journal::checkpoint::HeldRange;

use crate::{queued_at::QueuedAt, tail::Tail};

/// Longest gap that is waited for, ms.
const GAP_MAX: u64 = 2_000;

/// Translates stored due times to this node's wall clock.
pub struct Schedule {
    wall: u64,
    moved: BTreeMap<u64, u64>,
}

impl Schedule {
    /// Plan what a channel holds, at the time `wall`. `is_dead_letters` says that it is a dead-letter channel, and
    /// `lead` by how many ms the owner's clock is known to have been ahead.
    pub fn of(
        held: impl Iterator<Item = HeldRange>,
        is_dead_letters: bool,
        tail: &Tail,
        wall: u64,
        lead: u64,
    ) -> Self {
        let mut moved = BTreeMap::new();
        let mut paced = BTreeSet::new();
        for HeldRange { first, due, attempts, .. } in held.filter(|held| held.due > wall && held.length == 0)
        {
            // A message that is not here may be a scheduled one too.
            let is_unscheduled =
                || tail.run_from(first).is_some_and(|run| run.span.first <= first && run.due <= wall);
            if is_dead_letters && QueuedAt::decode(due).death().is_some() {
                moved.insert(due, wall);
            } else if attempts == 0 && is_unscheduled() {
                paced.insert(due);
            } else if lead > GAP_MAX && due - wall > lead / 2 && is_unscheduled() {
                // Nearer ones were written by a right clock, or by an owner that knew of its lead.
                moved.insert(due, due.saturating_sub(lead));
            }
        }
        moved.extend(without_gaps(paced, wall));
        Self { wall, moved }
    }

    /// When to deliver what is stored with `due` and [`length`](HeldRange::length). `None` for now.
    pub fn due(&self, due: u64, length: u32) -> Option<u64> {
        let due = match length.checked_sub(1) {
            Some(longest) => due.min(self.wall.saturating_add(longest.into())),
            None => self.moved.get(&due).copied().unwrap_or(due),
        };
        (due > self.wall).then_some(due)
    }
}

/// The [`length`](HeldRange::length) to store for a wait of so many ms. That of more than 49 days is left out.
pub(super) fn length_of(wait: u64) -> u32 {
    u32::try_from(wait.saturating_add(1)).unwrap_or(0)
}

/// Each of these times after `wall`, with the time that it has once the long gaps are closed.
fn without_gaps(times: BTreeSet<u64>, wall: u64) -> impl Iterator<Item = (u64, u64)> {
    let mut previous = wall;
    let mut closed = 0;
    times.into_iter().map(move |time| {
        let gap = time - std::mem::replace(&mut previous, time);
        closed += if gap > GAP_MAX { gap } else { 0 };
        (time, time - closed)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replay_begins_now_and_keeps_its_pace() {
        let planned = |times: [u64; 3]| Vec::from_iter(without_gaps(times.into(), 100).map(|(_, time)| time));
        assert_eq!(planned([600, 1_600, 2_600]), [600, 1_600, 2_600]);
        assert_eq!(planned([90_000, 91_000, 500_000]), [100, 1_100, 1_100]);
    }
}
