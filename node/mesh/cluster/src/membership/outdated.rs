//! Ends the connections to a node that gossip has [turned away](Outdated), and tells that node why.

use std::{io, sync::Arc, time::Duration};

use bruit_gossip::Outdated;
use bruit_wire::{peer::Purpose, replication::Frame};
use tokio::time::sleep;

use crate::{
    core::Core,
    transport::quic::{Incoming, STEP},
};

/// For how long the exchange that has brought the node's version may go on. Without its last leg, the node would not know enough
/// of this one to offer it copies, and so never get the [refusal](refuse).
const LAST_LEG: Duration = Duration::from_secs(1);

/// Log it, and end the streams that the node has opened before its version was known.
pub(crate) fn turn_away(core: &Arc<Core>, outdated: &Outdated) {
    tracing::warn!("{outdated}");
    let (shared, peer) = (Arc::clone(core), outdated.peer);
    core.env.background.spawn(Box::pin(async move {
        sleep(LAST_LEG).await;
        // It may have been upgraded meanwhile.
        let is_outdated = shared.outdated(peer.id).is_some();
        if let Some(pool) = shared.pool.as_ref().filter(|_| is_outdated) {
            pool.close(&peer);
        }
    }));
}

/// Serve none of its streams. A refusal of copies is the only one that carries a sentence into its log.
///
/// # Errors
/// The stream broke.
pub(crate) async fn refuse(core: &Core, outdated: &Outdated, incoming: Incoming) -> io::Result<()> {
    let Incoming { purpose, mut stream, .. } = incoming;
    match purpose {
        // Without a pass, it offers its copies over QUIC.
        Purpose::Trunk => stream.send(&[]).await?,
        Purpose::Copy => {
            let mut refusal = Vec::new();
            Frame::Refuse(outdated.to_string()).put(&mut refusal);
            core.pacing.within(STEP, stream.send.write_all(&refusal)).await??;
        }
        _ => return Ok(()),
    }
    stream.finish().await;
    Ok(())
}
