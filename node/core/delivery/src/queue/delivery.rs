//! Takes a batch of messages from a channel. Pure.
//!
//! A first delivery is a slice of the journalled bytes: no copy, and no allocation per message. Only a redelivery
//! copies the frame, because its attempts differ.

use bruit_journal::Run;
use bruit_wire::nsq;
use bytes::{Bytes, BytesMut};

use super::{
    Output, Queue,
    source::{Current, Next, Source, from},
    turns::{FRONT, Place, Reader},
};
use crate::{
    tail::{Lookup, Tail},
    window::Slot,
};

/// Ranges of messages that wait to be delivered again, before new ones wait too: see [`Requeued::len`](super::Requeued).
const AGAIN_MAX: usize = 1_000_000;

/// What a consumer can take now.
#[derive(Default)]
pub struct Want<'a> {
    /// The client's number.
    pub client: u64,
    /// RDY minus the client's messages in flight.
    pub messages: u64,
    /// Room in the client's output, bytes. Any room is enough for one message.
    pub bytes: usize,
    /// The client's message timeout, ms.
    pub timeout: u32,
    /// Decides for each message whether the client gets it. `None` delivers all.
    pub sample: Option<&'a mut dyn FnMut() -> bool>,
    /// Whether the client works through these messages in order, and so may get several with the same key.
    pub whole_keys: bool,
}

impl Want<'_> {
    /// How many of the `available` messages in `frames` the consumer has room for, and their size in bytes.
    pub fn fitting(&self, available: u64, frames: &[u8]) -> (u64, usize) {
        if available <= self.messages && frames.len() <= self.bytes {
            return (available, frames.len());
        }
        let (mut count, mut len) = (0, 0);
        for frame in nsq::message_frames(frames).take(available.min(self.messages) as usize) {
            (count, len) = (count + 1, len + frame.len());
            if len >= self.bytes {
                break;
            }
        }
        (count, len)
    }
}

/// Why a batch ended.
#[derive(Debug, PartialEq, Eq)]
pub enum Stop {
    /// The consumer has all that it can take.
    Full,
    /// Nothing is left to deliver now.
    Empty,
    /// The next messages must first be read back from the journal.
    Cold(Run, Reader),
    /// The next message, with this number, is too old. It leaves the channel before others are delivered.
    TooOld(u64),
    /// The next message has [expired](super::expiry), and the node cannot tell yet what becomes of it.
    Overdue,
    /// Many messages were looked at and few wanted. Others have their turn before the consumer goes on.
    Turn,
}

/// The result of [`Queue::take`].
#[derive(Debug, PartialEq, Eq)]
pub struct Taken {
    /// Number of messages delivered.
    pub messages: u64,
    pub stop: Stop,
    /// A run to read back ahead of need.
    pub prefetch: Option<(Run, Reader)>,
}

impl Queue {
    /// Deliver messages to a consumer: new ones, those that the channel has to redeliver, and those to deliver again, in turns.
    pub fn take(&mut self, now: u64, tail: &Tail, mut want: Want<'_>, out: &mut Output) -> Taken {
        let mut taken = 0;
        self.begin_turn(want.whole_keys);
        let is_sorted = self.sorter.is_some();
        if is_sorted && let Err(stop) = self.begin_sorted(now, tail) {
            return Taken { messages: 0, stop, prefetch: None };
        }
        let stop = loop {
            if want.messages == 0 || want.bytes == 0 {
                break Stop::Full;
            }
            if self.paused {
                break Stop::Empty;
            }
            let step = match self.is_ordered() {
                _ if is_sorted => self.step_sorted(now, tail, &mut want, out),
                true => self.step_in_order(now, tail, &mut want, out, taken > 0),
                false => self.step_any(now, tail, &mut want, out),
            };
            match step {
                Ok(count) => taken += count,
                Err(stop) => break stop,
            }
        };
        debug_assert!(self.cursor.next <= tail.mark() || !self.follows(), "the cursor has passed the mark");
        self.ready_next_of_keys();
        if !self.cache.is_empty() && !self.is_due_soon(now) {
            self.free_idle_cache();
        }
        Taken {
            messages: taken,
            stop,
            prefetch: if is_sorted { self.end_sorted(tail) } else { self.prefetch(tail) },
        }
    }

    /// Deliver from whichever source is next.
    pub(super) fn step_any(
        &mut self,
        now: u64,
        tail: &Tail,
        want: &mut Want<'_>,
        out: &mut Output,
    ) -> Result<u64, Stop> {
        match self.has_only_new() {
            true => self.step(Reader::Cursor, now, tail, want, out),
            false => self.step_in_turn(now, tail, want, out),
        }
    }

    pub(super) fn has_only_new(&self) -> bool {
        self.requeued.is_empty() && self.redeliveries.front().is_none()
    }

    /// Deliver from the source whose turn it is. One that waits for the disk is passed over, so that none stops the others,
    /// except where AMQP promises their order.
    fn step_in_turn(
        &mut self,
        now: u64,
        tail: &Tail,
        want: &mut Want<'_>,
        out: &mut Output,
    ) -> Result<u64, Stop> {
        let mut stop = Stop::Empty;
        for (place, reader) in self.line() {
            let step = match reader {
                Reader::Again if self.rules.is_some() => self.retry_wanted(now, tail, want, out),
                Reader::Again => self.retry(now, tail, want, out, u64::MAX),
                Reader::Redeliveries | Reader::Cursor => self.step(reader, now, tail, want, out),
            };
            match step {
                Ok(count) => {
                    self.turns.served(reader, place, count);
                    return Ok(count);
                }
                Err(Stop::Empty) => {}
                Err(other) if self.is_amqp() => return Err(other),
                Err(cold @ Stop::Cold(..)) if stop == Stop::Empty => stop = cold,
                Err(Stop::Cold(..)) => {}
                Err(other) => return Err(other),
            }
        }
        Err(stop)
    }

    /// The sources that have messages, in the order of their turns.
    fn line(&self) -> impl Iterator<Item = (u64, Reader)> + use<> {
        let again = self.requeued.front().map(|(place, _)| place);
        let redeliveries = self.redeliveries.front().is_some() && !self.is_fetched_ahead();
        // Of messages with the same key, the older ones come first: those that nobody has seen since the start, and those that
        // the cursor has passed without a delivery.
        let (is_ordered, is_old) = (self.is_ordered(), again == Some(FRONT));
        let is_crowded = self.requeued.len() >= AGAIN_MAX;
        let is_behind = is_old || (redeliveries && !self.is_cursor_awaited());
        let has_new = !(is_ordered && is_behind || is_crowded);
        let has_redeliveries = redeliveries && !(is_ordered && is_old || is_crowded);
        let mut line = [
            again
                .and_then(Place::in_line)
                .map(|place| (place.max(self.turns.place(Reader::Again)), Reader::Again)),
            has_redeliveries.then(|| (self.turns.place(Reader::Redeliveries), Reader::Redeliveries)),
            has_new.then(|| (self.turns.place(Reader::Cursor), Reader::Cursor)),
        ];
        // In AMQP's queues, nothing passes what has waited longer.
        if !self.is_amqp() {
            line.sort_unstable();
        }
        line.into_iter().flatten()
    }

    /// Deliver from the next record of the cursor, or of the redelivered range.
    fn step(
        &mut self,
        reader: Reader,
        now: u64,
        tail: &Tail,
        want: &mut Want<'_>,
        out: &mut Output,
    ) -> Result<u64, Stop> {
        let mut current = match self.next_record(reader, tail) {
            Next::Record(current) => current,
            Next::Gap => return Ok(0),
            Next::Cold(run) => return Err(Stop::Cold(run, reader)),
            Next::End => {
                self.caught_up(tail);
                return Err(Stop::Empty);
            }
        };
        if self.is_too_old(current.next, &current.frames, tail) {
            let sequence = current.next;
            self.go_on(reader, current);
            return Err(Stop::TooOld(sequence));
        }
        if self.is_overdue(current.next, &current.frames, tail) {
            return self.pass_overdue(reader, current, tail);
        }
        if want.sample.is_some() || self.rules.is_some() {
            return self.choose(reader, current, now, tail, want, out);
        }
        let (mut count, mut len) = want.fitting(current.end - current.next, &current.frames);
        if count > 1 && self.is_amqp() {
            (count, len) = self.living(current.next, &current.frames[..len], tail);
        }
        if count == 0 {
            // The frames are malformed, although the checksum matches. Skip them.
            current.next = current.end;
            self.go_on(reader, current);
            return Ok(0);
        }
        let frames = current.frames.split_to(len);
        let slot = Slot { client: want.client, attempts: 1, delivered: now, timeout: want.timeout };
        self.deliver(current.next, count, slot, &frames);
        want.bytes = want.bytes.saturating_sub(len);
        out.push_back(frames);
        want.messages -= count;
        current.next += count;
        self.go_on(reader, current);
        Ok(count)
    }

    /// Take the next record of the cursor, or of the redelivered range. [`go_on`](Self::go_on) puts the rest back.
    pub(super) fn next_record(&mut self, reader: Reader, tail: &Tail) -> Next {
        match reader {
            Reader::Redeliveries => {
                let look_up = |next| self.cache.improve(next, tail.at_redelivery(next));
                self.redeliveries.with_front(|source| source.record(tail, look_up)).unwrap_or(Next::End)
            }
            Reader::Cursor | Reader::Again => self.cursor.record(tail, |next| tail.at_cursor(next)),
        }
    }

    /// Move a source behind what was delivered of a record, and keep the rest.
    pub(super) fn go_on(&mut self, reader: Reader, rest: Current) {
        let source = |source: &mut Source| {
            source.pass(rest.next);
            source.put_back(rest);
        };
        match reader {
            Reader::Redeliveries => drop(self.redeliveries.with_front(source)),
            Reader::Cursor | Reader::Again => source(&mut self.cursor),
        }
    }

    /// Deliver the oldest entry of `requeued`, or up to `most` messages of it.
    pub(super) fn retry(
        &mut self,
        now: u64,
        tail: &Tail,
        want: &mut Want<'_>,
        out: &mut Output,
        most: u64,
    ) -> Result<u64, Stop> {
        let Some((_, range)) = self.requeued.front() else { return Err(Stop::Empty) };
        let Some(mut record) = self.record_of(range.first, tail)? else {
            if tail.lost.contains(range.first) {
                // The message is damaged. It is not finished: a replica may give it back.
                self.release_keys(range.first, range.first + 1);
                self.requeued.pass(1);
            } else {
                self.forget_requeued();
            }
            return Ok(0);
        };
        let attempts = range.attempts.saturating_add(1);
        let slot = Slot { client: want.client, attempts, delivered: now, timeout: want.timeout };
        let mut count = 0;
        while count < range.count.min(most) && record.next < record.end && want.messages > 0 && want.bytes > 0
        {
            let Some(len) = nsq::message_frame_len(&record.frames) else { break };
            if self.is_too_old(record.next, &record.frames, tail) {
                if count == 0 {
                    return Err(Stop::TooOld(record.next));
                }
                break;
            }
            if self.is_overdue(record.next, &record.frames, tail) {
                if count == 0 {
                    return self.pass_overdue(Reader::Again, record, tail);
                }
                break;
            }
            let frame = record.frames.split_to(len);
            let frame = if attempts == 1 { frame } else { with_attempts(&frame, attempts) };
            want.messages -= 1;
            want.bytes = want.bytes.saturating_sub(len);
            out.push_back(frame);
            record.next += 1;
            count += 1;
        }
        if count == 0 {
            self.forget_requeued();
            return Ok(0);
        }
        self.requeued.pass(count);
        self.flight.deliver(range.first, count, slot);
        Ok(count)
    }

    /// The record with a message to redeliver, from that message on.
    pub(super) fn record_of(&self, sequence: u64, tail: &Tail) -> Result<Option<Current>, Stop> {
        if let Some(kept) = &self.kept {
            let frame = kept.frame(sequence).cloned();
            return Ok(frame.map(|frames| Current { next: sequence, end: sequence + 1, frames }));
        }
        if let Some(record) = self.cache.behind_bookmark(sequence) {
            return Ok(Some(record));
        }
        match self.cache.improve(sequence, tail.message(sequence)) {
            Lookup::Cached(span, frames) => Ok(from(sequence, span.first, span.end(), &frames)),
            Lookup::Cold(run) => match self.cursor.record_with(sequence) {
                Some(record) => Ok(from(sequence, record.span.first, record.span.end(), &record.frames)),
                None => Err(Stop::Cold(run, Reader::Again)),
            },
            Lookup::Skip(_) | Lookup::End => Ok(None),
        }
    }

    /// Finish the next message that is to be delivered again.
    pub(super) fn forget_requeued(&mut self) {
        if let Some((_, front)) = self.requeued.front() {
            self.complete(front.first);
            self.done_count += 1;
        }
        self.requeued.pass(1);
    }

    /// The run to read back while the consumer is busy with earlier messages.
    fn prefetch(&self, tail: &Tail) -> Option<(Run, Reader)> {
        if self.has_only_new() {
            return self.cursor.prefetch(tail, false).map(|run| (run, Reader::Cursor));
        }
        // Each may have been passed over for another.
        let mut line = self.line().enumerate();
        line.find_map(|(turn, (_, reader))| match reader {
            Reader::Again if turn == 0 => match self.record_of(self.requeued.front()?.1.first, tail) {
                Err(Stop::Cold(run, reader)) => Some((run, reader)),
                _ => None,
            },
            Reader::Again => None,
            Reader::Redeliveries => self.redeliveries.prefetch(tail, &self.cache).map(|run| (run, reader)),
            Reader::Cursor => self.cursor.prefetch(tail, true).map(|run| (run, reader)),
        })
    }
}

fn with_attempts(frame: &[u8], attempts: u16) -> Bytes {
    let mut copy = BytesMut::from(frame);
    nsq::set_attempts(&mut copy, attempts);
    copy.freeze()
}
