//! What the mesh remembers of an absent owner whose last replica has retired. Otherwise that would look like a lost replica.

use bruit_gossip::Peer;

use crate::MeshHandle;

impl MeshHandle {
    /// Note that all copies of these owners are finished, and wait until the live nodes have heard of that.
    #[doc(hidden)]
    #[bruit_env::compiled_once]
    pub async fn note_copies_finished(&self, owners: Vec<Peer>) {
        if !owners.is_empty()
            && let Some(news) = self.core.with_mesh(|mesh, now| mesh.note_copies_finished(now, &owners))
        {
            self.spread(news).await;
        }
    }

    /// Whether that was noted of this life of an owner.
    #[doc(hidden)]
    pub fn are_copies_finished(&self, owner: &Peer) -> bool {
        self.core.state.lock().mesh.are_copies_finished(owner)
    }
}
