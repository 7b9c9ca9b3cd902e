//! Which limits on dealings with other nodes this one has run into, so that none holds messages up unseen.
//!
//! Whoever is refused tries again. So a limit counts as reached for as long as refusals keep coming.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::Instant;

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
    pub(crate) const fn retried_within(self) -> Duration {
        match self {
            Self::Links | Self::Guests | Self::Trunks => Duration::from_secs(5),
            Self::Owners => Duration::from_secs(40),
        }
    }
}

/// The first and the latest of a series of refusals.
pub(crate) type Refusals = BTreeMap<MeshLimit, (Instant, Instant)>;
