//! For how long a node may trust its policies. Pure.

use bruit_policy::standing::Pauses;

/// A node that has not run for this long may have missed a barrier, ms.
const PAUSE: u64 = 1_500;

/// Peers' answers extend it, and it lapses by itself. All times are node times.
pub(super) struct Lease {
    /// `None` for a node that is alone.
    pub(super) until: Option<u64>,
    awake_at: u64,
    woke_at: Option<u64>,
}

impl Lease {
    pub(super) const fn new(now: u64, until: Option<u64>) -> Self {
        Self { until, awake_at: now, woke_at: None }
    }

    /// When it lapses if nothing more happens.
    pub(super) fn lapses_at(&self) -> Option<u64> {
        self.until.map(|until| until.min(self.awake_at + PAUSE))
    }

    pub(super) const fn pauses(&self) -> Pauses {
        Pauses { last_end: self.woke_at, unnoticed_from: Some(self.awake_at + PAUSE) }
    }

    pub(super) fn end_by(&mut self, time: u64) {
        self.until = Some(self.until.map_or(time, |until| until.min(time)));
    }

    /// Note that the node runs. That does not undo a lapse.
    pub(super) fn beat(&mut self, now: u64) {
        if now >= self.awake_at + PAUSE {
            self.until = self.lapses_at();
            self.woke_at = Some(now);
        }
        self.awake_at = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(until: Option<u64>, beats: &[u64]) -> Option<u64> {
        let mut lease = Lease::new(0, until);
        beats.iter().for_each(|now| lease.beat(*now));
        lease.lapses_at()
    }

    #[test]
    fn a_pause_ends_the_lease_unless_the_node_is_alone() {
        assert_eq!(after(Some(4_000), &[1_000, 2_000, 3_000]), Some(4_000));
        assert_eq!(after(Some(10_000), &[1_000, 7_000, 7_500]), Some(1_000 + PAUSE));
        assert_eq!(after(None, &[1_000, 7_000]), None);
    }
}
