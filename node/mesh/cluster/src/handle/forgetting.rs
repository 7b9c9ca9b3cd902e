//! When hosts that are gone cease to be members, and what they are known to have left.

use std::{collections::BTreeMap, time::Duration};

use bruit_gossip::{Input, Leaver, LeftBehind, NodeId, Peer, Unlisted};
use bruit_wire::TopicName;

use crate::{
    changes::{barrier::commands, tombstone},
    handle::parts::Departures,
};

impl Departures<'_> {
    /// Announce how long the others are to wait for this node once it is gone.
    pub fn set_forget_after(&self, time: Duration) {
        self.mesh.core.with_mesh(|mesh, now| mesh.set_forget_after(now, time));
    }

    /// The members that have been away for that long, unless this node is on the smaller side of a partition.
    pub fn overdue(&self) -> Vec<NodeId> {
        let now = self.mesh.core.now();
        self.mesh.core.state.lock().mesh.overdue(now)
    }

    /// Whether the mesh has written a node off by itself, and no user has.
    pub fn was_unlisted(&self, node: NodeId) -> bool {
        self.mesh.core.state.lock().mesh.was_unlisted(node)
    }

    /// For how long this node has known so many others that it forgets some before their time.
    pub fn full_for(&self) -> Option<Duration> {
        let now = self.mesh.core.now();
        self.mesh.core.state.lock().mesh.full_for(now)
    }

    /// Say that all copies of these absent owners are finished, as far as that is news. Nobody waits for it.
    pub fn announce_copies_finished(&self, mut owners: Vec<Peer>) {
        owners.retain(|owner| !self.mesh.notes().are_copies_finished(owner));
        if !owners.is_empty() {
            self.mesh.core.with_mesh(|mesh, now| mesh.note_copies_finished(now, &owners));
        }
    }

    /// Say that this node stops without unfinished messages.
    pub fn note_left_nothing(&self) {
        self.mesh.core.with_mesh(|mesh, now| mesh.note_left_nothing(now));
    }

    /// Whether this life of a node has said that.
    pub fn has_left_nothing(&self, peer: &Peer) -> bool {
        self.mesh.core.state.lock().mesh.has_left_nothing(peer)
    }

    /// Say what this node leaves behind of each owner as it stops. If some node stays, wait until the live ones know.
    pub async fn note_left_behind(&self, all: BTreeMap<NodeId, LeftBehind>) {
        let view = self.mesh.view();
        let is_heard = view
            .members()
            .iter()
            .any(|it| it.is_live() && it.peer.id != view.me() && !view.is_stopping(it.peer.id));
        if let Some(news) =
            self.mesh.core.with_mesh(|mesh, now| mesh.note_left_behind(now, all)).filter(|_| is_heard)
        {
            commands::spread(&self.mesh.changes, news).await;
        }
    }

    /// What nodes have left behind, and nobody has accounted for.
    pub fn left_behind(&self) -> BTreeMap<Leaver, LeftBehind> {
        self.mesh.core.state.lock().mesh.left_behind()
    }

    /// Say that it is found, back or reported lost.
    pub fn settle_left_behind(&self, leaver: Leaver) {
        self.mesh.core.with_mesh(|mesh, now| mesh.settle_left_behind(now, leaver));
    }

    /// Whether this life of a node has said that it has handed over its messages.
    pub fn has_retired(&self, peer: &Peer) -> bool {
        self.mesh.core.state.lock().mesh.has_retired(peer)
    }

    /// Whether a node that is no member has retired, or was forgotten at a user's request.
    pub fn was_written_off(&self, node: NodeId) -> bool {
        self.mesh.core.was_written_off(node)
    }

    /// Whether any node has retired, or was forgotten at a user's request, within the last week.
    pub fn remembers_departures(&self) -> bool {
        self.mesh.core.state.lock().mesh.remembers_departures()
    }

    /// Hide a producer of a topic from lookups for a while. Return once the producer knows too, or cannot be told
    /// within a few seconds.
    pub async fn tombstone(&self, topic: TopicName, node: NodeId) {
        self.mesh.core.input(Input::Tombstone { topic: topic.clone(), node });
        self.mesh.changes.show();
        if node != self.mesh.core.id() {
            tombstone::tell(&self.mesh.core, node, &topic).await;
        }
    }

    /// Have every node forget a node that is down.
    pub fn forget(&self, node: NodeId) {
        self.mesh.core.input(Input::Forget(node));
    }

    /// The same for a node that may only be cut off. Messages are still kept for the channels and routes that it creates.
    pub fn unlist(&self, node: NodeId, host: &str) {
        self.mesh.core.with_mesh(|mesh, now| mesh.unlist(now, node, host));
    }

    /// The nodes for which they are.
    pub fn unlisted(&self) -> Vec<Unlisted> {
        self.mesh.core.unlisted()
    }

    /// Have every node stop keeping messages for one of those.
    pub fn give_up(&self, node: NodeId) {
        self.mesh.core.with_mesh(|mesh, now| mesh.give_up(now, node));
    }
}
