//! The state of one channel: messages to deliver, in flight, requeued and deferred. Pure: time is an argument,
//! messages come from the topic's [`Tail`], and what must be journalled is collected for the next commit.
//!
//! ```text
//!  numbers ->   . . F . R . . D F . | # # # D # # # # | hidden from channels
//!                                 cursor             mark
//! ```
//!
//! Messages from the cursor up to the topic's mark (`#`) wait for their first delivery. They cost no memory here. Every
//! message below the cursor is finished (`.`), which is stored nowhere, or is *held* in exactly one of these places:
//!
//! | place | comes from | leaves when |
//! |---|---|---|
//! | in [`flight`] (`F`) | a delivery | its consumer answers or goes, or its time is up; see [`leases`] for those without one |
//! | [`requeued`] (`R`) | a failed delivery, a delay that is over, or [sorting](sorted) | it is delivered |
//! | [`deferred`] (`D`) | REQ with a delay, a backoff, or DPUB | it is due |
//! | parked | a [key](key_order) that is busy, or a filter that may be outdated | its key is free, or the filter is certain |
//! | [`redeliveries`] | a replay, a redrive, or a copy [`fetched`] from another node | it is delivered |
//! | [`failed`] | the last attempt, or a bound | it has become a dead letter |
//!
//! A deferred publish is set aside as soon as the mark passes it, so it can be held, and finished, ahead of the cursor.
//!
//! Two clocks are in use. Timers run on *node time*, which never jumps and ends with the process. The journal stores the
//! *wall clock*. Both are in milliseconds; `at` and `now` name node time, and `due` and `since` the wall clock.
//!
//! This file has the state and its figures. [`delivery`] hands messages out, [`answers`] takes them back, [`emptying`] drops
//! them, and [`snapshot`] and [`recovery`] carry the state over a restart.

mod answers;
pub mod bounds;
mod cache;
mod deferred;
pub mod delivery;
pub mod dropped;
mod emptying;
pub mod expiry;
pub mod failed;
mod fetched;
pub mod filter;
pub mod flight;
mod gated;
mod in_memory;
pub mod key_order;
pub mod leases;
mod look_ahead;
mod offers;
mod ordered;
mod promotion;
pub mod ranges;
mod read_plan;
mod recovery;
mod redeliveries;
mod requeued;
pub mod schedule;
pub mod snapshot;
mod sorted;
pub mod source;
pub mod storage;
#[cfg(test)]
mod tests;
mod turns;
pub mod unanswered;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::Range,
};

use bruit_journal::{
    checkpoint::HeldRange,
    ranges::{RangeMap, RangeSet},
};
use bruit_policy::{Backoff, MaxAttempts, bounds::Bounds};
use bytes::Bytes;

pub use self::{answers::RequeueError, cache::Extent, turns::Reader};
use self::{
    cache::Cache,
    deferred::DeferredMessages,
    dropped::{DropPolicy, Dropped},
    expiry::Expiry,
    failed::Failed,
    fetched::FETCHED,
    filter::Rules,
    flight::Flight,
    in_memory::InMemory,
    offers::Offers,
    redeliveries::Redeliveries,
    requeued::Requeued,
    sorted::Sorter,
    source::Source,
    storage::Storage,
    turns::Turns,
    unanswered::Suspects,
};
use crate::{
    key_cache::KeyReader,
    pending::Pending,
    tail::{DeferredRecord, Tail},
    window::Slot,
};

/// Ranges of messages that were given back among which the oldest is looked for.
const REQUEUED_SEEN: usize = 1024;
/// How far two conversions of one due time to node time may be apart, in ms, unless the wall clock was set between them.
const CONVERSION_ERROR: u64 = 1_000;
/// The cursor of a channel that gets only redeliveries, such as one of dead letters. It is past all that can be published.
const PAST_EVERYTHING: u64 = u64::MAX;

/// Frames to deliver, in the order in which they go to the socket.
pub type Output = VecDeque<Bytes>;

#[derive(Debug, Default)]
pub struct Queue {
    // Where the messages are.
    /// Those to deliver for the first time.
    pub cursor: Source,
    pub flight: Flight,
    requeued: Requeued,
    deferred: DeferredMessages,
    /// Those that wait for no time, but behind another one with their key or for a filter. Each has its deliveries so far.
    parked: BTreeMap<u64, u16>,
    redeliveries: Redeliveries,
    pub failed: Failed,
    /// Finished ones that may have to come back.
    pub dropped: Dropped,

    // Their bodies.
    /// Records read back for those that do not come from the cursor.
    cache: Cache,
    /// Messages that only this channel holds; `None` if the journal has them.
    kept: Option<InMemory>,

    // What decides which one comes next.
    pub paused: bool,
    turns: Turns,
    /// The messages that were [`fetched`] ahead of the cursor. It may have passed some since.
    fetched: RangeSet,
    /// When the last deferred publish is due.
    last_deferred: Moment,
    /// `None` until a retry is to go to another consumer first.
    offers: Option<Box<Offers>>,
    pub max_attempts: MaxAttempts,
    /// Whether a message that `max_attempts` would drop becomes a dead letter for now.
    pub spares_failed: bool,
    pub backoff: Option<Backoff>,
    pub bounds: Bounds,
    /// Messages with lower times are too old to be delivered.
    pub lowest: bounds::Lowest,
    /// What the channel looks for in messages; `None` if it delivers them as they come.
    rules: Option<Box<Rules>>,
    /// `None` unless it has the policy `priority` or `fair`.
    sorter: Option<Box<Sorter>>,
    /// How those two get at the keys of messages.
    pub keys: KeyReader,
    /// `None` unless it is a [queue of AMQP](Self::serve_amqp).
    expiry: Option<Box<Expiry>>,

    /// The messages whose last attempt was [`unanswered`].
    suspects: Suspects,
    /// The clients that stand for other nodes.
    links: BTreeSet<u64>,

    pub storage: Storage,
    /// What the next commit has to write.
    pub pending: Pending,
    /// When a lease was last written.
    lease_written: Moment,

    // Figures.
    pub requeue_count: u64,
    pub timeout_count: u64,
    pub redelivery_count: u64,
    pub done_count: u64,
    /// Those of `done_count` that consumers have finished.
    pub acknowledged_count: u64,
    pub expired_count: u64,
    pub dropped_count: u64,
    /// Those of `dropped_count` that had used up their attempts.
    pub exhausted_count: u64,
    pub filtered_count: u64,
    pub dead_count: u64,
    /// The fan-out mark minus the messages that have reached the channel.
    count_base: u64,
}

/// One moment, by both clocks.
#[derive(Debug, Clone, Copy, Default)]
pub struct Moment {
    pub node: u64,
    pub wall: u64,
}

/// A deferred message, ordered by when it is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct DeferredKey {
    /// Node time.
    at: u64,
    sequence: u64,
}

#[derive(Debug, Clone, Copy)]
struct Deferred {
    attempts: u16,
    /// The due time by the wall clock, for the journal.
    due: u64,
    /// See [`HeldRange::length`].
    length: u32,
}

/// Sort ranges by number, and merge neighbours that are alike.
pub fn in_order(mut held: Vec<HeldRange>) -> Vec<HeldRange> {
    held.sort_unstable_by_key(|range| range.first);
    held.dedup_by(|next, last| {
        let continues = *next == HeldRange { first: last.first + last.count, count: next.count, ..*last };
        last.count += if continues { next.count } else { 0 };
        continues
    });
    held
}

/// The parts of a held range that have these `numbers`.
fn parts_within(held: HeldRange, numbers: &RangeSet) -> impl Iterator<Item = HeldRange> {
    let parts = numbers.overlapping(held.first, held.first + held.count);
    parts.map(move |(first, end, ())| HeldRange { first, count: end - first, ..held })
}

impl Queue {
    /// Create a channel that gets all messages above the mark.
    pub fn new(tail: &Tail, storage: Storage) -> Self {
        let next = if storage.follows { tail.mark() } else { PAST_EVERYTHING };
        let cursor = Source::cursor(next, tail.shown());
        let kept = storage.in_memory.then(|| InMemory::new(tail));
        let cache = Cache::new(tail.read_cache.clone());
        Self { cursor, cache, count_base: next, storage, kept, ..Self::default() }
    }

    /// Whether the channel gets what is published, and not only redeliveries.
    pub const fn follows(&self) -> bool {
        self.cursor.next != PAST_EVERYTHING
    }

    /// Add deferred messages of the topic that the fan-out mark has passed. `at` is their due time in node time.
    pub fn defer(&mut self, record: &DeferredRecord, at: u64) {
        // These came back while the topic was paused. As deferred ones, they would be out of line.
        if record.due == FETCHED && self.is_ordered() && self.kept.is_none() {
            self.note_if_fetched(record.span, record.due);
            self.redeliveries.add(record.span.first, record.span.end());
            return;
        }
        self.defer_published(record.span.first, record.span.end(), Moment { node: at, wall: record.due });
        if let (Some(kept), Some(frames)) = (&mut self.kept, &record.frames) {
            kept.defer(record.span, frames);
        }
    }

    /// Have messages wait that were published with a delay. All of them wait in one line, however the channel comes by them,
    /// so that those with the same delay come in the order of their numbers.
    fn defer_published(&mut self, first: u64, end: u64, mut due: Moment) {
        // Each conversion reads two clocks that do not tick together, so a later time may have become an earlier one.
        let last = self.last_deferred;
        if due.wall >= last.wall && last.node.saturating_sub(due.node) <= CONVERSION_ERROR {
            due.node = due.node.max(last.node);
        }
        self.last_deferred = due;

        for sequence in first..end {
            self.deferred.insert(
                DeferredKey { at: due.node, sequence },
                Deferred { attempts: 0, due: due.wall, length: 0 },
            );
        }
    }

    /// Note that the fan-out mark has passed numbers without a message.
    pub const fn pass_unused(&mut self, count: u64) {
        self.count_base = self.count_base.saturating_add(count);
    }

    /// Correct the count when the cursor has reached the mark: it still misses messages found damaged on the way.
    pub(crate) fn caught_up(&mut self, tail: &Tail) {
        self.cursor.passed = tail.shown();
    }

    /// Mark messages as delivered for the first time.
    pub fn deliver(&mut self, first: u64, count: u64, slot: Slot, frames: &Bytes) {
        self.flight.deliver(first, count, slot);
        if let Some(kept) = &mut self.kept {
            kept.deliver(first, count, frames.clone());
        }
    }

    fn note_dropped(&mut self, policy: DropPolicy, numbers: Range<u64>) {
        if self.storage.journalled {
            self.dropped.add(policy, numbers);
        }
    }

    fn forget_records(&mut self) {
        self.cursor.forget_records();
        self.redeliveries.forget_records();
        self.cache.clear();
    }

    /// When to call [`Self::expire`] and [`Self::look_at_heads`] next, in node time.
    pub fn next_deadline(&self) -> Option<u64> {
        self.flight.next_deadline().into_iter().chain(self.next_due()).chain(self.next_look()).min()
    }

    /// When the next deferred message or part of a replay is due, in node time.
    fn next_due(&self) -> Option<u64> {
        let due = self.deferred.first().map(|(key, _)| key.at);
        due.into_iter().chain(self.redeliveries.next_due()).min()
    }

    /// Take what the next commit must write.
    pub fn take_pending(&mut self) -> Pending {
        self.redeliveries.forget(self.pending.finished.iter().map(|span| (span.first, span.end())));
        std::mem::take(&mut self.pending)
    }

    /// Put back what a failed commit should have written.
    pub fn restore_pending(&mut self, mut pending: Pending) {
        if !pending.redeliveries.is_empty() {
            // Redeliveries that were emptied since must not come back.
            pending.keep_redeliveries(&self.held_numbers().into_iter().collect());
        }
        pending.append(self.take_pending());
        self.pending = pending;
    }

    /// The messages in all places behind the cursor, unsorted: see [`in_order`].
    pub fn held(&self) -> Vec<HeldRange> {
        self.list_held(|held| held)
    }

    /// Those of the held messages that have these numbers. They are looked up, so a few of millions cost little.
    pub fn held_within(&self, ranges: &RangeSet) -> impl Iterator<Item = HeldRange> {
        let in_flight = self.flight.window.within(ranges);
        let in_flight = in_flight.map(|(sequence, slot)| self.held_in_flight(sequence, slot).into());
        let requeued = self.requeued.within(ranges).map(|(_, held)| held);
        let deferred = self.deferred.within(ranges).map(|(key, Deferred { attempts, due, length })| {
            HeldRange { first: key.sequence, count: 1, due, attempts, length }
        });
        let parked = self.parked_within(ranges).map(|(first, attempts)| HeldRange {
            first,
            count: 1,
            attempts,
            ..HeldRange::default()
        });
        let others = parked.chain(self.redeliveries.within(ranges)).chain(self.failed.within(ranges));
        in_flight.chain(requeued).chain(deferred).chain(others)
    }

    /// The parked messages with these numbers, each with its deliveries so far.
    fn parked_within(&self, ranges: &RangeSet) -> impl Iterator<Item = (u64, u16)> {
        ranges.ranges().flat_map(|range| self.parked.range(range)).map(|(it, attempts)| (*it, *attempts))
    }

    /// Where a page of held messages ends that begins at the number `from`: no place that may have millions has more than `count`
    /// entries in it. `None` if the page has all the rest.
    pub fn page_end(&self, from: u64, count: usize) -> Option<u64> {
        let ends = [
            self.flight.window.range(from, u64::MAX).nth(count).map(|(sequence, _)| sequence),
            self.requeued.sorted_from(from).nth(count),
            self.deferred.page_end(from, count),
            self.parked.range(from..).nth(count).map(|(sequence, _)| *sequence),
            self.since().overlapping(from, u64::MAX).nth(count).map(|(first, ..)| first),
        ];
        ends.into_iter().flatten().min()
    }

    /// The numbers of all held messages, which take half the memory.
    pub fn held_numbers(&self) -> Vec<(u64, u64)> {
        self.list_held(|held| (held.first, held.first + held.count))
    }

    fn list_held<T>(&self, entry: impl Fn(HeldRange) -> T) -> Vec<T> {
        // A list that grows leaves its smaller forms behind in the heap.
        let mut list = Vec::with_capacity(self.held_entries() + self.flight.window.len() as usize);
        self.held_within(&RangeSet::all()).for_each(|held| list.push(entry(held)));
        list
    }

    /// When messages were queued for redelivery in the channel that it is not done with.
    pub const fn since(&self) -> &RangeMap<u64> {
        self.redeliveries.all_sinces()
    }

    /// The lowest number of a message that waits to be delivered or answered. Deferred messages do not count. Looks at
    /// a limited number of messages that were given back.
    pub fn oldest(&self, tail: &Tail) -> Option<u64> {
        let in_flight = self.flight.window.iter().next().map(|(sequence, _)| sequence);
        in_flight.into_iter().chain(self.next_in_line(tail)).min()
    }

    /// The lowest number that a topic in memory keeps for this channel. If a link breaks, the channel is made anew, and needs the
    /// messages that were on their way.
    pub fn lowest_needed(&self, tail: &Tail) -> u64 {
        let next = self.cursor.next;
        if !self.storage.in_memory || self.links.is_empty() {
            return next;
        }
        self.oldest(tail).map_or(next, |it| it.clamp(next.saturating_sub(self.storage.depth_max), next))
    }

    /// The lowest number among the first messages that wait to be delivered again.
    fn oldest_requeued(&self) -> Option<u64> {
        self.requeued.ranges().take(REQUEUED_SEEN).map(|(first, _)| first).min()
    }

    /// Number of messages that have reached the channel when the topic's fan-out mark is at `mark`.
    pub const fn message_count(&self, mark: u64) -> u64 {
        if self.follows() { mark.saturating_sub(self.count_base) } else { self.redeliveries.total }
    }

    pub fn deferred_count(&self) -> u64 {
        (self.deferred.len() + self.parked.len() - self.blocked_by_key()) as u64
            + self.redeliveries.deferred()
    }

    /// Number of entries for deferred and requeued messages, which deferred publishes add to.
    ///
    /// Those that wait behind their key have a limit of their own. Only deferred publishes that are due can exceed it, and
    /// then they count here.
    pub fn set_aside(&self) -> usize {
        self.deferred.len() + self.parked.len() - self.blocked_by_key().min(key_order::BEHIND_MAX)
            + self.requeued.len()
    }

    /// The same with all that wait behind their key.
    pub fn held_entries(&self) -> usize {
        self.deferred.len() + self.parked.len() + self.requeued.len() + self.redeliveries.entries()
    }

    /// Number of messages that the channel is not done with.
    pub fn unfinished(&self, tail: &Tail) -> u64 {
        self.depth(tail) + self.flight.window.len() + self.deferred_count()
    }

    /// The depth that users see: all unfinished messages that are neither in flight nor deferred. That includes the failed ones,
    /// for the moment until they are dead letters.
    pub fn depth(&self, tail: &Tail) -> u64 {
        let set_aside = self.requeued.messages() + self.redeliveries.waiting() + self.failed.len();
        self.in_line(tail) + set_aside + self.blocked_by_key() as u64
    }

    /// Messages that wait for their first delivery.
    fn in_line(&self, tail: &Tail) -> u64 {
        if self.follows() { tail.shown().saturating_sub(self.cursor.passed) } else { 0 }
    }

    /// Whether the order of keys leaves nothing to deliver, although messages wait.
    pub fn waits_for_keys(&self, tail: &Tail) -> bool {
        !self.paused && !self.has_more(tail) && (self.blocked_by_key() > 0 || self.is_stuck())
    }

    /// Whether something is left to deliver now.
    pub fn has_more(&self, tail: &Tail) -> bool {
        let new = || self.redeliveries.waiting() > 0 || self.cursor.next < tail.mark();
        let is_ready = !self.requeued.is_empty() || self.has_key_turn() || (!self.is_stuck() && new());
        !self.paused && is_ready
    }
}
