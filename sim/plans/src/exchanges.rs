//! What the clients of a plan's `[bindings]` have asked for and been told. Nodes are named by their positions. Pure.

use std::collections::{BTreeMap, BTreeSet};

use crate::operations::Operation;

#[derive(Default)]
pub struct Exchange {
    pub confirmed: Vec<Confirmed>,
    /// By their names, none of which is used twice.
    pub queues: BTreeMap<String, BoundQueue>,
}

/// A publish that got `basic.ack`. No body is sent twice.
pub struct Confirmed {
    pub body: u64,
    /// Stands for its routing key.
    pub key: u64,
    pub node: usize,
    pub sent: u64,
    pub answered: u64,
}

#[derive(Default)]
pub struct BoundQueue {
    /// The key of the publishes that its binding matches. `None` if that matches all.
    pub key: Option<u64>,
    /// The node of its connection, if it is exclusive.
    pub owner: Option<usize>,
    pub binds: Vec<Operation>,
    pub unbinds: Vec<Operation>,
    pub received: BTreeSet<u64>,
    /// When its consumer has stopped for good: before its deletion was sent, or with its connection if it is exclusive.
    pub ended: Option<u64>,
    /// Why that connection has ended, unless the client has closed it.
    pub error: Option<String>,
}

impl BoundQueue {
    pub(crate) fn matches(&self, publish: &Confirmed) -> bool {
        self.key.is_none_or(|key| key == publish.key)
    }
}
