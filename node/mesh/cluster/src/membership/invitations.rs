//! Tells the mesh which channels this node consumes, and carries invitations to open links. The relay decides both.

use std::io;

use bruit_gossip::{Input, Interest, NodeId, Peer};
use bruit_wire::{
    invitation::{BLOB_MAX, INVITATIONS_MAX, Invitation},
    peer::Purpose,
};

use crate::{MeshHandle, core::Core, transport::quic::PeerStream};

impl MeshHandle {
    /// Say which channels this node consumes. Only the view tells whether that has had an effect.
    pub fn announce_interest(&self, interest: Interest) {
        self.core.input(Input::Interest(interest));
    }

    /// Have `accept` take the invitations of other nodes. Only the first call has an effect.
    pub fn accept_invitations(&self, accept: impl Fn(NodeId, Vec<Invitation>) + Send + Sync + 'static) {
        drop(self.core.invitee.set(Box::new(accept)));
    }

    /// Ask a peer to open links to this node.
    ///
    /// # Errors
    /// The peer may not have got all of them.
    pub async fn invite(&self, peer: &Peer, invitations: &[Invitation]) -> io::Result<()> {
        for invitations in invitations.chunks(INVITATIONS_MAX) {
            let mut blob = Vec::new();
            invitations.iter().for_each(|invitation| invitation.put(&mut blob));
            self.core.pool()?.open_with(peer, Purpose::Invite, Some(&blob)).await?.recv(0).await?;
        }
        Ok(())
    }
}

/// Take a peer's invitations, and acknowledge them.
pub(crate) async fn serve(core: &Core, from: NodeId, mut stream: PeerStream) -> io::Result<()> {
    let invitations = Invitation::parse_all(&stream.recv(BLOB_MAX).await?).map_err(io::Error::other)?;
    let accept = core.invitee.get().ok_or_else(|| io::Error::other("the node is still starting"))?;
    accept(from, invitations);
    stream.send(b"").await?;
    stream.finish().await;
    Ok(())
}
