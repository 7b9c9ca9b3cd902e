//! Ends the leases whose answers will never come, so that a run need not wait for them.

use std::collections::BTreeMap;

use http::Method;
use tokio::time::timeout;

use super::Observer;
use crate::{fault::Queue, message::TIMEOUT};

impl Observer {
    /// `leases` has the `topic/channel` of each receipt. One that no node takes ends by itself.
    pub(crate) async fn end_leases(self, leases: BTreeMap<String, String>) {
        for (receipt, queue) in leases {
            // This uses an attempt, as a timeout would. The delay keeps the policy `backoff` out.
            let target = format!("/nack?{}&receipt={receipt}&delay=1ms", Queue::named(&queue).query());
            for (_, node) in self.running() {
                if let Ok(Ok(_)) = timeout(TIMEOUT, self.ask(Method::POST, node, &target)).await {
                    break;
                }
            }
        }
    }
}
