//! The broker as the rest of the node sees it: all topics by name.

use std::{
    collections::BTreeMap,
    iter,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use bruit_env::Rising;
use bruit_journal::{Replicas, admission::Refused};
use bruit_policy::{EVENTS, Policies, Policy, Touched};
use bruit_wire::{ChannelName, TopicKey, TopicName, amqp};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::{
    beginnings::Beginnings,
    changes::Changes,
    channel::Channel,
    clock::Clock,
    connections::Connections,
    evictions::Evictions,
    floors::{Floors, Reach},
    log::commits::{Commits, Ticket},
    quarantine::{Quarantine, Unread},
    quotas::Charge,
    shared::Shared,
    topic::{Topic, directory::Directory},
};

/// The topics and connections of a node.
///
/// Its own methods find, create and delete topics, and wait for commits. The other subjects are parts:
/// [`connections`](Self::connections), [`intake`](Self::intake), [`leases`](Self::leases), [`dead_letters`](Self::dead_letters),
/// [`dedupe`](Self::dedupe) and [`private`](Self::private) for clients; [`outgoing`](Self::outgoing), [`replicas`](Self::replicas),
/// [`failovers`](Self::failovers), [`repairs`](Self::repairs) and [`late_news`](Self::late_news) for the mesh.
#[derive(derive_more::Debug)]
#[debug("Broker {{ topics: {}, .. }}", topics.len())]
pub struct Broker {
    shared: Arc<Shared>,
    pub(super) topics: Directory,
    /// Those of them that are in memory only.
    pub(super) ephemeral: Directory,
    /// Copies of other nodes' topics.
    pub(super) replicas: Mutex<Replicas>,
    /// Those of them that this node serves while their owner is away.
    pub(super) served: Directory,
    /// Whoever moves messages into or out of the dead letters has this, from queueing them until finishing them.
    pub(super) moving: tokio::sync::Mutex<()>,
    pub(super) beginnings: OnceLock<Box<dyn Beginnings>>,
    /// Serialises the creation and deletion of topics. Holds the first sequence numbers for new ones.
    floors: Mutex<Floors>,
    /// The policies of private topics. Whoever changes the policies in force holds this, and takes it after `floors`.
    private_policies: Mutex<BTreeMap<TopicName, Vec<Policy>>>,
    connections: Connections,
    pub(super) commit_count: AtomicU64,
    pub(super) sync_count: AtomicU64,
    pub(super) live_bytes: AtomicU64,
    pub(super) has_room_to_spare: AtomicBool,
    /// Messages that the journal had lost, and that replicas have sent back since the start.
    pub(super) fetched_back: AtomicU64,
    pub(super) evictions: Mutex<Evictions>,
    /// Locked before any topic or replica.
    pub(super) quarantine: Mutex<Quarantine>,
    /// Told when messages are added to it.
    pub(super) quarantined: Notify,
    /// While somebody else has this, the cleaner moves no message and drops no segment.
    pub(super) cleaning: tokio::sync::Mutex<()>,
    /// The segments below this number have space that is wanted back, even if that takes more checkpoints.
    pub(super) wanted_below: AtomicU64,
    /// For served topics: the number behind the history that has expired or given way here.
    pub(super) history_given_up: Mutex<BTreeMap<TopicKey, u64>>,
    pub(super) last_error: Mutex<Option<Arc<str>>>,
    checkpoints: Mutex<Checkpoints>,
    checkpointed: Notify,
    /// The segment that is being written.
    pub(super) segment_begun: Rising,
}

/// The segments from which replay starts with each of the two checkpoints on disk.
#[derive(Debug)]
pub(super) struct Checkpoints {
    pub(super) newest: u64,
    /// The one before it, which counts if the newest is damaged.
    pub(super) fallback: u64,
}

/// The journal's figures.
#[derive(Debug, Clone, Default, serde::Serialize)]
pub struct JournalStats {
    /// Number of segment files.
    pub segments: u64,
    /// Size of the segments on disk, bytes.
    pub bytes: u64,
    /// Bytes in the segments that some channel still needed at the last check.
    pub live_bytes: u64,
    /// Damaged records found since the start.
    pub damaged_records: u64,
    /// Batches written.
    pub commits: u64,
    /// Batches written and synced.
    pub syncs: u64,
    /// Why publishes are currently refused, if they are.
    pub refusing: Option<String>,
}

impl Broker {
    pub(super) fn new(
        shared: Arc<Shared>,
        floors: Floors,
        checkpoints: Checkpoints,
        replicas: Replicas,
    ) -> Self {
        let unread = Unread::new(shared.store.segments_with_bad_blocks(), &replicas);
        Self {
            connections: Connections::new(&shared.limits),
            shared,
            quarantine: Mutex::new(Quarantine { unread, ..Quarantine::default() }),
            quarantined: Notify::new(),
            topics: Directory::default(),
            ephemeral: Directory::default(),
            replicas: Mutex::new(replicas),
            served: Directory::default(),
            moving: tokio::sync::Mutex::default(),
            beginnings: OnceLock::new(),
            floors: Mutex::new(floors),
            private_policies: Mutex::default(),
            commit_count: AtomicU64::new(0),
            sync_count: AtomicU64::new(0),
            fetched_back: AtomicU64::new(0),
            live_bytes: AtomicU64::new(0),
            has_room_to_spare: AtomicBool::new(true),
            evictions: Mutex::default(),
            cleaning: tokio::sync::Mutex::default(),
            wanted_below: AtomicU64::new(0),
            history_given_up: Mutex::default(),
            last_error: Mutex::default(),
            checkpoints: Mutex::new(checkpoints),
            checkpointed: Notify::new(),
            segment_begun: Rising::default(),
        }
    }

    pub(super) const fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    /// What waits for the next commit, and the outcomes of earlier ones.
    pub fn commits(&self) -> &Commits {
        &self.shared.commits
    }

    /// The connections of clients.
    pub const fn connections(&self) -> &Connections {
        &self.connections
    }

    /// Which topics have changed, for the mesh.
    pub fn changes(&self) -> &Changes {
        &self.shared.changes
    }

    /// Have `beginnings` name the channels of new topics from now on. Only the first call has an effect.
    pub fn begin_topics_by(&self, beginnings: Box<dyn Beginnings>) {
        drop(self.beginnings.set(beginnings));
    }

    /// Take the channels that are new, or that may have [untaken](Channel::unclaimed) messages again. Ephemeral ones are never
    /// among them.
    pub fn unclaimed_channels(&self) -> Vec<Arc<Channel>> {
        self.shared.underserved.take()
    }

    /// Wait until there may be [more of them](Self::unclaimed_channels).
    pub async fn has_unclaimed_channels(&self) {
        self.shared.underserved.has_grown.notified().await;
    }

    /// Wait for channels that need a keeper: see [`Channel::need`].
    pub async fn throttled_channels(&self) -> Vec<Arc<Channel>> {
        self.shared.throttled.has_grown.notified().await;
        self.shared.throttled.take()
    }

    /// The 16 bits with which the ids of this node's messages begin.
    pub fn tag(&self) -> u16 {
        self.shared.node
    }

    /// The node's clocks.
    pub fn clock(&self) -> &Clock {
        &self.shared.clock
    }

    /// The topic `name`, if it exists.
    pub fn topic(&self, name: &str) -> Option<Arc<Topic>> {
        self.topics.get(name)
    }

    /// Walk over all topics, sorted by name. Topics created or deleted meanwhile may be missed.
    pub fn topics(&self) -> impl Iterator<Item = Arc<Topic>> + '_ {
        self.topics.walk()
    }

    /// Number of topics, without the events topic.
    pub fn topic_count(&self) -> usize {
        self.topics
            .len()
            .saturating_sub(usize::from(self.is_reserved(EVENTS) && self.topic(EVENTS).is_some()))
    }

    /// Reserve the events topic for the node, or leave its name to users.
    pub fn reserve_events(&self, reserved: bool) {
        self.shared.reserves_events.store(reserved, Ordering::Relaxed);
    }

    /// Whether `topic` names the events topic, and that is reserved.
    pub fn is_reserved(&self, topic: &str) -> bool {
        topic == EVENTS && self.shared.reserves_events.load(Ordering::Relaxed)
    }

    /// Find the topic `name`, or create it.
    ///
    /// # Errors
    /// The node is stopping, the journal cannot be written, or the limit on topics is reached. Or the topic is missing, and has a name
    /// that only [an AMQP connection](Self::private) can create.
    pub fn topic_or_create(&self, name: &TopicName) -> Result<Arc<Topic>, Refused> {
        self.topic_or_new(name, false)
    }

    /// The same for a publish, which creates no topic if a quota would refuse it.
    ///
    /// # Errors
    /// As [`topic_or_create`](Self::topic_or_create), or the topic is missing and its quota is full.
    pub fn topic_for_publish(&self, name: &TopicName, charge: Charge) -> Result<Arc<Topic>, Refused> {
        if self.shared.quotas.may_refuse() && !name.is_ephemeral() && self.topic(name.as_str()).is_none() {
            let policies = self.policies();
            // Only a home knows whether it has room.
            if !policies.has_home(name.as_str()) {
                self.shared.quotas.check(&policies, name.as_str(), charge)?;
            }
        }
        self.topic_or_create(name)
    }

    /// Find a topic, or create it. The new topic `is_restored` if it is made for messages that other nodes had.
    pub(super) fn topic_or_new(&self, name: &TopicName, is_restored: bool) -> Result<Arc<Topic>, Refused> {
        if let Some(topic) = self.topic(name.as_str()) {
            return Ok(topic);
        }
        if let Some(node) = amqp::node_of(name.as_str()) {
            let why = format!(
                "{name} is an exclusive queue of an AMQP connection at node {node:016x}: only that connection can create it"
            );
            return Err(Refused::Failed(why.into()));
        }
        let beginnings = self.beginnings.get();
        let pauses = beginnings.map(|beginnings| beginnings.pauses(name)).unwrap_or_default();
        let floors = self.floors.lock();
        if let Some(topic) = self.topic(name.as_str()) {
            return Ok(topic);
        }
        self.check_room_for(name)?;
        let unknown = floors.unknown(name);
        let topic = Topic::new(name.clone(), Arc::clone(&self.shared), unknown.clone(), is_restored);
        topic.created(unknown);
        // Hold back messages before the topic can be found. Otherwise a message could miss a channel that is still
        // to be created. Wait before asking, because the answer may come before `must_ask` returns.
        topic.wait();
        // A new channel would bring a restored topic back, although it may have been deleted.
        let pushed = beginnings.filter(|_| !is_restored).into_iter().flat_map(|it| it.pushed(name));
        for channel in beginnings.into_iter().flat_map(|it| it.channels(name)).chain(pushed) {
            // Other nodes must keep the channels that exceed this node's limits.
            match topic.channel_or_create(&channel) {
                Ok(channel) => channel.note_beginning(),
                Err(refused) => {
                    tracing::warn!("the new topic {name} begins without the channel {channel}: {refused}")
                }
            }
        }
        topic.begin_paused(pauses);
        if !beginnings.is_some_and(|beginnings| beginnings.must_ask(&topic)) {
            topic.release();
        }
        if name.is_ephemeral() {
            self.ephemeral.insert(Arc::clone(&topic));
        }
        self.topics.insert(Arc::clone(&topic));
        self.shared.changes.note(name, None);
        Ok(topic)
    }

    fn check_room_for(&self, name: &TopicName) -> Result<(), Refused> {
        self.shared.admission.check_running()?;
        if self.topic_count() >= self.shared.limits.max_topics && !self.is_reserved(name.as_str()) {
            return Err(Refused::TooMany("topics"));
        }
        Ok(())
    }

    /// See [`PrivateTopics::create`](crate::PrivateTopics::create).
    pub(super) fn create_private(
        &self,
        name: &TopicName,
        channel: &ChannelName,
        policies: Vec<Policy>,
    ) -> Result<Arc<Topic>, Refused> {
        let floors = self.floors.lock();
        if self.topic(name.as_str()).is_some() {
            return Err(Refused::Failed(format!("{name} exists already").into()));
        }
        self.check_room_for(name)?;

        // Held until the topic can be found, so that no change of the mesh's policies passes it by.
        let mut private = self.private_policies.lock();
        self.set_private_policies(&mut private, name, policies);
        let unknown = floors.unknown(name);
        let topic = Topic::new(name.clone(), Arc::clone(&self.shared), unknown.clone(), false);
        topic.created(unknown);
        match topic.channel_or_create(channel) {
            Ok(channel) => channel.note_beginning(),
            Err(refused) => {
                topic.delete();
                self.set_private_policies(&mut private, name, Vec::new());
                return Err(refused);
            }
        }
        self.topics.insert(Arc::clone(&topic));
        Ok(topic)
    }

    fn set_private_policies(
        &self,
        private: &mut BTreeMap<TopicName, Vec<Policy>>,
        name: &TopicName,
        policies: Vec<Policy>,
    ) {
        if policies.is_empty() && private.remove(name).is_none() {
            return;
        }
        private.extend((!policies.is_empty()).then(|| (name.clone(), policies.clone())));
        self.put_in_force(self.policies().with_groups(iter::once((name.as_str(), policies))));
    }

    /// Delete a topic with its channels and all their messages, those of absent owners too. Return `None` if the topic
    /// with this number is gone.
    pub fn delete_topic(&self, name: &str, number: u64) -> Option<Ticket> {
        self.delete_topic_below(name, number, Reach::EarlierLives, u64::MAX)
    }

    /// Delete a topic, unless it has accepted a message from the number `end` on. The deletion may not `reach` the messages
    /// which the disk has lost.
    pub(super) fn delete_topic_below(
        &self,
        name: &str,
        number: u64,
        reach: Reach,
        end: u64,
    ) -> Option<Ticket> {
        let mut floors = self.floors.lock();
        let topic = self.topic(name)?;
        let mut stage = Some(topic.stage.lock()).filter(|stage| stage.next() <= end)?;
        self.topics.remove(name, number)?;
        stage.closed = true;
        drop(stage);

        self.ephemeral.remove(name, number);
        self.shared.changes.note(topic.name(), None);
        let (ticket, next) = topic.delete();
        // Unknown numbers at the end may stand for messages of a later topic of this name, which the disk has lost.
        let first_unknown = topic.with_tail(|tail| tail.first_lost_at_end());
        floors.note_deleted(topic.name(), first_unknown.map_or(next, |first| first.min(next))..next, reach);
        if topic.is_private() {
            self.set_private_policies(&mut self.private_policies.lock(), topic.name(), Vec::new());
        }
        drop(floors);
        for left in self.left_of(name) {
            self.served.remove(left.key().as_str(), left.number());
            left.delete();
        }
        Some(ticket)
    }

    /// The number behind the messages that were deleted here with a topic. A replica that still has them has missed that.
    pub fn deleted_below(&self, name: &TopicName) -> u64 {
        self.floors.lock().deleted_below(name)
    }

    /// Whether a replica can have no message of a topic that this node has lost with its disk, and that anybody still wants.
    pub fn has_deleted_earlier_lives(&self, name: &TopicName) -> bool {
        self.floors.lock().has_deleted_earlier_lives(name)
    }

    /// The number behind the messages of all topics that were deleted here before this start.
    pub(super) fn deleted_before_start(&self) -> u64 {
        self.floors.lock().at_start()
    }

    /// The first sequence number for a new journalled topic.
    pub(super) fn sequence_floor(&self) -> u64 {
        self.floors.lock().journalled()
    }

    /// The policies in force.
    pub fn policies(&self) -> Arc<Policies> {
        self.shared.policies()
    }

    /// Follow these policies from now on, in place of those before. Private topics keep their own.
    pub fn set_policies(&self, policies: Policies) {
        let private = self.private_policies.lock();
        let own = private.iter().map(|(name, own)| (name.as_str(), own.clone()));
        let policies =
            self.put_in_force(if private.is_empty() { policies } else { policies.with_groups(own) });
        drop(private);
        self.follow(&policies, &Touched::of(["*"]));
    }

    /// Follow the policies that `change` makes of those in force. They may differ only for the queues that it says are touched.
    ///
    /// `change` runs while no private topic can come or go, so it must not call the broker.
    pub fn change_policies(&self, change: impl FnOnce(&Policies) -> (Policies, Touched)) {
        let private = self.private_policies.lock();
        let (policies, touched) = change(&self.policies());
        let own = Vec::from_iter(touched.named().filter_map(|name| Some((name, private.get(name)?.clone()))));
        let policies =
            self.put_in_force(if own.is_empty() { policies } else { policies.with_groups(own.into_iter()) });
        drop(private);
        self.follow(&policies, &touched);
    }

    /// A channel that is made from now on follows these policies by itself.
    fn put_in_force(&self, policies: Policies) -> Arc<Policies> {
        let policies = Arc::new(policies);
        // The old ones are freed outside the lock.
        let before = std::mem::replace(&mut *self.shared.policies.lock(), Arc::clone(&policies));
        self.shared.quotas.follow(&before, &policies);
        policies
    }

    fn follow(&self, policies: &Policies, touched: &Touched) {
        // A topic that is being made may have the former policies. It can be found once this lock is free.
        drop(self.floors.lock());
        let follow = |topic: Arc<Topic>| match topic.is_private() {
            _ if !topic.is_touched(touched) => {}
            // It may be younger than `policies`, which then lack its own.
            true => topic.follow_policies(&self.policies(), touched),
            false => topic.follow_policies(policies, touched),
        };
        if touched.has_unnamed() {
            self.topics().chain(self.failovers().topics()).for_each(follow);
        } else {
            touched.named().flat_map(|name| self.topics_named(name)).for_each(follow);
        }
        self.shared.has_policies.store(true, Ordering::Relaxed);
        self.shared.have_policies.notify_one();
    }

    /// A ticket for everything published or changed so far.
    pub fn barrier(&self) -> Ticket {
        self.shared.commits.barrier()
    }

    /// Wait until the changes or publishes of a ticket are as durable as promised.
    ///
    /// # Errors
    /// They were not written.
    pub async fn settled(&self, ticket: Ticket) -> Result<(), Refused> {
        self.shared.commits.wait(ticket).await
    }

    pub(super) fn set_last_error(&self, error: Option<Arc<str>>) {
        *self.last_error.lock() = error;
    }

    /// Note that a checkpoint is on disk from which replay starts at segment `replay_from`.
    pub(super) fn checkpointed(&self, replay_from: u64) {
        let mut checkpoints = self.checkpoints.lock();
        if checkpoints.newest < replay_from {
            *checkpoints = Checkpoints { fallback: checkpoints.newest, newest: replay_from };
        }
        drop(checkpoints);
        self.checkpointed.notify_one();
    }

    /// Where replay would start if the newest checkpoint were damaged. Only segments before that may be dropped.
    pub(super) fn replay_from(&self) -> u64 {
        self.checkpoints.lock().fallback
    }

    /// The segment that should end early, so that another checkpoint is written.
    ///
    /// No segment may be dropped from the older checkpoint on. If those fill the disk, no publish comes that would end one.
    pub(super) fn segment_to_end(&self) -> Option<u64> {
        let Checkpoints { newest, fallback } = *self.checkpoints.lock();
        (fallback < self.wanted_below.load(Ordering::Relaxed)).then_some(newest)
    }

    /// Wait for the next checkpoint.
    pub(super) async fn checkpoint_written(&self) {
        self.checkpointed.notified().await;
    }

    /// How many messages the journal had lost, and replicas have sent back since the start.
    pub fn fetched_back(&self) -> u64 {
        self.fetched_back.load(Ordering::Relaxed)
    }

    /// The journal's figures.
    pub fn journal_stats(&self) -> JournalStats {
        let (segments, bytes) = self.shared.store.usage();
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        JournalStats {
            segments,
            bytes,
            live_bytes: load(&self.live_bytes),
            damaged_records: self.shared.store.damaged_records(),
            commits: load(&self.commit_count),
            syncs: load(&self.sync_count),
            refusing: self.shared.admission.refusal().map(|why| why.to_string()),
        }
    }
}
