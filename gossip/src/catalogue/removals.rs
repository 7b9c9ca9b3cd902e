//! The latest commands that removed messages, and when this node heard of each.
//!
//! A node carries them out in the topics that it serves. Copies of an owner that has just died miss them, so the replica
//! looks here before it takes over.

use std::time::Duration;

use bruit_wire::MeshMs;

use super::Catalogue;
use crate::{Name, Now};

/// Most removals that are remembered. A replica needs those of a few seconds.
const REMOVALS_MAX: usize = 1024;

/// A deletion, or an order to empty.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Removal {
    /// The topic or channel.
    pub name: Name,
    /// It takes what was published until then, in milliseconds since 1970.
    pub until_ms: MeshMs,
    /// Whether the name was deleted, and not only emptied.
    pub is_deletion: bool,
}

impl Catalogue {
    pub(super) fn note_removal(&mut self, now: Now, removal: Removal) {
        if self.removals.len() >= REMOVALS_MAX {
            self.removals.pop_front();
        }
        self.removals.push_back((now.elapsed, removal));
    }

    /// The removals that this node has heard of since `elapsed`, by its monotonic clock.
    pub(crate) fn removals_since(&self, elapsed: Duration) -> Vec<Removal> {
        self.removals
            .iter()
            .filter(|(heard, _)| *heard >= elapsed)
            .map(|(_, removal)| removal.clone())
            .collect()
    }
}
