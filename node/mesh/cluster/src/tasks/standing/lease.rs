//! For how long a node may trust its policies. Pure.

use bruit_policy::standing::Pauses;
use bruit_wire::NodeMs;

/// A node that has not run for this long may have missed a barrier, ms.
const PAUSE: u64 = 1_500;

/// Peers' answers extend it, and it lapses by itself.
pub(super) struct Lease {
    /// `None` for a node that is alone.
    pub(super) until: Option<NodeMs>,
    awake_at: NodeMs,
    woke_at: Option<NodeMs>,
}

impl Lease {
    pub(super) const fn new(now: NodeMs, until: Option<NodeMs>) -> Self {
        Self { until, awake_at: now, woke_at: None }
    }

    /// When it lapses if nothing more happens.
    pub(super) fn lapses_at(&self) -> Option<NodeMs> {
        self.until.map(|until| until.min(self.awake_at.plus(PAUSE)))
    }

    pub(super) fn pauses(&self) -> Pauses {
        Pauses { last_end: self.woke_at.map(|it| it.0), unnoticed_from: Some(self.awake_at.plus(PAUSE).0) }
    }

    pub(super) fn end_by(&mut self, time: NodeMs) {
        self.until = Some(self.until.map_or(time, |until| until.min(time)));
    }

    /// Note that the node runs. That does not undo a lapse.
    pub(super) fn beat(&mut self, now: NodeMs) {
        if now >= self.awake_at.plus(PAUSE) {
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
        let mut lease = Lease::new(NodeMs::ZERO, until.map(NodeMs));
        beats.iter().for_each(|now| lease.beat(NodeMs(*now)));
        lease.lapses_at().map(|it| it.0)
    }

    #[test]
    fn a_pause_ends_the_lease_unless_the_node_is_alone() {
        assert_eq!(after(Some(4_000), &[1_000, 2_000, 3_000]), Some(4_000));
        assert_eq!(after(Some(10_000), &[1_000, 7_000, 7_500]), Some(1_000 + PAUSE));
        assert_eq!(after(None, &[1_000, 7_000]), None);
    }
}
