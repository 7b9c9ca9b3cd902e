//! What consumers that come and go are promised: all of a [`broadcast`], a channel until it is [`unused`], and a topic's
//! [`backlog`] until it is unclaimed.
//!
//! These checks have to know all that clients do, so they judge only simulated plans without a user's program.

mod backlog;
mod broadcast;
mod unused;

use std::collections::BTreeSet;

use super::{Check, Schedule, Violations};
use crate::{
    ledger::Ledger,
    plan::{Mode, Plan},
};

/// For how long a node may count a worker that pulls as a consumer, after its last request.
const LINGER_MS: u64 = 75_000;

pub(super) fn judge(schedule: &Schedule<'_>, found: &mut Violations) {
    if schedule.plan.mode == Mode::Simulation {
        broadcast::judge(schedule, found);
        unused::judge(schedule, found);
        backlog::judge(schedule, found);
    }
}

/// Whether a channel still lacks a message that only these checks hold it to.
pub fn misses_pub_sub(plan: &Plan, ledger: &Ledger) -> bool {
    let mut found = Violations::default();
    if let Some(schedule) = Schedule::new(plan, ledger, BTreeSet::new()) {
        judge(&schedule, &mut found);
    }
    [Check::Broadcast, Check::Backlog].iter().any(|check| found.first.contains_key(check))
}

#[cfg(test)]
mod tests;
