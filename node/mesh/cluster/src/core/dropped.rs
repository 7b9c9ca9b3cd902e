//! Counts the packets and connections that this node refuses, and now and then says whose they are.
//!
//! Anybody can send packets. So counts and warnings are kept by reason and not by sender, and fill neither memory nor the log.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use bruit_gossip::SealError;
use tokio::time::Instant;

/// Log the senders of refused packets at most this often.
const NAMED_EVERY: Duration = Duration::from_secs(60);

/// For how long the sender of a packet under another key is reported. Nodes call their seeds several times as often.
const FOREIGN_LASTS: Duration = Duration::from_secs(60);

/// Dropped packets, by reason.
#[derive(Default)]
pub(crate) struct Dropped {
    pub(crate) counts: BTreeMap<&'static str, u64>,
    /// When each reason was last logged.
    named: BTreeMap<&'static str, Instant>,
    /// Where the last packet under another key came from, and when.
    foreign: Option<(IpAddr, Instant)>,
}

impl Dropped {
    /// Count a packet that could not be opened, and log its sender now and then.
    pub(crate) fn note(&mut self, from: SocketAddr, why: SealError) {
        let reason = why.as_str();
        let count = self.counts.entry(reason).or_default();
        *count += 1;
        let count = *count;
        if why == SealError::Key {
            self.foreign = Some((from.ip(), Instant::now()));
        }
        if !self.claim_warning(reason) {
            return;
        }

        match why {
            SealError::Key => tracing::warn!(
                "{from} sends packets that this node cannot open ({count} so far): it has another cluster name \
                 or secret. Give it this cluster's, or stop it from joining here"
            ),
            SealError::SameNode => tracing::error!(
                "{from} runs under this node's id: its data directory is a copy of this one's. It refuses to \
                 start, or one of the two takes another id"
            ),
            other => tracing::warn!("a packet from {from} was dropped ({count} so far): {}", other.as_str()),
        }
    }

    /// A host that has lately sent packets with another secret or cluster name.
    pub(crate) fn foreign_sender(&self) -> Option<IpAddr> {
        self.foreign.filter(|(_, at)| at.elapsed() < FOREIGN_LASTS).map(|(host, _)| host)
    }

    /// Warn now and then about a peer that knows the secret but has other certificates.
    pub(crate) fn note_certificates(&mut self, name: &str, address: SocketAddr, error: &std::io::Error) {
        if self.claim_warning("certificate") {
            tracing::warn!(
                "no connection to node {name} at {address}: the certificate of one is not accepted by the other ({error}). \
                 Give both certificates of one CA, or stop it from joining here"
            );
        }
    }

    /// Warn now and then about a peer that is not reached at the `address` that it announces, and sends `from` another.
    pub(crate) fn note_translated(&mut self, name: &str, address: SocketAddr, from: IpAddr) {
        if self.claim_warning("translated") {
            tracing::warn!(
                "no connection to node {name} at {address}, which it announces, but its packets come from {from}. If this \
                 goes on while it runs, set its --broadcast-address to the IP address at which other nodes reach it"
            );
        }
    }

    /// Warn now and then that the same is true of this node.
    pub(crate) fn note_wrong_address(&mut self, says: &str) {
        if self.claim_warning("address") {
            tracing::warn!("this node {says}");
        }
    }

    /// Allow one warning per reason every [`NAMED_EVERY`]. Return whether this one may be logged.
    fn claim_warning(&mut self, reason: &'static str) -> bool {
        let now = Instant::now();
        let may = self.named.get(reason).is_none_or(|named| now - *named >= NAMED_EVERY);
        if may {
            self.named.insert(reason, now);
        }
        may
    }
}
