//! Which watchers are told that messages wait.
//!
//! A watcher that is told answers by taking messages, or by passing. Until then it stands for one message, so there are only as
//! many answers under way as messages. Watchers take turns, which gives every node its share.
//!
//! ```text
//!  a message --> next watcher --takes--> done
//!                  ^   |    |
//!                  +---+    +--none is left--> the last resort, which invites more nodes
//!      passes, or is overdue
//! ```
//!
//! One that does not answer in time is replaced by two. So a few rounds reach them all, even if none passes.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    task::Waker,
};

use super::{Consumer, WaitQueue, WaitState, Waiter};

/// The watchers whose answers are under way.
#[derive(Debug)]
pub(super) struct Told<C> {
    /// Each with when it is overdue, node time in ms.
    awaited: Vec<(Arc<C>, u64)>,
    /// How many were overdue since messages began to wait.
    overdue: u64,
    /// Counts those that were told.
    turns: u64,
}

impl<C> Default for Told<C> {
    fn default() -> Self {
        Self { awaited: Vec::new(), overdue: 0, turns: 0 }
    }
}

impl<C> Told<C> {
    /// When the first of them is overdue.
    pub(super) const fn due(&self) -> Option<u64> {
        match self.awaited.as_slice() {
            [(_, due), ..] => Some(*due),
            [] => None,
        }
    }

    pub(super) fn remove(&mut self, consumer: &Arc<C>) {
        self.awaited.retain(|(other, _)| !Arc::ptr_eq(other, consumer));
    }

    /// Stop waiting for those that are overdue, and return whether there were any.
    pub(super) fn expire(&mut self, now: u64) -> bool {
        let count = self.awaited.partition_point(|(_, due)| *due <= now);
        self.awaited.drain(..count);
        self.overdue += count as u64;
        count > 0
    }

    /// How many more watchers are to be told of so many `waiting` messages.
    fn lacking(&mut self, waiting: u64) -> u64 {
        if waiting == 0 {
            self.overdue = 0;
        }
        waiting.saturating_add(self.overdue).saturating_sub(self.awaited.len() as u64)
    }
}

impl Waiter {
    /// Say whether the node that a watcher stands for believes that messages wait.
    pub fn set_informed(&self, is_informed: bool) {
        self.is_informed.store(is_informed, Relaxed);
    }

    /// Say how long that node may take to answer, in ms.
    pub fn set_patience(&self, patience: u32) {
        self.patience.store(patience, Relaxed);
    }

    /// Watchers are told in this order.
    fn place(&self) -> (u8, u64) {
        (self.rank(), self.turn.load(Relaxed))
    }
}

impl<C: Consumer> WaitQueue<C> {
    /// Whether a consumer without room is to hear that so many messages are `waiting`. If not, it has to [`watch`](Self::watch) as
    /// if there were none.
    pub fn may_tell(&mut self, consumer: &Arc<C>, waiting: u64, now: u64) -> bool {
        let (waiter, mut lacking) = (consumer.waiter(), self.told.lacking(waiting));
        let is_informed = waiter.is_informed.load(Relaxed);
        let ahead = self.watching.iter().filter(|other| other.waiter().place() < waiter.place());
        let is_next = !is_informed && lacking > 0 && (ahead.count() as u64) < lacking;

        if is_next {
            let Told { awaited, turns, .. } = &mut self.told;
            let due = now + u64::from(waiter.patience.load(Relaxed));
            awaited.insert(awaited.partition_point(|(_, other)| *other <= due), (Arc::clone(consumer), due));
            *turns += 1;
            waiter.turn.store(*turns, Relaxed);
            lacking -= 1;
        }
        // A consumer in the queue is about to take some, and then passes the call on.
        if lacking > 0 && self.queue.is_empty() {
            self.wake_watcher();
        }
        is_next || is_informed
    }

    /// Note that a watcher has no use for the messages that it was told of.
    pub fn pass(&mut self, consumer: &Arc<C>) {
        self.told.remove(consumer);
        self.wake_next();
    }

    /// How many of the `waiting` messages no consumer takes, or has yet to hear of. If there are none, `last_resort` is woken once
    /// there may be some.
    pub fn unclaimed(&mut self, waiting: u64, last_resort: impl FnOnce() -> Waker) -> u64 {
        let has_asked_all = self.queue.is_empty() && self.watching.is_empty();
        let unclaimed = if has_asked_all { self.told.lacking(waiting).min(waiting) } else { 0 };
        if unclaimed == 0 {
            self.last_resort = Some(last_resort());
        }
        unclaimed
    }

    /// Wake the watcher whose turn it is, or else the last resort.
    pub(super) fn wake_watcher(&mut self) {
        let next = self.watching.iter().enumerate().min_by_key(|(_, watcher)| watcher.waiter().place());
        if let Some((at, _)) = next {
            let watcher = self.watching.remove(at);
            watcher.waiter().set(WaitState::Free);
            watcher.wake();
        } else if let Some(last_resort) = self.last_resort.take() {
            last_resort.wake();
        }
    }
}
