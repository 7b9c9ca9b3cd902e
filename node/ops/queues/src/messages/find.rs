//! Finds where some messages are, and what has become of them in each channel.
//!
//! It takes two rounds. First every node [`search`]es the messages that it serves, newest first, and says where each match is in
//! its channels. Then all nodes are asked about the matches: who stores a copy, and whose consumer has one ([`locations`]).
//!
//! One request reads a bounded part on each node. Its answer has a cursor, with which the client asks for the next part. Nodes keep
//! nothing in between.

mod ids;
mod locations;
mod search;
mod story;

use std::{cmp::Reverse, collections::BTreeMap};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use bruit_cluster::ask::{Answers, At, Missing, Request, SCAN, Who};
use bruit_fetch::escaped;
use bruit_gossip::NodeId;
use bruit_parts::NodeParts;
use bruit_policy::is_source;
use bruit_wire::{
    TopicName,
    auth::{Grant, Scope},
};
use serde::{Deserialize, Serialize};

use self::search::Position;
pub use self::{
    locations::{MessageLocation, locate},
    search::Part,
    story::{ChannelStory, State, Story},
};
use super::{
    reach::{MessagesError, Reach, here},
    selection::{Selection, is_ambiguous},
    target::Gone,
};
use crate::{error::Error, queues::Queues, reader::Reader};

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
    /// What to call the topics of the messages, if they are AMQP's.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub amqp_labels: BTreeMap<String, String>,
}

/// How far a search has got. Clients cannot read it, and gain nothing by changing it: the topics are chosen anew each time.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Cursor {
    /// The first and the last of the topics that are being searched.
    topics: (String, String),
    /// The nodes that have not come to the end of those. If there is none, the next topics begin.
    nodes: Vec<(NodeId, Position)>,
    #[serde(default)]
    has_found: bool,
    /// Whether the search has begun again with its [fallback](Find::fallback).
    #[serde(default)]
    is_fallback: bool,
}

/// The next part of a search.
pub struct Find {
    pub selection: Selection,
    /// What to search for if that finds nothing. The text of an [ambiguous](is_ambiguous) search is looked for in any case.
    pub fallback: Option<Selection>,
    pub count: usize,
    pub cursor: Cursor,
}

/// What has other nodes look for an ambiguous text too, and the conditions that go with it.
pub const OR_CONTAINS: &str = "or_contains";
pub const OR_ONLY: &str = "or_only";

impl Find {
    /// What is looked for in the same pass as the selection.
    fn alternative(&self) -> Option<&Selection> {
        self.fallback.as_ref().filter(|it| it.contains.as_deref().is_some_and(is_ambiguous))
    }
}

/// Has a node search these topics.
struct SearchRequest<'a> {
    find: &'a Find,
    topics: &'a [TopicName],
}

impl Request for SearchRequest<'_> {
    type Response = Part;

    fn target(&self) -> (impl AsRef<str> + Send, String) {
        let Find { selection, count, cursor, .. } = self.find;
        let names = escaped(Vec::from_iter(self.topics.iter().map(TopicName::as_str)).join(","));
        let mut query = format!("topics={names}&n={count}&after={}{}", cursor.to_text(), selection.query());
        if let Some(Selection { contains, only, .. }) = self.find.alternative() {
            query.extend(contains.as_ref().map(|it| format!("&{OR_CONTAINS}={}", escaped(it))));
            query.extend(only.as_ref().map(|it| format!("&{OR_ONLY}={}", escaped(it.to_string()))));
        }
        ("/messages/find", query)
    }
}

impl Queues {
    /// Search the topics that match `pattern`. With a `grant`, only those that it may read whole.
    ///
    /// # Errors
    /// There is no such topic, or this node cannot read its disk.
    #[bruit_env::compiled_once]
    pub async fn find(
        &self,
        reach: Reach,
        pattern: &str,
        mut find: Find,
        grant: Option<&Grant>,
    ) -> Result<Found, MessagesError> {
        let node = &self.node;
        if let Some(fallback) = find.fallback.take_if(|_| find.cursor.is_fallback) {
            find.selection = fallback;
        }
        let second_pass = if find.alternative().is_none() { find.fallback.take() } else { None };
        let (topics, has_further) = topics_of(node, pattern, &find.cursor, grant).await?;
        let Answers { nodes, missing } = ask_all(node, reach, &topics, &find).await?;
        let Find { count, cursor, .. } = find;
        let is_unknown = !pattern.contains('*') && nodes.iter().all(|node| !node.value.has_topics);
        if is_unknown && missing.is_empty() && !node.mesh.view().knows(pattern) {
            return Err(Error::NoTopic.into());
        }

        let mut found = Found { missing, ..Found::default() };
        let bounds =
            topics.first().zip(topics.last()).map(|(first, last)| (first.to_string(), last.to_string()));
        let mut next = Cursor { topics: bounds.unwrap_or(cursor.topics), nodes: Vec::new(), ..cursor };
        for At { at, value: part } in nodes {
            next.nodes.extend(part.next.clone().map(|position| (at.node, position)));
            if part.has_changed {
                found.missing.push(Missing {
                    at,
                    why: "has begun or ceased to serve another node's messages".to_owned(),
                });
            }
            found.add(part);
        }
        found.messages.sort_by_key(|story| Reverse(story.timestamp));
        found.more = found.messages.len() > count;
        found.messages.truncate(count);
        found.messages.reverse();

        next.has_found |= !found.messages.is_empty();
        if !found.more && (has_further || !next.nodes.is_empty()) {
            found.after = Some(next.to_text());
        } else if second_pass.is_some() && !next.has_found {
            found.after = Some(Cursor { is_fallback: true, ..Cursor::default() }.to_text());
        }

        locations::add(self, reach, grant, &mut found).await;
        Ok(found)
    }
}

/// The topics that this request searches, and whether there are further ones.
async fn topics_of(
    node: &NodeParts,
    pattern: &str,
    cursor: &Cursor,
    grant: Option<&Grant>,
) -> Result<(Vec<TopicName>, bool), MessagesError> {
    let policies = &node.broker.policies();
    let check = |topic: &str| grant.map_or(Ok(()), |grant| Reader { grant, policies }.check_topic(topic));
    let wrong = |_| {
        MessagesError::Invalid(format!(
            "no topic can match {pattern:?}: write the name of one, with * for any characters"
        ))
    };
    let name = TopicName::new(&pattern.replace('*', "x")).map_err(wrong)?;
    let mut topics = match pattern.contains('*') {
        true => node.mesh.current_view().await.topics(),
        // It may be so new that this node has not heard of it.
        false => check(pattern).map(|()| vec![name]).map_err(MessagesError::Forbidden)?,
    };
    topics.retain(|topic| is_source(pattern, topic.as_str()));
    // Only a token that may list all topics learns that there are some which it may not read.
    let lists_all = grant.is_some_and(|grant| grant.may(Scope::Read));
    let refusal = topics.first().filter(|_| lists_all).and_then(|topic| check(topic.as_str()).err());
    topics.retain(|topic| check(topic.as_str()).is_ok());
    if topics.is_empty() {
        return Err(refusal.map_or_else(|| Error::NoTopic.into(), MessagesError::Forbidden));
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
    node: &NodeParts,
    reach: Reach,
    topics: &[TopicName],
    find: &Find,
) -> Result<Answers<Part>, MessagesError> {
    let mesh = &node.mesh;
    let unfinished = Vec::from_iter(find.cursor.nodes.iter().map(|(node, _)| *node));
    // Gossip may not have told yet who has got a message of the topic.
    let who = if unfinished.is_empty() { Who::All } else { Who::Only(&unfinished) };
    let request = SearchRequest { find, topics };
    let (mut answers, mine) =
        tokio::join!(reach.ask(node, who, &request, SCAN, None), search_here(node, topics, find));
    answers.nodes.push(here(node, mine?));

    answers
        .missing
        .extend(topics.iter().flat_map(|topic| mesh.questions().away(Who::Messages(topic.as_str(), None))));
    Ok(answers)
}

/// This node's part.
#[bruit_env::compiled_once]
pub async fn search_here(node: &NodeParts, topics: &[TopicName], find: &Find) -> Result<Part, MessagesError> {
    let cursor = &find.cursor;
    let me = node.mesh.node_id();
    match cursor.nodes.iter().find(|(node, _)| *node == me) {
        None if !cursor.nodes.is_empty() => Ok(Part { has_topics: true, ..Part::default() }),
        // One more shows that there are more.
        position => {
            let part = search::search(node, topics, find, find.count + 1, position.map(|(_, it)| it)).await?;
            let amqp_labels = node.watch.labels(part.messages.iter().map(|story| story.topic.as_str()));
            Ok(Part { amqp_labels, ..part })
        }
    }
}

impl Found {
    fn add(&mut self, part: Part) {
        self.messages.extend(part.messages);
        self.amqp_labels.extend(part.amqp_labels);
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
    pub fn parse(text: &str) -> Option<Self> {
        serde_json::from_slice(&URL_SAFE_NO_PAD.decode(text).ok()?).ok()
    }

    fn to_text(&self) -> String {
        URL_SAFE_NO_PAD.encode(serde_json::to_vec(self).unwrap_or_default())
    }
}
