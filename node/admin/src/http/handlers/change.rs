//! Creating, pausing, resuming, emptying and deleting topics and channels, on every node that has them.
//!
//! The node that gets the request forwards it to the others and reports what was done where. Absent nodes catch up through an
//! order in gossip. If no other node is involved, the reply is empty, like nsqd's. It is sent once the change is durable.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use axum::response::Response;
use bruit_access::http_client::escaped;
use bruit_broker::Topic;
use bruit_cluster::ask::{Answers, At, INTERACTIVE, Missing, NORMAL, Question, Who};
use bruit_gossip::{Name, NodeId, Order, PAUSES_MAX, View};
use bruit_http::reply::{self, Answer, ApiError, CHANNEL_NOT_FOUND, TOPIC_NOT_FOUND};
use bruit_monitor::watch::{neighbours::QueueReport, rows::ChannelRow};
use bruit_wire::{ChannelName, TopicName, human::grouped};
use serde::{Deserialize, Serialize};

use super::{directory::Directory, names, publish::topic_name};
use crate::http::{HttpState, audit::Touched, call::Call};

/// The least time for which a node waits for a peer's answer. It gives up as soon as the peer is marked down.
const PATIENCE_MIN: Duration = Duration::from_secs(1);

/// What to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    Pause,
    Resume,
    /// For a topic, drops only the messages that no channel has received.
    Empty,
    Delete,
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
    fn of(call: &Call, name: &Name, action: Action) -> Self {
        let recent = &call.state.recent_changes;
        if !call.is_local() {
            return if recent.take(name, action.past()) { Self::RepeatingClient } else { Self::Client };
        }
        recent.note(name, action.past());
        if call.query.first("asked_by").is_some() { Self::Peer } else { Self::LocalClient }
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

/// `POST /topic/create?topic=`
pub(crate) async fn create_topic(call: Call) -> Answer {
    let topic = topic_name(&call.query)?;
    call.state.broker.topic_or_create(&topic)?;
    call.state.commit().await?;
    call.state.mesh.confirm(Name::topic(topic)).await;
    Ok(created(&call))
}

/// `POST /channel/create?topic=&channel=`: the topic must exist. If only other nodes have it, they create the channel, and
/// this node follows when it gets the topic.
pub(crate) async fn create_channel(call: Call) -> Answer {
    let (state, (topic, channel)) = (&call.state, names::topic_and_channel(&call.query)?);
    match state.broker.topic(topic.as_str()) {
        Some(held) => {
            held.channel_or_create(&channel)?;
            state.commit().await?;
            state.mesh.confirm(Name::channel(topic, channel)).await;
        }
        None if state.mesh.view().knows(topic.as_str()) => {
            state.mesh.create(Name::channel(topic, channel)).await
        }
        None => return Err(TOPIC_NOT_FOUND),
    }
    Ok(created(&call))
}

fn created(call: &Call) -> Response {
    if call.query.is("format", "json") { reply::json(&Report::here(call, 0)) } else { reply::empty() }
}

/// `POST /topic/ACTION?topic=` and `POST /channel/ACTION?topic=&channel=`
pub(crate) async fn apply(call: Call, action: Action) -> Answer {
    let name = if call.request.uri.path().starts_with("/channel/") {
        let (topic, channel) = names::topic_and_channel(&call.query)?;
        Name::channel(topic, channel)
    } else if action == Action::Empty {
        Name::topic(topic_name(&call.query)?)
    } else {
        // nsqd looks up an invalid topic like any other, and does not find it.
        Name::topic(TopicName::new(&call.query.required("topic")?).map_err(|_| TOPIC_NOT_FOUND)?)
    };
    apply_everywhere(call, name, action).await
}

async fn apply_everywhere(mut call: Call, name: Name, action: Action) -> Answer {
    let counted = match action {
        Action::Delete if !call.is_local() => count(&call, &name).await,
        _ => BTreeMap::new(),
    };
    let asked_by = sign_for_peers(&mut call);

    // Decide how far the request reaches, and whether it may.
    let directory = Directory::now(&call.state).await;
    if is_given_up(&call, &name) {
        return Err(ApiError::unavailable("the request has come too late, and gossip carries it out"));
    }
    let origin = Origin::of(&call, &name, action);
    let reach = Reach::of(origin, action, names::is_tombstoned_here(&call.state, &directory, &name.topic));
    if action == Action::Pause && reach == Reach::AllNodes {
        check_room_to_pause(&call.state, &name)?;
    }

    let (mut report, was_done_here) = carry_out(&call, &name, action, reach).await?;
    report.fill_in(&counted);
    if was_done_here && action.drops_messages() {
        let (what, messages) = (shown(&name), report.done[0].value.messages);
        tracing::info!("{} {what}: {messages} messages dropped, asked by {asked_by}", action.past());
    }

    // The first node that such a client asked has deleted it everywhere.
    if report.done.is_empty() && action == Action::Delete && origin == Origin::RepeatingClient {
        return Ok(reply::empty());
    }
    if report.done.is_empty() && report.missing.is_empty() {
        return answer_without_queue(directory.view(), &name, reach);
    }
    Ok(report.into_response(&call, action, was_done_here))
}

/// Add to the request for other nodes who has asked, and when. Return who that is.
fn sign_for_peers(call: &mut Call) -> String {
    let asked_by = call.query.first("asked_by").or_else(|| call.client_ip());
    let asked_by = asked_by.unwrap_or_else(|| "a client".to_owned());
    let asked_ms = call.state.env.wall_ms();
    call.peer_query =
        format!("format=json&asked_by={}&asked_ms={asked_ms}&{}", escaped(&asked_by), call.peer_query);
    asked_by
}

fn check_room_to_pause(state: &HttpState, name: &Name) -> Result<(), ApiError> {
    if state.mesh.has_room_to_pause(name) {
        return Ok(());
    }
    let most = grouped(PAUSES_MAX as f64);
    Err(ApiError::sentence(
        http::StatusCode::SERVICE_UNAVAILABLE,
        format!("{most} topics and channels are paused already: resume or delete some"),
    ))
}

/// Make the change wherever it reaches. Return what each node has done, and whether this one is among them; it comes first.
async fn carry_out(
    call: &Call,
    name: &Name,
    action: Action,
    reach: Reach,
) -> Result<(Report, bool), ApiError> {
    // The others come first. Gossip of a deletion here could otherwise reach them before the request does.
    let mut report = match reach {
        Reach::AllNodes => others(call, name, action).await,
        Reach::ThisNode | Reach::ThisNodeAndCatalogue => Report::default(),
    };

    let dropped_here = if action == Action::Delete && reach != Reach::ThisNode {
        let dropped = delete_everywhere(&call.state, name, !report.done.is_empty()).await?;
        // A peer that asks does this itself, once for all.
        if !call.is_from_peer() {
            call.state.mesh.spread_deletion(name).await;
        }
        dropped
    } else {
        here(&call.state, name, action).await?
    };
    if let Some(messages) = dropped_here {
        report.done.insert(0, call.here(Affected { messages }));
    }
    Ok((report, dropped_here.is_some()))
}

/// The answer if no node has the queue.
fn answer_without_queue(view: &View, name: &Name, reach: Reach) -> Answer {
    // The only node with this queue may be lost. The order applies to whichever node creates it next.
    if reach == Reach::AllNodes && view.knows_name(name) {
        return Ok(reply::empty());
    }
    let is_only_channel_absent = name.channel.is_some() && view.knows(name.topic.as_str());
    Err(if is_only_channel_absent { CHANNEL_NOT_FOUND } else { TOPIC_NOT_FOUND })
}

/// How many messages of a queue each node has before it is deleted. Gossip from the first node that deletes it may reach the
/// others before the request does, and they would find nothing to count.
async fn count(call: &Call, name: &Name) -> BTreeMap<NodeId, u64> {
    let (state, topic) = (&call.state, name.topic.to_string());
    let query = &format!("topic={}", escaped(&topic));
    let question = Question { method: "GET", path: "/mesh/queues", query, timeout: INTERACTIVE };
    let who = Who::Queue(&topic, name.channel.as_ref().map(ChannelName::as_str));
    let others = state.mesh.ask::<QueueReport>(who, question).await.nodes;
    let mine = call.here(state.watch.queues(Some(&topic)).await);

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
fn is_given_up(call: &Call, name: &Name) -> bool {
    let Some(asked_ms) = call.query.number::<u64>("asked_ms").filter(|_| call.is_from_peer()) else {
        return false;
    };
    let mesh = &call.state.mesh;
    let age = Duration::from_millis(call.state.env.wall_ms().saturating_sub(asked_ms));
    let is_carried_out =
        || mesh.recent_removals(age).iter().any(|it| it.name == *name && it.until_ms >= asked_ms);
    age > PATIENCE_MIN && (mesh.is_catching_up() || is_carried_out())
}

/// Apply the action on this node. Return how many messages were dropped; `None` if the node does not have the name.
async fn here(state: &HttpState, name: &Name, action: Action) -> Result<Option<u64>, ApiError> {
    let mut dropped = None;
    // This node's own topic comes last: deleting it deletes what absent owners have left, which is counted before.
    for topic in state.broker.topics_named(name.topic.as_str()).iter().rev() {
        if let Some(messages) = apply_in(state, topic, name, action) {
            *dropped.get_or_insert(0) += if state.replication.answers_for(topic) { messages } else { 0 };
        }
    }
    if dropped.is_some() {
        state.commit().await?;
    }
    Ok(dropped)
}

/// Carry out the action in one topic: this node's own, or what an absent owner has left.
fn apply_in(state: &HttpState, topic: &Arc<Topic>, name: &Name, action: Action) -> Option<u64> {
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
                state.broker.delete_topic(name.topic.as_str(), topic.number());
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
        Action::Delete => drop(state.broker.delete_channel(topic, channel.name().as_str(), channel.number())),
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
async fn delete_everywhere(
    state: &HttpState,
    name: &Name,
    was_elsewhere: bool,
) -> Result<Option<u64>, ApiError> {
    let mut topics = state.broker.topics_named(name.topic.as_str());
    topics.retain(|topic| state.replication.answers_for(topic));
    let waiting = topics.iter().filter(|_| name.channel.is_none()).map(|topic| topic.stats().depth);
    let channels = topics.iter().flat_map(|topic| topic.channels());
    let concerned = channels.filter(|channel| name.channel.as_ref().is_none_or(|one| one == channel.name()));
    let dropped = waiting.sum::<u64>() + concerned.map(|channel| unfinished(&channel)).sum::<u64>();
    Ok(names::remove(state, name, was_elsewhere).await?.then_some(dropped))
}

/// Apply the change on the other nodes that have the queue.
async fn others(call: &Call, name: &Name, action: Action) -> Report {
    let (mesh, env) = (&call.state.mesh, &call.state.env);
    // A node that has always been alone must not empty what later members bring. One that still looks for its peers has some.
    let has_mesh = mesh.view().members().len() > 1 || !mesh.has_settled();
    let order = action.order(env.wall_ms()).filter(|_| action != Action::Empty || has_mesh);

    let who = Who::Queue(name.topic.as_str(), name.channel.as_ref().map(ChannelName::as_str));
    let Answers::<Report> { nodes, missing } = call.ask(who, NORMAL, None).await;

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

    const fn past(self) -> &'static str {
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

    /// Done on this node, and no other one is concerned.
    pub(crate) fn here(call: &Call, messages: u64) -> Self {
        Self { done: vec![call.here(Affected { messages })], missing: Vec::new() }
    }

    /// Use what was [counted](count) beforehand for the nodes that found nothing left to delete.
    fn fill_in(&mut self, counted: &BTreeMap<NodeId, u64>) {
        for part in self.done.iter_mut().filter(|part| part.value.messages == 0) {
            part.value.messages = counted.get(&part.at.node).copied().unwrap_or(0);
        }
    }

    /// The answer to a change. Without `format=json` it is empty, like nsqd's, if the change concerned only this node.
    fn into_response(self, call: &Call, action: Action, was_done_here: bool) -> Response {
        let concerns_others = !was_done_here || self.done.len() > 1 || !self.missing.is_empty();
        let mut response = if call.query.is("format", "json") {
            reply::json(&self)
        } else if concerns_others {
            reply::text(self.sentence(action))
        } else {
            reply::empty()
        };

        // The audit trail says how many messages went.
        if action.drops_messages() {
            response.extensions_mut().insert(Touched { messages: self.messages(), which: String::new() });
        }
        response
    }

    /// The report for people: `emptied 9860 messages on h1; h4 is down for 2 min and does it when it is back`.
    fn sentence(&self, action: Action) -> String {
        let done = self.done.iter().map(|At { at, value }| match action {
            Action::Empty | Action::Delete => format!("{} messages on {}", value.messages, at.host),
            Action::Pause | Action::Resume => format!("on {}", at.host),
        });
        let done =
            done.reduce(|all, one| format!("{all}, {one}")).map(|all| format!("{} {all}", action.past()));
        let later = |Missing { at, why }: &Missing| format!("{} ({why}) does it when it is back", at.host);
        done.into_iter().chain(self.missing.iter().map(later)).collect::<Vec<_>>().join("; ") + "\n"
    }
}
