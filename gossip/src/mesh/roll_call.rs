//! Counts the members that respond from a given moment on.
//!
//! Every node may want to know that at the same time, so it takes a datagram each way, and no connection. Nobody is accused for
//! not responding.

use std::collections::BTreeSet;

use rand::{RngExt as _, seq::IteratorRandom as _};

use super::Mesh;
use crate::{
    NodeId,
    packet::{self, Look},
};

#[derive(Debug)]
pub(super) struct RollCall {
    /// Tells its responses from earlier ones.
    nonce: u32,
    present: BTreeSet<NodeId>,
}

impl Mesh {
    /// Begin to count from zero.
    pub fn begin_roll_call(&mut self) {
        self.roll_call = Some(RollCall { nonce: self.rng.random(), present: BTreeSet::new() });
    }

    /// Call up to `count` live members that have not responded yet.
    pub fn call_roll(&mut self, count: usize) {
        let Some(RollCall { nonce, present }) = &self.roll_call else { return };
        let silent = self.roster.active().filter(|entry| !present.contains(&entry.peer.id));
        let looks = silent.map(|entry| Look { nonce: *nonce, subject: entry.peer, suspected: None });
        for look in looks.sample(&mut self.rng, count) {
            self.send(look.subject.gossip, packet::look(&look));
        }
    }

    /// Whether a member has responded since the roll call began.
    #[must_use]
    pub fn is_present(&self, node: NodeId) -> bool {
        self.roll_call.as_ref().is_some_and(|call| call.present.contains(&node))
    }

    pub(super) fn note_present(&mut self, nonce: u32, node: NodeId) {
        if let Some(call) = self.roll_call.as_mut().filter(|call| call.nonce == nonce)
            && self.roster.best(node).is_some()
        {
            call.present.insert(node);
        }
    }
}
