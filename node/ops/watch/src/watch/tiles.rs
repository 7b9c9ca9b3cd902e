//! The parts of a report that only the map and the wall ask for.

use std::collections::{BTreeMap, BTreeSet};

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
    /// The zones of the former members whose messages it serves.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) zones: BTreeMap<NodeId, String>,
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
    /// One node's counts by queue and process, which the node that asked moves to the tiles. It may lack such a queue itself.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) counts: BTreeMap<String, BTreeMap<String, u64>>,
    /// The processes of which it has the whole count, and those of which it lacks the end, each with when that was.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) whole: BTreeSet<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) cut_off: BTreeMap<String, u64>,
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
    /// How many of those there were in all, by the process that has counted them.
    pub(super) counts: BTreeMap<String, u64>,
    /// Without dead letters, unless the queue is one of those.
    pub(super) waiting: u64,
}

impl Tile {
    pub(super) fn add(&mut self, other: Self) {
        self.per_s += other.per_s;
        add_series(&mut self.rates, &other.rates);
        self.add_counts(other.counts);
        self.waiting += other.waiting;
    }

    /// Several nodes may have the count of a process that has ended. The largest is the latest.
    pub(super) fn add_counts(&mut self, counts: BTreeMap<String, u64>) {
        for (process, count) in counts {
            let known = self.counts.entry(process).or_default();
            *known = count.max(*known);
        }
    }
}
