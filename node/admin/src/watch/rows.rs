//! Figures of queues as nodes tell them to each other, and how those of several nodes add up. Fields that newer versions
//! add are ignored, and those that older ones lack are 0.

use std::collections::BTreeSet;

use bruit_gossip::NodeId;
use serde::{Deserialize, Serialize};

/// The figures of one node.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct QueueReport {
    pub(crate) topics: Vec<TopicRow>,
    #[serde(default)]
    pub(crate) remembered: Vec<LastKnown>,
    /// The node's wall clock, in milliseconds since 1970; 0 if it does not say.
    #[serde(default)]
    pub(crate) now_ms: u64,
}

/// A topic.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct TopicRow<C = ChannelRow> {
    pub(crate) topic: String,
    pub(crate) paused: bool,
    /// Messages that no channel sees yet.
    pub(crate) depth: u64,
    pub(crate) message_count: u64,
    pub(crate) in_per_s: f64,
    /// Age of the oldest message that no channel sees yet.
    #[serde(default)]
    pub(crate) oldest_ms: Option<u64>,
    /// Another node has all messages of the topic, and hands them out if this one dies.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) copied: bool,
    pub(crate) channels: Vec<C>,
}

/// A channel.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct ChannelRow {
    pub(crate) channel: String,
    pub(crate) depth: u64,
    pub(crate) in_flight: u64,
    pub(crate) deferred: u64,
    pub(crate) requeue_count: u64,
    pub(crate) timeout_count: u64,
    /// Relays of other nodes are not counted.
    pub(crate) consumers: u64,
    pub(crate) paused: bool,
    /// What comes, if that is not what is published: dead letters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) in_per_s: Option<f64>,
    pub(crate) out_per_s: f64,
    /// Age of the oldest message that waits to be delivered or answered.
    pub(crate) oldest_ms: Option<u64>,
    /// How long nobody has consumed it; `None` if nobody has since the node started.
    #[serde(default)]
    pub(crate) idle_ms: Option<u64>,
    /// How long it has had consumers, if it has some.
    #[serde(default)]
    pub(crate) served_ms: Option<u64>,
    /// By how much the number of waiting messages grows; `None` if that is not known yet.
    #[serde(default = "unchanged")]
    pub(crate) change_per_s: Option<f64>,
    /// Messages that consumers have finished and failed in the last minutes.
    #[serde(default)]
    pub(crate) finished_lately: u64,
    #[serde(default)]
    pub(crate) failed_lately: u64,
    /// Why its messages are dead letters, if they are.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) died: BTreeSet<String>,
    /// How long the first of them has been dead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) dead_ms: Option<u64>,
}

/// What versions before this one say of a change: nothing.
pub(super) const fn unchanged() -> Option<f64> {
    Some(0.0)
}

/// The sum of two numbers that are known.
pub(super) fn sum(one: Option<f64>, other: Option<f64>) -> Option<f64> {
    Some(one? + other?)
}

/// What a node that is gone was last known to hold.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct LastKnown {
    pub(crate) node: NodeId,
    pub(crate) as_of_ms: u64,
    pub(crate) topics: Vec<TopicRow>,
}

impl TopicRow {
    /// Add what is left of another node's topic.
    pub(super) fn add(&mut self, backlog: Self) {
        self.depth += backlog.depth;
        self.oldest_ms = self.oldest_ms.max(backlog.oldest_ms);
        for row in backlog.channels {
            match self.channels.iter_mut().find(|channel| channel.channel == row.channel) {
                Some(channel) => channel.add(&row),
                None => self.channels.push(row),
            }
        }
    }
}

impl ChannelRow {
    /// Add the figures of another node.
    pub(crate) fn add(&mut self, other: &Self) {
        self.depth += other.depth;
        self.in_flight += other.in_flight;
        self.deferred += other.deferred;
        self.requeue_count += other.requeue_count;
        self.timeout_count += other.timeout_count;
        self.consumers += other.consumers;
        self.paused |= other.paused;
        self.in_per_s =
            self.in_per_s.map(|rate| rate + other.in_per_s.unwrap_or_default()).or(other.in_per_s);
        self.out_per_s += other.out_per_s;
        self.oldest_ms = self.oldest_ms.max(other.oldest_ms);
        self.idle_ms = self.idle_ms.into_iter().chain(other.idle_ms).min();
        self.served_ms = self.served_ms.max(other.served_ms);
        self.change_per_s = sum(self.change_per_s, other.change_per_s);
        self.finished_lately += other.finished_lately;
        self.failed_lately += other.failed_lately;
        self.died.extend(other.died.iter().cloned());
        self.dead_ms = self.dead_ms.max(other.dead_ms);
    }

    pub(crate) const fn held(&self) -> u64 {
        self.depth + self.in_flight + self.deferred
    }
}

impl LastKnown {
    /// Messages that wait there; each counts once, whatever the number of channels.
    pub(super) fn held(&self) -> u64 {
        let channels =
            |topic: &TopicRow| topic.channels.iter().map(ChannelRow::held).max().unwrap_or_default();
        self.topics.iter().map(|topic| topic.depth + channels(topic)).sum()
    }
}
