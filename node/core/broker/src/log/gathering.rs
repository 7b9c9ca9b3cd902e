//! Lets a commit wait briefly for the publishers that the last one has answered.
//!
//! Two publishers that each wait for their `OK` fall into step: one is written while the other is answered, so each has a sync to
//! itself. If the commit waits for the second, they share one from then on.
//!
//! ```text
//!  alone      A====  B====  A====  B====
//!  together   A.B====  A.B====
//! ```
//!
//! That pays only if publishers come back in less time than a write takes. So a wait that took longer is not tried again for a
//! while. A lone publisher never waits: it is itself the one that is awaited.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use bruit_delivery::Signal;
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};

/// A commit with more publishers or more bytes than this has made good use of its sync.
const PUBLISHERS_MAX: usize = 4;
const BYTES_MAX: usize = 256 * 1024;
/// Longest wait, however slow the disk is.
const WAIT_MAX: Duration = Duration::from_millis(2);
/// Fewest and most chances that are left out after a wait in vain.
const PAUSE: (u32, u32) = (4, 1_024);

/// The publishers of the last commit that have not published again.
#[derive(Debug, Default)]
pub(crate) struct Awaited {
    publishers: Mutex<Vec<Arc<Signal>>>,
    /// Whether there are any, for a look without the lock.
    has_any: AtomicBool,
    have_come: Notify,
}

impl Awaited {
    /// Note a publish.
    pub(crate) fn arrive(&self, publisher: &Arc<Signal>) {
        if !self.has_any.load(Relaxed) {
            return;
        }
        let mut publishers = self.publishers.lock();
        publishers.retain(|other| !Arc::ptr_eq(other, publisher));
        if publishers.is_empty() {
            self.has_any.store(false, Relaxed);
            self.have_come.notify_waiters();
        }
    }

    fn set(&self, publishers: Vec<Arc<Signal>>) {
        self.has_any.store(!publishers.is_empty(), Relaxed);
        *self.publishers.lock() = publishers;
    }
}

/// The commit loop's side.
#[derive(Debug, Default)]
pub(crate) struct Gathering {
    /// Until when waiting is cheaper than another sync.
    until: Option<Instant>,
    /// Chances that are still to be left out, and how many were the last time.
    skips: u32,
    pause: u32,
}

impl Gathering {
    /// Note a synced commit of so many `bytes` that `began` at some time, and is about to answer `publishers`.
    pub(crate) fn answered<'a>(
        &mut self,
        awaited: &Awaited,
        (began, bytes): (Instant, usize),
        publishers: impl Iterator<Item = &'a Arc<Signal>>,
    ) {
        let mut publishers = Vec::from_iter(publishers.take(PUBLISHERS_MAX + 1).cloned());
        if publishers.len() > PUBLISHERS_MAX || bytes > BYTES_MAX {
            publishers.clear();
        }
        awaited.set(publishers);
        let now = Instant::now();
        self.until = Some(now + WAIT_MAX.min(now - began));
    }

    /// Wait for the publishers of the last commit, if that is likely to pay.
    pub(crate) async fn wait(&mut self, awaited: &Awaited) {
        let have_come = awaited.have_come.notified();
        let is_chance = |until: &Instant| awaited.has_any.load(Relaxed) && Instant::now() < *until;
        let Some(until) = self.until.take().filter(is_chance) else { return };
        if self.skips > 0 {
            self.skips -= 1;
            return;
        }

        // Timers are coarser than a quick disk, so look at the clock too.
        if timeout_at(until, have_come).await.is_ok() && Instant::now() <= until {
            self.pause /= 2;
        } else {
            self.pause = (2 * self.pause).clamp(PAUSE.0, PAUSE.1);
            self.skips = self.pause;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    /// Commit for one publisher, which comes back after so many ms. Return how many the next commit has waited.
    async fn waited(gathering: &mut Gathering, comes_back: u64) -> u128 {
        let (awaited, publisher, began) = (Awaited::default(), Arc::new(Signal::default()), Instant::now());
        sleep(WAIT_MAX).await;
        gathering.answered(&awaited, (began, 100), [&publisher].into_iter());
        let answered = Instant::now();
        let publishing = async {
            if comes_back > 0 {
                sleep(Duration::from_millis(comes_back)).await;
            }
            awaited.arrive(&publisher);
        };
        let waiting = async {
            gathering.wait(&awaited).await;
            answered.elapsed().as_millis()
        };
        tokio::join!(biased; publishing, waiting).1
    }

    #[tokio::test(start_paused = true)]
    async fn a_commit_waits_for_a_quick_publisher_and_ever_more_seldom_for_a_slow_one() {
        let mut gathering = Gathering::default();
        assert_eq!(waited(&mut gathering, 0).await, 0, "a lone publisher has come already");
        assert_eq!(waited(&mut gathering, 1).await, 1);

        let mut in_vain = Vec::new();
        for commit in 0..40 {
            in_vain.extend((waited(&mut gathering, 10).await > 0).then_some(commit));
        }
        assert_eq!(in_vain, [0, 5, 14, 31]);
    }
}
