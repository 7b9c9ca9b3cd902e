//! The records of each commit on their way to the replicas, and which publishers may be answered.
//!
//! The commit loop posts what it writes while it writes it. Each stream to a replica takes it from here, and says what
//! the replica has confirmed.
//!
//! A batch with messages *waits* until enough replicas have confirmed it. A replica that joins meanwhile gets it too. If its
//! [`outcome`] comes sooner, the batch is *short*: its publishers are refused, or get their `OK` on too few disks, which is
//! counted. The stream stays all the same, unless its [`pace`] says that the replica is gone.
//!
//! Times are in milliseconds, and come from [`Outbox::tick`]. They leave out this node's own pauses, which are no fault of
//! a replica.

mod outcome;
mod pace;

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use bruit_delivery::Signal;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use self::{
    outcome::{Outcome, Short},
    pace::{Pace, Verdict},
};
use super::{chunk::Scattered, hold::Hold};
use crate::config::{Limits, ReplicationConfig};

/// Publishers stop at `max_unconfirmed`, but consumers' records queue up behind theirs. At so many times that, batches are refused.
const OVERFLOW: usize = 3;

/// The streams whose replicas keep publishers waiting.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Overdue {
    /// They may still confirm.
    pub slow: Vec<u64>,
    /// They have been silent for seconds, or have fallen too far behind.
    pub late: Vec<u64>,
}

/// What one commit writes for a replica to keep.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Parcel {
    /// The number of the batch.
    pub number: u64,
    /// Its records.
    pub chunks: Vec<Scattered>,
}

/// What one commit writes for all replicas to keep.
#[derive(Debug, Default)]
pub(crate) struct Posting {
    /// The records of this node's own topics; none if the outbox was off when the commit began.
    pub(crate) own: Vec<Scattered>,
    /// The records of the absent owners that this node serves.
    pub(crate) served: BTreeMap<u64, Vec<Scattered>>,
    /// How many messages of clients are to be copied.
    pub(crate) messages: u64,
}

/// Whose records a stream carries.
#[derive(Debug, Clone, Default)]
pub struct Cargo {
    /// Whether this node's own are among them.
    pub own: bool,
    /// The absent owners.
    pub served: Vec<u64>,
}

/// The streams to replicas, and what is on its way to them.
#[derive(Debug)]
pub struct Outbox {
    config: ReplicationConfig,
    /// Whether there is any stream, or one is expected.
    is_on: AtomicBool,
    /// No batch up to this one waits.
    copied: AtomicU64,
    /// The latest batch that was short.
    last_short: AtomicU64,
    /// On while the batches that wait take `unconfirmed_max` bytes or more.
    pub(crate) for_room: Hold,
    /// On while the replicas that are [needed](Self::need) are missing or silent. A request that has a time limit should wait
    /// before it is stored, or its retry would be a duplicate.
    pub for_replica: Hold,
    unconfirmed_max: usize,
    lag_max: usize,
    /// Asks for a tick during a [rest](Self::rest).
    wants_tick: Notify,
    state: Mutex<OutboxState>,
}

#[derive(Debug, Default)]
struct OutboxState {
    now: u64,
    /// Whether ticks are rare, so that `now` may be long past.
    is_resting: bool,
    /// The latest batch that was posted.
    last: u64,
    streams: BTreeMap<u64, StreamQueue>,
    expects_replica: bool,
    /// See [`Outbox::need`].
    needed: usize,
    /// See [`Outbox::close`].
    is_closing: bool,
    /// See [`Outbox::extend_timeouts`].
    extra_ms: u64,
    /// See [`Outbox::allow_for_distance`].
    allowance: u64,
    /// The first batch that waits, and all later ones with own records. A replica that joins needs them without a gap.
    waiting: VecDeque<Waiting>,
    waiting_bytes: usize,
    /// Woken once the batch waits no more.
    waiters: BTreeMap<u64, Vec<Arc<Signal>>>,
    /// The latest short batches.
    short: VecDeque<Short>,
    /// Whether the latest batch with messages was short.
    was_short: bool,
    /// Messages that were acknowledged although they were short.
    lone_messages: u64,
}

#[derive(Debug)]
struct Waiting {
    parcel: Parcel,
    messages: u64,
    posted: u64,
    /// The largest allowance for distance since then.
    allowance: u64,
}

/// A batch that a replica has yet to confirm.
#[derive(Debug)]
struct Unconfirmed {
    number: u64,
    messages: u64,
    /// Since when the replica owes that.
    since: u64,
}

#[derive(Debug, Default)]
struct StreamQueue {
    cargo: Cargo,
    parcels: VecDeque<Parcel>,
    bytes: usize,
    /// With more bytes than these, it is lost.
    bytes_max: usize,
    unconfirmed: VecDeque<Unconfirmed>,
    /// Whether publishers wait for this replica.
    counts: bool,
    /// Whether it has fallen too far behind.
    is_lost: bool,
    pace: Pace,
    woken: Arc<Notify>,
}

impl Outbox {
    pub(crate) fn new(config: ReplicationConfig, limits: &Limits) -> Self {
        let (is_on, copied, last_short, for_room, for_replica, wants_tick, state) = Default::default();
        let (unconfirmed_max, lag_max) = (limits.max_unconfirmed, limits.max_replica_lag);
        Self {
            config,
            is_on,
            copied,
            last_short,
            for_room,
            for_replica,
            unconfirmed_max,
            lag_max,
            wants_tick,
            state,
        }
    }

    /// The settings.
    pub const fn config(&self) -> &ReplicationConfig {
        &self.config
    }

    /// Whether commits have to gather their records for replicas.
    pub fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    pub(crate) fn copied(&self) -> u64 {
        self.copied.load(Ordering::Acquire)
    }

    /// Hand the records of a batch to the streams. Every batch is posted, in order.
    pub(crate) fn post(&self, number: u64, Posting { own, served, messages }: Posting) {
        let mut state = self.state.lock();
        let now = state.now;
        debug_assert!(state.last < number, "batch {number} is posted after {}", state.last);
        state.last = number;

        for stream in state.streams.values_mut() {
            let others = stream.cargo.served.iter().filter_map(|owner| served.get(owner));
            let chunks =
                stream.cargo.own.then_some(&own).into_iter().chain(others).flatten().cloned().collect();
            stream.push(Parcel { number, chunks }, messages, now);
        }

        if messages > 0 || (!own.is_empty() && !state.waiting.is_empty()) {
            let parcel = Parcel { number, chunks: own };
            state.waiting_bytes += parcel.bytes();
            let allowance = state.allowance;
            state.waiting.push_back(Waiting { parcel, messages, posted: now, allowance });
        }
        self.advance(state);
    }

    /// Post to a new stream from now on, beginning with the batches that wait. The returned notification tells of them.
    pub fn join(&self, stream: u64, cargo: Cargo) -> Arc<Notify> {
        let mut state = self.state.lock();
        let mut queue = StreamQueue { cargo, bytes_max: self.lag_max, ..StreamQueue::default() };
        if queue.cargo.own {
            // What has piled up without it is not its lag. Otherwise no replica could ever end a long wait.
            queue.bytes_max += state.waiting_bytes;
            state.waiting.iter().for_each(|it| queue.push(it.parcel.clone(), it.messages, state.now));
        }
        let woken = Arc::clone(&queue.woken);
        state.streams.insert(stream, queue);
        self.advance(state);
        woken
    }

    /// Post nothing more to a stream, and let nobody wait for it.
    pub fn leave(&self, stream: u64) {
        let mut state = self.state.lock();
        state.streams.remove(&stream);
        self.advance(state);
    }

    /// Say for which streams publishers wait, and whether they should wait for more if those are too few.
    pub fn count(&self, counting: &[u64], expects_replica: bool) {
        let mut state = self.state.lock();
        let now = state.now;
        for (id, stream) in &mut state.streams {
            let counted_before = std::mem::replace(&mut stream.counts, counting.contains(id));
            if stream.counts && !counted_before && !stream.is_late() {
                stream.unconfirmed.iter_mut().for_each(|batch| batch.since = now);
            }
        }
        state.expects_replica = expects_replica;
        self.advance(state);
    }

    /// Say how many replicas must have a batch before its publishers hear `OK`, however long that takes.
    pub fn need(&self, replicas: usize) {
        let mut state = self.state.lock();
        // A node that stops leaves the mesh, which makes no message safer.
        if !state.is_closing && std::mem::replace(&mut state.needed, replicas) != replicas {
            self.advance(state);
        }
    }

    /// Note that the node stops. Batches that lack a needed replica are refused from now on, once they are overdue.
    pub fn close(&self) {
        let mut state = self.state.lock();
        state.is_closing = true;
        self.advance(state);
    }

    /// Note that a batch could not be written. Its publishers need no replica to hear that.
    pub(crate) fn fail(&self, number: u64) {
        let mut state = self.state.lock();
        if let Some(batch) = state.waiting.back_mut().filter(|batch| batch.parcel.number == number) {
            batch.messages = 0;
            self.advance(state);
        }
    }

    /// Take what should go over a stream next.
    ///
    /// # Errors
    /// The replica has fallen too far behind, and has to begin again.
    pub fn take(&self, stream: u64) -> Result<Option<Parcel>, Behind> {
        let mut state = self.state.lock();
        let stream = state.streams.get_mut(&stream).filter(|stream| !stream.is_lost).ok_or(Behind)?;
        let parcel = stream.parcels.pop_front();
        stream.bytes -= parcel.as_ref().map_or(0, Parcel::bytes);
        if stream.parcels.is_empty() {
            stream.bytes_max = self.lag_max;
        }
        Ok(parcel)
    }

    /// Note that the replica at the end of a stream has every batch up to `number`.
    pub fn confirm(&self, stream: u64, number: u64) {
        let mut state = self.state.lock();
        let now = state.now;
        if let Some(stream) = state.streams.get_mut(&stream) {
            stream.pace.confirmed = Some(now);
            let confirmed = stream.unconfirmed.partition_point(|batch| batch.number <= number);
            stream.unconfirmed.drain(..confirmed);
        }
        self.advance(state);
    }

    /// Note that bytes are arriving at the end of a stream, and that the replica has stored all before them.
    pub fn note_receiving(&self, stream: u64) {
        let OutboxState { now, streams, is_resting, .. } = &mut *self.state.lock();
        streams.entry(stream).and_modify(|stream| stream.pace.received = Some(*now));
        if *is_resting {
            self.wants_tick.notify_one();
        }
    }

    /// Say how much longer `publishers` wait because their replicas are far away, and how much longer each stream may take.
    pub fn allow_for_distance(&self, publishers: u64, streams: &[(u64, u64)]) {
        let mut state = self.state.lock();
        if std::mem::replace(&mut state.allowance, publishers) < publishers {
            state.waiting.iter_mut().for_each(|batch| batch.allowance = batch.allowance.max(publishers));
        }
        for (id, allowance) in streams {
            state.streams.entry(*id).and_modify(|stream| stream.pace.allowance = *allowance);
        }
    }

    /// Wake the task that writes to a stream.
    pub fn wake(&self, stream: u64) {
        if let Some(stream) = self.state.lock().streams.get(&stream) {
            stream.woken.notify_one();
        }
    }

    /// Give replicas so much longer than usual to confirm a batch.
    pub fn extend_timeouts(&self, extra_ms: u64) {
        self.state.lock().extra_ms = extra_ms;
    }

    /// Return whether nothing depends on the time. If so, the next tick can wait until it is [wanted](Self::tick_wanted).
    pub fn rest(&self) -> bool {
        let mut state = self.state.lock();
        let is_idle = state.is_idle();
        state.is_resting |= is_idle;
        is_idle
    }

    /// Wait until a rest has to end.
    pub async fn tick_wanted(&self) {
        self.wants_tick.notified().await;
    }

    /// Tell the time, and learn which replicas are overdue.
    pub fn tick(&self, now: u64) -> Overdue {
        let mut state = self.state.lock();
        state.now = state.now.max(now);
        if std::mem::take(&mut state.is_resting) {
            state.restart_timeouts();
        }
        self.advance(state);

        let mut state = self.state.lock();
        let mut overdue = Overdue::default();
        let (extra, given_up) = (state.extra_ms, state.copied_or_overdue(&self.config));
        for (id, stream) in &mut state.streams {
            // One that has ceased to count for being late stays so until it has caught up.
            let owed = stream.unconfirmed.front().filter(|_| stream.counts || stream.is_late());
            stream.pace.verdict = match owed {
                _ if stream.is_lost => Verdict::Gone,
                Some(batch) => stream.pace.judge(now, batch.since, extra, given_up < batch.number),
                None => Verdict::Prompt,
            };
            if let Some(batch) = owed {
                stream.pace.note_transfer(now, batch.since);
            }
            match stream.pace.verdict {
                Verdict::Prompt => {}
                Verdict::Slow | Verdict::Late => overdue.slow.push(*id),
                Verdict::Gone => overdue.late.push(*id),
            }
        }
        overdue
    }

    /// Whether a stream's replica owes a batch that is overdue, as of the last tick.
    pub fn is_late(&self, stream: u64) -> bool {
        self.state.lock().streams.get(&stream).is_some_and(StreamQueue::is_late)
    }

    /// How many messages a stream's replica has yet to confirm. `None` if the stream has left some out.
    pub fn unconfirmed_messages(&self, stream: u64) -> Option<u64> {
        let state = self.state.lock();
        let stream = state.streams.get(&stream).filter(|stream| !stream.is_lost)?;
        Some(stream.unconfirmed.iter().map(|batch| batch.messages).sum())
    }

    /// Whether bytes have got through a stream just now.
    pub fn is_advancing(&self, stream: u64) -> bool {
        let state = self.state.lock();
        state.streams.get(&stream).is_some_and(|stream| stream.pace.is_advancing(state.now))
    }

    /// The latest batch that was posted.
    pub fn last(&self) -> u64 {
        self.state.lock().last
    }

    /// Whether all replicas that count have confirmed batch `number` or are late, and whatever up to it waits for another one is overdue.
    pub fn is_flushed(&self, number: u64) -> bool {
        let state = self.state.lock();
        state.copied_or_overdue(&self.config) >= number
            && state.streams.values().all(|stream| !stream.counts || stream.is_late() || stream.has(number))
    }

    /// Whether a late replica still lacks batch `number`, but its bytes advance.
    pub fn is_on_its_way(&self, number: u64) -> bool {
        let state = self.state.lock();
        state.streams.values().any(|it| it.is_late() && !it.has(number) && it.pace.is_advancing(state.now))
    }

    /// Whether a replica has just said that bytes are still arriving. Whatever else this node sends may wait behind them.
    pub fn is_line_busy(&self) -> bool {
        let state = self.state.lock();
        state.streams.values().any(|stream| stream.pace.is_receiving(state.now))
    }

    /// Other nodes that have each new message synced before its publisher hears `OK`.
    pub fn counted(&self) -> usize {
        self.state.lock().streams.values().filter(|stream| stream.counts && !stream.is_late()).count()
    }

    /// How many messages were acknowledged on fewer disks than wanted, since the start.
    pub fn lone_messages(&self) -> u64 {
        self.state.lock().lone_messages
    }

    /// Wake `waiters` once batch `number` waits no more.
    pub(crate) fn wake_once_replicated(&self, number: u64, waiters: impl IntoIterator<Item = Arc<Signal>>) {
        // Without the lock first: most nodes copy nothing.
        if self.copied() < number {
            let mut state = self.state.lock();
            if self.copied() < number {
                state.waiters.entry(number).or_default().extend(waiters);
                return;
            }
        }
        waiters.into_iter().for_each(|signal| signal.wake());
    }

    /// How many replicas have batch `number`, if they are too few.
    pub(crate) fn shortfall(&self, number: u64) -> Option<usize> {
        self.short(number).map(|outcome| outcome.replicas)
    }

    /// Whether batch `number` is refused for lack of replicas.
    pub(crate) fn is_refused(&self, number: u64) -> bool {
        self.short(number).is_some_and(|outcome| outcome.is_refused)
    }

    fn short(&self, number: u64) -> Option<Outcome> {
        if number > self.last_short.load(Ordering::Acquire) {
            return None;
        }
        let state = self.state.lock();
        state.short.iter().rev().find(|short| short.batches.contains(&number)).map(|short| short.outcome)
    }

    /// Let go of the batches that need not wait any more, and wake their publishers.
    fn advance(&self, mut state: MutexGuard<'_, OutboxState>) {
        while let Some(first) = state.waiting.front() {
            let (number, messages) = (first.parcel.number, first.messages);
            let overflow = state.waiting_bytes / OVERFLOW >= self.unconfirmed_max;
            let Some(outcome) = state.outcome(first, &self.config, overflow) else { break };
            state.waiting_bytes -= state.waiting.pop_front().map_or(0, |first| first.parcel.bytes());
            if messages == 0 {
                continue;
            }
            let is_short = outcome.replicas < self.config.others_synced();
            if is_short {
                state.note_short(number, outcome);
                state.lone_messages += if outcome.is_refused { 0 } else { messages };
                self.last_short.store(number, Ordering::Release);
            }
            state.was_short = is_short;
        }

        let copied = state.waiting.front().map_or(state.last, |first| first.parcel.number - 1);
        debug_assert!(
            self.copied() <= copied,
            "a batch waits for replicas after its publishers were answered"
        );
        debug_assert!(!state.waiting.is_empty() || state.waiting_bytes == 0, "bytes wait without a batch");
        self.copied.store(copied, Ordering::Release);
        let is_on = state.expects_replica || state.needed > 0 || !state.streams.is_empty();
        self.is_on.store(is_on, Ordering::Relaxed);
        if state.is_resting && !state.is_idle() {
            self.wants_tick.notify_one();
        }

        self.for_room.set(state.waiting_bytes >= self.unconfirmed_max);
        self.for_replica.set(state.lacks_replica(&self.config));

        if state.waiters.first_key_value().is_some_and(|(first, _)| *first <= copied) {
            let later = state.waiters.split_off(&(copied + 1));
            let woken = std::mem::replace(&mut state.waiters, later);
            drop(state);
            woken.into_values().flatten().for_each(|signal| signal.wake());
        }
    }
}

impl OutboxState {
    fn is_idle(&self) -> bool {
        let is_idle = |it: &StreamQueue| it.unconfirmed.is_empty() && !it.pace.is_receiving(self.now);
        self.waiting.is_empty() && self.streams.values().all(is_idle)
    }

    /// The batches that have ended a rest bear the time at which it began. By that they could be late already.
    fn restart_timeouts(&mut self) {
        self.waiting.iter_mut().for_each(|batch| batch.posted = self.now);
        let unconfirmed = self.streams.values_mut().flat_map(|stream| &mut stream.unconfirmed);
        unconfirmed.for_each(|batch| batch.since = self.now);
    }
}

impl StreamQueue {
    fn push(&mut self, parcel: Parcel, messages: u64, now: u64) {
        // Nothing to keep, so nothing to confirm: most commits of a node that only keeps copies are like that.
        if parcel.chunks.is_empty() || self.is_lost {
            return;
        }
        debug_assert!(
            self.unconfirmed.back().is_none_or(|last| last.number < parcel.number),
            "a replica gets batch {} out of order",
            parcel.number
        );
        self.bytes += parcel.bytes();
        self.is_lost = self.bytes > self.bytes_max;
        self.unconfirmed.push_back(Unconfirmed { number: parcel.number, messages, since: now });
        self.parcels.push_back(parcel);
        self.woken.notify_one();
    }

    fn is_late(&self) -> bool {
        self.pace.verdict >= Verdict::Late
    }

    /// Whether the replica has a batch that was posted to it.
    fn has(&self, number: u64) -> bool {
        !self.is_lost && self.unconfirmed.front().is_none_or(|first| number < first.number)
    }
}

impl Parcel {
    fn bytes(&self) -> usize {
        self.chunks.iter().map(Scattered::bytes).sum()
    }
}

/// A replica does not keep up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("it does not keep up with the commits")]
pub struct Behind;

#[cfg(test)]
mod tests;
