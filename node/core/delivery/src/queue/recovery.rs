//! Rebuilds a channel from what the journal has of it. Pure.
//!
//! Two numbers that the journal stores with a held message say where it was:
//!
//! | `attempts` | `due` | it was | it becomes |
//! |---|---|---|---|
//! | above 0 | 0 or past | in flight, requeued or failed | requeued |
//! | above 0 | to come | requeued with a delay | deferred |
//! | above 0 | marked as a [lease](super::leases) | in flight for nobody | one of those two, until [`Queue::learn`] is told |
//! | 0 | 0 or past | a redelivery, or a deferred publish that is due | a redelivery |
//! | 0 | to come | a deferred publish: the topic has the same `due` | deferred |
//! | 0 | to come | part of a paced replay | a redelivery for later |
//!
//! A delivery leaves no record, so a message without attempts may have been in flight too. If one with attempts follows it, it is
//! requeued as well: the two may have one key.
//!
//! A `due` in the past also says since when the channel has had a redelivery, and why: see [`QueuedAt`].

use bruit_journal::checkpoint::{ChannelState, HeldRange};

use super::{Deferred, DeferredKey, Moment, Queue, storage::Storage, turns::FRONT};
use crate::{queued_at::QueuedAt, tail::Tail};

impl Queue {
    /// Restore a channel from the journal. `monotonic` converts due times, with their lengths, to node time, except those that
    /// have passed.
    pub fn recovered(
        state: &ChannelState,
        tail: &Tail,
        storage: Storage,
        monotonic: impl Fn(u64, u32) -> Option<u64>,
    ) -> Self {
        let mut queue = Self::new(tail, storage);
        queue.cursor.next = state.next;
        queue.cursor.passed = tail.shown().saturating_sub(tail.count(state.next..tail.mark()));
        queue.paused = state.paused;

        // One of these two counts applies, depending on whether the channel follows its topic.
        queue.count_base = tail.mark().saturating_sub(state.message_count);
        queue.redeliveries.total = state.message_count;

        let tried = state.held.iter().filter(|held| held.attempts > 0).map(|held| held.first);
        let last_tried = tried.max().filter(|_| queue.follows()).unwrap_or(0);
        for held in &state.held {
            if (held.attempts, held.due) == (0, 0) && held.first + held.count <= last_tried.min(state.next) {
                queue.requeued.put(FRONT, held.first, held.count, 0);
                continue;
            }
            let at = monotonic(held.due, held.length);
            if begins_its_age(held, at.is_some() || QueuedAt::is_lease(held.due, queue.follows()), tail) {
                queue.redeliveries.begin(held.first, held.first + held.count, held.due);
            }
            queue.hold(held, at, tail);
        }
        queue.recover_fetched(tail);
        queue
    }

    /// A new channel that gets the messages from `first` on, as if it had been there and had delivered none.
    pub fn beginning_at(
        first: u64,
        tail: &Tail,
        storage: Storage,
        monotonic: impl Fn(u64) -> Option<u64>,
    ) -> Self {
        let numbers = first..tail.mark();
        let held = tail.due_from(1, numbers.clone()).map(|deferred| HeldRange {
            first: deferred.start,
            count: deferred.end - deferred.start,
            due: tail.due(deferred.start),
            ..HeldRange::default()
        });
        let message_count = tail.existing(numbers).iter().map(|range| range.end - range.start).sum();
        let state =
            ChannelState { next: first, held: held.collect(), message_count, ..ChannelState::default() };
        let mut queue = Self::recovered(&state, tail, storage, |due, _| monotonic(due));
        if storage.in_memory {
            // Such a topic has no index to count by.
            let waiting: u64 = tail.waiting(first..tail.mark()).iter().map(|it| it.end - it.start).sum();
            queue.cursor.passed = tail.shown().saturating_sub(waiting);
            queue.count_base = tail.mark().saturating_sub(waiting);
        }
        queue
    }

    /// Put messages where the table above says. `at` is when they are due, unless that has passed.
    fn hold(&mut self, held: &HeldRange, at: Option<u64>, tail: &Tail) {
        let HeldRange { first, count, due, attempts, length } = *held;
        let end = first + count;
        match (at, attempts) {
            (None, 0) => self.redeliveries.add(first, end),
            (None, _) => self.requeued.put(FRONT, first, count, attempts),
            (Some(at), 0) if is_deferred_publish(held, tail) => {
                self.defer_published(first, end, Moment { node: at, wall: due });
            }
            // A replay may be millions of messages, which must not take an entry each.
            (Some(at), 0) => self.redeliveries.add_later(first, end, at, due),
            (Some(at), _) => {
                for sequence in first..end {
                    self.deferred.insert(DeferredKey { at, sequence }, Deferred { attempts, due, length });
                }
            }
        }
    }
}

/// Whether `due` says when these messages were queued for redelivery. Their age, which `expire` looks at, begins then.
fn begins_its_age(held: &HeldRange, is_put_off: bool, tail: &Tail) -> bool {
    // A message that a consumer has requeued with a delay is as old as before. The mark of a failover must not be lost, though.
    let is_delayed_retry = is_put_off && held.attempts > 0 && !QueuedAt::decode(held.due).in_failover;
    held.due > 0 && !is_deferred_publish(held, tail) && !is_delayed_retry
}

/// Whether `due` is the time that these messages were published for. The topic itself knows that time.
fn is_deferred_publish(held: &HeldRange, tail: &Tail) -> bool {
    tail.due(held.first) == held.due
}
