//! `/messages/find`: where some messages are, and what has become of them in each channel.
//!
//! It takes two rounds. First every node [`search`]es the messages that it serves, newest first, and says where each match is in
//! its channels. Then all nodes are asked about the matches: who stores a copy, and whose consumer has one ([`witnesses`]).
//!
//! One request reads a bounded part on each node. Its answer has a cursor, with which the client asks for the next part. Nodes keep
//! nothing in between.

mod search;
mod story;
mod witnesses;

use std::{cmp::Reverse, collections::BTreeMap};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use bruit_access::{auth::lacks, http_client::escaped};
use bruit_broker::is_source;
use bruit_cluster::ask::{Answers, At, Missing, SCAN, Who};
use bruit_gossip::{Capability, NodeId};
use bruit_http::reply::{self, Answer, ApiError, TOPIC_NOT_FOUND};
use bruit_wire::{
    TopicName,
    auth::{Grant, Scope},
};
use http::StatusCode;
use serde::{Deserialize, Serialize};

use self::search::{Part, Position};
pub use self::story::{ChannelStory, State, Story};
use super::history::{Gone, Period, name_earlier_releases, selected};
use crate::{http::call::Call, selection::Selection};

/// How many messages an answer has by default, and at most.
const SHOWN: (usize, usize) = (20, 100);
/// Most topics in one request. Their names have to fit the URL that other nodes get.
const TOPICS_MAX: usize = 200;

/// A part of a search.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Found {
    /// The oldest first.
    pub messages: Vec<Story>,
    /// Whether more messages match than were asked for. The search then ends.
    pub more: bool,
    /// How many messages were looked at.
    pub searched: u64,
    /// When the oldest message was published that the topics still have, in ms since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub oldest_ms: Option<u64>,
    /// The topics that had older messages.
    pub gone: BTreeMap<String, Gone>,
    /// Nodes whose messages, or whose copies and consumers, are left out.
    pub missing: Vec<Missing>,
    /// Goes on with the search, unless it has ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after: Option<String>,
    #[serde(flatten, skip_deserializing)]
    period: Period,
}

/// How far a search has got. Clients cannot read it, and gain nothing by changing it: the topics are chosen anew each time.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Cursor {
    /// The first and the last of the topics that are being searched.
    topics: (String, String),
    /// The nodes that have not come to the end of those. If there is none, the next topics begin.
    nodes: Vec<(NodeId, Position)>,
}

/// `GET /messages/find?pattern=&q=&from=&to=&zone=&id=&contains=&only=&n=&after=`
pub(crate) async fn find(mut call: Call) -> Answer {
    if let Some(about) = call.query.first("about").filter(|_| call.is_from_peer()) {
        return Ok(reply::json(&witnesses::locate(&call.state, &about)));
    }
    let now_ms = call.state.broker.clock().wall();
    let (selection, period) =
        selected(&call.query, now_ms, (call.is_from_peer(), true)).map_err(ApiError::invalid)?;
    let count = call.query.number("n").unwrap_or(SHOWN.0).clamp(1, SHOWN.1);
    let after = call.query.text("after");
    let cursor = after.as_deref().map(Cursor::parse).transpose()?.unwrap_or_default();
    if call.is_from_peer() {
        let topics = call.query.required("topics")?;
        let topics = Vec::from_iter(topics.split(',').filter_map(|name| TopicName::new(name).ok()));
        return Ok(reply::json(&search_here(&call, &topics, &selection, count, &cursor).await?));
    }

    let pattern = call
        .query
        .text("pattern")
        .ok_or(ApiError::bad("write pattern=TOPIC into the URL, with * for any characters"))?;
    let (topics, has_further) = topics_of(&call, &pattern, &cursor).await?;
    let names = Vec::from_iter(topics.iter().map(TopicName::as_str)).join(",");
    call.peer_query = format!(
        "topics={}&n={count}&after={}{}",
        escaped(names),
        after.unwrap_or_default(),
        selection.query()
    );
    let Answers { nodes, missing } = ask_all(&call, &topics, &selection, count, &cursor).await?;
    let is_unknown = !pattern.contains('*') && nodes.iter().all(|node| !node.value.has_topics);
    if is_unknown && missing.is_empty() && !call.state.mesh.view().knows(&pattern) {
        return Err(TOPIC_NOT_FOUND);
    }

    let mut found = Found { missing, period, ..Found::default() };
    let bounds = topics.first().zip(topics.last()).map(|(first, last)| (first.to_string(), last.to_string()));
    let mut next = Cursor { topics: bounds.unwrap_or(cursor.topics), nodes: Vec::new() };
    for At { at, value: part } in nodes {
        next.nodes.extend(part.next.clone().map(|position| (at.node, position)));
        if part.has_changed {
            found
                .missing
                .push(Missing { at, why: "has begun or ceased to serve another node's messages".to_owned() });
        }
        found.add(part);
    }
    found.messages.sort_by_key(|story| Reverse(story.timestamp));
    found.more = found.messages.len() > count;
    found.messages.truncate(count);
    found.messages.reverse();
    found.after = (!found.more && (has_further || !next.nodes.is_empty())).then(|| next.to_text());

    hide_channels(&call, &mut found.messages);
    witnesses::hear(&call, &mut found).await;
    Ok(reply::json(&found))
}

/// What the client's token allows, if that limits it.
fn rights(call: &Call) -> Option<&Grant> {
    call.grant().filter(|_| !call.state.is_open())
}

/// The topics that this request searches, and whether there are further ones.
async fn topics_of(call: &Call, pattern: &str, cursor: &Cursor) -> Result<(Vec<TopicName>, bool), ApiError> {
    let is_allowed = |topic: &str| rights(call).is_none_or(|grant| grant.may_consume(topic));
    let wrong = |_| {
        ApiError::invalid(format!(
            "no topic can match {pattern:?}: write the name of one, with * for any characters"
        ))
    };
    let name = TopicName::new(&pattern.replace('*', "x")).map_err(wrong)?;
    let mut topics = match pattern.contains('*') {
        true => call.state.mesh.current_view().await.topics(),
        // It may be so new that this node has not heard of it.
        false if is_allowed(pattern) => vec![name],
        false => {
            return Err(ApiError::new(StatusCode::FORBIDDEN, "FORBIDDEN").because(lacks(
                "subscribe",
                pattern,
                None,
            )));
        }
    };
    topics.retain(|topic| is_source(pattern, topic.as_str()) && is_allowed(topic.as_str()));
    if topics.is_empty() {
        return Err(TOPIC_NOT_FOUND);
    }

    let (first, last) = (cursor.topics.0.as_str(), cursor.topics.1.as_str());
    let is_begun = !cursor.nodes.is_empty();
    topics.sort_unstable_by(|one, other| one.as_str().cmp(other.as_str()));
    topics.retain(|topic| if is_begun { topic.as_str() >= first } else { topic.as_str() > last });
    let count =
        topics.iter().take(TOPICS_MAX).take_while(|topic| !is_begun || topic.as_str() <= last).count();
    let has_further = count < topics.len();
    topics.truncate(count);
    Ok((topics, has_further))
}

/// Have all nodes search at once, as far as they have not come to the end.
async fn ask_all(
    call: &Call,
    topics: &[TopicName],
    selection: &Selection,
    count: usize,
    cursor: &Cursor,
) -> Result<Answers<Part>, ApiError> {
    let mesh = &call.state.mesh;
    let unfinished = Vec::from_iter(cursor.nodes.iter().map(|(node, _)| *node));
    // Gossip may not have told yet who has got a message of the topic.
    let who = if unfinished.is_empty() { Who::All } else { Who::Only(&unfinished) };
    let (mut answers, mine) =
        tokio::join!(call.ask::<Part>(who, SCAN, None), search_here(call, topics, selection, count, cursor));
    answers.nodes.push(call.here(mine?));

    let view = mesh.view();
    let has_any = |node| {
        topics.iter().any(|topic| view.producers(topic.as_str()).iter().any(|it| it.member.peer.id == node))
    };
    answers.missing.retain(|it| !view.lacks(it.at.node, Capability::Search) || has_any(it.at.node));
    name_earlier_releases(&call.state, &mut answers.missing);
    answers.missing.extend(topics.iter().flat_map(|topic| mesh.away(Who::Messages(topic.as_str(), None))));
    Ok(answers)
}

async fn search_here(
    call: &Call,
    topics: &[TopicName],
    selection: &Selection,
    count: usize,
    cursor: &Cursor,
) -> Result<Part, ApiError> {
    let me = call.state.mesh.node_id();
    match cursor.nodes.iter().find(|(node, _)| *node == me) {
        None if !cursor.nodes.is_empty() => Ok(Part { has_topics: true, ..Part::default() }),
        // One more shows that there are more.
        position => {
            search::search(&call.state, topics, selection, count + 1, position.map(|(_, it)| it)).await
        }
    }
}

/// Leave out the channels of which the client may know nothing.
fn hide_channels(call: &Call, stories: &mut [Story]) {
    let guards_reading = call.state.front.guard().is_some_and(|guard| guard.guards_reading());
    let Some(grant) = rights(call).filter(|grant| guards_reading && !grant.may(Scope::Read)) else { return };
    for Story { topic, channels, has_hidden_channels, .. } in stories {
        let all = channels.len();
        channels
            .retain(|it| grant.may_subscribe(topic, &it.channel) || grant.manages(topic, Some(&it.channel)));
        *has_hidden_channels = channels.len() < all;
    }
}

impl Found {
    fn add(&mut self, part: Part) {
        self.messages.extend(part.messages);
        self.searched += part.searched;
        self.note_reach(part.oldest_ms, part.gone);
    }

    /// Note how far back another part of the search could look.
    pub fn note_reach(&mut self, oldest_ms: Option<u64>, gone: BTreeMap<String, Gone>) {
        self.oldest_ms = self.oldest_ms.into_iter().chain(oldest_ms).min();
        for (topic, gone) in gone {
            let known = self.gone.entry(topic).or_insert_with(|| gone.clone());
            *known = gone.max(known.clone());
        }
    }
}

impl Cursor {
    fn parse(text: &str) -> Result<Self, ApiError> {
        let cursor = URL_SAFE_NO_PAD.decode(text).ok().and_then(|json| serde_json::from_slice(&json).ok());
        cursor.ok_or(ApiError::bad(
            "after is no cursor: pass that of the last answer as it is, or none to begin",
        ))
    }

    fn to_text(&self) -> String {
        URL_SAFE_NO_PAD.encode(serde_json::to_vec(self).unwrap_or_default())
    }
}
