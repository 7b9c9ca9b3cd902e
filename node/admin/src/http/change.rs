//! Pausing, resuming, emptying and deleting topics and channels, on every node that has them.
//!
//! The node that is asked acts, has all others act at once, and answers what was done where. Nodes that are away do it when
//! they are back, by an order in gossip. `nodes=here` keeps a request to one node. Where no other node is concerned, the
//! answer is nsqd's: nothing.

use std::{fmt::Write as _, sync::Arc, time::Duration};

use axum::{Extension, extract::State, http::Uri, response::Response};
use bruit_access::http_client::escaped;
use bruit_broker::Topic;
use bruit_gossip::{Member, Name, Order, Peer};
use bruit_wire::{ChannelName, TopicName};
use serde::{Deserialize, Serialize};

use super::{
    HttpState,
    directory::Directory,
    everywhere::{Missing, NodeName},
    lookup::{TOPIC_NOT_FOUND, named_topic},
    names,
    publish::topic_name,
    query::Query,
    reply::{self, ApiError},
    serve::ClientAddress,
};

const CHANNEL_NOT_FOUND: ApiError = ApiError::absent("CHANNEL_NOT_FOUND");
/// How long other nodes may take. nsqadmin waits for 5 s.
const TIMEOUT: Duration = Duration::from_secs(3);

type Answer = Result<Response, ApiError>;
type From = Option<Extension<ClientAddress>>;

/// What to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    Pause,
    Resume,
    Empty,
    Delete,
}

/// `POST /topic/pause?topic=`
pub(super) async fn pause_topic(State(state): State<HttpState>, from: From, uri: Uri) -> Answer {
    act(&state, from, &uri, existing_topic(&uri)?, Action::Pause).await
}

/// `POST /topic/unpause?topic=`
pub(super) async fn unpause_topic(State(state): State<HttpState>, from: From, uri: Uri) -> Answer {
    act(&state, from, &uri, existing_topic(&uri)?, Action::Resume).await
}

/// `POST /topic/empty?topic=`: drops messages that wait in the topic itself, not those in its channels.
pub(super) async fn empty_topic(State(state): State<HttpState>, from: From, uri: Uri) -> Answer {
    act(&state, from, &uri, Name::topic(topic_name(&Query::of(&uri)?)?), Action::Empty).await
}

/// `POST /topic/delete?topic=`
pub(super) async fn delete_topic(State(state): State<HttpState>, from: From, uri: Uri) -> Answer {
    act(&state, from, &uri, existing_topic(&uri)?, Action::Delete).await
}

/// `POST /channel/pause?topic=&channel=`
pub(super) async fn pause_channel(State(state): State<HttpState>, from: From, uri: Uri) -> Answer {
    act(&state, from, &uri, channel(&uri)?, Action::Pause).await
}

/// `POST /channel/unpause?topic=&channel=`
pub(super) async fn unpause_channel(State(state): State<HttpState>, from: From, uri: Uri) -> Answer {
    act(&state, from, &uri, channel(&uri)?, Action::Resume).await
}

/// `POST /channel/empty?topic=&channel=`: drops waiting, deferred and in-flight messages.
pub(super) async fn empty_channel(State(state): State<HttpState>, from: From, uri: Uri) -> Answer {
    act(&state, from, &uri, channel(&uri)?, Action::Empty).await
}

/// `POST /channel/delete?topic=&channel=`
pub(super) async fn delete_channel(State(state): State<HttpState>, from: From, uri: Uri) -> Answer {
    act(&state, from, &uri, channel(&uri)?, Action::Delete).await
}

/// nsqd looks an invalid topic up like any other, and finds none.
fn existing_topic(uri: &Uri) -> Result<Name, ApiError> {
    let topic = named_topic(&Query::of(uri)?)?;
    TopicName::new(&topic).map(Name::topic).map_err(|_| TOPIC_NOT_FOUND)
}

fn channel(uri: &Uri) -> Result<Name, ApiError> {
    names::topic_and_channel(&Query::of(uri)?).map(|(topic, channel)| Name::channel(topic, channel))
}

/// What was done where.
#[derive(Debug, Default, Serialize)]
pub(super) struct Report {
    done: Vec<Done>,
    missing: Vec<Missing>,
}

#[derive(Debug, Serialize)]
struct Done {
    #[serde(flatten)]
    place: NodeName,
    /// Messages that were dropped.
    messages: u64,
}

/// What another node reports.
#[derive(Deserialize)]
struct Theirs {
    done: Vec<Dropped>,
}

#[derive(Deserialize)]
struct Dropped {
    messages: u64,
}

async fn act(state: &HttpState, from: From, uri: &Uri, name: Name, action: Action) -> Answer {
    let (owned, uri) = (state.clone(), uri.clone());
    // Otherwise a client that gives up would leave the queue changed on the other nodes only.
    state.finish(async move { act_now(&owned, from, &uri, name, action).await }).await
}

async fn act_now(state: &HttpState, from: From, uri: &Uri, name: Name, action: Action) -> Answer {
    let query = Query::of(uri)?;
    let asked_by =
        query.first("asked_by").or_else(|| from.map(|Extension(ClientAddress(peer))| peer.ip().to_string()));
    let asked_by = asked_by.unwrap_or_else(|| "a client".to_owned());
    let what = format!("{}?{}", uri.path(), parameters(&name));
    let as_json = query.first("format").as_deref() == Some("json");
    let overview = Directory::now(state).await;
    let is_local = query.first("nodes").as_deref() == Some("here");
    if is_local {
        state.recent_changes.note(&name, action.past());
    }
    // nsqadmin puts its request to each node, and the first one has put it to all.
    let is_repeated = !is_local && state.recent_changes.take(&name, action.past());
    let alone = match action {
        Action::Pause | Action::Resume => is_local || is_repeated,
        // Messages may have come since.
        Action::Empty => is_local,
        Action::Delete => is_local || names::is_local(state, &overview, &name.topic),
    };
    let mut report = Report::default();
    if !alone {
        report = others(state, &overview, &what, &asked_by, &name, action).await;
    }
    // Each node that another one asks remembers the delete as well: who was asked first may be gone before it tells others.
    let is_of_mesh =
        !alone || (query.first("asked_by").is_some() && !names::is_local(state, &overview, &name.topic));
    let dropped = match action {
        Action::Delete if is_of_mesh => delete_everywhere(state, &name, !report.done.is_empty()).await?,
        _ => here(state, &name, action).await?,
    };
    if dropped.is_none() && report.done.is_empty() && action == Action::Delete && is_repeated {
        return Ok(reply::empty());
    }
    if let (Some(messages), Some(me)) = (dropped, overview.view().member(overview.view().me())) {
        report.done.insert(0, Done { place: NodeName::of(me), messages });
        if matches!(action, Action::Empty | Action::Delete) {
            tracing::info!(
                "{} {}: {messages} messages dropped, asked by {asked_by}",
                action.past(),
                shown(&name)
            );
        }
    }
    if report.done.is_empty() && report.missing.is_empty() {
        let (view, topic) = (overview.view(), name.topic.as_str());
        let channel = name.channel.as_ref().map(ChannelName::as_str);
        return match channel {
            // The order waits for whoever makes the name: its only node may have burnt.
            _ if !alone && channel.map_or(view.knows(topic), |one| view.knows_channel(topic, one)) => {
                Ok(reply::empty())
            }
            Some(_) if view.knows(topic) => Err(CHANNEL_NOT_FOUND),
            _ => Err(TOPIC_NOT_FOUND),
        };
    }
    let is_mine_alone = report.missing.is_empty() && report.done.len() == 1 && dropped.is_some();
    Ok(match (as_json, is_mine_alone) {
        (true, _) => reply::json(&report),
        (false, true) => reply::empty(),
        (false, false) => reply::text(report.sentence(action)),
    })
}

/// Action on this node. Return how many messages were dropped; `None` if the node does not have the name.
async fn here(state: &HttpState, name: &Name, action: Action) -> Result<Option<u64>, ApiError> {
    let mut dropped = None;
    // This node's own topic comes last: deleting it deletes what absent owners have left, which is counted before.
    for topic in state.broker.topics_named(name.topic.as_str()).iter().rev() {
        if let Some(messages) = act_in(state, topic, name, action) {
            *dropped.get_or_insert(0) += messages;
        }
    }
    if dropped.is_some() {
        state
            .broker
            .settled(state.broker.barrier())
            .await
            .map_err(|refused| ApiError::of_change(&refused))?;
    }
    Ok(dropped)
}

/// The same in one topic: this node's own, or what an absent owner has left.
fn act_in(state: &HttpState, topic: &Arc<Topic>, name: &Name, action: Action) -> Option<u64> {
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
                let held: u64 = topic.channels().iter().map(|channel| held(channel)).sum();
                state.broker.delete_topic(name.topic.as_str(), topic.number());
                waiting + held
            }
        });
    };
    let channel = topic.channel(channel.as_str())?;
    let held = held(&channel);
    match action {
        Action::Pause | Action::Resume => {
            topic.set_channel_paused(&channel, pauses);
            return Some(0);
        }
        Action::Empty => drop(topic.empty_channel(&channel)),
        Action::Delete => drop(state.broker.delete_channel(topic, channel.name().as_str(), channel.number())),
    }
    Some(held)
}

/// Messages that a channel is not done with.
fn held(channel: &bruit_broker::Channel) -> u64 {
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
    let topics = state.broker.topics_named(name.topic.as_str());
    let waiting = topics.iter().filter(|_| name.channel.is_none()).map(|topic| topic.stats().depth);
    let channels = topics.iter().flat_map(|topic| topic.channels());
    let concerned = channels.filter(|channel| name.channel.as_ref().is_none_or(|one| one == channel.name()));
    let dropped = waiting.sum::<u64>() + concerned.map(|channel| held(&channel)).sum::<u64>();
    let known = match &name.channel {
        None => names::remove_topic(state, name.topic.as_str(), was_elsewhere).await?,
        Some(channel) => names::remove_channel(state, &name.topic, channel, was_elsewhere).await?,
    };
    Ok(known.then_some(dropped))
}

/// Have all other nodes act that hold the name.
async fn others(
    state: &HttpState,
    overview: &Directory,
    what: &str,
    asked_by: &str,
    name: &Name,
    action: Action,
) -> Report {
    let (view, now_ms) = (overview.view(), overview.now_ms());
    let (topic, channel) = (name.topic.as_str(), name.channel.as_ref().map(ChannelName::as_str));
    let mut report = Report::default();
    let holders = view.producers(topic).into_iter().map(|producer| producer.member);
    let holders = holders.filter(|member| member.peer.id != view.me());
    let holders: Vec<_> = holders
        .filter(|member| channel.is_none_or(|one| view.holds_channel(member.peer.id, topic, one)))
        .collect();
    report.missing.extend(view.absent(topic, channel).map(|member| Missing::away(member, now_ms)));
    let peers: Vec<Peer> = holders.iter().map(|member| member.peer).collect();
    let question = format!("POST {what}&nodes=here&format=json&asked_by={}", escaped(asked_by));
    let answers = state.mesh.ask(peers, &question, TIMEOUT).await;
    // Also for nodes that hold the name and are not known for it yet. Only now: whoever obeys the order first would have
    // nothing left to count. A node that knows no other one may have just started; but if it has always been alone, it
    // must not empty what later members bring.
    let is_alone = view.members().len() < 2;
    if let Some(order) =
        action.order(now_ms).filter(|order| !is_alone || !matches!(order, Order::Empty { .. }))
    {
        state.mesh.order(name.clone(), order).await;
    }
    for member in holders {
        match answers.get(&member.peer.id) {
            Some(Ok((200, body))) => {
                let messages = serde_json::from_slice(body)
                    .map_or(0, |theirs: Theirs| theirs.done.iter().map(|done| done.messages).sum());
                report.done.push(Done { place: NodeName::of(member), messages });
            }
            // The name went meanwhile.
            Some(Ok((404, _))) => {}
            Some(Ok((status, _))) => {
                report
                    .missing
                    .push(Missing { place: NodeName::of(member), why: format!("answered {status}") });
            }
            Some(Err(why)) => report.missing.push(Missing { place: NodeName::of(member), why: why.clone() }),
            None => {}
        }
    }
    report
}

fn parameters(name: &Name) -> String {
    let mut parameters = format!("topic={}", escaped(name.topic.as_str()));
    if let Some(channel) = &name.channel {
        parameters.push_str("&channel=");
        parameters.push_str(&escaped(channel.as_str()));
    }
    parameters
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
    /// Done on this node, and no other one is concerned.
    pub(super) fn here(me: &Member, messages: u64) -> Self {
        Self { done: vec![Done { place: NodeName::of(me), messages }], missing: Vec::new() }
    }

    /// The report for people: `emptied 9860 messages on h1; h4 is down for 2 min and does it when it is back`.
    fn sentence(&self, action: Action) -> String {
        let drops = matches!(action, Action::Empty | Action::Delete);
        let mut text = String::new();
        for (place, done) in self.done.iter().enumerate() {
            let (before, host) = (if place == 0 { action.past() } else { "," }, &done.place.host);
            // Writing to a string cannot fail.
            let _ = match drops {
                true => write!(text, "{before} {} messages on {host}", done.messages),
                false => write!(text, "{before} on {host}"),
            };
        }
        for missing in &self.missing {
            let separator = if text.is_empty() { "" } else { "; " };
            let _ =
                write!(text, "{separator}{} ({}) does it when it is back", missing.place.host, missing.why);
        }
        text + "\n"
    }
}
