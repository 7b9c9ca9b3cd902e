//! What the rest of the node uses of the [policies of the mesh](crate::changes::policies).

use std::sync::Arc;

use bruit_broker::Broker;
use bruit_gossip::View;
use bruit_policy::Policy;

use crate::{
    changes::{late_drops, policies},
    handle::MeshHandle,
};

pub use crate::changes::policies::{Setting, Unset, followed, in_group, value_of};
pub use crate::changes::policies::{of, uncovered, warn_of_patterns};

/// Have the broker follow the policies as they are now: those of the mesh, and those `configured` for this node. Return the
/// view that shows them.
pub fn apply(mesh: &MeshHandle, broker: &Broker, configured: &[Policy]) -> Arc<View> {
    policies::apply(&mesh.membership, broker, configured)
}

/// Follow the policies, from those of the view `followed` on.
pub async fn follow(mesh: MeshHandle, broker: Arc<Broker>, configured: Vec<Policy>, followed: Arc<View>) {
    let views = policies::follow_views(&mesh.changes, &broker, &configured, followed);
    tokio::join!(biased; views, late_drops::run(&mesh.changes, &configured));
}
