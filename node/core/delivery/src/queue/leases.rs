//! Deliveries that outlast their consumer's connection, and this process. Pure.
//!
//! A message in flight belongs to a client, and nothing about that is written. Before a node stops, its deliveries are
//! *detached*: they stay in flight with their attempts and deadlines, but belong to nobody, and the journal is told.
//!
//! ```text
//!              detach                       restart, failover
//!  a client's --------> nobody's, written -------------------> nobody's, at whoever serves the message
//!      ^                                                           |     |
//!      +---------- a link answers for it: `adopt` -----------------+     +--> a receipt answers, or the time is up
//! ```
//!
//! The journal stores a lease as a retry that is due at its deadline, with a mark in that time: see [`QueuedAt::lease`].

use std::collections::BTreeMap;

use bruit_journal::{Held, checkpoint::HeldRange, ranges::RangeSet};
use bruit_policy::LEASE_MAX;
use bruit_wire::relay::GiveBack;

use super::{Deferred, DeferredKey, Moment, Queue, schedule::length_of, turns::FRONT};
use crate::{
    queued_at::QueuedAt,
    tail::Tail,
    window::{NotYours, Slot},
};

/// The client of a detached delivery.
pub const NOBODY: u64 = u64::MAX;
/// A lease that a node has just learnt of lasts at least this long, in ms. Its worker could reach nobody for a while, and may be
/// waiting to finish or extend it.
pub(super) const GRACE: u64 = 5_000;

/// A worker's answer. Times are in ms.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Finish,
    /// Deliver it again after this delay. With 0, the channel's backoff applies.
    Requeue {
        delay: u64,
    },
    /// Make it a dead letter now. Where that cannot be done, requeue it.
    Reject {
        or_delay: u64,
    },
    /// No worker has seen it, so this delivery counts as no attempt.
    Unseen,
    /// The same, and it comes again after this delay.
    Postpone {
        delay: u32,
    },
    /// End the lease this long from now.
    Extend {
        lease: u32,
    },
}

/// One delivery of a message, as a receipt names it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Delivery {
    pub sequence: u64,
    /// How often the message had been delivered, this time included.
    pub attempts: u16,
}

/// What a node has made of an answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Found {
    /// It has acted on it.
    Done,
    /// The channel was done with the message before.
    Finished,
    /// That delivery is over: the message waits, or was delivered again.
    Over,
    /// This client has a delivery with the same number.
    HeldBy(u64),
    /// The message may be unfinished, and this node does not serve it now.
    Unserved,
    /// The node has no such topic or channel of the message's owner.
    Absent,
}

/// What a journal says of a delivered message: this node's before its start, or another node's.
#[derive(Debug, Clone, Copy)]
pub struct Recorded {
    pub held: Held,
    /// When it is due in node time, unless that has passed.
    pub at: Option<u64>,
}

/// An unfinished message that is not in flight.
#[derive(Debug, Clone, Copy)]
struct Idle {
    attempts: u16,
    /// False while it waits for its key, or is about to become a dead letter.
    can_move: bool,
}

impl Queue {
    /// Take a delivery from its client, and have it end `left` ms from now.
    ///
    /// # Errors
    /// The client does not have the message.
    pub fn detach(&mut self, now: Moment, sequence: u64, client: u64, left: u32) -> Result<(), NotYours> {
        self.flight.touch(now.node, sequence, client, left, u32::MAX)?;
        self.flight.window.owned(sequence, client)?.client = NOBODY;
        self.journal_lease(now, sequence);
        Ok(())
    }

    /// Give a detached delivery to a client, and return whether there was one.
    pub fn adopt(&mut self, sequence: u64, client: u64) -> bool {
        self.flight.window.owned(sequence, NOBODY).map(|slot| slot.client = client).is_ok()
    }

    /// Act on the answers for detached deliveries. If `takes_late`, do so too for those that are over, as long as nobody else
    /// has the message.
    pub fn answer(
        &mut self,
        now: Moment,
        deliveries: &[Delivery],
        (outcome, takes_late): (Outcome, bool),
        tail: &Tail,
    ) -> Vec<Found> {
        let is_idle = |delivery: &&Delivery| self.slot(delivery.sequence).is_none();
        let idle = self.idle_among(&numbers(deliveries.iter().filter(is_idle).map(|it| it.sequence)), tail);

        let mut late = BTreeMap::new();
        let mut find =
            |&Delivery { sequence, attempts }: &Delivery| match (self.slot(sequence), idle.get(&sequence)) {
                (Some(slot), _) if slot.attempts != attempts => Found::Over,
                (Some(slot), _) if slot.client != NOBODY => Found::HeldBy(slot.client),
                (Some(_), _) => {
                    self.answer_detached(now, sequence, outcome, tail);
                    Found::Done
                }
                (None, Some(idle)) if takes_late && self.counts_late(outcome, attempts, *idle) => {
                    late.insert(sequence, attempts);
                    Found::Done
                }
                (None, Some(_)) => Found::Over,
                // Other nodes may have what this one lacks.
                (None, None) if tail.lost.contains(sequence) => Found::Unserved,
                (None, None) => Found::Finished,
            };
        let found = deliveries.iter().map(&mut find).collect();

        self.answer_late(now, &late, outcome, tail);
        found
    }

    fn answer_detached(&mut self, now: Moment, sequence: u64, outcome: Outcome, tail: &Tail) {
        // The caller has found the delivery, so only a lack of room to defer the message can refuse any of these.
        let how = match outcome {
            Outcome::Finish => return drop(self.finish(&[sequence], NOBODY, |_, _| {})),
            Outcome::Extend { lease } => {
                let _ = self.flight.touch(now.node, sequence, NOBODY, lease, LEASE_MAX as u32);
                return self.journal_lease(now, sequence);
            }
            Outcome::Requeue { delay } => {
                if self.requeue(now, sequence, NOBODY, delay, tail).is_err() {
                    let _ = self.requeue(now, sequence, NOBODY, 0, tail);
                }
                return;
            }
            Outcome::Reject { .. } => GiveBack::Rejected,
            Outcome::Unseen => GiveBack::Unseen,
            Outcome::Postpone { delay } => GiveBack::Postponed(delay),
        };
        let _ = self.return_unanswered(now, sequence, NOBODY, how, tail);
    }

    /// Whether an answer still counts although its delivery is over. Work that is done is done, whoever had the message since.
    fn counts_late(&self, outcome: Outcome, attempts: u16, idle: Idle) -> bool {
        // A crash forgets attempts. A topic in memory has none to forget, and no frame for a message that it has not delivered.
        let is_latest = idle.attempts == attempts || (idle.attempts < attempts && self.kept.is_none());
        outcome == Outcome::Finish || (is_latest && idle.can_move)
    }

    fn answer_late(&mut self, now: Moment, late: &BTreeMap<u64, u16>, outcome: Outcome, tail: &Tail) {
        let ranges = numbers(late.keys().copied());
        match outcome {
            _ if late.is_empty() => {}
            Outcome::Finish => {
                self.finish_ranges(&ranges, None, tail);
                self.done_count += ranges.count();
                self.acknowledged_count += ranges.count();
            }
            Outcome::Extend { lease } => {
                self.take_out(&ranges, tail);
                for (&sequence, &attempts) in late {
                    self.lease(now, Delivery { sequence, attempts }, now.node + u64::from(lease));
                }
            }
            // They are back already.
            Outcome::Requeue { .. } | Outcome::Reject { .. } | Outcome::Unseen | Outcome::Postpone { .. } => {
            }
        }
    }

    /// Take over the leases and delays that a journal knows of, where it knows more.
    ///
    /// More attempts are newer. With equal ones, the records may be from before an answer that came here, unless the channel
    /// `is_returning`: it has delivered nothing since they were written.
    pub fn learn(&mut self, now: Moment, records: &[Recorded], is_returning: bool, tail: &Tail) {
        let is_news = |theirs: u16, mine: u16| theirs > mine || (theirs == mine && is_returning);
        let is_lease = |record: &Recorded| QueuedAt::is_lease(record.held.due, self.follows());
        // The end of a lease is worth knowing only for who has the lease.
        let matters = |record: &&Recorded| record.at.is_some() || (is_returning && is_lease(record));
        let idle = self.idle_among(&numbers(records.iter().filter(matters).map(|it| it.held.sequence)), tail);

        let mut news = BTreeMap::new();
        for record in records.iter().filter(|record| record.held.attempts > 0) {
            let Held { sequence, attempts, .. } = record.held;
            let wins = match self.slot(sequence) {
                Some(slot) => {
                    let lasts_longer =
                        slot.attempts == attempts && is_lease(record) && record.at > Some(slot.deadline());
                    slot.client == NOBODY && (is_news(attempts, slot.attempts) || lasts_longer)
                }
                None => {
                    idle.get(&sequence).is_some_and(|idle| idle.can_move && is_news(attempts, idle.attempts))
                }
            };
            if wins {
                news.insert(sequence, (*record, is_lease(record)));
            }
        }
        if news.is_empty() {
            return;
        }

        self.take_out(&numbers(news.keys().copied()), tail);
        for (Recorded { held, at }, is_lease) in news.into_values() {
            let Held { sequence, due, attempts, length } = held;
            if is_lease {
                self.lease(now, Delivery { sequence, attempts }, at.unwrap_or(0).max(now.node + GRACE));
                continue;
            }
            if let Some(at) = at {
                self.deferred.insert(DeferredKey { at, sequence }, Deferred { attempts, due, length });
            } else {
                self.requeued.put(FRONT, sequence, 1, attempts);
            }
            self.journal_held(held);
            self.expect_key(sequence);
        }
    }

    /// Put a message in flight for nobody, until `deadline`. It must be in no other place.
    fn lease(&mut self, now: Moment, Delivery { sequence, attempts }: Delivery, deadline: u64) {
        let timeout = u32::try_from(deadline - now.node).unwrap_or(u32::MAX);
        self.flight.deliver(sequence, 1, Slot { client: NOBODY, attempts, delivered: now.node, timeout });
        self.journal_lease(now, sequence);
        self.expect_key(sequence);
    }

    fn journal_lease(&mut self, now: Moment, sequence: u64) {
        self.lease_written = now;
        if let Some(slot) = self.slot(sequence) {
            self.journal_held(self.held_in_flight(sequence, &slot));
        }
    }

    /// What the journal has for a message in flight. Without a due time, a restart delivers it at once.
    pub(super) fn held_in_flight(&self, sequence: u64, slot: &Slot) -> Held {
        let attempts = slot.attempts;
        if slot.client != NOBODY {
            return Held { sequence, due: 0, attempts, length: 0 };
        }
        let left = slot.deadline().saturating_sub(self.lease_written.node);
        let deadline = self.lease_written.wall.saturating_add(left);
        let due = QueuedAt::lease(deadline, self.follows(), self.is_replayed_in_failover(sequence)).encode();
        Held { sequence, due, attempts, length: length_of(left) }
    }

    fn slot(&self, sequence: u64) -> Option<Slot> {
        self.flight.window.range(sequence, sequence.saturating_add(1)).next().map(|(_, slot)| *slot)
    }

    /// Those of the `wanted` messages that are unfinished and not in flight.
    fn idle_among(&self, wanted: &RangeSet, tail: &Tail) -> BTreeMap<u64, Idle> {
        let mut idle = BTreeMap::new();
        if wanted.is_empty() {
            return idle;
        }
        let mut note = |first, end, attempts, can_move| {
            idle.extend((first..end).map(|sequence| (sequence, Idle { attempts, can_move })));
        };

        let requeued = self.requeued.within(wanted).map(|(_, held)| held);
        let movable = requeued.chain(self.redeliveries.within(wanted)).map(|held| (held, true));
        for (HeldRange { first, count, attempts, .. }, can_move) in
            movable.chain(self.failed.within(wanted).map(|held| (held, false)))
        {
            note(first, first + count, attempts, can_move);
        }
        for (key, deferred) in self.deferred.within(wanted) {
            note(key.sequence, key.sequence + 1, deferred.attempts, true);
        }
        for (sequence, attempts) in self.parked_within(wanted) {
            note(sequence, sequence + 1, attempts, false);
        }
        for (first, end) in wanted.within(self.cursor.next, tail.mark()) {
            tail.waiting(first..end).into_iter().for_each(|range| note(range.start, range.end, 0, true));
        }
        idle
    }

    /// Take messages out of their places without finishing them. The caller puts each into another.
    fn take_out(&mut self, ranges: &RangeSet, tail: &Tail) {
        for (first, end) in ranges.iter() {
            self.flight.window.extract(first, end, |slot| slot.client == NOBODY);
        }
        self.requeued.take(ranges);
        self.deferred.take(ranges);
        self.take_parked(ranges);
        self.redeliveries.finish(ranges);
        self.take_waiting(ranges, tail);
    }
}

fn numbers(sequences: impl Iterator<Item = u64>) -> RangeSet {
    sequences.map(|sequence| sequence..sequence.saturating_add(1)).collect()
}
