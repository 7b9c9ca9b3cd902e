//! The software on the hosts of a swarm: a [release](super::release), or something deliberately broken in the simulator's own tests.

use std::{sync::Arc, time::Duration};

use bruit_gossip::{ExchangeError, Input, NodeId, Now, Output, Peer, Setup, View};
use bytes::Bytes;

/// A node's part of the mesh, as its shell sees it. Each method is that of [`bruit_gossip::Mesh`] with the same name, and
/// `names_to_save` its `take_unsaved`.
#[expect(missing_docs, reason = "each method is that of Mesh")]
pub trait Software {
    fn new(setup: Setup, now: Now) -> Self;
    fn handle(&mut self, now: Now, input: Input<'_>);
    fn set_slowness(&mut self, _slowness: Duration) {}
    fn poll_output(&mut self) -> Option<Output>;
    fn next_timeout(&self) -> Option<Duration>;
    fn view(&mut self, now: Now) -> Option<Arc<View>>;
    fn names_to_save(&mut self) -> Option<Vec<u8>>;
    fn exchange_open(&mut self, now: Now, peer: &Peer) -> Bytes;
    fn exchange_answer(&mut self, now: Now, from: NodeId, leg: &[u8]) -> Result<Bytes, ExchangeError>;
    fn exchange_close(&mut self, now: Now, from: NodeId, leg: &[u8]) -> Result<Bytes, ExchangeError>;
    fn exchange_end(&mut self, now: Now, from: NodeId, leg: &[u8]) -> Result<(), ExchangeError>;
    fn exchange_over(&mut self, now: Now, peer: &Peer, bytes: Option<u64>);
}
