//! Tells the `#ephemeral` channels of this node's own users from those that it holds for other nodes. Gossip lists only the former.

use std::sync::atomic::Ordering::Relaxed;

use super::Channel;

impl Channel {
    /// Whether it goes with its last consumer, and only the links of other nodes have asked for it.
    pub fn is_only_relayed(&self) -> bool {
        self.name.is_ephemeral() && !self.has_own_use.load(Relaxed)
    }

    /// Note that a user has created it on this node, or has subscribed here.
    pub fn note_own_use(&self) {
        if self.name.is_ephemeral() && !self.topic.is_replica() && !self.has_own_use.swap(true, Relaxed) {
            self.shared.changes.note(self.topic.name(), Some(&self.name));
        }
    }
}
