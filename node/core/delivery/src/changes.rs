//! Tells whoever keeps sums over many consumers which of them have changed, so that it need not look at all.
//!
//! Consumers change on several threads, and under no common lock. So each only leaves its id, and the reader fetches the figures.

use std::sync::{
    Arc, OnceLock,
    atomic::{
        AtomicBool,
        Ordering::{Relaxed, SeqCst},
        fence,
    },
};

use parking_lot::Mutex;

/// The ids of the consumers that have changed since they were last read. No other lock is taken while its own is held.
#[derive(Debug, Default)]
pub struct Changes(Mutex<Vec<u64>>);

/// A consumer's side of that.
#[derive(Debug, Default)]
pub struct Reporter {
    to: OnceLock<(Arc<Changes>, u64)>,
    /// Whether its id is on the list, or was taken from there by a reader that has yet to [look](Self::acknowledge).
    is_reported: AtomicBool,
}

impl Changes {
    /// Move the ids to an empty list.
    pub fn take(&self, ids: &mut Vec<u64>) {
        std::mem::swap(ids, &mut self.0.lock());
    }
}

impl Reporter {
    /// Report under this id from now on. A consumer subscribes only once.
    pub fn report_to(&self, changes: &Arc<Changes>, id: u64) {
        let is_first = self.to.set((Arc::clone(changes), id)).is_ok();
        debug_assert!(is_first, "it reports to another already");
    }

    /// Call this after a change.
    pub(crate) fn report(&self) {
        // With the fence in `acknowledge`: either the reader sees the change, or this sees that it has to be told.
        fence(SeqCst);
        if let Some((changes, id)) = self.to.get().filter(|_| !self.is_reported.load(Relaxed)) {
            let mut ids = changes.0.lock();
            ids.push(*id);
            self.is_reported.store(true, Relaxed);
        }
    }

    /// Call this before reading the consumer's figures.
    pub fn acknowledge(&self) {
        self.is_reported.store(false, Relaxed);
        fence(SeqCst);
    }
}
