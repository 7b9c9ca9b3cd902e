//! Keeps copies within this node's region on request, and says which ones are outside.

use std::collections::BTreeSet;

use bruit_gossip::NodeId;

use crate::{Control, facts::Node};

impl Control {
    /// Send no messages to a replica in another region, whoever owns them. One that has some already is still heard, and released.
    pub const fn confine_to_region(&mut self, is_confined: bool) {
        self.is_confined = is_confined;
    }

    pub const fn is_confined(&self) -> bool {
        self.is_confined
    }

    /// The replicas that this node has outside its region, if that has a name.
    pub fn replicas_outside_region(&self) -> BTreeSet<NodeId> {
        let replicas = self.streams.values().filter(|it| it.is_described()).map(|it| it.peer.id);
        let own = self.region_of(self.facts.me);
        replicas.filter(|node| !own.is_empty() && self.region_of(*node) != own).collect()
    }

    /// Whether `server` would send copies to a node. The nodes of a region are taken to agree on that.
    pub(crate) fn may_copy(&self, server: NodeId, to: &Node) -> bool {
        let own = || self.region_of(self.facts.me);
        !self.is_confined || self.region_of(server) != own() || to.region() == own()
    }

    /// The other nodes that take copies, and may get them from `server`.
    pub(crate) fn keepers_for(&self, server: NodeId) -> impl Iterator<Item = &Node> {
        self.facts.keepers().filter(move |node| self.may_copy(server, node))
    }

    fn region_of(&self, node: NodeId) -> &str {
        self.facts.nodes.get(&node).map_or("", Node::region)
    }
}
