//! What is left for the callers that still ask for members without positions. There are none.

use bruit_gossip::Name;

use super::MeshHandle;

impl MeshHandle {
    /// No member lacks positions.
    pub const fn has_older_members(&self) -> bool {
        false
    }

    /// The barrier has told all nodes.
    pub async fn spread_deletion(&self, _name: &Name) {}
}
