//! The start of a stream, at the sender: learn what the replica knows, merge it, and fetch the messages that only the
//! replica has. After that the sender knows at least as much, and may overwrite the replica's state.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
    time::Duration,
};

use bruit_broker::{Broker, Chunk, Description, Inventory, ReplicaRecords, Ticket};
use bruit_cluster::SendHalf;
use bruit_control::{Progress, StreamId};
use bruit_gossip::{Name, NodeId};
use bruit_journal::{admission::Refused, ranges::RangeSet};
use bruit_wire::{ChannelName, TopicKey, TopicName, replication::Frame};

use super::{
    Replication,
    check::check,
    extra_time::yield_after,
    frames::{Ended, Frames, Received, put_records},
    task::Task,
};

/// How long the replica may be silent. Before its first frame it waits for its consumers.
const TIMEOUT: Duration = Duration::from_secs(10);

/// What a replica said when its stream opened.
#[derive(Default)]
pub(super) struct Greeting {
    /// By the keys that this node uses.
    pub(super) topics: BTreeMap<TopicKey, Description>,
    /// Whether it has no room for more messages.
    pub(super) is_out_of_room: bool,
    /// Whether it knows [`Frame::Recheck`].
    pub(super) rechecks: bool,
    /// Whether it has told the copies here of a replay.
    has_new_replays: bool,
}

impl Replication {
    pub(super) async fn handshake(
        &self,
        task: &Task,
        send: &mut SendHalf,
        frames: &mut Frames,
    ) -> Result<Greeting, Ended> {
        // An earlier stream may have been dropped in the middle of a fetch.
        self.reload(task.route.owner).await;
        let mut greeting = self.learn(task, frames).await?;

        let missing = self.missing(&mut greeting).await;
        let request = (!missing.0.is_empty()).then(|| missing.encode());
        put_records(send, request, Some(0)).await?;
        if !missing.0.is_empty() {
            self.fetch(task, frames, &greeting).await?;
            for (key, theirs) in &greeting.topics {
                if let Some(topic) = self.broker.topic(key.as_str()) {
                    self.broker.repairs().close_finished_gaps(&topic, theirs);
                }
            }
        }
        if !missing.0.is_empty() || greeting.has_new_replays {
            self.reload(task.route.owner).await;
            self.merge(&greeting).await?;
        }

        if task.route.owner == self.mesh.node_id()
            && let Some(merged) = &mut self.state.lock().merged
        {
            merged.insert(task.route.peer.id);
        }
        self.progressed(task.id, Progress::Heard);
        Ok(greeting)
    }

    /// The key under which this node has what a replica calls `key`.
    pub(super) fn local_key(&self, key: TopicKey) -> TopicKey {
        if key.owner() == Some(self.mesh.node_id().bits()) { key.name().clone().into() } else { key }
    }

    async fn learn(&self, task: &Task, frames: &mut Frames) -> Result<Greeting, Ended> {
        let (mut greeting, mut chunks, mut is_whole) = (Greeting::default(), Vec::new(), false);
        while !is_whole {
            match self.next(frames).await? {
                Received::Frame(Frame::Refuse(why)) => return Err(Ended::Refused(why)),
                Received::Frame(Frame::Decline) => return Err(Ended::Declined),
                Received::Frame(Frame::Mark(_)) => is_whole = true,
                Received::Frame(Frame::Welcome { is_full, rechecks }) => {
                    (greeting.is_out_of_room, greeting.rechecks) = (is_full, rechecks);
                }
                Received::Records(chunk) => chunks.push(chunk),
                Received::Frame(_) => {}
            }
            self.progressed(task.id, Progress::Answered { is_full: greeting.is_out_of_room });
        }
        for chunk in &chunks {
            for (key, theirs) in Description::parse(chunk) {
                self.broker.outgoing().pass_change(theirs.last_change);
                if key.owner() == Some(task.route.owner.bits()) {
                    greeting.topics.insert(self.local_key(key), theirs);
                }
            }
            yield_after(chunk).await;
        }
        for (key, theirs) in &mut greeting.topics {
            if self.broker.replicas().is_in_doubt(key) || (!key.is_replica() && theirs.names_replays()) {
                self.note_removals(key.name(), theirs);
            }
        }
        self.merge(&greeting).await?;
        if greeting.topics.keys().any(TopicKey::is_replica) {
            // A copy whose deletion is staged would get no news, and then no messages.
            self.broker.settled(self.broker.barrier()).await?;
        }
        let view = self.mesh.view();
        let is_wanted = |owner, topic: &str, channel: &str| {
            owner != view.me().bits() && !view.was_deleted(topic) && !view.channel_was_deleted(topic, channel)
        };
        let mut tickets = BTreeSet::new();
        // Parsing this node's own topics once more would yield nothing.
        if task.route.owner == view.me() {
            chunks.clear();
        }
        for chunk in &chunks {
            yield_after(chunk).await;
            let Some(news) = self.broker.replicas().news(chunk, is_wanted) else { continue };
            check(&news, &[task.route.owner], &BTreeSet::new()).map_err(io::Error::other)?;
            let replayed = BTreeSet::from_iter(Broker::owners_with_new_replays(&news).map(NodeId::new));
            greeting.has_new_replays |= !replayed.is_empty();
            tickets.insert(match replayed.is_empty() {
                true => self.store(news),
                false => self.store_fetched(task.id, replayed, news).await,
            });
        }
        // The replicas must exist here before their messages are fetched.
        self.settled(tickets).await?;
        Ok(greeting)
    }

    /// Keep a replica that has been away from bringing back what users have removed meanwhile.
    fn note_removals(&self, topic: &TopicName, theirs: &mut Description) {
        theirs.note_deleted(self.mesh.names().removed(&Name::topic(topic.clone())));
        for channel in Vec::from_iter(theirs.channels.keys().cloned()) {
            let removed = self.mesh.names().removed(&Name::channel(topic.clone(), channel.clone()));
            theirs.note_removed(channel, removed);
        }
    }

    async fn merge(&self, greeting: &Greeting) -> Result<(), Refused> {
        let view = self.mesh.view();
        for (key, theirs) in &greeting.topics {
            let Some(topic) = self.broker.topic_here(key.as_str()) else { continue };
            let is_deleted =
                |channel: &ChannelName| view.channel_was_deleted(key.name().as_str(), channel.as_str());
            self.broker.outgoing().merge(&topic, theirs, is_deleted).await?;
        }
        Ok(())
    }

    /// The messages to fetch: this node's own that it has lost, and those of the owners that it serves.
    async fn missing(&self, greeting: &mut Greeting) -> Inventory {
        let mut inventory = Inventory::default();
        for (key, theirs) in &mut greeting.topics {
            let missing = match key.is_replica() {
                true => self.broker.repairs().missing_from_replica(key, theirs).await,
                false => self.lost(key.name(), theirs).await,
            };
            if !missing.is_empty() {
                tracing::debug!("fetching {missing:?} of {key}");
            }
            let owner = key.owner().unwrap_or(self.mesh.node_id().bits());
            inventory.0.extend(
                TopicKey::replica(owner, key.name())
                    .filter(|_| !missing.is_empty())
                    .map(|key| (key, missing)),
            );
        }
        inventory
    }

    /// Find the messages of a topic that this node has lost, and recreate the topic and channels that they belong in.
    async fn lost(&self, name: &TopicName, theirs: &mut Description) -> RangeSet {
        // A replica that was away still has what was deleted with the topic.
        let deleted = self.mesh.names().removed(&Name::topic(name.clone()));
        theirs.present = theirs.present.difference(&deleted);
        let deleted_below =
            deleted.iter().last().map_or(0, |(_, end)| end).max(self.broker.deleted_below(name));

        let view = self.mesh.view();
        let topic = self.broker.topic(name.as_str()).or_else(|| {
            let has_later = match view.was_deleted(name.as_str()) {
                true => {
                    theirs.has_backlog_from(deleted_below)
                        && !self.is_gone_by_time(&view, name.as_str(), None)
                }
                false => theirs.present.within(deleted_below, u64::MAX).next().is_some(),
            };
            if !has_later || self.broker.has_deleted_earlier_lives(name) {
                return None;
            }
            if view.was_deleted(name.as_str()) {
                self.mesh.names().keep_topic(name);
            }
            self.broker.repairs().topic_lost(name)
        });
        let Some(topic) = topic else { return RangeSet::default() };
        let lost = self.broker.repairs().missing_from_topic(&topic, theirs).await;
        if !lost.is_empty() {
            let known = theirs
                .channels
                .keys()
                .filter(|channel| !view.channel_was_deleted(name.as_str(), channel.as_str()));
            for channel in known.chain(&view.lasting_channels(name.as_str())) {
                topic.restore_channel(channel);
            }
            for channel in topic.channels().iter().map(|channel| channel.name()) {
                theirs.note_removed(
                    channel.clone(),
                    self.mesh.names().removed(&Name::channel(name.clone(), channel.clone())),
                );
            }
            tracing::info!(
                "another node may have messages of {name} that this one has lost: asking for them"
            );
        }
        lost
    }

    async fn fetch(&self, task: &Task, frames: &mut Frames, greeting: &Greeting) -> Result<(), Ended> {
        let mut tickets = BTreeSet::new();
        loop {
            let chunk = match self.next(frames).await? {
                Received::Records(chunk) => chunk,
                Received::Frame(Frame::Mark(_)) => return Ok(self.settled(tickets).await?),
                Received::Frame(Frame::Refuse(why)) => return Err(Ended::Failed(why)),
                Received::Frame(_) => continue,
            };
            check(&chunk, &[task.route.owner], &BTreeSet::new()).map_err(io::Error::other)?;
            self.broker.intake().wait_for_room().await;
            let key = chunk.walk().next().and_then(|record| TopicKey::parse_replica(record.topic()));
            let Some(key) = key.map(|key| self.local_key(key)) else { continue };
            if let Some(owner) = key.owner() {
                tickets.insert(self.store_fetched(task.id, [NodeId::new(owner)].into(), chunk).await);
            } else if let Some((topic, theirs)) =
                self.broker.topic(key.as_str()).zip(greeting.topics.get(&key))
            {
                let deleted_ms = |channel: Option<&ChannelName>| {
                    self.mesh
                        .names()
                        .deleted_until_ms(&Name { topic: topic.name().clone(), channel: channel.cloned() })
                        .as_wall_assuming_no_skew()
                        .0
                };
                tickets.insert(self.broker.repairs().restore(&topic, &chunk, theirs, deleted_ms));
            }
        }
    }

    /// Journal messages or replays of served owners, and note that their topics lack them.
    pub(super) async fn store_fetched(
        &self,
        stream: StreamId,
        owners: BTreeSet<NodeId>,
        chunk: Chunk,
    ) -> Ticket {
        let _loading = self.loading.lock().await;
        let ticket = self.store(chunk);
        owners.into_iter().for_each(|owner| self.progressed(stream, Progress::Fetching(owner)));
        ticket
    }

    /// Journal records whose keys name their owner.
    fn store(&self, chunk: Chunk) -> Ticket {
        self.broker
            .replicas()
            .keep(ReplicaRecords { owner: 0, chunk, left_out: Arc::default() }, &Arc::default())
    }

    async fn settled(&self, tickets: BTreeSet<Ticket>) -> Result<(), Refused> {
        for ticket in tickets {
            self.broker.settled(ticket).await?;
        }
        Ok(())
    }

    async fn next(&self, frames: &mut Frames) -> io::Result<Received> {
        loop {
            if let Some(received) = self.within(TIMEOUT, frames.next_or_part()).await? {
                return Ok(received);
            }
        }
    }
}
