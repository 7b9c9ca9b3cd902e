//! What a node knows of a mesh that it has not met since it started. Its view does not show that yet.

use std::{collections::BTreeSet, sync::Arc};

use bruit_gossip::{MemberState, NodeId, REMEMBERED, View};

use super::{Membership, recall::Known};

/// The nodes that may be running, although the view lacks them or says nothing of their disks.
#[derive(Debug, Default)]
pub struct Unmet {
    /// Whether this node is to join a mesh, and has never met a member.
    pub is_new: bool,
    /// The members from before the start that kept copies, and that the view lacks.
    pub unheard_of: Vec<NodeId>,
    /// Whether one of those had not said goodbye.
    pub misses_member: bool,
    /// The members from before the start that kept none.
    pub kept_no_copies: Arc<BTreeSet<NodeId>>,
}

/// The view is taken last, so it shows whoever has just ceased to be unmet.
pub(crate) fn with_view(membership: &Membership) -> (Arc<View>, Unmet) {
    let (core, earlier) = (&membership.core, &membership.previous_life);
    let is_new = is_new(membership);
    let mut known = membership.to_recall.lock().clone();
    known.extend(long_unseen(membership));
    let view = core.view();

    // A node that has taken its address has replaced it.
    let is_shown = |it: &Known| {
        view.members().iter().any(|m| m.peer.id == it.peer.id || m.peer.gossip == it.peer.gossip)
    };
    known.retain(|it| {
        core.pool.is_some()
            && it.keeps_copies
            && !is_shown(it)
            && !core.state.lock().mesh.is_gone_for_good(&it.peer)
    });
    let unheard_of = BTreeSet::from_iter(known.iter().map(|it| it.peer.id)).into_iter().collect();
    let misses_member = known.iter().any(|it| it.state != MemberState::Left);
    (view, Unmet { is_new, unheard_of, misses_member, kept_no_copies: Arc::clone(&earlier.kept_no_copies) })
}

/// See [`Unmet::is_new`].
pub(crate) fn is_new(membership: &Membership) -> bool {
    membership.previous_life.has_had_no_peer && membership.joining.lock().is_seeking()
}

/// The members that were live when this node stopped, too long ago to recall them. They may well be running, so they count until
/// the node has reached its mesh, or has looked for as long as any member is awaited.
pub(crate) fn long_unseen(membership: &Membership) -> Vec<Known> {
    let now = membership.core.now();
    if membership.has_settled() || now.elapsed >= REMEMBERED {
        return Vec::new();
    }
    membership.previous_life.live.iter().copied().filter(|it| it.absence(now).is_none()).collect()
}
