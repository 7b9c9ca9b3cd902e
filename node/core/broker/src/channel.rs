//! A channel: the lock around its [`Queue`], its consumers, and its reads from the journal.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering},
};

use bruit_delivery::{
    client::Client,
    dead_letters::dead_letter_channel,
    latency::Latencies,
    pending::Pending,
    queue::{
        Moment, Output, Queue,
        delivery::{Stop, Taken, Want},
    },
    tail::{DeferredRecord, Tail},
    wait_queue::{Action, Consumer, WaitQueue, WaitState},
};
use bruit_journal::{
    checkpoint::ChannelState,
    known_replays::KnownReplays,
    ranges::{RangeMap, RangeSet},
};
use bruit_policy::standing::Ruling;
use bruit_wire::{ChannelName, TopicKey};
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use self::allowance::Allowance;
use crate::{clock::millis, log::commits::ChannelProgress, shared::Shared, timer::Timed};

pub(crate) mod allowance;
mod answers;
pub(crate) mod boundaries;
pub(super) mod bounds;
pub(crate) mod consumed;
mod damaged;
mod expiry;
mod failover;
pub(crate) mod figures;
mod gate;
mod leases;
mod letters;
pub(crate) mod picked;
mod reading;
mod relayed;
mod replays;
mod sorting;
pub(crate) mod stay;
pub(crate) mod unfinished;
mod watchers;

/// A channel of a topic.
#[derive(Debug)]
pub struct Channel {
    number: u64,
    topic: TopicKey,
    name: ChannelName,
    shared: Arc<Shared>,
    tail: Arc<Mutex<Tail>>,
    /// Counts changes of the topic's figures and of its channels'.
    moves: Arc<AtomicU64>,
    /// Whether the channel gets what is published, and not only redeliveries.
    follows: bool,
    /// A channel that turns out to be older is given the earlier messages, up to this number.
    began: AtomicU64,
    /// See [`Channel::has_beginning`].
    has_beginning: AtomicBool,
    /// A copy of `WaitQueue::is_ranked` that can be read without the lock.
    ranked: AtomicBool,
    /// Whether a failover ends, so that another node is about to serve the channel.
    is_halted: AtomicBool,
    /// See [`Channel::is_only_relayed`].
    has_own_use: AtomicBool,
    /// See [`Channel::priority`].
    priority: AtomicI64,
    state: Mutex<ChannelCore>,
}

#[derive(Debug)]
struct ChannelCore {
    queue: Queue,
    waiters: WaitQueue<Client>,
    /// Whether a run is being read back from the journal.
    loading: bool,
    /// When the timer calls this channel next, node time in ms.
    scheduled: u64,
    /// Whether the commit loop knows that there is something to write.
    dirty: bool,
    /// Whether messages that are out of attempts are being dead-lettered.
    failing: bool,
    /// Whether it is listed as a channel in which dead letters wait.
    has_letters: bool,
    /// Whether a task has been told that messages are too old or too many.
    over_bounds: bool,
    /// An expired message that blocks delivery until it is removed.
    too_old: Option<bounds::Overage>,
    /// See [`Channel::old_filters`].
    old_filters: Vec<bounds::OldFilter>,
    /// Whether publishes are refused because too many messages wait.
    full: bool,
    /// See [`Channel::set_depth_elsewhere`].
    depth_elsewhere: u64,
    /// `None` unless it has the policy `rate` or `concurrency`.
    allowance: Option<Box<Allowance>>,
    deleted: bool,
    /// See [`Channel::missed`].
    missed: u64,
    /// See [`Channel::finished_elsewhere`].
    finished_elsewhere: u64,
    /// How many damaged messages lay behind the cursor when that was last counted.
    passed_damaged: u64,
    damaged: damaged::Damaged,
    known_replays: KnownReplays,
    /// Redeliveries of a failover that this process has queued or taken over, with their due times.
    resumed: RangeMap<u64>,
    /// See [`Channel::recovered_reentries`].
    recovered: boundaries::Reentries,
    /// Messages delivered, by how near the consumer is.
    delivered: [u64; 3],
    /// How long messages take, if latencies are kept.
    latencies: Option<Latencies>,
}

/// Why a subscription is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SubscribeError {
    /// The channel is being deleted.
    Deleted,
    /// The channel has reached its limit of consumers.
    TooManyConsumers,
}

impl Channel {
    pub(super) fn new(
        number: u64,
        topic: TopicKey,
        name: ChannelName,
        shared: Arc<Shared>,
        (tail, moves): (Arc<Mutex<Tail>>, Arc<AtomicU64>),
        mut queue: Queue,
    ) -> Arc<Self> {
        expiry::serve_amqp(&mut queue, &topic, &name, &shared);
        let latency = &shared.latency;
        let latencies = (!latency.percentiles.is_empty())
            .then(|| Latencies::new(shared.clock.now(), millis(latency.window)));
        // The former server still lists these when it returns, although they may be finished here by then.
        let is_taken_over = topic.is_replica() && queue.follows();
        let resumed = if is_taken_over { queue.since().clone() } else { RangeMap::default() };
        let state = ChannelCore {
            queue,
            waiters: WaitQueue::default(),
            loading: false,
            scheduled: u64::MAX,
            dirty: false,
            failing: false,
            has_letters: false,
            over_bounds: false,
            too_old: None,
            old_filters: Vec::new(),
            full: false,
            depth_elsewhere: 0,
            allowance: None,
            deleted: false,
            missed: 0,
            finished_elsewhere: 0,
            passed_damaged: 0,
            damaged: damaged::Damaged::default(),
            known_replays: KnownReplays::default(),
            resumed,
            recovered: boundaries::Reentries::default(),
            delivered: [0; 3],
            latencies,
        };
        let (follows, ranked) = (state.queue.follows(), AtomicBool::new(false));
        let (began, state) = (AtomicU64::new(state.queue.cursor.next), Mutex::new(state));
        let has_beginning = AtomicBool::new(false);
        Arc::new(Self {
            number,
            topic,
            name,
            shared,
            tail,
            moves,
            follows,
            began,
            has_beginning,
            ranked,
            is_halted: AtomicBool::new(false),
            has_own_use: AtomicBool::new(false),
            priority: AtomicI64::new(i64::MIN),
            state,
        })
    }

    /// The number of the first message that it has had. 0 if it is to get no earlier ones in any case.
    pub(crate) fn began(&self) -> u64 {
        self.began.load(Ordering::Relaxed)
    }

    /// Have it begin with the message `first`, unless it began earlier. Return where it began.
    pub(crate) fn begin_at(&self, first: u64) -> u64 {
        self.began.fetch_min(first, Ordering::Relaxed)
    }

    /// The channel's number, unique over the node's life.
    pub const fn number(&self) -> u64 {
        self.number
    }

    /// Its topic's name and owner.
    pub const fn topic_key(&self) -> &TopicKey {
        &self.topic
    }

    /// The channel's name.
    pub const fn name(&self) -> &ChannelName {
        &self.name
    }

    /// Lock the state for a change, and mark the topic's figures as stale.
    fn change(&self) -> MutexGuard<'_, ChannelCore> {
        let mut state = self.state.lock();
        if state.queue.max_attempts.drop {
            state.queue.spares_failed =
                self.ruling_on_dropping(&state.queue) != Ruling::Act && self.has_dead_letters();
        }
        self.moved();
        state
    }

    /// Mark the topic's figures as stale. The relay calls this when it has served a consumer of this channel.
    pub fn moved(&self) {
        self.moves.fetch_add(1, Ordering::Relaxed);
    }

    /// Add a consumer.
    ///
    /// # Errors
    /// The channel is deleted or full.
    pub fn subscribe(&self, client: &Arc<Client>) -> Result<(), SubscribeError> {
        let mut state = self.change();
        if state.deleted {
            return Err(SubscribeError::Deleted);
        }
        let limit = self.shared.limits.max_channel_consumers;
        if limit > 0 && state.waiters.all().len() >= limit {
            return Err(SubscribeError::TooManyConsumers);
        }
        if client.is_relay() {
            state.queue.note_link(client.id);
        } else {
            self.note_own_use();
        }
        state.waiters.join(client);
        self.ranked.store(state.waiters.is_ranked(), Ordering::Relaxed);
        Ok(())
    }

    /// Remove a consumer whose connection is gone, and make its messages in flight available at once. Return
    /// whether it was the last consumer.
    pub(super) fn leave(self: &Arc<Self>, client: &Arc<Client>) -> bool {
        let mut state = self.change();
        let released = state.queue.release(client.id, &self.tail.lock());
        if released > 0 {
            self.dispatch_pending(&mut state);
        }
        state.waiters.leave(client);
        self.schedule(&mut state);
        state.waiters.all().is_empty()
    }

    /// Append the messages that a client has room for to `out`, and return their number. Call this whenever the
    /// client's task runs: it costs next to nothing while there is nothing to do. If there are no messages, or
    /// they must be read back first, the client is woken when it should try again.
    pub fn take(self: &Arc<Self>, client: &Arc<Client>, want: Want<'_>, out: &mut Output) -> u64 {
        match client.waiter().poll(want.messages > 0 && want.bytes > 0) {
            Action::Look => self.serve(client, want, out),
            Action::Sleep => 0,
            Action::MakeWay if !self.ranked.load(Ordering::Relaxed) => 0,
            Action::MakeWay | Action::WakeNext => {
                self.wake();
                0
            }
        }
    }

    fn serve(self: &Arc<Self>, client: &Arc<Client>, mut want: Want<'_>, out: &mut Output) -> u64 {
        let room = want.messages;
        let (now, before) = (self.shared.clock.now(), out.len());
        let mut state = self.change();
        want.messages = room.min(self.allowed(&mut state));
        let allowed = want.messages;
        let ChannelCore { queue, waiters, .. } = &mut *state;
        let yields = waiters.yield_to_others(client, || queue.has_more(&self.tail.lock()));
        if yields && queue.offers_for(client.id).next().is_none() {
            return 0;
        }
        if allowed == 0 || self.is_held_back() || !self.prepare_delivery(queue) {
            waiters.wait(client, WaitState::Waiting);
            return 0;
        }
        let (Taken { messages, stop, prefetch }, more) = {
            let tail = self.tail.lock();
            let taken = state.queue.take_with_offers(now, &tail, (want, yields), out);
            (taken, state.queue.has_more(&tail))
        };
        state.note_delivered(out.range(before..));
        state.spend(messages);
        self.show_priority(&state);
        client.add_in_flight(messages);
        client.message_count.fetch_add(messages, Ordering::Relaxed);
        if messages > 0 {
            state.waiters.took(client, now);
        }
        if let Some(count) = state.delivered.get_mut(client.proximity() as usize) {
            *count += messages;
        }
        match stop {
            Stop::Full if messages < room && self.allowed(&mut state) == 0 => {
                state.waiters.wait(client, WaitState::Waiting)
            }
            Stop::Full => {
                state.waiters.served(client, messages < room);
                if more {
                    // No other consumer should sleep while messages wait.
                    state.waiters.wake_next();
                }
            }
            Stop::Empty | Stop::Overdue => state.waiters.wait(client, WaitState::Waiting),
            Stop::Turn => {
                state.waiters.served(client, true);
                client.signal.wake();
            }
            Stop::Cold(run, reader) => {
                state.waiters.wait(client, WaitState::Reading);
                self.load(&mut state, run, reader);
            }
            Stop::TooOld(sequence) => {
                state.waiters.wait(client, WaitState::Reading);
                state.too_old = Some(bounds::Overage { sequence, below_stamp: state.queue.lowest.stamp });
                self.note_excess(&mut state);
            }
        }
        if state.full {
            self.watch_depth(&mut state);
        }
        if let Some((run, reader)) = prefetch {
            self.load(&mut state, run, reader);
        }
        self.schedule(&mut state);
        if !state.queue.pending.is_empty() || !state.queue.failed.is_empty() {
            self.dispatch_pending(&mut state);
        }
        messages
    }

    /// Whether its messages can become dead letters.
    pub fn has_dead_letters(&self) -> bool {
        dead_letter_channel(self.topic.name(), &self.name).is_some()
    }

    /// Accept the messages that the fan-out mark has passed, and wake a consumer. It has also passed so many `unused`
    /// numbers. Return the lowest number that it still needs.
    pub(super) fn advance(self: &Arc<Self>, deferred: &[DeferredRecord], unused: u64) -> u64 {
        // Nothing that is published reaches a channel that gets only redeliveries.
        let deferred = if self.follows { deferred } else { &[] };
        let mut state = self.change();
        state.queue.pass_unused(unused);
        for record in deferred {
            state.queue.defer(record, self.shared.clock.monotonic(record.due));
        }
        if state.queue.expect_unsorted() || !deferred.is_empty() || state.queue.is_amqp() {
            self.schedule(&mut state);
        }
        let mut needed = state.queue.cursor.next;
        if state.queue.storage.depth_max < u64::MAX {
            self.overflow(&mut state, "--mem-queue-size", |queue, tail| {
                queue.keep_newest(tail);
                needed = queue.lowest_needed(tail);
            });
        }
        if state.queue.bounds.max_depth.is_some() {
            self.watch_depth(&mut state);
        }
        state.waiters.wake_next();
        needed
    }

    /// Drop the messages below `end` that wait for their first delivery, and return the cursor.
    pub(super) fn drop_in_line_below(&self, end: u64) -> u64 {
        let mut state = self.change();
        self.overflow(&mut state, "--mem-queue-bytes", |queue, tail| queue.drop_in_line_below(end, tail));
        state.queue.cursor.next
    }

    /// Wake a consumer: there are new messages, or the last one called cannot take them.
    pub fn wake(&self) {
        self.state.lock().waiters.wake_next();
    }

    /// Wake every consumer that waits, for messages or for the disk.
    pub(crate) fn wake_all(&self) {
        self.state.lock().waiters.wake_all();
    }

    /// Pause or resume deliveries.
    pub(super) fn set_paused(&self, paused: bool) {
        let mut state = self.change();
        state.queue.paused = paused;
        state.waiters.wake_all();
    }

    /// Drop all messages below `end`, including those in flight and deferred.
    pub(super) fn empty_below(self: &Arc<Self>, end: u64) {
        let mut state = self.change();
        let tail = self.tail.lock();
        let before = state.queue.unfinished(&tail);
        let lost = state.queue.empty_below(end, &tail);
        let count = before.saturating_sub(state.queue.unfinished(&tail));
        drop(tail);
        state.queue.done_count += count;
        self.count_gap(&mut state, count, "it was emptied");
        self.schedule(&mut state);
        for client in state.waiters.all() {
            client.lost(lost.get(&client.id).copied().unwrap_or_default());
        }
    }

    /// End the channel: drop its messages, close its consumers' connections, and write nothing more for it.
    pub(super) fn delete(&self) {
        let mut state = self.change();
        state.deleted = true;
        self.set_full(&mut state, false);
        state.queue.empty(&self.tail.lock());
        state.queue.cursor.next = u64::MAX;
        state.queue.take_pending();
        state.waiters.dissolve();
        state.waiters.all().iter().for_each(|client| client.close());
    }

    /// The cursor, and the messages in flight, requeued or deferred; for reclaim.
    pub(super) fn cursor_and_held(&self) -> (u64, RangeSet) {
        let state = self.state.lock();
        let next = state.queue.cursor.next;
        let mut held = state.queue.held_numbers();
        drop(state);
        held.sort_unstable_by_key(|(first, _)| *first);
        (next, held.into_iter().collect())
    }

    /// The lowest number of a message that waits to be delivered or answered.
    pub fn oldest(&self) -> Option<u64> {
        self.state.lock().queue.oldest(&self.tail.lock())
    }

    /// Number of entries for deferred and requeued messages that no consumer has taken since.
    pub(super) fn set_aside(&self) -> usize {
        self.state.lock().queue.set_aside()
    }

    /// The same with those that wait behind their key, and redeliveries. Listing the channel's messages takes that long.
    pub(super) fn held_entries(&self) -> usize {
        self.state.lock().queue.held_entries()
    }

    /// The channel's state for a checkpoint.
    pub(super) fn snapshot(&self) -> ChannelState {
        let state = self.state.lock();
        let mut copied = state.queue.snapshot(&self.tail.lock());
        copied.unknown = state.damaged.owed(&copied.unknown);
        drop(state);
        if self.topic.is_replica() {
            // The copies know for each channel what it lacks.
            copied.unknown = RangeSet::default();
        }
        copied.state(self.name.as_str())
    }

    /// Put a recovered channel on the timer.
    pub(super) fn start(self: &Arc<Self>) {
        self.schedule(&mut self.state.lock());
    }

    fn now(&self) -> Moment {
        Moment { node: self.shared.clock.now(), wall: self.shared.clock.wall_without_lead() }
    }

    fn dispatch_pending(self: &Arc<Self>, state: &mut ChannelCore) {
        if !state.dirty && !state.queue.pending.is_empty() {
            state.dirty = true;
            self.shared.commits.note_channel(Arc::clone(self) as _, self.shared.clock.now());
        }
        if state.queue.take_wakeup() {
            state.waiters.wake_next();
        }
        self.free_places(state);
        if !state.failing && !state.queue.failed.is_empty() {
            state.failing = true;
            self.shared.failing.note(&self.topic, &self.name);
        }
    }

    fn schedule(self: &Arc<Self>, state: &mut ChannelCore) {
        if state.queue.is_amqp() {
            self.look_at_heads(state);
        } else if !self.follows {
            self.list_letters(state);
        }
        self.report_places(state);
        let sorting = state.queue.is_due_to_sort().then(|| self.shared.clock.now() + 1);
        let next =
            state.queue.next_deadline().into_iter().chain(state.waiters.look_at()).chain(sorting).min();
        if let Some(at) = next.filter(|at| *at < state.scheduled) {
            state.scheduled = at;
            self.shared.timer.schedule(at, self);
        }
    }
}

impl Timed for Channel {
    fn number(&self) -> u64 {
        self.number
    }

    fn expire(self: Arc<Self>) {
        let now = self.now();
        let mut state = self.change();
        state.scheduled = u64::MAX;
        let lost = state.queue.expire(now, &self.tail.lock());
        for client in state.waiters.all() {
            if let Some(count) = lost.get(&client.id) {
                client.lost(*count);
            }
        }
        self.sort(&mut state, now.node);
        state.waiters.look_again(now.node);
        if state.queue.take_news_of_offers() {
            state.waiters.wake_all();
        }
        self.dispatch_pending(&mut state);
        self.schedule(&mut state);
        state.waiters.wake_next();
    }
}

impl ChannelProgress for Channel {
    fn topic(&self) -> &TopicKey {
        &self.topic
    }

    fn name(&self) -> &ChannelName {
        &self.name
    }

    fn take_pending(&self) -> Pending {
        let mut state = self.change();
        state.dirty = false;
        state.queue.dropped.stamp(self.shared.clock.now());
        state.queue.take_pending()
    }

    fn restore_pending(self: Arc<Self>, pending: Pending) {
        let mut state = self.change();
        if !state.deleted {
            state.queue.restore_pending(pending);
            self.dispatch_pending(&mut state);
        }
    }
}

impl ChannelCore {
    /// Remember when these messages were published, if latencies are kept.
    fn note_delivered<'a>(&mut self, frames: impl Iterator<Item = &'a Bytes>) {
        let Some(latencies) = &mut self.latencies else { return };
        latencies.delivered(frames);
        let window = &self.queue.flight.window;
        if latencies.is_crowded(window.len()) {
            latencies.keep(window.iter().map(|(sequence, _)| sequence));
        }
    }
}
