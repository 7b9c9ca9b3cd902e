//! Tells a replica that is slow or late from one that is gone. Pure; times are in milliseconds.

/// After how long a batch is overdue. With the time between two ticks, that is within a second.
pub(super) const PATIENCE_MS: u64 = 900;
/// After how long without a confirmation another replica should be tried. It has the rest of the patience to answer.
pub(super) const SLOW_MS: u64 = 400;
/// After how long without any word a stream is given up.
pub(super) const SILENT_MS: u64 = 6_000;
/// How much longer a batch waits for a replica that is receiving, if it would otherwise be refused. On a slow link, a large
/// one would be refused each time, and stored each time.
pub(super) const RECEIVING_MS: u64 = 4_000;
/// The most that this grows to for a replica that has needed longer.
const RECEIVING_MAX_MS: u64 = 60_000;

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    #[default]
    Prompt,
    /// It may still confirm in time.
    Slow,
    /// It owes a batch that is overdue.
    Late,
    Gone,
}

/// What has been heard of a replica.
#[derive(Debug, Default)]
pub(super) struct Pace {
    /// What its distance adds to each timeout.
    pub(super) allowance: u64,
    /// When it last confirmed anything.
    pub(super) confirmed: Option<u64>,
    /// When it last said that bytes are arriving, and that it has stored all before them.
    pub(super) received: Option<u64>,
    /// As of the last tick.
    pub(super) verdict: Verdict,
    /// The greatest age at which a batch was still arriving, after its publishers had been answered.
    pub(super) longest_transfer: u64,
}

impl Pace {
    /// A line that is full drops packets, so this allows for a gap.
    pub(super) fn is_receiving(&self, now: u64) -> bool {
        self.received.is_some_and(|at| now < at + PATIENCE_MS + self.allowance)
    }

    /// How much longer a batch waits for this replica before it is refused.
    ///
    /// That is short at first, since another replica may be quicker. If this one keeps its place, the retry of a batch needs
    /// as long as the first attempt did, and may share the link with a delivery.
    pub(super) fn time_to_receive(&self, now: u64) -> u64 {
        if self.is_receiving(now) {
            (2 * self.longest_transfer).clamp(RECEIVING_MS, RECEIVING_MAX_MS)
        } else {
            0
        }
    }

    /// Note, after the verdict, that it has owed a confirmation `since` then.
    pub(super) fn note_transfer(&mut self, now: u64, since: u64) {
        if self.verdict == Verdict::Late && self.is_receiving(now) {
            self.longest_transfer = self.longest_transfer.max(now.saturating_sub(since));
        }
    }

    /// Whether it is receiving, or has confirmed anything since a batch that was posted at this `time` could be overdue.
    pub(super) fn has_responded_since(&self, time: u64, now: u64) -> bool {
        self.is_receiving(now) || self.confirmed.is_some_and(|at| at > time + PATIENCE_MS)
    }

    pub(super) fn is_advancing(&self, now: u64) -> bool {
        self.is_receiving(now) || self.confirmed.is_some_and(|at| now < at + SLOW_MS + self.allowance)
    }

    /// Judge a replica that has owed a confirmation `since` then, of a batch that `is_waiting` or is overdue.
    /// All replicas have `extra` time.
    pub(super) fn judge(&self, now: u64, since: u64, extra: u64, is_waiting: bool) -> Verdict {
        let has_passed = |from: u64, time: u64| now >= from + time + self.allowance;
        let heard = self.confirmed.max(self.received).unwrap_or(0).max(since);
        let is_receiving = self.is_receiving(now);

        if has_passed(heard, SILENT_MS + extra) {
            Verdict::Gone
        } else if is_receiving && is_waiting {
            // Another replica would get the same batch, most likely over the same line.
            Verdict::Prompt
        } else if has_passed(since, PATIENCE_MS + extra) {
            Verdict::Late
        } else if has_passed(since, SLOW_MS + extra / 2) && !is_receiving {
            Verdict::Slow
        } else {
            Verdict::Prompt
        }
    }
}
