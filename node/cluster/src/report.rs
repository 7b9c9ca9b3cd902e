//! Figures of the mesh, for `/mesh/stats` and metrics.

use std::{collections::BTreeMap, sync::atomic::Ordering::Relaxed};

use bruit_gossip::MeshStats;
use serde::Serialize;

use super::core::Core;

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
    /// QUIC handshakes that failed, in either direction.
    pub(crate) handshakes_failed: u64,
    /// Streams opened by other clusters.
    pub(crate) other_cluster: u64,
}

impl Core {
    pub(super) fn report(&self, tcp_connections: u64) -> MeshReport {
        let now = self.now();
        let state = self.state.lock();
        let (mesh, dropped_packets) = (state.mesh.stats(now), state.dropped.counts.clone());
        drop(state);
        let pool = self.pool.as_deref();
        let count = |read: fn(&super::quic::Pool) -> u64| pool.map_or(0, read);
        let traffic = &self.traffic;
        MeshReport {
            enabled: pool.is_some(),
            mesh,
            packets_in: traffic.packets_in.load(Relaxed),
            packets_out: traffic.packets_out.load(Relaxed),
            sealed_bytes_in: traffic.bytes_in.load(Relaxed),
            sealed_bytes_out: traffic.bytes_out.load(Relaxed),
            packets_unsent: traffic.unsent.load(Relaxed),
            dropped_packets,
            quic_connections: count(|pool| pool.connections() as u64),
            tcp_connections,
            handshakes_failed: count(|pool| pool.handshakes_failed.load(Relaxed)),
            other_cluster: count(|pool| pool.other_cluster.load(Relaxed)),
        }
    }
}
