//! Finishing and giving whole ranges of messages in one channel, wherever in it they are. Pure.

use std::{collections::BTreeMap, ops::Range};

use bruit_journal::{Run, Span, ranges::RangeSet};

use super::{Moment, Queue, source::from, turns::FRONT};
use crate::{
    dead_letters::Cause,
    tail::{Lookup, Tail},
};

/// The pace of a redelivery: the time now, and how many to deliver each second.
#[derive(Debug, Clone, Copy)]
pub struct Pace {
    /// Node time in ms.
    pub now: u64,
    /// The time now by the wall clock: see `QueuedAt`.
    pub since: u64,
    /// Messages to deliver at once, and the time between two such parts, ms.
    pub at_once: u64,
    pub step: u64,
}

impl Queue {
    /// Finish all messages in `ranges` that have reached the channel: in flight, requeued, deferred, awaiting redelivery, or waiting for
    /// their first delivery. With a `cause`, make dead letters of them. Return how many messages each client had in flight.
    ///
    /// Costs no more than the channel holds of them, however long the ranges are.
    pub fn finish_ranges(
        &mut self,
        ranges: &RangeSet,
        cause: Option<Cause>,
        tail: &Tail,
    ) -> BTreeMap<u64, u64> {
        let mut lost = BTreeMap::new();
        // Each batch of dead letters ends here, and must not cost an index of all retries and scheduled messages.
        if self.failed.has_all(ranges) {
            self.remove_failed(ranges, cause);
            self.free_idle_cache();
            return lost;
        }

        let held = Vec::from_iter(self.flight.window.within(ranges).map(|(it, slot)| (it, slot.client)));
        for (sequence, client) in held {
            if let Ok(slot) = self.flight.window.take(sequence, client) {
                *lost.entry(client).or_default() += 1;
                self.complete_range(sequence, sequence + 1, slot.attempts, cause);
            }
        }
        self.remove_requeued(ranges, cause);
        for (key, deferred) in self.deferred.take(ranges) {
            self.complete_range(key.sequence, key.sequence + 1, deferred.attempts, cause);
        }
        for (sequence, attempts) in self.take_parked(ranges) {
            self.complete_range(sequence, sequence + 1, attempts, cause);
        }
        for (first, end) in self.redeliveries.finish(ranges) {
            self.complete_range(first, end, 0, cause);
        }
        self.remove_failed(ranges, cause);
        for Range { start: first, end } in self.take_waiting(ranges, tail) {
            if cause.is_some() {
                self.complete_range(first, end, 0, cause);
            } else if self.storage.journalled {
                self.pending.finish(first, end - first);
            }
        }
        self.free_idle_cache();
        lost
    }

    pub(super) fn take_parked(&mut self, ranges: &RangeSet) -> Vec<(u64, u16)> {
        let taken = Vec::from_iter(self.parked_within(ranges));
        for (sequence, _) in &taken {
            self.parked.remove(sequence);
        }
        taken
    }

    fn remove_failed(&mut self, ranges: &RangeSet, cause: Option<Cause>) {
        for held in self.failed.take(ranges) {
            self.complete_range(held.first, held.first + held.count, held.attempts, cause);
        }
    }

    /// Finish messages that wait to be delivered again, or make dead letters of them. Return how many there were.
    pub(super) fn remove_requeued(&mut self, ranges: &RangeSet, cause: Option<Cause>) -> u64 {
        let taken = self.requeued.take(ranges);
        for held in &taken {
            self.complete_range(held.first, held.first + held.count, held.attempts, cause);
        }
        taken.iter().map(|held| held.count).sum()
    }

    /// Move the cursor behind the last range that it has still to reach, and return the messages in the ranges that it has
    /// passed. What waits before or between the ranges is put aside, for the cursor never goes back.
    pub(super) fn take_waiting(&mut self, ranges: &RangeSet, tail: &Tail) -> Vec<Range<u64>> {
        let parts = ranges.parts(self.cursor.next, tail.mark());
        // Deferred messages are finished ahead of the cursor. For their sake, a backlog would be put behind a replay.
        let is_ahead = |(first, end, finished): &&(u64, u64, Option<()>)| {
            finished.is_some() && !tail.waiting(*first..*end).is_empty()
        };
        let Some(to) = parts.iter().rev().find(is_ahead).map(|part| part.1) else { return Vec::new() };
        let (mut taken, mut aside) = (Vec::new(), Vec::new());
        for (first, end, finished) in parts.into_iter().filter(|part| part.0 < to) {
            for Range { start: first, end } in tail.waiting(first..end) {
                self.cursor.passed += end - first;
                match finished {
                    Some(()) => taken.push(first..end),
                    None if self.kept.is_some() => self.keep_aside(first, end, tail),
                    None => aside.push((first, end, 0)),
                }
            }
        }
        self.cursor.next = to;
        self.forget_records();
        aside.iter().for_each(|&(first, end, _)| self.redeliveries.add(first, end));
        if self.storage.journalled {
            self.pending.redeliver(&aside);
        }
        taken
    }

    /// Keep messages of a topic in memory that wait for the cursor, and have them delivered without it. They are in one
    /// record.
    fn keep_aside(&mut self, first: u64, end: u64, tail: &Tail) {
        self.requeued.put(FRONT, first, end - first, 0);
        let (Some(kept), Lookup::Cached(span, frames)) = (&mut self.kept, tail.message(first)) else {
            return;
        };
        if let Some(rest) = from(first, span.first, end, &frames) {
            let count = u32::try_from(end - first).unwrap_or(u32::MAX);
            kept.copy(Span { first, count }, &rest.frames);
        }
    }

    /// Finish messages that were delivered, requeued, deferred or awaiting redelivery, or make dead letters of them.
    pub(super) fn complete_range(&mut self, first: u64, end: u64, attempts: u16, cause: Option<Cause>) {
        self.release_keys(first, end);
        self.suspects.remove(first, end);
        if let Some(cause) = cause {
            self.failed.add(first, end, attempts, cause);
            return;
        }
        if let Some(kept) = &mut self.kept {
            (first..end).for_each(|sequence| kept.finish(sequence));
        }
        if self.storage.journalled {
            self.pending.finish(first, end - first);
        } else {
            self.redeliveries.forget(std::iter::once((first, end)));
        }
    }

    /// Count the messages in `ranges` that the channel is not done with.
    pub fn count(&self, ranges: &RangeSet, tail: &Tail) -> u64 {
        self.unfinished_within(ranges, tail).map(|range| range.end - range.start).sum()
    }

    /// The messages in `ranges` that the channel is not done with, unsorted.
    pub(crate) fn unfinished_within(
        &self,
        ranges: &RangeSet,
        tail: &Tail,
    ) -> impl Iterator<Item = Range<u64>> {
        let held = self.held_within(ranges).map(|held| held.first..held.first + held.count);
        let waiting = ranges.within(self.cursor.next, tail.mark());
        let waiting = waiting.flat_map(|(first, end)| tail.waiting(first..end));
        held.chain(waiting)
    }

    /// The messages in `ranges` that the channel is done with, and that the topic still has.
    pub fn redeliverable(&self, ranges: &RangeSet, tail: &Tail) -> Vec<Range<u64>> {
        let reached = self.cursor.next.min(tail.mark());
        let mut wanted: RangeSet = ranges.iter().map(|(first, end)| (first, end.min(reached))).collect();
        // Deferred and restored messages can be finished ahead of the cursor.
        wanted.extend(
            tail.deferred_in(reached..tail.mark())
                .flat_map(|run| ranges.within(run.span.first, run.span.end())),
        );
        self.not_held(&wanted).ranges().flat_map(|range| tail.existing(range)).collect()
    }

    fn not_held(&self, ranges: &RangeSet) -> RangeSet {
        let mut rest = ranges.clone();
        self.held_within(ranges).for_each(|held| rest.remove(held.first, held.first + held.count));
        rest
    }

    /// Deliver the messages of `run`, which the journal had lost: now, or `at` node time if they were deferred. The channel
    /// is done with those in `finished`.
    pub fn restore(&mut self, run: &Run, finished: &RangeSet, at: Option<u64>) {
        self.note_if_fetched(run.span, run.due);
        let all = u64::from(run.span.count);
        let left = self.take_restored((run.span.first, run.span.end()), run.due, finished, at);
        // What was lost counts neither as come nor as finished so far.
        if self.follows() {
            self.count_base = self.count_base.saturating_sub(all);
            self.done_count += all - left;
        } else {
            self.redeliveries.total += left;
        }
    }

    /// Deliver messages that were found damaged after they had reached the channel. Those that it still holds stay
    /// where they are, and can be read again.
    pub fn repair(&mut self, run: &Run, finished: &RangeSet, at: Option<u64>, tail: &Tail) {
        self.note_if_fetched(run.span, run.due);
        let dropped = self.not_held(&RangeSet::from_iter([(run.span.first, run.span.end())]));
        for range in dropped.iter() {
            self.take_restored(range, run.due, finished, at);
        }
        // The cursor passes over them from now on, even if it has read them before the damage.
        self.recount(tail);
    }

    /// Cease to count the messages that the journal has lost, as a delivery does when it comes to them. They are not finished,
    /// and may come back.
    pub fn pass_lost(&mut self, tail: &Tail) {
        self.redeliveries.finish(&tail.lost);
        self.requeued.take(&tail.lost);
        self.recount(tail);
    }

    /// Have the cursor go by the index again, after that has changed ahead of it.
    fn recount(&mut self, tail: &Tail) {
        self.forget_records();
        if self.follows() {
            self.cursor.passed = tail.shown().saturating_sub(tail.count(self.cursor.next..tail.mark()));
        }
    }

    /// Queue a range of messages that are back, except the `finished` ones. Return how many are queued.
    fn take_restored(
        &mut self,
        (first, end): (u64, u64),
        due: u64,
        finished: &RangeSet,
        at: Option<u64>,
    ) -> u64 {
        let mut redeliveries = Vec::new();
        for (first, end, is_finished) in finished.parts(first, end) {
            match at {
                // A channel of dead letters never had these. Replicas would take a record for the end of a dead letter.
                _ if is_finished.is_some() && !self.follows() => {}
                _ if is_finished.is_some() => self.complete_range(first, end, 0, None),
                None => {
                    self.redeliveries.add(first, end);
                    redeliveries.push((first, end, 0));
                }
                Some(at) => {
                    self.defer_published(first, end, Moment { node: at, wall: due });
                    redeliveries.push((first, end, due));
                }
            }
        }
        if self.storage.journalled {
            self.pending.redeliver(&redeliveries);
        }
        redeliveries.iter().map(|(first, end, _)| end - first).sum()
    }

    /// Have messages delivered that the channel was done with, as if for the first time. `ranges` are what
    /// [`redeliverable`](Self::redeliverable) returned.
    pub fn redeliver(&mut self, ranges: &[Range<u64>], pace: Pace) {
        let mut parts = Vec::new();
        let (mut later, mut room) = (0, pace.at_once);
        for &Range { start: mut first, end } in ranges {
            while first < end {
                let to = end.min(first.saturating_add(room));
                parts.push((first, to, pace.since + later, (later > 0).then_some(pace.now + later)));
                room -= to - first;
                first = to;
                if room == 0 {
                    (later, room) = (later + pace.step, pace.at_once);
                }
            }
        }
        self.redeliver_at(&parts);
    }

    /// Redeliver ranges that each have a due time: by the wall clock, and in node time unless it has passed.
    pub fn redeliver_at(&mut self, parts: &[(u64, u64, u64, Option<u64>)]) {
        for &(first, end, due, at) in parts {
            self.redeliveries.total += end - first;
            self.redelivery_count += end - first;
            self.redeliveries.begin(first, end, due);
            match at {
                None => self.redeliveries.add(first, end),
                Some(at) => self.redeliveries.add_later(first, end, at, due),
            }
        }
        if self.storage.journalled {
            self.pending
                .redeliver(&parts.iter().map(|&(first, end, due, _)| (first, end, due)).collect::<Vec<_>>());
        }
    }
}
