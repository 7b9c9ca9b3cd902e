//! Choosing one node for a job without asking anybody.

use ring::digest::{SHA256, digest};

use super::View;
use crate::NodeId;

impl View {
    /// Return the one of the `candidates` that is to do the job with this name.
    ///
    /// This is rendezvous hashing: all nodes come to the same one, jobs are spread evenly, and a node that comes or goes moves no
    /// other's. A node that keeps no copies is a sidecar and likely to go soon, so it comes last.
    pub fn chosen_for(&self, job: &str, candidates: impl Iterator<Item = NodeId>) -> Option<NodeId> {
        candidates.max_by_key(|node| {
            let hash = digest(&SHA256, &[&node.bits().to_le_bytes(), job.as_bytes()].concat());
            (
                self.storage(*node).is_none_or(|disk| disk.holds_copies),
                hash.as_ref().first_chunk::<8>().copied(),
            )
        })
    }
}
