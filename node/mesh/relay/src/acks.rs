//! When the FINs of a busy link leave for its owner. Pure.
//!
//! A packet for each FIN wakes the owner once more for every message. So a FIN that closely follows another waits, and leaves with
//! a later one or with any other request. Credit never waits. Under some policies a FIN frees the next message, and only the owner
//! knows all of its policies, so it has to [allow this](bruit_wire::relay::Tell::FinishesMayWait).

use bruit_wire::NodeMs;

/// Longest time between two packets of FINs while they keep coming, in ms. A crash repeats the messages of those that
/// wait, and at a few hundred a second a longer wait saves nothing measurable.
const SPACING_MAX: u64 = 4;

#[derive(Debug, Default)]
pub(super) struct AckPacing {
    /// In ms.
    spacing: u64,
    last_sent: NodeMs,
}

impl AckPacing {
    /// Send FINs at most so often, or at once if this is 0.
    pub(super) fn set_spacing(&mut self, spacing: u64) {
        self.spacing = spacing.min(SPACING_MAX);
    }

    pub(super) const fn note_sent(&mut self, now: NodeMs) {
        self.last_sent = now;
    }

    /// When FINs have to leave at the latest. `None` if they leave now.
    ///
    /// That is later than the next FIN would take them along, so that a steady flow never runs into the timer.
    pub(super) fn held_until(&self, now: NodeMs) -> Option<NodeMs> {
        (now < self.last_sent.plus(self.spacing)).then_some(self.last_sent.plus(2 * self.spacing))
    }
}
