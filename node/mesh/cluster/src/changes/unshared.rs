//! Changes that users have made at this node while it reached no other one.
//!
//! Their answers have said that the other nodes will follow. If this node retired first, a new channel would go with its disk,
//! and never get what the others have accepted for it. So a drain waits until another node has this node's catalogue.

use std::sync::Arc;

use bruit_gossip::Peer;

use crate::membership::{Membership, ask, exchange};

/// See [`MeshHandle::hand_over_changes`](crate::MeshHandle::hand_over_changes).
pub(crate) async fn hand_over(membership: &Arc<Membership>) -> bool {
    let core = &membership.core;
    if !membership.exchanged.lock().has_unshared_changes() {
        return true;
    }

    let view = core.view();
    let others =
        view.members().iter().filter(|it| it.peer.id != core.id() && !core.was_written_off(it.peer.id));
    let (live, away): (Vec<_>, Vec<_>) = others.partition(|member| member.is_live());
    let Some(heir) = live.into_iter().min_by_key(|member| member.state) else {
        // The last node of a mesh has nobody to tell.
        return away.is_empty() && !seeks_mesh(membership);
    };

    // A drain asks again and again.
    let sharing = core.env.background.run(share(Arc::clone(membership), heir.peer));
    let _ = core.patience(heir.peer.id, ask::NORMAL).wait_for(sharing).await;
    !membership.exchanged.lock().has_unshared_changes()
}

/// Whether there may be members that the view does not show yet. A new node stops waiting for a seed that never answers,
/// and one that has seen its mesh retire expects no answer.
fn seeks_mesh(membership: &Membership) -> bool {
    let core = &membership.core;
    let is_new = membership.joining.lock().lateness.new_since(core.now()).is_some()
        && !core.state.lock().mesh.remembers_departures();
    let misses_member = membership.previous_life.members.iter().any(|id| !core.was_written_off(*id));
    !membership.has_settled() && (is_new || misses_member)
}

async fn share(membership: Arc<Membership>, heir: Peer) {
    if let Err(error) = exchange::lead(&membership, &heir).await {
        tracing::debug!(
            "cannot hand the catalogue over to {}: {error}",
            membership.core.hosts.label(heir.id)
        );
    }
}
