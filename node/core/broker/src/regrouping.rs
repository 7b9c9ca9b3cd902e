//! Lets readers of scattered messages have the cleaner regroup them first.
//!
//! Topics share a segment, so whoever reads one topic's backlog reads the others' too. Once would do no harm, but each topic has
//! its readers. So they count what they are about to read in vain. Beyond a little, they ask the cleaner to sort the segment by
//! topic, and wait for that. The cleaner may find that it does not pay, and then says when to ask again.

use std::{collections::BTreeMap, time::Duration};

use bruit_env::Rising;
use bruit_journal::Run;
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};

/// Bytes that are read in vain from a segment before the first request, unless segments are smaller.
const WASTE_MAX: u64 = 2 * 1024 * 1024;
/// How long after a request deliveries and copies go on without it, and how long reads do for which a user waits.
pub(crate) const BULK_WAIT: Duration = Duration::from_secs(5);
pub(crate) const INTERACTIVE_WAIT: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(crate) struct Regrouping {
    waste_max: u64,
    segments: Mutex<BTreeMap<u64, Waste>>,
    /// Wakes the cleaner.
    pub(crate) requested: Notify,
    answers: Rising,
}

struct Waste {
    bytes: u64,
    /// With so many, the cleaner is asked.
    limit: u64,
    requested_at: Option<Instant>,
}

impl Regrouping {
    pub(crate) fn new(segment_size: u64) -> Self {
        Self { waste_max: WASTE_MAX.min(segment_size), ..Self::default() }
    }

    /// Call this before a run is read. Return true if its messages may have moved meanwhile, and have to be looked up again.
    pub(crate) async fn await_for(&self, run: &Run, wait: Duration) -> bool {
        // Scheduled messages keep a run each wherever they lie.
        if !run.is_scattered() || run.due > 0 {
            return false;
        }
        let answers = self.answers.now();
        let Some(requested_at) = self.count(run) else { return false };
        timeout_at(requested_at + wait, self.answers.reaches(answers + 1)).await.is_ok()
    }

    /// Count a read, unless it has to wait. Return since when the cleaner is asked then.
    fn count(&self, run: &Run) -> Option<Instant> {
        let mut segments = self.segments.lock();
        let waste = segments.entry(run.segment).or_insert(Waste {
            bytes: 0,
            limit: self.waste_max,
            requested_at: None,
        });
        if waste.requested_at.is_none() {
            waste.bytes += run.read_cost() - u64::from(run.own);
            if waste.bytes > waste.limit {
                waste.requested_at = Some(Instant::now());
                self.requested.notify_one();
            }
        }
        waste.requested_at
    }

    /// The segments that readers wait for, each with the bytes that it has cost them in vain.
    pub(crate) fn requests(&self) -> Vec<(u64, u64)> {
        let segments = self.segments.lock();
        segments
            .iter()
            .filter(|(_, it)| it.requested_at.is_some())
            .map(|(number, it)| (*number, it.bytes))
            .collect()
    }

    /// Let a segment's readers go on. They ask again at a total of `limit` bytes, or count anew without one.
    pub(crate) fn answer(&self, segment: u64, limit: Option<u64>) {
        let mut segments = self.segments.lock();
        if let Some((waste, limit)) = segments.remove(&segment).zip(limit) {
            segments.insert(segment, Waste { limit, requested_at: None, ..waste });
        }
        self.answers.raise(self.answers.now() + 1);
    }
}
