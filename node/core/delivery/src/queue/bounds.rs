//! Takes messages out of a channel that are too old, or too many. Pure.
//!
//! Messages come in the order of their age, so a lower edge moves up through those that wait for their first delivery: a
//! million of them cost as much as one.

use std::ops::Range;

use bruit_journal::ranges::RangeSet;
use bruit_policy::bounds::Then;
use bruit_wire::nsq;

use super::{Queue, dropped::DropPolicy};
use crate::{dead_letters::Cause, tail::Tail};

/// Messages over which the edge moves at once, so that consumers never wait for long.
const STRIDE: u64 = 100_000;

/// The lowest times of messages that have not expired, in ms since the epoch. By default, none has.
#[derive(Debug, Clone, Copy, Default)]
pub struct Lowest {
    /// See `Clock::stamp_before`.
    pub stamp: u64,
    /// The age of a deferred message begins when it is due: see `Clock::due_before`.
    pub due: u64,
}

/// Messages that are to leave a channel.
#[derive(Debug, Default)]
pub struct Leaving {
    /// Redeliveries, requeued messages, and those that wait behind their key.
    held: RangeSet,
    /// Below this number, all that wait for their first delivery.
    edge: u64,
}

impl Queue {
    /// The lowest number of a message that waits to be delivered, now or once its key is free.
    pub fn next_in_line(&self, tail: &Tail) -> Option<u64> {
        let waiting = (self.in_line(tail) > 0).then_some(self.cursor.next);
        let blocked = self.blocked_among(0..u64::MAX).next();
        [self.oldest_requeued(), self.redeliveries.oldest(), blocked, waiting].into_iter().flatten().min()
    }

    /// Number of messages that count for the limit of those that may wait.
    pub fn waiting(&self, tail: &Tail) -> u64 {
        self.depth(tail) - self.failed.len()
    }

    /// Whether a message that is to be delivered is too old. `frames` begins with it.
    pub(super) fn is_too_old(&self, sequence: u64, frames: &[u8], tail: &Tail) -> bool {
        let lowest = self.lowest.stamp;
        lowest > 0
            && match self.redeliveries.since(sequence) {
                Some(since) => since < lowest,
                None => stamp(frames) < lowest && tail.due(sequence) < self.lowest.due,
            }
    }

    /// What is too old. `old` are the numbers that were published too early.
    pub fn too_old(&self, old: &Range<u64>, tail: &Tail) -> Leaving {
        let mut held = RangeSet::default();
        let blocked = self.blocked_among(old.clone()).map(|sequence| (sequence, sequence + 1));
        for (first, to) in self.requeued.ranges().chain(self.redeliveries.ready()).chain(blocked) {
            for (first, to, since) in self.redeliveries.sinces(first, to) {
                match since {
                    Some(since) if since < self.lowest.stamp => held.insert(first, to),
                    Some(_) => {}
                    None if self.storage.in_memory => {
                        let is_old =
                            |sequence: &u64| old.contains(sequence) || self.is_kept_too_long(*sequence);
                        let leaving = (first..to).filter(is_old);
                        leaving.for_each(|sequence| held.insert(sequence, sequence + 1));
                    }
                    None => {
                        let (first, to) = (first.max(old.start), to.min(old.end));
                        if first >= to {
                            continue;
                        }
                        held.insert(first, to);
                        let young = tail.due_from(self.lowest.due, first..to);
                        young.for_each(|range| held.remove(range.start, range.end));
                    }
                }
            }
        }
        let is_next = old.contains(&self.cursor.next);
        let edge = if is_next { tail.skip(self.cursor.next, STRIDE).min(old.end) } else { 0 };
        Leaving { held, edge }
    }

    /// Whether a message that only this channel holds has expired.
    fn is_kept_too_long(&self, sequence: u64) -> bool {
        let frame = self.kept.as_ref().and_then(|kept| kept.frame(sequence));
        frame.is_some_and(|frame| stamp(frame) < self.lowest.stamp)
    }

    /// The oldest messages beyond the `most` that may wait.
    pub fn too_many(&self, most: u64, tail: &Tail) -> Leaving {
        let mut surplus = self.waiting(tail).saturating_sub(most);
        let mut leaving = Leaving::default();
        if surplus == 0 {
            return leaving;
        }
        let mut held: Vec<(u64, u64)> = self.requeued.ranges().chain(self.redeliveries.ready()).collect();
        let blocked = self.blocked_among(0..u64::MAX).take(usize::try_from(surplus).unwrap_or(usize::MAX));
        held.extend(blocked.map(|sequence| (sequence, sequence + 1)));
        held.sort_unstable();
        for (first, end) in held {
            let count = surplus.min(end - first);
            leaving.held.insert(first, first + count);
            surplus -= count;
        }
        if self.follows() {
            leaving.edge = tail.skip(self.cursor.next, surplus.min(STRIDE));
        }
        leaving
    }

    /// Count what is too old, in all.
    pub fn count_too_old(&self, old: &Range<u64>, tail: &Tail) -> u64 {
        let held: u64 = self.too_old(old, tail).held.iter().map(|(first, end)| end - first).sum();
        let waiting = tail.waiting(self.cursor.next.max(old.start)..old.end.min(tail.mark())).into_iter();
        held + waiting.map(|range| range.end - range.start).sum::<u64>()
    }

    /// Finish messages, or make dead letters of them. Return how many there were.
    pub fn remove_ranges(&mut self, leaving: &Leaving, cause: Cause, then: Then, tail: &Tail) -> u64 {
        if then == Then::Drop {
            let policy = if cause == Cause::Expired { DropPolicy::Expire } else { DropPolicy::MaxDepth };
            let in_line =
                (self.cursor.next < leaving.edge).then(|| tail.waiting(self.cursor.next..leaving.edge));
            leaving
                .held
                .ranges()
                .chain(in_line.into_iter().flatten())
                .for_each(|it| self.note_dropped(policy, it));
        }

        let cause = (then == Then::Dead).then_some(cause);
        let mut count = 0;
        if !leaving.held.is_empty() {
            count += self.remove_requeued(&leaving.held, cause);
            for (first, end) in self.redeliveries.finish(&leaving.held) {
                self.complete_range(first, end, 0, cause);
                count += end - first;
            }
            count += self.remove_blocked(&leaving.held, cause);
            self.free_idle_cache();
        }
        if self.cursor.next >= leaving.edge {
            return count;
        }
        for Range { start: first, end } in tail.waiting(self.cursor.next..leaving.edge) {
            self.cursor.passed += end - first;
            count += end - first;
            match cause {
                Some(cause) => self.failed.add(first, end, 0, cause),
                None if self.storage.journalled => self.pending.finish(first, end - first),
                None => {}
            }
        }
        self.cursor.next = leaving.edge;
        self.forget_records();
        count
    }

    /// Finish messages that wait behind their key, or make dead letters of them. Return how many there were.
    fn remove_blocked(&mut self, ranges: &RangeSet, cause: Option<Cause>) -> u64 {
        let blocked = Vec::from_iter(ranges.ranges().flat_map(|range| self.blocked_among(range)));
        for &sequence in &blocked {
            let attempts = self.parked.remove(&sequence).unwrap_or(0);
            self.complete_range(sequence, sequence + 1, attempts, cause);
        }
        blocked.len() as u64
    }
}

/// When the first message in `frames` was published, in ms since the epoch.
fn stamp(frames: &[u8]) -> u64 {
    let message = nsq::message_frames(frames).next().and_then(nsq::MessageView::parse_frame);
    // What cannot be read is not old.
    message.and_then(|message| u64::try_from(message.timestamp / 1_000_000).ok()).unwrap_or(u64::MAX)
}
