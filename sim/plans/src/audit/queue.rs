//! What any queue promises, and the scenarios check one kind of trouble at a time: whole [`batches`], rising [`attempts`], no
//! delivery against the [`flow`] control, exact [`counts`], and [`replays`] that last.
//!
//! They need exact times, and have to know all that clients do. So they judge only simulated plans without a user's program.

mod attempts;
mod batches;
mod counts;
mod flow;
mod replays;

use std::collections::BTreeSet;

use super::{Schedule, Violations};
use crate::{
    ledger::Ledger,
    plan::{Mode, Plan},
};

/// How long a delivery, or an answer to it, may be on its way in a whole mesh.
const TRANSIT_MS: u64 = 1000;

pub(super) fn judge(schedule: &Schedule<'_>, queue: &str, found: &mut Violations) {
    if is_judged(schedule.plan, queue) {
        batches::judge(schedule, queue, found);
    }
    if has_exact_times(schedule.plan, queue) {
        attempts::judge(schedule, queue, found);
        flow::judge(schedule, queue, found);
        counts::judge(schedule, queue, found);
        replays::judge(schedule, queue, found);
    }
}

/// Whether a channel owes a replayed message that it has neither finished nor been seen to hold.
pub fn misses_replayed(plan: &Plan, ledger: &Ledger, queue: &str) -> bool {
    let schedule = Schedule::new(plan, ledger, BTreeSet::new()).filter(|_| has_exact_times(plan, queue));
    schedule.is_some_and(|schedule| replays::misses_any(&schedule, queue))
}

/// An ephemeral queue may drop messages, or vanish, at any time.
fn is_judged(plan: &Plan, queue: &str) -> bool {
    plan.mode == Mode::Simulation && !queue.contains("#ephemeral")
}

/// A sidecar reads from its node only as fast as its consumer takes large messages, so deliveries are seen late.
fn has_exact_times(plan: &Plan, queue: &str) -> bool {
    is_judged(plan, queue) && !plan.consumers.iter().any(|it| it.queue == queue && it.has_sidecar)
}

#[cfg(test)]
mod tests;
