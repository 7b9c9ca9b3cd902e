//! Which members count as missing, and the roll call by which a majority [outlives](crate::membership::outlived) them.

use std::{sync::Arc, time::Duration};

use bruit_gossip::{MemberState, NodeId, View};
use tokio::time::sleep;

use super::{Membership, recall, roll_call};
use crate::transport::pacing::Delay;

/// Least pause between two roll calls.
const INTERVAL: Duration = Duration::from_secs(2);

/// The members that are down, and may be running out of reach.
pub(crate) fn missing(membership: &Membership, view: &View) -> Vec<NodeId> {
    let down = view.members().iter().filter(|it| it.state == MemberState::Down).map(|it| it.peer.id);
    // Sidecars come and go without a word. Those of one day would outnumber any mesh.
    down.filter(|id| view.storage(*id).is_none_or(|disk| disk.holds_copies))
        .filter(|id| !membership.outlived.lock().contains(*id))
        .filter(|id| !membership.core.was_written_off(*id))
        .collect()
}

/// Find out whether missing members are outlived. That takes a datagram to most peers, so it waits until they are many.
pub(crate) async fn outlive(membership: Arc<Membership>) {
    let core = &membership.core;
    // Until then, some that are away are not shown.
    sleep(recall::PATIENCE + INTERVAL).await;
    loop {
        let view = core.view();
        let others = view.members().iter().filter(|it| it.is_live() && it.peer.id != view.me());
        let (peers, missing) = (Vec::from_iter(others.map(|it| it.peer.id)), missing(&membership, &view));
        let live = 1 + peers.len();
        if !membership.has_left() && (live.div_ceil(4)..live).contains(&missing.len()) {
            let is_enough = |present| membership.outlived.lock().count(present, live, &missing);
            roll_call::call(core, &[&peers[..], &[core.id()]].concat(), is_enough).await;
        }
        core.pacing.wait(Delay::of(core.env.until_tick(INTERVAL))).await;
    }
}
