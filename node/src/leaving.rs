//! What a node does for running jobs before it stops, or leaves the mesh. See "Stopping" in the manual's `concepts.md`.

use std::{sync::Arc, time::Duration};

use bruit_broker::Broker;
use bruit_env::{BoxFut, exit::Exit};
use bruit_pull::Pulls;
use bruit_push::Pushes;
use bruit_relay::Relays;
use bruit_replication::drain::{self, Leaving, Then};

/// The parts of a node through which consumers have messages.
#[derive(Clone)]
pub(crate) struct Deliveries {
    pub(crate) broker: Arc<Broker>,
    pub(crate) relays: Arc<Relays>,
    pub(crate) pulls: Arc<Pulls>,
    pub(crate) pushes: Arc<Pushes>,
    /// `--stop-timeout`.
    pub(crate) patience: Duration,
}

/// Lets a node that has left the mesh deliver again when it is dropped.
struct Resume(Arc<Broker>);

impl Drop for Resume {
    fn drop(&mut self) {
        self.0.set_handing_over(false);
    }
}

impl Deliveries {
    /// End all deliveries, tell the node's tasks to `exit`, and refuse whatever comes after.
    pub(crate) async fn stop(&self, exit: &Exit) {
        // Everything else goes on meanwhile: a running job may publish its result.
        self.pushes.stop(self.patience).await;

        self.broker.set_handing_over(true);
        self.pulls.stop();
        exit.tell();
        self.broker.refuse();
        self.close_links().await;
    }

    /// The same for a node that leaves the mesh. If it goes on alone, it delivers again once the result is dropped.
    pub(crate) fn leave(self, then: Then) -> BoxFut<'static, Leaving> {
        Box::pin(async move {
            if then == Then::Stops {
                self.pushes.stop(self.patience).await;
            }
            let held = self.pushes.hold(self.patience).await;

            let resume = Resume(Arc::clone(&self.broker));
            self.broker.set_handing_over(true);
            self.pulls.detach();
            self.close_links().await;

            // The replicas have to have the leases before they take over.
            drain::flush(&self.broker).await;
            Box::new((held, resume)) as Leaving
        })
    }

    async fn close_links(&self) {
        let open = self.relays.close_links().await;
        if open > 0 {
            tracing::warn!(
                "{open} links to other nodes did not close in time: their messages in flight may be repeated"
            );
        }
    }
}
