//! Some messages of a queue, and the nodes that have them.

use std::sync::Arc;

use bruit_broker::{Channel, Selector, Topic};
use bruit_cluster::{
    ask::{Answers, Request, SCAN, Who},
    policies,
};
use bruit_fetch::escaped;
use bruit_gossip::{Member, Name, NodeId};
use bruit_parts::NodeParts;
use bruit_policy::Policies;
use bruit_wire::{ChannelName, MessageId, TopicKey, TopicName};
use serde::{Deserialize, Serialize};

use super::{
    reach::{MessagesError, Reach, here},
    selection::Selection,
};
use crate::error::Error;

/// What names the topic for other nodes if there are conditions, in place of `topic`.
pub const TOPIC_WITH_CONDITIONS: &str = "only_in";
/// The same if only retries are to be promoted.
pub const TOPIC_WITH_RETRIES: &str = "retries_in";
/// The same if a channel's filter has to apply.
pub const TOPIC_WITH_FILTER: &str = "filtered_in";

/// A topic, or one of its channels.
pub(super) type Queue = (Arc<Topic>, Option<Arc<Channel>>);

#[derive(Debug, Clone)]
pub struct Target {
    pub topic: TopicName,
    pub channel: Option<ChannelName>,
    pub selection: Selection,
}

/// The selection reaches back further than the topic's history.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Gone {
    /// Some of what was published before this time is no longer there.
    pub before_ms: u64,
    /// A sentence without a full stop.
    pub why: String,
    /// Whether they may be complete after all: a replica cannot tell without its owner's count.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unsure: bool,
}

impl Target {
    /// Peers get absolute times, so that all nodes select the same period.
    pub(super) fn query(&self) -> String {
        self.query_with(if self.selection.only.is_some() { TOPIC_WITH_CONDITIONS } else { "topic" })
    }

    /// The same, with the topic under this `key`.
    pub(super) fn query_with(&self, key: &str) -> String {
        let mut query = format!("{key}={}{}", escaped(self.topic.as_str()), self.selection.query());
        query.extend(self.channel.as_ref().map(|it| format!("&channel={}", escaped(it.as_str()))));
        query
    }

    /// Whether the mesh knows the queue, which is the topic if the channel `is_new`.
    pub(super) fn is_known(&self, node: &NodeParts, is_new: bool) -> bool {
        let channel = self.channel.clone().filter(|_| !is_new);
        node.mesh.view().knows_name(&Name { topic: self.topic.clone(), channel })
    }

    /// Add the other nodes' responses to this one's. Fails if no node has the queue, which is the topic if the channel `is_new`.
    pub(super) async fn ask<R: Request>(
        &self,
        node: &NodeParts,
        reach: Reach,
        is_new: bool,
        request: &R,
        mine: Option<R::Response>,
    ) -> Result<Answers<R::Response>, MessagesError> {
        let channel = self.channel.as_ref().filter(|_| !is_new).map(ChannelName::as_str);
        let mut answers = Answers { nodes: Vec::new(), missing: Vec::new() };
        if reach == Reach::Mesh {
            answers = node
                .mesh
                .questions()
                .request_widely(Who::Messages(self.topic.as_str(), channel), request, SCAN)
                .await;
        }
        answers.nodes.splice(..0, mine.map(|mine| here(node, mine)));

        if answers.nodes.is_empty() && answers.missing.is_empty() {
            let has_topic = node.mesh.current_view().await.knows(self.topic.as_str());
            return Err(
                if has_topic && self.channel.is_some() { Error::NoChannel } else { Error::NoTopic }.into()
            );
        }
        Ok(answers)
    }
}

/// Whether `topic` may have had more of the selected messages than it has now.
pub(super) async fn gone(node: &NodeParts, topic: &Topic, selection: &Selection) -> Option<Gone> {
    let (before_ms, is_unsure) = match told_count(node, topic) {
        Some(published) => (topic.history().gone_before_ms_of(Some(published)).await, false),
        None => {
            let has_all_it_got = topic.messages().stored_count() >= topic.stats().message_count;
            (topic.history().gone_before_ms().await, topic.key().is_replica() && has_all_it_got)
        }
    };
    Some(Gone { is_unsure, ..explain_gone(node, topic, selection, before_ms?)? })
}

/// The same for a replay, which also leaves out what a quota has given up.
pub(super) async fn gone_for_replay(node: &NodeParts, topic: &Topic, selection: &Selection) -> Option<Gone> {
    let cut = topic.history().cut_before_ms().await.and_then(|ms| explain_gone(node, topic, selection, ms));
    gone(node, topic, selection).await.max(cut)
}

/// The same for the absent owners of which nothing is left in this topic, so that no node serves it for them.
pub(super) fn gone_with_owners(node: &NodeParts, name: &TopicName, selection: &Selection) -> Option<Gone> {
    let view = node.mesh.view();
    let gone_with = |owner: NodeId| {
        let copy = node.broker.replicas().exhausted(&TopicKey::replica(owner.bits(), name)?)?;
        let last = copy.messages().end().saturating_sub(1);
        let was_deleted = node.mesh.names().deleted(name, owner).contains(last);
        let told = told_count(node, &copy);
        if told == Some(0) || was_deleted || !node.replication.answers_for(&copy) {
            return None;
        }

        // The time of a forgotten owner may be unknown. It then counts only against the whole history.
        let noted_ms =
            || node.mesh.notes().log_ends(name).get(&owner).map(|end| end.last_ms.0.saturating_add(1));
        let unbounded_ms = || (selection.from_ms.unwrap_or(0) == 0).then(|| node.env.wall_ms());
        let before_ms = view.member(owner).map(|it| it.since_ms.0).or_else(noted_ms).or_else(unbounded_ms)?;
        let is_unsure = told.is_none() && copy.stats().message_count == 0;
        Some(Gone { is_unsure, ..explain_gone(node, &copy, selection, before_ms)? })
    };
    let owners = node.broker.replicas().owners().into_iter().map(NodeId::new);
    owners.filter(|owner| !view.member(*owner).is_some_and(Member::is_live)).filter_map(gone_with).max()
}

/// How many messages a copy has to have, as far as its owner has said.
fn told_count(node: &NodeParts, copy: &Topic) -> Option<u64> {
    node.broker.replicas().published_below(copy.key(), copy.messages().end())
}

fn explain_gone(node: &NodeParts, topic: &Topic, selection: &Selection, before_ms: u64) -> Option<Gone> {
    if before_ms <= selection.from_ms.unwrap_or(0) {
        return None;
    }
    let view = node.mesh.view();
    let policies = Policies::new(policies::of(&view, &node.config.policies));
    let why = match policies
        .about(topic.name().as_str(), None)
        .into_iter()
        .find(|policy| policy.key == "keep")
    {
        _ if topic.key().is_replica() => {
            "their node is away, and its replica has only what is unfinished or under the policy keep"
                .to_owned()
        }
        Some(keep) if policies.quotas_of(topic.name().as_str()).next().is_some() => {
            format!(
                "they did not fit into a quota or the disk, are beyond keep={}, or went before that was set",
                keep.value
            )
        }
        Some(keep) => format!(
            "they are beyond keep={}, or went before that was set or for lack of disk space",
            keep.value
        ),
        None => {
            "without the policy keep, a topic deletes messages soon after all its channels have finished them"
                .to_owned()
        }
    };
    Some(Gone { before_ms, why, is_unsure: false })
}

/// A selection in terms of the sequence numbers of `topic`.
pub(super) fn selector(node: &NodeParts, topic: &Topic, selection: &Selection) -> Selector {
    let Selection { from_ms, to_ms, ids, contains, only } = selection.clone();
    let tag = topic.key().owner().map_or(node.broker.tag(), |owner| NodeId::new(owner).tag());
    let is_mine = |id: &MessageId| id.node() == tag;
    let numbers = ids.map(|ids| ids.into_iter().filter(is_mine).map(|id| id.sequence()).collect());
    Selector {
        from_ms: from_ms.unwrap_or(0),
        to_ms,
        numbers,
        contains: contains.unwrap_or_default().into(),
        only,
        filter: None,
    }
}
