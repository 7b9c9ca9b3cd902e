//! What a channel does with messages that somebody has picked: finish, skip or deliver them, or say where they are.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bruit_delivery::{
    dead_letters::{Cause, DeadLetters},
    key_cache::KeyReader,
    queue::{filter::Filter, in_order, ranges::Pace},
    queued_at::{GRAIN, QueuedAt},
};
use bruit_journal::{
    Run,
    ranges::{RangeMap, RangeSet},
};

use super::{Channel, ChannelCore, unfinished::Unfinished};

/// Messages that are redelivered at a high rate come in parts of about this size: new ones wait behind a part, and each takes an entry
/// in memory.
const PART: u64 = 500;
/// Longest time over which messages that are redelivered at a rate are spread, s. Each second of it takes an entry in memory.
const SPREAD_MAX: u64 = 604_800;
/// Ranges of dead letters among which their causes are looked for.
const DEATHS_SEEN: usize = 1024;

/// Whether redelivered messages wait for the time that they were published for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Schedules {
    Kept,
    /// They are dead letters, and so have been due, if only by a promotion.
    Over,
}

/// Which delayed messages a promotion takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Delays {
    All,
    Retries,
}

/// The messages that a channel has promoted.
pub(crate) struct Promoted {
    pub(crate) all: RangeSet,
    /// Those that were no retries.
    pub(crate) scheduled: RangeSet,
}

/// Why a message became a dead letter, and when, in ms since 1970.
type Death = (Cause, u64);

impl Channel {
    /// Finish all messages in `ranges` that have reached the channel, whoever has them, and return how many there were.
    /// A consumer that has one is refused when it answers. The journal is told with the next commit, as of any FIN.
    pub fn finish_ranges(self: &Arc<Self>, ranges: &RangeSet) -> u64 {
        self.remove_locked(&mut self.change(), ranges, None)
    }

    /// The dead letters in this channel that have died after `time_ms`, in milliseconds since 1970.
    pub fn died_after(&self, time_ms: u64) -> RangeSet {
        let state = self.state.lock();
        let is_later = |due: u64| QueuedAt::decode(due).death().is_some_and(|(_, at)| at > time_ms);
        let since = state.queue.since();
        since.iter().zip(since.values()).filter(|(_, due)| is_later(*due)).map(|(range, _)| range).collect()
    }

    pub(super) fn remove_locked(
        self: &Arc<Self>,
        state: &mut ChannelCore,
        ranges: &RangeSet,
        cause: Option<Cause>,
    ) -> u64 {
        let tail = self.tail.lock();
        let before = state.queue.unfinished(&tail);
        let lost = state.queue.finish_ranges(ranges, cause, &tail);
        let finished = before - state.queue.unfinished(&tail);
        state.queue.done_count += finished;
        drop(tail);
        for client in state.waiters.all() {
            client.lost(lost.get(&client.id).copied().unwrap_or_default());
        }
        self.dispatch_pending(state);
        self.schedule(state);
        finished
    }

    /// Drop those messages in `ranges` that no consumer has, and return how many there were. With `dry`, only count them.
    pub(crate) fn skip(self: &Arc<Self>, mut ranges: RangeSet, dry: bool) -> u64 {
        let mut state = self.change();
        let ChannelCore { queue, .. } = &mut *state;
        let in_flight = Vec::from_iter(queue.flight.window.within(&ranges).map(|(sequence, _)| sequence));
        in_flight.into_iter().for_each(|sequence| ranges.remove(sequence, sequence + 1));
        let tail = self.tail.lock();
        let count = queue.count(&ranges, &tail);
        if !dry {
            queue.finish_ranges(&ranges, None, &tail);
            queue.done_count += count;
        }
        drop(tail);
        self.count_gap(&mut state, if dry { 0 } else { count }, "they were skipped");
        self.dispatch_pending(&mut state);
        self.schedule(&mut state);
        count
    }

    /// Make the delayed messages in `ranges` due now, and return them. With `dry`, only find them.
    pub(crate) fn promote(self: &Arc<Self>, ranges: &RangeSet, delays: Delays, dry: bool) -> Promoted {
        let clock = &self.shared.clock;
        let mut state = self.change();
        let tail = self.tail.lock();
        let delayed = state.queue.delayed(ranges, clock.wall(), &tail);
        let retries = state.queue.retries_among(&delayed);
        let promoted = match delays {
            Delays::All => Promoted { scheduled: delayed.difference(&retries), all: delayed },
            Delays::Retries => Promoted { all: retries, scheduled: RangeSet::default() },
        };
        if !dry {
            state.queue.promote(&promoted.all, self.queued_now().encode(), &tail);
            self.note_replay(&mut state, &promoted.scheduled);
            if self.topic.is_replica() {
                state.note_own_redeliveries(promoted.all.ranges());
            }
        }
        drop(tail);
        self.dispatch_pending(&mut state);
        self.schedule(&mut state);
        state.waiters.wake_next();
        promoted
    }

    /// Redeliver the messages in `ranges` that the channel has finished and the topic still has: `rate` per second, or
    /// all at once if that is 0. Return how many there are. With `dry`, only count them.
    ///
    /// They are safe once everything so far is committed.
    pub(crate) fn redeliver(self: &Arc<Self>, ranges: &RangeSet, rate: u64, dry: bool) -> u64 {
        self.enqueue(ranges, rate, self.queued_now(), Schedules::Kept, dry)
    }

    /// The unfinished messages that were queued by a replay, a redrive or a promotion. Dead letters are none of them.
    pub(crate) fn replayed(&self) -> RangeSet {
        let queue = &self.state.lock().queue;
        if queue.follows() { queue.since().iter().collect() } else { RangeSet::default() }
    }

    /// Like [`redeliver`](Self::redeliver), for messages that leave the channel `from`.
    pub(crate) fn take_over(self: &Arc<Self>, from: &Self, ranges: &RangeSet, rate: u64) {
        let schedules = if from.follows() { Schedules::Kept } else { Schedules::Over };
        self.enqueue(ranges, rate, self.queued_now(), schedules, false);
    }

    /// Like [`redeliver`](Self::redeliver), for messages that have been due before, if only by a promotion.
    pub(crate) fn redeliver_now(self: &Arc<Self>, ranges: &RangeSet) {
        self.enqueue(ranges, 0, self.queued_now(), Schedules::Over, false);
    }

    fn queued_now(&self) -> QueuedAt {
        QueuedAt::before(self.shared.clock.wall_without_lead(), None, self.topic.is_replica())
    }

    /// Add messages that have failed in `source` to this dead-letter channel.
    pub(crate) fn add_dead_letters(self: &Arc<Self>, source: &Self, failed: &DeadLetters) {
        let (wall, replayed) = (self.shared.clock.wall(), source.failover_redeliveries());
        for (cause, ranges) in failed {
            for (ranges, in_failover) in
                [(ranges.difference(&replayed), false), (ranges.intersection(&replayed), true)]
            {
                if !ranges.is_empty() {
                    self.enqueue(
                        &ranges,
                        0,
                        QueuedAt::before(wall, Some(*cause), in_failover),
                        Schedules::Over,
                        false,
                    );
                }
            }
        }
    }

    fn enqueue(
        self: &Arc<Self>,
        ranges: &RangeSet,
        rate: u64,
        queued: QueuedAt,
        schedules: Schedules,
        dry: bool,
    ) -> u64 {
        let clock = &self.shared.clock;
        let mut state = self.change();
        if state.deleted {
            return 0;
        }
        let mut tail = self.tail.lock();
        let redeliveries = state.queue.redeliverable(ranges, &tail);
        let messages = redeliveries.iter().map(|range| range.end - range.start).sum();
        if !dry {
            state.damaged.reopen(ranges);
            let (step, at_once) = steps(rate, messages);
            let pace = Pace { now: clock.now(), since: queued.encode(), step, at_once };
            tail.redeliveries += 1;
            let mut due_now: RangeSet = redeliveries.iter().cloned().collect();
            let mut scheduled = Vec::new();
            if schedules == Schedules::Kept {
                let wall = clock.wall();
                for part in redeliveries.iter().flat_map(|range| tail.due_from(wall + 1, range.clone())) {
                    // The very time of the publish would make the journal take this for the first delivery.
                    let due =
                        QueuedAt::after(tail.due(part.start).saturating_add(1), queued.in_failover).encode();
                    due_now.remove(part.start, part.end);
                    scheduled.push((part.start, part.end, due, Some(clock.monotonic(due))));
                }
            }
            state.queue.redeliver(&Vec::from_iter(due_now.ranges()), pace);
            if !scheduled.is_empty() {
                state.queue.redeliver_at(&scheduled);
            }
            if queued.cause.is_none() {
                // Also for those that were not finished here: another node may be about to report that they are.
                self.note_replay(&mut state, &ranges.within(0, tail.end()).collect());
            }
            if queued.in_failover {
                state.note_own_redeliveries(redeliveries.iter().cloned());
            }
        }
        drop(tail);
        self.dispatch_pending(&mut state);
        self.schedule(&mut state);
        state.waiters.wake_next();
        messages
    }

    /// Deliver messages that the journal had lost, except those finished here, or `finished` at another node. If that has never heard of
    /// the channel, only one that gets what is published delivers any. `was_damaged` means that they were lost while the node ran.
    pub(crate) fn restore(self: &Arc<Self>, run: &Run, finished: Option<&RangeSet>, was_damaged: bool) {
        let none = if self.follows { RangeSet::default() } else { RangeSet::all() };
        let clock = &self.shared.clock;
        let at = (run.due > clock.wall()).then(|| clock.monotonic(run.due));
        let mut state = self.change();
        if state.deleted {
            return;
        }
        let mut done = state.damaged.take(run.span);
        done.extend(finished.unwrap_or(&none).within(run.span.first, run.span.end()));
        let finished = &done;
        if was_damaged {
            state.queue.repair(run, finished, at, &self.tail.lock());
        } else {
            state.queue.restore(run, finished, at);
        }
        self.dispatch_pending(&mut state);
        self.schedule(&mut state);
        state.waiters.wake_next();
    }

    /// What the channel is not done with, and which consumers have messages.
    pub(crate) fn holding(&self) -> Unfinished {
        self.holding_within(&RangeSet::all())
    }

    /// The same for these numbers.
    pub(crate) fn holding_within(&self, ranges: &RangeSet) -> Unfinished {
        let state = self.state.lock();
        let queue = &state.queue;
        let tail = self.tail.lock();
        let ahead = ranges.within(queue.cursor.next, tail.mark());
        let waiting = ahead.flat_map(|(first, end)| tail.waiting(first..end)).collect();
        drop(tail);
        let held = queue.held_within(ranges).collect();
        let mut since = RangeMap::default();
        if !self.follows {
            queue.since().among(ranges).for_each(|(first, end, due)| since.set(first, end, due));
        }
        let in_flight =
            Vec::from_iter(queue.flight.window.within(ranges).map(|(at, slot)| (at, slot.client)));
        let clients = if in_flight.is_empty() { Vec::new() } else { state.waiters.all().to_vec() };
        drop(state);
        let addresses: BTreeMap<u64, String> =
            clients.iter().map(|client| (client.id, client.stats().remote_address)).collect();
        let address = |client| addresses.get(&client).map_or("a worker", String::as_str).to_owned();
        let in_flight = in_flight.into_iter().map(|(sequence, client)| (sequence, address(client))).collect();
        Unfinished { waiting, held: in_order(held), in_flight, since }
    }

    /// Where a [page](bruit_delivery::queue::Queue::page_end) of `count` held messages ends that begins at the number `from`.
    pub(crate) fn page_end(&self, from: u64, count: usize) -> Option<u64> {
        self.state.lock().queue.page_end(from, count)
    }

    /// The messages in `ranges` that the channel is not done with and that no consumer has.
    pub(crate) fn idle(&self, ranges: &RangeSet) -> RangeSet {
        let holding = self.holding_within(ranges);
        let mut idle = holding.ranges(None, u64::MAX);
        holding.in_flight.keys().for_each(|&sequence| idle.remove(sequence, sequence + 1));
        idle
    }

    /// Those of these stored messages that the channel is done with, or never gets.
    pub(crate) fn finished_among(&self, numbers: &RangeSet) -> RangeSet {
        let state = self.state.lock();
        let tail = self.tail.lock();
        let unseen = numbers.within(tail.mark(), u64::MAX).filter(|_| !self.follows);
        let mut finished = RangeSet::from_iter(state.queue.redeliverable(numbers, &tail));
        finished.extend(unseen);
        finished
    }

    /// The messages that should be dead letters, by the cause.
    pub(crate) fn failed(&self) -> DeadLetters {
        self.state.lock().queue.failed.by_cause()
    }

    /// Its filter, if it has one, and the failed messages that have to pass it.
    pub(crate) fn failed_to_filter(&self) -> Option<(Filter, KeyReader, RangeSet)> {
        let queue = &self.state.lock().queue;
        Some((queue.filter()?.clone(), queue.keys.lend(), queue.failed.to_filter()))
    }

    /// Take failed messages back into the channel.
    pub(crate) fn retry_failed(&self, ranges: &RangeSet) {
        self.change().queue.retry_failed(ranges);
    }

    /// Act on what `filter` has found among the failed messages, unless it has been replaced since. Return those that are to be
    /// dead letters now.
    pub(crate) fn settle_failed(
        &self,
        filter: &Filter,
        wanted: &RangeSet,
        withheld: &RangeSet,
    ) -> DeadLetters {
        let queue = &mut self.change().queue;
        if queue.filter() != Some(filter) {
            return DeadLetters::new();
        }
        queue.withhold_failed(withheld, self.ruling_on_dropping(queue));

        // More may have failed during the read.
        let unjudged = queue.failed.to_filter().difference(wanted);
        let judged =
            queue.failed.by_cause().into_iter().map(|(cause, all)| (cause, all.difference(&unjudged)));
        judged.filter(|(_, ranges)| !ranges.is_empty()).collect()
    }

    /// Whether some are on their way to becoming dead letters.
    pub fn is_failing(&self) -> bool {
        self.state.lock().failing
    }

    /// Deliver those of `failed` again that were not handed over, and see to those that have failed since. `count` were
    /// handed over.
    pub(crate) fn end_failing(self: &Arc<Self>, failed: &DeadLetters, count: u64) {
        let mut state = self.change();
        failed.values().for_each(|ranges| state.queue.retry_failed(ranges));
        state.queue.dead_count += count;
        state.failing = false;
        self.dispatch_pending(&mut state);
        self.schedule(&mut state);
        state.waiters.wake_next();
    }

    /// Why messages of this channel are dead letters, and since when the first of them, in ms since 1970. Looks at a limited
    /// number of them.
    pub fn deaths(&self) -> (BTreeSet<Cause>, Option<u64>) {
        if self.follows {
            return (BTreeSet::new(), None);
        }
        let state = self.state.lock();
        let deaths =
            state.queue.since().values().take(DEATHS_SEEN).filter_map(|due| QueuedAt::decode(due).death());
        let deaths: Vec<(Cause, u64)> = deaths.collect();
        (deaths.iter().map(|(cause, _)| *cause).collect(), deaths.iter().map(|(_, at)| *at).min())
    }

    /// The dead letters in this channel, as ranges. Those that a consumer has failed at come with the time of their death, in ms
    /// since 1970.
    pub fn dead_letters(&self) -> Vec<(u64, u64, Option<u64>)> {
        let failed_at = |(cause, at)| (cause == Cause::Requeued).then_some(at);
        let letters = self.dead_letters_with_causes().into_iter();
        letters.map(|(range, death)| (range.start, range.end, death.and_then(failed_at))).collect()
    }

    /// The same with the cause and the time of each death, where those are known.
    pub fn dead_letters_with_causes(&self) -> Vec<(std::ops::Range<u64>, Option<Death>)> {
        let holding = self.holding();
        let ranges = holding.ranges(None, u64::MAX);
        let parts = ranges.iter().flat_map(|(first, end)| holding.since.parts(first, end));
        parts
            .map(|(first, end, due)| (first..end, due.and_then(|due| QueuedAt::decode(due).death())))
            .collect()
    }

    /// Why and when one dead letter of this channel has died.
    pub fn death(&self, sequence: u64) -> Option<Death> {
        QueuedAt::decode(self.state.lock().queue.since().at(sequence)?).death()
    }

    /// Whether the channel was deleted.
    pub(crate) fn is_deleted(&self) -> bool {
        self.state.lock().deleted
    }

    /// Whether the channel gets what is published, and not only redeliveries.
    pub(crate) const fn follows(&self) -> bool {
        self.follows
    }
}

impl ChannelCore {
    /// Remember what this node has queued in a failover. A replica that was away may list that after it is finished here.
    fn note_own_redeliveries(&mut self, ranges: impl Iterator<Item = std::ops::Range<u64>>) {
        for (first, end, due) in ranges.flat_map(|range| self.queue.since().parts(range.start, range.end)) {
            self.resumed.set(first, end, due.unwrap_or_default());
        }
    }
}

/// The time between two parts of so many messages, in ms, and how many are in each, so that `rate` come in a second.
fn steps(rate: u64, messages: u64) -> (u64, u64) {
    if rate == 0 {
        return (0, u64::MAX);
    }
    // So many that they come in time.
    let rate = rate.max(messages.div_ceil(SPREAD_MAX));
    let step = (1000 * PART / rate).next_multiple_of(GRAIN).clamp(GRAIN, 1000);
    (step, (rate.saturating_mul(step) / 1000).max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_would_take_longer_than_a_week_comes_faster() {
        assert_eq!(steps(50, 50 * SPREAD_MAX), (1000, 50));
        assert_eq!(steps(50, 50 * SPREAD_MAX + 1), (1000, 51));
    }

    #[test]
    fn a_high_rate_comes_in_small_parts() {
        assert_eq!(steps(100_000, 1), (8, 800));
        assert_eq!(steps(1_000, 1), (504, 504));
        assert_eq!(steps(0, 1), (0, u64::MAX));
        assert_eq!(steps(u64::MAX, u64::MAX).0, 8);
    }
}
