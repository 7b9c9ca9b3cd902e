//! The connections and the memory that the pushes of one entry may take, however many topics its pattern matches.
//!
//! Each entry has a share of its own, so an application that hangs cannot starve another. A pull that waits for messages takes
//! nothing from it: it is [checked](Budget::room) whenever it is about to get some.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::SeqCst},
};

use bytes::Bytes;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

use crate::source::Source;

pub(crate) struct Budget {
    source: Arc<dyn Source>,
    places: Arc<Semaphore>,
    /// Bytes of messages that were taken, and not yet written to the application.
    unsent: AtomicUsize,
    unsent_max: usize,
    sent: Notify,
}

/// The right to have one message waiting or posted.
pub(crate) type Place = OwnedSemaphorePermit;

/// A message that counts as waiting output until its connection has written it.
#[derive(derive_more::AsRef)]
struct Unsent {
    #[as_ref([u8])]
    frame: Bytes,
    budget: Arc<Budget>,
}

impl Budget {
    pub(crate) fn new(source: &Arc<dyn Source>, places: usize, unsent_max: usize) -> Arc<Self> {
        let (source, places) = (Arc::clone(source), Arc::new(Semaphore::new(places)));
        Arc::new(Self { source, places, unsent: AtomicUsize::new(0), unsent_max, sent: Notify::new() })
    }

    /// How many messages may be taken now, without a turn.
    pub(crate) fn room(&self) -> usize {
        if self.is_full() { 0 } else { self.places.available_permits() }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.unsent.load(SeqCst) >= self.unsent_max
    }

    /// Wait until there is room for a message. Topics get their turns in the order in which they came.
    pub(crate) async fn turn(&self) -> Option<Place> {
        let place = Arc::clone(&self.places).acquire_owned().await.ok()?;
        loop {
            // Listen before looking, so that nothing is missed in between.
            let sent = self.sent.notified();
            if !self.is_full() {
                return Some(place);
            }
            sent.await;
        }
    }

    pub(crate) fn place(&self) -> Option<Place> {
        Arc::clone(&self.places).try_acquire_owned().ok()
    }

    /// Count a message for as long as any part of the result lives.
    pub(crate) fn count(self: &Arc<Self>, frame: Bytes) -> Bytes {
        self.unsent.fetch_add(frame.len(), SeqCst);
        self.source.track_output(0, frame.len());
        Bytes::from_owner(Unsent { frame, budget: Arc::clone(self) })
    }
}

/// Divide `total` among those who want so many each. What one does not need goes to the others, and each gets at least 1.
pub(crate) fn shares(total: usize, wants: &[usize]) -> Vec<usize> {
    let mut modest_first = Vec::from_iter(0..wants.len());
    modest_first.sort_by_key(|index| wants[*index]);
    let (mut shares, mut left) = (vec![0; wants.len()], total);
    for (served, index) in modest_first.into_iter().enumerate() {
        shares[index] = wants[index].min(left / (wants.len() - served)).max(1);
        left = left.saturating_sub(shares[index]);
    }
    shares
}

impl Drop for Unsent {
    fn drop(&mut self) {
        let Self { frame, budget } = self;
        budget.source.track_output(frame.len(), 0);
        if budget.unsent.fetch_sub(frame.len(), SeqCst) >= budget.unsent_max {
            budget.sent.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_one_does_not_need_goes_to_the_others() {
        assert_eq!(shares(100, &[usize::MAX, 16, 1000]), [42, 16, 42]);
        assert_eq!(shares(100, &[4, 16]), [4, 16]);
        assert_eq!(shares(1, &[4, 16]), [1, 1]);
    }
}
