//! Gossip exchanges: two nodes merge what they know in three legs on one stream, each leg one blob.

use std::{collections::BTreeSet, io, sync::Arc};

use bruit_gossip::{LEG_MAX, NodeId, Peer};
use bruit_wire::peer::Purpose;

use super::Membership;
use crate::{
    core::Core,
    transport::{pacing::Work, quic::PeerStream},
};

/// An exchange leaves out the notes beyond a quarter of a leg. One of fewer bytes than this has brought them all.
pub(crate) const WHOLE_BELOW: u64 = LEG_MAX as u64 / 5;

/// What exchanges have brought this node, and taken to others.
#[derive(Default)]
pub(crate) struct Exchanged {
    /// Whose whole catalogue has come since the last review of contact.
    pub(crate) catalogues: BTreeSet<NodeId>,
    /// How many changes no other node has followed, and how many of those an exchange has brought to one since.
    unshared_changes: u64,
    shared_changes: u64,
}

impl Exchanged {
    pub(crate) const fn note_unshared_change(&mut self) {
        self.unshared_changes += 1;
    }

    pub(crate) const fn has_unshared_changes(&self) -> bool {
        self.shared_changes < self.unshared_changes
    }

    /// What an exchange that begins now will have [shared](Self::note_shared) at its end.
    pub(crate) const fn changes_to_share(&self) -> u64 {
        self.unshared_changes
    }

    pub(crate) fn note_shared(&mut self, changes: u64) {
        self.shared_changes = self.shared_changes.max(changes);
    }
}

/// Begin an exchange with a peer, in the background.
pub(crate) fn begin(membership: &Arc<Membership>, peer: Peer) {
    let membership = Arc::clone(membership);
    let spawn = Arc::clone(&membership.core.env.background);
    spawn.spawn(Box::pin(async move {
        let outcome = lead(&membership, &peer).await;
        if let Err(error) = &outcome {
            log_failure(&membership.core, &peer, error);
        }
        membership.core.with_mesh(|mesh, now| mesh.exchange_over(now, &peer, outcome.ok()));
    }));
}

fn log_failure(core: &Core, peer: &Peer, error: &io::Error) {
    let name = core.hosts.label(peer.id);
    tracing::debug!("no exchange with {name} at {}: {error}", peer.mesh());

    let mut state = core.state.lock();
    match (error.kind(), state.mesh.other_source(peer)) {
        (io::ErrorKind::PermissionDenied, _) => state.dropped.note_certificates(&name, peer.mesh(), error),
        (_, Some(from)) => state.dropped.note_translated(&name, peer.mesh(), from.ip()),
        (_, None) => {}
    }
}

/// Run an exchange that this node begins. Return the bytes sent in both directions.
pub(crate) async fn lead(membership: &Membership, peer: &Peer) -> io::Result<u64> {
    let core = &membership.core;
    let turn = core.pacing.turn(Work::Exchange, peer).await;
    let mut stream = core.pool()?.open(peer, Purpose::Exchange).await?;
    let changes = membership.exchanged.lock().changes_to_share();
    let first = core.with_mesh(|mesh, now| mesh.exchange_open(now, peer));
    stream.send(&first).await?;
    let second = stream.recv(LEG_MAX).await?;
    let third = core.with_mesh(|mesh, now| mesh.exchange_close(now, peer.id, &second));
    let third = third.map_err(io::Error::other)?;
    note_catalogue(membership, peer.id, &second);
    stream.send(&third).await?;
    stream.finish().await;
    note_sent(membership, peer.id, changes, &third);
    turn.succeed();
    Ok((first.len() + second.len() + third.len()) as u64)
}

/// Answer an exchange that a peer began.
///
/// # Errors
/// The stream broke, or the peer sent something invalid. What was merged before stays.
pub(crate) async fn follow(membership: &Membership, from: NodeId, mut stream: PeerStream) -> io::Result<()> {
    let first = stream.recv(LEG_MAX).await?;
    let changes = membership.exchanged.lock().changes_to_share();
    let second = membership.core.with_mesh(|mesh, now| mesh.exchange_answer(now, from, &first));
    let second = second.map_err(io::Error::other)?;
    stream.send(&second).await?;
    let third = stream.recv(LEG_MAX).await?;
    membership.core.with_mesh(|mesh, now| mesh.exchange_end(now, from, &third)).map_err(io::Error::other)?;
    note_catalogue(membership, from, &third);
    note_sent(membership, from, changes, &second);
    Ok(())
}

/// Note that a `leg` has brought what this node lacked of a peer's catalogue.
fn note_catalogue(membership: &Membership, peer: NodeId, leg: &[u8]) {
    if (leg.len() as u64) < WHOLE_BELOW {
        membership.exchanged.lock().catalogues.insert(peer);
    }
}

/// Note that a `leg` has brought a peer what it lacked, and so the `changes` that [only this node had](crate::changes::parting).
/// A peer that stops may take them along.
fn note_sent(membership: &Membership, peer: NodeId, changes: u64, leg: &[u8]) {
    if (leg.len() as u64) < WHOLE_BELOW && !membership.core.view().is_stopping(peer) {
        membership.exchanged.lock().note_shared(changes);
    }
}
