//! Asks the task in [`saved`](crate::tasks::saved) to save names and peers, and waits for it.
//!
//! Requests are numbered, and one save serves all that were made before it began:
//!
//! ```text
//!  request   1  2  3  4  5  6
//!                  |     |  +-- asked   6 waits for the next save
//!                  |     +----- tried   the save for 4 and 5 has failed
//!                  +----------- saved   all up to here is on disk
//! ```
//!
//! The task lets requests gather for a while, unless somebody waits and has made them urgent.

use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use bruit_env::Rising;
use tokio::{sync::Notify, time::timeout};

/// Longest wait for a save. A failing disk is reported elsewhere.
pub(crate) const SAVE_TIMEOUT: Duration = Duration::from_secs(5);

/// How many saves were asked for, and how many are done.
#[derive(Default)]
pub(crate) struct Saves {
    pub(crate) asked: AtomicU64,
    pub(crate) saved: Rising,
    /// How many were attempted, with or without success.
    pub(crate) tried: Rising,
    /// Whether somebody waits, so that the next save must not be put off.
    pub(crate) urgent: AtomicBool,
    /// Wakes the task that saves.
    pub(crate) woken: Notify,
}

impl Saves {
    /// Ask for a save after names or members have changed.
    pub(crate) fn ask(&self) {
        self.asked.fetch_add(1, Relaxed);
        self.woken.notify_one();
    }

    /// Wait until all changes so far are on disk. Return whether they got there in time.
    pub(crate) async fn settled(&self) -> bool {
        timeout(SAVE_TIMEOUT, self.saved.reaches(self.urge())).await.is_ok()
    }

    /// Wait until the names are saved, but give up as soon as a write fails.
    pub(crate) async fn settled_at_first_try(&self) -> bool {
        let target = self.urge();
        let _ = timeout(SAVE_TIMEOUT, self.tried.reaches(target)).await;
        self.saved.now() >= target
    }

    /// Ask for a save without delay, and return its number.
    fn urge(&self) -> u64 {
        let target = self.asked.fetch_add(1, Relaxed) + 1;
        self.urgent.store(true, Relaxed);
        self.woken.notify_one();
        target
    }
}
