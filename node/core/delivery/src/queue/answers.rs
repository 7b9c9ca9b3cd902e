//! What becomes of a message in flight: FIN, REQ, TOUCH, a lost connection, or a timeout. Pure.

use std::{collections::BTreeMap, ops::Range};

use bruit_journal::{Held, checkpoint::HeldRange, ranges::RangeSet};
use bruit_wire::relay::GiveBack;

use super::{Deferred, DeferredKey, Moment, Queue, dropped::DropPolicy, schedule::length_of, turns::FRONT};
use crate::{dead_letters::Cause, queued_at::QueuedAt, tail::Tail, window::NotYours};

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
    /// Finish messages, and return them as ranges. `refused` gets those that `client` does not have.
    pub fn finish(
        &mut self,
        sequences: &[u64],
        client: u64,
        refused: impl FnMut(u64, NotYours),
    ) -> Vec<Range<u64>> {
        let finished = self.flight.window.take_all(sequences, client, refused);
        for range in &finished {
            self.complete_range(range.start, range.end, 0, None);
            self.done_count += range.end - range.start;
            self.acknowledged_count += range.end - range.start;
        }
        finished
    }

    /// Put a message back, for delivery `delay` ms after `now`. Without a delay, the channel's backoff applies.
    ///
    /// # Errors
    /// The client does not hold the message, or too many messages are deferred. Nothing has changed.
    pub fn requeue(
        &mut self,
        now: Moment,
        sequence: u64,
        client: u64,
        delay: u64,
        tail: &Tail,
    ) -> Result<(), RequeueError> {
        // Both refusals come before anything changes.
        self.flight.window.owned(sequence, client)?;
        if delay > 0 && !self.can_defer() {
            return Err(RequeueError::Full);
        }

        let slot = self.flight.window.take(sequence, client)?;
        self.requeue_count += 1;
        // A message that has had its last attempt does not wait to become a dead letter.
        if delay == 0 || self.max_attempts.is_reached(slot.attempts) {
            self.back_off_or_fail(now, sequence, slot.attempts, Cause::Requeued, tail);
        } else {
            self.retry_after(now, delay, sequence, slot.attempts);
        }
        Ok(())
    }

    /// Extend a delivery to `timeout` ms after `now`, but to at most `max` ms after it was made.
    ///
    /// # Errors
    /// The message is not in flight, or another client has it.
    pub fn touch(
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
    pub fn release(&mut self, client: u64, tail: &Tail) -> u64 {
        let lost = self.flight.window.extract(0, u64::MAX, |slot| slot.client == client);
        for (sequence, slot) in &lost {
            self.note_silence(*sequence, slot);
            self.retry_or_fail(*sequence, slot.attempts, Cause::ConnectionLost, tail);
        }
        self.links.remove(&client);
        lost.len() as u64
    }

    /// Take back a message that a client returns unanswered.
    ///
    /// # Errors
    /// The message is not in flight, or another client has it.
    pub fn return_unanswered(
        &mut self,
        now: Moment,
        sequence: u64,
        client: u64,
        how: GiveBack,
        tail: &Tail,
    ) -> Result<(), NotYours> {
        let slot = self.flight.window.take(sequence, client)?;
        self.timeout_count += u64::from(how == GiveBack::TimedOut);
        if matches!(how, GiveBack::Lost | GiveBack::TimedOut) {
            self.note_unanswered(sequence, &slot);
        }
        match how {
            GiveBack::Postponed(delay) if self.can_defer() => {
                self.postpone(now.node + u64::from(delay), sequence, slot.attempts - 1)
            }
            // No consumer has had it, so that was no attempt.
            GiveBack::Unseen | GiveBack::Postponed(_) => {
                self.make_available(sequence, slot.attempts - 1, tail)
            }
            GiveBack::Lost => self.retry_or_fail(sequence, slot.attempts, Cause::ConnectionLost, tail),
            GiveBack::TimedOut => self.back_off_or_fail(now, sequence, slot.attempts, Cause::TimedOut, tail),
            GiveBack::Rejected => {
                self.requeue_count += 1;
                self.fail(sequence, slot.attempts, Cause::Requeued);
            }
        }
        Ok(())
    }

    /// Put back messages that have timed out or are due. Return how many messages each client lost.
    pub fn expire(&mut self, now: Moment, tail: &Tail) -> BTreeMap<u64, u64> {
        let mut lost = BTreeMap::new();
        for (sequence, slot) in self.flight.expire(now.node) {
            self.timeout_count += 1;
            *lost.entry(slot.client).or_default() += 1;
            self.note_silence(sequence, &slot);
            self.back_off_or_fail(now, sequence, slot.attempts, Cause::TimedOut, tail);
        }

        while let Some(&(DeferredKey { sequence, .. }, deferred)) =
            self.deferred.first().filter(|(key, _)| key.at <= now.node)
        {
            self.deferred.pop_first();
            let Deferred { attempts, due, .. } = deferred;
            if self.offer(now.node, sequence, deferred) {
                continue;
            }
            self.line_up_behind(sequence, 1, attempts, tail);
            // The journal knows when a message that was published deferred was due. Here nothing else does.
            if self.kept.is_some() && attempts == 0 && due > 0 {
                self.redeliveries.begin(sequence, sequence + 1, due);
            }
        }

        self.redeliveries.expire(now.node);
        lost
    }

    /// Whether there is room for one more deferred message.
    fn can_defer(&self) -> bool {
        self.deferred.len() + self.parked.len() - self.blocked_by_key() < self.storage.deferred_max
    }

    /// Like [`Self::retry_or_fail`], after the channel's backoff. Without room to defer it, the message comes at once.
    fn back_off_or_fail(&mut self, now: Moment, sequence: u64, attempts: u16, cause: Cause, tail: &Tail) {
        match self.backoff.filter(|_| !self.max_attempts.is_reached(attempts) && self.can_defer()) {
            Some(backoff) => self.retry_after(now, backoff.delay(sequence, attempts), sequence, attempts),
            None => self.retry_or_fail(sequence, attempts, cause, tail),
        }
    }

    /// Defer a delivered message for `delay` ms.
    fn retry_after(&mut self, now: Moment, delay: u64, sequence: u64, attempts: u16) {
        let length = length_of(delay);
        // Both clocks round down to whole milliseconds. Add one, so that no delay is cut short.
        let delay = delay.saturating_add(1);
        let due =
            QueuedAt::after(now.wall.saturating_add(delay), self.is_replayed_in_failover(sequence)).encode();

        self.keep(sequence);
        self.deferred
            .insert(DeferredKey { at: now.node + delay, sequence }, Deferred { attempts, due, length });
        self.journal_held(Held { sequence, due, attempts, length });
    }

    /// Defer a message until the node time `at`, or until a restart. With a due time and no attempt, the journal would take it
    /// for a scheduled one, which later ones of its key may pass.
    fn postpone(&mut self, at: u64, sequence: u64, attempts: u16) {
        self.keep(sequence);
        self.deferred.insert(DeferredKey { at, sequence }, Deferred { attempts, due: 0, length: 0 });
        self.journal_waiting(sequence, attempts);
    }

    /// Whether a message's due times need the mark [`QueuedAt::in_failover`].
    pub(super) fn is_replayed_in_failover(&self, sequence: u64) -> bool {
        self.since().at(sequence).is_some_and(|due| QueuedAt::decode(due).in_failover)
    }

    /// Make a message available again whose delivery has failed, unless it has failed too often.
    fn retry_or_fail(&mut self, sequence: u64, attempts: u16, cause: Cause, tail: &Tail) {
        if !self.max_attempts.is_reached(attempts) {
            self.make_available(sequence, attempts, tail);
        } else if self.max_attempts.drop && !self.spares_failed {
            self.complete(sequence);
            self.note_dropped(DropPolicy::MaxAttempts, sequence..sequence + 1);
            self.dropped_count += 1;
            self.exhausted_count += 1;
        } else {
            self.fail(sequence, attempts, cause);
        }
    }

    /// Have a delivered message become a dead letter.
    fn fail(&mut self, sequence: u64, attempts: u16, cause: Cause) {
        self.failed.add(sequence, sequence + 1, attempts, cause);
        self.release_keys(sequence, sequence + 1);
        self.journal_waiting(sequence, attempts);
    }

    /// Make a delivered message available again, and keep its attempts across a restart.
    fn make_available(&mut self, sequence: u64, attempts: u16, tail: &Tail) {
        self.keep(sequence);
        self.line_up_behind(sequence, 1, attempts, tail);
        self.journal_waiting(sequence, attempts);
    }

    /// Have messages delivered again, or for the first time if their delay is over, when it is their turn.
    pub(super) fn line_up_behind(&mut self, first: u64, count: u64, attempts: u16, tail: &Tail) {
        if self.is_amqp() {
            return self.requeued.put(FRONT, first, count, attempts);
        }
        let waiting = self.in_line(tail) + self.redeliveries.waiting() + self.requeued.messages();
        self.requeued.put(self.turns.behind(attempts, waiting), first, count, attempts);
    }

    /// Deliver failed messages again, because they could not be made dead letters.
    pub fn retry_failed(&mut self, ranges: &RangeSet) {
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

    /// Keep the frame of a delivered message for its next delivery.
    fn keep(&mut self, sequence: u64) {
        if let Some(kept) = &mut self.kept {
            kept.give_back(sequence);
        }
    }

    /// Finish a message that was delivered, requeued or deferred.
    pub fn complete(&mut self, sequence: u64) {
        self.complete_range(sequence, sequence + 1, 0, None);
    }

    /// Journal a message that waits to be delivered again, with the time at which its age begins.
    pub(super) fn journal_waiting(&mut self, sequence: u64, attempts: u16) {
        let due = self
            .redeliveries
            .since(sequence)
            .map_or(0, |since| QueuedAt::unlike_a_lease(since, self.follows()));
        let length = if due > 0 { length_of(0) } else { 0 };
        self.journal_held(Held { sequence, due, attempts, length });
    }

    pub(super) fn journal_held(&mut self, held: Held) {
        if self.storage.journalled {
            self.pending.held.push(held);
        }
    }
}
