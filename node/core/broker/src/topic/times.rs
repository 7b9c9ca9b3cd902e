//! Finds messages by the time at which they were published.
//!
//! Each message is stamped by the wall clock. As a rule stamps rise with the numbers, but not where that clock was set. Then
//! "before a time" has two meanings, and each has its search. Say that it is now 100, and the time in question is 50:
//!
//! ```text
//! number            1    2    3    4    5    6    7
//! stamp            10   20  900   30   60   15   70      the clock was ahead at 3, and behind at 6
//! stamped_before    #    #         #         #           a set: {1, 2, 4, 6}
//! came_before       #    #    #    #                     a place: 5
//! ```
//!
//! [`Positions::stamped_before`](crate::Positions::stamped_before) takes each stamp at its word. It is for users, who select messages by the times that they see.
//!
//! [`Positions::came_before`](crate::Positions::came_before) trusts the order of the log above the stamps. It is for whatever cuts the log in two, such as expiry.
//! 3 came before 4, so it is old, and must not stay until 900. 6 came after 5, so it is young, and must not be dropped.
//!
//! Neither reads the whole topic. Both look at the first stamp of some runs, and bisect between two that lie on different sides
//! of the time. So they may miss that a clock was wrong between two looks.

use bruit_delivery::tail::Tail;
use bruit_journal::{Run, ranges::RangeSet};
use bruit_wire::nsq;

use super::browse::split;
use crate::topic::parts::Positions;

/// At how many places of a topic [`Positions::stamped_before`](crate::Positions::stamped_before) looks first.
const PLACES: usize = 128;
/// The stamp of what cannot be read. It lies in the future, so it makes no message old.
const UNREADABLE: u64 = u64::MAX;

/// A run at which a search has looked.
#[derive(Clone, Copy)]
struct Look {
    run: Run,
    /// Whether its first stamp is before the time in question.
    is_before: bool,
}

impl Positions<'_> {
    /// The messages on disk whose stamps are before `time_ms`.
    pub(crate) async fn stamped_before(&self, time_ms: u64) -> RangeSet {
        let mut found = RangeSet::default();
        let mut previous = None;
        for run in self.topic.with_tail(|tail| tail.even_samples(PLACES)) {
            let look = Look { run, is_before: self.stamp(&run).await < time_ms };
            if let Some(earlier) = previous {
                self.add_between(earlier, look, time_ms, &mut found).await;
            }
            previous = Some(look);
        }

        // No later look says how the last run ends.
        if let Some(last) = previous {
            self.add_before(&last.run, time_ms, &mut found).await;
        }
        found
    }

    /// Add the messages whose stamps are before `time_ms`, from the run of one look up to that of the next.
    async fn add_between(&self, earlier: Look, later: Look, time_ms: u64, found: &mut RangeSet) {
        let (first, end) = (earlier.run.span.first, later.run.span.first);
        debug_assert!(first <= end, "looks follow the order of the log");
        if earlier.is_before == later.is_before {
            if earlier.is_before {
                found.insert(first, end);
            }
            return;
        }

        // The stamps cross the time inside `low` or right behind it, so only that run is read message by message.
        let is_like_earlier = |stamp| (stamp < time_ms) == earlier.is_before;
        let (low, high) = self.border(earlier.run, later.run, is_like_earlier).await;
        self.add_before(&low, time_ms, found).await;
        if earlier.is_before {
            found.insert(first, low.span.first);
        } else {
            found.insert(high.span.first, end);
        }
    }

    /// The number behind the messages on disk that came before `time_ms`, of those from `first` on.
    ///
    /// A stamp in the future is wrong: such a message came before the next one with another stamp.
    #[bruit_env::compiled_once]
    pub(crate) async fn came_before(&self, first: u64, time_ms: u64) -> u64 {
        let now = self.topic.shared().clock.wall();
        // Mostly the answer is close to `first`, so the looks are densest there.
        let places = self.topic.with_tail(|tail| tail.samples_from(first));
        let Some((mut low, mut high)) = places.first().copied().zip(places.last().copied()) else {
            return first;
        };

        // Narrow the search to the last look that is old and the first that is young.
        let mut latest = 0;
        for run in places {
            let stamp = self.stamp(&run).await;
            if (time_ms..=now).contains(&stamp) {
                if run == low && first <= run.span.first && latest == 0 {
                    // The very first message is young.
                    return run.span.first;
                }
                high = run;
                break;
            }
            // A clock that was behind for a while says nothing about what came before.
            if (latest..time_ms).contains(&stamp) {
                low = run;
                latest = stamp;
            }
        }
        if low.span.first < high.span.first {
            (low, _) = self.border(low, high, |stamp| stamp < time_ms).await;
        }

        self.end_of_old_in(&low, low.span.first.max(first), time_ms, now).await
    }

    /// Where the old messages from `first` on end, which is in `run`. What cannot be read does not count as old.
    async fn end_of_old_in(&self, run: &Run, first: u64, time_ms: u64, now: u64) -> u64 {
        let shared = self.topic.shared();
        let mut known = shared.stamp_cache.lock().take(run);
        if let Some(rest) = known.rest_of(run)
            && let Ok(records) = self.topic.messages().read_run(&rest).await
        {
            known.complete(run, records.iter().flat_map(|(span, frames)| stamps(span.first, frames)));
        }

        let end = end_of_old(first, known.groups.iter().copied(), time_ms, now);
        shared.stamp_cache.lock().put(known, shared.clock.now());
        end
    }

    /// The number of the first message that came after `time_ms`, or of the next one to come.
    pub(crate) async fn sequence_at(&self, time_ms: u64) -> u64 {
        self.came_before(0, time_ms.saturating_add(1)).await
    }

    /// Two neighbours between `low` and `high`, of which the first is like `low` and the other one is not.
    async fn border(&self, mut low: Run, mut high: Run, is_like_low: impl Fn(u64) -> bool) -> (Run, Run) {
        // The numbers at which a run between the two may still be found.
        let (mut from, mut to) = (low.span.end(), high.span.first);
        while from < to {
            let middle = from + (to - from) / 2;
            let run = self.topic.with_tail(|tail| tail.run_from(middle));
            let Some(run) = run.filter(|run| run.span.first < high.span.first) else {
                // Numbers have gaps, and the upper half is one.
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
        for (span, frames) in self.topic.messages().read_run(run).await.unwrap_or_default() {
            let before = stamps(span.first, &frames).filter(|(_, stamp)| *stamp < time_ms);
            before.for_each(|(sequence, _)| found.insert(sequence, sequence + 1));
        }
    }

    /// When the first message of `run` was published, in ms since 1970.
    #[bruit_env::compiled_once]
    async fn stamp(&self, run: &Run) -> u64 {
        let Ok((number, published)) = self.topic.store().published(run).await else { return UNREADABLE };
        if number == run.span.first {
            return u64::try_from(published / 1_000_000).unwrap_or(UNREADABLE);
        }

        // The record begins with messages that do not belong to the run.
        let records = self.topic.messages().read_run(run).await.unwrap_or_default();
        let mut stamps = records.iter().flat_map(|(span, frames)| stamps(span.first, frames));
        stamps.next().map_or(UNREADABLE, |(_, stamp)| stamp)
    }
}

/// What [`Positions::came_before`](crate::Positions::came_before) answers, for a topic in memory.
pub(crate) fn came_before_in_memory(tail: &Tail, first: u64, time_ms: u64, now: u64) -> u64 {
    let stamps = tail.in_memory().flat_map(|(span, frames)| stamps(span.first, frames));
    end_of_old(first, stamps, time_ms, now)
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
        // A stamp in the future decides nothing: the next believable one does.
    }
    end
}

/// The numbers and stamps, in ms since 1970, of the messages in `frames`.
fn stamps(first: u64, frames: &bytes::Bytes) -> impl Iterator<Item = (u64, u64)> + use<> {
    (first..).zip(split(frames)).map(|(sequence, frame)| {
        let message = nsq::MessageView::parse_frame(&frame);
        let stamp = message.and_then(|message| u64::try_from(message.timestamp / 1_000_000).ok());
        (sequence, stamp.unwrap_or(UNREADABLE))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_order_of_the_log_counts_for_more_than_a_wrong_stamp() {
        let end = |first, stamps: &[u64]| end_of_old(first, (1..).zip(stamps.iter().copied()), 50, 100);
        let example = [10, 20, 900, 30, 60, 15, 70];
        assert_eq!(end(1, &example), 5);
        assert_eq!(end(6, &example), 7, "without 5, nothing says that 6 is young");
        assert_eq!(end(1, &[10, 900, 60]), 2, "nothing says that 2 is old");
    }
}
