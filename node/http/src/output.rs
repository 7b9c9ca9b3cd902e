//! Answers with messages, which share a budget with the output of all other consumers.

use std::sync::Arc;

use axum::body::Body;
use bruit_broker::Broker;
use bytes::Bytes;

/// An answer that counts against `--max-waiting-output` until its client has read it.
pub struct WaitingOutput {
    broker: Arc<Broker>,
    bytes: Vec<u8>,
}

impl WaitingOutput {
    pub fn body(broker: &Arc<Broker>, bytes: Vec<u8>) -> Body {
        broker.track_output(0, bytes.len());
        Body::from(Bytes::from_owner(Self { broker: Arc::clone(broker), bytes }))
    }
}

impl AsRef<[u8]> for WaitingOutput {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for WaitingOutput {
    fn drop(&mut self) {
        self.broker.track_output(self.bytes.len(), 0);
    }
}
