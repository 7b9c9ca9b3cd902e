//! Peeking at, skipping and redelivering messages selected by time, id or content, on every node that has the queue.

mod routed;

use std::{collections::BTreeMap, sync::Arc};

use bruit_access::http_client::escaped;
use bruit_broker::{Cause, Channel, MessageState, Picked, Policies, Selector, Topic};
use bruit_cluster::{
    ask::{Answers, At, Missing, Question, SCAN, Who},
    policies,
};
use bruit_gossip::{Capability, Name, NodeId};
use bruit_http::{
    query::Query,
    reply::{self, Answer, ApiError, CHANNEL_NOT_FOUND, TOPIC_NOT_FOUND},
};
use bruit_queues::Report;
use bruit_wire::{ChannelName, MessageId, TopicName};
use http::StatusCode;
use jiff::tz::TimeZone;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{
    errors,
    message::{BYTES_MAX, MESSAGES_MAX, Message},
    publish::topic_name,
};
use crate::{
    http::{HttpState, audit::Touched, call::Call},
    selection::{Selection, SelectionInput},
    time,
};

/// How many messages to show by default.
const SHOWN: usize = 20;

/// Most ids, and most characters of a text, that the audit trail repeats.
const IDS_NAMED: usize = 5;
const TEXT_NAMED: usize = 100;

/// What names the topic for other nodes if there are conditions. An earlier release would ignore those, and take all messages.
/// Now it misses the topic, and refuses.
const TOPIC_WITH_CONDITIONS: &str = "only_in";

/// A topic, or one of its channels.
type Queue = (Arc<Topic>, Option<Arc<Channel>>);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Verb {
    Peek,
    Skip,
    Cancel,
    Redeliver,
}

/// A request for some messages of a queue.
struct Wanted {
    call: Call,
    topic: TopicName,
    channel: Option<ChannelName>,
    /// The channel to move the messages out of, instead of replaying them from the topic.
    out_of: Option<ChannelName>,
    selection: Selection,
    period: Period,
    dry: bool,
    /// Whether to create the channel where it is missing.
    create: bool,
}

/// How the times of a request were understood, in its zone, and how its conditions.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Period {
    #[serde(skip_serializing_if = "Option::is_none")]
    from: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    to: Option<String>,
    /// An earlier release ignores conditions, and so does not repeat them.
    #[serde(skip_serializing_if = "Option::is_none")]
    only: Option<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Messages {
    pub messages: Vec<At<Message>>,
    #[serde(default)]
    pub missing: Vec<Missing>,
    #[serde(flatten, skip_deserializing)]
    period: Period,
    /// Where to resume if a node has stopped early, so that messages may be missing from then on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gone: Option<Gone>,
}

/// The selection reaches back further than the topic's history.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Gone {
    /// Some of what was published before this time is no longer there.
    pub before_ms: u64,
    /// A sentence without a full stop.
    pub why: String,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Outcome {
    #[serde(flatten)]
    pub report: Report,
    /// How many of the skipped messages were not due yet.
    #[serde(default)]
    pub deferred: u64,
    /// Scheduled messages that could not be cancelled, because no channel has received them yet.
    #[serde(default)]
    pub unreached: u64,
    /// The cancelled copies in each topic to which routes lead.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub routed: BTreeMap<String, u64>,
    /// Whether the messages were only counted.
    #[serde(default)]
    dry: bool,
    #[serde(flatten, skip_deserializing)]
    period: Period,
    /// Where to resume a text search that stopped early.
    pub next_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gone: Option<Gone>,
}

/// `GET /messages?topic=&channel=&from=&to=&zone=&id=&contains=&state=&n=`
pub(crate) async fn peek(call: Call) -> Answer {
    let count = call.query.number("n").unwrap_or(SHOWN).min(MESSAGES_MAX);
    let state = call.query.text("state").as_deref().map(state_of).transpose().map_err(ApiError::invalid)?;
    let wanted = Wanted::parse(call, Verb::Peek)?;
    let mine = peek_here(&wanted, state, count).await?;
    let Answers { nodes, missing } = wanted.ask(mine).await?;
    let mut all = Messages { missing, period: wanted.period, ..Messages::default() };
    nodes.into_iter().for_each(|node| all.add(node.value, count));
    // Nothing that a node has not looked at could be among the first.
    let last_ms = all.last_ms(count);
    all.next_ms = all.next_ms.filter(|next| last_ms.is_none_or(|last| *next <= last));
    if let Some(channel) = wanted.channel.filter(|_| !wanted.call.is_from_peer()) {
        explain(&wanted.call, &bruit_pull::Queue { topic: wanted.topic, channel }, &mut all.messages).await;
    }
    Ok(reply::json(&all))
}

/// This node's part. `None` if it does not have the queue.
async fn peek_here(
    wanted: &Wanted,
    state: Option<MessageState>,
    count: usize,
) -> Result<Option<Messages>, ApiError> {
    let queues = oldest_first(wanted.local_queues(Verb::Peek)?).await;
    let mut mine = (!queues.is_empty()).then(Messages::default);
    for (first_ms, (topic, channel)) in queues {
        let mine = mine.get_or_insert_default();
        // What a channel is not done with is never gone.
        let is_of_past =
            wanted.selection.from_ms.is_some() && (channel.is_none() || state == Some(MessageState::Done));
        if is_of_past {
            mine.gone = mine.gone.take().max(gone(&wanted.call.state, &topic, &wanted.selection).await);
        }
        if mine.last_ms(count).is_some_and(|last_ms| last_ms < first_ms) {
            continue;
        }

        let channel = channel.as_deref().map(|channel| (channel, state));
        let seen = topic.look(channel, &wanted.selector(&topic), (count, BYTES_MAX)).await;
        let (seen, next_ms) = seen.map_err(|error| unreadable(&topic, &error))?;
        let messages = seen.iter().filter_map(Message::with_state).map(|message| wanted.call.here(message));
        mine.add(Messages { messages: messages.collect(), next_ms, ..Messages::default() }, count);
    }
    Ok(mine)
}

/// Sort the parts of a queue by a time at which none of their messages was published yet. A node may serve thousands of owners,
/// and the first few parts may have all that is to be shown.
async fn oldest_first(queues: Vec<Queue>) -> Vec<(u64, Queue)> {
    let (is_one, mut timed) = (queues.len() == 1, Vec::new());
    for queue in queues {
        let first_ms = if is_one { None } else { queue.0.published_ms(0).await };
        timed.push((first_ms.unwrap_or(0), queue));
    }
    timed.sort_by_key(|(first_ms, _)| *first_ms);
    timed
}

/// Add the application's error to each dead letter that has one.
async fn explain(call: &Call, queue: &bruit_pull::Queue, messages: &mut [At<Message>]) {
    let has_failed = |message: &&mut Message| message.died.as_deref() == Some(Cause::Requeued.name());
    let failed = Vec::from_iter(messages.iter_mut().map(|message| &mut message.value).filter(has_failed));
    if !failed.is_empty() {
        let deaths = Vec::from_iter(failed.iter().map(|it| (it.id.as_str(), it.died_ms.unwrap_or_default())));
        let texts = errors::texts_of(&call.state, queue, &deaths).await;
        failed.into_iter().zip(texts).for_each(|(message, text)| message.error = text);
    }
}

impl Messages {
    /// When the last message was published, if there are `count`.
    fn last_ms(&self, count: usize) -> Option<u64> {
        let last = self.messages.last().filter(|_| self.messages.len() == count)?;
        u64::try_from(last.value.timestamp / 1_000_000).ok()
    }

    /// Add a part, and keep the `count` oldest messages.
    fn add(&mut self, part: Self, count: usize) {
        self.messages.extend(part.messages);
        self.messages.sort_by_key(|message| message.value.timestamp);
        self.messages.truncate(count);
        self.next_ms = self.next_ms.into_iter().chain(part.next_ms).min();
        self.gone = self.gone.take().max(part.gone);
    }
}

/// `POST /messages/finish?topic=&channel=&from=&to=&zone=&id=&contains=&dry=`: messages in flight are left alone.
pub(crate) async fn skip(call: Call) -> Answer {
    change(call, Verb::Skip).await
}

/// `POST /messages/give?topic=&channel=&from=&to=&zone=&id=&contains=&rate=&create=&out_of=&dry=`
pub(crate) async fn redeliver(call: Call) -> Answer {
    change(call, Verb::Redeliver).await
}

/// `POST /messages/cancel?topic=&from=&to=&zone=&id=&contains=&only=&dry=`: scheduled messages, in all channels.
pub(crate) async fn cancel(call: Call) -> Answer {
    change(call, Verb::Cancel).await
}

async fn change(call: Call, verb: Verb) -> Answer {
    let mut wanted = Wanted::parse(call, verb)?;
    if verb == Verb::Cancel && wanted.selection.is_everything() {
        return Err(ApiError::bad(
            "say which scheduled messages to cancel, such as id=ID, or to=now for all",
        ));
    }
    if verb != Verb::Cancel && wanted.channel.is_none() {
        return Err(ApiError::bad("MISSING_ARG_CHANNEL"));
    }
    wanted.call.refuse_body().await?;

    let which = wanted.which();
    let outcome = match verb {
        Verb::Cancel if !wanted.call.is_from_peer() => routed::cancel_with_copies(&mut wanted).await?,
        _ => change_in_order(&wanted, verb).await?,
    };
    let messages = outcome.report.messages() + outcome.routed.values().sum::<u64>();
    let mut response = reply::json(&Outcome { dry: wanted.dry, period: wanted.period, ..outcome });
    response.extensions_mut().insert(Touched { messages, which });
    Ok(response)
}

async fn change_in_order(wanted: &Wanted, verb: Verb) -> Result<Outcome, ApiError> {
    let Some(channel) = replayed_in_order(wanted, verb) else {
        return change_everywhere(wanted, verb).await;
    };
    let replay = wanted.call.state.homes.begin_replay(&wanted.topic, channel).await;
    let answer = change_everywhere(wanted, verb).await;
    if let Some(replay) = replay {
        replay.queued().await;
    }
    answer
}

/// The channel, if this is a replay that keeps its order across homes. One with a rate does not: new messages would wait for all of it.
fn replayed_in_order(wanted: &Wanted, verb: Verb) -> Option<&ChannelName> {
    let is_paced = wanted.call.query.number::<u64>("rate").is_some_and(|rate| rate > 0);
    if verb != Verb::Redeliver || is_paced || wanted.dry || wanted.call.is_from_peer() {
        return None;
    }

    // Nothing would remove the note about a channel that never exists.
    let view = wanted.call.state.mesh.view();
    wanted
        .channel
        .as_ref()
        .filter(|it| wanted.create || view.knows_channel(wanted.topic.as_str(), it.as_str()))
}

async fn change_everywhere(wanted: &Wanted, verb: Verb) -> Result<Outcome, ApiError> {
    if wanted.create && !wanted.dry && !wanted.call.is_from_peer() {
        let name = Name { topic: wanted.topic.clone(), channel: wanted.channel.clone() };
        let view = wanted.call.state.mesh.current_view().await;
        if view.knows(name.topic.as_str()) && !view.was_made(&name) && !name.is_ephemeral() {
            // A node that is late is not named: that would say that it has not redelivered.
            wanted.call.state.mesh.establish(&name, bruit_cluster::Creation::Queue).await?;
        }
    }
    let (mut mine, mut lost): (Option<Picked>, _) = (None, None);
    let queues = wanted.local_queues(verb)?;
    for queue in queues.iter().cloned() {
        if verb == Verb::Redeliver && wanted.out_of.is_none() {
            lost = lost.max(gone(&wanted.call.state, &queue.0, &wanted.selection).await);
        }
        let counts = !verb.drops() || wanted.call.state.replication.answers_for(&queue.0);
        let picked = change_here(wanted, queue, verb).await?;
        let sum = mine.get_or_insert_default();
        sum.messages += if counts { picked.messages } else { 0 };
        sum.deferred += if counts && verb == Verb::Skip { picked.deferred } else { 0 };
        sum.unreached += if counts { picked.unreached } else { 0 };
        sum.next_ms = sum.next_ms.into_iter().chain(picked.next_ms).min();
    }
    commit(wanted, &queues).await?;
    let mine = mine.map(|Picked { messages, deferred, next_ms, unreached }| Outcome {
        deferred,
        unreached,
        report: Report::here(&wanted.call.state.mesh, messages),
        next_ms,
        gone: lost,
        ..Outcome::default()
    });
    let Answers { nodes, missing } = wanted.ask(mine).await?;
    let next_ms = nodes.iter().filter_map(|node| node.value.next_ms).min();
    let deferred = nodes.iter().map(|node| node.value.deferred).sum();
    let unreached = nodes.iter().map(|node| node.value.unreached).sum();
    let gone = nodes.iter().filter_map(|node| node.value.gone.clone()).max();
    let report =
        Report { done: nodes.into_iter().flat_map(|node| node.value.report.done).collect(), missing };
    Ok(Outcome { report, deferred, unreached, next_ms, gone, ..Outcome::default() })
}

/// Store the changes to all `queues` with one commit. A node may serve thousands of owners.
async fn commit(wanted: &Wanted, queues: &[Queue]) -> Result<(), ApiError> {
    let state = &wanted.call.state;
    if !wanted.dry && !queues.is_empty() {
        state.front.queues.commit().await?;
    }
    let served = || queues.iter().map(|(topic, _)| topic).filter(|topic| topic.key().is_replica());
    if served().next().is_some() {
        state.replication.announce_backlog();
    }
    if served().any(|topic| topic.is_closed()) {
        let why = "another node has just taken over some of these messages: try again";
        return Err(ApiError::sentence(StatusCode::SERVICE_UNAVAILABLE, why.to_owned()));
    }
    Ok(())
}

async fn change_here(wanted: &Wanted, (topic, channel): Queue, verb: Verb) -> Result<Picked, ApiError> {
    let Call { state, query, .. } = &wanted.call;
    let (selector, rate, dry) = (&wanted.selector(&topic), query.number("rate").unwrap_or(0), wanted.dry);
    let source = wanted.out_of.as_ref().map(|name| topic.channel(name.as_str()));
    let picked = match (source, &channel) {
        // This node does not have the source channel.
        (Some(None), _) => Ok(Picked::default()),
        // A dry run for a channel that does not exist yet.
        (Some(Some(source)), None) => topic.skip(&source, selector, true).await,
        (None, None) if verb == Verb::Cancel => topic.cancel(selector, dry).await,
        (None, None) => topic.count(selector).await,
        (Some(Some(source)), Some(channel)) => {
            state.broker.redrive(&topic, (&source, channel), selector, rate, dry).await
        }
        (None, Some(channel)) if verb == Verb::Skip => topic.skip(channel, selector, dry).await,
        (None, Some(channel)) => topic.replay(channel, selector, rate, dry).await,
    };
    let picked = picked.map_err(|error| unreadable(&topic, &error))?;
    if !dry && picked.messages > 0 {
        let done = if verb.drops() { "skipped" } else { "redelivering" };
        let channel = wanted.channel.as_ref().map_or("", ChannelName::as_str);
        tracing::info!(topic = %topic.name(), channel, "{done} {} messages on request", picked.messages);
    }
    Ok(picked)
}

impl Verb {
    const fn drops(self) -> bool {
        matches!(self, Self::Skip | Self::Cancel)
    }
}

impl Wanted {
    fn parse(call: Call, verb: Verb) -> Result<Self, ApiError> {
        let query = &call.query;
        let topic = match query.text(TOPIC_WITH_CONDITIONS).filter(|_| call.is_from_peer()) {
            Some(_) => query.name(TOPIC_WITH_CONDITIONS)?,
            None => topic_name(query)?,
        };
        let named = |key| query.text(key).map(|name| ChannelName::new(&name)).transpose();
        let channel = named("channel").map_err(|_| ApiError::bad("INVALID_CHANNEL"))?;
        let out_of = named("out_of").map_err(|error| ApiError::invalid(format!("out_of: {error}")))?;
        if out_of.is_some() && out_of == channel {
            return Err(ApiError::bad("a channel cannot hand messages over to itself"));
        }
        let selected =
            selected(query, call.state.broker.clock().wall(), (call.is_from_peer(), verb == Verb::Peek));
        let (selection, period) = selected.map_err(ApiError::invalid)?;
        let (dry, create) = (query.flag("dry", false), query.flag("create", false));
        let mut wanted = Self { call, topic, channel, out_of, selection, period, dry, create };
        wanted.write_peer_query();
        Ok(wanted)
    }

    /// Peers get absolute times, so that all nodes select the same period.
    fn selection_query(&self) -> String {
        let key = if self.selection.only.is_some() { TOPIC_WITH_CONDITIONS } else { "topic" };
        format!("{key}={}{}", escaped(self.topic.as_str()), self.selection.query())
    }

    fn write_peer_query(&mut self) {
        self.call.peer_query = self.selection_query();
        let call = &mut self.call;
        for key in ["channel", "state", "n", "rate", "create", "out_of", "dry"] {
            call.peer_query.extend(call.query.text(key).map(|value| format!("&{key}={}", escaped(value))));
        }
    }

    /// The selection for the audit trail, as the end of a sentence.
    fn which(&self) -> String {
        let Selection { ids, contains, only, .. } = &self.selection;
        let out_of = self.out_of.as_ref().map(|channel| format!(" out of {channel}"));
        let ids = ids.as_ref().map(|ids| {
            let named = Vec::from_iter(ids.iter().take(IDS_NAMED).map(MessageId::to_string)).join(", ");
            let more = if ids.len() > IDS_NAMED {
                format!(" and {} more", ids.len() - IDS_NAMED)
            } else {
                String::new()
            };
            format!(" with the id {named}{more}")
        });
        // The text is a piece of the bodies, and events are shown to those who may not read these.
        let text = contains.as_ref().map(|text| match self.call.state.front.guard() {
            None => format!(" containing {:?}", text.chars().take(TEXT_NAMED).collect::<String>()),
            Some(_) => " containing a given text".to_owned(),
        });
        let only = only.as_ref().map(|only| match self.call.state.front.guard() {
            None => format!(" with {}", only.to_string().chars().take(TEXT_NAMED).collect::<String>()),
            Some(_) => " meeting given conditions".to_owned(),
        });
        [out_of, Some(self.selection.period(&TimeZone::UTC)), ids, text, only].into_iter().flatten().collect()
    }

    fn selector(&self, topic: &Topic) -> Selector {
        selector(&self.call.state, topic, &self.selection)
    }

    /// The parts of the queue that this node serves: its own, and those of absent owners. A dry run does not create the channel.
    fn local_queues(&self, verb: Verb) -> Result<Vec<Queue>, ApiError> {
        let (state, mut queues) = (&self.call.state, Vec::new());
        for topic in state.broker.topics_named(self.topic.as_str()) {
            // Every node that serves a message has to skip it, but only one may show or redeliver it.
            if !verb.drops() && !state.replication.answers_for(&topic) {
                continue;
            }
            // An absent owner does not have the channels that were created since it left.
            let is_new = |name: &ChannelName| {
                verb == Verb::Redeliver
                    && topic.key().is_replica()
                    && !name.is_ephemeral()
                    && state.mesh.view().knows_channel(self.topic.as_str(), name.as_str())
            };
            let channel = match self.channel.as_ref().map(|name| (name, topic.channel(name.as_str()))) {
                Some((name, None)) if !self.create && !is_new(name) => continue,
                Some((name, None)) if !self.dry => Some(topic.channel_or_create(name)?),
                found => found.and_then(|(_, channel)| channel),
            };
            queues.push((topic, channel));
        }
        Ok(queues)
    }

    /// Add the other nodes' answers to this one's. Fails if no node has the queue.
    async fn ask<T: DeserializeOwned>(&self, mine: Option<T>) -> Result<Answers<T>, ApiError> {
        let channel = self.channel.as_ref().filter(|_| !self.create).map(ChannelName::as_str);
        let Call { state, request, peer_query: query, .. } = &self.call;
        let question =
            Question { method: request.method.as_str(), path: request.uri.path(), query, timeout: SCAN };
        let mut answers = match self.call.is_local() {
            true => Answers { nodes: Vec::new(), missing: Vec::new() },
            false => state.mesh.ask_widely(Who::Messages(self.topic.as_str(), channel), question).await,
        };
        answers.nodes.splice(..0, mine.map(|mine| self.call.here(mine)));
        if self.selection.only.is_some() {
            name_earlier_releases(&self.call.state, &mut answers.missing);
        }
        if answers.nodes.is_empty() && answers.missing.is_empty() {
            let has_topic = self.call.state.mesh.current_view().await.knows(self.topic.as_str());
            return Err(if has_topic && self.channel.is_some() {
                CHANNEL_NOT_FOUND
            } else {
                TOPIC_NOT_FOUND
            });
        }
        Ok(answers)
    }
}

/// Whether `topic` may have had more of the selected messages than it has now.
pub(super) async fn gone(state: &HttpState, topic: &Topic, selection: &Selection) -> Option<Gone> {
    let before_ms = topic.gone_before_ms().await.filter(|ms| selection.from_ms.unwrap_or(0) < *ms)?;
    let view = state.mesh.view();
    let policies = Policies::new(policies::of(&view, &state.config.policies));
    let why = match policies.about(topic.name().as_str(), None).into_iter().find(|policy| policy.key == "keep") {
        _ if topic.key().is_replica() => {
            "so it seems to the replica that serves them, which gets only what is unfinished or under the policy keep".to_owned()
        }
        Some(keep) => format!("they are beyond keep={}, or went before that was set or for lack of disk space", keep.value),
        None => "without the policy keep, a topic deletes messages soon after all its channels have finished them".to_owned(),
    };
    Some(Gone { before_ms, why })
}

/// A selection in terms of the sequence numbers of `topic`.
pub(super) fn selector(state: &HttpState, topic: &Topic, selection: &Selection) -> Selector {
    let Selection { from_ms, to_ms, ids, contains, only } = selection.clone();
    let tag = topic.key().owner().map_or(state.broker.tag(), |owner| NodeId::new(owner).tag());
    let is_mine = |id: &MessageId| id.node() == tag;
    let numbers = ids.map(|ids| ids.into_iter().filter(is_mine).map(|id| id.sequence()).collect());
    Selector {
        from_ms: from_ms.unwrap_or(0),
        to_ms,
        numbers,
        contains: contains.unwrap_or_default().into(),
        only,
    }
}

/// Say of the nodes that are missing because they know no conditions that this is why.
pub(super) fn name_earlier_releases(state: &HttpState, missing: &mut [Missing]) {
    let view = state.mesh.view();
    let is_earlier =
        |node| view.member(node).is_some_and(|it| it.is_live()) && view.lacks(node, Capability::Search);
    for one in missing.iter_mut().filter(|one| is_earlier(one.at.node)) {
        "runs a release that cannot do this".clone_into(&mut one.why);
    }
}

/// Which messages a request means, and how its times were understood.
pub(crate) fn selected(
    query: &Query,
    now_ms: u64,
    (is_from_peer, is_peek): (bool, bool),
) -> Result<(Selection, Period), String> {
    // Showing too many messages is harmless, so a peek treats an empty form field as absent.
    let given = |key: &str| query.first(key).filter(|value| !is_peek || !value.is_empty());
    let zone = given("zone").map_or(Ok(TimeZone::UTC), |zone| time::zone(&zone))?;
    let [from, to] = ["from", "to"].map(given);
    let written = SelectionInput {
        id: given("id"),
        contains: given("contains"),
        only: given("only"),
        ..SelectionInput::default()
    };
    let written = match given("q") {
        Some(sought) => written.with_sought(&sought)?,
        None => written,
    };
    if is_from_peer {
        // A peer always sends milliseconds, however few digits they have.
        let ms = |text: Option<String>| {
            text.map(|text| text.parse().map_err(|_| format!("{text:?} is not a time")))
        };
        let (from_ms, to_ms) = (ms(from).transpose()?, ms(to).transpose()?);
        return Ok((Selection { from_ms, to_ms, ..written.read(now_ms, &zone)? }, Period::default()));
    }
    let selection = SelectionInput { from, to, ..written }.read(now_ms, &zone)?;
    let exact = |ms| time::exact(ms, &zone);
    let from = selection.from_ms.filter(|from| *from > 0).map(exact);
    let period = Period {
        from,
        to: selection.to_ms.map(exact),
        only: selection.only.as_ref().map(ToString::to_string),
    };
    Ok((selection, period))
}

fn state_of(text: &str) -> Result<MessageState, String> {
    Ok(match text {
        "waiting" => MessageState::Waiting,
        "deferred" => MessageState::Deferred,
        "in-flight" => MessageState::InFlight,
        "done" => MessageState::Done,
        _ => return Err(format!("{text:?} is not a state: write waiting, deferred, in-flight or done")),
    })
}

pub(super) fn unreadable(topic: &Topic, error: &std::io::Error) -> ApiError {
    tracing::warn!("cannot read the messages of topic {}: {error}", topic.name());
    ApiError::internal().because(format!("cannot read the messages: {error}"))
}

#[cfg(test)]
mod tests;
