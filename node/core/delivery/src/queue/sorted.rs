//! The steps of a take under the policies `priority` and `fair`. Pure.
//!
//! ```text
//!  cursor ----------------------------------+
//!  retries, due and replayed messages --> Unsorted --read--> Sorted --its track's turn--> FRONT --> delivered
//! ```
//!
//! The three are places in [`requeued`](super::requeued), so everything else treats these messages as any that wait there, and
//! nothing new is stored. A backlog is one range, however its classes alternate. Only the [`Tracks`] know which is which, and a
//! restart sorts again.
//!
//! A delivery from the middle splits a range. The ranges are what costs memory, here and on replicas, so they have a limit.

use std::sync::Arc;

use bruit_journal::{Run, checkpoint::HeldRange};
use bruit_policy::Sort;
use bruit_wire::nsq;
use bytes::Bytes;

use super::{
    Output, Queue,
    delivery::{Stop, Want},
    source::{Current, Next},
    turns::{
        FRONT,
        Place::{Sorted, Unsorted},
        Reader,
    },
};
use crate::{
    key_cache::KeyReader,
    picks::{PICKED_OVERHEAD, Pick},
    read_cache::BUDGET_MIN,
    tail::Tail,
    tracks::Tracks,
};

/// With so many ranges of waiting messages, the oldest are delivered first until there are fewer.
const RANGES_MAX: usize = 100_000;
/// With so many bytes in the tracks, no more messages are sorted until there are fewer.
const INDEX_MAX: usize = 16 * 1024 * 1024;
/// Bytes to sort before others have their turn, and what a step counts for that delivers nothing.
const TURN: usize = 512 * 1024;
const IDLE_STEP: usize = 128;
/// For how long deliveries wait until everything is sorted, in ms.
const PATIENCE: u64 = 2_000;
/// Tracks that are passed over while their messages are on disk.
const PASSED_MAX: usize = 16;
/// Ranges that have left the channel, and are taken off the highest tracks at one time.
const GONE_MAX: usize = 4_096;

#[derive(Debug)]
pub(super) struct Sorter {
    sort: Arc<Sort>,
    tracks: Tracks,
    /// Bytes that it may still look at in this turn.
    room: usize,
    /// Since when there have been unsorted messages, in node time.
    behind_since: Option<u64>,
    /// Whether there may be some that can be sorted without a read.
    is_due: bool,
    /// Whether the last turn has left messages unsorted, also if a limit was the reason.
    has_left_some: bool,
    /// What a track that was passed over needs.
    wanted: Option<(Run, Reader)>,
    /// `None` unless this turn keeps messages.
    keeper: Option<Keeper>,
}

/// Keeps the first messages of each key while they are sorted behind a long backlog. Their turn comes soon, and they would be the
/// most costly ones to read again.
#[derive(Debug)]
struct Keeper {
    pick: Pick,
    /// The bytes that all keys may have, and those that are left of them.
    room: usize,
    left: usize,
}

impl Keeper {
    /// Look at a message that comes after about so many `deliveries`.
    fn see(&mut self, sequence: u64, frame: &[u8], deliveries: u64) {
        let size = frame.len() + PICKED_OVERHEAD;
        if deliveries.saturating_mul(size as u64) <= self.room as u64 && self.pick.bytes() + size <= self.left
        {
            self.pick.push(sequence, frame);
        }
    }
}

impl Sorter {
    pub(super) const fn tracks(&self) -> &Tracks {
        &self.tracks
    }

    /// Put a record's messages on their tracks, up to `end`. Return the rest of it. Those from the cursor have no `attempts`.
    fn add(&mut self, mut record: Current, end: u64, attempts: Option<u16>, keys: &KeyReader) -> Current {
        let (end, mut len) = (end.min(record.end), 0);
        for (sequence, frame) in (record.next..end).zip(nsq::message_frames(&record.frames)) {
            let class = self.sort.class(keys.message(sequence, frame));
            // One that came back unseen has used no attempt, but has had its turn.
            let is_retry =
                attempts.is_some_and(|attempts| attempts > 0 || self.tracks.has_passed(class, sequence));
            let rounds = self.tracks.add(class, sequence, is_retry);
            if let Some(keeper) = self.keeper.as_mut().filter(|_| !is_retry) {
                keeper.see(sequence, frame, rounds.saturating_mul(self.tracks.in_turn() as u64));
            }
            len += frame.len();
        }
        self.room = self.room.saturating_sub(len.max(IDLE_STEP));
        (record.next, record.frames) = (end, record.frames.slice(len..));
        record
    }
}

impl Queue {
    /// Sort the messages from now on, or no longer. A channel that is not journalled drops what its cursor has not reached, and so
    /// cannot run ahead.
    pub fn follow_sort(&mut self, sort: Option<Arc<Sort>>) {
        let sort = sort.filter(|_| self.storage.journalled);
        if self.sorter.as_ref().map(|sorter| &sorter.sort) == sort.as_ref() {
            return;
        }
        self.requeued.enter_line(FRONT);
        self.cache.clear();
        self.sorter = sort.map(|sort| {
            let tracks = if matches!(*sort, Sort::Fair(_)) { Tracks::in_turns() } else { Tracks::by_rank() };
            let tracks = if self.is_amqp() { tracks.with_retries_in_place() } else { tracks };
            Box::new(Sorter {
                sort,
                tracks,
                room: 0,
                behind_since: None,
                is_due: true,
                has_left_some: false,
                wanted: None,
                keeper: None,
            })
        });
    }

    pub(super) fn sorts_by_json(&self) -> bool {
        self.sorter.as_ref().is_some_and(|sorter| sorter.sort.key().is_json())
    }

    /// Note that there may be more to sort, and return whether the channel sorts.
    pub fn expect_unsorted(&mut self) -> bool {
        self.sorter.as_mut().map(|sorter| sorter.is_due = true).is_some()
    }

    /// Whether to call [`sort`](Self::sort) soon, even if no consumer takes anything.
    pub fn is_due_to_sort(&self) -> bool {
        self.sorter.as_ref().is_some_and(|sorter| sorter.is_due)
    }

    /// The highest priority that waits. It is the lowest of all if there is none.
    pub fn priority(&self) -> i64 {
        self.sorter.as_ref().and_then(|sorter| sorter.tracks.highest()).unwrap_or(i64::MIN)
    }

    /// How many messages have that priority. `None` if there is none.
    pub fn urgent(&self) -> Option<u64> {
        self.sorter.as_ref()?.tracks.len_of_highest()
    }

    /// The first messages of the track whose turn it is, unless they have left the channel.
    pub(super) fn next_sorted(&self) -> Option<HeldRange> {
        let (_, next) = self.sorter.as_ref()?.tracks.next(0)?;
        self.requeued.first_within(Sorted, next)
    }

    /// How many keys take turns under `fair`.
    pub(super) fn keys_in_turn(&self) -> usize {
        self.sorter.as_ref().map_or(0, |sorter| sorter.tracks.in_turn())
    }

    /// Whether a limit keeps the channel from delivering as its policy says.
    pub fn is_beyond_sorting(&self) -> bool {
        self.sorter
            .as_ref()
            .is_some_and(|it| self.requeued.len() >= RANGES_MAX || it.tracks.bytes() >= INDEX_MAX)
    }

    /// Sort for one turn.
    ///
    /// # Errors
    /// Some messages are left: they have to be read back first, or others have their turn.
    pub fn sort(&mut self, now: u64, tail: &Tail) -> Result<(), Stop> {
        let Some(mut sorter) = self.sorter.take() else { return Ok(()) };
        self.requeued.leave_line();
        for (first, end) in self.redeliveries.take_ready() {
            self.requeued.put(Unsorted, first, end - first, 0);
        }

        sorter.keeper = self.keeper(&sorter.tracks, tail);
        // Neither kind waits for the other: after a restart the old ones may be millions.
        sorter.room = TURN / 2;
        let old = self.sort_old(&mut sorter, tail);
        sorter.room += TURN / 2;
        let new = self.sort_new(&mut sorter, tail);
        if let Some(keeper) = sorter.keeper.take() {
            self.cache.offer(keeper.pick);
        }
        sorter.is_due = [&old, &new].contains(&&Err(Stop::Turn));
        let outcome = if new == Err(Stop::Turn) { new } else { old.and(new) };
        sorter.behind_since = outcome.is_err().then(|| sorter.behind_since.unwrap_or(now));
        sorter.has_left_some =
            outcome.is_err() || sorter.tracks.bytes() >= INDEX_MAX || self.requeued.len() >= 2 * RANGES_MAX;
        sorter.room = TURN;
        self.sorter = Some(sorter);
        self.forget_gone();
        outcome
    }

    fn keeper(&self, tracks: &Tracks, tail: &Tail) -> Option<Keeper> {
        // A short backlog is delivered from the topic's memory.
        let is_long = || self.requeued.messages().saturating_mul(tail.mean_size()) > BUDGET_MIN as u64;
        let (room, used) = (tracks.in_turn() > 1 && is_long()).then(|| self.cache.room_for_picks())?;
        Some(Keeper { pick: Pick::default(), room, left: room.checked_sub(used)? })
    }

    /// Make sure that a message waits with the highest priority. Other nodes hold theirs back for it, so it must not be one that a
    /// replica has finished or an operator has skipped.
    fn forget_gone(&mut self) {
        let Some(sorter) = self.sorter.as_mut().filter(|it| it.tracks.highest().is_some()) else { return };
        for _ in 0..GONE_MAX {
            match sorter.tracks.next(0) {
                Some((class, next)) if self.requeued.first_within(Sorted, next.clone()).is_none() => {
                    sorter.tracks.pass(class, next.end, false);
                }
                _ => return,
            }
        }
        sorter.is_due = true;
    }

    fn sort_old(&mut self, sorter: &mut Sorter, tail: &Tail) -> Result<(), Stop> {
        while let Some(range) =
            self.requeued.first_within(Unsorted, 0..u64::MAX).filter(|_| sorter.tracks.bytes() < INDEX_MAX)
        {
            if sorter.room == 0 {
                return Err(Stop::Turn);
            }
            let end = range.first + range.count;
            let missing = || Current { next: range.first, end: range.first + 1, frames: Bytes::new() };
            let record = self.record_of(range.first, tail)?.unwrap_or_else(missing);
            let rest = sorter.add(record, end, Some(range.attempts), &self.keys);
            self.requeued.move_range(Unsorted, range.first..rest.next, Sorted);
            self.cache.set_bookmark(Some(rest));
        }
        Ok(())
    }

    fn sort_new(&mut self, sorter: &mut Sorter, tail: &Tail) -> Result<(), Stop> {
        while sorter.tracks.bytes() < INDEX_MAX && self.requeued.len() < 2 * RANGES_MAX {
            let record = match self.cursor.record(tail, |next| tail.at_cursor(next)) {
                Next::Record(record) if sorter.room == 0 => {
                    self.cursor.put_back(record);
                    return Err(Stop::Turn);
                }
                Next::Record(record) => record,
                Next::Gap => continue,
                Next::Cold(run) => return Err(Stop::Cold(run, Reader::Cursor)),
                Next::End => {
                    self.caught_up(tail);
                    break;
                }
            };
            let (first, end) = (record.next, record.end);
            sorter.add(record, end, None, &self.keys);
            self.requeued.put(Sorted, first, end - first, 0);
            self.cursor.pass(end);
        }
        Ok(())
    }

    /// Begin a take.
    ///
    /// # Errors
    /// It has to wait, because a message that is not sorted yet may be the one to come first.
    pub(super) fn begin_sorted(&mut self, now: u64, tail: &Tail) -> Result<(), Stop> {
        let sorted = self.sort(now, tail);
        let Some(sorter) = &mut self.sorter else { return Ok(()) };
        sorter.wanted = None;
        let has_waited = sorter.behind_since.is_some_and(|since| now >= since + PATIENCE);
        if has_waited && self.requeued.first_within(Sorted, 0..u64::MAX).is_some() { Ok(()) } else { sorted }
    }

    /// Deliver from the track whose turn it is.
    pub(super) fn step_sorted(
        &mut self,
        now: u64,
        tail: &Tail,
        want: &mut Want<'_>,
        out: &mut Output,
    ) -> Result<u64, Stop> {
        let is_plain = self.rules.is_none() && want.sample.is_none();
        if !self.line_up_sorted(if is_plain { want.messages } else { 1 }, tail)? {
            return Ok(0);
        }
        if want.sample.as_mut().is_some_and(|keep| !keep()) {
            self.forget_requeued();
            return Ok(0);
        }
        // What the consumer has no room for after all stays in front for this take, and is sorted again by the next.
        if is_plain {
            self.retry(now, tail, want, out, u64::MAX)
        } else {
            self.retry_wanted(now, tail, want, out)
        }
    }

    /// Have up to `most` messages at the front. Return false if the track's next ones have left the channel.
    fn line_up_sorted(&mut self, most: u64, tail: &Tail) -> Result<bool, Stop> {
        if self.requeued.first_within(FRONT, 0..u64::MAX).is_some() {
            return Ok(true);
        }
        let Some(mut sorter) = self.sorter.take() else { return Err(Stop::Empty) };
        let lined_up = self.choose_sorted(&mut sorter, most, tail);
        self.sorter = Some(sorter);
        lined_up
    }

    fn choose_sorted(&mut self, sorter: &mut Sorter, most: u64, tail: &Tail) -> Result<bool, Stop> {
        let Some(oldest) = self.requeued.first_within(Sorted, 0..u64::MAX) else {
            sorter.tracks.clear();
            return Err(if sorter.has_left_some { Stop::Turn } else { Stop::Empty });
        };
        sorter.room = sorter.room.checked_sub(IDLE_STEP).ok_or(Stop::Turn)?;

        // A message is on no track if it is gone, or its frame is malformed.
        if self.requeued.len() >= RANGES_MAX || sorter.tracks.next(0).is_none() {
            let end = self.end_in_memory(oldest.first, tail)?.min(oldest.first + oldest.count.min(most));
            self.requeued.move_range(Sorted, oldest.first..end, FRONT);
            return Ok(true);
        }

        for passed in 0..PASSED_MAX {
            let Some((class, next)) = sorter.tracks.next(passed) else { break };
            let Some(waiting) = self.requeued.first_within(Sorted, next.clone()) else {
                sorter.tracks.pass(class, next.end, false);
                return Ok(false);
            };
            match self.end_in_memory(waiting.first, tail) {
                Ok(end) => {
                    let end = end.min(waiting.first + waiting.count.min(most).min(sorter.tracks.turn_len()));
                    sorter.tracks.pass(class, end, true);
                    self.requeued.move_range(Sorted, waiting.first..end, FRONT);
                    return Ok(true);
                }
                // It keeps its turn. Waiting for it would cost a read for each message where many keys lie far apart.
                Err(Stop::Cold(run, reader)) => drop(sorter.wanted.get_or_insert((run, reader))),
                Err(other) => return Err(other),
            }
        }
        Err(sorter.wanted.map_or(Stop::Empty, |(run, reader)| Stop::Cold(run, reader)))
    }

    /// Where the record with this message ends. It is looked up again at once, so it gets the bookmark.
    fn end_in_memory(&mut self, sequence: u64, tail: &Tail) -> Result<u64, Stop> {
        let record = self.record_of(sequence, tail)?;
        let end = record.as_ref().map_or(sequence + 1, |record| record.end);
        self.cache.set_bookmark(record);
        Ok(end)
    }

    /// End a take, and return what to read back while the consumer is busy.
    pub(super) fn end_sorted(&mut self, tail: &Tail) -> Option<(Run, Reader)> {
        self.forget_gone();
        let has_sorted = self.requeued.first_within(Sorted, 0..u64::MAX).is_some();
        let sorter = self.sorter.as_mut()?;
        if !has_sorted {
            sorter.tracks.clear();
        }
        sorter.is_due |= self.cursor.next < tail.mark() && sorter.behind_since.is_none();
        sorter.wanted.take()
    }
}
