//! One node's part of a search: the messages that it serves, topic by topic and owner by owner.

use std::collections::BTreeMap;

use bruit_broker::{Selector, Topic};
use bruit_parts::NodeParts;
use bruit_wire::{TopicName, nsq::MessageView};
use serde::{Deserialize, Serialize};

use super::{
    Find,
    ids::has_id,
    story::{Story, unwanted, with_channels},
};
use crate::{
    messages::{
        reach::{MessagesError, unreadable},
        selection::Selection,
        target::{Gone, gone, gone_with_owners, selector},
    },
    sqs_id::SqsId,
};

/// About how many bytes a node reads for one request.
const READ_MAX: usize = 32 << 20;

/// Where a node goes on.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Position {
    /// A topic, and the absent owner of this part of it.
    part: (String, Option<u64>),
    /// The number below which that part has not been searched.
    below: u64,
    /// Changes with the owners that the node serves.
    owners: u64,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Part {
    pub(super) messages: Vec<Story>,
    pub(super) searched: u64,
    pub(super) oldest_ms: Option<u64>,
    pub(super) gone: BTreeMap<String, Gone>,
    /// Whether the node has any of the topics.
    pub(super) has_topics: bool,
    /// Whether messages have moved to or from it since its last part, and so may be searched nowhere.
    pub(super) has_changed: bool,
    pub(super) next: Option<Position>,
    /// Only its own node knows the name of an exclusive queue.
    pub(super) amqp_labels: BTreeMap<String, String>,
}

/// Search until `count` messages are found, or enough is read.
pub(super) async fn search(
    node: &NodeParts,
    topics: &[TopicName],
    find: &Find,
    count: usize,
    from: Option<&Position>,
) -> Result<Part, MessagesError> {
    let selection = &find.selection;
    let name = |topic: &Topic| (topic.name().to_string(), topic.key().owner());
    let mut parts = Vec::from_iter(topics.iter().flat_map(|name| node.broker.topics_named(name.as_str())));
    parts.retain(|topic| node.replication.answers_for(topic));
    parts.sort_by_cached_key(|topic| name(topic));
    let owners = parts.iter().filter_map(|topic| topic.key().owner()).fold(0, u64::wrapping_add);
    let has_changed = from.is_some_and(|from| from.owners != owners);
    let mut found = Part { has_topics: !parts.is_empty(), has_changed, ..Part::default() };
    for topic in topics.iter().filter(|_| from.is_none()) {
        found.gone.extend(gone_with_owners(node, topic, selection).map(|gone| (topic.to_string(), gone)));
    }

    // A UUID may stand in a body, or be what SQS has called a message.
    let uuid = selection.contains.as_deref().and_then(SqsId::parse);
    let text = selection.contains.as_deref().map(str::as_bytes);
    let mut room = READ_MAX;
    for topic in parts.iter().filter(|topic| from.is_none_or(|from| name(topic) >= from.part)) {
        let below = from.filter(|from| from.part == name(topic)).map_or(u64::MAX, |from| from.below);
        if below == u64::MAX {
            found.note_reach(node, topic, selection).await;
        }

        let (mut matches, wanted) = (Vec::new(), count - found.messages.len());
        let alternative = find.alternative().map(|it| selector(node, topic, it));
        let selector = selector(node, topic, selection);
        let any_text = Selector { contains: Vec::new(), ..selector.clone() };
        let owner = topic.key().owner().unwrap_or(node.mesh.node_id().bits());
        let is_also_meant = |sequence, message: &MessageView<'_>| {
            let is_named =
                uuid.as_ref().is_some_and(|it| it.names(owner, topic.name().as_str(), sequence, message))
                    || text.is_some_and(|text| has_id(message.headers, text));
            (is_named && any_text.fits(message)) || alternative.as_ref().is_some_and(|it| it.fits(message))
        };
        let stored = topic.messages();
        let sweep = stored.search_back(&selector, is_also_meant, (below, room), |sequence, message| {
            matches.push((sequence, Story::new(node, topic, message), unwanted(node, topic, message)));
            matches.len() < wanted
        });
        let sweep = sweep.await.map_err(|error| unreadable(topic, error))?;
        found.messages.extend(with_channels(node, topic, matches));
        found.searched += sweep.messages;
        room = room.saturating_sub(sweep.bytes);

        found.next = sweep.rest.map(|below| Position { part: name(topic), below, owners });
        if found.next.is_some() || found.messages.len() >= count {
            break;
        }
    }
    Ok(found)
}

impl Part {
    async fn note_reach(&mut self, node: &NodeParts, topic: &Topic, selection: &Selection) {
        self.oldest_ms = self.oldest_ms.into_iter().chain(topic.messages().published_ms(0).await).min();
        let name = topic.name().to_string();
        let latest = self.gone.remove(&name).max(gone(node, topic, selection).await);
        self.gone.extend(latest.map(|gone| (name, gone)));
    }
}
