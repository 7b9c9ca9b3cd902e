//! The open connections: which one a new stream takes, and which ones to ping or to close.
//!
//! A peer has two if both sides have dialled at once. Both then prefer the same one, and the other is closed once it has no streams.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};

use bruit_gossip::{NodeId, Peer};
use parking_lot::Mutex;
use quinn::{Connection, VarInt};
use tokio::time::Instant;

use super::{
    liveness::{Counts, Liveness, Verdict},
    volume::Volume,
};
use crate::transport::tls;

/// How often [`Connections::beat`] is called.
pub(super) const BEAT: Duration = Duration::from_secs(1);
/// After this many idle beats, a connection with links may be pinged, and a surplus one is closed.
const SETTLED: u32 = 2;
/// After this many, every connection that is in use is pinged. QUIC would otherwise close it in the end.
const KEEP_ALIVE: u32 = 150;
/// A node that has restarted may connect this long before gossip reports that.
const AHEAD_OF_GOSSIP: Duration = Duration::from_secs(3);

/// A connection, and what its streams share.
pub(crate) struct PeerConnection {
    pub(crate) quic: Connection,
    /// The node at the other end, if its certificate names one.
    pub(super) proven: Option<NodeId>,
    /// A random number that is the same at both ends.
    pub(crate) key: u64,
    /// The [version](bruit_wire::peer::VERSIONS) of the peer protocol.
    pub(crate) version: u8,
    /// Its streams, and the trunks that were granted over it.
    pub(crate) users: Tally,
    /// Those streams that wait for messages, however long that takes.
    pub(crate) bulk_streams: Tally,
    pub(crate) volume: Mutex<Volume>,
}

/// Counts its clones.
#[derive(Clone, Default)]
pub(crate) struct Tally(Arc<()>);

impl Tally {
    pub(crate) fn count(&self) -> usize {
        Arc::strong_count(&self.0) - 1
    }
}

impl PeerConnection {
    pub(super) fn new(quic: Connection) -> Arc<Self> {
        let mut key = [0; 8];
        // This fails only for a long key.
        let _ = quic.export_keying_material(&mut key, b"bruit connection", b"");
        let (version, (users, bulk_streams, volume)) = (tls::version(&quic), Default::default());
        Arc::new(Self {
            proven: tls::peer_id(&quic),
            quic,
            key: u64::from_le_bytes(key),
            version,
            users,
            bulk_streams,
            volume,
        })
    }

    /// A new node may have the address of one that is gone, and must not respond in its place.
    pub(super) fn may_lead_to(&self, node: NodeId) -> bool {
        self.proven.is_none_or(|proven| proven == node)
    }

    pub(super) fn is_open(&self) -> bool {
        self.quic.close_reason().is_none()
    }

    pub(super) fn close(&self, reason: &str) {
        self.quic.close(VarInt::from_u32(0), reason.as_bytes());
    }

    pub(super) fn counts(&self) -> Counts {
        let stats = self.quic.stats();
        Counts {
            datagrams_received: stats.udp_rx.datagrams,
            frames_sent: stats.frame_tx.stream + stats.frame_tx.ping,
        }
    }
}

/// By the peer's address.
#[derive(Default)]
pub(super) struct Connections(BTreeMap<SocketAddr, Vec<Entry>>);

struct Entry {
    connection: Arc<PeerConnection>,
    since: Instant,
    liveness: Liveness,
    /// How many datagrams it had received when its other end seemed to be gone. One more clears the doubt.
    doubted_at: Option<u64>,
}

/// What a beat leaves to do.
#[derive(Default)]
pub(super) struct Chores {
    pub(super) to_ping: Vec<Connection>,
    /// The peers that have lost links, and do not know it.
    pub(super) to_redial: Vec<SocketAddr>,
}

impl Entry {
    fn is_usable(&self) -> bool {
        self.connection.is_open()
            && self.doubted_at.is_none_or(|then| self.connection.counts().datagrams_received > then)
    }

    fn doubt(&mut self) -> Connection {
        self.doubted_at = Some(self.connection.counts().datagrams_received);
        self.connection.quic.clone()
    }
}

fn preferred(entries: &[Entry]) -> Option<&Arc<PeerConnection>> {
    entries.iter().filter(|entry| entry.is_usable()).map(|entry| &entry.connection).min_by_key(|it| it.key)
}

impl Connections {
    /// The connection for a new stream.
    pub(super) fn to(&self, peer: &Peer) -> Option<Arc<PeerConnection>> {
        preferred(self.0.get(&peer.mesh())?).filter(|it| it.may_lead_to(peer.id)).cloned()
    }

    /// The same, or else any that can tell how far away the peer is.
    pub(super) fn any_to(&self, address: SocketAddr) -> Option<Connection> {
        let entries = self.0.get(&address)?;
        Some(preferred(entries).unwrap_or(&entries.last()?.connection).quic.clone())
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &PeerConnection> {
        self.0.values().flatten().map(|entry| &*entry.connection)
    }

    pub(super) fn peers(&self) -> usize {
        self.0.len()
    }

    /// Add a connection. Return the earlier ones to ping: the peer may have dialled because it has lost them.
    pub(super) fn add(&mut self, connection: Arc<PeerConnection>) -> Vec<Connection> {
        let entries = self.0.entry(connection.quic.remote_address()).or_default();
        // A node that dials itself has both ends of one connection.
        let earlier =
            entries.iter_mut().filter(|it| it.connection.key != connection.key).map(Entry::doubt).collect();
        entries.push(Entry {
            connection,
            since: Instant::now(),
            liveness: Liveness::default(),
            doubted_at: None,
        });
        earlier
    }

    /// Stop using the connections of a peer that has restarted, until they prove to be alive. Return those to ping.
    pub(super) fn doubt(&mut self, address: SocketAddr) -> Vec<Connection> {
        // A young one probably leads to the new process. If not, that resets it at the first packet.
        let is_safe = |it: &Entry| it.since.elapsed() < AHEAD_OF_GOSSIP;
        let entries = self.0.get_mut(&address).into_iter().flatten();
        entries.map(|it| if is_safe(it) { it.connection.quic.clone() } else { it.doubt() }).collect()
    }

    pub(super) fn close(&self, peer: &Peer, reason: &str) {
        let at_address = self.0.get(&peer.mesh()).into_iter().flatten().map(|entry| &entry.connection);
        at_address.filter(|it| it.may_lead_to(peer.id)).for_each(|it| it.close(reason));
    }

    /// Close the connections that are dead or surplus, and forget the closed ones.
    ///
    /// The peer may have closed a connection unheard, and a link on it would wait for ever. So idle ones with links are pinged, but
    /// only one at each beat: the cost of an idle node must not grow with its peers.
    pub(super) fn beat(&mut self, extra_time: Duration) -> Chores {
        let (mut chores, mut idlest, mut longest) = (Chores::default(), None, 0);
        self.0.retain(|address, entries| {
            let preferred = preferred(entries).map(|it| it.key);
            for Entry { connection, liveness, .. } in entries.iter_mut() {
                let (is_used, has_links) =
                    (connection.users.count() > 0, connection.bulk_streams.count() > 0);
                let extra =
                    (extra_time + 2 * connection.quic.rtt().min(2 * BEAT)).div_duration_f32(BEAT) as u32;
                match liveness.beat(connection.counts(), extra) {
                    Verdict::Dead => {
                        connection.close("silent");
                        chores.to_redial.extend(has_links.then_some(*address));
                    }
                    Verdict::Ping => chores.to_ping.push(connection.quic.clone()),
                    Verdict::Idle(KEEP_ALIVE..) if is_used => chores.to_ping.push(connection.quic.clone()),
                    Verdict::Idle(beats @ SETTLED..) if has_links && beats > longest => {
                        (idlest, longest) = (Some(connection.quic.clone()), beats);
                    }
                    Verdict::Idle(SETTLED..)
                        if !is_used && preferred.is_some_and(|key| key < connection.key) =>
                    {
                        connection.close("surplus");
                    }
                    Verdict::Idle(_) | Verdict::Wait => {}
                }
            }
            entries.retain(|entry| entry.connection.is_open());
            !entries.is_empty()
        });
        chores.to_ping.extend(idlest);
        chores
    }
}
