//! The parts of a report that only the map and the wall ask for.

use std::collections::BTreeMap;

use bruit_gossip::NodeId;
use serde::{Deserialize, Serialize};

use super::rows::{add_series, brief};

/// What a node sends to others, in messages a second.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Links {
    /// To each of its replicas.
    pub(super) copied_per_s: f32,
    /// To the consumers of each other node.
    pub(super) delivered_per_s: BTreeMap<NodeId, f32>,
    /// Its backlog, without dead letters.
    pub(super) waiting: u64,
}

/// The tiles of one node, or of all.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Tiles {
    /// Only the queues that exist.
    pub(super) queues: BTreeMap<String, Tile>,
    /// From when on messages were to be counted, and from when on the counts lack nothing.
    pub(super) since_ms: u64,
    pub(super) counted_from_ms: u64,
    /// Always false. A page that the last release has served takes every figure for partial without it.
    pub(super) lacks_nodes: bool,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Tile {
    /// Messages that are published to a topic, or finished in a channel.
    pub(super) per_s: f64,
    #[serde(serialize_with = "brief")]
    pub(super) rates: Vec<f32>,
    /// How many of those there were in all, by counter. One ends with its process, so only a page that has seen it can keep its part.
    pub(super) counts: BTreeMap<String, u64>,
    /// Without dead letters, unless the queue is one of those.
    pub(super) waiting: u64,
}

impl Tile {
    pub(super) fn add(&mut self, other: Self) {
        self.per_s += other.per_s;
        add_series(&mut self.rates, &other.rates);
        self.counts.extend(other.counts);
        self.waiting += other.waiting;
    }
}
