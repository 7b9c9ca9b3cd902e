//! Finds out whether this node is a clone, before it speaks to the mesh.
//!
//! A copy of a data directory has the node's id, and starts in a later generation. The mesh would follow it and shut the
//! original out. So a node that starts at another address than last time first asks who is at the old one.

use std::{net::SocketAddr, time::Duration};

use bruit_env::Env;
use bruit_gossip::{
    Claim, CloneDatagram, Identity, Keyring, NodeId, Sealer, answered_identity, ask_identity,
};
use tokio::time::timeout;

use crate::transport::socket::Datagrams;

/// How often to ask, and how long to wait each time. Together that is enough for a busy host on another continent. A node
/// that has only moved starts that much later.
const TRIES: u32 = 10;
const WAIT: Duration = Duration::from_millis(100);

/// Where to look for the original, and how to speak to it.
pub(crate) struct Search {
    pub(crate) env: Env,
    pub(crate) cluster: String,
    pub(crate) keyring: Keyring,
    pub(crate) identity: Identity,
    /// This node's gossip address, as its data directory remembers it.
    pub(crate) address: SocketAddr,
}

impl Search {
    /// Whether a node with this one's id answers at the address. If so, it is told of this `host`.
    pub(crate) async fn finds_original(self, mut socket: Datagrams, host: String) -> bool {
        let number = || u32::from_le_bytes(self.env.random());
        // Under its own id, the question would be dropped.
        let stranger = NodeId::new(u64::from_le_bytes(self.env.random()));
        let mut sealer = Sealer::new(&self.cluster, &self.keyring, stranger, 1, number());
        let (nonce, mut sealed) = (number(), Vec::new());
        let question = ask_identity(self.address, nonce);
        let found = identity_at(self.address, nonce, &mut socket, &mut sealer).await;

        let Identity { id, generation } = self.identity;
        if found == Some(id) {
            let claim = Claim {
                node: id,
                token: stranger.bits(),
                echo: 0,
                member_since: None,
                generation: None,
                host,
            };
            sealer.seal(&CloneDatagram::Claim(claim).to_bytes(), &mut sealed);
            socket.sender().send(self.address, &sealed);
            // A datagram under its own id makes the original log this too.
            Sealer::new(&self.cluster, &self.keyring, id, generation, number()).seal(&question, &mut sealed);
            socket.sender().send(self.address, &sealed);
        }
        found == Some(id)
    }
}

/// Ask which node is at an address.
pub(crate) async fn identity_at(
    address: SocketAddr,
    nonce: u32,
    socket: &mut Datagrams,
    sealer: &mut Sealer,
) -> Option<NodeId> {
    let (question, mut sealed) = (ask_identity(address, nonce), Vec::new());
    let mut found = None;
    for _ in 0..TRIES {
        sealer.seal(&question, &mut sealed);
        socket.sender().send(address, &sealed);
        let answer = async {
            while found.is_none() {
                socket.receive_patiently().await;
                socket.drain(|_, packet| {
                    let opened = sealer.open(packet).ok();
                    found = found.or(opened.and_then(|opened| answered_identity(opened.bytes, nonce)));
                });
            }
        };
        if timeout(WAIT, answer).await.is_ok() {
            break;
        }
    }
    found
}
