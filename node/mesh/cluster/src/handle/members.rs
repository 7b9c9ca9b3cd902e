//! Joining and leaving, and what is known of the members.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use bruit_gossip::{Input, MemberState, NodeId, Peer, View};
use bruit_wire::Endpoint;
use tokio::time::Instant;

use crate::{
    changes::{out_of_reach::Partition, parting},
    core::Namesake,
    handle::parts::Members,
    membership::{
        address::{self, Choice},
        ask::{self, NodeName},
        obstacle::{self, Obstacle},
        port_check::is_refused,
        seeds::{self, JoinError},
        unmet::{self, Unmet},
    },
};

impl Members<'_> {
    /// Whether a node is of this mesh, or was until lately. Clients may know its successor by its id.
    pub fn knows_node(&self, node: NodeId) -> bool {
        node == self.mesh.node_id()
            || self.mesh.view().member(node).is_some()
            || self.mesh.departures().was_written_off(node)
    }

    /// Join every address of `peer`, now and for as long as the node runs.
    ///
    /// # Errors
    /// The mesh is off, or the name has no address.
    pub async fn join(&self, peer: Endpoint) -> Result<Vec<SocketAddr>, JoinError> {
        seeds::join(&self.mesh.membership, peer).await
    }

    /// The members from before this node's start that it will soon show as away, unless it hears of them. Each comes with how
    /// long it has been away. Call this before taking a view, so that none falls between the two.
    pub fn unheard_of(&self) -> Vec<(Peer, Duration)> {
        if self.mesh.core.pool.is_none() || self.mesh.membership.has_left() {
            return Vec::new();
        }
        let to_recall = self.mesh.membership.to_recall.lock().clone();
        let (view, now) = (self.mesh.view(), self.mesh.core.now());

        let unheard_of = to_recall.iter().filter_map(|known| {
            let Input::Absent { peer, age, .. } = known.absence(now)? else { return None };
            // A node that has taken its address has replaced it.
            let is_shown =
                view.members().iter().any(|it| it.peer.id == peer.id || it.peer.gossip == peer.gossip);
            (!is_shown && !self.mesh.core.state.lock().mesh.is_gone_for_good(&peer)).then_some((peer, age))
        });
        unheard_of.collect()
    }

    /// The view, and who may be running that it does not show.
    pub fn view_and_unmet(&self) -> (Arc<View>, Unmet) {
        unmet::with_view(&self.mesh.membership)
    }

    /// The nodes that keep copies, and may be running out of reach: they are down, or unheard of since this node's start.
    ///
    /// Those that a majority has outlived are left out, unless nodes without copies may have been part of that majority.
    pub fn missing_keepers(&self) -> BTreeSet<NodeId> {
        let mut unheard_of = BTreeSet::from_iter(self.unheard_of().into_iter().map(|(peer, _)| peer.id));
        for known in self.mesh.membership.to_recall.lock().iter().filter(|it| it.state == MemberState::Left) {
            unheard_of.remove(&known.peer.id);
        }

        let view = self.mesh.view();
        let kept_none = &self.mesh.membership.previous_life.kept_no_copies;
        let keeps_copies =
            |node: &NodeId| view.storage(*node).map_or(!kept_none.contains(node), |disk| disk.holds_copies);
        let do_all_keep = view.members().iter().all(|it| keeps_copies(&it.peer.id));
        let is_outlived = |node: &NodeId| do_all_keep && self.mesh.membership.outlived.lock().contains(*node);
        // A node that has started again since it was forgotten counts like any other.
        let is_forgotten = |peer: &Peer| self.mesh.core.state.lock().mesh.is_gone_for_good(peer);
        let down =
            view.members().iter().filter(|it| it.state == MemberState::Down && !is_forgotten(&it.peer));
        let absent = down.map(|it| it.peer.id).chain(unheard_of).filter(keeps_copies);
        absent.filter(|node| !is_outlived(node)).collect()
    }

    /// Leave the mesh for good, having handed over all messages.
    pub fn retire(&self) {
        self.mesh.core.input(Input::Retire);
        self.leave(false);
    }

    /// Leave the mesh. The node goes on serving its clients, alone. If it leaves `for_good`, the others do not wait for
    /// it.
    pub fn leave(&self, for_good: bool) {
        if for_good {
            self.mesh.departures().forget(self.mesh.core.id());
        }
        self.mesh.membership.joining.lock().leave();
        self.mesh.core.input(Input::Leave);
        self.mesh.changes.show();
    }

    /// This node's name in answers.
    pub fn name(&self) -> NodeName {
        ask::own_name(&self.mesh.core)
    }

    /// How the log names a node: `web-1 (0011223344556677)`. That includes former members. If the host is unknown, it is the id alone.
    pub fn label(&self, node: NodeId) -> String {
        self.mesh.core.hosts.label(node)
    }

    /// The host of a member, or of one that has gone while this node was running.
    pub fn host(&self, node: NodeId) -> Option<String> {
        self.mesh.core.hosts.of(node)
    }

    /// The zone of one that has gone.
    pub fn former_zone(&self, node: NodeId) -> Option<String> {
        self.mesh.core.hosts.former_zone(node)
    }

    /// Whether this node was told to leave the mesh. Others may still answer it.
    pub fn has_left(&self) -> bool {
        self.mesh.membership.has_left()
    }

    /// Whether the node has joined the mesh and got its names since it started, or has nobody to join.
    pub fn has_settled(&self) -> bool {
        self.mesh.membership.has_settled()
    }

    /// Whether the node [has settled](Self::has_settled), or has waited long enough and goes on as a mesh of one.
    pub fn has_started(&self) -> bool {
        seeds::has_started(&self.mesh.membership)
    }

    /// The nodes that may be about to start too: they were there when this one stopped, and nobody has heard of them since.
    /// After an outage of the whole mesh, the view lacks them until they are marked down.
    pub fn expected_members(&self) -> BTreeSet<NodeId> {
        seeds::expected_members(&self.mesh.membership)
    }

    /// Whether no other node is known to be alive.
    pub fn is_alone(&self) -> bool {
        seeds::is_alone(&self.mesh.core)
    }

    /// Return to the mesh after leaving it.
    pub fn rejoin(&self) {
        seeds::rejoin(&self.mesh.membership);
    }

    /// Wait until another process has proved a better claim to this node's id. The node has then left the mesh, and has to start
    /// again under another id.
    pub async fn displaced(&self) -> Namesake {
        loop {
            if let Some(winner) = self.displaced_by() {
                return winner;
            }
            self.mesh.membership.has_given_way.notified().await;
        }
    }

    /// The same without waiting.
    pub fn displaced_by(&self) -> Option<Namesake> {
        self.mesh.core.state.lock().clones.winner.clone()
    }

    /// Have it reported that this node has left its former id to `winner`.
    pub fn note_displacement(&self, winner: Namesake) {
        self.mesh.core.state.lock().clones.report(winner);
    }

    /// Take what is to be reported: copies of this node that have refused to start, and whoever has its former id.
    pub fn take_namesakes(&self) -> Vec<Namesake> {
        std::mem::take(&mut self.mesh.core.state.lock().clones.unreported)
    }

    /// The partition that this node may be in. A member that has crashed looks the same, until a user forgets it.
    pub fn partition(&self) -> Option<Partition> {
        *self.mesh.changes.partition.lock()
    }

    /// Why this node stays out of a mesh that it reaches. The first sentence lacks its subject.
    pub fn refusal_to_join(&self) -> Option<String> {
        self.mesh.core.refusal_to_join()
    }

    /// A host that has lately sent packets with another secret or cluster name. Anybody can send those.
    pub fn foreign_sender(&self) -> Option<IpAddr> {
        self.mesh.core.state.lock().dropped.foreign_sender()
    }

    /// For how long others have not reached the address that this node announces, and what to do. The first sentence lacks its subject.
    pub fn wrong_address(&self) -> Option<(Duration, String)> {
        obstacle::wrong_address(&self.mesh.core)
    }

    /// For how long a probation has kept this node apart, its own or a seed's, and what to do. The first sentence lacks its subject.
    pub fn probation(&self) -> Option<(Duration, String)> {
        crate::membership::moved::report(&self.mesh.core)
    }

    /// Whether a member's host says that its process is dead, as opposed to paused or unreachable.
    pub async fn is_process_dead(&self, node: NodeId) -> bool {
        let Some(peer) = self.mesh.view().member(node).map(|member| member.peer) else { return false };
        is_refused(&self.mesh.core, peer).await == Some(true)
    }

    /// Resolve when the node has to start again with another address than the `current` one. If a placeholder turns out to
    /// be right, let gossip begin instead.
    pub async fn better_address(&self, current: Choice) -> Choice {
        let next = address::better_address(&self.mesh.membership, current).await;
        Choice {
            first_request: self.mesh.changes.agenda.lock().requests.first_recent(Instant::now()),
            ..next
        }
    }

    /// Why this node is alone, if that is known.
    pub fn obstacle(&self) -> Option<Obstacle> {
        obstacle::current(&self.mesh.membership)
    }

    /// Whether changes of topics, channels or policies would be lost with this node's disk.
    pub fn has_unshared_changes(&self) -> bool {
        parting::has_unshared_changes(&self.mesh.membership)
    }

    /// Exchange catalogues with a node that stays. Return whether that has worked.
    pub async fn exchange_catalogues(&self) -> bool {
        parting::exchange(&self.mesh.changes).await
    }

    /// Have the broker follow the catalogue as it is now. Return false if late channels have yet to get their messages.
    pub async fn follow_catalogue(&self) -> bool {
        parting::follow(&self.mesh.changes).await
    }
}
