//! What the rest of the node reads of the mesh, and says to it about itself.

use std::{
    net::SocketAddr,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use bruit_gossip::{About, Input, Name, NodeId, Peer, Storage, Unlisted, View};
use bruit_wire::{Endpoint, TopicName};
use tokio::sync::watch;

use crate::{JoinError, MeshHandle, MeshReport, membership::tombstone};

impl std::fmt::Debug for MeshHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("MeshHandle").field(&self.core.me).finish()
    }
}

impl MeshHandle {
    /// The mesh as this node knows it.
    pub fn view(&self) -> Arc<View> {
        self.core.view()
    }

    /// Follow the mesh as this node knows it.
    pub fn views(&self) -> watch::Receiver<Arc<View>> {
        self.core.view.subscribe()
    }

    /// The mesh, including everything that this node has done so far.
    pub async fn current_view(&self) -> Arc<View> {
        self.core.progress.shown_changes.reaches(self.core.broker.changes().latest()).await;
        self.core.view()
    }

    /// The number of views shown so far.
    pub fn views_shown(&self) -> u64 {
        self.core.progress.views_shown.now()
    }

    /// Wait until more than `shown` views have been shown.
    pub async fn view_after(&self, shown: u64) {
        self.core.progress.views_shown.reaches(shown + 1).await;
    }

    /// How many changes of this node's own topics and channels the mesh has noticed.
    pub fn own_changes(&self) -> u64 {
        self.core.progress.own_changes.now()
    }

    /// Wait until the mesh has noticed more than `seen` own changes.
    pub async fn own_change_after(&self, seen: u64) {
        self.core.progress.own_changes.reaches(seen + 1).await;
    }

    /// Register a classic producer under an id drawn for this registration.
    pub fn register(&self, id: NodeId, about: About) {
        self.core.input(Input::Register { id, about });
    }

    /// Record that a registered producer now holds a name, or no longer does.
    pub fn registered(&self, id: NodeId, name: Name, held: bool) {
        self.core.input(Input::Registered { id, name, held });
    }

    /// Remove a registered producer.
    pub fn deregister(&self, id: NodeId) {
        self.core.input(Input::Deregister(id));
        self.core.show();
    }

    /// Show readers the current view at once.
    pub fn show(&self) {
        self.core.show();
    }

    /// Announce the absent owners that this node is a replica of: those whose messages it serves, and the others.
    pub fn announce_failovers(&self, served: Vec<NodeId>, others: Vec<NodeId>) {
        self.core.input(Input::FailedOver { served, others });
    }

    /// Say whether this node keeps copies, and whether its disk works.
    pub fn announce_storage(&self, storage: Storage) {
        self.core.input(Input::Storage(storage));
    }

    /// Whether this life of a node has said that it has handed over its messages. Earlier releases never do.
    pub fn has_retired(&self, peer: &Peer) -> bool {
        self.core.state.lock().mesh.has_retired(peer)
    }

    /// Whether a node is of this mesh, or was until lately. Clients may know its successor by its id.
    pub fn knows_node(&self, node: NodeId) -> bool {
        node == self.node_id() || self.view().member(node).is_some() || self.was_written_off(node)
    }

    /// Whether a node that is no member has retired, or was forgotten at a user's request.
    pub fn was_written_off(&self, node: NodeId) -> bool {
        self.core.state.lock().mesh.was_written_off(node)
    }

    /// Whether any node has retired, or was forgotten at a user's request, within the last week.
    pub fn remembers_departures(&self) -> bool {
        self.core.state.lock().mesh.remembers_departures()
    }

    pub fn node_id(&self) -> NodeId {
        self.core.id()
    }

    pub fn stats(&self) -> MeshReport {
        self.core.report(self.trunks.open.load(Relaxed))
    }

    /// Hide a producer of a topic from lookups for a while. Return once the producer knows too, or cannot be told
    /// within a few seconds.
    pub async fn tombstone(&self, topic: TopicName, node: NodeId) {
        self.core.input(Input::Tombstone { topic: topic.clone(), node });
        self.core.show();
        if node != self.core.id() {
            tombstone::tell(&self.core, node, &topic).await;
        }
    }

    /// Join every address of `peer`, now and for as long as the node runs.
    ///
    /// # Errors
    /// The mesh is off, or the name has no address.
    pub async fn join(&self, peer: Endpoint) -> Result<Vec<SocketAddr>, JoinError> {
        self.seeds.join(&self.core, peer).await
    }

    /// Tell the others whether this node is being drained. The view shows it when this returns.
    pub fn set_draining(&self, draining: bool) {
        if let Some(about) = self.view().member(self.core.id()).and_then(|me| me.about.as_deref()) {
            self.core.input(Input::About(About { draining, ..about.clone() }));
            self.core.show();
        }
    }

    /// Have every node forget a node that is down.
    pub fn forget(&self, node: NodeId) {
        self.core.input(Input::Forget(node));
    }

    /// The same for a node that may only be cut off. Messages are still kept for the channels and routes that it creates.
    #[doc(hidden)]
    pub fn unlist(&self, node: NodeId, host: &str) {
        self.core.with_mesh(|mesh, now| mesh.unlist(now, node, host));
    }

    /// The nodes for which they are.
    #[doc(hidden)]
    pub fn unlisted(&self) -> Vec<Unlisted> {
        self.core.unlisted()
    }

    /// Have every node stop keeping messages for one of those.
    #[doc(hidden)]
    pub fn give_up(&self, node: NodeId) {
        self.core.with_mesh(|mesh, now| mesh.give_up(now, node));
    }

    /// Leave the mesh for good, having handed over all messages.
    pub fn retire(&self) {
        self.core.input(Input::Retire);
        self.leave(false);
    }

    /// Leave the mesh. The node goes on serving its clients, alone. If it leaves `for_good`, the others do not wait for
    /// it.
    pub fn leave(&self, for_good: bool) {
        if for_good {
            self.forget(self.core.id());
        }
        self.core.joining.lock().leave();
        self.core.input(Input::Leave);
        self.core.show();
    }
}
