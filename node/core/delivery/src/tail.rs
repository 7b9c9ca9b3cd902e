//! A topic's committed messages: where they are, the recent ones in memory, and the fan-out mark. Pure.
//!
//! ```text
//!  numbers ->        cursor of a   cursor of b      mark            end
//!                         v             v            v               v
//!  on disk   ..##..#######|####..#######|############|####..#########|  the next commit
//!  in memory                                 ########|####..#########|
//!            <----------------- shown -------------->|<--- hidden -->|
//! ```
//!
//! Channels see only what is below the **mark**. It follows the **end** at once, unless the topic is paused or has no
//! channel. Each channel has a cursor of its own, in its [`Queue`](crate::queue::Queue).
//!
//! A number without a message (`.`) was emptied, reclaimed, left out by a start, or is [`lost`](Tail::lost). A deferred message
//! has a number like any other, but cursors step over it: when the mark passes it, each channel sets it aside until it is due.
//!
//! This file moves the mark and the end. [`lookup`] finds a message, [`index`] answers questions about ranges on disk, and
//! [`lost`] deals with damage.

mod index;
mod lookup;
mod lost;
pub mod progress;
#[cfg(test)]
mod tests;

use std::{collections::VecDeque, ops::Range};

use bruit_journal::{Run, RunList, Span, ranges::RangeSet};
use bruit_wire::nsq;
use bytes::{Buf, Bytes};

use crate::{
    key_cache::TopicKeys,
    meter::{Charge, Meters},
    pieces::Pieces,
    read_cache::TopicCache,
};

pub use self::{
    lookup::Lookup,
    lost::{Returned, unread},
};

/// Messages that a commit has added.
#[derive(Debug, Clone)]
pub struct Committed {
    pub span: Span,
    /// Due time in ms since the epoch; 0 if not deferred.
    pub due: u64,
    /// The messages as wire frames.
    pub frames: Bytes,
    /// Their place in the journal; `None` if they are in memory only.
    pub run: Option<Run>,
}

/// Deferred messages on their way to the channels.
#[derive(Debug, Clone)]
pub struct DeferredRecord {
    pub span: Span,
    /// Due time in ms since the epoch.
    pub due: u64,
    /// The messages as wire frames, unless the journal has them.
    pub frames: Option<Bytes>,
}

/// How many messages are above the mark.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Hidden {
    /// Those that a cursor will deliver.
    pub waiting: u64,
    pub deferred: u64,
}

/// A record in memory.
#[derive(Debug)]
struct Cached {
    pieces: Pieces,
    span: Span,
    due: u64,
    frames: Bytes,
    /// Only in a topic in memory.
    charge: Option<Charge>,
}

/// The committed messages of a topic.
///
/// Messages are counted as they come and go, never by a walk over all of them.
#[derive(Debug, Default)]
pub struct Tail {
    /// Where the messages are on disk. It is empty for a topic in memory.
    runs: RunList,
    /// Where a topic in memory counts its messages.
    pub meters: Option<Meters>,
    /// Where its channels keep what they have read back.
    pub read_cache: TopicCache,
    /// Where those that read JSON keys find each other.
    pub(crate) keys: TopicKeys,
    /// The fan-out mark: channels see only messages below it. It is at most `end`.
    mark: u64,
    /// The number after the last committed message.
    end: u64,
    /// What `end` has been lately.
    pub progress: progress::Progress,

    /// Records in memory below the mark, in order.
    shown_records: VecDeque<Cached>,
    /// Number of messages that the mark has ever passed, without deferred ones. A channel subtracts those below its cursor
    /// to get its depth.
    shown: u64,

    /// Records in memory above the mark, in order.
    hidden_records: VecDeque<Cached>,
    /// Deferred messages above the mark.
    deferred: Vec<DeferredRecord>,
    hidden: Hidden,

    /// Unknown numbers: the journal has no message for them, and some channel has not finished them. Other nodes may have
    /// such messages, which were damaged here, or lost with a crash or a restore.
    pub lost: RangeSet,
    /// Those of them that were found damaged while the node runs. Channels have counted them, and may still hold them.
    pub damaged: RangeSet,
    /// Messages that every channel has finished, and that are being fetched from another node as history.
    pub requested: RangeSet,

    /// How often messages were queued for redelivery in a channel. What was not needed before may be needed since.
    pub redeliveries: u64,
    /// Messages published over the topic's life.
    pub message_count: u64,
    /// Bytes of their bodies.
    pub message_bytes: u64,
}

impl Tail {
    /// Restore a topic's tail from the journal.
    pub fn new(runs: RunList, end: u64, mark: u64) -> Self {
        let mut tail = Self { runs, end, mark, ..Self::default() };
        tail.shown = tail.count(0..mark);
        tail.recount_hidden();
        tail
    }

    pub const fn end(&self) -> u64 {
        self.end
    }

    pub const fn mark(&self) -> u64 {
        self.mark
    }

    /// Number of messages that the mark has ever passed, without deferred ones.
    pub const fn shown(&self) -> u64 {
        self.shown
    }

    pub const fn hidden(&self) -> Hidden {
        self.hidden
    }

    /// How many of the numbers above the mark stand for no message.
    pub const fn unused_above_mark(&self) -> u64 {
        (self.end - self.mark).saturating_sub(self.hidden.waiting + self.hidden.deferred)
    }

    /// Add committed messages. They are hidden until the mark [advances](Self::advance).
    pub fn push(&mut self, committed: Committed) {
        let Committed { span, due, frames, run } = committed;
        debug_assert!(self.mark <= span.first, "new messages {span:?} are below the mark {}", self.mark);
        self.end = self.end.max(span.end());
        self.message_count += u64::from(span.count);
        self.message_bytes += frames.len().saturating_sub(span.count as usize * nsq::MESSAGE_OVERHEAD) as u64;

        let is_journalled = run.is_some();
        if let Some(run) = run {
            self.runs.push(run);
        }

        if due == 0 {
            self.hidden.waiting += u64::from(span.count);
        } else {
            // Copy the frames: a slice would keep everything that was published at the same time in memory.
            let frames = (!is_journalled).then(|| self.counted(Bytes::copy_from_slice(&frames)));
            self.deferred.push(DeferredRecord { span, due, frames });
            self.hidden.deferred += u64::from(span.count);
        }

        // In a topic in memory, the channels keep deferred messages themselves.
        if due == 0 || is_journalled {
            let charge = self.meters.as_ref().map(|meters| meters.in_line.charge(frames.len()));
            self.hidden_records.push_back(Cached {
                span,
                due,
                frames: self.counted(frames),
                charge,
                pieces: Pieces::default(),
            });
        }
    }

    fn counted(&self, frames: Bytes) -> Bytes {
        match &self.meters {
            Some(meters) => meters.all.count(frames),
            None => frames,
        }
    }

    /// For a topic in memory: the number behind the oldest records that take `bytes` together.
    pub fn behind_oldest(&self, mut bytes: usize) -> u64 {
        let last = self.shown_records.iter().chain(&self.hidden_records).find(|record| {
            bytes = bytes.saturating_sub(record.charge.as_ref().map_or(0, Charge::bytes));
            bytes == 0
        });
        last.map_or(self.end, |record| record.span.end())
    }

    /// For a topic in memory: drop the records below `end`, whether channels see them or not. Cursors have been moved past
    /// the shown ones, and the mark moves past the hidden ones.
    pub fn drop_below(&mut self, end: u64) {
        self.forget_below(end);
        let dropped = self.hidden_records.iter().take_while(|record| record.span.end() <= end);
        let dropped: u64 = dropped.map(|record| u64::from(record.span.count)).sum();
        self.keep_newest(self.hidden.waiting.saturating_sub(dropped));
    }

    /// Move the mark to the end. Return the deferred messages that it passes.
    pub fn advance(&mut self) -> Vec<DeferredRecord> {
        self.check();
        self.mark = self.end;
        self.shown += std::mem::take(&mut self.hidden).waiting;
        self.shown_records.append(&mut self.hidden_records);
        std::mem::take(&mut self.deferred)
    }

    /// Move the mark up to `end` in a topic on disk without channels, but not into a deferred record. Return how many messages it
    /// has passed. They stay, like finished ones.
    pub fn advance_to(&mut self, end: u64) -> u64 {
        let unpassed = self.deferred.iter().filter(|record| record.span.end() > end);
        let end = unpassed.map(|record| record.span.first).fold(end, u64::min).clamp(self.mark, self.end);
        let (passed, deferred_before) = (self.count(self.mark..end), self.hidden.deferred);

        self.mark = end;
        self.shown += passed;
        let records = self.hidden_records.partition_point(|record| record.span.end() <= end);
        self.shown_records.extend(self.hidden_records.drain(..records));
        self.deferred.retain(|record| record.span.first >= end);

        // Damaged messages have left the index, and are still counted.
        let waiting = match self.damaged.is_empty() {
            true => self.hidden.waiting.saturating_sub(passed),
            false => self.count(end..self.end),
        };
        self.hidden = Hidden { waiting, deferred: self.count_deferred() };
        passed + deferred_before.saturating_sub(self.hidden.deferred)
    }

    /// Move the mark back, in a topic without channels. The messages from there on wait for the first one again.
    pub fn rewind(&mut self, mark: u64) {
        // Deferred messages are handed over as whole runs.
        let deferred = self.runs.at_or_after(mark).filter(|run| run.due > 0);
        let mark = deferred.map_or(mark, |run| run.span.first.min(mark)).min(self.mark);

        self.shown = self.shown.saturating_sub(self.count(mark..self.mark));
        self.mark = mark;
        self.shown_records.retain(|record| record.span.end() <= mark);
        self.recount_hidden();
    }

    /// Drop the hidden messages below `end`, but no part of a deferred run, and move the mark past them. Return the numbers that it
    /// has passed.
    pub fn drop_hidden_below(&mut self, end: u64) -> Range<u64> {
        let is_all = end >= self.end;
        let to = match self.runs.at_or_after(end) {
            _ if is_all => self.end,
            Some(run) if run.due > 0 => run.span.first.min(end).max(self.mark),
            _ => end.max(self.mark),
        };
        let dropped = self.mark..to;
        if dropped.is_empty() && !is_all {
            return dropped;
        }

        self.mark = to;
        self.runs.remove(dropped.start, to);
        self.lost.remove(dropped.start, to);
        self.hidden_records.retain(|record| record.span.first >= to);
        self.deferred.retain(|record| record.span.first >= to);
        self.hidden = Hidden { waiting: self.count(to..self.end), deferred: self.count_deferred() };
        dropped
    }

    /// For a topic in memory: move the mark past the oldest hidden messages and drop them, until `newest` are left.
    pub fn keep_newest(&mut self, newest: u64) {
        let mut surplus = self.hidden.waiting.saturating_sub(newest);
        self.hidden.waiting -= surplus;
        while let Some(oldest) = self.hidden_records.front_mut().filter(|_| surplus > 0) {
            let count = surplus.min(oldest.span.count.into());
            surplus -= count;
            self.mark = oldest.span.first + count;
            if self.mark == oldest.span.end() {
                self.hidden_records.pop_front();
                continue;
            }

            // The mark has stopped within this record.
            oldest.frames.advance(nsq::messages_len(&oldest.frames, count).unwrap_or(oldest.frames.len()));
            oldest.span = Span { first: self.mark, count: oldest.span.count - count as u32 };
        }
    }

    /// For a topic in memory: forget the messages below `cursor`, the lowest of all cursors.
    pub fn forget_below(&mut self, cursor: u64) {
        while self.shown_records.front().is_some_and(|record| record.span.end() <= cursor) {
            self.shown_records.pop_front();
        }
    }

    /// Forget messages that every channel has finished.
    pub fn forget_finished(&mut self, numbers: Range<u64>) {
        self.runs.remove(numbers.start, numbers.end);
        self.shown_records
            .retain(|record| record.span.end() <= numbers.start || numbers.end <= record.span.first);
    }

    /// Drop the oldest record from memory, and return its size in bytes. Journalled messages can be read back.
    pub fn evict_oldest(&mut self) -> usize {
        let oldest = self.shown_records.pop_front().or_else(|| self.hidden_records.pop_front());
        oldest.map_or(0, |record| record.frames.len())
    }

    /// Take from the index what is above the mark.
    fn recount_hidden(&mut self) {
        let hidden = self.mark..self.end;
        let record = |run: Run| DeferredRecord { span: run.span, due: run.due, frames: None };
        self.deferred = self.deferred_in(hidden.clone()).map(record).collect();
        self.hidden = Hidden { waiting: self.count(hidden), deferred: self.count_deferred() };
    }

    fn count_deferred(&self) -> u64 {
        self.deferred.iter().map(|record| u64::from(record.span.count)).sum()
    }

    /// In builds with assertions: compare the running counts with a recount, before the channels take them over.
    fn check(&self) {
        debug_assert!(self.mark <= self.end, "the mark {} is beyond the end {}", self.mark, self.end);
        debug_assert_eq!(self.hidden.deferred, self.count_deferred());
        // A topic in memory has no index, and what was found damaged stays counted until it is repaired.
        if !self.runs.is_empty() && self.damaged.is_empty() {
            debug_assert_eq!(self.hidden.waiting, self.count(self.mark..self.end));
        }
    }
}
