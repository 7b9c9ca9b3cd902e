//! The adapter for releases before 0.3.0, whose creations and removals have a time and no positions.
//!
//! While a member runs one, all removals are of that kind. They compare one node's clock with the stamps of another's messages,
//! and may be carried out more than once. `node/manual/upgrading.md` tells users what that means.

use bruit_gossip::Capability;

use crate::core::Core;

/// See [`MeshHandle::has_older_members`](crate::MeshHandle::has_older_members).
pub(crate) fn has_members(core: &Core) -> bool {
    let view = core.view();
    view.members().iter().any(|it| it.about.is_some() && !view.can(it.peer.id, Capability::Positions))
}
