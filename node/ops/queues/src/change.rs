//! Pausing, resuming, emptying and deleting topics and channels, on every node that has them.
//!
//! A removal goes through the mesh's barrier. A pause is forwarded to the others, and absent nodes
//! catch up through an order in gossip. The report says what was done where, once that is durable.
//!
//! **A delete applies to the whole mesh**: a user who deletes a topic wants it gone, not gone from one
//! host until gossip brings its channels back. There is one exception. If nsqadmin has hidden a producer of the
//! topic (its tombstone) and then deletes the topic there, the delete applies to that node only.

use std::{sync::Arc, time::Duration};

use bruit_broker::Topic;
use bruit_cluster::{
    MeshHandle, Removal, Removed,
    ask::{Answers, At, Missing, NORMAL, Request, Who},
};
use bruit_fetch::escaped;
use bruit_gossip::{Member, Name, Order, Verb, View};
use bruit_parts::NodeParts;
use bruit_wire::{ChannelName, TopicName};
use serde::{Deserialize, Serialize};

use crate::{audit::Author, error::Error, queues::Queues};

/// The least time for which a node waits for a peer's answer. It gives up as soon as the peer is marked down.
const PATIENCE_MIN: Duration = Duration::from_secs(1);

/// What to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Pause,
    Resume,
    /// For a topic, drops only the messages that no channel has received.
    Empty,
    Delete,
}

/// Who asks for a change.
#[derive(Debug)]
pub struct Asker {
    /// `None` for another node, which has audited its own client.
    pub author: Option<Author>,
    /// Whether the request is for this node only, as every request from a peer is.
    pub is_local: bool,
    /// Who has asked the node that forwards the request.
    pub asked_by: Option<String>,
    /// When that was, by its clock.
    pub asked_ms: Option<u64>,
}

impl Asker {
    /// A client that means the whole mesh.
    pub const fn client(author: Author) -> Self {
        Self { author: Some(author), is_local: false, asked_by: None, asked_ms: None }
    }

    const fn is_peer(&self) -> bool {
        self.author.is_none()
    }

    /// The client, for the log.
    fn shown(&self) -> String {
        let ip = || Some(self.author.as_ref()?.ip?.to_string());
        self.asked_by.clone().or_else(ip).unwrap_or_else(|| "a client".to_owned())
    }
}

/// Where a request comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Origin {
    /// A client that means the whole mesh.
    Client,
    /// A client that sends the request to one node after another, as nsqadmin does. The first has already forwarded it.
    RepeatingClient,
    /// A client that means this node alone, with `nodes=here`.
    LocalClient,
    /// A node that forwards its client's request.
    Peer,
}

/// Where this node carries a request out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reach {
    ThisNode,
    /// This node forwards the request.
    AllNodes,
}

impl Origin {
    /// Tell where a request comes from, and remember it if a client may repeat it.
    fn of(queues: &Queues, asker: &Asker, name: &Name, action: Action) -> Self {
        let recent = &queues.recent_changes;
        if !asker.is_local {
            return if recent.take(name, action.past()) { Self::RepeatingClient } else { Self::Client };
        }
        recent.note(name, action.past());
        if asker.asked_by.is_some() { Self::Peer } else { Self::LocalClient }
    }
}

impl Reach {
    /// `is_tombstoned` says that nsqadmin has taken this node out of the topic. It then deletes the topic on this node alone.
    const fn of(origin: Origin, action: Action, is_tombstoned: bool) -> Self {
        match (origin, action) {
            (_, Action::Delete) if is_tombstoned => Self::ThisNode,
            (Origin::Peer | Origin::LocalClient, _) => Self::ThisNode,
            (Origin::RepeatingClient, Action::Pause | Action::Resume) => Self::ThisNode,
            // A repeated request to empty or delete counts anew, for messages may have come since.
            (Origin::Client | Origin::RepeatingClient, _) => Self::AllNodes,
        }
    }
}

/// How many messages a change affected on each node.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Report {
    pub done: Vec<At<Affected>>,
    #[serde(default)]
    pub missing: Vec<Missing>,
}

/// All that the answer to a change says.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Changed {
    #[serde(flatten)]
    pub report: Report,
    /// Only for a removal that has passed the barrier without some nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    messages_may_stay: Option<bool>,
}

impl Changed {
    /// Whether a removal has to be repeated when the missing nodes are back.
    pub fn messages_may_stay(&self) -> bool {
        self.messages_may_stay.unwrap_or(false)
    }

    const fn of(report: Report) -> Self {
        Self { report, messages_may_stay: None }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Affected {
    pub messages: u64,
}

impl Queues {
    /// Pause, resume, empty or delete a topic or channel. The report is empty if the name is known and no node holds it.
    ///
    /// # Errors
    /// The name is unknown, or this node cannot store the change.
    #[bruit_env::compiled_once]
    pub async fn change(&self, name: &Name, action: Action, asker: &Asker) -> Result<Changed, Error> {
        let changed = apply_everywhere(self, name, action, asker).await?;
        if let Some(author) = &asker.author {
            let report = &changed.report;
            let messages = (action.drops_messages() && !report.is_empty()).then(|| report.messages());
            self.audit.record_name(author, action.verb(), name, messages);
        }
        Ok(changed)
    }

    /// Delete some channels of a topic in this order, and the topic if it has no others. In doubt it stays: a node that does not
    /// respond may have created one. Return the nodes that follow later.
    ///
    /// # Errors
    /// A name is unknown, or this node cannot store the change.
    #[bruit_env::compiled_once]
    pub async fn delete_channels(
        &self,
        topic: &TopicName,
        channels: &[ChannelName],
        author: &Author,
    ) -> Result<Vec<Missing>, Error> {
        let mesh = &self.node.mesh;
        let (whole, asker) = (Name::topic(topic.clone()), Asker::client(author.clone()));
        let view = mesh.current_view().await;
        let may_be_last = view.channels(topic.as_str()).iter().all(|it| channels.contains(it))
            && view.members().iter().all(Member::is_live);
        if may_be_last
            && let Some(removed) =
                mesh.names().delete_with_last_channels(topic, channels, &asker.shown()).await?
        {
            self.audit.record_name(
                author,
                "delete",
                &whole,
                Some(removed.done.iter().map(|it| it.value).sum()),
            );
            return Ok(removed.missing);
        }

        let mut missing = Vec::new();
        for channel in channels {
            let name = Name::channel(topic.clone(), channel.clone());
            missing.extend(self.change(&name, Action::Delete, &asker).await?.report.missing);
        }
        Ok(missing)
    }

    /// Delete a name as nsqlookupd does: nothing is counted, and a topic need not exist.
    ///
    /// # Errors
    /// The channel is unknown, or this node cannot store the change.
    #[bruit_env::compiled_once]
    pub async fn delete_name(&self, name: &Name, author: &Author) -> Result<(), Error> {
        match apply_everywhere(self, name, Action::Delete, &Asker::client(author.clone())).await {
            Err(Error::NoTopic) if name.channel.is_some() => return Err(Error::NoChannel),
            Ok(_) | Err(Error::NoTopic) => {}
            Err(error) => return Err(error),
        }
        self.audit.record_name(author, "delete", name, None);
        Ok(())
    }
}

async fn apply_everywhere(
    queues: &Queues,
    name: &Name,
    action: Action,
    asker: &Asker,
) -> Result<Changed, Error> {
    let node = &queues.node;

    // Decide how far the request reaches, and whether it may.
    let view = node.mesh.current_view().await;
    if is_given_up(node, asker, name) {
        return Err(Error::TooLate);
    }
    let origin = Origin::of(queues, asker, name, action);
    let reach = Reach::of(origin, action, is_tombstoned_here(node, &view, &name.topic));
    if action == Action::Pause && reach == Reach::AllNodes && !node.mesh.names().has_room_to_pause(name) {
        return Err(Error::TooManyPauses);
    }

    let changed = match (action, reach) {
        (Action::Empty, Reach::AllNodes) => remove(&node.mesh, name, Verb::Empty, asker).await?,
        (Action::Delete, Reach::AllNodes) => remove(&node.mesh, name, Verb::Delete, asker).await?,
        _ => {
            let mut report = if reach == Reach::AllNodes {
                forward(node, name, action, asker).await
            } else {
                Report::default()
            };
            report.add_own(node, name, action, asker, here(queues, name, action).await?);
            Changed::of(report)
        }
    };

    // The first node that such a client asked has deleted it everywhere.
    if changed.report.done.is_empty() && action == Action::Delete && origin == Origin::RepeatingClient {
        return Ok(Changed::default());
    }
    if changed.report.is_empty() {
        return answer_without_queue(&view, name, reach).map(Changed::of);
    }
    Ok(changed)
}

/// Whether a peer's request was held up for so long that its client may have had an answer. It would now take what was created or
/// published since. An old time alone is no proof, since the peer's clock may be wrong.
fn is_given_up(node: &NodeParts, asker: &Asker, name: &Name) -> bool {
    let Some(asked_ms) = asker.asked_ms.filter(|_| asker.is_peer()) else {
        return false;
    };
    let mesh = &node.mesh;
    let age = Duration::from_millis(node.env.wall_ms().saturating_sub(asked_ms));
    let is_carried_out =
        || mesh.names().recent_removals(age).iter().any(|it| it.name == *name && it.until_ms.0 >= asked_ms);
    age > PATIENCE_MIN && (mesh.names().is_catching_up() || is_carried_out())
}

/// The request for other nodes, with who has asked, and when.
fn query_for_peers(name: &Name, asker: &Asker, asked_ms: u64) -> String {
    let asked_by = escaped(asker.shown());
    let mut query =
        format!("format=json&asked_by={asked_by}&asked_ms={asked_ms}&topic={}", escaped(name.topic.as_str()));
    query.extend(name.channel.iter().map(|channel| format!("&channel={}", escaped(channel.as_str()))));
    query
}

/// Empty or delete a queue at the positions that the nodes have now.
async fn remove(mesh: &MeshHandle, name: &Name, verb: Verb, asker: &Asker) -> Result<Changed, Error> {
    let Removal { removed, messages_may_stay } = match mesh.names().remove(name, verb, &asker.shown()).await?
    {
        Some(removal) => removal,
        None if verb == Verb::Delete && was_deleted(&mesh.view(), name) => Removal::default(),
        None => return Ok(Changed::default()),
    };
    let Removed { mut done, missing } = removed;
    // This node has deleted the name, even if it had no such queue.
    if verb == Verb::Delete && done.first().is_none_or(|first| first.at.node != mesh.node_id()) {
        done.insert(0, At { at: mesh.members().name(), value: 0 });
    }
    let done = done.into_iter().map(|At { at, value }| At { at, value: Affected { messages: value } });
    let messages_may_stay = (!missing.is_empty()).then_some(messages_may_stay);
    Ok(Changed { report: Report { done: done.collect(), missing }, messages_may_stay })
}

/// Whether a deletion is a repeated one, as by a client that goes from node to node.
fn was_deleted(view: &View, name: &Name) -> bool {
    let topic = name.topic.as_str();
    match &name.channel {
        None => view.was_deleted(topic),
        // No channel of a deleted topic can be deleted, as in nsqd.
        Some(channel) => !view.was_deleted(topic) && view.channel_was_deleted(topic, channel.as_str()),
    }
}

/// The answer if no node has the queue.
fn answer_without_queue(view: &View, name: &Name, reach: Reach) -> Result<Report, Error> {
    // The only node with this queue may be lost. The order applies to whichever node creates it next.
    if reach == Reach::AllNodes && view.knows_name(name) {
        return Ok(Report::default());
    }
    let is_only_channel_absent = name.channel.is_some() && view.knows(name.topic.as_str());
    Err(if is_only_channel_absent { Error::NoChannel } else { Error::NoTopic })
}

/// Apply the action on this node. Return how many messages were dropped; `None` if the node does not have the name.
async fn here(queues: &Queues, name: &Name, action: Action) -> Result<Option<u64>, Error> {
    let node = &queues.node;
    let mut dropped = None;
    // This node's own topic comes last: deleting it deletes what absent owners have left, which is counted before.
    for topic in node.broker.topics_named(name.topic.as_str()).iter().rev() {
        if let Some(messages) = apply_in(node, topic, name, action) {
            *dropped.get_or_insert(0) += if node.replication.answers_for(topic) { messages } else { 0 };
        }
    }
    if dropped.is_some() {
        queues.commit().await?;
    }
    Ok(dropped)
}

/// Carry out the action in one topic: this node's own, or what an absent owner has left.
fn apply_in(node: &NodeParts, topic: &Arc<Topic>, name: &Name, action: Action) -> Option<u64> {
    let pauses = action == Action::Pause;
    let Some(channel) = &name.channel else {
        let waiting = topic.stats().depth;
        return Some(match action {
            Action::Pause | Action::Resume => {
                topic.set_paused(pauses);
                0
            }
            Action::Empty => {
                topic.empty();
                waiting
            }
            Action::Delete => {
                let unfinished: u64 = topic.channels().iter().map(|channel| unfinished(channel)).sum();
                node.broker.delete_topic(name.topic.as_str(), topic.number());
                waiting + unfinished
            }
        });
    };

    let channel = topic.channel(channel.as_str())?;
    let unfinished = unfinished(&channel);
    match action {
        Action::Pause | Action::Resume => {
            topic.set_channel_paused(&channel, pauses);
            return Some(0);
        }
        Action::Empty => drop(topic.empty_channel(&channel)),
        Action::Delete => drop(node.broker.delete_channel(topic, channel.name().as_str(), channel.number())),
    }
    Some(unfinished)
}

/// Messages that a channel is not done with.
fn unfinished(channel: &bruit_broker::Channel) -> u64 {
    let stats = channel.stats();
    stats.depth + stats.in_flight_count + stats.deferred_count
}

/// Whether deleting the topic, or a channel of it, applies to this node only. A repeated delete applies to no more
/// nodes than the first.
fn is_tombstoned_here(node: &NodeParts, view: &View, topic: &TopicName) -> bool {
    let topic = topic.as_str();
    let held = node.broker.topic(topic).is_some();
    view.is_tombstoned(topic, view.me()) || (!held && view.was_tombstoned(topic, view.me()))
}

struct ChangeRequest<'a> {
    name: &'a Name,
    action: Action,
    asker: &'a Asker,
    now_ms: u64,
}

impl Request for ChangeRequest<'_> {
    type Response = Report;
    const METHOD: &'static str = "POST";

    fn target(&self) -> (impl AsRef<str> + Send, String) {
        let kind = if self.name.channel.is_some() { "channel" } else { "topic" };
        (format!("/{kind}/{}", self.action.verb()), query_for_peers(self.name, self.asker, self.now_ms))
    }
}

/// Pause or resume the queue on the other nodes that have it.
async fn forward(node: &NodeParts, name: &Name, action: Action, asker: &Asker) -> Report {
    let NodeParts { mesh, env, .. } = node;
    let request = ChangeRequest { name, action, asker, now_ms: env.wall_ms() };

    // Every node with the topic has its lasting channels, even before gossip says so.
    let channel = name.channel.as_ref().filter(|_| name.is_ephemeral() || !mesh.view().was_made(name));
    let who = Who::Queue(name.topic.as_str(), channel.map(ChannelName::as_str));
    let Answers { nodes, missing } = mesh.questions().request(who, &request, NORMAL).await;

    // Gossip reaches nodes that are away or not yet known to have the queue.
    let is_found = !nodes.is_empty() || !missing.is_empty() || mesh.view().knows_name(name);
    // A name that nobody knows gets 404, and must not be paused once it is created. A node that seeks its mesh cannot tell.
    if is_found || !mesh.members().has_settled() {
        let order = if action == Action::Pause { Order::Pause } else { Order::Resume };
        mesh.names().order(name.clone(), order).await;
    }
    Report { done: nodes.into_iter().flat_map(|node| node.value.done).collect(), missing }
}

fn shown(name: &Name) -> String {
    match &name.channel {
        None => format!("topic {}", name.topic),
        Some(channel) => format!("channel {channel} of topic {}", name.topic),
    }
}

impl Action {
    const fn drops_messages(self) -> bool {
        matches!(self, Self::Empty | Self::Delete)
    }

    /// Its name in requests to other nodes, and in the audit log.
    const fn verb(self) -> &'static str {
        match self {
            Self::Pause => "pause",
            Self::Resume => "unpause",
            Self::Empty => "empty",
            Self::Delete => "delete",
        }
    }

    pub const fn past(self) -> &'static str {
        match self {
            Self::Pause => "paused",
            Self::Resume => "resumed",
            Self::Empty => "emptied",
            Self::Delete => "deleted",
        }
    }
}

impl Report {
    /// The messages of all nodes.
    #[must_use]
    pub fn messages(&self) -> u64 {
        self.done.iter().map(|part| part.value.messages).sum()
    }

    /// Whether no node is concerned.
    pub const fn is_empty(&self) -> bool {
        self.done.is_empty() && self.missing.is_empty()
    }

    /// Done on this node, and no other one is concerned.
    pub fn here(mesh: &MeshHandle, messages: u64) -> Self {
        Self {
            done: vec![At { at: mesh.members().name(), value: Affected { messages } }],
            missing: Vec::new(),
        }
    }

    /// Put in front how many messages this node has `dropped`, if it has the queue.
    fn add_own(
        &mut self,
        node: &NodeParts,
        name: &Name,
        action: Action,
        asker: &Asker,
        dropped: Option<u64>,
    ) {
        let Some(messages) = dropped else { return };
        if action.drops_messages() {
            tracing::info!(
                "{} {}: {messages} messages dropped, asked by {}",
                action.past(),
                shown(name),
                asker.shown()
            );
        }
        self.done.insert(0, At { at: node.mesh.members().name(), value: Affected { messages } });
    }
}
