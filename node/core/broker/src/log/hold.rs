//! Makes publishers wait for as long as some condition lasts, which may be hours.

use std::{
    collections::BTreeSet,
    future::poll_fn,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::Poll,
};

use bruit_delivery::Signal;
use parking_lot::Mutex;

/// With fewer waiters, the list is not worth tidying.
const TIDY_FROM: usize = 64;

/// Costs one load while it is off.
#[derive(Debug, Default)]
pub struct Hold {
    is_on: AtomicBool,
    waiters: Mutex<Vec<Arc<Signal>>>,
}

impl Hold {
    /// Whether publishers have to wait.
    pub fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Acquire)
    }

    /// The same. If so, `signal` is woken when that ends.
    pub fn holds(&self, signal: &Arc<Signal>) -> bool {
        if !self.is_on() {
            return false;
        }
        let mut waiters = self.waiters.lock();
        if !self.is_on() {
            return false;
        }

        // A connection asks whenever it is polled, and requests give up. Neither may make the list grow without end.
        if waiters.len() >= TIDY_FROM && waiters.len() == waiters.capacity() {
            let mut seen = BTreeSet::new();
            waiters.retain(|it| Arc::strong_count(it) > 1 && seen.insert(Arc::as_ptr(it)));
            let kept = waiters.len();
            waiters.reserve(kept);
        }
        waiters.push(Arc::clone(signal));
        true
    }

    /// Wait until it is off.
    pub async fn ended(&self) {
        if self.is_on() {
            let signal = Arc::new(Signal::default());
            poll_fn(|cx| {
                signal.register(cx);
                if self.holds(&signal) { Poll::Pending } else { Poll::Ready(()) }
            })
            .await;
        }
    }

    /// Begin or end it.
    pub fn set(&self, is_on: bool) {
        if self.is_on.swap(is_on, Ordering::AcqRel) && !is_on {
            let waiters = std::mem::take(&mut *self.waiters.lock());
            waiters.iter().for_each(|signal| signal.wake());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiters_that_ask_again_or_give_up_take_no_more_room() {
        let (hold, stays) = (Hold::default(), Arc::default());
        assert!(!hold.holds(&stays));
        hold.set(true);
        for _ in 0..10_000 {
            assert!(hold.holds(&stays) && hold.holds(&Arc::default()));
        }
        assert!(hold.waiters.lock().len() <= 2 * TIDY_FROM && Arc::strong_count(&stays) > 1);

        hold.set(false);
        assert!(!hold.holds(&stays) && Arc::strong_count(&stays) == 1);
    }
}
