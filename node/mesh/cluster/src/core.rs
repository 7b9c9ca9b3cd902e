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
//! [`lookups`] asks about names and owners, [`late_work`] carries out news that needs the disk, and [`dropped`] counts what was
//! refused. [`late_policies`] notes which policies have come late, and [`views`] shows readers the machine.
//!
//! The rest is pure state, which the modules above this one write and read:
//!
//! - Of membership: [`joining`], [`probation`], [`lateness`], [`out_of_reach`] and [`outlived`].
//! - Of changes: [`agenda`], [`requests`], [`subscriptions`], [`policy_changes`], [`untold`] and [`unused`].
//! - For operators: [`limits`] and [`report`].

pub(crate) mod agenda;
mod dropped;
pub(crate) mod joining;
mod late_policies;
mod late_work;
pub(crate) mod lateness;
pub(crate) mod limits;
mod lookups;
mod namesakes;
pub(crate) mod out_of_reach;
pub(crate) mod outlived;
pub(crate) mod policy_changes;
pub(crate) mod probation;
mod progress;
pub(crate) mod report;
pub(crate) mod requests;
mod saves;
pub(crate) mod subscriptions;
pub(crate) mod untold;
pub(crate) mod unused;
mod views;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    path::PathBuf,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use bruit_broker::Broker;
use bruit_config::{Config, MeshConfig};
use bruit_env::{BoxFut, Env};
use bruit_gossip::{
    Input, Keyring, MemberState, Mesh, Name, NodeId, Now, Peer, Sealer, Unlisted, Verb, View,
};
use bruit_wire::invitation::Invitation;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    time::Instant,
};

pub use self::namesakes::Namesake;
use self::{
    agenda::Agenda,
    joining::{Joining, PreviousLife, Stage},
    lateness::Lateness,
    limits::Refusals,
    out_of_reach::Partition,
    outlived::Outlived,
    policy_changes::PolicyChanges,
    probation::{Probation, TurnedAway},
    progress::Progress,
    report::MeshReport,
    saves::Saves,
    subscriptions::Subscriptions,
    untold::Untold,
    unused::Unused,
};
pub(super) use self::{dropped::Dropped, late_policies::LATE_FILES, namesakes::Clones, saves::SAVE_TIMEOUT};
use crate::transport::{
    pacing::Pacing,
    patience::{Distances, Patience},
    quic::Pool,
};

/// A status and a body.
pub(crate) type Answer = (u16, Bytes);

/// Answers a peer's request: its method, its path with the query, and its body.
pub(crate) type Answerer = Arc<dyn Fn(String, String, Bytes) -> BoxFut<'static, Answer> + Send + Sync>;

/// Is told of each queue that a barrier empties or deletes here.
type RemovalObserver = Box<dyn Fn(&Name, Verb) + Send + Sync>;

/// Is told of the invitations of a peer.
type Invitee = Box<dyn Fn(NodeId, Vec<Invitation>) + Send + Sync>;

/// When the node has started, and what it knew then.
pub(super) struct Start {
    pub(super) at: Instant,
    pub(super) joining: Joining,
    pub(super) previous_life: PreviousLife,
}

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
    pub(super) previous_life: PreviousLife,
    start: Instant,

    // The machine, and what comes of it.
    pub(super) state: Mutex<Machine>,
    /// Wakes the gossip task after another task has put something into the machine.
    pub(super) woken: Notify,
    pub(super) view: watch::Sender<Arc<View>>,
    pub(super) progress: Progress,
    pub(super) saves: Saves,

    // The state of single modules, kept here because several tasks run their code.
    pub(super) joining: Mutex<Joining>,
    pub(super) agenda: Mutex<Agenda>,
    pub(super) subscriptions: Mutex<Subscriptions>,
    pub(super) route_changes: Mutex<PolicyChanges>,
    pub(super) drop_changes: Mutex<PolicyChanges>,
    pub(super) untold: Mutex<Untold>,
    /// Told when that has got an entry.
    pub(super) has_untold: Notify,
    pub(super) outlived: Mutex<Outlived>,
    pub(super) unused: Mutex<Unused>,
    /// Whether a member may be beyond a partition, or has just come back from one.
    pub(super) is_anybody_silent: AtomicBool,
    pub(super) partition: Mutex<Option<Partition>>,
    /// Told when the agenda has something [to spread](Agenda::to_spread).
    pub(super) has_news_to_spread: Notify,
    /// Told when this node has left its id to a [clone](crate::membership::clones).
    pub(super) has_given_way: Notify,
    /// Whether the address in `me` is a placeholder. Gossip then neither sends nor listens.
    pub(super) lacks_address: AtomicBool,
    /// The last node of this cluster whose packet was ignored for that reason.
    pub(super) last_caller: Mutex<Option<SocketAddr>>,
    /// Peers that were late with an answer, and have given none since.
    pub(super) silent: Mutex<BTreeSet<NodeId>>,
    /// Peers whose clocks are days from this node's while no majority says which is right, each with words like `5d behind`.
    pub(super) far_clocks: Mutex<BTreeMap<NodeId, String>>,
    /// Held while the cluster's keys are changed, so that changes happen one at a time.
    pub(super) changing_keys: tokio::sync::Mutex<()>,
    /// Counters of the gossip socket. A report adds the other figures.
    pub(super) traffic: Mutex<MeshReport>,
    pub(super) refusals: Mutex<Refusals>,

    // Set later, by parts of the node that need the mesh in order to start.
    pub(super) answerer: OnceLock<Answerer>,
    pub(super) removal_observer: OnceLock<RemovalObserver>,
    pub(super) invitee: OnceLock<Invitee>,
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
    pub(super) fn new(
        env: &Env,
        config: &Config,
        broker: &Arc<Broker>,
        me: Peer,
        pool: Option<Arc<Pool>>,
        state: Machine,
        Start { at: start, joining, previous_life }: Start,
    ) -> Self {
        let (view, views) = watch::channel(Arc::new(View::empty(me.id)));
        Self {
            env: env.clone(),
            config: config.mesh.clone(),
            dir: config.data_path.clone(),
            me,
            broker: Arc::clone(broker),
            pacing: pool.as_ref().map_or_else(|| Pacing::new([0; 32]), |pool| Arc::clone(&pool.pacing)),
            distances: Arc::new(Distances::new(me.id, views, pool.clone())),
            pool,
            previous_life,
            start,

            state: Mutex::new(state),
            woken: Notify::new(),
            view,
            progress: Progress::default(),
            saves: Saves::default(),

            joining: Mutex::new(joining),
            agenda: Mutex::default(),
            subscriptions: Mutex::default(),
            route_changes: Mutex::default(),
            drop_changes: Mutex::default(),
            untold: Mutex::default(),
            has_untold: Notify::new(),
            outlived: Mutex::default(),
            unused: Mutex::default(),
            is_anybody_silent: AtomicBool::new(false),
            partition: Mutex::default(),
            has_news_to_spread: Notify::new(),
            has_given_way: Notify::new(),
            lacks_address: AtomicBool::new(false),
            last_caller: Mutex::default(),
            silent: Mutex::default(),
            far_clocks: Mutex::default(),
            changing_keys: tokio::sync::Mutex::default(),
            traffic: Mutex::default(),
            refusals: Mutex::default(),

            answerer: OnceLock::new(),
            removal_observer: OnceLock::new(),
            invitee: OnceLock::new(),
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

    /// Whether the node has got its mesh's names since it started, or has nobody to ask for them.
    pub(super) fn has_settled(&self) -> bool {
        self.joining.lock().has_settled()
    }

    pub(super) fn has_left(&self) -> bool {
        self.joining.lock().has_left()
    }

    /// Whether the mesh's names have arrived since the start.
    pub(super) fn has_joined(&self) -> bool {
        self.joining.lock().stage() == Stage::Joined
    }

    pub(super) fn is_on_probation(&self) -> bool {
        self.state.lock().probation.is_some()
    }

    pub(super) fn talks_to(&self, node: NodeId) -> bool {
        self.state.lock().probation.as_ref().is_none_or(|probation| probation.knows(node))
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

    /// Ask [`Lateness`] about this moment.
    pub(super) fn lateness<T>(&self, ask: impl FnOnce(&mut Lateness, Now) -> T) -> T {
        let now = self.now();
        ask(&mut self.joining.lock().lateness, now)
    }

    /// Have those who wait for a view look again.
    pub(super) fn wake_readers(&self) {
        self.progress.views_shown.raise(self.progress.views_shown.now() + 1);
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
    Now { elapsed: start.elapsed(), wall_ms: env.wall_ms() }
}
