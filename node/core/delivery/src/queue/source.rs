//! Messages that are delivered in the order of their numbers: those at a channel's cursor, with what was read ahead of them,
//! or a range that the channel has to redeliver. Pure.

use std::collections::VecDeque;

use bruit_journal::{Run, store::ReadBack};
use bruit_wire::nsq;
use bytes::Bytes;

use crate::tail::{Lookup, Tail};

/// The next run is read back once fewer bytes than this are ready.
const AHEAD_LOW: usize = 512 * 1024;

#[derive(Debug, Default)]
pub struct Source {
    /// The next sequence number to deliver.
    pub next: u64,
    /// Where a redelivered range ends. `None` for the cursor, which ends at the fan-out mark.
    pub(super) end: Option<u64>,
    /// Messages that it has passed. For the cursor, the part of `Tail::shown` that is below it.
    pub(super) passed: u64,
    /// The undelivered rest of a record.
    current: Option<Current>,
    /// Records read back for the cursor. Ranges share the channel's cache, because one run may hold thousands of them.
    ahead: VecDeque<ReadBack>,
}

/// The undelivered rest of a record.
#[derive(Debug, Clone)]
pub(super) struct Current {
    pub(super) next: u64,
    pub(super) end: u64,
    pub(super) frames: Bytes,
}

/// What a source has next.
pub(super) enum Next {
    Record(Current),
    /// It has stepped over a gap: look again.
    Gap,
    /// The next messages must be read back from the journal.
    Cold(Run),
    End,
}

impl Source {
    pub(super) fn cursor(next: u64, passed: u64) -> Self {
        Self { next, passed, ..Self::default() }
    }

    pub(super) fn range(first: u64, end: u64) -> Self {
        Self { next: first, end: Some(end), ..Self::default() }
    }

    /// Move to `to`, over messages without a gap.
    pub(super) fn pass(&mut self, to: u64) {
        debug_assert!(self.end.is_none_or(|end| to <= end), "{to} is beyond the end of its range");
        self.passed += to - self.next;
        self.next = to;
    }

    /// Take the record at `next`, from there on. `look_up` finds a message that the source does not hold.
    pub(super) fn record(&mut self, tail: &Tail, look_up: impl FnOnce(u64) -> Lookup) -> Next {
        // Reads and the cleaner join neighbours, so one record may have messages from before and during a pause.
        let limit = self.end.unwrap_or(u64::MAX).min(tail.mark());
        if self.next >= limit {
            return Next::End;
        }
        if let Some(current) = self.current.take().filter(|current| current.next == self.next) {
            return Next::Record(current);
        }
        while self.ahead.front().is_some_and(|record| record.span.end() <= self.next) {
            self.ahead.pop_front();
        }
        if let Some(record) = self.ahead.front().filter(|record| record.span.first <= self.next) {
            let (first, end) = (record.span.first, record.span.end());
            let current = from(self.next, first, end, &record.frames);
            return self.within(current, end.min(limit));
        }
        match look_up(self.next) {
            Lookup::Cached(span, frames) => {
                self.within(from(self.next, span.first, span.end(), &frames), span.end().min(limit))
            }
            Lookup::Skip(to) => {
                assert!(to > self.next, "a source only moves forward");
                self.next = to;
                Next::Gap
            }
            Lookup::Cold(run) => {
                // What was read ahead is not what comes next.
                self.ahead.clear();
                Next::Cold(run)
            }
            Lookup::End => Next::End,
        }
    }

    /// Cut a record that reaches beyond `end`. Pass over it if its frames are malformed.
    fn within(&mut self, current: Option<Current>, end: u64) -> Next {
        let Some(mut current) = current else {
            self.pass(end);
            return Next::Gap;
        };
        if end < current.end {
            let len = nsq::messages_len(&current.frames, end.saturating_sub(current.next));
            current.frames.truncate(len.unwrap_or(usize::MAX));
            current.end = end;
        }
        Next::Record(current)
    }

    /// Keep the rest of a record for the next delivery.
    pub(super) fn put_back(&mut self, current: Current) {
        if current.next < current.end {
            self.current = Some(current);
        }
    }

    /// Add records read back from the journal.
    pub(super) fn loaded(&mut self, records: Vec<ReadBack>) {
        self.ahead.extend(records.into_iter().filter(|record| record.span.end() > self.next));
    }

    /// The run to read back for the cursor while consumers are busy with earlier messages: the first one only if `first` is set.
    pub(super) fn prefetch(&self, tail: &Tail, first: bool) -> Option<Run> {
        let next = match self.ahead.back() {
            Some(last) => {
                let bytes: usize = self.ahead.iter().map(|record| record.frames.len()).sum();
                (bytes < AHEAD_LOW).then(|| last.span.end())?
            }
            None if first && self.current.is_none() => self.next,
            None => return None,
        };
        match tail.at_cursor(next) {
            Lookup::Cold(run) => Some(run),
            _ => None,
        }
    }

    /// Records read back and not yet delivered.
    pub(super) fn ahead(&self) -> impl Iterator<Item = &ReadBack> {
        self.ahead.iter()
    }

    /// The one of them that has this message.
    pub(super) fn record_with(&self, sequence: u64) -> Option<&ReadBack> {
        let at = self.ahead.partition_point(|record| record.span.end() <= sequence);
        self.ahead.get(at).filter(|record| (record.span.first..record.span.end()).contains(&sequence))
    }

    pub(super) fn forget_records(&mut self) {
        self.current = None;
        self.ahead.clear();
    }
}

/// The frames of a record from `sequence` on, or `None` if they are malformed.
pub(super) fn from(sequence: u64, first: u64, end: u64, frames: &Bytes) -> Option<Current> {
    let frames = frames.slice(nsq::messages_len(frames, sequence.saturating_sub(first))?..);
    Some(Current { next: sequence, end, frames })
}
