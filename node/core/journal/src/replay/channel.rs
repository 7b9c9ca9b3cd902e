//! One channel while records are applied. Pure.
//!
//! Records say which messages are finished, not where the cursor stood. A running channel needs a cursor, so
//! [`ChannelReplay::state`] puts it behind the highest message that it must have passed:
//!
//! ```text
//!  finished   # # # . # # . . # . . . . # # . .
//!  skipped                              # #        finished, but not by the cursor
//!  holdings               h     h
//!  becomes          H     H H   H |cursor          H: held, to be delivered again
//! ```

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::push_held;
use crate::{
    checkpoint::{ChannelState, HeldRange},
    index::RunList,
    known_replays::KnownReplays,
    ranges::{RangeMap, RangeSet},
    record::{Held, Redelivery},
};

/// Ranges of finished messages that a channel remembers at least. Forgotten ones may be delivered again.
const ENDED_MIN: usize = 4096;
/// The cursor of a channel that gets only redeliveries, such as one of dead letters.
const PAST_EVERYTHING: u64 = u64::MAX;

/// Small copies of other nodes' topics are kept serialised, but only in memory.
#[derive(Debug, Default, Clone, Serialize, Deserialize)]
pub(crate) struct ChannelReplay {
    pub(crate) paused: bool,
    /// What the channel does not owe. For a channel that gets only redeliveries, that is all that it does not hold.
    pub(crate) finished: RangeSet,
    /// Finished messages that the cursor may not have reached: emptied, or delivered when due.
    skipped: RangeSet,
    /// Only for a channel that gets only redeliveries: what it has really had and finished.
    ended: RangeSet,
    /// How many ranges of those it remembers. This grows with the most that it has held: all of them may be finished during a
    /// failover, and the owner has to be told of each.
    ended_max: usize,
    /// Unfinished messages of which a record has said more. None of them is in `finished`.
    holdings: RangeMap<Holding>,
    /// Messages that had reached the channel when the topic's mark was at `counted_to`.
    message_count: u64,
    counted_to: u64,
    pub(crate) known_replays: KnownReplays,
}

/// What is known of an unfinished message. [`HeldRange`] says what these mean.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Holding {
    pub(super) due: u64,
    pub(super) attempts: u16,
    pub(super) length: u32,
}

/// Forget what a checkpoint calls finished from the topic's `mark` on.
///
/// Version 0.4.0 let cursors pass the mark of a paused topic, also over messages that nobody got. Those cannot be told from
/// the ones that a consumer has finished, so all of them are delivered after the pause.
pub(super) fn cut_at_mark(state: &mut ChannelState, mark: u64) {
    if state.next != PAST_EVERYTHING {
        state.next = state.next.min(mark);
        state.finished.retain_mut(|(first, end)| {
            *end = mark.min(*end);
            first < end
        });
    }
}

impl ChannelReplay {
    /// A channel as a checkpoint has it, with its name. `mark` is that of its topic.
    pub(super) fn new(state: ChannelState, mark: u64) -> (String, Box<Self>) {
        let follows = state.next != PAST_EVERYTHING;
        let mut channel = Self {
            paused: state.paused,
            message_count: state.message_count,
            counted_to: if follows { mark } else { PAST_EVERYTHING },
            ..Self::default()
        };

        // Below the cursor, a checkpoint lists what is not finished. Above it, it lists what is.
        channel.finish(0..state.next);
        for HeldRange { first, count, due, attempts, length } in state.held {
            channel.hold(first..first.saturating_add(count), Holding { due, attempts, length });
        }
        for (first, end) in state.finished {
            channel.finished.insert(first, end);
            let beside = if follows { &mut channel.skipped } else { &mut channel.ended };
            beside.insert(first, end);
        }
        channel.ended_max = channel.ended.entries() + channel.holdings.entries();
        (state.name, Box::new(channel))
    }

    /// A new channel that gets the messages from `first` on, if it `follows` its topic.
    pub(super) fn created(first: u64, follows: bool) -> Self {
        let start = if follows { first } else { PAST_EVERYTHING };
        let mut channel = Self { counted_to: start, ..Self::default() };
        channel.finish(0..start);
        channel
    }

    /// Whether the channel receives what is published, and not only redeliveries.
    pub(crate) fn follows(&self) -> bool {
        self.finished.end() != PAST_EVERYTHING
    }

    pub(super) fn finish(&mut self, numbers: Range<u64>) {
        self.finished.insert(numbers.start, numbers.end);
        self.holdings.remove(numbers.start, numbers.end);
    }

    /// Finish messages that the channel has had.
    pub(super) fn finish_delivered(&mut self, ranges: impl Iterator<Item = Range<u64>>) {
        for numbers in ranges {
            self.finish(numbers.clone());
            if !self.follows() {
                self.ended_max = self.ended_max.max(ENDED_MIN + 2 * self.holdings.entries());
                self.ended.insert(numbers.start, numbers.end);
            }
        }
        self.ended.shrink(self.ended_max);
    }

    /// Finish messages that were dropped before the channel saw them.
    pub(super) fn skip(&mut self, numbers: Range<u64>) {
        self.skipped.insert(numbers.start, numbers.end);
        self.finish(numbers);
    }

    /// Note a message's attempts and due time, unless it is finished by now.
    pub(super) fn requeue(&mut self, Held { sequence, due, attempts, length }: Held) {
        if !self.finished.contains(sequence) {
            self.holdings.set(sequence, sequence.saturating_add(1), Holding { due, attempts, length });
        }
    }

    /// Make messages unfinished again.
    pub(super) fn redeliver(&mut self, Redelivery { span, due }: Redelivery) {
        if !self.follows() {
            // Those that it holds already were counted when they came.
            let held = self.finished.gaps(span.first, span.end());
            let held: u64 = held.map(|(first, end)| end - first).sum();
            self.message_count += u64::from(span.count).saturating_sub(held);
        }
        self.ended.remove(span.first, span.end());
        self.hold(span.first..span.end(), Holding { due, attempts: 0, length: 0 });
    }

    pub(super) fn hold(&mut self, numbers: Range<u64>, holding: Holding) {
        self.finished.remove(numbers.start, numbers.end);
        self.holdings.set(numbers.start, numbers.end, holding);
    }

    pub(super) const fn skipped(&self) -> &RangeSet {
        &self.skipped
    }

    /// Have every finished number count for the cursor. What lies below it unfinished is then held.
    pub(super) fn forget_skipped(&mut self) {
        self.skipped = RangeSet::default();
    }

    /// The state from which a running channel goes on. `runs` and `mark` are those of its topic.
    pub(super) fn state(self, name: String, runs: &RunList, mark: u64) -> ChannelState {
        // Records may speak of messages beyond the mark: see `cut_at_mark`. The cursor meets them again when the mark moves.
        let next = if self.follows() { self.cursor(runs).min(mark) } else { PAST_EVERYTHING };
        let mut held = Vec::new();
        for run in runs.iter().take_while(|run| run.span.first < mark) {
            // Only a record proves an attempt: a message below the cursor may have been overtaken, as under `priority`.
            let unless_known = Holding { due: run.due, attempts: 0, length: 0 };
            let end = run.span.end().min(if run.due == 0 { next } else { mark });
            for (first, end) in self.finished.gaps(run.span.first, end) {
                for (first, end, known) in self.holdings.each_part(first, end) {
                    let Holding { due, attempts, length } = known.unwrap_or(unless_known);
                    push_held(&mut held, HeldRange { first, count: end - first, due, attempts, length });
                }
            }
        }
        debug_assert!(
            held.is_sorted_by(|one, next| one.first + one.count <= next.first),
            "runs overlap: {held:?}"
        );
        debug_assert!(
            runs.between(next, mark).filter(|run| run.due == 0).map(|run| run.part(next, mark).span).all(
                |span| {
                    self.finished
                        .within(span.first, span.end())
                        .all(|(first, end)| self.skipped.covers(first, end))
                }
            ),
            "the cursor {next} of channel {name} would deliver finished messages"
        );

        let message_count = self.message_count(runs, mark);
        ChannelState { name, next, paused: self.paused, held, finished: Vec::new(), message_count }
    }

    /// The number behind the last message that the cursor must have passed.
    fn cursor(&self, runs: &RunList) -> u64 {
        // Whatever is finished or requeued was delivered. But not by the cursor, if it was deferred, or dropped before the
        // cursor reached it.
        let deferred = runs.iter().filter(|run| run.due > 0).map(|run| run.span.first..run.span.end());
        let bypassed = RangeSet::from_iter(deferred.chain(self.skipped.ranges()));
        let delivered = self.finished.iter().chain(self.holdings.iter());

        // A message that is no longer here may have been either. So only the others prove that those before them were delivered.
        let (mut proven, mut possible) = (0, 0);
        for (first, end) in delivered.flat_map(|(first, end)| bypassed.gaps(first, end)) {
            possible = possible.max(end);
            if let Some(run) = runs.between(first, end).last() {
                proven = proven.max(run.span.end().min(end));
            }
        }
        let mut in_doubt = runs
            .between(proven, possible)
            .flat_map(|run| bypassed.gaps(run.span.first.max(proven), run.span.end()));
        in_doubt.next().map_or(possible, |(first, _)| first.min(possible))
    }

    /// Messages that have reached the channel when the topic's mark is at `mark`.
    pub(crate) fn message_count(&self, runs: &RunList, mark: u64) -> u64 {
        let since = mark.saturating_sub(self.counted_to).saturating_sub(runs.left_out(self.counted_to, mark));
        self.message_count.saturating_add(since)
    }

    /// The redeliveries that the channel has finished, if it gets nothing else. The latest ones, if they are many.
    pub(crate) const fn ended(&self) -> &RangeSet {
        &self.ended
    }

    /// The unfinished messages whose due time and attempts are known.
    pub(crate) fn known(&self) -> impl Iterator<Item = HeldRange> + '_ {
        self.holdings.ranges().zip(self.holdings.values()).map(
            |(numbers, Holding { due, attempts, length })| HeldRange {
                first: numbers.start,
                count: numbers.end - numbers.start,
                due,
                attempts,
                length,
            },
        )
    }

    /// The number of [those](Self::known) ranges.
    pub(crate) fn held_entries(&self) -> usize {
        self.holdings.entries()
    }

    /// Roughly how many ranges the channel consists of.
    pub(super) fn entries(&self) -> usize {
        self.finished.entries() + self.holdings.entries() + self.ended.entries()
    }
}
