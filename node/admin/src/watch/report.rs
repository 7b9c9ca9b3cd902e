//! What a screen of the web UI, or a command that shows the same, asks of every node, and how the answers add up.

use std::{cmp::Reverse, collections::BTreeMap};

use bruit_gossip::NodeId;
use bruit_replication::CopiesReport;
use serde::{Deserialize, Serialize, Serializer, ser::SerializeSeq};

use super::{
    activity::AuditEvent,
    charts::ChartRange,
    rows::{ChannelRow, sum, unchanged},
};

/// What is asked of a node.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ReportQuery {
    /// Topics of which every figure is wanted.
    pub(crate) topics: Vec<String>,
    /// Only this channel of them, with its consumers.
    pub(crate) channel: Option<String>,
    /// Whether the sums of all queues are wanted.
    pub(crate) sums: bool,
    /// How many of the busiest and of the fullest topics to name, together with the sums.
    pub(crate) leaders: usize,
    /// Only those with this in their name, or in that of a channel.
    pub(crate) find: String,
    /// Whether all connections are wanted.
    pub(crate) clients: bool,
    /// Whether the round trips to all other nodes are wanted.
    pub(crate) trips: bool,
    /// Whether it is wanted who did what.
    pub(crate) activity: bool,
    pub(crate) range: ChartRange,
    /// The last step of the charts.
    pub(crate) until: u64,
}

/// What a node answers.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct NodeReport {
    pub(crate) sums: Sums,
    pub(crate) host: HostFigures,
    /// Nodes that are gone: how long ago this one last asked them, in ms, and how many messages they held then.
    pub(crate) lost: Vec<(NodeId, u64, u64)>,
    /// The topics with most messages per second, and those with most messages waiting.
    pub(crate) busiest: Vec<(String, f64)>,
    pub(crate) fullest: Vec<(String, f64)>,
    /// Channels with dead letters, those with most of them.
    pub(crate) letters: Vec<DeadLetters>,
    pub(crate) copies: CopiesReport,
    pub(crate) topics: Vec<TopicShare>,
    pub(crate) clients: Vec<ClientRow>,
    /// Round trips to other nodes, µs.
    pub(crate) trips: BTreeMap<NodeId, u64>,
    pub(crate) activity: Vec<AuditEvent>,
}

/// Dead letters of a channel, on one node or on all of them.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct DeadLetters {
    pub(crate) topic: String,
    /// The channel that gave them up.
    pub(crate) channel: String,
    /// The channel that has them now.
    pub(crate) held_in: String,
    pub(crate) count: u64,
    /// How many there were an hour ago.
    pub(crate) before: u64,
    /// Age of the oldest one, from when it was published.
    pub(crate) oldest_ms: Option<u64>,
}

/// Figures of all queues of a node, or of all nodes.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Sums {
    pub(crate) published_per_s: f64,
    pub(crate) finished_per_s: f64,
    pub(crate) waiting: u64,
    pub(crate) in_flight: u64,
    pub(crate) deferred: u64,
    pub(crate) connections: u64,
    /// By how much the number of waiting messages grows; `None` if that is not known yet.
    #[serde(default = "unchanged")]
    pub(crate) change_per_s: Option<f64>,
    /// Series of the charts.
    #[serde(serialize_with = "brief")]
    pub(crate) published: Vec<f32>,
    #[serde(serialize_with = "brief")]
    pub(crate) finished: Vec<f32>,
    #[serde(serialize_with = "brief")]
    pub(crate) waited: Vec<f32>,
}

/// What a node tells of its process and its disk.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct HostFigures {
    pub(crate) uptime_s: u64,
    pub(crate) journal_bytes: u64,
    /// Space left for it on the disk; `None` if unknown.
    pub(crate) free_bytes: Option<u64>,
    /// The space that publishes leave free.
    pub(crate) min_free_bytes: u64,
    /// Why publishes are refused, if they are.
    pub(crate) refusing: Option<String>,
    /// The node's clock, in milliseconds since 1970.
    pub(crate) now_ms: u64,
}

/// A topic, as one node or all of them hold it.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct TopicShare {
    pub(crate) topic: String,
    pub(crate) paused: bool,
    /// Whether other nodes keep copies of its messages.
    pub(crate) copied: bool,
    /// Messages that no channel sees yet, and the age of the oldest.
    pub(crate) depth: u64,
    pub(crate) oldest_ms: Option<u64>,
    pub(crate) message_count: u64,
    pub(crate) message_bytes: u64,
    pub(crate) published_per_s: f64,
    /// In all channels, and for the first one.
    pub(crate) waiting: u64,
    pub(crate) channel_count: u64,
    #[serde(serialize_with = "brief")]
    pub(crate) published: Vec<f32>,
    /// Those with most messages waiting.
    pub(crate) channels: Vec<ChannelShare>,
}

/// A channel, as one node or all of them hold it.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ChannelShare {
    #[serde(flatten)]
    pub(crate) row: ChannelRow,
    #[serde(serialize_with = "brief")]
    pub(crate) finished: Vec<f32>,
    #[serde(serialize_with = "brief")]
    pub(crate) waited: Vec<f32>,
    /// Messages that waited five minutes ago, if the channel is that old.
    pub(crate) waited_before: Option<u64>,
    /// Those that hold messages for longest.
    pub(crate) clients: Vec<ClientRow>,
}

/// A connection.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ClientRow {
    pub(crate) id: String,
    pub(crate) host: String,
    pub(crate) address: String,
    pub(crate) agent: String,
    pub(crate) identity: String,
    /// The node to which it is connected, and its id. Filled in by the node that asked.
    pub(crate) node: String,
    pub(crate) at: String,
    /// The queue that it consumes; empty for a producer.
    pub(crate) topic: String,
    pub(crate) channel: String,
    pub(crate) ready: u64,
    pub(crate) in_flight: u64,
    pub(crate) finished: u64,
    pub(crate) requeued: u64,
    /// Whether it requeues too much of what it gets.
    pub(crate) fails: bool,
    pub(crate) finished_per_s: f64,
    /// How long it holds a message, ms; `None` if it has finished none lately.
    pub(crate) takes_ms: Option<u64>,
    pub(crate) published: u64,
    pub(crate) since_ms: u64,
    pub(crate) tls: bool,
    pub(crate) compression: String,
}

impl Sums {
    pub(crate) fn forget_series(&mut self) {
        for series in [&mut self.published, &mut self.finished, &mut self.waited] {
            *series = Vec::new();
        }
    }

    pub(crate) fn add(&mut self, other: &Self) {
        self.published_per_s += other.published_per_s;
        self.finished_per_s += other.finished_per_s;
        self.waiting += other.waiting;
        self.in_flight += other.in_flight;
        self.deferred += other.deferred;
        self.connections += other.connections;
        self.change_per_s = sum(self.change_per_s, other.change_per_s);
        add_series(&mut self.published, &other.published);
        add_series(&mut self.finished, &other.finished);
        add_series(&mut self.waited, &other.waited);
    }
}

impl TopicShare {
    pub(crate) fn add(&mut self, other: Self) {
        self.paused |= other.paused;
        self.copied |= other.copied;
        self.depth += other.depth;
        self.oldest_ms = self.oldest_ms.max(other.oldest_ms);
        self.message_count += other.message_count;
        self.message_bytes += other.message_bytes;
        self.published_per_s += other.published_per_s;
        self.waiting += other.waiting;
        self.channel_count = self.channel_count.max(other.channel_count);
        add_series(&mut self.published, &other.published);
        for channel in other.channels {
            match self.channels.iter_mut().find(|known| known.row.channel == channel.row.channel) {
                Some(known) => known.add(channel),
                None => self.channels.push(channel),
            }
        }
    }
}

impl ChannelShare {
    fn add(&mut self, other: Self) {
        self.row.add(&other.row);
        add_series(&mut self.finished, &other.finished);
        add_series(&mut self.waited, &other.waited);
        self.waited_before = match (self.waited_before, other.waited_before) {
            (Some(one), Some(other)) => Some(one + other),
            (one, other) => one.or(other),
        };
        self.clients.extend(other.clients);
    }
}

impl DeadLetters {
    /// Add up the letters of each channel, and put those with most in front.
    pub(crate) fn merge(all: Vec<Self>, most: usize) -> Vec<Self> {
        let mut merged: BTreeMap<(String, String), Self> = BTreeMap::new();
        for mut letters in all {
            if letters.held_in.is_empty() {
                // Earlier versions do not say, since they have no other names.
                letters.held_in = format!("{}.dead", letters.channel);
            }
            let sum = merged
                .entry((letters.topic.clone(), letters.channel.clone()))
                .or_insert_with(|| Self { count: 0, before: 0, ..letters.clone() });
            sum.count += letters.count;
            sum.before += letters.before;
            sum.oldest_ms = sum.oldest_ms.max(letters.oldest_ms);
        }
        let mut merged: Vec<Self> = merged.into_values().collect();
        merged.sort_by_key(|letters| Reverse(letters.count));
        merged.truncate(most);
        merged
    }
}

/// Write a series without digits that no chart shows.
fn brief<S: Serializer>(series: &[f32], serializer: S) -> Result<S::Ok, S::Error> {
    let mut list = serializer.serialize_seq(Some(series.len()))?;
    for value in series {
        if value.fract() == 0.0 || *value >= 100.0 {
            list.serialize_element(&(value.round() as u64))?;
        } else {
            list.serialize_element(&((value * 100.0).round() / 100.0))?;
        }
    }
    list.end()
}

/// Add `other` to `sum`, step by step. An empty series stands for zeros.
fn add_series(sum: &mut Vec<f32>, other: &[f32]) {
    if sum.is_empty() {
        sum.extend_from_slice(other);
        return;
    }
    sum.iter_mut().zip(other).for_each(|(sum, other)| *sum += other);
}

/// The sums of all nodes by topic.
pub(crate) fn merge(topics: impl Iterator<Item = TopicShare>) -> BTreeMap<String, TopicShare> {
    let mut merged: BTreeMap<String, TopicShare> = BTreeMap::new();
    for topic in topics {
        match merged.get_mut(&topic.topic) {
            Some(known) => known.add(topic),
            None => drop(merged.insert(topic.topic.clone(), topic)),
        }
    }
    merged
}

/// The leaders of the mesh by those of each node: the names with the largest sums, largest first.
pub(crate) fn lead(named: impl Iterator<Item = (String, f64)>, count: usize) -> Vec<String> {
    let mut sums: BTreeMap<String, f64> = BTreeMap::new();
    named.for_each(|(name, value)| *sums.entry(name).or_default() += value);
    let mut sums: Vec<(String, f64)> = sums.into_iter().collect();
    sums.sort_by(|(_, one), (_, other)| other.total_cmp(one));
    sums.into_iter().take(count).map(|(name, _)| name).collect()
}
