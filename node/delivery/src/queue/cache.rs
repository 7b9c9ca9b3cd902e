//! What a channel has read back from the journal for messages that do not come from its cursor. Pure.
//!
//! The journal is read in runs of about 1 MiB, while such messages are wanted one by one: between those that were skipped, or
//! at one place in the log for each key. So a run is kept for the messages that follow.
//!
//! When room is short, a run shrinks to an *excerpt*: the next messages behind its last delivery. Dropping it would have a few
//! more keys than there is room for push each other out, and cost a run for each message.

use std::collections::VecDeque;

use bruit_journal::{Span, store::ReadBack};
use bruit_wire::nsq;
use bytes::Bytes;

use super::{
    Queue,
    leases::NOBODY,
    source::{Current, from},
};
use crate::tail::Lookup;

/// Bytes that a channel keeps. Only runs with unusually large records exceed it, because [`SPARED`] of them always stay.
const CACHE_MAX: usize = 8 * 1024 * 1024;
/// Runs and excerpts that a channel keeps.
const STRETCHES_MAX: usize = 64;
/// Bytes of an excerpt. All of them together leave half of the room for whole runs.
const EXCERPT: usize = CACHE_MAX / 2 / STRETCHES_MAX;
/// The latest runs stay whole: the one that is being delivered, and the one that was read ahead of it.
const SPARED: usize = 2;
/// The cache is kept for what is due within this many ms. A paced replay never pauses for so long.
const SOON: u64 = 2_000;

#[derive(Debug, Default)]
pub(super) struct Cache {
    /// The one that was used last is at the back.
    stretches: VecDeque<Stretch>,
    /// The record that was looked at last, from that message on. Finding a message in a record takes a walk over those before it.
    bookmark: Option<Current>,
}

/// A run or an excerpt.
#[derive(Debug, Default)]
struct Stretch {
    /// In the order of their numbers.
    records: Vec<ReadBack>,
    /// The memory that they keep.
    bytes: usize,
    /// The number behind the last delivery from it, if there was one.
    next: Option<u64>,
}

impl Stretch {
    /// Copy the messages from `first` on, as far as they fit into `most` bytes. Slices would keep all that was read with them.
    fn copy<'a>(records: impl Iterator<Item = &'a ReadBack>, first: u64, most: usize) -> Self {
        let mut copy = Self::default();
        for record in records.filter_map(|record| record.part(first, u64::MAX)) {
            let room = most.saturating_sub(copy.bytes + size_of::<ReadBack>());
            let (mut count, mut len) = (0, 0);
            for frame in nsq::message_frames(&record.frames).take(record.span.count as usize) {
                if len + frame.len() > room {
                    break;
                }
                (count, len) = (count + 1, len + frame.len());
            }

            if count > 0 {
                let frames = Bytes::copy_from_slice(&record.frames[..len]);
                copy.records.push(ReadBack { span: Span { count, ..record.span }, due: record.due, frames });
                copy.bytes += len + size_of::<ReadBack>();
            }
            if count < record.span.count {
                break;
            }
        }
        copy
    }

    /// What is likely to be wanted next. That is nothing if none of it was delivered yet.
    fn excerpt(&self) -> Self {
        let Some(next) = self.next else { return Self::default() };
        Self { next: self.next, ..Self::copy(self.records.iter(), next, EXCERPT) }
    }

    fn record_with(&self, sequence: u64) -> Option<&ReadBack> {
        let at = self.records.partition_point(|record| record.span.end() <= sequence);
        self.records.get(at).filter(|record| record.span.first <= sequence)
    }

    /// The number behind its last message.
    fn end(&self) -> u64 {
        self.records.last().map_or(0, |record| record.span.end())
    }
}

impl Cache {
    /// Keep the records of a run. They are slices of the `len` bytes that were read.
    pub(super) fn add(&mut self, records: Vec<ReadBack>, len: usize) {
        self.push(Stretch { bytes: len + size_of_val(records.as_slice()), records, next: None });
    }

    /// Keep a copy of the messages from `first` on.
    pub(super) fn add_copy<'a>(&mut self, records: impl Iterator<Item = &'a ReadBack>, first: u64) {
        self.push(Stretch::copy(records, first, usize::MAX));
    }

    fn push(&mut self, stretch: Stretch) {
        self.stretches.push_back(stretch);

        let mut bytes = self.bytes();
        let older = self.stretches.len().saturating_sub(SPARED);
        for stretch in self.stretches.iter_mut().take(older) {
            if bytes > CACHE_MAX && stretch.bytes > EXCERPT {
                bytes -= stretch.bytes;
                *stretch = stretch.excerpt();
                bytes += stretch.bytes;
            }
        }

        self.stretches.retain(|stretch| !stretch.records.is_empty());
        if self.stretches.len() > STRETCHES_MAX {
            self.stretches.pop_front();
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.stretches.iter().map(|stretch| stretch.bytes).sum()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.stretches.is_empty() && self.bookmark.is_none()
    }

    fn position(&self, sequence: u64) -> Option<usize> {
        self.stretches.iter().rposition(|stretch| stretch.record_with(sequence).is_some())
    }

    /// Where the run or excerpt with this message ends, if it is here.
    pub(super) fn end_of(&self, sequence: u64) -> Option<u64> {
        self.position(sequence).map(|at| self.stretches[at].end())
    }

    /// Improve on what the topic has `found` at `sequence`: a message that is here need not be read.
    pub(super) fn improve(&self, sequence: u64, found: Lookup) -> Lookup {
        let Lookup::Cold(_) = found else { return found };
        let record = self.stretches.iter().rev().find_map(|stretch| stretch.record_with(sequence));
        record.map_or(found, |record| Lookup::Cached(record.span, record.frames.clone()))
    }

    /// Note a delivery of the messages up to `next`. A run is dropped with its last message, unless the channel `is_ordered`:
    /// other keys may not have come as far.
    pub(super) fn delivered(&mut self, next: u64, is_ordered: bool) {
        let stretch = self.position(next.saturating_sub(1)).and_then(|at| self.stretches.remove(at));
        if let Some(stretch) = stretch.filter(|stretch| is_ordered || next < stretch.end()) {
            self.stretches.push_back(Stretch { next: Some(next), ..stretch });
        }
    }

    pub(super) fn set_bookmark(&mut self, record: Option<Current>) {
        self.bookmark = record;
    }

    /// The record with the bookmark from `sequence` on, if that message is in the rest of it.
    pub(super) fn behind_bookmark(&self, sequence: u64) -> Option<Current> {
        let rest = self.bookmark.as_ref().filter(|rest| (rest.next..rest.end).contains(&sequence))?;
        from(sequence, rest.next, rest.end, &rest.frames)
    }
}

impl Queue {
    /// Free the cache if no message waits that it could be of use for.
    pub(super) fn free_idle_cache(&mut self) {
        let waits = || {
            let is_offered = self.offers_for(NOBODY).next().is_some();
            !self.has_only_new() || self.blocked_by_key() > 0 || self.lacks_keys() || is_offered
        };
        if !self.cache.is_empty() && !waits() {
            self.cache = Cache::default();
        }
    }

    /// Whether a deferred message or a part of a replay is about to come. The take that gets it looks at the cache again.
    pub(super) fn is_due_soon(&self, now: u64) -> bool {
        self.next_due().is_some_and(|at| at <= now + SOON)
    }

    /// Keep what the cursor has read from `sequence` on. That message has to wait, and the cursor forgets what it has passed.
    pub(super) fn keep_read_ahead(&mut self, sequence: u64) {
        if self.cursor.record_with(sequence).is_some() && self.cache.end_of(sequence).is_none() {
            self.cache.add_copy(self.cursor.ahead(), sequence);
        }
    }
}
