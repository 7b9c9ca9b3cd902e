//! Which limits on dealings with other nodes this one has run into, so that none holds messages up unseen.
//!
//! Whoever is refused tries again. So a limit counts as reached for as long as refusals keep coming.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::Instant;

use crate::MeshHandle;

/// Something of which a node has only so many.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum MeshLimit {
    /// Links to other nodes.
    Links,
    /// Links from other nodes.
    Guests,
    /// TCP connections with other nodes.
    Trunks,
    /// Nodes whose messages it keeps copies of.
    Owners,
}

impl MeshLimit {
    /// The longest time between two refusals while the limit is in the way.
    const fn retried_within(self) -> Duration {
        match self {
            Self::Links | Self::Guests | Self::Trunks => Duration::from_secs(5),
            Self::Owners => Duration::from_secs(40),
        }
    }
}

/// The first and the latest of a series of refusals.
pub(crate) type Refusals = BTreeMap<MeshLimit, (Instant, Instant)>;

impl MeshHandle {
    /// Note that something was refused because of a limit. Return whether that is news.
    pub fn note_refusal(&self, limit: MeshLimit) -> bool {
        let (now, mut refusals) = (Instant::now(), self.core.refusals.lock());
        let series = refusals.get(&limit).filter(|(_, latest)| now < *latest + limit.retried_within());
        let first = series.map(|(first, _)| *first);
        refusals.insert(limit, (first.unwrap_or(now), now));
        first.is_none()
    }

    /// The limits that are reached, each with for how long.
    pub fn limits_reached(&self) -> Vec<(MeshLimit, Duration)> {
        let refusals = self.core.refusals.lock();
        let current =
            refusals.iter().filter(|(limit, (_, latest))| latest.elapsed() < limit.retried_within());
        let mut reached = Vec::from_iter(current.map(|(limit, (first, _))| (*limit, first.elapsed())));
        // A stream that has fallen back to QUIC stays there, and does not try again.
        reached.extend(self.trunks.lacking_since().map(|since| (MeshLimit::Trunks, since.elapsed())));
        reached
    }
}
