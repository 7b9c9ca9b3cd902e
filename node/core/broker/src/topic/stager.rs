//! Stages publishes of one topic, except those that repeat an earlier one, if the topic has such a policy.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bruit_delivery::{Signal, queue::Moment};
use bruit_journal::admission::Refused;
use bruit_wire::nsq::{Content, Headers};
use parking_lot::MutexGuard;

use super::Topic;
use crate::{
    clock::millis,
    log::{
        commits::Ticket,
        dedupe::Mark,
        stage::{RecordKind, Stage},
    },
    quotas::Charge,
};

/// Stages messages of one topic, and holds the lock for that.
pub struct Stager<'a> {
    topic: &'a Arc<Topic>,
    stage: MutexGuard<'a, Stage>,
    before: usize,
    timestamp: i64,
    again: Vec<Again>,
    /// The number of the message that was last found to be repeated.
    repeated: u64,
}

/// Which of a topic's reasons to refuse a publish count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Admit {
    /// All of them.
    Client,
    /// Not a full channel or quota: there was room a moment ago, and other topics have their copies by now.
    Checked,
    /// Not a drain, a stop or a quota: the node has acknowledged the messages before, and cannot leave until they are stored.
    Owed,
}

/// How [`Topic::stage`] stages messages.
#[derive(Clone, Copy)]
pub struct Staging<'a> {
    /// In ns since the epoch.
    pub timestamp: i64,
    pub admit: Admit,
    pub charge: Charge,
    /// Whether a crash keeps all or none. They then have the delay of the first, and are not [`Numbered`].
    pub is_unit: bool,
    /// Woken once the last ticket is settled.
    pub signal: Option<&'a Arc<Signal>>,
}

/// What has become of a message that was published.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Numbered {
    /// Its number, or that of the earlier one that it repeats.
    pub sequence: u64,
    pub is_repeat: bool,
}

/// A message that repeats one that is still being written.
struct Again {
    header_block: Vec<u8>,
    body: Vec<u8>,
    kind: RecordKind,
    mark: Mark,
    batch: u64,
}

impl<'a> Stager<'a> {
    pub(crate) fn new(topic: &'a Arc<Topic>, stage: MutexGuard<'a, Stage>, timestamp: i64) -> Self {
        let before = stage.bytes();
        Self { topic, stage, before, timestamp, again: Vec::new(), repeated: 0 }
    }

    /// Stage `bodies` as one unit, of which a crash keeps all or nothing. `due` is in ms since the epoch, or 0 for
    /// delivery at once.
    pub fn push<'b>(&mut self, due: u64, bodies: impl Iterator<Item = &'b [u8]>) {
        self.push_unit(RecordKind { due, has_headers: false }, bodies.map(Content::from));
    }

    /// Like [`push`](Self::push), for messages of which any may have headers.
    pub fn push_with_headers(&mut self, due: u64, messages: &[Content<'_>]) {
        let has_headers = messages.iter().any(|content| !content.headers.is_empty());
        self.push_unit(RecordKind { due, has_headers }, messages.iter().copied());
    }

    fn push_numbered(&mut self, due: u64, content: Content<'_>) -> Numbered {
        let next = self.stage.next();
        self.push_with_headers(due, &[content]);

        let is_repeat = self.stage.next() == next;
        Numbered { sequence: if is_repeat { self.repeated } else { next }, is_repeat }
    }

    fn now(&self) -> Moment {
        Moment { node: self.topic.shared().clock.now(), wall: self.timestamp.unsigned_abs() / 1_000_000 }
    }

    fn push_unit<'b>(&mut self, kind: RecordKind, messages: impl Iterator<Item = Content<'b>>) {
        let Some(dedupe) = &self.stage.dedupe else {
            return self.stage.push(self.timestamp, kind, messages);
        };
        let now = self.now();
        let doubt = || self.topic.shared().key_doubt(dedupe.policy.within);
        let mut keyed: Vec<_> = messages.map(|content| (content, dedupe.mark(content), None)).collect();
        // With nothing in between, the processor waits for the memory of many keys at once.
        for (_, mark, known) in &mut keyed {
            if let Some(earlier) = mark.and_then(|mark| dedupe.find(now, mark, doubt)) {
                (*known, self.repeated) = (Some(earlier.batch), earlier.sequence);
            }
        }
        let mut sequence = self.stage.next();
        let admit = |(content, mark, known): &(Content<'_>, Option<Mark>, Option<u64>)| {
            let is_new = mark.is_none_or(|mark| self.admit(now, (kind, *content, sequence), mark, *known));
            sequence += u64::from(is_new);
            is_new
        };
        let new: Vec<Content<'_>> = keyed.into_iter().filter(admit).map(|(content, ..)| content).collect();
        if !new.is_empty() {
            self.stage.push(self.timestamp, kind, new.into_iter());
        }
    }

    /// Whether a message repeats no earlier one that is written, or shares the fate of this batch. `known` is the batch of an
    /// earlier one from before this unit.
    fn admit(
        &mut self,
        now: Moment,
        (kind, content, sequence): (RecordKind, Content<'_>, u64),
        mark: Mark,
        known: Option<u64>,
    ) -> bool {
        let current = self.batch();
        let Some(dedupe) = &mut self.stage.dedupe else { return true };
        if let Some(batch) = known {
            let (commits, ticket) = (&self.topic.shared().commits, self.topic.ticket(batch));
            let is_settled = batch == 0 || commits.settled().covers(ticket);
            if batch != current && !is_settled {
                let (header_block, body) = (content.headers.as_bytes().to_vec(), content.body.to_vec());
                self.again.push(Again { header_block, body, kind, mark, batch });
                return false;
            }
            if batch == current || batch == 0 || commits.outcome(ticket).is_ok() {
                dedupe.found += 1;
                return false;
            }
        }
        let admit = dedupe.add(now, mark, current, sequence);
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
            self.topic.shared().commits.awaited.arrive(signal);
        }
        self.topic.shared().commits.staged(self.stage.bytes() - self.before);
        self.topic.ticket(batch)
    }

    /// Like [`finish`](Self::finish), with a ticket for each batch that decides about a message here. So a repeat of one that is still
    /// being written is not stored again. The last ticket is settled last.
    fn finish_each(mut self, signal: Option<&Arc<Signal>>) -> Vec<Ticket> {
        let again = std::mem::take(&mut self.again);
        self.stage.dedupe.iter_mut().for_each(|dedupe| dedupe.found += again.len() as u64);
        let mut tickets = Vec::from_iter(again.iter().map(|again| self.topic.ticket(again.batch)));
        tickets.push(self.finish(signal));
        tickets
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
        let now = self.now();
        for Again { header_block, body, kind, mark, .. } in std::mem::take(&mut self.again) {
            let (batch, sequence) = (self.batch(), self.stage.next());
            if let Some(dedupe) = &mut self.stage.dedupe {
                dedupe.add(now, mark, batch, sequence);
            }
            let content = Content { headers: Headers::stored(&header_block), body: &body };
            self.stage.push(self.timestamp, kind, std::iter::once(content));
        }
    }
}

impl Topic {
    /// Whether the topic's quotas have room. Costs one relaxed load while none is full on the whole node.
    ///
    /// # Errors
    /// One has not.
    pub fn check_quotas(&self, charge: Charge) -> Result<(), Refused> {
        let shared = self.shared();
        if !shared.quotas.may_refuse() || !self.is_journalled() {
            return Ok(());
        }
        shared.quotas.check(&shared.policies(), self.name().as_str(), charge)
    }

    /// Whether the topic takes publishes now, quotas aside.
    ///
    /// # Errors
    /// It does not, for this reason.
    pub fn check_open(&self, admit: Admit) -> Result<(), Refused> {
        if self.is_reserved() || self.is_claimed.load(Ordering::Relaxed) {
            return Err(Refused::Reserved);
        }
        if admit != Admit::Checked {
            self.shared().full.check(self.name())?;
            self.check_keys(0)?;
        }
        if self.is_journalled() {
            let admission = &self.shared().admission;
            if admit == Admit::Owed { admission.check_owed() } else { admission.check() }?;
        } else {
            self.shared().admission.check_running()?;
            self.check_memory()?;
        }
        Ok(())
    }

    /// Begin to stage messages with `timestamp`, in ns since the epoch.
    ///
    /// Quotas treat them as `charge`.
    ///
    /// # Errors
    /// Publishes are currently refused, or the topic is being deleted.
    pub fn stager(self: &Arc<Self>, timestamp: i64, charge: Charge) -> Result<Stager<'_>, Refused> {
        self.check_quotas(charge)?;
        self.stager_for(timestamp, Admit::Client)
    }

    fn stager_for(self: &Arc<Self>, timestamp: i64, admit: Admit) -> Result<Stager<'_>, Refused> {
        self.check_open(admit)?;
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
        let mut stager = self.stager(self.shared().clock.timestamp(), Charge::Publish)?;
        stager.push(due, bodies);
        Ok(stager.finish(None))
    }

    /// Stage messages, each with its delay. They are durable once all tickets are settled.
    ///
    /// # Errors
    /// As [`publish`](Self::publish). None was staged.
    pub fn stage<'a>(
        self: &Arc<Self>,
        messages: impl Iterator<Item = (Content<'a>, Duration)> + Clone,
        Staging { timestamp, admit, charge, is_unit, signal }: Staging<'_>,
    ) -> Result<(Vec<Ticket>, Vec<Numbered>), Refused> {
        if admit == Admit::Client {
            self.check_quotas(charge)?;
        }
        // Asking for a due time takes the lock that the stager holds.
        let mut dues = messages.clone().map(|(_, delay)| self.due(millis(delay)));
        let contents = messages.map(|(content, _)| content);
        if !is_unit {
            let dues = dues.collect::<Result<Vec<_>, _>>()?;
            let mut stager = self.stager_for(timestamp, admit)?;
            let numbered =
                contents.zip(dues).map(|(content, due)| stager.push_numbered(due, content)).collect();
            return Ok((stager.finish_each(signal), numbered));
        }

        let mut kind = RecordKind { due: dues.next().unwrap_or(Ok(0))?, has_headers: false };
        let mut count = 0;
        let mut bytes = 0;
        for Content { headers, body } in contents.clone() {
            kind.has_headers |= !headers.is_empty();
            count += 1;
            bytes += headers.as_bytes().len() + body.len();
        }
        let mut stager = self.stager_for(timestamp, admit)?;
        stager.reserve(count, bytes);
        stager.push_unit(kind, contents);
        Ok((stager.finish_each(signal), Vec::new()))
    }
}
