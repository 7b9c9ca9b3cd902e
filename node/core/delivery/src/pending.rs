//! What the next commit must write for a channel. Pure.

use bruit_journal::{Held, Redelivery, Span, known_replays::is_marker, ranges::RangeSet};

/// What the next commit must write for a channel, in this order: of the records about a message the last one counts.
#[derive(Debug, Default)]
pub struct Pending {
    /// Messages that the channel has to redeliver.
    pub redeliveries: Vec<Redelivery>,
    pub finished: Vec<Span>,
    /// Requeued and deferred messages.
    pub held: Vec<Held>,
}

impl Pending {
    /// Whether there is nothing to write.
    pub const fn is_empty(&self) -> bool {
        self.redeliveries.is_empty() && self.finished.is_empty() && self.held.is_empty()
    }

    pub fn finish(&mut self, first: u64, count: u64) {
        for span in Span::over(first, first + count) {
            match self.finished.last_mut() {
                Some(last) if last.end() == span.first && last.count.checked_add(span.count).is_some() => {
                    last.count += span.count
                }
                _ => self.finished.push(span),
            }
        }
    }

    /// Add ranges that the channel has to redeliver, each with its due time. What became of these messages before is void.
    pub fn redeliver(&mut self, ranges: &[(u64, u64, u64)]) {
        self.forget(&ranges.iter().map(|&(first, end, _)| (first, end)).collect());
        for &(first, end, due) in ranges {
            self.redeliveries.extend(Span::over(first, end).map(|span| Redelivery { span, due }));
        }
    }

    /// Add what came later.
    pub fn append(&mut self, mut later: Self) {
        self.forget(
            &later
                .redeliveries
                .iter()
                .map(|redelivery| (redelivery.span.first, redelivery.span.end()))
                .collect(),
        );
        self.redeliveries.append(&mut later.redeliveries);
        self.finished.append(&mut later.finished);
        self.held.append(&mut later.held);
    }

    fn forget(&mut self, ranges: &RangeSet) {
        for span in std::mem::take(&mut self.finished) {
            for (first, end) in ranges.missing(span.first, span.end()) {
                self.finish(first, end - first);
            }
        }
        self.held.retain(|held| !ranges.contains(held.sequence));
    }

    /// Forget redeliveries below `end`, which the channel has dropped.
    pub(crate) fn forget_redeliveries(&mut self, end: u64) {
        self.keep_redeliveries(&RangeSet::from_iter([(end, u64::MAX)]));
    }

    /// Forget all redeliveries but those in `ranges`. The channel has still heard of their replays.
    pub(crate) fn keep_redeliveries(&mut self, ranges: &RangeSet) {
        for entry @ Redelivery { span, due } in std::mem::take(&mut self.redeliveries) {
            self.redeliveries.extend(Some(entry).filter(is_marker));
            let kept = ranges.within(span.first, span.end());
            self.redeliveries.extend(
                kept.flat_map(|(first, end)| Span::over(first, end)).map(|span| Redelivery { span, due }),
            );
        }
    }
}
