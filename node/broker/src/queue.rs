//! The state of one channel: messages to deliver, in flight, requeued and deferred. Pure: time is an argument,
//! messages come from the topic's [`Tail`], and what must be journalled is collected for the next commit.
//!
//! Every message of the topic below the cursor is in exactly one place: in flight, requeued, deferred, awaiting redelivery, failed, or
//! finished (which is stored nowhere). The topic's deferred messages enter `deferred` when the fan-out mark passes them, so
//! the cursor skips them.

pub(crate) mod bounds;
pub(crate) mod delivery;
mod failed;
#[cfg(test)]
mod fairness;
pub(crate) mod filter;
pub(crate) mod flight;
mod in_memory;
mod key_order;
#[cfg(test)]
mod model;
pub(crate) mod ranges;
mod redeliveries;
mod requeued;
mod snapshot;
mod source;
pub(crate) mod storage;
pub(crate) mod timeouts;
mod turns;
pub(crate) mod window;

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
};

use bruit_journal::{
    Held,
    checkpoint::{ChannelState, HeldRange},
    ranges::{RangeMap, RangeSet},
    replay::push_held,
    store::ReadBack,
};
use bruit_policy::{MaxAttempts, bounds::Bounds};
use bruit_wire::relay::GiveBack;
use bytes::Bytes;

use self::{
    failed::Failed,
    filter::Rules,
    flight::Flight,
    in_memory::InMemory,
    redeliveries::Redeliveries,
    requeued::Requeued,
    source::Source,
    storage::Storage,
    turns::{FRONT, Turns},
    window::{NotYours, Slot},
};
use crate::{
    dead_letters::Cause,
    log::{
        pending::Pending,
        tail::{DeferredRecord, Tail},
    },
    queued_at::QueuedAt,
};

pub(crate) use self::turns::Reader;

/// Ranges of messages that were given back among which the oldest is looked for.
const REQUEUED_SEEN: usize = 1024;
/// When deferred messages are due that wait behind others.
const NO_TIME: u64 = u64::MAX;

#[derive(Debug, Default)]
pub(crate) struct Queue {
    /// The messages to deliver for the first time. A channel that gets only redeliveries has it at the highest number.
    pub(super) cursor: Source,
    redeliveries: Redeliveries,
    turns: Turns,
    pub(super) max_attempts: MaxAttempts,
    pub(super) bounds: Bounds,
    /// Messages with a lower stamp are too old to be delivered: ms since the epoch, or 0 if none is.
    pub(super) lowest_stamp: u64,
    pub(super) failed: Failed,
    /// What the channel looks for in messages; `None` if it delivers them as they come.
    rules: Option<Box<Rules>>,
    pub(super) paused: bool,
    pub(super) flight: Flight,
    requeued: Requeued,
    deferred: BTreeMap<(u64, u64), Deferred>,
    /// Records read back for redelivery.
    pub(super) again: Vec<ReadBack>,
    pub(super) storage: Storage,
    /// Messages that only this channel holds; `None` if the journal has them.
    kept: Option<InMemory>,
    pub(super) pending: Pending,
    pub(super) requeue_count: u64,
    pub(super) timeout_count: u64,
    pub(super) redelivery_count: u64,
    pub(super) done_count: u64,
    pub(super) expired_count: u64,
    pub(super) dropped_count: u64,
    pub(super) dead_count: u64,
    /// The fan-out mark minus the messages that have reached the channel.
    count_base: u64,
}

#[derive(Debug, Clone, Copy)]
struct Deferred {
    attempts: u16,
    /// The due time by the wall clock, for the journal.
    due: u64,
}

/// Sort ranges by number, and merge neighbours that are alike.
pub(super) fn in_order(mut held: Vec<HeldRange>) -> Vec<HeldRange> {
    held.sort_unstable_by_key(|range| range.first);
    let mut merged = Vec::with_capacity(held.len().min(1024));
    held.into_iter().for_each(|range| push_held(&mut merged, range));
    merged
}

/// Why a REQ is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RequeueError {
    /// The client does not hold the message.
    #[error(transparent)]
    NotYours(#[from] NotYours),
    /// The channel has reached its limit of deferred messages.
    #[error("too many deferred messages")]
    Full,
}

impl Queue {
    /// Create a channel that gets all messages above the mark.
    pub(super) fn new(tail: &Tail, storage: Storage) -> Self {
        let next = if storage.follows { tail.mark() } else { u64::MAX };
        let cursor = Source::cursor(next, tail.seen());
        let kept = storage.in_memory.then(InMemory::default);
        Self { cursor, count_base: next, storage, kept, ..Self::default() }
    }

    /// Restore a channel from the journal. `monotonic` converts due times of the wall clock to node time, except those that
    /// have passed.
    pub(super) fn recovered(
        state: &ChannelState,
        tail: &Tail,
        storage: Storage,
        monotonic: impl Fn(u64) -> Option<u64>,
    ) -> Self {
        let mut queue = Self::new(tail, storage);
        queue.cursor.next = state.next;
        queue.cursor.passed -= tail.count(state.next, tail.mark());
        queue.paused = state.paused;
        queue.count_base = tail.mark().saturating_sub(state.message_count);
        queue.redeliveries.total = state.message_count;
        for &HeldRange { first, count, due, attempts } in &state.held {
            let later = monotonic(due);
            // What consumers requeued for later is as old as before, and for deferred publishes the topic knows.
            if due > 0
                && tail.due(first) != due
                && (later.is_none() || attempts == 0 || QueuedAt::decode(due).in_failover)
            {
                queue.redeliveries.begin(first, first + count, due);
            }
            match (later, attempts) {
                (None, 0) => queue.redeliveries.add(first, first + count),
                (None, _) => queue.requeued.put(FRONT, first, count, attempts),
                (Some(at), 0) if count > 1 => queue.redeliveries.add_later(first, first + count, at, due),
                (Some(at), _) => {
                    let deferred = Deferred { attempts, due };
                    queue.deferred.extend((first..first + count).map(|sequence| ((at, sequence), deferred)));
                }
            }
        }
        queue
    }

    /// Finish messages, and return them as ranges. `refused` gets those that `client` does not have.
    pub(super) fn finish(
        &mut self,
        sequences: &[u64],
        client: u64,
        refused: impl FnMut(u64, NotYours),
    ) -> Vec<Range<u64>> {
        let finished = self.flight.window.take_all(sequences, client, refused);
        for range in &finished {
            self.complete_range(range.start, range.end, 0, None);
            self.done_count += range.end - range.start;
        }
        finished
    }

    /// Put a message back, for delivery at once or `delay` ms after `now`. `wall` is the same time by the wall
    /// clock.
    ///
    /// # Errors
    /// The client does not hold the message, or too many messages are deferred. Nothing has changed.
    pub(super) fn requeue(
        &mut self,
        (now, wall): (u64, u64),
        sequence: u64,
        client: u64,
        delay: u64,
        tail: &Tail,
    ) -> Result<(), RequeueError> {
        self.flight.window.owned(sequence, client)?;
        if delay > 0 && self.deferred.len() - self.blocked_by_key() >= self.storage.deferred_max {
            return Err(RequeueError::Full);
        }
        let slot = self.flight.window.take(sequence, client)?;
        self.requeue_count += 1;
        if delay == 0 || self.max_attempts.is_reached(slot.attempts) {
            self.give_back(sequence, slot.attempts, Cause::Requeued, tail);
            return Ok(());
        }
        self.keep(sequence);
        let due = wall + delay;
        self.deferred.insert((now + delay, sequence), Deferred { attempts: slot.attempts, due });
        self.journal_held(sequence, due, slot.attempts);
        Ok(())
    }

    /// Extend a delivery to `timeout` ms after `now`, but to at most `max` ms after it was made.
    ///
    /// # Errors
    /// The message is not in flight, or another client has it.
    pub(super) fn touch(
        &mut self,
        now: u64,
        sequence: u64,
        client: u64,
        timeout: u32,
        max: u32,
    ) -> Result<(), NotYours> {
        self.flight.touch(now, sequence, client, timeout, max)
    }

    /// Put back all messages that `client` has in flight, because its connection is gone. Return how many.
    pub(super) fn release(&mut self, client: u64, tail: &Tail) -> u64 {
        let lost = self.flight.window.extract(0, u64::MAX, |slot| slot.client == client);
        for (sequence, slot) in &lost {
            self.give_back(*sequence, slot.attempts, Cause::ConnectionLost, tail);
        }
        lost.len() as u64
    }

    /// Take back a message that a client returns unanswered.
    ///
    /// # Errors
    /// The message is not in flight, or another client has it.
    pub(super) fn take_back(
        &mut self,
        sequence: u64,
        client: u64,
        how: GiveBack,
        tail: &Tail,
    ) -> Result<(), NotYours> {
        let slot = self.flight.window.take(sequence, client)?;
        self.timeout_count += u64::from(how == GiveBack::TimedOut);
        match how {
            GiveBack::Unseen => self.put_back(sequence, slot.attempts - 1, tail),
            GiveBack::Lost => self.give_back(sequence, slot.attempts, Cause::ConnectionLost, tail),
            GiveBack::TimedOut => self.give_back(sequence, slot.attempts, Cause::TimedOut, tail),
        }
        Ok(())
    }

    /// Add deferred messages of the topic that the fan-out mark has passed. `at` is their due time in node time.
    pub(super) fn defer(&mut self, record: &DeferredRecord, at: u64) {
        for sequence in record.span.first..record.span.end() {
            self.deferred.insert((at, sequence), Deferred { attempts: 0, due: record.due });
        }
        if let (Some(kept), Some(frames)) = (&mut self.kept, &record.frames) {
            kept.defer(record.span, frames);
        }
    }

    /// Put back messages that have timed out or are due. Return how many messages each client lost.
    pub(super) fn expire(&mut self, now: u64, tail: &Tail) -> BTreeMap<u64, u64> {
        let mut lost = BTreeMap::new();
        for (sequence, slot) in self.flight.expire(now) {
            self.timeout_count += 1;
            *lost.entry(slot.client).or_default() += 1;
            self.give_back(sequence, slot.attempts, Cause::TimedOut, tail);
        }
        while let Some(entry) = self.deferred.first_entry().filter(|entry| entry.key().0 <= now) {
            let ((_, sequence), Deferred { attempts, due }) = entry.remove_entry();
            self.line_up_again(sequence, 1, attempts, tail);
            // The journal knows when a message that was published deferred was due. Here nothing else does.
            if self.kept.is_some() && attempts == 0 {
                self.redeliveries.begin(sequence, sequence + 1, due);
            }
        }
        self.redeliveries.expire(now);
        lost
    }

    /// When to call [`Self::expire`] next, node time in ms.
    pub(super) fn next_deadline(&self) -> Option<u64> {
        let due = self.deferred.first_key_value().map(|((at, _), _)| *at).filter(|at| *at < NO_TIME);
        self.flight.next_deadline().into_iter().chain(due).chain(self.redeliveries.next_due()).min()
    }

    /// Drop all messages below the mark. Return how many messages each client had in flight.
    pub(super) fn empty(&mut self, tail: &Tail) -> BTreeMap<u64, u64> {
        let mut lost = BTreeMap::new();
        self.flight.window.iter().for_each(|(_, slot)| *lost.entry(slot.client).or_default() += 1);
        if self.follows() {
            (self.cursor.next, self.cursor.passed) = (tail.mark(), tail.seen());
        }
        self.flight.clear();
        self.requeued = Requeued::default();
        self.deferred.clear();
        self.release_keys(0, u64::MAX);
        self.redeliveries.clear();
        self.failed = Failed::default();
        self.pending.forget_redeliveries(u64::MAX);
        self.kept = self.storage.in_memory.then(InMemory::default);
        self.forget_records();
        lost
    }

    /// Drop all messages below `end`. Return how many messages each client had in flight.
    pub(super) fn empty_below(&mut self, end: u64, tail: &Tail) -> BTreeMap<u64, u64> {
        if end >= tail.mark() {
            return self.empty(tail);
        }
        let mut lost = BTreeMap::new();
        for (_, slot) in self.flight.window.extract(0, end, |_| true) {
            *lost.entry(slot.client).or_default() += 1;
        }
        self.deferred.retain(|(_, sequence), _| *sequence >= end);
        self.release_keys(0, end);
        let dropped = RangeSet::from_iter([(0, end)]);
        self.requeued.take(&dropped);
        self.redeliveries.finish(&dropped);
        self.redeliveries.forget(dropped.iter());
        self.failed.take(&dropped);
        self.pending.forget_redeliveries(end);
        if self.cursor.next < end {
            self.cursor.passed += tail.count(self.cursor.next, end);
            self.cursor.next = end;
            self.forget_records();
        }
        lost
    }

    /// The lowest number of a message that waits to be delivered or answered. Deferred messages do not count. Looks at
    /// a limited number of messages that were given back.
    pub(super) fn oldest(&self, tail: &Tail) -> Option<u64> {
        let in_flight = self.flight.window.iter().next().map(|(sequence, _)| sequence);
        in_flight.into_iter().chain(self.next_in_line(tail)).min()
    }

    /// The lowest number among the first messages that wait to be delivered again.
    fn oldest_requeued(&self) -> Option<u64> {
        self.requeued.ranges().take(REQUEUED_SEEN).map(|(first, _)| first).min()
    }

    /// Drop the oldest messages that wait for their first delivery, beyond those that the channel keeps.
    pub(super) fn keep_newest(&mut self, tail: &Tail) {
        let surplus = self.in_line(tail).saturating_sub(self.storage.depth_max);
        if surplus > 0 {
            self.cursor.next = tail.skip(self.cursor.next, surplus);
            self.cursor.passed += surplus;
            self.forget_records();
        }
    }

    /// Correct the count when the cursor has reached the mark: it still misses messages found damaged on the way.
    pub(super) fn caught_up(&mut self, tail: &Tail) {
        self.cursor.passed = tail.seen();
    }

    /// Whether the channel gets what is published, and not only redeliveries.
    pub(super) const fn follows(&self) -> bool {
        self.cursor.next < u64::MAX
    }

    /// Messages that wait for their first delivery.
    fn in_line(&self, tail: &Tail) -> u64 {
        if self.follows() { tail.seen().saturating_sub(self.cursor.passed) } else { 0 }
    }

    fn forget_records(&mut self) {
        self.cursor.forget_records();
        self.redeliveries.forget_records();
        self.again.clear();
    }

    /// Make a message available again whose delivery has failed, unless it has failed too often.
    fn give_back(&mut self, sequence: u64, attempts: u16, cause: Cause, tail: &Tail) {
        if !self.max_attempts.is_reached(attempts) {
            self.put_back(sequence, attempts, tail);
        } else if self.max_attempts.drop {
            self.complete(sequence);
            self.dropped_count += 1;
        } else {
            self.failed.add(sequence, sequence + 1, attempts, cause);
            self.release_keys(sequence, sequence + 1);
            self.journal_waiting(sequence, attempts);
        }
    }

    /// Make a delivered message available again, and keep its attempts across a restart.
    fn put_back(&mut self, sequence: u64, attempts: u16, tail: &Tail) {
        self.keep(sequence);
        self.line_up_again(sequence, 1, attempts, tail);
        self.journal_waiting(sequence, attempts);
    }

    /// Have messages delivered again, or for the first time if their delay is over, when it is their turn.
    fn line_up_again(&mut self, first: u64, count: u64, attempts: u16, tail: &Tail) {
        let waiting = self.in_line(tail) + self.redeliveries.waiting() + self.requeued.messages();
        self.requeued.put(self.turns.behind(attempts, waiting), first, count, attempts);
    }

    /// Make messages available again that should have been handed over.
    pub(super) fn try_again(&mut self, ranges: &RangeSet) {
        for HeldRange { first, count, attempts, .. } in self.failed.take(ranges) {
            if attempts > 0 {
                self.requeued.put(FRONT, first, count, attempts);
                continue;
            }
            self.redeliveries.add(first, first + count);
            // The journal knows only the cursor, which has passed them.
            if self.storage.journalled {
                self.pending.redeliver(&[(
                    first,
                    first + count,
                    self.redeliveries.since(first).unwrap_or(0),
                )]);
            }
        }
    }

    /// When messages were queued for redelivery in the channel that it is not done with.
    pub(super) const fn since(&self) -> &RangeMap<u64> {
        self.redeliveries.all_sinces()
    }

    /// Keep the frame of a delivered message for its next delivery.
    fn keep(&mut self, sequence: u64) {
        if let Some(kept) = &mut self.kept {
            kept.give_back(sequence);
        }
    }

    /// Finish a message that was delivered, requeued or deferred.
    pub(super) fn complete(&mut self, sequence: u64) {
        self.complete_range(sequence, sequence + 1, 0, None);
    }

    /// Journal a message that waits to be delivered again, with the time at which its age begins.
    fn journal_waiting(&mut self, sequence: u64, attempts: u16) {
        self.journal_held(sequence, self.redeliveries.since(sequence).unwrap_or(0), attempts);
    }

    fn journal_held(&mut self, sequence: u64, due: u64, attempts: u16) {
        if self.storage.journalled {
            self.pending.held.push(Held { sequence, due, attempts });
        }
    }

    /// Take what the next commit must write.
    pub(super) fn take_pending(&mut self) -> Pending {
        self.redeliveries.forget(self.pending.finished.iter().map(|span| (span.first, span.end())));
        std::mem::take(&mut self.pending)
    }

    /// Put back what a failed commit should have written.
    pub(super) fn restore_pending(&mut self, mut pending: Pending) {
        if !pending.redeliveries.is_empty() {
            // Redeliveries that were emptied since must not come back.
            let held = self.held();
            pending.keep_redeliveries(
                &held.iter().map(|range| (range.first, range.first + range.count)).collect(),
            );
        }
        pending.append(self.take_pending());
        self.pending = pending;
    }

    /// The messages in flight, requeued or deferred, unsorted: see [`in_order`].
    pub(super) fn held(&self) -> Vec<HeldRange> {
        let at_once = |first, count, attempts| HeldRange { first, count, due: 0, attempts };
        let in_flight = self.flight.window.iter().map(|(sequence, slot)| at_once(sequence, 1, slot.attempts));
        let deferred = self.deferred.iter().map(|((_, sequence), deferred)| HeldRange {
            first: *sequence,
            count: 1,
            due: deferred.due,
            attempts: deferred.attempts,
        });
        let others = self.redeliveries.held().chain(self.failed.held());
        in_flight.chain(self.requeued.iter()).chain(deferred).chain(others).collect()
    }

    /// Number of messages that have reached the channel when the topic's fan-out mark is at `mark`.
    pub(super) const fn message_count(&self, mark: u64) -> u64 {
        if self.follows() { mark.saturating_sub(self.count_base) } else { self.redeliveries.total }
    }

    /// Note that the fan-out mark has passed numbers without a message.
    pub(super) const fn pass_unused(&mut self, count: u64) {
        self.count_base = self.count_base.saturating_add(count);
    }

    pub(super) fn deferred_count(&self) -> u64 {
        (self.deferred.len() - self.blocked_by_key()) as u64 + self.redeliveries.deferred()
    }

    /// Number of entries for deferred and requeued messages, which deferred publishes add to.
    pub(super) fn set_aside(&self) -> usize {
        self.deferred.len() + self.requeued.len()
    }

    /// Number of messages that the channel is not done with.
    pub(super) fn unfinished(&self, tail: &Tail) -> u64 {
        self.depth(tail) + self.flight.window.len() + self.deferred_count()
    }

    /// Number of messages that wait for delivery.
    pub(super) fn depth(&self, tail: &Tail) -> u64 {
        let waiting = self.requeued.messages() + self.redeliveries.waiting() + self.failed.len();
        self.in_line(tail) + waiting + self.blocked_by_key() as u64
    }

    /// Whether something is left to deliver now.
    pub(super) fn has_more(&self, tail: &Tail) -> bool {
        let new = || self.redeliveries.waiting() > 0 || self.cursor.next < tail.mark();
        let waits = !self.requeued.is_empty() || self.has_key_turn() || (!self.is_stuck() && new());
        !self.paused && waits
    }

    /// Mark messages as delivered for the first time.
    pub(super) fn deliver(&mut self, first: u64, count: u64, slot: Slot, frames: &Bytes) {
        self.flight.deliver(first, count, slot);
        if let Some(kept) = &mut self.kept {
            kept.deliver(first, count, frames.clone());
        }
    }

    /// Add records read back from the journal.
    pub(super) fn loaded(&mut self, reader: Reader, records: Vec<ReadBack>) {
        match reader {
            Reader::Again => self.again = records,
            Reader::Cursor => self.cursor.loaded(records),
            Reader::Redeliveries => drop(self.redeliveries.with_front(|source| source.loaded(records))),
        }
    }
}

/// Frames to deliver, in the order in which they go to the socket.
pub type Output = VecDeque<Bytes>;
