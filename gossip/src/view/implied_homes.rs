//! What a node has to know to give topics a home for their `order` or `dedupe`.

use bruit_wire::Capability;

use super::View;
use crate::{Name, NodeId};

impl View {
    /// Whether a member has said that it gives no implied homes. One that is [turned away](crate::Outdated) does not count: it
    /// cannot come back as it is.
    #[must_use]
    pub fn predates_implied_homes(&self, node: NodeId) -> bool {
        let is_outdated =
            || self.member(node).and_then(|it| it.about.as_ref()).is_some_and(|it| it.is_outdated());
        self.lacks(node, Capability::ImpliedHomes) && !is_outdated()
    }

    /// Return the names that have come, gone, or been made or deleted between this view and another. Some may come twice.
    pub fn names_differing<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a Name> {
        self.names.differing(&other.names).chain(other.names.differing(&self.names))
    }
}
