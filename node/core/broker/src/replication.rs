//! The broker's side of replication. The streams between nodes are in the crate `bruit-replication`.

pub(crate) mod catchup;
pub(crate) mod description;
mod doubts;
mod failover;
pub(crate) mod inventory;
mod merge;
mod missed_replays;
pub(crate) mod replicas;
pub(crate) mod restore;
mod resumed_replays;
