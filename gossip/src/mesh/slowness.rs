//! Waits longer in an overload: confirmations prove nothing while all hosts are short of CPU.
//!
//! Timers are set as if nothing were slow. One that comes due is put off in small steps, for as long as the slowness calls for
//! that. So the slowness that a node measures just after a stall costs no more time than it lasts.

use std::time::Duration;

use super::{Due, Mesh};
use crate::Now;

/// A probe has this many times the slowness: for a direct round trip, and one through another member.
const SLOW_PROBE: u32 = 3;
/// A suspicion lasts this many times as long. Where hosts compete for CPU, the unluckiest waits much longer than most.
const SLOW_SUSPICION: u32 = 8;

impl Mesh {
    /// Say by how much this node, or most of its peers, have lately been late. Probes, verdicts and exchanges then wait longer.
    pub const fn set_slowness(&mut self, slowness: Duration) {
        self.slowness = slowness;
    }

    /// Set a timer again that is `due` too early for a slow mesh. Return whether it was.
    pub(super) fn put_off_for_slowness(&mut self, now: Now, due: Due) -> bool {
        let (since, factor) = match due {
            Due::Indirect => (Some(self.probe.began), 1),
            Due::Probe => (Some(self.probe.began), SLOW_PROBE),
            Due::Look(address) => (self.looks.get(&address).map(|look| look.sent), 1),
            Due::Verdict(address) => (self.cases.of(address).and_then(|case| case.mine), SLOW_SUSPICION),
            Due::Exchange => (self.exchange.ended, 1),
            Due::Gossip | Due::Heal | Due::Join | Due::Sweep => return false,
        };
        let left = since
            .map_or(Duration::ZERO, |since| (since + self.slowness * factor).saturating_sub(now.elapsed));
        if left.is_zero() {
            return false;
        }

        let step = left.min(self.pace.gossip());
        self.timers.set(due, now.elapsed + step);
        if due == Due::Indirect {
            // The other members still need their time to reach the target, before the probe fails.
            self.timers.delay(step, |other| *other == Due::Probe);
        }
        true
    }
}
