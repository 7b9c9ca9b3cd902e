//! Shares the node's memory for the keys of `dedupe` among topics. Pure.
//!
//! No key is forgotten to make room. Once the limit is reached, the topics that have at least an equal share take no publishes
//! until keys have expired. So one topic with a long window does not stop the others.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

/// Counts the keys of all topics.
#[derive(Debug)]
pub(crate) struct KeyRoom {
    limit: usize,
    keys: AtomicUsize,
    /// The [`HeldKeys`] that have any.
    holders: AtomicUsize,
}

/// Some keys of one topic. They count towards the node's limit until this is dropped.
#[derive(Debug)]
pub struct HeldKeys {
    room: Arc<KeyRoom>,
    count: usize,
}

impl KeyRoom {
    pub(crate) fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self { limit, keys: AtomicUsize::new(0), holders: AtomicUsize::new(0) })
    }

    pub(crate) fn hold(self: &Arc<Self>) -> HeldKeys {
        HeldKeys { room: Arc::clone(self), count: 0 }
    }

    pub(crate) fn keys(&self) -> usize {
        self.keys.load(Relaxed)
    }

    pub(crate) fn is_full(&self) -> bool {
        self.keys() >= self.limit
    }

    pub(crate) fn is_nearly_full(&self) -> bool {
        self.keys() >= self.limit - self.limit / 5
    }

    /// Whether a topic that has so many `keys` may get no more.
    pub(crate) fn refuses(&self, keys: usize) -> bool {
        keys > 0 && self.is_full() && keys >= self.limit / self.holders.load(Relaxed).max(1)
    }
}

impl HeldKeys {
    /// How many they are.
    pub const fn count(&self) -> usize {
        self.count
    }

    /// Most keys that the node has room for.
    pub fn limit(&self) -> usize {
        self.room.limit
    }

    /// Say how many they are now.
    pub fn set(&mut self, count: usize) {
        let before = std::mem::replace(&mut self.count, count);
        // Atomic sums wrap, so this subtracts too.
        self.room.keys.fetch_add(count.wrapping_sub(before), Relaxed);
        if (count > 0) != (before > 0) {
            self.room
                .holders
                .fetch_add(usize::from(count > 0).wrapping_sub(usize::from(before > 0)), Relaxed);
        }
    }
}

impl Drop for HeldKeys {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_those_with_an_equal_share_are_refused_and_only_at_the_limit() {
        let room = KeyRoom::new(100);
        let (mut large, mut small) = (room.hold(), room.hold());
        large.set(89);
        small.set(10);
        assert!(!room.refuses(89));
        small.set(11);
        assert_eq!([0, 11, 50, 89].map(|keys| room.refuses(keys)), [false, false, true, true]);
        drop(small);
        assert_eq!((room.keys(), room.refuses(89)), (89, false));
    }
}
