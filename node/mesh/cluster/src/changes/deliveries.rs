//! What the mesh remembers of channels with a slow `rate`.

use bruit_wire::{ChannelName, TopicName};

use crate::MeshHandle;

impl MeshHandle {
    /// Tell all nodes that a channel has just delivered a message. Each of them saves that, so it has to be rare.
    pub fn note_delivery(&self, topic: &TopicName, channel: &ChannelName) {
        self.core.with_mesh(|mesh, now| mesh.note_delivery(now, topic, channel));
    }

    /// How many ms ago that was last said. A time that lies ahead of this node's clock counts as now.
    pub fn since_delivery(&self, topic: &TopicName, channel: &ChannelName) -> Option<u64> {
        let at_ms = self.core.state.lock().mesh.last_delivery(topic, channel)?;
        Some(self.core.env.wall_ms().saturating_sub(at_ms))
    }
}
