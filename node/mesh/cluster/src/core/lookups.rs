//! What the catalogue says about names and owners.
//!
//! Questions about names go to the machine and not to the view, which may not show the latest creation or deletion yet.

use bruit_broker::Topic;
use bruit_gossip::{Member, Name, NodeId, View};
use bruit_wire::{MeshMs, TopicKey};

use super::Core;

impl Core {
    pub(crate) fn was_written_off(&self, node: NodeId) -> bool {
        self.state.lock().mesh.was_written_off(node)
    }

    pub(crate) fn made_ms(&self, name: &Name) -> Option<MeshMs> {
        self.state.lock().mesh.made_ms(name)
    }

    /// When a name or its topic was last deleted; zero if nobody remembers, or the deletion has positions.
    pub(crate) fn deleted_until_ms(&self, name: &Name) -> MeshMs {
        let mesh = &self.state.lock().mesh;
        if mesh.was_deleted_at_positions(name) { MeshMs::ZERO } else { mesh.deleted_ms(name) }
    }

    /// Whether a name was made and not deleted since. The view may not show that yet.
    pub(crate) fn exists(&self, name: &Name) -> bool {
        self.state.lock().mesh.made_ms(name).is_some()
    }

    /// See [`Questions::absent`](crate::Questions::absent).
    pub(crate) fn absent<'v>(&self, view: &'v View, topic: &str, channel: Option<&str>) -> Vec<&'v Member> {
        if view.members().iter().all(Member::is_live) {
            return Vec::new();
        }
        self.state.lock().mesh.absent(view, topic, channel)
    }

    /// The node that has accepted the messages of a log. The keys of this node's own topics name none.
    pub(crate) fn owner_of(&self, key: &TopicKey) -> NodeId {
        key.owner().map_or(self.id(), NodeId::new)
    }

    /// Whether this node is the one to count a topic's messages, of all that may serve them.
    pub(crate) fn answers_for(&self, topic: &Topic) -> bool {
        let Some(owner) = topic.key().owner().map(NodeId::new) else { return true };
        let view = self.view();
        let first = view.failover_nodes(owner).chain(view.orphaned_replicas(owner)).next();
        // An owner that is back answers for itself, even before its stream has ended the failover.
        view.member(owner).is_none_or(|owner| !owner.is_live())
            && first.is_none_or(|it| it.peer.id == view.me())
    }
}
