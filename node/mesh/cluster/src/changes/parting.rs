//! The last exchange of catalogues before a node goes.
//!
//! Users may have made changes here while this node reached no other one. Their answers have said that the other nodes will
//! follow, and a new channel that went with this disk would never get what the others have accepted for it.
//!
//! In turn, the others may have channels and routes that are owed this node's messages, and of which it has yet to hear.

use std::sync::Arc;

use bruit_gossip::{Peer, View};
use tokio::time::timeout;

use super::Changes;
use crate::{
    membership::{Membership, ask, exchange},
    transport::quic::STEP,
};

/// See [`Members::has_unshared_changes`](crate::Members::has_unshared_changes).
pub(crate) fn has_unshared_changes(membership: &Membership) -> bool {
    let core = &membership.core;
    let view = core.view();
    let mut others = view.members().iter().map(|it| it.peer.id).filter(|id| *id != core.id());
    // The last node of a mesh has nobody to tell.
    let has_mesh = others.any(|id| !core.was_written_off(id)) || seeks_mesh(membership);
    has_mesh && membership.exchanged.lock().has_unshared_changes()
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

/// See [`Members::exchange_catalogues`](crate::Members::exchange_catalogues).
pub(crate) async fn exchange(changes: &Changes) -> bool {
    let core = &changes.core;
    let Some(peer) = partner(&changes.membership, &core.view()) else { return false };
    let exchanging = core.env.background.run(lead(Arc::clone(&changes.membership), peer));
    // The caller asks again and again.
    matches!(core.patience(peer.id, ask::NORMAL).wait_for(exchanging).await, Ok(Ok(true)))
}

/// See [`Members::follow_catalogue`](crate::Members::follow_catalogue).
pub(crate) async fn follow(changes: &Changes) -> bool {
    changes.follow_news().await;
    timeout(STEP, changes.follow_policies()).await.is_ok() && changes.has_caught_up()
}

/// A live member that does not stop. Those that are suspected, or have missed their last question, come last.
fn partner(membership: &Membership, view: &View) -> Option<Peer> {
    let core = &membership.core;
    let staying = view.members().iter().filter(|it| {
        let id = it.peer.id;
        it.is_live()
            && id != core.id()
            && !view.is_stopping(id)
            && !core.state.lock().mesh.stays_written_off(id)
    });
    staying.min_by_key(|it| (it.state, membership.silent.lock().contains(&it.peer.id))).map(|it| it.peer)
}

async fn lead(membership: Arc<Membership>, peer: Peer) -> bool {
    let outcome = exchange::lead(&membership, &peer).await;
    if let Err(error) = &outcome {
        tracing::debug!("cannot exchange catalogues with {}: {error}", membership.core.hosts.label(peer.id));
    }
    outcome.is_ok()
}
