//! Messages that the journal has lost, and their return from another node. Pure.

use bruit_journal::{Run, Span, store::ReadBack};

use super::{DeferredRecord, Recent, Tail};

/// The messages of `run` that are missing from `records`, which were read back from it.
pub(crate) fn unread(run: &Run, records: &[ReadBack]) -> Vec<(u64, u64)> {
    let mut at = run.span.first;
    let mut missing = Vec::new();
    for record in records {
        if at < record.span.first {
            missing.push((at, record.span.first));
        }
        at = at.max(record.span.end());
    }
    if at < run.span.end() {
        missing.push((at, run.span.end()));
    }
    missing
}

impl Tail {
    /// Forget the messages of `run` that are missing from `records`, which were read back from it: they are
    /// damaged. Keep those that were moved or repaired meanwhile. Return whether any are lost.
    pub(crate) fn forget_unread(&mut self, run: &Run, records: &[ReadBack]) -> bool {
        let mut missing = unread(run, records);
        let is_there =
            |now: &Run| now.segment == run.segment && now.offset < run.offset.saturating_add(run.len);
        missing.retain(|(first, end)| {
            self.runs.at_or_after(*first).is_some_and(|now| now.span.first < *end && is_there(now))
        });
        for &(first, end) in &missing {
            self.runs.remove(first, end);
            self.lost.insert(first, end);
            self.damaged.insert(first, end);
        }
        !missing.is_empty()
    }

    /// Whether any of these messages was found damaged while the node runs.
    pub(crate) fn is_damaged(&self, span: Span) -> bool {
        self.damaged.within(span.first, span.end()).next().is_some()
    }

    /// Say that all numbers so far stand for messages that the journal has lost. Without channels, these wait for the first.
    pub(crate) fn lose_all(&mut self, has_channels: bool) {
        self.lost.insert(0, self.end);
        if !has_channels {
            self.mark = 0;
        }
    }

    /// Say that all messages below `end` are committed. The numbers up to there are left out.
    pub(crate) fn skip_to(&mut self, end: u64) {
        self.end = self.end.max(end);
    }

    /// Add messages that were lost, and that another node had. Cursors pass over them, as over others with a due time.
    /// Return whether the mark has passed them, so that each channel has to redeliver them; `None` if they were not lost.
    pub(crate) fn restore(&mut self, run: Run) -> Option<bool> {
        let Run { span, due, .. } = run;
        if !self.lost.contains(span.first) && !self.requested.contains(span.first) {
            return None;
        }
        self.lost.remove(span.first, span.end());
        self.requested.remove(span.first, span.end());
        self.runs.push(run);
        self.redeliveries += 1;
        let is_passed = span.first < self.mark;
        if self.is_damaged(span) {
            self.damaged.remove(span.first, span.end());
            // A cursor that found them in memory would deliver them a second time.
            let is_other =
                |recent: &Recent| recent.span.end() <= span.first || span.end() <= recent.span.first;
            self.recent.retain(is_other);
            self.unseen.retain(is_other);
            self.count_unseen();
        } else if !is_passed {
            self.deferred.push(DeferredRecord { span, due, frames: None });
            self.deferred_count += u64::from(span.count);
        }
        Some(is_passed)
    }
}
