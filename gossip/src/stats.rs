//! Numbers about a node's part of the mesh.

use std::collections::BTreeMap;

use serde::Serialize;

/// Counters since the start, and current sizes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct MeshStats {
    /// Members that answer, this node included.
    pub alive: u64,
    /// Members that some node could not reach.
    pub suspect: u64,
    /// Members that are gone without having left.
    pub down: u64,
    /// Members that left because they were told to.
    pub left: u64,
    /// Suspicions raised here or heard of.
    pub suspicions: u64,
    /// Suspicions raised by this node that proved wrong.
    pub refuted_suspicions: u64,
    /// How often this node refuted a suspicion against it.
    pub refutations: u64,
    /// How often this node was believed dead and came back.
    pub revivals: u64,
    /// Lifeguard's health score of this node, from 0 (well) to 8.
    pub health: u32,
    /// Datagrams received.
    pub datagrams_in: u64,
    /// Datagrams sent.
    pub datagrams_out: u64,
    /// Bytes of the datagrams received, without their seals.
    pub bytes_in: u64,
    /// Bytes of the datagrams sent, without their seals.
    pub bytes_out: u64,
    /// What peers sent and this node refused, by reason.
    pub refused: BTreeMap<&'static str, u64>,
    /// How often a peer turned out to know the same.
    pub summaries_equal: u64,
    /// How often a peer turned out to know something else.
    pub summaries_different: u64,
    /// Exchanges begun here that were completed.
    pub exchanges: u64,
    /// Exchanges begun here that failed.
    pub exchanges_failed: u64,
    /// Bytes of the exchanges begun here.
    pub exchange_bytes: u64,
    /// Names known to the mesh.
    pub names: u64,
    /// Deleted names that are still remembered.
    pub name_tombstones: u64,
    /// Topics and channels that nodes list as held, each counted once per node. Most durable channels are not listed.
    pub fact_items: u64,
    /// Owners of known facts: nodes, and classic nsqds registered at them.
    pub fact_owners: u64,
    /// Estimated memory of the catalogue, in bytes.
    pub catalogue_bytes: u64,
    /// Pieces of news waiting to be told.
    pub news_waiting: u64,
    /// Age in ms of this node's oldest change that no peer is known to have; 0 if there is none.
    pub oldest_unconfirmed_ms: u64,
    /// Time in ms from the last change until a peer was found to know the same.
    pub last_convergence_ms: u64,
}
