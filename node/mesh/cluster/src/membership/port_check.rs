//! Asks a member's host whether its process is gone, which is quicker than waiting for it to be silent.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use bruit_gossip::{Input, Peer};
use tokio::time::timeout;

use crate::core::Core;

/// How long to wait for a peer's host to refuse a connection.
const CHECK: Duration = Duration::from_millis(500);

/// Check with the peer's host whether a process still listens for clients there.
pub(crate) fn begin(core: &Arc<Core>, peer: Peer) {
    let core = Arc::clone(core);
    let spawn = Arc::clone(&core.env.background);
    spawn.spawn(Box::pin(async move {
        if let Some(gone) = is_refused(&core, peer).await {
            core.input(Input::Checked { peer, gone });
        }
    }));
}

/// Whether the peer's host refuses connections to its port for clients. `None` if that would prove nothing, because the
/// peer does not serve clients at its gossip address.
pub(crate) async fn is_refused(core: &Core, peer: Peer) -> Option<bool> {
    let about = core.view().member(peer.id)?.about.clone().filter(|about| about.tcp_at_gossip)?;
    // A failover may wait for this, so it gets no more time than the refusal needs.
    let limit = CHECK.max(2 * core.distance(peer.id));
    let answer =
        timeout(limit, core.env.net.connect(SocketAddr::new(peer.gossip.ip(), about.tcp_port))).await;
    Some(matches!(answer, Ok(Err(error)) if error.kind() == std::io::ErrorKind::ConnectionRefused))
}
