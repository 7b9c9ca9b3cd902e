//! What this node tells the others about itself.

use bruit_gossip::{About, Input, Name, NodeId, Storage};

use crate::handle::parts::Status;

impl Status<'_> {
    /// Register a classic producer under an id drawn for this registration.
    pub fn register(&self, id: NodeId, about: About) {
        self.mesh.core.input(Input::Register { id, about });
    }

    /// Record that a registered producer now holds a name, or no longer does.
    pub fn registered(&self, id: NodeId, name: Name, held: bool) {
        self.mesh.core.input(Input::Registered { id, name, held });
    }

    /// Remove a registered producer.
    pub fn deregister(&self, id: NodeId) {
        self.mesh.core.input(Input::Deregister(id));
        self.mesh.changes.show();
    }

    /// Announce the absent owners that this node is a replica of: those whose messages it serves, and the others.
    pub fn announce_failovers(&self, served: Vec<NodeId>, others: Vec<NodeId>) {
        self.mesh.core.input(Input::FailedOver { served, others });
    }

    /// Say whether this node keeps copies, and whether its disk works.
    pub fn announce_storage(&self, storage: Storage) {
        self.mesh.core.input(Input::Storage(storage));
    }

    /// Say whom this node serves.
    pub fn announce_admission(&self, admission: bruit_wire::trust::Admission) {
        self.mesh.core.with_mesh(|mesh, now| mesh.announce_admission(now, admission));
    }

    /// Say whether this node has been told to stop.
    pub fn announce_stopping(&self, is_stopping: bool) {
        self.mesh.core.with_mesh(|mesh, now| mesh.announce_stopping(now, is_stopping));
    }

    /// Tell the others whether this node is being drained. The view shows it when this returns.
    pub fn set_draining(&self, draining: bool) {
        if let Some(about) = self.mesh.view().member(self.mesh.core.id()).and_then(|me| me.about.as_deref()) {
            self.mesh.core.input(Input::About(About { draining, ..about.clone() }));
            self.mesh.changes.show();
        }
    }
}
