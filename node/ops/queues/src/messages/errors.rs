//! Why dead letters died and why messages are retried, in the words of their applications.
//!
//! The node that has seen a failure has its text, and the node that serves the message has the dead letter. So every node
//! reports both, and the one that was asked joins them.

mod kind;
mod vanished;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use bruit_broker::Channel;
use bruit_cluster::ask::{Answers, INTERACTIVE, Missing, Request, SCAN, Who};
use bruit_delivery::dead_letters::{Cause, dead_letter_channel, source_channel};
use bruit_fetch::escaped;
use bruit_gossip::NodeId;
use bruit_parts::NodeParts;
use bruit_policy::ERRORS;
use bruit_pull::{Failure, Queue, headline};
use bruit_wire::{ChannelName, MessageId};
use serde::{Deserialize, Serialize};

pub use self::kind::error_kind;
use self::vanished::Vanished;
pub(super) use self::vanished::vanished_text;
use super::reach::{MessagesError, Reach};
use crate::queues::Queues;

/// How far apart a failure and a death may be to belong together, in ms. The two nodes' clocks may differ, and a text from
/// before a redrive must not explain a later death.
const NEAR_MS: u64 = 5 * 60_000;
/// Most texts that one node reports, and roughly most bytes of them.
const TEXTS_MAX: (usize, usize) = (100_000, 6 << 20);
/// Most ranges of unanswered letters that it reports. The others count as unexplained.
const VANISHED_MAX: usize = 20_000;

/// By message id: when it failed last, in ms since the epoch, and how.
pub type LastErrors = BTreeMap<String, (u64, String)>;

/// One node's part.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Part {
    texts: LastErrors,
    /// Dead letters: what their ids begin with, their numbers from and to, and when a consumer failed at them, if one did.
    dead: Vec<(u16, u64, u64, Option<u64>)>,
    /// Those whose last delivery was unanswered. Any text that a node has of them is of an earlier attempt.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    vanished: Vec<Vanished>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ErrorGroups {
    /// The largest first.
    pub groups: Vec<ErrorGroup>,
    /// Dead letters without a text.
    pub unexplained: u64,
    pub missing: Vec<Missing>,
}

/// Messages whose errors have the same [`headline`], apart from numbers that are no HTTP status.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ErrorGroup {
    /// That line, of one of them.
    pub error: String,
    pub messages: u64,
    pub ids: Vec<String>,
}

/// Asks a node for its [`part`].
struct ErrorsRequest<'a> {
    queue: &'a Queue,
    ids: Option<&'a [String]>,
}

impl Request for ErrorsRequest<'_> {
    type Response = Part;

    fn target(&self) -> (impl AsRef<str> + Send, String) {
        let Queue { topic, channel } = self.queue;
        let mut query = format!("topic={}&channel={}", escaped(topic.as_str()), escaped(channel.as_str()));
        query.extend(self.ids.map(|ids| format!("&id={}", ids.join(","))));
        ("/messages/errors", query)
    }
}

impl Queues {
    /// Group the dead letters in a dead-letter channel by their errors.
    ///
    /// # Errors
    /// This node cannot read its disk.
    pub async fn error_groups(&self, reach: Reach, dead: &Queue) -> Result<ErrorGroups, MessagesError> {
        let mine = part(&self.node, dead, None).await?;
        let request = ErrorsRequest { queue: dead, ids: None };
        let Answers { nodes, mut missing } =
            reach.ask(&self.node, Who::All, &request, SCAN, Some(mine)).await;
        if reach == Reach::Mesh {
            missing.extend(self.node.mesh.questions().away(Who::Messages(dead.topic.as_str(), None)));
        }
        Ok(ErrorGroups { missing, ..group(nodes.into_iter().map(|node| node.value).collect()) })
    }

    /// The errors of messages that have died in `source`. A node that does not respond, or cannot read, costs only its texts.
    pub(crate) async fn last_errors(
        &self,
        source: &Queue,
        ids: &[String],
        who: Who<'_>,
        timeout: Duration,
    ) -> LastErrors {
        let Some(dead) = dead_letter_channel(&source.topic, &source.channel) else {
            return LastErrors::new();
        };
        let dead = &Queue { topic: source.topic.clone(), channel: dead };
        let others = self
            .node
            .mesh
            .questions()
            .request(who, &ErrorsRequest { queue: dead, ids: Some(ids) }, timeout)
            .await
            .nodes;
        let mut vanished = vanished_among(&self.node, dead, ids.iter().map(String::as_str));
        vanished.extend(others.iter().flat_map(|node| node.value.vanished.iter().cloned()));
        let mut texts = Vec::from_iter(others.into_iter().flat_map(|node| node.value.texts));

        let wanted = BTreeSet::from_iter(ids.iter().map(String::as_str));
        let keep = |failure: Failure| texts.push((failure.message, (failure.at_ms, failure.error)));
        if let Err(error) = self.node.pulls.errors.read(source, Some(&wanted), keep).await {
            tracing::debug!("cannot read the errors of {source}: {error}");
        }
        texts.sort_by_key(|(_, (at_ms, _))| *at_ms);
        texts.into_iter().chain(vanished.into_iter().flat_map(Vanished::texts).take(TEXTS_MAX.0)).collect()
    }
}

/// The texts of some dead letters, given by id and time of death. A node that does not answer costs only its texts.
pub(super) async fn texts_of(queues: &Queues, dead: &Queue, deaths: &[(&str, u64)]) -> Vec<Option<String>> {
    let node = &queues.node;
    let view = node.mesh.view();
    // Only nodes that have recorded a text have the topic, or serve it.
    let has_texts = node.broker.topic(ERRORS).is_some() || view.knows(ERRORS);
    let Some(source) = source_of(node, dead).filter(|_| has_texts) else { return vec![None; deaths.len()] };
    let ids = Vec::from_iter(deaths.iter().map(|(id, _)| (*id).to_owned()));
    let texts = queues.last_errors(&source, &ids, Who::All, SCAN).await;
    let text =
        |(id, died_ms): &(&str, u64)| texts.get(*id).filter(|(at, _)| at.abs_diff(*died_ms) <= NEAR_MS);
    deaths.iter().map(|death| text(death).map(|(_, text)| text.clone())).collect()
}

/// The channel whose dead letters are in `dead`.
pub(super) fn source_of(node: &NodeParts, dead: &Queue) -> Option<Queue> {
    let channels = node.mesh.view().channels(dead.topic.as_str());
    let channel = ChannelName::new(source_channel(&dead.channel, &channels)?).ok()?;
    Some(Queue { topic: dead.topic.clone(), channel })
}

/// What this node knows of a dead-letter channel: the whole texts of some `ids`, or else all headlines and all dead letters.
/// Of another channel: the texts of its latest retries.
pub async fn part(node: &NodeParts, dead: &Queue, ids: Option<&str>) -> Result<Part, MessagesError> {
    let Some(source) = source_of(node, dead) else {
        return Ok(retries_here(node, dead));
    };

    let wanted = ids.map(|ids| BTreeSet::from_iter(ids.split(',')));
    let (mut kept, mut bytes) = (VecDeque::<Failure>::new(), 0);
    let keep = |mut failure: Failure| {
        if wanted.is_none() {
            failure.error = headline(&failure.error);
        }
        bytes += failure.error.len();
        kept.push_back(failure);
        // The oldest are the most likely to be dealt with already.
        while kept.len() > TEXTS_MAX.0 || bytes > TEXTS_MAX.1 {
            bytes -= kept.pop_front().map_or(0, |oldest| oldest.error.len());
        }
    };
    let read = node.pulls.errors.read(&source, wanted.as_ref(), keep).await;
    read.map_err(|error| MessagesError::Unreadable("errors", error))?;
    kept.make_contiguous().sort_by_key(|failure| failure.at_ms);
    let mut part = Part {
        texts: kept.into_iter().map(|it| (it.message, (it.at_ms, it.error))).collect(),
        ..Part::default()
    };

    if let Some(wanted) = wanted {
        return Ok(Part { vanished: vanished_among(node, dead, wanted.into_iter()), ..part });
    }
    for (tag, channel) in served(node, dead) {
        for (numbers, death) in channel.dead_letters_with_causes() {
            let failed_ms = death.filter(|(cause, _)| *cause == Cause::Requeued).map(|(_, at_ms)| at_ms);
            part.dead.push((tag, numbers.start, numbers.end, failed_ms));
            if part.vanished.len() < VANISHED_MAX {
                part.vanished.extend(Vanished::new(tag, numbers, death));
            }
        }
    }
    Ok(part)
}

/// The parts of a channel that this node answers for, each with what its ids begin with.
fn served(node: &NodeParts, queue: &Queue) -> Vec<(u16, Arc<Channel>)> {
    let mut topics = node.broker.topics_named(queue.topic.as_str());
    topics.retain(|topic| node.replication.answers_for(topic));
    let parts = topics.iter().filter_map(|topic| {
        let tag = topic.key().owner().map_or(node.broker.tag(), |owner| NodeId::new(owner).tag());
        Some((tag, topic.channel(queue.channel.as_str())?))
    });
    parts.collect()
}

fn vanished_among<'a>(node: &NodeParts, dead: &Queue, ids: impl Iterator<Item = &'a str>) -> Vec<Vanished> {
    let channels = BTreeMap::from_iter(served(node, dead));
    let vanished = |id: &str| {
        let id = MessageId::from_hex(id.as_bytes().try_into().ok()?)?;
        let number = id.sequence();
        Vanished::new(id.node(), number..number + 1, channels.get(&id.node())?.death(number))
    };
    ids.filter_map(vanished).collect()
}

fn retries_here(node: &NodeParts, queue: &Queue) -> Part {
    let failures = node.pulls.errors.retries(queue).into_iter();
    Part { texts: failures.map(|it| (it.message, (it.at_ms, it.error))).collect(), ..Part::default() }
}

/// The texts of a channel's latest retries, and the nodes that do not respond.
pub(super) async fn retry_texts(node: &NodeParts, reach: Reach, queue: &Queue) -> (LastErrors, Vec<Missing>) {
    let request = ErrorsRequest { queue, ids: None };
    let answers = reach.ask(node, Who::All, &request, INTERACTIVE, Some(retries_here(node, queue))).await;
    (latest(answers.nodes.into_iter().map(|node| node.value)), answers.missing)
}

/// Each message's latest text.
fn latest(parts: impl Iterator<Item = Part>) -> LastErrors {
    let mut texts = Vec::from_iter(parts.flat_map(|part| part.texts));
    texts.sort_by_key(|(_, (at_ms, _))| *at_ms);
    texts.into_iter().collect()
}

fn group(parts: Vec<Part>) -> ErrorGroups {
    let dead = parts.iter().flat_map(|part| &part.dead);
    let dead: BTreeMap<(u16, u64), (u64, Option<u64>)> =
        dead.map(|&(tag, first, end, at)| ((tag, first), (end, at))).collect();
    let total: u64 = dead.iter().map(|((_, first), (end, _))| end.saturating_sub(*first)).sum();
    let died_ms = |id: &str| {
        let id = MessageId::from_hex(id.as_bytes().try_into().ok()?)?;
        let (_, (end, at)) = dead.range((id.node(), 0)..=(id.node(), id.sequence())).next_back()?;
        at.filter(|_| id.sequence() < *end)
    };

    let vanished = Vec::from_iter(parts.iter().flat_map(|part| part.vanished.iter().cloned()));
    let mut texts = latest(parts.into_iter());
    texts.retain(|id, (at_ms, _)| died_ms(id).is_some_and(|died_ms| died_ms.abs_diff(*at_ms) <= NEAR_MS));
    texts.extend(vanished.into_iter().flat_map(Vanished::texts).take(TEXTS_MAX.0));
    let groups = by_kind(texts);
    let unexplained = total.saturating_sub(groups.iter().map(|group| group.messages).sum());
    ErrorGroups { groups, unexplained, missing: Vec::new() }
}

/// Group texts by their errors, the largest group first.
pub fn by_kind(texts: LastErrors) -> Vec<ErrorGroup> {
    let mut groups: BTreeMap<String, ErrorGroup> = BTreeMap::new();
    for (id, (_, text)) in texts {
        let group = groups
            .entry(error_kind(&text))
            .or_insert_with(|| ErrorGroup { error: headline(&text), ..ErrorGroup::default() });
        group.messages += 1;
        group.ids.push(id);
    }
    let mut groups = Vec::from_iter(groups.into_values());
    groups.sort_by_key(|group| Reverse(group.messages));
    groups
}
