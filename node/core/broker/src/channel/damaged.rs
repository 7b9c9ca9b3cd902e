//! Keeps damaged messages finished for the channels that are done with them.
//!
//! A cursor passes over a message without a body, so afterwards it does not tell whether that was finished. Checkpoints and
//! replicas are told that all such messages are unfinished, except for those that are noted here.

use std::ops::Range;

use bruit_journal::{Span, ranges::RangeSet};

use super::Channel;

/// What a channel knows of the damaged messages of its topic. Pure.
#[derive(Debug, Default)]
pub(super) struct Damaged {
    /// Those that it has finished, or that lie before its beginning.
    finished: RangeSet,
    /// Those that a consumer may still finish, because it has got them before the damage or from memory.
    unfinished: RangeSet,
}

impl Damaged {
    /// The numbers among `lost` ones that the channel may still be owed.
    pub(super) fn owed(&self, lost: &RangeSet) -> RangeSet {
        lost.difference(&self.finished)
    }

    /// Note what a consumer has finished.
    pub(super) fn finish(&mut self, ranges: impl Iterator<Item = Range<u64>>) {
        if !self.unfinished.is_empty() {
            self.finished.extend(ranges.flat_map(|it| self.unfinished.within(it.start, it.end)));
        }
    }

    /// Note that the channel is to deliver these messages, whatever it has done with them before.
    pub(super) fn reopen(&mut self, numbers: &RangeSet) {
        if !self.finished.is_empty() {
            self.finished = self.finished.difference(numbers);
        }
    }

    /// Forget messages that are back, and return the finished ones.
    pub(super) fn take(&mut self, span: Span) -> RangeSet {
        let finished = self.finished.within(span.first, span.end()).collect();
        self.finished.remove(span.first, span.end());
        self.unfinished.remove(span.first, span.end());
        finished
    }
}

impl Channel {
    /// Note that the bodies of `numbers` are damaged, and which of them the channel has `finished`.
    pub(crate) fn note_damaged(&self, numbers: &RangeSet, finished: &RangeSet) {
        // The copies of another node's topic have this in their records.
        if self.follows && !self.topic.is_replica() {
            let damaged = &mut self.state.lock().damaged;
            damaged.finished.extend(finished.iter());
            damaged.unfinished.extend(numbers.difference(finished).iter());
        }
    }

    /// Have the damaged messages among `numbers` delivered when they are back, although the channel was done with them.
    pub(crate) fn reopen_damaged(&self, numbers: &RangeSet) {
        self.state.lock().damaged.reopen(numbers);
    }
}
