//! Tells the mesh which channels this node consumes, and carries invitations to open links. The relay decides both.

use std::io;

use bruit_gossip::{NodeId, Peer};
use bruit_wire::{
    invitation::{BLOB_MAX, INVITATIONS_MAX, Invitation},
    peer::Purpose,
};

use super::Membership;
use crate::{
    core::Core,
    transport::{pacing::Work, quic::PeerStream},
};

/// Is told of the invitations of a peer.
pub(crate) type Invitee = Box<dyn Fn(NodeId, Vec<Invitation>) + Send + Sync>;

/// See [`Transport::invite`](crate::Transport::invite).
pub(crate) async fn send(core: &Core, peer: &Peer, invitations: &[Invitation]) -> io::Result<()> {
    let turn = core.pacing.turn(Work::Invitation, peer).await;
    for invitations in invitations.chunks(INVITATIONS_MAX) {
        let mut blob = Vec::new();
        invitations.iter().for_each(|invitation| invitation.put(&mut blob));
        core.pool()?.open_with(peer, Purpose::Invite, Some(&blob)).await?.recv(0).await?;
    }
    turn.succeed();
    Ok(())
}

/// Take a peer's invitations, and acknowledge them.
pub(crate) async fn serve(membership: &Membership, from: NodeId, mut stream: PeerStream) -> io::Result<()> {
    let invitations = Invitation::parse_all(&stream.recv(BLOB_MAX).await?).map_err(io::Error::other)?;
    let accept = membership.invitee.get().ok_or_else(|| io::Error::other("the node is still starting"))?;
    accept(from, invitations);
    stream.send(b"").await?;
    stream.finish().await;
    Ok(())
}
