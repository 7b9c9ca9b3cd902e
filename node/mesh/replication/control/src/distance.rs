//! How much longer than usual a replica may take because it is far away.

use std::time::Duration;

use bruit_gossip::NodeId;

use crate::{Control, Share, Stream};

/// Round trips until a new stream works, if QUIC, TCP and TLS have to connect first.
const PER_HANDSHAKE: u32 = 9;
/// Round trips for a confirmation. TCP needs more than one for a large batch, or for a lost packet.
const PER_CONFIRMATION: u32 = 2;
/// The most that is allowed for either. Publishers wait that long, and have timeouts of their own.
const ALLOWANCE_MAX: Duration = Duration::from_secs(6);
/// The usual timeouts have this much to spare.
const NEGLIGIBLE: Duration = Duration::from_millis(100);

impl Control {
    /// Note the round trips to the members, as far as they are known.
    pub fn allow_for(&mut self, round_trips: impl Iterator<Item = (NodeId, Duration)>) {
        self.distances =
            round_trips.filter(|(_, it)| it.saturating_mul(PER_HANDSHAKE) >= NEGLIGIBLE).collect();
    }

    /// What the replica's distance adds to the time for its handshake, and after that for each confirmation.
    pub fn allowance(&self, stream: &Stream) -> Duration {
        let trips = if stream.is_described() { PER_CONFIRMATION } else { PER_HANDSHAKE };
        let time = self.distances.get(&stream.peer.id).map(|round_trip| round_trip.saturating_mul(trips));
        time.filter(|time| *time >= NEGLIGIBLE).unwrap_or_default().min(ALLOWANCE_MAX)
    }

    /// The largest [allowance](Self::allowance) of the replicas for which this node's clients may be waiting.
    pub fn clients_allowance(&self) -> Duration {
        let me = self.facts.me;
        let full = self.streams_of(me).filter(|(_, stream)| stream.share == Share::Full);
        full.map(|(_, stream)| self.allowance(stream)).max().unwrap_or_default()
    }
}
