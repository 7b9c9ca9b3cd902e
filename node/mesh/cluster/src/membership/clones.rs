//! Finds other processes that run under this node's id, and tells those of other nodes of each other.
//!
//! A [`Claim`] decides who keeps the id. Nothing here has a timer: as long as two processes share an id, their packets keep
//! giving cause to ask again.

use std::{net::SocketAddr, time::Duration};

use bruit_gossip::{Claim, CloneDatagram, Input, NodeId, Now, Precedence, SealError, Sealer};
use bruit_wire::WallMs;

use super::Membership;
use crate::core::{Core, Machine, Namesake};

/// The least time between two questions or hints to one address.
const AGAIN: Duration = Duration::from_millis(500);

/// The machine at one moment, as far as clones concern it.
pub(crate) struct Lookout<'a> {
    pub(crate) core: &'a Core,
    pub(crate) state: &'a mut Machine,
    pub(crate) now: Now,
}

impl Lookout<'_> {
    /// Look at a datagram before gossip does. Return whether it is dealt with.
    pub(crate) fn takes(&mut self, from: SocketAddr, sender: NodeId, bytes: &[u8]) -> bool {
        match CloneDatagram::parse(bytes) {
            Some(CloneDatagram::Elsewhere(peer)) if peer.id == self.core.id() => self.ask(peer.gossip),
            Some(CloneDatagram::Claim(theirs)) => self.hear(from, theirs),
            Some(_) => {}
            None => {
                // Only once: behind NAT, every packet of a member comes from another address than its own.
                self.hint(from, sender, Duration::MAX);
                return false;
            }
        }
        true
    }

    /// Look at a packet that is dropped. With these reasons, its seal was good.
    pub(crate) fn dropped(&mut self, from: SocketAddr, why: SealError, packet: &[u8]) {
        match (why, Sealer::sender_of(packet)) {
            (SealError::SameNode | SealError::Reflected, _) => self.ask(from),
            (SealError::Replayed, Some(sender)) => self.hint(from, sender, AGAIN),
            _ => {}
        }
    }

    /// Ask wherever gossip has seen this node's id.
    pub(crate) fn look_around(&mut self) {
        for address in self.state.mesh.namesakes(self.now) {
            self.ask(address);
        }
    }

    fn hint(&mut self, to: SocketAddr, node: NodeId, pause: Duration) {
        let Machine { mesh, sealer, clones, .. } = &mut *self.state;
        if let Some(other) = mesh.live_elsewhere(node, to)
            && clones.admit(self.now, node, to, pause)
        {
            let mut sealed = Vec::new();
            sealer.seal(&CloneDatagram::Elsewhere(other).to_bytes(), &mut sealed);
            clones.outbox.push((to, sealed));
        }
    }

    fn ask(&mut self, address: SocketAddr) {
        if address != self.core.me.gossip
            && self.state.clones.admit(self.now, self.core.id(), address, AGAIN)
            && let Some(claim) = self.claim()
        {
            self.send(address, claim);
        }
    }

    fn hear(&mut self, from: SocketAddr, theirs: Claim) {
        let Some(ours) = self.claim() else { return };
        let namesake = Namesake { node: theirs.node, host: theirs.host.clone(), address: from };
        match ours.against(&theirs) {
            Precedence::Unrelated => return,
            Precedence::GiveWay => return self.give_way(namesake),
            Precedence::Stay => self.stay(&theirs, namesake),
            Precedence::Verify => {}
        }
        self.send(from, Claim { echo: theirs.token, ..ours });
    }

    fn stay(&mut self, theirs: &Claim, namesake: Namesake) {
        let Machine { mesh, sealer, clones, .. } = &mut *self.state;
        if !clones.outrank(theirs.token) {
            return;
        }
        // One that refuses to start cannot report itself.
        let Some(generation) = theirs.generation else { return clones.report(namesake) };

        let Namesake { host, address, .. } = namesake;
        tracing::warn!(
            "{host} at {address} runs under this node's id: its data directory is a copy of this one's. It is told to \
             take another id"
        );
        mesh.outrank_clone(self.now, generation);
        sealer.outlive(mesh.least_seal());
    }

    fn give_way(&mut self, winner: Namesake) {
        self.state.clones.winner = Some(winner);
        // At once: until the node has stopped, it must say nothing more under this id.
        self.state.mesh.handle(self.now, Input::Leave);
    }

    /// This process's claim, unless it has left the mesh.
    fn claim(&mut self) -> Option<Claim> {
        let Machine { mesh, keyring, clones, .. } = &mut *self.state;
        let generation = mesh.generation_as_member().filter(|_| clones.winner.is_none())?;
        let (token, _) = clones.voice.get_or_insert_with(|| {
            let token = u64::from_le_bytes(self.core.env.random()).max(1);
            let salt = u32::from_le_bytes(self.core.env.random());
            (token, Sealer::new(&self.core.config.cluster_name, keyring, NodeId::new(token), 1, salt))
        });
        Some(Claim {
            node: self.core.id(),
            token: *token,
            echo: 0,
            // A node that was alone has never joined anybody, but comes before the clones that are sent to join it.
            member_since: clones
                .member_since
                .or((!self.core.config.has_seeds()).then_some(WallMs(u64::MAX - 1))),
            generation: Some(generation),
            host: clones.host.clone(),
        })
    }

    fn send(&mut self, to: SocketAddr, claim: Claim) {
        let Machine { keyring, clones, .. } = &mut *self.state;
        let Some((_, sealer)) = &mut clones.voice else { return };
        let mut sealed = Vec::new();
        sealer.set_keyring(keyring);
        sealer.seal(&CloneDatagram::Claim(claim).to_bytes(), &mut sealed);
        clones.outbox.push((to, sealed));
    }
}

/// If this process has given way, keep the node from joining again and from asking its replicas, and have it stop.
pub(crate) fn follow_verdict(membership: &Membership) {
    if membership.core.state.lock().clones.winner.is_some() {
        membership.joining.lock().leave();
        membership.has_given_way.notify_one();
    }
}
