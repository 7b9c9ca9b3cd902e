//! Whether this node knows that it is alone. Only then does it acknowledge on one disk under `--when-alone wait`.
//!
//! A node that is cut off hears the same as one whose peers have died, so silence proves nothing. Nor does a goodbye from
//! before this node's start: its author may have started again, and have been told the same by this node.
//!
//! So of two nodes that have once met and now cannot reach each other, one at most acknowledges alone.

use std::collections::BTreeMap;

use bruit_gossip::{MemberState, NodeId};

use crate::{Control, facts::Node};

/// The members that were live at some time since this node started, each with the latest generation that was.
pub(crate) type Met = BTreeMap<NodeId, u64>;

impl Control {
    pub(crate) fn note_met(&mut self) {
        let nodes = &self.facts.nodes;
        self.met.retain(|id, _| nodes.contains_key(id));
        self.met.extend(nodes.values().filter(|it| it.is_live()).map(|it| (it.peer.id, it.peer.generation)));
    }

    /// How many replicas must have a message before its `OK`, however long that takes.
    pub fn replicas_needed(&self) -> usize {
        let Self { wishes, facts, .. } = self;
        // A node that was told to leave serves its clients alone.
        if !wishes.waits_alone || facts.has_left {
            return 0;
        }
        if facts.is_new {
            return wishes.others_synced;
        }
        self.possible_replicas().take(wishes.others_synced).count()
    }

    /// The other nodes that may keep this one's copies, and may be running.
    pub fn possible_replicas(&self) -> impl Iterator<Item = NodeId> {
        let others = self.facts.nodes.values().filter(|node| node.peer.id != self.facts.me);
        let members = others.filter(|node| self.may_keep_copies(node) && !self.has_stopped(node));
        members.map(|node| node.peer.id).chain(self.facts.unheard_of.iter().copied())
    }

    /// Whether a node has said that it has no room for this one's copies.
    pub fn is_out_of_room(&self, node: NodeId) -> bool {
        self.facts.is_full(node) || self.streams.values().any(|it| it.peer.id == node && it.is_out_of_room)
    }

    /// What is not known of a node counts as yes. A full or failed disk may recover.
    pub(crate) fn may_keep_copies(&self, node: &Node) -> bool {
        let holds_copies = match node.storage {
            Some(disk) => disk.holds_copies,
            None => node.is_live() || !self.facts.kept_no_copies.contains(&node.peer.id),
        };
        let takes_them = node
            .about
            .as_ref()
            .is_none_or(|about| about.tcp_port != 0 && !about.draining && self.may_copy(self.facts.me, node));
        holds_copies && takes_them
    }

    /// A goodbye is a datagram, and may get lost. It is as good if the node has announced its stop, and has gone since.
    fn has_stopped(&self, node: &Node) -> bool {
        let has_said_so = node.state == MemberState::Left || (!node.is_live() && self.is_known_to_stop(node));
        has_said_so && self.met.get(&node.peer.id) == Some(&node.peer.generation)
    }
}
