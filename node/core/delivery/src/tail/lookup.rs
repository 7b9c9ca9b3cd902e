//! Finds a message of a topic, in memory if it is there, or else in the index. Pure.

use std::collections::VecDeque;

use bruit_journal::{Run, Span, store::ReadBack};
use bytes::Bytes;

use super::{Cached, Tail};

/// Bytes within which short runs, such as those of scheduled messages, count as one stretch.
const JOINED_MAX: u32 = 128 * 1024;

/// What a lookup finds at a sequence number.
#[derive(Debug)]
pub enum Lookup {
    /// The record with the message is in memory: its sequence numbers and all its frames.
    Cached(Span, Bytes),
    /// The message must be read from the journal.
    Cold(Run),
    /// There is nothing to deliver below this number, which is at most the mark.
    Skip(u64),
    /// There is no such message, or the cursor has reached the mark.
    End,
}

impl Cached {
    fn around(&self, sequence: u64) -> Lookup {
        let whole = ReadBack { span: self.span, due: self.due, frames: self.frames.clone() };
        let ReadBack { span, frames, .. } = self.pieces.narrow(whole, sequence);
        Lookup::Cached(span, frames)
    }
}

impl Tail {
    /// What a channel's cursor finds at `sequence`. It skips deferred messages, which are delivered when they are due.
    pub(crate) fn at_cursor(&self, sequence: u64) -> Lookup {
        self.below_mark(sequence, |due| due > 0)
    }

    /// What a redelivery finds at `sequence`. It has a due time of its own, so it skips no message.
    pub(crate) fn at_redelivery(&self, sequence: u64) -> Lookup {
        match self.below_mark(sequence, |_| false) {
            Lookup::Cached(..) => self.message(sequence),
            other => other,
        }
    }

    /// `is_skipped` gets the due time of the message that is found.
    fn below_mark(&self, sequence: u64, is_skipped: impl Fn(u64) -> bool) -> Lookup {
        if sequence >= self.mark {
            return Lookup::End;
        }
        match self.shown_record_with(sequence) {
            Some(record) if is_skipped(record.due) => return Lookup::Skip(record.span.end().min(self.mark)),
            Some(record) => return Lookup::Cached(record.span, record.frames.clone()),
            None => {}
        }

        // In a gap, the next message may be on disk or only in memory.
        match self.runs.at_or_after(sequence) {
            Some(run) if sequence < run.span.first => {
                Lookup::Skip(run.span.first.min(self.next_in_memory(sequence)))
            }
            Some(run) if is_skipped(run.due) => Lookup::Skip(run.span.end().min(self.mark)),
            // A cursor trusts what it has read ahead, and what is beyond the mark may yet be emptied from the topic.
            Some(run) => Lookup::Cold(Run { span: run.part(0, self.mark).span, ..*run }),
            None => Lookup::Skip(self.next_in_memory(sequence)),
        }
    }

    /// Whether a message that no channel has seen is due only after the time `wall`.
    pub fn has_hidden_due_after(&self, wall: u64) -> bool {
        self.deferred.iter().any(|record| record.due > wall)
    }

    /// Find exactly the message `sequence`, deferred or not.
    pub fn message(&self, sequence: u64) -> Lookup {
        if let Some(record) = self.shown_record_with(sequence) {
            return record.around(sequence);
        }
        self.run_with(sequence).map_or(Lookup::End, |run| Lookup::Cold(*run))
    }

    /// Find the first record at or behind `sequence`, whether channels see it or not.
    pub fn browse(&self, sequence: u64) -> Lookup {
        let shown = first_from(&self.shown_records, sequence);
        let cached = shown.or_else(|| first_from(&self.hidden_records, sequence));
        let run = self.runs.at_or_after(sequence);

        // Memory is no shortcut if the disk has messages before that record.
        let is_first =
            |record: &&Cached| run.is_none_or(|run| record.span.first <= run.span.first.max(sequence));
        match (cached.filter(is_first), run) {
            (Some(record), _) => Lookup::Cached(record.span, record.frames.clone()),
            (None, Some(run)) => Lookup::Cold(*run),
            (None, None) => Lookup::End,
        }
    }

    /// Where a cursor at `from` stands after the next `count` messages.
    pub fn skip(&self, from: u64, mut count: u64) -> u64 {
        let mut at = from;
        while count > 0 {
            let end = match self.at_cursor(at) {
                Lookup::Cached(span, _) => span.end(),
                Lookup::Cold(run) => run.span.end(),
                Lookup::Skip(to) => {
                    at = to;
                    continue;
                }
                Lookup::End => break,
            };
            let passed = count.min(end.min(self.mark) - at);
            at += passed;
            count -= passed;
        }
        at
    }

    /// The records in memory, in order.
    pub fn in_memory(&self) -> impl Iterator<Item = (Span, &Bytes)> {
        self.shown_records.iter().chain(&self.hidden_records).map(|record| (record.span, &record.frames))
    }

    /// Up to `count` of the stretches that are read in one piece, from the last one that begins below `end` backwards.
    pub fn spans_below(&self, end: u64, count: usize) -> Vec<Span> {
        let mut below = self.runs.iter().rev().skip_while(|run| run.span.first >= end).peekable();
        let runs = std::iter::from_fn(|| {
            let last = below.next()?;
            let mut span = last.span;
            let is_near = |run: &Run| {
                let distance = last.end_offset().checked_sub(run.offset);
                run.segment == last.segment && distance.is_some_and(|bytes| bytes <= JOINED_MAX)
            };
            while let Some(run) = below.next_if(|run| run.span.end() == span.first && is_near(run)) {
                span = Span { first: run.span.first, count: span.count.saturating_add(run.span.count) };
            }
            Some(span)
        });
        let records = self.shown_records.iter().chain(&self.hidden_records).rev();
        let records = records.filter(|_| self.runs.is_empty()).map(|record| record.span);
        runs.chain(records).skip_while(|span| span.first >= end).take(count).collect()
    }

    /// How many of the `depth` messages that wait from `from` on are on disk only.
    pub fn on_disk(&self, depth: u64, from: u64) -> u64 {
        if depth == 0 || self.runs.is_empty() {
            return 0;
        }
        let newest_first = self.shown_records.iter().chain(&self.hidden_records).rev();
        let waiting =
            newest_first.take_while(|record| record.span.end() > from).filter(|record| record.due == 0);
        let in_memory = waiting.map(|record| record.span.end() - record.span.first.max(from));
        depth.saturating_sub(in_memory.sum())
    }

    fn shown_record_with(&self, sequence: u64) -> Option<&Cached> {
        // Nearly all lookups are for the newest record.
        let newest = self.shown_records.back().filter(|record| record.span.first <= sequence);
        let found = newest.or_else(|| first_from(&self.shown_records, sequence));
        found.filter(|record| record.span.first <= sequence && sequence < record.span.end())
    }

    /// The first number from `sequence` on that is in memory, or the mark.
    fn next_in_memory(&self, sequence: u64) -> u64 {
        let record = first_from(&self.shown_records, sequence);
        record.map_or(self.mark, |record| record.span.first.max(sequence)).min(self.mark)
    }
}

/// The record that holds `sequence`, or else the next one.
fn first_from(records: &VecDeque<Cached>, sequence: u64) -> Option<&Cached> {
    records.get(records.partition_point(|record| record.span.end() <= sequence))
}
