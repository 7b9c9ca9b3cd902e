//! How one worker does: what it finishes, what it fails, and how long it takes. Pure.

use bruit_delivery::queue::leases::Outcome;

use super::rows::ClientRow;

/// Answers say nothing about a worker any more once it has given none for this long, in ms.
const STALE_MS: u64 = 60_000;

/// The deliveries that have ended in some period.
#[derive(Default, Clone, Copy)]
struct Ended {
    finished: u64,
    requeued: u64,
    timed_out: u64,
    /// For how long the worker has held those that it answered, in sum.
    held_ms: u64,
}

impl Ended {
    const fn plus(self, other: Self) -> Self {
        Self {
            finished: self.finished + other.finished,
            requeued: self.requeued + other.requeued,
            timed_out: self.timed_out + other.timed_out,
            held_ms: self.held_ms + other.held_ms,
        }
    }

    const fn failed(self) -> u64 {
        self.requeued + self.timed_out
    }
}

#[derive(Default)]
pub(super) struct WorkerStats {
    pub(super) in_flight: u64,
    /// When it has last answered or extended a lease, in ms since 1970.
    pub(super) heard_ms: u64,
    /// Up to the last measurement, and since.
    earlier: Ended,
    current: Ended,
    /// The last period between two measurements in which anything has ended. A slow worker has many without.
    latest: Ended,
    quiet_ms: u64,
    finished_per_s: f64,
}

impl WorkerStats {
    /// End a delivery by the worker's answer.
    pub(super) const fn answer(&mut self, outcome: Outcome, held_ms: u64) {
        self.in_flight = self.in_flight.saturating_sub(1);
        match outcome {
            Outcome::Finish => self.current.finished += 1,
            Outcome::Requeue { .. } | Outcome::Reject { .. } => self.current.requeued += 1,
            // It has not worked on the message.
            _ => return,
        }
        self.current.held_ms += held_ms;
    }

    pub(super) const fn time_out(&mut self) {
        self.in_flight = self.in_flight.saturating_sub(1);
        self.current.timed_out += 1;
    }

    /// End a period of `period_ms`.
    pub(super) fn measure(&mut self, period_ms: u64) {
        let ended = std::mem::take(&mut self.current);
        self.earlier = self.earlier.plus(ended);
        self.finished_per_s = ended.finished as f64 * 1000.0 / period_ms.max(1) as f64;
        self.quiet_ms += period_ms;
        if ended.finished + ended.failed() > 0 || self.quiet_ms >= STALE_MS {
            (self.latest, self.quiet_ms) = (ended, 0);
        }
    }

    /// Add the stats to a worker's row. It fails if `too_many` percent of its latest deliveries have, or all so far.
    pub(super) fn fill(&self, row: ClientRow, too_many: u8) -> ClientRow {
        let (all, lately) = (self.earlier.plus(self.current), self.latest.plus(self.current));
        let share = (lately.failed() * 100).checked_div(lately.failed() + lately.finished);
        let mean_ms = lately.held_ms.checked_div(lately.finished + lately.requeued);
        ClientRow {
            in_flight: self.in_flight,
            seen_ms: row.seen_ms.max(self.heard_ms),
            finished: all.finished,
            requeued: all.requeued,
            timed_out: Some(all.timed_out),
            fails: all.failed() > 0 && (all.finished == 0 || share >= Some(too_many.into())),
            finished_per_s: self.finished_per_s,
            // As for a connection, 0 means idle.
            takes_ms: mean_ms.map(|ms| ms.max(1)).or((self.in_flight == 0).then_some(0)),
            ..row
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_is_judged_by_its_latest_answers() {
        let judged = |stats: &WorkerStats| {
            let row = stats.fill(ClientRow::default(), 10);
            (row.fails, row.takes_ms)
        };
        let mut stats = WorkerStats { in_flight: 5, ..WorkerStats::default() };
        stats.answer(Outcome::Unseen, 9_000);
        assert_eq!(judged(&stats), (false, None));

        stats.answer(Outcome::Finish, 3_000);
        stats.time_out();
        stats.measure(10_000);
        stats.measure(10_000);
        assert_eq!(judged(&stats), (true, Some(3_000)));

        stats.answer(Outcome::Finish, 20);
        stats.measure(10_000);
        assert_eq!(judged(&stats), (false, Some(20)));
        stats.measure(STALE_MS);
        assert_eq!(judged(&stats), (false, None), "it still holds one");
    }
}
