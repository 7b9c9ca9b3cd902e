//! When hosts that are gone cease to be members, and what they are known to have left.

use std::{collections::BTreeMap, time::Duration};

use bruit_gossip::{Leaver, LeftBehind, NodeId, Peer};

use super::MeshHandle;
use crate::changes::barrier::commands;

impl MeshHandle {
    /// Announce how long the others are to wait for this node once it is gone.
    pub fn set_forget_after(&self, time: Duration) {
        self.core.with_mesh(|mesh, now| mesh.set_forget_after(now, time));
    }

    /// The members that have been away for that long, unless this node is on the smaller side of a partition.
    pub fn overdue(&self) -> Vec<NodeId> {
        let now = self.core.now();
        self.core.state.lock().mesh.overdue(now)
    }

    /// Whether the mesh has written a node off by itself, and no user has.
    pub fn was_unlisted(&self, node: NodeId) -> bool {
        self.core.state.lock().mesh.was_unlisted(node)
    }

    /// For how long this node has known so many others that it forgets some before their time.
    pub fn full_for(&self) -> Option<Duration> {
        let now = self.core.now();
        self.core.state.lock().mesh.full_for(now)
    }

    /// Say that all copies of these absent owners are finished, as far as that is news. Nobody waits for it.
    pub fn announce_copies_finished(&self, mut owners: Vec<Peer>) {
        owners.retain(|owner| !self.are_copies_finished(owner));
        if !owners.is_empty() {
            self.core.with_mesh(|mesh, now| mesh.note_copies_finished(now, &owners));
        }
    }

    /// Say that this node stops without unfinished messages.
    pub fn note_left_nothing(&self) {
        self.core.with_mesh(|mesh, now| mesh.note_left_nothing(now));
    }

    /// Whether this life of a node has said that.
    pub fn has_left_nothing(&self, peer: &Peer) -> bool {
        self.core.state.lock().mesh.has_left_nothing(peer)
    }

    /// Say what this node leaves behind of each owner as it stops. If some node stays, wait until the live ones know.
    pub async fn note_left_behind(&self, all: BTreeMap<NodeId, LeftBehind>) {
        let view = self.view();
        let is_heard = view
            .members()
            .iter()
            .any(|it| it.is_live() && it.peer.id != view.me() && !view.is_stopping(it.peer.id));
        if let Some(news) =
            self.core.with_mesh(|mesh, now| mesh.note_left_behind(now, all)).filter(|_| is_heard)
        {
            commands::spread(&self.changes, news).await;
        }
    }

    /// What nodes have left behind, and nobody has accounted for.
    pub fn left_behind(&self) -> BTreeMap<Leaver, LeftBehind> {
        self.core.state.lock().mesh.left_behind()
    }

    /// Say that it is found, back or reported lost.
    pub fn settle_left_behind(&self, leaver: Leaver) {
        self.core.with_mesh(|mesh, now| mesh.settle_left_behind(now, leaver));
    }
}
