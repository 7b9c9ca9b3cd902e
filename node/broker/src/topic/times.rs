//! Finds messages by the time at which they were published.
//!
//! As a rule stamps rise with the numbers, so a few looks are enough. They do not where a clock was set: so a search looks
//! at several places first, and then between those that differ.

use bruit_journal::{Run, ranges::RangeSet};
use bruit_wire::nsq;

use super::{Topic, browse::split};
use crate::log::tail::Tail;

/// Places of a topic at which a search looks first. It may miss that a clock was wrong for less than the time between two.
const PLACES: usize = 128;

impl Topic {
    /// The messages on disk whose stamps are before `time_ms`.
    pub(crate) async fn stamped_before(&self, time_ms: u64) -> RangeSet {
        let mut found = RangeSet::default();
        let mut last: Option<(Run, bool)> = None;
        for run in self.with_tail(|tail| tail.even_samples(PLACES)) {
            let is_before = self.stamp(&run).await < time_ms;
            if let Some((earlier, was_before)) = last {
                let mut change = run.span.first;
                if was_before != is_before {
                    let is_like_earlier = |stamp| (stamp < time_ms) == was_before;
                    let (low, high) = self.border(earlier, run, is_like_earlier).await;
                    self.add_before(&low, time_ms, &mut found).await;
                    change = low.span.first;
                    if is_before {
                        found.insert(high.span.first, run.span.first);
                    }
                }
                if was_before {
                    found.insert(earlier.span.first, change);
                }
            }
            last = Some((run, is_before));
        }
        if let Some((run, _)) = last {
            self.add_before(&run, time_ms, &mut found).await;
        }
        found
    }

    /// The number behind the messages on disk that came before `time_ms`, of those from `first` on.
    ///
    /// A stamp in the future is wrong: such a message came before the next one with another stamp.
    pub(crate) async fn came_before(&self, first: u64, time_ms: u64) -> u64 {
        let now = self.shared().clock.wall();
        let places = self.with_tail(|tail| tail.samples_from(first));
        let (Some(&begin), Some(&last)) = (places.first(), places.last()) else { return first };
        let (mut low, mut high, mut latest) = (begin, last, 0);
        for run in places {
            let stamp = self.stamp(&run).await;
            if (time_ms..=now).contains(&stamp) {
                high = run;
                break;
            }
            // A clock that was behind for a while says nothing about what came before.
            if (latest..time_ms).contains(&stamp) {
                (low, latest) = (run, stamp);
            }
        }
        if low.span.first < high.span.first {
            (low, _) = self.border(low, high, |stamp| stamp < time_ms).await;
        }
        let Ok(records) = self.read_run(&low).await else { return low.span.first.max(first) };
        let stamps = records.iter().flat_map(|(span, frames)| stamps(span.first, frames));
        end_of_old(low.span.first.max(first), stamps, time_ms, now)
    }

    /// The number of the first message that came after `time_ms`, or of the next one to come.
    pub(crate) async fn sequence_at(&self, time_ms: u64) -> u64 {
        self.came_before(0, time_ms.saturating_add(1)).await
    }

    /// Two neighbours between `low` and `high`, of which the first is like `low` and the other one is not.
    async fn border(&self, mut low: Run, mut high: Run, is_like_low: impl Fn(u64) -> bool) -> (Run, Run) {
        let (mut from, mut to) = (low.span.end(), high.span.first);
        while from < to {
            let middle = from + (to - from) / 2;
            let run = self.with_tail(|tail| tail.run_from(middle));
            let Some(run) = run.filter(|run| run.span.first < high.span.first) else {
                to = middle;
                continue;
            };
            if is_like_low(self.stamp(&run).await) {
                from = run.span.end();
                low = run;
            } else {
                to = middle.min(run.span.first);
                high = run;
            }
        }
        (low, high)
    }

    /// Add the messages of `run` whose stamps are before `time_ms`.
    async fn add_before(&self, run: &Run, time_ms: u64, found: &mut RangeSet) {
        // What cannot be read is left alone.
        for (span, frames) in self.read_run(run).await.unwrap_or_default() {
            let before = stamps(span.first, &frames).filter(|(_, stamp)| *stamp < time_ms);
            before.for_each(|(sequence, _)| found.insert(sequence, sequence + 1));
        }
    }

    /// When the first message of `run` was published, in ms since 1970. What cannot be read counts as far in the future.
    async fn stamp(&self, run: &Run) -> u64 {
        let Ok((number, published)) = self.store().published(run).await else { return u64::MAX };
        if number == run.span.first {
            return u64::try_from(published / 1_000_000).unwrap_or(u64::MAX);
        }

        let records = self.read_run(run).await.unwrap_or_default();
        let mut stamps = records.iter().flat_map(|(span, frames)| stamps(span.first, frames));
        stamps.next().map_or(u64::MAX, |(_, stamp)| stamp)
    }
}

impl Tail {
    /// What [`Topic::came_before`] answers, for a topic in memory.
    pub(crate) fn came_before(&self, first: u64, time_ms: u64, now: u64) -> u64 {
        let stamps = self.in_memory().flat_map(|(span, frames)| stamps(span.first, frames));
        end_of_old(first, stamps, time_ms, now)
    }
}

/// The number behind the last message from `first` on that came before `time_ms`.
fn end_of_old(first: u64, stamps: impl Iterator<Item = (u64, u64)>, time_ms: u64, now: u64) -> u64 {
    let mut end = first;
    for (sequence, stamp) in stamps.skip_while(|(sequence, _)| *sequence < first) {
        if stamp < time_ms {
            end = sequence + 1;
        } else if stamp <= now {
            break;
        }
    }
    end
}

/// The numbers and stamps, in ms since 1970, of the messages in `frames`.
fn stamps(first: u64, frames: &bytes::Bytes) -> impl Iterator<Item = (u64, u64)> + use<> {
    (first..).zip(split(frames)).map(|(sequence, frame)| {
        let message = nsq::MessageView::parse_frame(&frame);
        let stamp = message.and_then(|message| u64::try_from(message.timestamp / 1_000_000).ok());
        (sequence, stamp.unwrap_or(u64::MAX))
    })
}
