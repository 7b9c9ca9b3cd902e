//! Ends the leases whose answers will never come, so that a run need not wait for them.

use bruit_plans::fault::Queue;
use http::Method;
use tokio::time::timeout;

use super::Observer;
use crate::{outside::Ending, plan::TIMEOUT};

impl Observer {
    /// One that no node takes ends by itself.
    pub(crate) async fn end_leases(self, leases: Vec<Ending>) {
        for Ending { receipt, queue, delay } in leases {
            // This uses an attempt, as a timeout would. The delay keeps the policy `backoff` out.
            let delay_ms = delay.as_millis().max(1);
            let target =
                format!("/nack?{}&receipt={receipt}&delay={delay_ms}ms", Queue::named(&queue).query());
            for (_, node) in self.running() {
                if let Ok(Ok(_)) = timeout(TIMEOUT, self.ask(Method::POST, node, &target)).await {
                    break;
                }
            }
        }
    }
}
