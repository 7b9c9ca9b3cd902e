//! When the user's program is done with the jobs that it has published after the plan's end. Pure.
//!
//! They are waited for, so that its data is complete. They are not owed, since some programs never stop publishing.

use std::collections::BTreeMap;

use crate::ledger::{Backlog, Ledger};

/// How long after its channels were first empty a program may still publish, as from an outbox.
const LINGER_MS: u64 = 2000;

/// Times are milliseconds since the wait for the consumers began.
#[derive(Default)]
pub(super) struct FollowUps {
    /// When everything that is owed was finished.
    caught_up: Option<u64>,
    first_empty: Option<u64>,
    /// How many deliveries there had been at the previous look, if that found the channels empty.
    empty_after: Option<u64>,
    /// For how long they were waited for.
    pub(super) waited_ms: u64,
}

impl FollowUps {
    /// Messages in flight show no age, and would count as owed.
    pub(super) fn excuse(&self, backlogs: &mut BTreeMap<String, Backlog>) {
        if self.caught_up.is_some() {
            backlogs.values_mut().for_each(|backlog| backlog.is_behind = false);
        }
    }

    /// Look at the channels of a program that has caught up. Return whether to wait for more.
    pub(super) fn are_pending(&mut self, ledger: &Ledger, now: u64) -> bool {
        self.waited_ms = now - *self.caught_up.get_or_insert(now);
        if ledger.channels.is_empty() {
            return false;
        }
        let is_empty = ledger.unfinished_follow_ups().next().is_none() && !ledger.has_letters_under_way();
        let before = std::mem::replace(&mut self.empty_after, is_empty.then_some(ledger.deliveries));
        if !is_empty {
            return true;
        }
        // Nodes count at different moments, so one look can miss a job on its way from one channel to the next.
        now < *self.first_empty.get_or_insert(now) + LINGER_MS || before != self.empty_after
    }
}
