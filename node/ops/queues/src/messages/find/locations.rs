//! The second round of a search: what other nodes than its server know of a message that was found.

use std::collections::BTreeMap;

use bruit_cluster::ask::{Answers, At, NORMAL, Request, Who};
use bruit_delivery::dead_letters::Cause;
use bruit_fetch::escaped;
use bruit_gossip::NodeId;
use bruit_parts::NodeParts;
use bruit_pull::{Queue, Via};
use bruit_wire::{MessageId, TopicKey, TopicName, auth::Grant};
use serde::{Deserialize, Serialize};

use super::{
    Found,
    story::{State, Story, client_name},
};
use crate::{
    messages::{
        errors::{texts_of, vanished_text},
        reach::{Reach, here},
    },
    queues::Queues,
};

/// Most channels of one message whose consumers are asked for. The question has to fit a URL.
const CHANNELS_MAX: usize = 6;
/// Most channels of dead letters whose errors are looked up. Each has all nodes read their texts.
const DEAD_CHANNELS_MAX: usize = 10;

/// What a node knows of one message.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct MessageLocation {
    has_copy: bool,
    /// Its consumers that have the message, by channel.
    clients: BTreeMap<String, String>,
}

/// Has a node [`locate`] messages.
struct LocateRequest<'a>(&'a str);

impl Request for LocateRequest<'_> {
    type Response = Vec<MessageLocation>;

    fn target(&self) -> (impl AsRef<str> + Send, String) {
        ("/messages/find", format!("about={}", escaped(self.0)))
    }
}

/// Add to the messages who stores them, who has them in flight, and why they died.
pub(super) async fn add(queues: &Queues, reach: Reach, grant: Option<&Grant>, found: &mut Found) {
    let node = &queues.node;
    let Found { messages, missing, .. } = found;
    if !messages.is_empty() {
        let about = Vec::from_iter(messages.iter().map(named)).join(",");
        // A node that has just failed to answer is not waited for again.
        let view = node.mesh.view();
        let others = view.members().iter().filter(|member| member.is_live()).map(|it| it.peer.id);
        let is_asked = |id: &NodeId| missing.iter().all(|it| it.at.node != *id);
        let others = Vec::from_iter(others.filter(is_asked));
        let Answers { nodes, missing: silent } =
            reach.ask(node, Who::Only(&others), &LocateRequest(&about), NORMAL, None).await;
        missing.extend(silent);

        for At { at, value: locations } in nodes.into_iter().chain([here(node, locate(node, &about))]) {
            for (story, mut location) in messages.iter_mut().zip(locations) {
                if location.has_copy && story.stored.iter().all(|known| known.node != at.node) {
                    story.stored.push(at.clone());
                }
                for channel in &mut story.channels {
                    if let State::InFlight { client, .. } = &mut channel.state {
                        *client = location.clients.remove(&channel.channel).or(client.take());
                    }
                }
            }
        }
        explain(queues, grant, messages).await;
    }
    missing.sort_by_key(|it| it.at.node);
    missing.dedup_by_key(|it| it.at.node);
}

/// `TOPIC/OWNER/ID`, and then the channels that have it in flight.
fn named(Story { topic, owner, id, channels, .. }: &Story) -> String {
    let in_flight =
        channels.iter().filter(|it| matches!(it.state, State::InFlight { .. })).take(CHANNELS_MAX);
    in_flight.fold(format!("{topic}/{}/{id}", owner.node), |text, it| format!("{text}/{}", it.channel))
}

/// What this node knows of each of the messages that are [`named`], with commas between them.
pub fn locate(node: &NodeParts, about: &str) -> Vec<MessageLocation> {
    let mut copies = BTreeMap::new();
    let mut one = |text: &str| {
        let mut parts = text.split('/');
        let (topic, owner) = (TopicName::new(parts.next()?).ok()?, parts.next()?.parse::<NodeId>().ok()?);
        let sequence = MessageId::from_hex(parts.next()?.as_bytes().try_into().ok()?)?.sequence();
        let copies = copies
            .entry(TopicKey::replica(owner.bits(), &topic)?)
            .or_insert_with_key(|key| node.broker.replicas().present(key));
        let queues =
            parts.filter_map(|channel| Some(Queue { topic: topic.clone(), channel: channel.parse().ok()? }));
        let clients = queues
            .filter_map(|queue| Some((queue.channel.to_string(), holder(node, queue, owner, sequence)?)));
        Some(MessageLocation {
            has_copy: copies.as_ref().is_some_and(|it| it.contains(sequence)),
            clients: clients.collect(),
        })
    };
    about.split(',').map(|text| one(text).unwrap_or_default()).collect()
}

/// The worker or the consumer of this node that has a message, unless it has that straight from its channel.
fn holder(node: &NodeParts, queue: Queue, owner: NodeId, sequence: u64) -> Option<String> {
    let mut takers = node.watch.callers.takers(&queue, owner, sequence).into_iter();
    if let Some((worker, _)) = takers.find(|(_, receipt)| node.pulls.holds(&queue, Via::Pull, receipt)) {
        return Some(worker);
    }
    node.relays
        .holder(&(queue.topic, queue.channel), owner, sequence)
        .map(|client| client_name(node, &client))
}

/// Add the application's error to each dead letter that has one, if the client may read it.
async fn explain(queues: &Queues, grant: Option<&Grant>, stories: &mut [Story]) {
    let mut by_channel: BTreeMap<(&str, &str), Vec<_>> = BTreeMap::new();
    for Story { topic, id, channels, .. } in stories {
        for channel in channels {
            if let State::Dead { died: Some(died), error, .. } = &mut channel.state {
                *error = vanished_text(died).map(str::to_owned);
            }
            if let State::Dead { held_in, died: Some(died), died_ms: Some(died_ms), error } =
                &mut channel.state
                && died == Cause::Requeued.name()
                && grant.is_none_or(|grant| grant.may_subscribe(topic, held_in))
            {
                by_channel.entry((topic, held_in)).or_default().push(((id.as_str(), *died_ms), error));
            }
        }
    }
    for ((topic, channel), dead) in by_channel.into_iter().take(DEAD_CHANNELS_MAX) {
        let Some((topic, channel)) = topic.parse().ok().zip(channel.parse().ok()) else { continue };
        let deaths = Vec::from_iter(dead.iter().map(|(death, _)| *death));
        let texts = texts_of(queues, &Queue { topic, channel }, &deaths).await;
        dead.into_iter().zip(texts).for_each(|((_, error), text)| *error = text);
    }
}
