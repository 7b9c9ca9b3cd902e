//! Joining and leaving, and what is known of the members.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use bruit_gossip::{About, Input, MemberState, Name, NodeId, Peer, Storage, Unlisted, View};
use bruit_wire::{Endpoint, TopicName};
use tokio::time::Instant;

use super::MeshHandle;
use crate::{
    changes::{out_of_reach::Partition, parting, tombstone},
    core::Namesake,
    membership::{
        address::{self, Choice},
        ask::{self, NodeName},
        obstacle::{self, Obstacle},
        port_check::is_refused,
        seeds::{self, JoinError},
        unmet::{self, Unmet},
    },
};

impl MeshHandle {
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
        self.changes.show();
    }

    /// Announce the absent owners that this node is a replica of: those whose messages it serves, and the others.
    pub fn announce_failovers(&self, served: Vec<NodeId>, others: Vec<NodeId>) {
        self.core.input(Input::FailedOver { served, others });
    }

    /// Say whether this node keeps copies, and whether its disk works.
    pub fn announce_storage(&self, storage: Storage) {
        self.core.input(Input::Storage(storage));
    }

    /// Say whom this node serves.
    pub fn announce_admission(&self, admission: bruit_wire::trust::Admission) {
        self.core.with_mesh(|mesh, now| mesh.announce_admission(now, admission));
    }

    /// Say whether this node has been told to stop.
    pub fn announce_stopping(&self, is_stopping: bool) {
        self.core.with_mesh(|mesh, now| mesh.announce_stopping(now, is_stopping));
    }

    /// Whether this life of a node has said that it has handed over its messages.
    pub fn has_retired(&self, peer: &Peer) -> bool {
        self.core.state.lock().mesh.has_retired(peer)
    }

    /// Whether a node is of this mesh, or was until lately. Clients may know its successor by its id.
    pub fn knows_node(&self, node: NodeId) -> bool {
        node == self.node_id() || self.view().member(node).is_some() || self.was_written_off(node)
    }

    /// Whether a node that is no member has retired, or was forgotten at a user's request.
    pub fn was_written_off(&self, node: NodeId) -> bool {
        self.core.was_written_off(node)
    }

    /// Whether any node has retired, or was forgotten at a user's request, within the last week.
    pub fn remembers_departures(&self) -> bool {
        self.core.state.lock().mesh.remembers_departures()
    }

    /// Hide a producer of a topic from lookups for a while. Return once the producer knows too, or cannot be told
    /// within a few seconds.
    pub async fn tombstone(&self, topic: TopicName, node: NodeId) {
        self.core.input(Input::Tombstone { topic: topic.clone(), node });
        self.changes.show();
        if node != self.core.id() {
            tombstone::tell(&self.core, node, &topic).await;
        }
    }

    /// Join every address of `peer`, now and for as long as the node runs.
    ///
    /// # Errors
    /// The mesh is off, or the name has no address.
    pub async fn join(&self, peer: Endpoint) -> Result<Vec<SocketAddr>, JoinError> {
        seeds::join(&self.membership, peer).await
    }

    /// Tell the others whether this node is being drained. The view shows it when this returns.
    pub fn set_draining(&self, draining: bool) {
        if let Some(about) = self.view().member(self.core.id()).and_then(|me| me.about.as_deref()) {
            self.core.input(Input::About(About { draining, ..about.clone() }));
            self.changes.show();
        }
    }

    /// The members from before this node's start that it will soon show as away, unless it hears of them. Each comes with how
    /// long it has been away. Call this before taking a view, so that none falls between the two.
    pub fn unheard_of(&self) -> Vec<(Peer, Duration)> {
        if self.core.pool.is_none() || self.membership.has_left() {
            return Vec::new();
        }
        let to_recall = self.membership.to_recall.lock().clone();
        let (view, now) = (self.view(), self.core.now());

        let unheard_of = to_recall.iter().filter_map(|known| {
            let Input::Absent { peer, age, .. } = known.absence(now)? else { return None };
            // A node that has taken its address has replaced it.
            let is_shown =
                view.members().iter().any(|it| it.peer.id == peer.id || it.peer.gossip == peer.gossip);
            (!is_shown && !self.core.state.lock().mesh.is_gone_for_good(&peer)).then_some((peer, age))
        });
        unheard_of.collect()
    }

    /// The view, and who may be running that it does not show.
    pub fn view_and_unmet(&self) -> (Arc<View>, Unmet) {
        unmet::with_view(&self.membership)
    }

    /// The nodes that keep copies, and may be running out of reach: they are down, or unheard of since this node's start.
    ///
    /// Those that a majority has outlived are left out, unless nodes without copies may have been part of that majority.
    pub fn missing_keepers(&self) -> BTreeSet<NodeId> {
        let mut unheard_of = BTreeSet::from_iter(self.unheard_of().into_iter().map(|(peer, _)| peer.id));
        for known in self.membership.to_recall.lock().iter().filter(|it| it.state == MemberState::Left) {
            unheard_of.remove(&known.peer.id);
        }

        let view = self.view();
        let kept_none = &self.membership.previous_life.kept_no_copies;
        let keeps_copies =
            |node: &NodeId| view.storage(*node).map_or(!kept_none.contains(node), |disk| disk.holds_copies);
        let do_all_keep = view.members().iter().all(|it| keeps_copies(&it.peer.id));
        let is_outlived = |node: &NodeId| do_all_keep && self.membership.outlived.lock().contains(*node);
        // A node that has started again since it was forgotten counts like any other.
        let is_forgotten = |peer: &Peer| self.core.state.lock().mesh.is_gone_for_good(peer);
        let down =
            view.members().iter().filter(|it| it.state == MemberState::Down && !is_forgotten(&it.peer));
        let absent = down.map(|it| it.peer.id).chain(unheard_of).filter(keeps_copies);
        absent.filter(|node| !is_outlived(node)).collect()
    }

    /// Have every node forget a node that is down.
    pub fn forget(&self, node: NodeId) {
        self.core.input(Input::Forget(node));
    }

    /// The same for a node that may only be cut off. Messages are still kept for the channels and routes that it creates.
    pub fn unlist(&self, node: NodeId, host: &str) {
        self.core.with_mesh(|mesh, now| mesh.unlist(now, node, host));
    }

    /// The nodes for which they are.
    pub fn unlisted(&self) -> Vec<Unlisted> {
        self.core.unlisted()
    }

    /// Have every node stop keeping messages for one of those.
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
        self.membership.joining.lock().leave();
        self.core.input(Input::Leave);
        self.changes.show();
    }

    /// This node's name in answers.
    pub fn name(&self) -> NodeName {
        ask::own_name(&self.core)
    }

    /// How the log names a node: `web-1 (0011223344556677)`. That includes former members. If the host is unknown, it is the id alone.
    pub fn label(&self, node: NodeId) -> String {
        self.core.hosts.label(node)
    }

    /// Whether this node was told to leave the mesh. Others may still answer it.
    pub fn has_left(&self) -> bool {
        self.membership.has_left()
    }

    /// Whether the node has joined the mesh and got its names since it started, or has nobody to join.
    pub fn has_settled(&self) -> bool {
        self.membership.has_settled()
    }

    /// Whether the node [has settled](Self::has_settled), or has waited long enough and goes on as a mesh of one.
    pub fn has_started(&self) -> bool {
        seeds::has_started(&self.membership)
    }

    /// The nodes that may be about to start too: they were there when this one stopped, and nobody has heard of them since.
    /// After an outage of the whole mesh, the view lacks them until they are marked down.
    pub fn expected_members(&self) -> BTreeSet<NodeId> {
        seeds::expected_members(&self.membership)
    }

    /// Whether no other node is known to be alive.
    pub fn is_alone(&self) -> bool {
        seeds::is_alone(&self.core)
    }

    /// Return to the mesh after leaving it.
    pub fn rejoin(&self) {
        seeds::rejoin(&self.membership);
    }

    /// Wait until another process has proved a better claim to this node's id. The node has then left the mesh, and has to start
    /// again under another id.
    pub async fn displaced(&self) -> Namesake {
        loop {
            if let Some(winner) = self.displaced_by() {
                return winner;
            }
            self.membership.has_given_way.notified().await;
        }
    }

    /// The same without waiting.
    pub fn displaced_by(&self) -> Option<Namesake> {
        self.core.state.lock().clones.winner.clone()
    }

    /// Have it reported that this node has left its former id to `winner`.
    pub fn note_displacement(&self, winner: Namesake) {
        self.core.state.lock().clones.report(winner);
    }

    /// Take what is to be reported: copies of this node that have refused to start, and whoever has its former id.
    pub fn take_namesakes(&self) -> Vec<Namesake> {
        std::mem::take(&mut self.core.state.lock().clones.unreported)
    }

    /// The partition that this node may be in. A member that has crashed looks the same, until a user forgets it.
    pub fn partition(&self) -> Option<Partition> {
        *self.changes.partition.lock()
    }

    /// Why this node stays out of a mesh that it reaches. The first sentence lacks its subject.
    pub fn refusal_to_join(&self) -> Option<String> {
        self.core.refusal_to_join()
    }

    /// A host that has lately sent packets with another secret or cluster name. Anybody can send those.
    pub fn foreign_sender(&self) -> Option<IpAddr> {
        self.core.state.lock().dropped.foreign_sender()
    }

    /// For how long others have not reached the address that this node announces, and what to do. The first sentence lacks its subject.
    pub fn wrong_address(&self) -> Option<(Duration, String)> {
        obstacle::wrong_address(&self.core)
    }

    /// For how long a probation has kept this node apart, its own or a seed's, and what to do. The first sentence lacks its subject.
    pub fn probation(&self) -> Option<(Duration, String)> {
        crate::membership::moved::report(&self.core)
    }

    /// Whether a member's host says that its process is dead, as opposed to paused or unreachable.
    pub async fn is_process_dead(&self, node: NodeId) -> bool {
        let Some(peer) = self.view().member(node).map(|member| member.peer) else { return false };
        is_refused(&self.core, peer).await == Some(true)
    }

    /// Resolve when the node has to start again with another address than the `current` one. If a placeholder turns out to
    /// be right, let gossip begin instead.
    pub async fn better_address(self, current: Choice) -> Choice {
        let next = address::better_address(&self.membership, current).await;
        Choice { first_request: self.changes.agenda.lock().requests.first_recent(Instant::now()), ..next }
    }

    /// Why this node is alone, if that is known.
    pub fn obstacle(&self) -> Option<Obstacle> {
        obstacle::current(&self.membership)
    }

    /// Whether changes of topics, channels or policies would be lost with this node's disk.
    pub fn has_unshared_changes(&self) -> bool {
        parting::has_unshared_changes(&self.membership)
    }

    /// Exchange catalogues with a node that stays. Return whether that has worked.
    pub async fn exchange_catalogues(&self) -> bool {
        parting::exchange(&self.changes).await
    }

    /// Have the broker follow the catalogue as it is now. Return false if late channels have yet to get their messages.
    pub async fn follow_catalogue(&self) -> bool {
        parting::follow(&self.changes).await
    }
}
