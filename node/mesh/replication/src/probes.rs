//! Tells the control how long replicas take, and probes the nodes that it wants compared.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bruit_cluster::{
    ask::{Request, Who},
    fan_out::FanOut,
    pacing::Delay,
};
use bruit_control::latency::Probe;
use bruit_gossip::NodeId;
use bruit_wire::peer::Purpose;
use serde::Deserialize;
use tokio::time::Instant;

use super::{Replication, task::Task};

/// The time between two looks, while batches are sent. An overload prolongs it, since probes would add to that.
const LOOK: Duration = Duration::from_secs(1);
/// How long a node may take for each half of a probe.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Asks a node how long its disk takes.
struct DiskRequest;

#[derive(Deserialize)]
struct Disk {
    sync_us: Option<u64>,
}

impl Request for DiskRequest {
    type Response = Disk;

    fn target(&self) -> (impl AsRef<str> + Send, String) {
        ("/mesh/ping", String::new())
    }
}

impl Replication {
    /// Note that a batch is sent with a `mark`. One without publishers needs no sync, and would hide a slow disk.
    pub(super) fn time_batch(&self, task: &Task, batch: u64, mark: u64) {
        if self.broker.commits().awaits_replicas(batch) {
            task.stopwatch.lock().sent(mark);
            self.batch_sent.notify_one();
        }
    }

    /// This sleeps for as long as no publisher waits.
    pub(super) async fn time_replicas(self: Arc<Self>) {
        let mut probed = BTreeSet::new();
        loop {
            if probed.is_empty() {
                self.batch_sent.notified().await;
            }
            // Before the wait, so that a stream counts too which is given up meanwhile for being late.
            let (tasks, look) = (self.tasks_of_own_replicas(), Delay::of(self.env.until_tick(LOOK)));
            if !probed.is_empty() {
                self.compare_nodes(&Vec::from_iter(probed)).await;
            }
            self.mesh.transport().wait(look).await;

            let waits =
                tasks.iter().filter_map(|task| Some((task.route.peer.id, task.stopwatch.lock().take()?)));
            let (waits, own_sync) = (waits.collect(), self.broker.commits().sync_time().unwrap_or_default());
            probed = self.state.lock().control.note_waits(&waits, own_sync);
        }
    }

    fn tasks_of_own_replicas(&self) -> Vec<Arc<Task>> {
        let (me, state) = (self.mesh.node_id(), self.state.lock());
        let tasks = state.outbound.values().map(|(task, _)| task);
        tasks.filter(|task| task.route.has_all_of(me)).cloned().collect()
    }

    async fn compare_nodes(&self, nodes: &[NodeId]) {
        let probes = self.probe_latencies(nodes).await;
        let marked = self.state.lock().control.note_probes(&probes);
        for node in marked {
            let Some(Probe { round_trip, sync }) = probes.get(&node) else { continue };
            let sync = sync.map(|time| format!(", and a sync {} ms", time.as_millis())).unwrap_or_default();
            tracing::info!(
                "{} ranks last as a replica, since another node is several times faster: a round trip takes {} ms{sync}",
                self.mesh.members().label(node),
                round_trip.as_millis()
            );
            self.woken.notify_one();
        }
    }

    async fn probe_latencies(&self, nodes: &[NodeId]) -> BTreeMap<NodeId, Probe> {
        // This also opens the connections, so that the pings leave together and take one round trip each.
        let disks = self.mesh.questions().request(Who::Only(nodes), &DiskRequest, TIMEOUT).await;

        let view = self.mesh.view();
        let pings = disks.nodes.into_iter().filter_map(|disk| {
            let (mesh, peer) = (self.mesh.clone(), view.member(disk.at.node)?.peer);
            let sync = disk.value.sync_us.map(Duration::from_micros);
            Some(async move {
                let sent = Instant::now();
                mesh.transport().open_over_quic(&peer, Purpose::Ping).await.ok()?;
                Some((peer.id, Probe { round_trip: sent.elapsed(), sync }))
            })
        });
        let running = FanOut::start(|ping| self.env.background.spawn(ping), pings);
        running.until(Instant::now() + TIMEOUT).await.into_iter().flatten().collect()
    }
}
