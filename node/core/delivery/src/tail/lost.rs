//! Messages that the journal has lost, and their return from another node. Pure.

use std::ops::Range;

use bruit_journal::{Run, Span, ranges::RangeSet, store::ReadBack};

use super::{Cached, DeferredRecord, Tail};

/// Where messages that have come back lie.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Returned {
    /// Below the mark: each channel has to redeliver them.
    Shown,
    /// Above it: the channels get them when it advances.
    Hidden,
    /// They were neither lost nor requested, and are ignored.
    Unwanted,
}

/// The messages of `run` that are missing from `records`, which were read back from it and perhaps its neighbours.
pub fn unread(run: &Run, records: &[ReadBack]) -> Vec<Range<u64>> {
    let mut at = run.span.first;
    let mut missing = Vec::new();
    let later = &records[records.partition_point(|record| record.span.end() <= at)..];
    for record in later.iter().take_while(|record| record.span.first < run.span.end()) {
        if at < record.span.first {
            missing.push(at..record.span.first);
        }
        at = at.max(record.span.end());
    }
    if at < run.span.end() {
        missing.push(at..run.span.end());
    }
    missing
}

impl Tail {
    /// The messages of `run` that are missing from `records`, which were read back from it: they are damaged. Those that were
    /// moved or repaired meanwhile are not.
    pub fn damaged_in(&self, run: &Run, records: &[ReadBack]) -> Vec<Range<u64>> {
        let mut missing = unread(run, records);
        let is_there =
            |now: &Run| now.segment == run.segment && now.offset < run.offset.saturating_add(run.len);
        missing.retain(|range| {
            self.runs.at_or_after(range.start).is_some_and(|now| now.span.first < range.end && is_there(now))
        });
        missing
    }

    /// Forget [those](Self::damaged_in) messages. Return whether any are lost.
    pub fn forget_unread(&mut self, run: &Run, records: &[ReadBack]) -> bool {
        let missing = self.damaged_in(run, records);
        for &Range { start, end } in &missing {
            self.runs.remove(start, end);
            self.lost.insert(start, end);
            self.damaged.insert(start, end);
        }
        !missing.is_empty()
    }

    /// Whether any of these messages was found damaged while the node runs.
    pub fn is_damaged(&self, span: Span) -> bool {
        self.damaged.within(span.first, span.end()).next().is_some()
    }

    /// Say that the numbers from `first` on stand for messages that the journal has lost. Without channels, these wait for the
    /// first one.
    pub fn lose_from(&mut self, first: u64, has_channels: bool) {
        self.lost.insert(first, self.end);
        if !has_channels {
            self.mark = self.mark.min(first);
        }
    }

    /// The first lost number that no message follows. Those behind it need not all be lost: a replica may have finished some.
    pub fn first_lost_at_end(&self) -> Option<u64> {
        let behind_messages = self.existing(0..self.end).last().map_or(0, |range| range.end);
        self.lost.within(behind_messages, u64::MAX).next().map(|(first, _)| first)
    }

    /// The first number from `first` on whose message is here or may come back; `u64::MAX` if there is none.
    pub fn first_obtainable(&self, first: u64) -> u64 {
        let stored = self.run_from(first).map(|run| run.span.first.max(first));
        let lost = self.lost.within(first, u64::MAX).next().map(|(first, _)| first);
        stored.into_iter().chain(lost).min().unwrap_or(u64::MAX)
    }

    /// Say that all messages below `end` are committed. The numbers up to there are left out.
    pub fn skip_to(&mut self, end: u64) {
        self.end = self.end.max(end);
    }

    /// The messages of `span` that are lost, or have been asked for.
    pub fn wanted_back(&self, span: Span) -> RangeSet {
        let (first, end) = (span.first, span.end());
        self.lost.within(first, end).chain(self.requested.within(first, end)).collect()
    }

    /// Add messages that were lost, and that another node had. Cursors pass over them, as over others with a due time.
    pub fn restore(&mut self, run: Run) -> Returned {
        let Run { span, due, .. } = run;
        if !self.lost.contains(span.first) && !self.requested.contains(span.first) {
            return Returned::Unwanted;
        }
        self.lost.remove(span.first, span.end());
        self.requested.remove(span.first, span.end());
        self.runs.push(run);
        self.redeliveries += 1;

        let is_shown = span.first < self.mark;
        if self.is_damaged(span) {
            self.damaged.remove(span.first, span.end());
            // A cursor that found them in memory would deliver them a second time.
            let is_other =
                |record: &Cached| record.span.end() <= span.first || span.end() <= record.span.first;
            self.shown_records.retain(is_other);
            self.hidden_records.retain(is_other);
            self.recount_hidden();
        } else if !is_shown {
            self.deferred.push(DeferredRecord { span, due, frames: None });
            self.hidden.deferred += u64::from(span.count);
        }
        if is_shown { Returned::Shown } else { Returned::Hidden }
    }
}
