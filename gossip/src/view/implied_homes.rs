//! What a node has to know to give topics a home for their `order` or `dedupe`.

use bruit_wire::TopicName;

use super::View;
use crate::{Capability, NodeId};

impl View {
    /// Whether a member's release has no implied homes. What is assumed of a member before its note arrives does not count.
    #[must_use]
    pub fn predates_implied_homes(&self, node: NodeId) -> bool {
        let has_said = self.storages.contains_key(&node);
        self.lacks(node, if has_said { Capability::ImpliedHomes } else { Capability::Homes })
    }

    /// Return the topics whose channels may differ between this view and another. Some may come twice.
    pub fn topics_differing<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a TopicName> {
        self.names.unshared(&other.names).chain(other.names.unshared(&self.names)).map(|name| &name.topic)
    }
}
