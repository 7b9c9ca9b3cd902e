//! What a step knows of the mesh.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bruit_gossip::{About, MemberState, NodeId, Peer, Storage, View};

use crate::Time;

/// The mesh and this node at one moment.
#[derive(Debug, Clone, Default)]
pub struct Facts {
    pub me: NodeId,
    pub now: Time,
    /// All members, this node too.
    pub nodes: BTreeMap<NodeId, Node>,
    /// By owner: the other live nodes that say that they have its copies and hear nothing of it.
    pub announced: BTreeMap<NodeId, BTreeSet<NodeId>>,
    /// Whether this node has got the mesh's names since it started, or has nobody to join.
    pub has_settled: bool,
    /// Whether it is to join a mesh, and has never met a member.
    pub is_new: bool,
    /// The nodes that kept copies before its start, and are not among the members yet.
    pub unheard_of: Vec<NodeId>,
    /// Whether one of those had not said goodbye.
    pub misses_member: bool,
    /// Those that kept none then.
    pub kept_no_copies: Arc<BTreeSet<NodeId>>,
    /// Whether it has left the mesh.
    pub has_left: bool,
    /// Whether its disk has stopped working.
    pub has_failed: bool,
    /// How many more replicas than usual the policies want of some topic.
    pub extra_copies: usize,
    /// While this node stops: the owners whose copies the next home of a topic needs, even if all their messages are finished.
    pub homes: BTreeSet<NodeId>,
}

/// A member of the mesh.
#[derive(Debug, Clone)]
pub struct Node {
    pub peer: Peer,
    pub state: MemberState,
    pub about: Option<Arc<About>>,
    /// `None` until its status has arrived.
    pub storage: Option<Storage>,
}

impl Facts {
    pub fn alone(me: NodeId) -> Self {
        Self {
            me,
            now: Time::ZERO,
            nodes: BTreeMap::new(),
            announced: BTreeMap::new(),
            has_settled: false,
            is_new: false,
            unheard_of: Vec::new(),
            misses_member: false,
            kept_no_copies: Arc::default(),
            has_left: false,
            has_failed: false,
            extra_copies: 0,
            homes: BTreeSet::new(),
        }
    }

    /// As much as a view tells.
    pub fn of(view: &View) -> Self {
        let mut facts = Self::alone(view.me());
        for member in view.members() {
            let id = member.peer.id;
            let node = Node {
                peer: member.peer,
                state: member.state,
                about: member.about.clone(),
                storage: view.storage(id),
            };
            facts.nodes.insert(id, node);
        }
        for (owner, node) in view.all_orphaned_replicas().filter(|(_, node)| *node != view.me()) {
            facts.announced.entry(owner).or_default().insert(node);
        }
        facts
    }

    /// Whether this node is being drained.
    pub(crate) fn is_draining(&self) -> bool {
        self.nodes.get(&self.me).is_some_and(Node::is_draining)
    }

    /// Whether a member says that its disk is full.
    pub(crate) fn is_full(&self, id: NodeId) -> bool {
        self.nodes.get(&id).and_then(|node| node.storage).is_some_and(|disk| disk.is_full)
    }

    /// A member that is live, and whose disk works.
    pub(crate) fn working(&self, id: NodeId) -> Option<&Node> {
        self.nodes.get(&id).filter(|node| node.is_live() && !node.storage.is_some_and(|disk| disk.has_failed))
    }

    /// The other nodes that say that they have an owner's copies and hear nothing of it.
    pub(crate) fn announcers(&self, owner: NodeId) -> impl Iterator<Item = NodeId> {
        self.announced.get(&owner).into_iter().flatten().copied()
    }

    /// The other nodes that take copies, as far as they say.
    pub(crate) fn keepers(&self) -> impl Iterator<Item = &Node> {
        self.nodes.values().filter(|node| {
            let has_messages =
                node.about.as_ref().is_some_and(|about| about.tcp_port != 0 && !about.draining);
            let holds_copies = node.storage.is_none_or(|disk| disk.holds_copies && !disk.has_failed);
            node.peer.id != self.me && node.is_live() && has_messages && holds_copies
        })
    }
}

impl Node {
    pub(crate) const fn is_live(&self) -> bool {
        matches!(self.state, MemberState::Alive | MemberState::Suspect)
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.about.as_ref().is_some_and(|about| about.draining)
    }

    /// Empty if it has no label.
    pub(crate) fn region(&self) -> &str {
        self.about.as_deref().map_or("", |about| &about.topology_region)
    }
}
