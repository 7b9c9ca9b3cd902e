//! What any queue promises, and the scenarios check one kind of trouble at a time: whole [`batches`], rising [`attempts`], no
//! delivery against the [`flow`] control, and exact [`counts`].
//!
//! They need exact times, and have to know all that clients do. So they judge only simulated plans without a user's program.

mod attempts;
mod batches;
mod counts;
mod flow;

use super::{Schedule, Violations};
use crate::plan::Mode;

/// How long a delivery, or an answer to it, may be on its way in a whole mesh.
const TRANSIT_MS: u64 = 1000;

pub(super) fn judge(schedule: &Schedule<'_>, queue: &str, found: &mut Violations) {
    // Such a queue may drop messages, or vanish, at any time.
    if schedule.plan.mode != Mode::Simulation || queue.contains("#ephemeral") {
        return;
    }
    batches::judge(schedule, queue, found);

    // A sidecar reads from its node only as fast as its consumer takes large messages, so deliveries are seen late.
    if !schedule.plan.consumers.iter().any(|it| it.queue == queue && it.has_sidecar) {
        attempts::judge(schedule, queue, found);
        flow::judge(schedule, queue, found);
        counts::judge(schedule, queue, found);
    }
}

#[cfg(test)]
mod tests;
