//! The clients of the nodes, and the phases of a run as they see them.

/// End an errand with a finding unless the condition holds.
macro_rules! ensure {
    ($holds:expr, $invariant:expr, $($text:tt)+) => {
        if !$holds {
            return Err(Finding::new($invariant, format!($($text)+)));
        }
    };
}

mod consumer;
mod dead_letters;
mod end;
mod errands;
mod events;
mod failover;
mod keyed;
mod names;
mod publisher;
mod replay;
mod requests;
mod retire;
mod snapshot;
mod sums;
mod watch;

use std::{
    io,
    sync::{Arc, Weak},
    time::Duration,
};

use bruit_env::Rising;
use bruit_machine::dice::Dice;
use bruit_sweep::Finding;
use bruit_turmoil::world::TCP_PORT;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::{
    task::spawn_local,
    time::{Instant, sleep},
};

pub use self::snapshot::Snapshot;
use self::{end::End, errands::Errands};
use crate::{
    client::get_json,
    gate::Gate,
    history::{Counts, Event},
    nodes::Node,
    plan::{Place, Plan},
};

/// Findings that clients report themselves, beside those from the history.
pub type Findings = Arc<Mutex<Vec<Finding>>>;

/// The phases of a run, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// Publish and consume, with all the trouble that clients make.
    Busy,
    /// No client is connected.
    Quiet,
    /// Consume and finish everything.
    Drain,
    /// The run is over.
    Over,
}

/// A node as its clients use it. Cheap to clone.
#[derive(Clone)]
struct Site {
    plan: Arc<Plan>,
    /// Number of the node.
    at: usize,
    node: Node,
    phase: Arc<Rising>,
    /// Each client, on any node, has a weak reference to this while it is connected or about to be.
    active: Arc<()>,
}

/// Run all clients until everything that the nodes hold after `healed` opened is delivered, or delivery has
/// failed.
pub(crate) async fn run(plan: Arc<Plan>, nodes: Vec<Node>, dice: Dice, healed: Gate, findings: Findings) {
    let first = Site {
        plan: plan.clone(),
        at: 0,
        node: nodes[0].clone(),
        phase: Arc::default(),
        active: Arc::default(),
    };
    let site = |at: usize| Site { at, node: nodes[at].clone(), ..first.clone() };
    let mut label = 0;
    let mut own_dice = || {
        label += 1;
        dice.fork(label)
    };
    for publisher in &plan.clients.publishers {
        spawn_local(publisher::run(site(publisher.node), publisher.clone(), own_dice()));
    }
    for consumer in &plan.clients.consumers {
        spawn_local(consumer::run(site(consumer.node), *consumer, own_dice()));
    }
    let sites: Vec<Site> = plan.nodes.staying().into_iter().map(site).collect();
    for site in &sites {
        spawn_local(watch::run(site.clone()));
    }
    let errands = Errands::new(plan.clone(), nodes, healed, findings);
    End { sites, errands }.reach(own_dice()).await;
}

impl Site {
    fn phase(&self) -> Phase {
        [Phase::Busy, Phase::Quiet, Phase::Drain, Phase::Over][self.phase.now() as usize]
    }

    /// Begin a later phase, on all nodes.
    fn begin(&self, phase: Phase) {
        self.phase.raise(phase as u64);
    }

    async fn end_of(&self, phase: Phase) {
        self.phase.reaches(phase as u64 + 1).await;
    }

    /// Return turmoil's name for the node's host.
    fn host(&self) -> &str {
        self.node.name()
    }

    fn record(&self, event: Event) {
        self.node.recorder.record(event);
    }

    /// Count the caller as active until the returned value is dropped.
    fn enter(&self) -> Weak<()> {
        Arc::downgrade(&self.active)
    }

    /// Wait until no client is connected or about to be.
    async fn all_gone(&self) {
        while Arc::weak_count(&self.active) > 0 {
            sleep(Duration::from_millis(2)).await;
        }
    }

    /// If consumers use lookups, ask a random node whether this one has `topic`, and fail if it does not say so.
    async fn look_up(&self, topic: &str, dice: &mut Dice) -> io::Result<()> {
        if !self.plan.clients.look_up {
            return Ok(());
        }
        let staying = self.plan.nodes.staying();
        let asked = &self.plan.nodes.names()[staying[dice.index(staying.len())]];
        let path = format!("/lookup?topic={}", topic.replace('#', "%23"));
        let found = get_json(asked, &path).await;
        let is_here = |producer: &Value| {
            producer["broadcast_address"] == self.node.address.to_string() && producer["tcp_port"] == TCP_PORT
        };
        if found.is_ok_and(|found| list(&found["producers"]).any(is_here)) {
            return Ok(());
        }
        // Real clients ask once a minute. The run has no time for that.
        sleep(dice.millis(100, 300)).await;
        Err(io::ErrorKind::NotFound.into())
    }

    /// Return the node's counts for the channels whose messages are promised to be kept.
    async fn counts(&self, deadline: Instant) -> Result<Vec<(Place, Counts)>, String> {
        let stats = retry(deadline, 50, async || Snapshot::stats(self.host()).await).await;
        let stats = stats.map_err(|error| format!("{} gives no statistics: {error}", self.host()))?;
        let named = |all: &Value, key: &str, name: &str| list(all).find(|entry| entry[key] == name).cloned();
        let of = |place: Place| {
            let topic = named(&stats["topics"], "topic_name", &self.plan.topic(place.topic).name)?;
            let channel = named(&topic["channels"], "channel_name", &self.plan.channel(place).name)?;
            let count = |key: &str| channel[key].as_u64().unwrap_or(u64::MAX >> 8);
            let (depth, in_flight) = (count("depth"), count("in_flight_count"));
            Some((place, Counts { depth, in_flight, deferred: count("deferred_count") }))
        };
        Ok(self.plan.kept_places().filter_map(of).collect())
    }
}

/// Repeat `attempt` until it succeeds, or fails although it began after the `deadline`.
async fn retry<T, E>(
    deadline: Instant,
    pause_ms: u64,
    attempt: impl AsyncFn() -> Result<T, E>,
) -> Result<T, E> {
    loop {
        let is_last = Instant::now() >= deadline;
        match attempt().await {
            Err(_) if !is_last => sleep(Duration::from_millis(pause_ms)).await,
            result => return result,
        }
    }
}

/// Run the endless `background` until `work` is done.
async fn alongside<T>(background: impl Future, work: impl Future<Output = T>) -> T {
    tokio::select! {
        biased;
        done = work => done,
        _ = background => unreachable!("background clients never end"),
    }
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}
