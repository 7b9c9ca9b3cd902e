//! Figures of the mesh, for `/mesh/stats` and metrics.

use std::collections::BTreeMap;

use bruit_gossip::MeshStats;
use serde::Serialize;

/// A node's figures on its part in the mesh. Counters run since the start.
#[derive(Debug, Clone, Default, Serialize)]
pub struct MeshReport {
    /// Whether the mesh is on.
    pub enabled: bool,
    /// The machine's own figures.
    #[serde(flatten)]
    pub mesh: MeshStats,
    /// Sealed datagrams received.
    pub packets_in: u64,
    /// Sealed datagrams sent.
    pub packets_out: u64,
    /// Bytes of sealed datagrams received.
    pub sealed_bytes_in: u64,
    /// Bytes of sealed datagrams sent.
    pub sealed_bytes_out: u64,
    /// Datagrams that the operating system did not accept.
    pub(crate) packets_unsent: u64,
    /// Datagrams dropped unopened, by reason.
    pub dropped_packets: BTreeMap<&'static str, u64>,
    /// Open QUIC connections.
    pub quic_connections: u64,
    /// Open trunks, dialled or accepted.
    pub tcp_connections: u64,
    /// QUIC handshakes that this node has begun.
    pub dials: u64,
    /// How late this node, or most of its peers, have lately been.
    pub slowness_ms: u64,
    /// Whether it keeps finished messages for the channels and routes of a node that is out of reach.
    pub(crate) awaits_absent: bool,
    /// QUIC handshakes that failed, in either direction.
    pub(crate) handshakes_failed: u64,
    /// Streams opened by other clusters.
    pub(crate) other_cluster: u64,
}
