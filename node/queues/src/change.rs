//! Pausing, resuming, emptying and deleting topics and channels, on every node that has them.
//!
//! The node that gets the request forwards it to the others and reports what was done where, once that is durable. Absent nodes
//! catch up through an order in gossip.
//!
//! **A delete applies to the whole mesh**: a user who deletes a topic wants it gone, not gone from one
//! host until gossip brings its channels back. There is one exception. If nsqadmin has hidden a producer of the
//! topic (its tombstone) and then deletes the topic there, the delete applies to that node only.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bruit_access::http_client::escaped;
use bruit_broker::Topic;
use bruit_cluster::{
    MeshHandle,
    ask::{Answers, At, INTERACTIVE, Missing, NORMAL, Question, Who},
};
use bruit_gossip::{Name, NodeId, Order, View};
use bruit_monitor::{
    figures::Sources,
    watch::{neighbours::QueueReport, rows::ChannelRow},
};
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
    /// A forwarded deletion is also recorded in the catalogue, since the first node may die before its gossip gets out.
    ThisNodeAndCatalogue,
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
            (Origin::Peer, Action::Delete) => Self::ThisNodeAndCatalogue,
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

#[derive(Debug, Serialize, Deserialize)]
pub struct Affected {
    pub messages: u64,
}

impl Queues {
    /// Pause, resume, empty or delete a topic or channel. The report is empty if the name is known and no node holds it.
    ///
    /// # Errors
    /// The name is unknown, or this node cannot store the change.
    pub async fn change(&self, name: &Name, action: Action, asker: &Asker) -> Result<Report, Error> {
        let report = apply_everywhere(self, name, action, asker).await?;
        if let Some(author) = &asker.author {
            let messages = (action.drops_messages() && !report.is_empty()).then(|| report.messages());
            self.audit.record_name(author, action.verb(), name, messages);
        }
        Ok(report)
    }

    /// Delete a name as nsqlookupd does: nothing is counted, and a topic need not exist.
    ///
    /// # Errors
    /// The channel is unknown, or this node cannot store the change.
    pub async fn delete_name(&self, name: &Name, author: &Author) -> Result<(), Error> {
        if !remove(&self.node, name, false).await? && name.channel.is_some() {
            return Err(Error::NoChannel);
        }
        self.node.mesh.spread_deletion(name).await;
        self.audit.record_name(author, "delete", name, None);
        Ok(())
    }
}

async fn apply_everywhere(
    queues: &Queues,
    name: &Name,
    action: Action,
    asker: &Asker,
) -> Result<Report, Error> {
    let node = &queues.node;
    let counted = match action {
        Action::Delete if !asker.is_local => count(node, name).await,
        _ => BTreeMap::new(),
    };
    let peer_query = query_for_peers(name, asker, node.env.wall_ms());

    // Decide how far the request reaches, and whether it may.
    let view = node.mesh.current_view().await;
    if is_given_up(node, asker, name) {
        return Err(Error::TooLate);
    }
    let origin = Origin::of(queues, asker, name, action);
    let reach = Reach::of(origin, action, is_tombstoned_here(node, &view, &name.topic));
    if action == Action::Pause && reach == Reach::AllNodes && !node.mesh.has_room_to_pause(name) {
        return Err(Error::TooManyPauses);
    }

    let (mut report, was_done_here) = carry_out(queues, asker, &peer_query, name, action, reach).await?;
    report.fill_in(&counted);
    if was_done_here && action.drops_messages() {
        let messages = report.done[0].value.messages;
        tracing::info!(
            "{} {}: {messages} messages dropped, asked by {}",
            action.past(),
            shown(name),
            asker.shown()
        );
    }

    // The first node that such a client asked has deleted it everywhere.
    if report.done.is_empty() && action == Action::Delete && origin == Origin::RepeatingClient {
        return Ok(Report::default());
    }
    if report.is_empty() {
        return answer_without_queue(&view, name, reach);
    }
    Ok(report)
}

/// The request for other nodes, with who has asked, and when.
fn query_for_peers(name: &Name, asker: &Asker, asked_ms: u64) -> String {
    let asked_by = escaped(asker.shown());
    let mut query =
        format!("format=json&asked_by={asked_by}&asked_ms={asked_ms}&topic={}", escaped(name.topic.as_str()));
    query.extend(name.channel.iter().map(|channel| format!("&channel={}", escaped(channel.as_str()))));
    query
}

/// Make the change wherever it reaches. Return what each node has done, and whether this one is among them; it comes first.
async fn carry_out(
    queues: &Queues,
    asker: &Asker,
    peer_query: &str,
    name: &Name,
    action: Action,
    reach: Reach,
) -> Result<(Report, bool), Error> {
    let node = &queues.node;
    // The others come first. Gossip of a deletion here could otherwise reach them before the request does.
    let mut report = match reach {
        Reach::AllNodes => others(node, peer_query, name, action).await,
        Reach::ThisNode | Reach::ThisNodeAndCatalogue => Report::default(),
    };

    let dropped_here = if action == Action::Delete && reach != Reach::ThisNode {
        let dropped = delete_everywhere(node, name, !report.done.is_empty()).await?;
        // A peer that asks does this itself, once for all.
        if !asker.is_peer() {
            node.mesh.spread_deletion(name).await;
        }
        dropped
    } else {
        here(queues, name, action).await?
    };
    if let Some(messages) = dropped_here {
        report.done.insert(0, At { at: node.mesh.name(), value: Affected { messages } });
    }
    Ok((report, dropped_here.is_some()))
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

/// How many messages of a queue each node has before it is deleted. Gossip from the first node that deletes it may reach the
/// others before the request does, and they would find nothing to count.
async fn count(node: &Sources, name: &Name) -> BTreeMap<NodeId, u64> {
    let topic = name.topic.to_string();
    let query = &format!("topic={}", escaped(&topic));
    let question = Question { method: "GET", path: "/mesh/queues", query, timeout: INTERACTIVE };
    let who = Who::Queue(&topic, name.channel.as_ref().map(ChannelName::as_str));
    let others = node.mesh.ask::<QueueReport>(who, question).await.nodes;
    let mine = At { at: node.mesh.name(), value: node.watch.queues(Some(&topic)).await };

    let sum = |report: &QueueReport| {
        let outside = report.topics.iter().filter(|_| name.channel.is_none()).map(|topic| topic.depth);
        let channels = report.topics.iter().flat_map(|topic| &topic.channels);
        let concerned =
            channels.filter(|row| name.channel.as_ref().is_none_or(|one| one.as_str() == row.channel));
        outside.chain(concerned.map(ChannelRow::unfinished)).sum()
    };
    others.iter().chain([&mine]).map(|report| (report.at.node, sum(&report.value))).collect()
}

/// Whether a peer's request was held up for so long that its client may have had an answer. It would now take what was created or
/// published since. An old time alone is no proof, since the peer's clock may be wrong.
fn is_given_up(node: &Sources, asker: &Asker, name: &Name) -> bool {
    let Some(asked_ms) = asker.asked_ms.filter(|_| asker.is_peer()) else {
        return false;
    };
    let mesh = &node.mesh;
    let age = Duration::from_millis(node.env.wall_ms().saturating_sub(asked_ms));
    let is_carried_out =
        || mesh.recent_removals(age).iter().any(|it| it.name == *name && it.until_ms >= asked_ms);
    age > PATIENCE_MIN && (mesh.is_catching_up() || is_carried_out())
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
fn apply_in(node: &Sources, topic: &Arc<Topic>, name: &Name, action: Action) -> Option<u64> {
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

/// Delete a name in the mesh, which another node has just had if `was_elsewhere`. Return how many messages went here;
/// `None` if nobody ever heard of the name.
async fn delete_everywhere(node: &Sources, name: &Name, was_elsewhere: bool) -> Result<Option<u64>, Error> {
    let mut topics = node.broker.topics_named(name.topic.as_str());
    topics.retain(|topic| node.replication.answers_for(topic));
    let waiting = topics.iter().filter(|_| name.channel.is_none()).map(|topic| topic.stats().depth);
    let channels = topics.iter().flat_map(|topic| topic.channels());
    let concerned = channels.filter(|channel| name.channel.as_ref().is_none_or(|one| one == channel.name()));
    let dropped = waiting.sum::<u64>() + concerned.map(|channel| unfinished(&channel)).sum::<u64>();
    Ok(remove(node, name, was_elsewhere).await?.then_some(dropped))
}

/// Delete a topic or channel in the whole mesh. `was_elsewhere` says that another node has just deleted its part. Return
/// whether the name was known, or had been deleted before.
///
/// # Errors
/// The deletion could not be made durable on this node.
async fn remove(node: &Sources, name: &Name, was_elsewhere: bool) -> Result<bool, Error> {
    let view = node.mesh.current_view().await;
    let broker = &node.broker;
    let is_local = is_tombstoned_here(node, &view, &name.topic);
    // Delete by number: a queue that is created in the meantime is another one, and stays.
    let held = broker.topic(name.topic.as_str()).and_then(|topic| match &name.channel {
        None => Some((topic.number(), topic)),
        Some(channel) => Some((topic.channel(channel.as_str())?.number(), topic)),
    });
    if held.is_none() && (is_local || !(was_elsewhere || view.knows_name(name))) {
        // A client that deletes on every node also reaches nodes that gossip has already told of the delete.
        let topic = name.topic.as_str();
        return Ok(match &name.channel {
            None => view.was_deleted(topic),
            // No channel of a deleted topic can be deleted, as in nsqd.
            Some(channel) => !view.was_deleted(topic) && view.channel_was_deleted(topic, channel.as_str()),
        });
    }
    if !is_local && !name.is_ephemeral() {
        node.mesh.delete(name.clone()).await;
    }
    let ticket = held.and_then(|(number, topic)| match &name.channel {
        None => broker.delete_topic(name.topic.as_str(), number),
        Some(channel) => broker.delete_channel(&topic, channel.as_str(), number),
    });
    // If the mesh was faster, wait for its deletion.
    broker.settled(ticket.unwrap_or_else(|| broker.barrier())).await?;
    Ok(true)
}

/// Whether deleting the topic, or a channel of it, applies to this node only. A repeated delete applies to no more
/// nodes than the first.
fn is_tombstoned_here(node: &Sources, view: &View, topic: &TopicName) -> bool {
    let topic = topic.as_str();
    let held = node.broker.topic(topic).is_some();
    view.is_tombstoned(topic, view.me()) || (!held && view.was_tombstoned(topic, view.me()))
}

/// Apply the change on the other nodes that have the queue.
async fn others(node: &Sources, query: &str, name: &Name, action: Action) -> Report {
    let Sources { mesh, env, .. } = node;
    // A node that has always been alone must not empty what later members bring. One that still looks for its peers has some.
    let has_mesh = mesh.view().members().len() > 1 || !mesh.has_settled();
    let order = action.order(env.wall_ms()).filter(|_| action != Action::Empty || has_mesh);

    let who = Who::Queue(name.topic.as_str(), name.channel.as_ref().map(ChannelName::as_str));
    let path = &format!("/{}/{}", if name.channel.is_some() { "channel" } else { "topic" }, action.verb());
    let question = Question { method: "POST", path, query, timeout: NORMAL };
    let Answers::<Report> { nodes, missing } = mesh.ask(who, question).await;

    // Gossip reaches nodes that are away or not yet known to have the queue. It goes last, or the nodes above would have
    // nothing left to count.
    let is_found = !nodes.is_empty() || !missing.is_empty() || mesh.view().knows_name(name);
    // A name that nobody knows gets 404, and must not be paused once it is created. A node that seeks its mesh cannot tell.
    if let Some(order) = order.filter(|_| is_found || !mesh.has_settled()) {
        mesh.order(name.clone(), order).await;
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
    /// The order for nodes that are away. A deleted name is remembered as such.
    const fn order(self, now_ms: u64) -> Option<Order> {
        match self {
            Self::Pause => Some(Order::Pause),
            Self::Resume => Some(Order::Resume),
            Self::Empty => Some(Order::Empty { until_ms: now_ms }),
            Self::Delete => None,
        }
    }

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
        Self { done: vec![At { at: mesh.name(), value: Affected { messages } }], missing: Vec::new() }
    }

    /// Use what was [counted](count) beforehand for the nodes that found nothing left to delete.
    fn fill_in(&mut self, counted: &BTreeMap<NodeId, u64>) {
        for part in self.done.iter_mut().filter(|part| part.value.messages == 0) {
            part.value.messages = counted.get(&part.at.node).copied().unwrap_or(0);
        }
    }
}
