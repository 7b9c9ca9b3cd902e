//! Stops the user's program at the moment at which a fault does it harm.
//!
//! A fault that only polled for its moment would come too late for a short job, or on a busy machine. So it sets a [`Trap`],
//! and the fault proxy that sees the moment holds everything still until the fault has struck.

use std::collections::{BTreeMap, BTreeSet};

use crate::{id::Id, timing::Moment};

/// How many jobs of a channel are timed.
const TIMED_MAX: usize = 256;

/// Suspends the program's processes.
pub type Freeze = Box<dyn Fn() + Send + Sync>;

/// Each waits for a new job, and some name its `topic/channel`. Whatever happens to a repeat, its work was done before.
#[derive(Default)]
pub enum Trap {
    #[default]
    Open,
    AwaitsDelivery(String),
    /// No response of a node passes.
    HoldsDelivery(Id),
    AwaitsAck(String, Freeze),
    /// The ack goes on to its node, and the program does nothing more.
    HasFrozen,
    AwaitsPublish,
    /// Nothing passes from the program on the connection with this number.
    HoldsPublish(u64),
    AwaitsOk,
    /// The node has stored a publish, and nothing passes to the program on that connection.
    HoldsOk(u64),
}

/// The jobs that the program has got from one channel. Times are milliseconds.
#[derive(Default)]
pub struct Workload {
    pub messages: usize,
    bodies: BTreeSet<u64>,
    /// The new jobs that it has not finished, and when it got them.
    pub open: BTreeMap<Id, u64>,
    /// From delivery to ack, the shortest first.
    times: Vec<u64>,
}

impl Trap {
    pub const fn has_sprung(&self) -> bool {
        matches!(self, Self::HoldsDelivery(_) | Self::HasFrozen | Self::HoldsPublish(_) | Self::HoldsOk(_))
    }

    /// What a kill would meet now.
    pub const fn moment_of_kill(&self) -> Option<Moment> {
        match self {
            Self::HoldsPublish(_) => Some(Moment::KillBeforePublish),
            Self::HoldsOk(_) => Some(Moment::KillBeforeOk),
            Self::HasFrozen => Some(Moment::KillAfterAck),
            _ => None,
        }
    }

    pub(crate) fn meet_ok(&mut self, connection: u64) {
        if matches!(self, Self::AwaitsOk) {
            *self = Self::HoldsOk(connection);
        }
    }

    pub(crate) fn meet_delivery(&mut self, queue: &str, id: &Id) {
        if matches!(self, Self::AwaitsDelivery(awaited) if awaited == queue) {
            *self = Self::HoldsDelivery(*id);
        }
    }

    pub(crate) fn meet_ack(&mut self, queue: &str) {
        if let Self::AwaitsAck(awaited, freeze) = self
            && awaited == queue
        {
            freeze();
            *self = Self::HasFrozen;
        }
    }

    pub(crate) fn meet_publish(&mut self, connection: u64) {
        if matches!(self, Self::AwaitsPublish) {
            *self = Self::HoldsPublish(connection);
        }
    }
}

impl Workload {
    /// Record a delivery, and return whether it is of a new job.
    pub(crate) fn begin(&mut self, id: &Id, body: u64, is_first_delivery: bool, now: u64) -> bool {
        self.open.remove(id);
        if !is_first_delivery {
            return false;
        }
        self.messages += 1;
        // An equal body is taken for a retried publish, unless most are equal.
        let is_new = self.bodies.insert(body) || self.messages > 2 * self.bodies.len();
        self.open.extend(is_new.then_some((*id, now)));
        is_new
    }

    /// Record an ack, and return whether it is of a new job.
    pub(crate) fn finish(&mut self, id: &Id, now: u64) -> bool {
        let Some(begun) = self.open.remove(id) else { return false };
        if self.times.len() < TIMED_MAX {
            let took = now.saturating_sub(begun);
            self.times.insert(self.times.partition_point(|time| *time < took), took);
        }
        true
    }

    /// How long a job takes. Most times include a wait in the program's buffer, so this is one of the shortest.
    pub fn job_ms(&self) -> Option<u64> {
        self.times.get(self.times.len() / 16).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeats_and_duplicates_are_no_new_jobs_unless_all_bodies_are_equal() {
        let mut workload = Workload::default();
        assert!(workload.begin(&[1; 16], 7, true, 0));
        assert!(workload.finish(&[1; 16], 80));
        assert!(!workload.begin(&[1; 16], 7, false, 100) && !workload.finish(&[1; 16], 101));
        assert!(!workload.begin(&[2; 16], 7, true, 200) && !workload.finish(&[2; 16], 201));
        assert_eq!(workload.job_ms(), Some(80));
        assert!(workload.begin(&[3; 16], 7, true, 300));
    }
}
