//! A topic: its staged publishes, its committed messages, and its channels.

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use bruit_delivery::{
    queue::{Queue, storage::Storage},
    tail::{Committed, Tail},
};
use bruit_journal::{Durability, Op, Run, admission::Refused, checkpoint::TopicState, ranges::RangeSet};
use bruit_wire::{ChannelName, TopicKey, TopicName, amqp};
use parking_lot::Mutex;

use crate::{
    channel::Channel,
    log::{
        commits::{Change, CommitSource, Stored, Ticket},
        stage::{Stage, Staged},
    },
    shared::Shared,
};

mod ages;
mod backlog;
pub(crate) mod boundaries;
pub(crate) mod browse;
pub(crate) mod directory;
mod entrance;
mod events;
mod figures;
pub(crate) mod find;
pub(crate) mod history;
mod keys;
mod late;
mod memory;
pub(crate) mod parts;
mod policies;
mod recovery;
mod replication;
mod resume;
pub(crate) mod stager;
pub(crate) mod terms;
pub(crate) mod times;
pub(crate) mod unread;
pub(crate) mod usage;
pub(crate) mod waiting;

pub use figures::TopicStats;

/// A topic.
///
/// Its own methods publish, and manage its channels. The other subjects are parts: [`messages`](Self::messages),
/// [`history`](Self::history), [`positions`](Self::positions), [`boundaries`](Self::boundaries), [`unclaimed`](Self::unclaimed),
/// [`broadcasts`](Self::broadcasts) and [`replication`](Self::replication).
///
/// Lock order: `core`, a channel's lock, `tail`; and separately `stage`, then the commit loop's lock. No lock is
/// held across an await.
#[derive(Debug)]
pub struct Topic {
    number: u64,
    key: TopicKey,
    /// Whether a publish is synced before `OK`. Ephemeral topics are not even written.
    syncs: AtomicBool,
    /// Whether other nodes should keep its messages.
    is_replicated: AtomicBool,
    /// Whether it was made for messages that other nodes had, and not by a user.
    is_restored: bool,
    /// Whether the node writes to it, so that clients may not.
    is_claimed: AtomicBool,
    entrance: entrance::Entrance,
    shared: Arc<Shared>,
    pub(super) stage: Mutex<Stage>,
    core: Mutex<Core>,
    tail: Arc<Mutex<Tail>>,
    /// Counts changes of the topic's figures and of its channels'.
    moves: Arc<AtomicU64>,
}

#[derive(Debug, Default)]
struct Core {
    channels: BTreeMap<ChannelName, Arc<Channel>>,
    paused: bool,
    backlog: backlog::Backlog,
    waiting: waiting::Waiting,
    /// See [`Topic::take_initial_pauses`].
    initial_pauses: Vec<Option<ChannelName>>,
    /// Whether others are still being asked which channels the topic begins with.
    waits: bool,
    deleted: bool,
    /// The number of the latest change.
    change: u64,
    /// What consumers have finished at other nodes, on channels that this node has lost or not heard of yet.
    finished_elsewhere: BTreeMap<ChannelName, RangeSet>,
    /// Channels that were made because an absent owner had them, and not by a user.
    restored: Vec<ChannelName>,
    /// See [`Boundaries::renewals`](crate::Boundaries::renewals).
    renewals: u64,
    /// The first number of this start, or since it has skipped those of a life which the disk has lost.
    first: u64,
    /// From the fan-out mark to behind the last message, as the journal had them at the start.
    hidden_at_start: Range<u64>,
    /// Numbers of this start that are below those of a life which the disk has lost. A replica may call them finished
    /// although it has never seen them.
    reissued: RangeSet,
    /// The messages that earlier lives had left here by then. That disk may be a clone's, which has never seen them either.
    left_behind: RangeSet,
    commit_times: ages::CommitTimes,
    /// Only in a topic in memory.
    grace: Option<resume::Grace>,
}

impl Core {
    /// Whether the fan-out mark follows the tail.
    fn flows(&self) -> bool {
        !self.paused && !self.waits && self.channels.values().any(|channel| channel.follows())
    }
}

impl Topic {
    /// Create a topic whose first message gets the number behind the `unknown` ones.
    pub(super) fn new(
        name: TopicName,
        shared: Arc<Shared>,
        unknown: Range<u64>,
        is_restored: bool,
    ) -> Arc<Self> {
        let mut tail = Tail::new(bruit_journal::RunList::default(), unknown.end, unknown.start);
        tail.lost.insert(unknown.start, unknown.end);
        tail.meters = name.is_ephemeral().then(|| shared.ephemeral.part());
        Self::build(name.into(), shared, unknown.end, tail, is_restored)
    }

    fn build(key: TopicKey, shared: Arc<Shared>, next: u64, mut tail: Tail, is_restored: bool) -> Arc<Self> {
        let policies = shared.policies();
        let mut stage = Stage::new(shared.node, next);
        stage.follow(policies.dedupe(key.name().as_str()), &shared.secret, &shared.key_room);
        let stage = Mutex::new(stage);
        let number = shared.numbers.fetch_add(1, Ordering::Relaxed);
        tail.read_cache = shared.read_cache.of_topic(number);
        let tail = Arc::new(Mutex::new(tail));
        let syncs = AtomicBool::new(shared.syncs(key.name(), &policies));
        let is_replicated = AtomicBool::new(shared.replicates(&key, &policies));
        let entrance = entrance::Entrance::new(&policies, key.name().as_str());
        let grace = resume::Grace::of_new_topic(key.name(), &shared);
        let (core, moves) = (Mutex::new(Core { first: next, grace, ..Core::default() }), Arc::default());
        Arc::new(Self {
            number,
            key,
            syncs,
            is_replicated,
            is_restored,
            is_claimed: AtomicBool::new(false),
            entrance,
            shared,
            stage,
            core,
            tail,
            moves,
        })
    }

    /// The topic's number, which distinguishes it from earlier topics of the same name on this node.
    pub const fn number(&self) -> u64 {
        self.number
    }

    /// The topic's name.
    pub const fn name(&self) -> &TopicName {
        self.key.name()
    }

    /// The topic's name and owner.
    pub const fn key(&self) -> &TopicKey {
        &self.key
    }

    /// What `OK` promises for the topic's messages.
    pub fn durability(&self) -> Durability {
        match self.is_journalled() {
            false => Durability::Memory,
            true if self.syncs.load(Ordering::Relaxed) => Durability::Fsync,
            true => Durability::Os,
        }
    }

    /// Whether the topic is kept on disk.
    pub(super) fn is_journalled(&self) -> bool {
        !self.name().is_ephemeral()
    }

    /// Whether [only this node knows](crate::PrivateTopics) the topic.
    pub fn is_private(&self) -> bool {
        amqp::is_exclusive(self.name().as_str())
    }

    /// The ticket of what a batch takes from this topic.
    pub(super) fn ticket(&self, batch: u64) -> Ticket {
        Ticket { batch, copied: self.is_replicated() }
    }

    /// The due time `delay` ms from now, in ms since the epoch; 0 for no delay.
    ///
    /// # Errors
    /// The topic has reached its limit of deferred messages.
    pub fn due(&self, delay: u64) -> Result<u64, Refused> {
        if delay == 0 {
            return Ok(0);
        }
        if self.stage.lock().deferrable == 0 {
            // Count again only after as many deferred publishes as the last count left room for.
            let room = self.shared.limits.max_deferred_publishes.saturating_sub(self.deferred());
            if room == 0 {
                return Err(Refused::Failed("too many deferred messages in this topic".into()));
            }
            self.stage.lock().deferrable = room;
        }
        // The clock rounds down to whole milliseconds. Add one, so that no delay is cut short.
        Ok(self.shared.clock.wall().saturating_add(delay).saturating_add(1))
    }

    /// Count deferred messages that no consumer has taken yet, in the channel with most of them.
    fn deferred(&self) -> usize {
        let core = self.core.lock();
        let most = core.channels.values().map(|channel| channel.set_aside()).max();
        most.unwrap_or_default() + self.tail.lock().hidden().deferred as usize
    }

    /// The channel `name`, if it exists.
    pub fn channel(&self, name: &str) -> Option<Arc<Channel>> {
        self.core.lock().channels.get(name).cloned()
    }

    /// The topic's channels, sorted by name.
    pub fn channels(&self) -> Vec<Arc<Channel>> {
        self.core.lock().channels.values().cloned().collect()
    }

    /// The channels that are not done with all messages.
    pub fn unfinished_channels(&self) -> Vec<Arc<Channel>> {
        let core = self.core.lock();
        core.channels.values().filter(|channel| channel.unfinished() > 0).cloned().collect()
    }

    /// Find the channel `name`, or create it. The first channel of a topic gets the messages published before,
    /// later ones only those that follow (protocol.md, "Topics and channels").
    ///
    /// # Errors
    /// The topic is being deleted, or has reached its limit of channels.
    pub fn channel_or_create(self: &Arc<Self>, name: &ChannelName) -> Result<Arc<Channel>, Refused> {
        self.channel_or_create_at(name, u64::MAX, &RangeSet::default(), u64::MAX)
    }

    fn storage(&self, channel: &ChannelName) -> Storage {
        let limits = &self.shared.limits;
        Storage::of(self.name(), channel, limits.mem_queue_size, limits.max_deferred)
    }

    fn make_channel(&self, name: ChannelName, queue: Queue) -> Arc<Channel> {
        let number = self.shared.numbers.fetch_add(1, Ordering::Relaxed);
        let shown = (Arc::clone(&self.tail), Arc::clone(&self.moves));
        let channel = Channel::new(number, self.key.clone(), name, Arc::clone(&self.shared), shown, queue);
        // It may begin with a backlog. Ephemeral channels exist only where they have a consumer or a link.
        if self.storage(channel.name()).journalled {
            self.shared.underserved.bell(&channel).wake();
        }
        channel
    }

    /// Delete a channel with all its messages, and close its consumers' connections. Return `None` if the channel
    /// with this number is gone.
    pub(super) fn delete_channel(&self, name: &str, number: u64) -> Option<Ticket> {
        self.remove_channel(&mut self.core.lock(), name, number)
    }

    fn remove_channel(&self, core: &mut Core, name: &str, number: u64) -> Option<Ticket> {
        core.channels.get(name).filter(|channel| channel.number() == number)?;
        let channel = core.channels.remove(name)?;
        core.restored.retain(|restored| restored != channel.name());
        self.note_change(channel.name());
        channel.delete();
        let mark = self.tail.lock().mark();
        Some(self.change(core, Some(channel.name()), Op::ChannelDeleted { mark }))
    }

    /// Pause or resume fan-out to the channels.
    pub fn set_paused(self: &Arc<Self>, paused: bool) -> Ticket {
        let mut core = self.core.lock();
        core.paused = paused;
        let mark = self.tail.lock().mark();
        let ticket = self.change(&mut core, None, Op::TopicPaused { mark, paused });
        self.advance(&core);
        ticket
    }

    /// Pause these channels of a new topic, and for `None` the topic, before its first message.
    pub(super) fn begin_paused(self: &Arc<Self>, queues: Vec<Option<ChannelName>>) {
        if queues.contains(&None) {
            self.set_paused(true);
        }
        for channel in queues.iter().flatten().filter_map(|name| self.channel(name.as_str())) {
            self.set_channel_paused(&channel, true);
        }
        self.core.lock().initial_pauses = queues;
    }

    /// Take the list of the queues that [began paused](Self::begin_paused).
    pub fn take_initial_pauses(&self) -> Vec<Option<ChannelName>> {
        std::mem::take(&mut self.core.lock().initial_pauses)
    }

    /// Hide messages from all channels until [`release`](Self::release) or a restart.
    pub(super) fn wait(&self) {
        self.core.lock().waits = true;
    }

    /// Show the messages so far to all channels that exist by now.
    pub fn release(&self) {
        let mut core = self.core.lock();
        core.waits = false;
        self.advance(&core);
    }

    /// Drop the messages that no channel sees yet.
    pub fn empty(self: &Arc<Self>) -> Ticket {
        self.empty_below(u64::MAX)
    }

    /// Drop the messages with numbers below `end` that no channel sees yet.
    pub(super) fn empty_below(self: &Arc<Self>, end: u64) -> Ticket {
        let mut core = self.core.lock();
        self.unclaimed().stop_waiting_below(&mut core, end);
        let mut tail = self.tail.lock();
        let hidden = |tail: &Tail| tail.hidden().waiting + tail.hidden().deferred;
        let before = hidden(&tail);
        let Range { start: from, end: to } = tail.drop_hidden_below(end);
        let count = before.saturating_sub(hidden(&tail));
        drop(tail);
        core.channels.values().for_each(|channel| channel.note_withheld(count));
        self.change(&mut core, None, Op::TopicEmptied { from, to })
    }

    /// Pause or resume a channel.
    pub fn set_channel_paused(self: &Arc<Self>, channel: &Channel, paused: bool) -> Ticket {
        let mut core = self.core.lock();
        channel.set_paused(paused);
        self.change(&mut core, Some(channel.name()), Op::ChannelPaused { paused })
    }

    /// Drop all messages of a channel, including those in flight and deferred.
    pub fn empty_channel(self: &Arc<Self>, channel: &Arc<Channel>) -> Ticket {
        self.empty_channel_below(channel, u64::MAX)
    }

    /// Drop a channel's messages with numbers below `end`.
    pub(super) fn empty_channel_below(self: &Arc<Self>, channel: &Arc<Channel>, end: u64) -> Ticket {
        let mut core = self.core.lock();
        let end = self.tail.lock().mark().min(end);
        channel.empty_below(end);
        if end >= channel.began() {
            channel.begin_at(0);
        }
        self.change(&mut core, Some(channel.name()), Op::ChannelEmptied { end })
    }

    /// Refuse further messages, and delete all channels. Return the ticket, and the sequence number after the last
    /// message.
    pub(super) fn delete(self: &Arc<Self>) -> (Ticket, u64) {
        let mut stage = self.stage.lock();
        stage.closed = true;
        let next = stage.next();
        drop(stage);
        let mut core = self.core.lock();
        core.deleted = true;
        std::mem::take(&mut core.channels).into_values().for_each(|channel| channel.delete());
        // The next start takes all numbers below `end` for deleted, in any topic that the disk has lost.
        let end = if self.is_private() { 0 } else { next };
        (self.change(&mut core, None, Op::TopicDeleted { end }), next)
    }

    /// Record in the journal that the topic exists. Its first message gets the number behind the `unknown` ones.
    pub(super) fn created(self: &Arc<Self>, unknown: Range<u64>) {
        let mut core = self.core.lock();
        self.change(&mut core, None, Op::TopicCreated { first: unknown.start, unused: unknown.end });
    }

    fn change(&self, core: &mut Core, channel: Option<&ChannelName>, op: Op) -> Ticket {
        if !channel.map_or(self.is_journalled(), |name| self.storage(name).journalled) {
            self.moves.fetch_add(1, Ordering::Relaxed);
            return self.shared.commits.barrier();
        }
        self.shared.commits.change(self.next_change(core, channel.map_or("", ChannelName::as_str), op))
    }

    fn next_change(&self, core: &mut Core, channel: &str, op: Op) -> Change {
        self.moves.fetch_add(1, Ordering::Relaxed);
        // Another node may have numbered the earlier changes of a topic that this one has taken over.
        self.shared.commits.pass_change(core.change);
        core.change = self.shared.commits.next_change();
        Change::new(self.key.to_string(), channel.to_owned(), op, core.change)
    }

    /// Show all committed messages to the channels, if the topic flows.
    fn advance(&self, core: &Core) {
        if !core.flows() {
            return;
        }
        let mut tail = self.tail.lock();
        if tail.mark() == tail.end() {
            // There is nothing to show, as when one of many channels is made.
            return;
        }
        let unused = tail.unused_above_mark();
        let deferred = tail.advance();
        drop(tail);
        let cursors = core.channels.values().map(|channel| channel.advance(&deferred, unused));
        if let Some(lowest) = cursors.min().filter(|_| !self.is_journalled()) {
            let mut tail = self.tail.lock();
            let kept = if core.grace.is_some() { self.shared.limits.mem_queue_size as u64 } else { 0 };
            let lowest = lowest.min(tail.end().saturating_sub(kept));
            tail.forget_below(lowest);
        }
    }

    /// Whether the topic was deleted.
    pub fn is_closed(&self) -> bool {
        self.stage.lock().closed
    }

    pub(super) const fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    pub(super) fn store(&self) -> &bruit_journal::Store {
        &self.shared.store
    }

    /// Call `look` with the topic's tail locked, for reclaim.
    pub(super) fn with_tail<T>(&self, look: impl FnOnce(&mut Tail) -> T) -> T {
        look(&mut self.tail.lock())
    }

    /// Call `act` while all locks of the topic are held.
    #[cfg(test)]
    pub(super) fn with_everything_locked(&self, act: impl FnOnce()) {
        let _locked = (self.core.lock(), self.stage.lock(), self.tail.lock());
        act();
    }

    /// The topic's state for a checkpoint; `None` if the topic is deleted or not journalled.
    ///
    /// `visit` gets each channel in it while none can be created, extended or emptied.
    pub(super) fn snapshot(&self, mut visit: impl FnMut(&Channel)) -> Option<TopicState> {
        let core = self.core.lock();
        if core.deleted || !self.is_journalled() {
            return None;
        }
        let journalled = core.channels.values().filter(|channel| self.storage(channel.name()).journalled);
        let channels: Vec<Arc<Channel>> = journalled.cloned().collect();
        channels.iter().for_each(|channel| visit(channel));
        // Follow the lock order: each channel's lock, then the tail's.
        let channels = Vec::from_iter(channels.iter().map(|it| it.snapshot()).chain(core.waiting.snapshot()));
        let tail = self.tail.lock();
        debug_assert!(
            channels.iter().flat_map(|channel| &channel.finished).all(|(_, end)| *end <= tail.mark()),
            "checkpoints and replicas would take messages of {} for finished that no channel has seen",
            self.key
        );
        Some(TopicState {
            name: self.key.to_string(),
            next: tail.end(),
            mark: tail.mark(),
            paused: core.paused,
            control: core.change,
            message_count: tail.message_count,
            message_bytes: tail.message_bytes,
            channels,
        })
    }

    /// Whether the topic was made for messages that other nodes had, and not by a user.
    pub const fn is_restored(&self) -> bool {
        self.is_restored
    }

    /// Whether other nodes should keep the topic's messages.
    pub fn is_replicated(&self) -> bool {
        self.is_replicated.load(Ordering::Relaxed)
    }

    /// Messages that some channel has not finished. Several channels mostly wait for the same ones.
    pub fn unfinished(&self) -> u64 {
        let channels = self.channels().into_iter().map(|channel| channel.stats());
        let most = channels.map(|stats| stats.depth + stats.in_flight_count + stats.deferred_count).max();
        // Events without a channel are about to become history.
        let unseen = if self.is_hidden() { 0 } else { self.stats().depth };
        unseen + most.unwrap_or_default()
    }

    /// Whether the backlog waits for the first channel, and for nothing else.
    pub fn awaits_first_channel(&self) -> bool {
        let core = self.core.lock();
        !core.waits && !core.channels.values().any(|channel| channel.follows())
    }

    /// Create the channels with which the topic begins. Each gets all messages so far.
    pub fn begin(self: &Arc<Self>, channels: &[ChannelName]) {
        self.wait();
        let waiting = self.unclaimed().numbers();
        for channel in channels {
            if let Err(refused) =
                self.channel_or_create(channel).map(|it| self.unclaimed().give_waiting(&it, &waiting))
            {
                tracing::warn!("the topic {} begins without the channel {channel}: {refused}", self.name());
            }
        }
        self.release();
    }

    /// Tell the mesh that a channel was created or deleted, unless the topic is another node's.
    fn note_change(&self, channel: &ChannelName) {
        if !self.key.is_replica() {
            self.shared.changes.note(self.name(), Some(channel));
        }
    }
}

impl Stored for Topic {
    fn key(&self) -> &TopicKey {
        &self.key
    }

    fn is_closed(&self) -> bool {
        self.is_closed()
    }

    fn moved(&self, from: u64, run: Run) {
        self.tail.lock().moved(from, run);
    }
}

impl CommitSource for Topic {
    fn durability(&self) -> Durability {
        self.durability()
    }

    fn take_staged(&self) -> Staged {
        let mut stage = self.stage.lock();
        self.shared.commits.unstaged(stage.bytes());
        stage.take()
    }

    fn committed(&self, parts: Vec<Committed>) {
        let stored = parts.iter().filter_map(|part| part.run).map(|run| u64::from(run.own)).sum();
        let mut core = self.core.lock();
        self.moves.fetch_add(1, Ordering::Relaxed);
        let mut tail = self.tail.lock();
        core.commit_times.note(&self.shared.clock, tail.end());
        parts.into_iter().for_each(|part| tail.push(part));
        if !self.is_journalled() && !core.flows() {
            tail.keep_newest(self.shared.limits.mem_queue_size as u64);
        }
        drop(tail);
        self.advance(&core);
        drop(core);
        if self.shared.quotas.exist() {
            self.shared.quotas.add(&self.shared.policies(), self.name().as_str(), stored);
        }
    }

    fn refused(&self, parts: &[Committed]) {
        self.replication().take_back_refused(parts);
    }

    fn is_replicated(&self) -> bool {
        self.is_replicated()
    }

    fn evict_oldest(&self) {
        self.tail.lock().evict_oldest();
    }
}
