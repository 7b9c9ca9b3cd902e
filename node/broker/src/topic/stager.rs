//! Stages publishes of one topic, except those that repeat an earlier one, if the topic has such a policy.

use std::{sync::Arc, time::Duration};

use bruit_consumer::Signal;
use bruit_journal::admission::Refused;
use parking_lot::MutexGuard;

use super::Topic;
use crate::{
    clock::millis,
    log::{commits::Ticket, stage::Stage},
};

/// Stages messages of one topic, and holds the lock for that.
pub struct Stager<'a> {
    topic: &'a Arc<Topic>,
    stage: MutexGuard<'a, Stage>,
    before: usize,
    timestamp: i64,
    again: Vec<Again>,
}

/// A message that repeats one that is still being written.
struct Again {
    body: Vec<u8>,
    due: u64,
    hash: u128,
    batch: u64,
}

impl<'a> Stager<'a> {
    pub(crate) fn new(topic: &'a Arc<Topic>, stage: MutexGuard<'a, Stage>, timestamp: i64) -> Self {
        let before = stage.bytes();
        Self { topic, stage, before, timestamp, again: Vec::new() }
    }

    /// Stage `bodies` as one unit, of which a crash keeps all or nothing. `due` is in ms since the epoch, or 0 for
    /// delivery at once.
    pub fn push<'b>(&mut self, due: u64, bodies: impl Iterator<Item = &'b [u8]>) {
        let Some(dedupe) = &self.stage.dedupe else {
            return self.stage.push(self.timestamp, due, bodies);
        };
        let now = self.topic.shared().clock.now();
        let mut keyed: Vec<_> = bodies.map(|body| (body, dedupe.hash(body), None)).collect();
        // With nothing in between, the processor waits for the memory of many keys at once.
        for (_, hash, known) in &mut keyed {
            *known = hash.and_then(|hash| dedupe.find(now, hash));
        }
        let admit = |(body, hash, known): &(&[u8], Option<u128>, Option<u64>)| {
            hash.is_none_or(|hash| self.admit(now, (due, body), hash, *known))
        };
        let new: Vec<&[u8]> = keyed.into_iter().filter(admit).map(|(body, ..)| body).collect();
        if !new.is_empty() {
            self.stage.push(self.timestamp, due, new.into_iter());
        }
    }

    /// Whether a message repeats no earlier one that is written, or shares the fate of this batch. `known` is the batch of an
    /// earlier one from before this unit.
    fn admit(&mut self, now: u64, (due, body): (u64, &[u8]), hash: u128, known: Option<u64>) -> bool {
        let current = self.batch();
        let Some(dedupe) = &mut self.stage.dedupe else { return true };
        if let Some(batch) = known {
            let (commits, ticket) = (&self.topic.shared().commits, self.topic.ticket(batch));
            let is_settled = batch == 0 || commits.settled().covers(ticket);
            if batch != current && !is_settled {
                self.again.push(Again { body: body.to_vec(), due, hash, batch });
                return false;
            }
            if batch == current || batch == 0 || commits.outcome(ticket).is_ok() {
                dedupe.found += 1;
                return false;
            }
        }
        let admit = dedupe.add(now, hash, current);
        dedupe.found += u64::from(!admit);
        admit
    }

    /// The batch that will take what is staged.
    fn batch(&mut self) -> u64 {
        if self.stage.batch == 0 {
            self.stage.batch = self.topic.shared().commits.note_topic(Arc::clone(self.topic) as _);
        }
        self.stage.batch
    }

    /// Reserve room for `count` messages whose bodies take `bytes` in total.
    pub fn reserve(&mut self, count: usize, bytes: usize) {
        self.stage.reserve(count, bytes);
    }

    /// Finish staging, and return the batch's ticket. `signal`, if given, is woken once the batch is settled.
    pub fn finish(mut self, signal: Option<&Arc<Signal>>) -> Ticket {
        let mut batch = self.batch();
        if let Some(earlier) = self.join_earlier_batch() {
            batch = earlier;
        } else {
            self.push_again();
        }
        if let Some(signal) = signal {
            self.stage.wait(signal);
        }
        self.topic.shared().commits.staged(self.stage.bytes() - self.before);
        self.topic.ticket(batch)
    }

    /// The batch that decides about everything here, if that is an earlier one.
    fn join_earlier_batch(&mut self) -> Option<u64> {
        let batch = self.again.first()?.batch;
        let is_only =
            self.stage.bytes() == self.before && self.again.iter().all(|again| again.batch == batch);
        if let Some(dedupe) = self.stage.dedupe.as_mut().filter(|_| is_only) {
            dedupe.found += self.again.len() as u64;
        }
        is_only.then_some(batch)
    }

    /// Stage what repeats messages that are still being written: one ticket cannot stand for several batches.
    fn push_again(&mut self) {
        let now = self.topic.shared().clock.now();
        for Again { body, due, hash, .. } in std::mem::take(&mut self.again) {
            let batch = self.batch();
            if let Some(dedupe) = &mut self.stage.dedupe {
                dedupe.add(now, hash, batch);
            }
            self.stage.push(self.timestamp, due, std::iter::once(&body[..]));
        }
    }
}

impl Topic {
    /// Begin to stage messages with `timestamp`, in ns since the epoch.
    ///
    /// # Errors
    /// Publishes are currently refused, or the topic is being deleted.
    pub fn stager(self: &Arc<Self>, timestamp: i64) -> Result<Stager<'_>, Refused> {
        if self.is_reserved() {
            return Err(Refused::Reserved);
        }
        self.shared().full.check(self.name())?;
        if self.is_journalled() {
            self.shared().admission.check()?;
        } else {
            self.shared().admission.check_running()?;
            self.check_memory()?;
        }
        let stage = self.stage.lock();
        if stage.closed {
            return Err(Refused::Exiting);
        }
        Ok(Stager::new(self, stage, timestamp))
    }

    /// Publish `bodies` as one unit, for delivery at once or after `delay`. Once the ticket is settled, they are
    /// as durable as the topic promises.
    ///
    /// # Errors
    /// Publishes are currently refused, or the topic is being deleted.
    pub fn publish<'a>(
        self: &Arc<Self>,
        bodies: impl Iterator<Item = &'a [u8]>,
        delay: Option<Duration>,
    ) -> Result<Ticket, Refused> {
        let due = self.due(delay.map_or(0, millis))?;
        let mut stager = self.stager(self.shared().clock.timestamp())?;
        stager.push(due, bodies);
        Ok(stager.finish(None))
    }
}
