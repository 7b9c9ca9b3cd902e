//! The history that a node has given up for lack of space.

use std::collections::{BTreeMap, BTreeSet};

use bruit_wire::{TopicKey, TopicName};

#[derive(Debug, Default)]
pub(crate) struct Evictions {
    /// While space is short: the number below which each log keeps no history.
    pub(crate) below: BTreeMap<TopicKey, u64>,
    /// And the segments in which that history lies.
    pub(crate) segments: BTreeSet<u64>,
    /// Whether one of the node's own topics has lost any since the start.
    pub(crate) has_hit_own: bool,
    /// What no event has told yet.
    pub(crate) untold: BTreeMap<TopicName, Evicted>,
}

/// About how much of a topic's history was deleted.
#[derive(Debug, Default, Clone, Copy)]
pub struct Evicted {
    pub messages: u64,
    pub bytes: u64,
    /// Whether a quota has asked for any of that.
    pub is_for_quota: bool,
}
