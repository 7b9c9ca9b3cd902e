//! The parts that deliver, and what a node does for running jobs and its last copies before it stops or leaves the mesh.
//!
//! "The steps of a shutdown" in the manual's `operating-reference.md` has the order, and what users see of it.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bruit_broker::Broker;
use bruit_cluster::MeshHandle;
use bruit_config::Config;
use bruit_env::{
    BoxFut, Env,
    exit::{Exit, Exiting},
};
use bruit_parts::NodeParts;
use bruit_pull::Pulls;
use bruit_push::Pushes;
use bruit_relay::Relays;
use bruit_replication::{
    Replication, Stop,
    drain::{self, Leaving, Then},
};
use bruit_watch::watch::Watch;
use tokio::time::{Instant, timeout};

use crate::declarer::Declarer;

/// How long connections may take to close when the node stops.
pub(crate) const CLOSING: Duration = Duration::from_millis(100);
/// How long a stop waits for failed messages to become dead letters.
const DEAD_LETTERING: Duration = Duration::from_secs(1);
/// How long it waits for its last events to be written and copied.
const LAST_EVENTS: Duration = Duration::from_secs(2);
/// How long a drained node that has left the mesh waits to be stopped, before it serves its own clients again.
const STOP_EXPECTED: Duration = Duration::from_secs(3);
/// How often it looks whether it is back in the mesh.
const LOOK: Duration = Duration::from_millis(20);

/// The parts of a node through which consumers have messages.
#[derive(Clone)]
pub(crate) struct Deliveries {
    pub(crate) broker: Arc<Broker>,
    pub(crate) relays: Arc<Relays>,
    pub(crate) pulls: Arc<Pulls>,
    pub(crate) pushes: Arc<Pushes>,
    pub(crate) declarer: Arc<Declarer>,
    env: Env,
    mesh: MeshHandle,
    exiting: Exiting,
    /// How often the node has begun to leave the mesh.
    departures: Arc<AtomicU64>,
    /// `--stop-timeout`.
    patience: Duration,
}

/// Lets a node deliver again when it is dropped, unless the node is about to stop.
struct Resume(Deliveries, Then);

impl Drop for Resume {
    fn drop(&mut self) {
        let Self(deliveries @ Deliveries { broker, env, mesh, exiting, .. }, then) = &*self;
        // The replicas are taking over, and would not hear of what it delivers in its last moment.
        let is_stopping = exiting.is_told() || (*then == Then::Stops && mesh.members().has_left());
        if is_stopping {
            return;
        }
        if deliveries.is_replaced() {
            let departure = deliveries.departures.load(Relaxed);
            env.spawn.spawn(Box::pin(deliveries.clone().resume_unless_stopped(departure)));
        } else {
            broker.leases().set_handing_over(false);
        }
    }
}

impl Deliveries {
    /// Begin to deliver.
    pub(crate) fn start(
        config: &Config,
        env: &Env,
        broker: &Arc<Broker>,
        mesh: &MeshHandle,
        exiting: &Exiting,
    ) -> Self {
        let relays = Relays::start(config, env, broker, mesh, exiting.clone());
        bruit_throttle::start(env, broker, mesh, exiting);
        let pulls = Pulls::start(config, env, broker, &relays, mesh.node_id(), exiting);
        bruit_queues::establish_pulled(&pulls, mesh);
        let declarer = Arc::new(Declarer::default());
        let pushes =
            Pushes::start(config, Some(Arc::clone(&declarer) as _), env, broker, mesh, &pulls, exiting);
        Self {
            broker: Arc::clone(broker),
            relays,
            pulls,
            pushes,
            declarer,
            env: env.clone(),
            departures: Arc::default(),
            mesh: mesh.clone(),
            exiting: exiting.clone(),
            patience: config.stop_timeout,
        }
    }

    /// Have `replication` hand over the deliveries, and the counts of the `watch`, before the node leaves the mesh.
    pub(crate) fn hand_over_before_leaving(&self, replication: &Replication, watch: &Arc<Watch>) {
        // The watch holds the replication.
        let (deliveries, watch) = (self.clone(), Arc::downgrade(watch));
        replication.before_leaving(Box::new(move |then| deliveries.clone().leave(then, watch.upgrade())));
    }

    /// Push no more, and wait for the running jobs. Everything else goes on meanwhile: a job may publish its result.
    pub(crate) async fn finish_jobs(&self) {
        self.pushes.stop(self.patience).await;
    }

    /// End all deliveries, tell the node's tasks to `exit`, and refuse whatever comes after.
    pub(crate) async fn stop(&self, exit: &Exit) {
        self.broker.leases().set_handing_over(true);
        self.pulls.stop();
        exit.tell();
        self.broker.intake().refuse();
        self.close_links().await;
    }

    /// The same for a node that leaves the mesh. If it goes on alone, it delivers again once the result is dropped.
    fn leave(self, then: Then, watch: Option<Arc<Watch>>) -> BoxFut<'static, Leaving> {
        Box::pin(async move {
            if then == Then::Stops {
                self.finish_jobs().await;
            }
            let held = self.pushes.hold(self.patience).await;

            self.departures.fetch_add(1, Relaxed);
            let resume = Resume(self.clone(), then);
            self.broker.leases().set_handing_over(true);
            self.pulls.detach();
            self.close_links().await;

            // The replicas have to have the leases before they take over.
            drain::flush_before_leaving(&self.broker).await;
            if let Some(watch) = watch {
                watch.hand_on_counts().await;
            }
            Box::new((held, resume)) as Leaving
        })
    }

    /// Whether the node was drained and has left, so that replicas deliver its messages.
    fn is_replaced(&self) -> bool {
        self.mesh.members().has_left()
            && self.broker.intake().is_draining()
            && self.broker.repairs().has_holders()
    }

    /// Whoever has drained a node stops it next. Waiting workers would be quicker, and get leases that no replica knows.
    async fn resume_unless_stopped(self, departure: u64) {
        let until = Instant::now() + STOP_EXPECTED;
        while self.mesh.members().has_left() && Instant::now() < until {
            if timeout(LOOK, self.exiting.told()).await.is_ok() {
                return;
            }
        }
        if !self.exiting.is_told() && self.departures.load(Relaxed) == departure {
            self.broker.leases().set_handing_over(false);
        }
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

/// Wait until the replicas have everything, including what becomes of the messages of the connections that are closing.
///
/// A closed connection can end a message's last attempt. A replica that has not heard of its death would deliver it once more.
pub(crate) async fn flush_closed(broker: &Broker) {
    broker.commits().outbox.close();
    let _ = timeout(CLOSING, broker.connections().drained()).await;
    let _ = timeout(DEAD_LETTERING, broker.dead_letters().moved()).await;
    drain::flush_before_leaving(broker).await;
}

/// Do what the node owes its mesh and can do only while it runs.
pub(crate) async fn wind_down(node: &NodeParts, stop: &mut Stop) {
    while stop.wind_down().await {
        node.homes.hand_over().await;
    }
}

/// Wait until nodes that stay have the rest, and name what they lack when the stop ends.
pub(crate) async fn pass_on(node: &NodeParts, mut stop: Stop) {
    stop.close();
    while stop.pass_on().await {
        node.homes.hand_over().await;
    }

    let left = stop.left_behind();
    if !left.is_empty() {
        let events = async {
            node.watch.record_left_behind(&left).await;
            drain::flush_before_leaving(&node.broker).await;
        };
        let told = async { tokio::join!(biased; node.watch.announce_left_behind(&left), events) };
        let _ = timeout(LAST_EVENTS, told).await;
    }
}
