//! Skips, cancels, promotes and redelivers selected messages, on every node that has the queue.

mod moved;
mod routed;

use std::collections::{BTreeMap, BTreeSet};

use bruit_broker::{Delays, Picked, Selector};
use bruit_cluster::{
    Creation,
    ask::{Answers, Request},
};
use bruit_delivery::dead_letters::is_dead_letter_channel;
use bruit_fetch::escaped;
use bruit_gossip::Name;
use bruit_parts::NodeParts;
use bruit_wire::ChannelName;
use serde::{Deserialize, Serialize};

use super::{
    errors::source_of,
    reach::{MessagesError, Reach, unreadable},
    target::{Gone, Queue, TOPIC_WITH_RETRIES, Target, gone_for_replay, gone_with_owners, selector},
};
use crate::{change::Report, queues::Queues};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verb {
    /// Finish messages in a channel, except for those in flight.
    Skip,
    /// Finish scheduled messages in all channels.
    Cancel,
    /// Make scheduled messages and retries due now.
    Promote,
    Redeliver,
}

#[derive(Debug, Clone)]
pub struct Change {
    pub verb: Verb,
    pub target: Target,
    /// The channel to move the messages out of, instead of replaying them from the topic.
    pub out_of: Option<ChannelName>,
    /// How many each node redelivers in a second; 0 for all at once.
    pub rate: u64,
    /// Whether to create the channel where it is missing.
    pub create: bool,
    /// Whether to only count the messages.
    pub dry: bool,
}

impl Request for Change {
    type Response = Outcome;
    const METHOD: &str = "POST";

    fn target(&self) -> (impl AsRef<str> + Send, String) {
        let path = match self.verb {
            Verb::Skip => "/messages/finish",
            Verb::Cancel => "/messages/cancel",
            Verb::Promote => "/messages/promote",
            Verb::Redeliver => "/messages/give",
        };
        let mut query = self.target.query();
        query.extend((self.rate > 0).then(|| format!("&rate={}", self.rate)));
        query.extend(self.create.then_some("&create=true"));
        query.extend(self.out_of.as_ref().map(|it| format!("&out_of={}", escaped(it.as_str()))));
        query.extend(self.dry.then_some("&dry=true"));
        (path, query)
    }
}

/// Has a node promote only retries.
struct RetriesRequest<'a>(&'a Change);

impl Request for RetriesRequest<'_> {
    type Response = Outcome;
    const METHOD: &'static str = "POST";

    fn target(&self) -> (impl AsRef<str> + Send, String) {
        let Change { target, dry, .. } = self.0;
        ("/messages/promote", format!("{}&retrying=true&dry={dry}", target.query_with(TOPIC_WITH_RETRIES)))
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Outcome {
    #[serde(flatten)]
    pub report: Report,
    /// How many of the skipped messages were not due yet.
    #[serde(default)]
    pub deferred: u64,
    /// Scheduled messages that could not be cancelled, because no channel has received them yet. Or moved dead letters that cannot
    /// go back, because they name no channel that sends its letters there.
    #[serde(default)]
    pub unreached: u64,
    /// How many of the promoted messages and routed copies were retries.
    #[serde(default)]
    pub retries: u64,
    /// How many of them were scheduled, in any channel.
    #[serde(default)]
    pub scheduled: u64,
    /// The cancelled copies in each topic to which routes lead.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub routed: BTreeMap<String, u64>,
    /// The other channels and topics that get moved dead letters when they go back.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub shared_with: BTreeSet<String>,
    /// Whether the messages were only counted.
    #[serde(default)]
    dry: bool,
    /// Where to resume a text search that stopped early.
    pub next_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gone: Option<Gone>,
}

impl Queues {
    /// # Errors
    /// No node has the queue, or this one cannot read or store its part.
    #[bruit_env::compiled_once]
    pub async fn change_messages(&self, reach: Reach, change: &Change) -> Result<Outcome, MessagesError> {
        let outcome = match change.verb {
            _ if reach == Reach::Peer => change_everywhere(self, reach, change, Delays::All).await?,
            Verb::Promote if change.target.channel.is_some() => {
                change_everywhere(self, reach, change, Delays::All).await?
            }
            Verb::Cancel | Verb::Promote => routed::change_with_copies(self, reach, change).await?,
            Verb::Skip | Verb::Redeliver => change_in_order(self, reach, change).await?,
        };
        Ok(Outcome { dry: change.dry, ..outcome })
    }

    /// Promote only the messages that wait for a retry. Routes are not followed: their targets have retries of their own.
    ///
    /// # Errors
    /// As [`change_messages`](Self::change_messages).
    #[bruit_env::compiled_once]
    pub async fn promote_retries(
        &self,
        reach: Reach,
        target: Target,
        dry: bool,
    ) -> Result<Outcome, MessagesError> {
        let change = Change { verb: Verb::Promote, target, out_of: None, rate: 0, create: false, dry };
        Ok(Outcome { dry, ..change_everywhere(self, reach, &change, Delays::Retries).await? })
    }
}

async fn change_in_order(queues: &Queues, reach: Reach, change: &Change) -> Result<Outcome, MessagesError> {
    let replay = match replayed_in_order(&queues.node, change) {
        Some(channel) => queues.node.homes.begin_replay(&change.target.topic, channel).await,
        None => None,
    };
    let outcome = change_everywhere(queues, reach, change, Delays::All).await;
    if let Some(replay) = replay {
        replay.queued().await;
    }
    outcome
}

/// The channel, if this is a replay that keeps its order across homes. One with a rate does not: new messages would wait for all of it.
fn replayed_in_order<'a>(node: &NodeParts, change: &'a Change) -> Option<&'a ChannelName> {
    if change.verb != Verb::Redeliver || change.rate > 0 || change.dry {
        return None;
    }

    // Nothing would remove the note about a channel that never exists.
    let Target { topic, channel, .. } = &change.target;
    channel.as_ref().filter(|it| change.create || node.mesh.view().knows_channel(topic.as_str(), it.as_str()))
}

async fn change_everywhere(
    queues: &Queues,
    reach: Reach,
    change: &Change,
    delays: Delays,
) -> Result<Outcome, MessagesError> {
    let node = &queues.node;
    if change.create && !change.dry && reach != Reach::Peer {
        let name = Name { topic: change.target.topic.clone(), channel: change.target.channel.clone() };
        let view = node.mesh.current_view().await;
        if view.knows(name.topic.as_str()) && !view.was_made(&name) && !name.is_ephemeral() {
            // A node that is late is not named: that would say that it has not redelivered.
            node.mesh.names().establish(&name, Creation::Queue).await?;
        }
    }

    let mine = change_here(queues, change, delays).await?;
    let Answers { nodes, missing } = match delays {
        Delays::Retries => change.target.ask(node, reach, false, &RetriesRequest(change), mine).await?,
        _ => change.target.ask(node, reach, change.create, change, mine).await?,
    };

    let retries = nodes.iter().map(|node| node.value.retries).sum();
    let scheduled = nodes.iter().map(|node| node.value.scheduled).sum();
    let next_ms = nodes.iter().filter_map(|node| node.value.next_ms).min();
    let deferred = nodes.iter().map(|node| node.value.deferred).sum();
    let unreached = nodes.iter().map(|node| node.value.unreached).sum();
    let gone = nodes.iter().filter_map(|node| node.value.gone.clone()).max();
    let report =
        Report { done: nodes.into_iter().flat_map(|node| node.value.report.done).collect(), missing };
    Ok(Outcome { report, deferred, unreached, retries, scheduled, next_ms, gone, ..Outcome::default() })
}

/// This node's part. `None` if it does not have the queue.
async fn change_here(
    queues: &Queues,
    change: &Change,
    delays: Delays,
) -> Result<Option<Outcome>, MessagesError> {
    let node = &queues.node;
    let parts = local_parts(node, change)?;
    let mut messages = 0;
    let mut sum = Outcome::default();
    let is_replay = change.verb == Verb::Redeliver && change.out_of.is_none();
    if is_replay && change.target.is_known(node, change.create) {
        sum.gone = gone_with_owners(node, &change.target.topic, &change.target.selection);
    }
    for part in &parts {
        if is_replay {
            sum.gone = sum.gone.max(gone_for_replay(node, &part.0, &change.target.selection).await);
        }
        let counts = change.verb == Verb::Redeliver || node.replication.answers_for(&part.0);
        let picked = change_part(node, change, delays, part).await?;
        if counts {
            messages += picked.messages;
            sum.deferred += if change.verb == Verb::Skip { picked.deferred } else { 0 };
            sum.unreached += picked.unreached;
            if change.verb == Verb::Promote {
                sum.retries += picked.messages - picked.deferred;
                sum.scheduled += picked.deferred;
            }
        }
        sum.next_ms = sum.next_ms.into_iter().chain(picked.next_ms).min();
    }

    // One commit for all: a node may serve thousands of owners.
    if !change.dry && !parts.is_empty() {
        queues.commit().await?;
        if change.verb == Verb::Redeliver {
            // Like a publish, a replay must outlast this disk once it is confirmed.
            node.replication.flush().await;
        }
    }
    let served = || parts.iter().map(|(topic, _)| topic).filter(|topic| topic.key().is_replica());
    if served().next().is_some() {
        node.replication.announce_backlog();
    }
    if served().any(|topic| topic.is_closed()) {
        return Err(MessagesError::TakenOver);
    }
    Ok((!parts.is_empty() || sum.gone.is_some())
        .then(|| Outcome { report: Report::here(&node.mesh, messages), ..sum }))
}

async fn change_part(
    node: &NodeParts,
    change: &Change,
    delays: Delays,
    (topic, channel): &Queue,
) -> Result<Picked, MessagesError> {
    let Change { verb, rate, dry, .. } = *change;
    // What a channel's filter withholds does not become its dead letter on request either.
    let into_dead =
        change.target.channel.clone().filter(|it| verb == Verb::Redeliver && is_dead_letter_channel(it));
    let filter = into_dead
        .and_then(|channel| source_of(node, &bruit_pull::Queue { topic: topic.name().clone(), channel }))
        .and_then(|it| node.broker.policies().only(it.topic.as_str(), it.channel.as_str()));
    let selector = &Selector { filter, ..selector(node, topic, &change.target.selection) };
    let source = change.out_of.as_ref().map(|name| topic.channel(name.as_str()));
    let picked = match (source, channel) {
        _ if verb == Verb::Promote => topic.history().promote(delays, channel.as_ref(), selector, dry).await,
        // This node does not have the source channel.
        (Some(None), _) => Ok(Picked::default()),
        // A dry run for a channel that does not exist yet.
        (Some(Some(source)), None) => topic.history().skip(&source, selector, true).await,
        (None, None) if verb == Verb::Cancel => {
            topic.history().cancel(selector, dry).await.map(|(picked, numbers)| {
                if !dry {
                    node.mesh.notes().note_cancelled(topic, &numbers);
                }
                picked
            })
        }
        (None, None) => topic.history().count(selector).await,
        (Some(Some(source)), Some(channel)) => {
            node.broker.dead_letters().redrive(topic, (&source, channel), selector, rate, dry).await
        }
        (None, Some(channel)) if verb == Verb::Skip => topic.history().skip(channel, selector, dry).await,
        (None, Some(channel)) => topic.history().replay(channel, selector, rate, dry).await,
    };
    let picked = picked.map_err(|error| unreadable(topic, error))?;
    if !dry && picked.messages > 0 {
        let done = match verb {
            Verb::Skip | Verb::Cancel => "skipped",
            Verb::Promote => "promoted",
            Verb::Redeliver => "redelivering",
        };
        let channel = change.target.channel.as_ref().map_or("", ChannelName::as_str);
        tracing::info!(topic = %topic.name(), channel, "{done} {} messages on request", picked.messages);
    }
    Ok(picked)
}

/// The parts of the queue that this node serves: its own, and those of absent owners. A dry run does not create the channel.
fn local_parts(node: &NodeParts, change: &Change) -> Result<Vec<Queue>, MessagesError> {
    let Change { verb, ref target, create, dry, .. } = *change;
    let mut queues = Vec::new();
    for topic in node.broker.topics_named(target.topic.as_str()) {
        // Every node that serves a message has to skip it, but only one may redeliver it.
        if verb == Verb::Redeliver && !node.replication.answers_for(&topic) {
            continue;
        }
        // An absent owner does not have the channels that were created since it left.
        let is_new = |name: &ChannelName| {
            verb == Verb::Redeliver
                && topic.key().is_replica()
                && !name.is_ephemeral()
                && node.mesh.view().knows_channel(target.topic.as_str(), name.as_str())
        };
        let channel = match target.channel.as_ref().map(|name| (name, topic.channel(name.as_str()))) {
            Some((name, None)) if !create && !is_new(name) => continue,
            Some((name, None)) if !dry => {
                Some(topic.channel_or_create(name).inspect(|it| it.note_own_use())?)
            }
            found => found.and_then(|(_, channel)| channel),
        };
        queues.push((topic, channel));
    }
    Ok(queues)
}
