//! What the node that serves a message knows of it. Whatever is not known is left out, and never 0.

use std::collections::{BTreeMap, BTreeSet};

use bruit_broker::{Place, Stay, Topic};
use bruit_cluster::ask::NodeName;
use bruit_delivery::{client::ClientStats, dead_letters::source_channel};
use bruit_gossip::NodeId;
use bruit_parts::NodeParts;
use bruit_wire::nsq::MessageView;
use serde::{Deserialize, Serialize};

use crate::messages::message::Message;

/// Most bytes of a body.
const BODY_MAX: usize = 16 * 1024;
/// Most channels of one message.
const CHANNELS_MAX: usize = 200;

/// A message, and what has become of it.
#[derive(Debug, Serialize, Deserialize)]
pub struct Story {
    pub topic: String,
    pub id: String,
    /// When it was published, in nanoseconds since 1970.
    pub timestamp: i64,
    /// The node that has accepted it.
    pub owner: NodeName,
    /// The live nodes that have it.
    pub stored: Vec<NodeName>,
    pub channels: Vec<ChannelStory>,
    /// Whether it has further channels, which the client's token does not open, or which are too many.
    pub has_hidden_channels: bool,
    /// These and the next ones are as in a [`Message`].
    pub headers: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub headers_base64: Option<BTreeMap<String, String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub size: Option<usize>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct ChannelStory {
    pub channel: String,
    #[serde(flatten)]
    pub state: State,
}

/// Where a message is in a channel. Times are milliseconds since 1970.
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "state", rename_all = "kebab-case")]
pub enum State {
    /// Its topic is paused, and has not passed it on.
    Unreached {
        /// If it is scheduled.
        #[serde(skip_serializing_if = "Option::is_none")]
        due_ms: Option<u64>,
    },
    Waiting {
        /// Older messages that wait at the same node.
        behind: u64,
        attempts: u16,
    },
    Scheduled {
        due_ms: u64,
    },
    /// It has failed, and waits for its next attempt.
    Retrying {
        due_ms: u64,
        attempts: u16,
    },
    InFlight {
        attempts: u16,
        #[serde(skip_serializing_if = "Option::is_none")]
        since_ms: Option<u64>,
        #[serde(skip_serializing_if = "Option::is_none")]
        client: Option<String>,
    },
    Dead {
        /// The channel of dead letters.
        held_in: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        died: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        died_ms: Option<u64>,
        #[serde(skip_serializing_if = "Option::is_none")]
        error: Option<String>,
    },
    /// The channel's policy `only` does not want it.
    Filtered,
    /// The channel does not have it: it was finished, skipped or dropped, or is older than the channel.
    Finished,
}

impl Story {
    /// Without its channels and its copies.
    pub(super) fn new(node: &NodeParts, topic: &Topic, message: &MessageView<'_>) -> Self {
        let Message { id, timestamp, headers, headers_base64, body, body_base64, size, .. } =
            Message::new(message, BODY_MAX);
        let owner = topic.key().owner().map_or(node.mesh.node_id(), NodeId::new);
        let owner = node
            .mesh
            .view()
            .member(owner)
            .map_or(NodeName { node: owner, host: String::new() }, NodeName::of);
        Self {
            topic: topic.name().to_string(),
            id,
            timestamp,
            owner,
            stored: vec![node.mesh.members().name()],
            channels: Vec::new(),
            has_hidden_channels: false,
            headers: headers.unwrap_or_default(),
            headers_base64,
            body,
            body_base64,
            size,
        }
    }
}

/// The channels whose policy `only` does not want a message.
pub(super) fn unwanted(node: &NodeParts, topic: &Topic, message: &MessageView<'_>) -> BTreeSet<String> {
    let policies = node.broker.policies();
    let names = topic.channels().into_iter().map(|channel| channel.name().to_string());
    let only = |channel: &str| policies.only(topic.name().as_str(), channel);
    names.filter(|channel| only(channel).is_some_and(|only| !only.fits(message.content()))).collect()
}

/// Add the channels to messages, which come with their numbers and the channels that do not want them.
pub(super) fn with_channels(
    node: &NodeParts,
    topic: &Topic,
    matches: Vec<(u64, Story, BTreeSet<String>)>,
) -> Vec<Story> {
    let channels = if matches.is_empty() { Vec::new() } else { topic.channels() };
    let names = Vec::from_iter(channels.iter().map(|channel| channel.name().clone()));
    let sequences = Vec::from_iter(matches.iter().map(|(sequence, ..)| *sequence));
    let mut states = Vec::from_iter(matches.iter().map(|_| BTreeMap::new()));

    // Dead letters last: a message that dies is in their channel before it leaves its own.
    let mut channels = Vec::from_iter(channels.iter().map(|it| (source_channel(it.name(), &names), it)));
    channels.sort_by_key(|(source, _)| source.is_some());
    for (source, channel) in channels {
        let name = channel.name().as_str();
        for ((stay, (sequence, _, unwanted)), states) in
            channel.stays(&sequences).into_iter().zip(&matches).zip(&mut states)
        {
            let Some(source) = source else {
                states.insert(
                    name.to_owned(),
                    state_of(node, (topic, *sequence), stay, unwanted.contains(name)),
                );
                continue;
            };
            if !matches!(stay.place, Place::Done) {
                let (died, died_ms) = stay.died.map(|(cause, at)| (cause.name().to_owned(), at)).unzip();
                // After a replay it may be in both.
                let is_gone =
                    states.get(source).is_none_or(|it| matches!(it, State::Finished | State::Filtered));
                let dead = State::Dead { held_in: name.to_owned(), died, died_ms, error: None };
                states.insert(if is_gone { source } else { name }.to_owned(), dead);
            }
        }
    }

    let stories = matches.into_iter().zip(states).map(|((_, story, _), states)| Story {
        has_hidden_channels: states.len() > CHANNELS_MAX,
        channels: states
            .into_iter()
            .take(CHANNELS_MAX)
            .map(|(channel, state)| ChannelStory { channel, state })
            .collect(),
        ..story
    });
    stories.collect()
}

fn state_of(
    node: &NodeParts,
    (topic, sequence): (&Topic, u64),
    Stay { place, attempts, .. }: Stay,
    is_unwanted: bool,
) -> State {
    match place {
        // A channel looks at a message only when it is next in line, but will not deliver it then.
        Place::Unreached | Place::Waiting { .. } | Place::Deferred { .. } | Place::Done
            if is_unwanted && attempts == 0 =>
        {
            State::Filtered
        }
        Place::Unreached => {
            let delay = topic.messages().delay_left(sequence);
            State::Unreached { due_ms: (delay > 0).then(|| node.broker.clock().wall().saturating_add(delay)) }
        }
        Place::Waiting { behind } => State::Waiting { behind, attempts },
        Place::Deferred { due_ms } if attempts == 0 => State::Scheduled { due_ms },
        Place::Deferred { due_ms } => State::Retrying { due_ms, attempts },
        Place::InFlight { since_ms, client } => {
            State::InFlight { attempts, since_ms, client: client.map(|client| client_name(node, &client)) }
        }
        Place::Done => State::Finished,
    }
}

/// A consumer of this node, as well as the node can name it.
pub(super) fn client_name(node: &NodeParts, client: &ClientStats) -> String {
    let here = node.mesh.members().name();
    match client.remote_address.split_once(':') {
        _ if client.is_relay => format!("a consumer of {}", client.hostname),
        Some(("pull", _)) => format!("a worker of {here}"),
        Some(("push", _)) => format!("the application of {here}"),
        _ => format!("{} ({})", client.client_id, client.remote_address),
    }
}
