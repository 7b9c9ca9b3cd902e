//! Gossip exchanges: two nodes merge what they know in three legs on one stream, each leg one blob.

use std::{io, sync::Arc};

use bruit_gossip::{LEG_MAX, NodeId, Peer};
use bruit_wire::peer::Purpose;

use crate::{
    core::Core,
    transport::{pacing::Work, quic::PeerStream},
};

/// An exchange leaves out the notes beyond a quarter of a leg. One of fewer bytes than this has brought them all.
pub(crate) const WHOLE_BELOW: u64 = LEG_MAX as u64 / 5;

/// Begin an exchange with a peer, in the background.
pub(crate) fn begin(core: &Arc<Core>, peer: Peer) {
    let core = Arc::clone(core);
    let spawn = Arc::clone(&core.env.background);
    spawn.spawn(Box::pin(async move {
        let outcome = lead(&core, &peer).await;
        if let Err(error) = &outcome {
            tracing::debug!("no exchange with {} at {}: {error}", peer.id, peer.mesh());
            if error.kind() == io::ErrorKind::PermissionDenied {
                core.state.lock().dropped.note_certificates(&peer, error);
            }
        }
        core.with_mesh(|mesh, now| mesh.exchange_over(now, &peer, outcome.ok()));
    }));
}

/// Run an exchange that this node begins. Return the bytes sent in both directions.
pub(crate) async fn lead(core: &Core, peer: &Peer) -> io::Result<u64> {
    let turn = core.pacing.turn(Work::Exchange, peer).await;
    let mut stream = core.pool()?.open(peer, Purpose::Exchange).await?;
    let changes = core.agenda.lock().changes_to_share();
    let first = core.with_mesh(|mesh, now| mesh.exchange_open(now, peer));
    stream.send(&first).await?;
    let second = stream.recv(LEG_MAX).await?;
    let third = core.with_mesh(|mesh, now| mesh.exchange_close(now, peer.id, &second));
    let third = third.map_err(io::Error::other)?;
    note_catalogue(core, peer.id, &second);
    stream.send(&third).await?;
    stream.finish().await;
    note_sent(core, changes, &third);
    turn.succeed();
    Ok((first.len() + second.len() + third.len()) as u64)
}

/// Answer an exchange that a peer began.
///
/// # Errors
/// The stream broke, or the peer sent something invalid. What was merged before stays.
pub(crate) async fn follow(core: &Core, from: NodeId, mut stream: PeerStream) -> io::Result<()> {
    let first = stream.recv(LEG_MAX).await?;
    let changes = core.agenda.lock().changes_to_share();
    let second = core.with_mesh(|mesh, now| mesh.exchange_answer(now, from, &first));
    let second = second.map_err(io::Error::other)?;
    stream.send(&second).await?;
    let third = stream.recv(LEG_MAX).await?;
    core.with_mesh(|mesh, now| mesh.exchange_end(now, from, &third)).map_err(io::Error::other)?;
    note_catalogue(core, from, &third);
    note_sent(core, changes, &second);
    Ok(())
}

/// Note that a `leg` has brought what this node lacked of a peer's catalogue.
fn note_catalogue(core: &Core, peer: NodeId, leg: &[u8]) {
    if (leg.len() as u64) < WHOLE_BELOW {
        core.agenda.lock().exchanged_with.insert(peer);
    }
}

/// Note that a `leg` has brought a peer what it lacked, and so the `changes` that [only this node had](crate::changes::unshared).
fn note_sent(core: &Core, changes: u64, leg: &[u8]) {
    if (leg.len() as u64) < WHOLE_BELOW {
        core.agenda.lock().note_shared(changes);
    }
}
