//! What the tasks of the mesh share: the machine, the seals, and access to everything else.

mod dropped;
mod late_work;
mod lookups;
mod saves;

use std::{
    collections::BTreeSet,
    path::PathBuf,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bruit_broker::Broker;
use bruit_config::{Config, MeshConfig};
use bruit_env::{BoxFut, Env, Rising};
use bruit_gossip::{Input, Keyring, Mesh, Name, NodeId, Now, Peer, Sealer, Verb, View};
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    time::Instant,
};

use self::saves::Saves;
pub(super) use self::{dropped::Dropped, saves::SAVE_TIMEOUT};
use super::{
    agenda::Agenda,
    joining::{Joining, PreviousLife, Stage},
    lateness::Lateness,
    quic::Pool,
    report::MeshReport,
    subscriptions::Subscriptions,
};

/// A status and a body.
pub(crate) type Answer = (u16, Bytes);

/// Answers a peer's request: its method, its path with the query, and its body.
pub(crate) type Answerer = Arc<dyn Fn(String, String, Bytes) -> BoxFut<'static, Answer> + Send + Sync>;

type RemovalObserver = Box<dyn Fn(&Name, Verb) + Send + Sync>;

/// When the node has started, and what it knew then.
pub(super) struct Start {
    pub(super) at: Instant,
    pub(super) joining: Joining,
    pub(super) previous_life: PreviousLife,
}

pub(super) struct Core {
    pub(super) env: Env,
    pub(super) config: MeshConfig,
    pub(super) dir: PathBuf,
    pub(super) me: Peer,
    pub(super) broker: Arc<Broker>,
    /// `None` when the mesh is off. This node is then its only member.
    pub(super) pool: Option<Arc<Pool>>,
    pub(super) view: watch::Sender<Arc<View>>,
    pub(super) views_shown: Rising,
    pub(super) state: Mutex<Machine>,
    /// Wakes the gossip task after another task has put something into the machine.
    pub(super) woken: Notify,
    pub(super) saves: Saves,
    /// Held while the cluster's keys are changed, so that changes happen one at a time.
    pub(super) changing_keys: tokio::sync::Mutex<()>,
    /// Rises whenever this node's own topics or channels change.
    pub(super) own_changes: Rising,
    /// The number of the latest change of this node's topics that readers of the view see.
    pub(super) shown_changes: Rising,
    /// How many pieces of news peers have brought ahead of gossip, and how many of them the broker has followed.
    pub(super) news_heard: AtomicU64,
    pub(super) news_followed: Rising,
    /// Answers the questions of peers.
    pub(super) answerer: OnceLock<Answerer>,
    /// Peers that were late with an answer, and have given none since.
    pub(super) silent: Mutex<BTreeSet<NodeId>>,
    pub(super) joining: Mutex<Joining>,
    pub(super) previous_life: PreviousLife,
    pub(super) agenda: Mutex<Agenda>,
    pub(super) subscriptions: Mutex<Subscriptions>,
    /// Told when the agenda has something [to spread](Agenda::to_spread).
    pub(super) has_news_to_spread: Notify,
    pub(super) removal_observer: OnceLock<RemovalObserver>,
    /// How many views had been shown when the broker last got the policies.
    pub(super) policies_followed: Rising,
    /// How many tasks carry out late news that needs the disk.
    catching_up: AtomicU64,
    /// Counters of the gossip socket. A report adds the other figures.
    pub(super) traffic: Mutex<MeshReport>,
    start: Instant,
}

/// Locked only briefly, never across an await.
pub(super) struct Machine {
    pub(super) mesh: Mesh,
    pub(super) sealer: Sealer,
    pub(super) keyring: Keyring,
    pub(super) dropped: Dropped,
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
        let view = watch::Sender::new(Arc::new(View::empty(me.id)));
        Self {
            changing_keys: tokio::sync::Mutex::default(),
            env: env.clone(),
            config: config.mesh.clone(),
            dir: config.data_path.clone(),
            me,
            broker: Arc::clone(broker),
            pool,
            view,
            views_shown: Rising::default(),
            state: Mutex::new(state),
            woken: Notify::new(),
            saves: Saves::default(),
            own_changes: Rising::default(),
            shown_changes: Rising::default(),
            news_heard: AtomicU64::new(0),
            news_followed: Rising::default(),
            answerer: OnceLock::new(),
            silent: Mutex::default(),
            joining: Mutex::new(joining),
            previous_life,
            agenda: Mutex::default(),
            subscriptions: Mutex::default(),
            has_news_to_spread: Notify::new(),
            removal_observer: OnceLock::new(),
            policies_followed: Rising::default(),
            catching_up: AtomicU64::new(0),
            traffic: Mutex::default(),
            start,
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

    /// Ask [`Lateness`] about this moment.
    pub(super) fn lateness<T>(&self, ask: impl FnOnce(&mut Lateness, Now) -> T) -> T {
        let now = self.now();
        ask(&mut self.joining.lock().lateness, now)
    }

    /// Have those who wait for a view look again.
    pub(super) fn wake_readers(&self) {
        self.views_shown.raise(self.views_shown.now() + 1);
    }

    pub(super) fn pool(&self) -> std::io::Result<&Pool> {
        self.pool.as_deref().ok_or_else(|| std::io::Error::other("the mesh is off"))
    }

    pub(super) fn view(&self) -> Arc<View> {
        Arc::clone(&self.view.borrow())
    }

    pub(super) fn report(&self, tcp_connections: u64) -> MeshReport {
        let mut report = MeshReport { tcp_connections, ..self.traffic.lock().clone() };
        if let Some(pool) = &self.pool {
            report.enabled = true;
            report.quic_connections = pool.connections() as u64;
            report.handshakes_failed = pool.handshakes_failed.load(Relaxed);
            report.other_cluster = pool.other_cluster.load(Relaxed);
        }
        let (now, state) = (self.now(), self.state.lock());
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
