//! What the tasks of the mesh share: gossip's state machine, and the ways to put something into it and to see what came of it.
//!
//! Any task may change the [`Machine`], briefly and under its lock. The [`gossip`](crate::tasks::gossip) task carries out what the machine
//! then asks for. Readers need no lock on it: they get a [`View`], which is a snapshot and may lag behind.
//!
//! ```text
//!             input, with_mesh              gossip task     +--> packets and exchanges
//!  any task -------------------> Machine -------------------+--> the broker's queues
//!                                                           +--> View --+--> readers
//!                                                                       +--> the broker's policies
//!                                                                       +--> a request to save
//! ```
//!
//! So a change takes effect some time after it was made. Who must not answer before that waits for a number: in [`Progress`] for
//! the view and the broker, and in [`Saves`] for the disk.
//!
//! [`lookups`] asks about names and owners, [`dropped`] counts what was refused, and [`report`] has the figures. [`probation`] and
//! [`namesakes`] judge each packet, and so lie under the machine's lock. All other state belongs to the modules above.

mod dropped;
mod lookups;
mod namesakes;
pub(crate) mod probation;
mod progress;
pub(crate) mod report;
mod saves;

use std::{
    path::PathBuf,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use bruit_broker::Broker;
use bruit_config::{Config, MeshConfig};
use bruit_env::Env;
use bruit_gossip::{Input, Keyring, MemberState, Mesh, NodeId, Now, Outdated, Peer, Sealer, Unlisted, View};
use bruit_wire::WallMs;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    time::Instant,
};

pub use self::namesakes::Namesake;
pub(super) use self::{dropped::Dropped, namesakes::Clones, saves::SAVE_TIMEOUT};
use self::{
    probation::{Probation, TurnedAway},
    progress::Progress,
    report::MeshReport,
    saves::Saves,
};
use crate::transport::{
    hosts::Hosts,
    pacing::Pacing,
    patience::{Distances, Patience},
    quic::Pool,
};

/// One for each node. See the [module](self).
pub(super) struct Core {
    // Fixed at the start.
    pub(super) env: Env,
    pub(super) config: MeshConfig,
    pub(super) dir: PathBuf,
    pub(super) me: Peer,
    pub(super) broker: Arc<Broker>,
    /// `None` when the mesh is off. This node is then its only member.
    pub(super) pool: Option<Arc<Pool>>,
    pub(super) pacing: Arc<Pacing>,
    pub(super) distances: Arc<Distances>,
    pub(super) hosts: Arc<Hosts>,
    start: Instant,

    // The machine, and what comes of it.
    pub(super) state: Mutex<Machine>,
    /// Wakes the gossip task after another task has put something into the machine.
    pub(super) woken: Notify,
    pub(super) view: watch::Sender<Arc<View>>,
    pub(super) progress: Progress,
    pub(super) saves: Saves,

    /// Counters of the gossip socket. A report adds the other figures.
    pub(super) traffic: Mutex<MeshReport>,
}

/// Gossip's state, with the keys that its packets pass through. Locked only briefly, never across an await.
pub(super) struct Machine {
    pub(super) mesh: Mesh,
    pub(super) sealer: Sealer,
    pub(super) keyring: Keyring,
    pub(super) dropped: Dropped,
    pub(super) clones: Clones,
    pub(super) probation: Option<Probation>,
    pub(super) turned_away: Option<TurnedAway>,
}

impl Core {
    /// `start` is when the node started.
    pub(super) fn new(
        env: &Env,
        config: &Config,
        broker: &Arc<Broker>,
        me: Peer,
        pool: Option<Arc<Pool>>,
        state: Machine,
        start: Instant,
    ) -> Self {
        let (view, views) = watch::channel(Arc::new(View::empty(me.id)));
        Self {
            env: env.clone(),
            config: config.mesh.clone(),
            dir: config.data_path.clone(),
            me,
            broker: Arc::clone(broker),
            pacing: pool.as_ref().map_or_else(|| Pacing::new([0; 32]), |pool| Arc::clone(&pool.pacing)),
            hosts: Arc::new(Hosts::new(views.clone())),
            distances: Arc::new(Distances::new(me.id, views, pool.clone())),
            pool,
            start,

            state: Mutex::new(state),
            woken: Notify::new(),
            view,
            progress: Progress::default(),
            saves: Saves::default(),

            traffic: Mutex::default(),
        }
    }

    /// Read both clocks.
    pub(super) fn now(&self) -> Now {
        now(&self.env, self.start)
    }

    /// The instant at which the monotonic clock shows `elapsed`.
    pub(super) fn instant(&self, elapsed: Duration) -> Instant {
        self.start + elapsed
    }

    /// Put an input into the machine. The gossip task carries out the results.
    pub(super) fn input(&self, input: Input<'_>) {
        let now = self.now();
        self.state.lock().mesh.handle(now, input);
        self.woken.notify_one();
    }

    /// Call `act` on the machine. The gossip task carries out the results.
    pub(super) fn with_mesh<T>(&self, act: impl FnOnce(&mut Mesh, Now) -> T) -> T {
        let now = self.now();
        let outcome = act(&mut self.state.lock().mesh, now);
        self.woken.notify_one();
        outcome
    }

    /// The nodes that the mesh has taken off its lists by itself, and that are not back.
    pub(super) fn unlisted(&self) -> Vec<Unlisted> {
        let (view, now) = (self.view(), self.now());
        let is_away =
            |it: &Unlisted| view.member(it.node).is_none_or(|member| member.state != MemberState::Alive);
        self.state.lock().mesh.unlisted(now).filter(is_away).collect()
    }

    pub(super) fn is_on_probation(&self) -> bool {
        self.state.lock().probation.is_some()
    }

    pub(super) fn talks_to(&self, node: NodeId) -> bool {
        self.state.lock().probation.as_ref().is_none_or(|probation| probation.knows(node))
    }

    /// Why a node is turned away, if it is.
    pub(super) fn outdated(&self, node: NodeId) -> Option<Outdated> {
        self.state.lock().mesh.outdated(node).cloned()
    }

    pub(super) fn refusal_to_join(&self) -> Option<String> {
        self.state.lock().probation.as_ref()?.refusal(self.now())
    }

    /// Whether a node on probation has lately turned this one away, and has not admitted it since.
    pub(super) fn turned_away(&self) -> Option<TurnedAway> {
        let last = self.state.lock().turned_away?;
        let is_admitted = self.view().member(last.by).is_some();
        (last.is_recent(self.now()) && !is_admitted).then_some(last)
    }

    pub(super) fn end_probation(&self, why: &str) {
        if self.state.lock().probation.take().is_some() {
            tracing::info!("this node now joins any other with its new --cluster-name and secret: {why}");
            self.saves.ask();
        }
    }

    /// Have those who wait for a view look again.
    pub(super) fn wake_readers(&self) {
        self.progress.views_shown.raise(self.progress.views_shown.now() + 1);
    }

    pub(super) fn views_shown(&self) -> u64 {
        self.progress.views_shown.now()
    }

    /// Wait until more views have been shown than these.
    pub(super) async fn view_after(&self, shown: u64) {
        self.progress.views_shown.reaches(shown + 1).await;
    }

    pub(super) fn pool(&self) -> std::io::Result<&Pool> {
        self.pool.as_deref().ok_or_else(|| std::io::Error::other("the mesh is off"))
    }

    /// The round trip to a far node, and zero for a near one.
    pub(super) fn distance(&self, node: NodeId) -> Duration {
        self.distances.to(node)
    }

    /// Begin to wait for a node.
    pub(super) fn patience(&self, node: NodeId, when_near: Duration) -> Patience {
        Patience::new(&self.distances, Some(node), when_near)
    }

    /// The latest view. It may not show yet what was just put into the machine.
    pub(super) fn view(&self) -> Arc<View> {
        Arc::clone(&self.view.borrow())
    }

    /// The figures of the gossip socket, of QUIC and of the machine.
    pub(super) fn report(&self, tcp_connections: u64) -> MeshReport {
        let mut report = MeshReport { tcp_connections, ..self.traffic.lock().clone() };
        if let Some(pool) = &self.pool {
            report.enabled = true;
            report.quic_connections = pool.connections() as u64;
            report.dials = pool.dials_begun.load(Relaxed);
            report.slowness_ms = bruit_broker::millis(pool.pacing.slowness());
            report.handshakes_failed = pool.handshakes_failed.load(Relaxed);
            report.other_cluster = pool.other_cluster.load(Relaxed);
        }

        let now = self.now();
        let state = self.state.lock();
        MeshReport { mesh: state.mesh.stats(now), dropped_packets: state.dropped.counts.clone(), ..report }
    }

    pub(super) const fn id(&self) -> NodeId {
        self.me.id
    }
}

/// Read both clocks. `start` is when the node started.
pub(super) fn now(env: &Env, start: Instant) -> Now {
    Now { elapsed: start.elapsed(), wall_ms: WallMs(env.wall_ms()) }
}
