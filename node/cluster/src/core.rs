//! What the tasks of the mesh share: the machine, the seals, and access to everything else.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    path::PathBuf,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bruit_broker::Broker;
use bruit_config::{Config, MeshConfig};
use bruit_env::{BoxFut, Env, Rising};
use bruit_gossip::{Input, Keyring, Mesh, NodeId, Now, Peer, SealError, Sealer, Seniority, View};
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    time::{Instant, timeout},
};

use super::{quic::Pool, report::MeshReport};

/// Log the senders of refused packets at most this often.
const NAMED_EVERY: Duration = Duration::from_secs(60);
/// Longest wait for a save. A failing disk is reported elsewhere.
pub(super) const SAVE_TIMEOUT: Duration = Duration::from_secs(5);

/// A status and a body.
pub(crate) type Answer = (u16, Bytes);

/// Answers a peer's request: its method, its path with the query, and its body.
pub(crate) type Answerer = Arc<dyn Fn(String, String, Bytes) -> BoxFut<'static, Answer> + Send + Sync>;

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
    /// Whether the node has left the mesh. It then joins no other node until told to.
    pub(super) left: AtomicBool,
    /// Whether the mesh's names have arrived since the start: the view shows them, and the broker has their channels.
    pub(super) has_names: AtomicBool,
    /// Whether the node has found, since it started, that there is nobody to join.
    pub(super) has_nobody: AtomicBool,
    /// Whether some seed has been silent at every attempt since the start.
    pub(super) misses_seed: AtomicBool,
    pub(super) seniority: Mutex<Seniority>,
    /// Whether news may be held up: a member has lately come back or not answered, or this node has stood still.
    pub(super) is_catching_up: AtomicBool,
    /// Whether the mesh consists of new nodes that wait for a seed.
    pub(super) is_waiting: AtomicBool,
    /// Whether it does, or did a moment ago.
    pub(super) is_provisional: AtomicBool,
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

/// Dropped packets, by reason.
#[derive(Default)]
pub(super) struct Dropped {
    pub(super) counts: BTreeMap<&'static str, u64>,
    named: BTreeMap<&'static str, Instant>,
}

/// How many saves were asked for, and how many are done.
#[derive(Default)]
pub(super) struct Saves {
    pub(super) asked: AtomicU64,
    pub(super) saved: Rising,
    /// How many were attempted, with or without success.
    pub(super) tried: Rising,
    pub(super) urgent: AtomicBool,
    pub(super) woken: Notify,
}

impl Saves {
    /// Ask for a save after names or members have changed.
    pub(super) fn ask(&self) {
        self.asked.fetch_add(1, Relaxed);
        self.woken.notify_one();
    }

    /// Wait until all changes so far are on disk. Return whether they got there in time.
    pub(super) async fn settled(&self) -> bool {
        timeout(SAVE_TIMEOUT, self.saved.reaches(self.urge())).await.is_ok()
    }

    /// Wait until the names are saved, but give up as soon as a write fails.
    pub(super) async fn settled_at_first_try(&self) -> bool {
        let target = self.urge();
        let _ = timeout(SAVE_TIMEOUT, self.tried.reaches(target)).await;
        self.saved.now() >= target
    }

    /// Ask for a save without delay, and return its number.
    fn urge(&self) -> u64 {
        let target = self.asked.fetch_add(1, Relaxed) + 1;
        self.urgent.store(true, Relaxed);
        self.woken.notify_one();
        target
    }
}

impl Core {
    pub(super) fn new(
        env: &Env,
        config: &Config,
        broker: &Arc<Broker>,
        me: Peer,
        pool: Option<Arc<Pool>>,
        state: Machine,
        start: Instant,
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
            left: AtomicBool::new(false),
            has_names: AtomicBool::new(false),
            has_nobody: AtomicBool::new(false),
            misses_seed: AtomicBool::new(true),
            seniority: Mutex::default(),
            is_catching_up: AtomicBool::new(false),
            is_waiting: AtomicBool::new(false),
            is_provisional: AtomicBool::new(false),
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
        let stays_out = self.pool.is_none() || self.left.load(Relaxed);
        self.has_names.load(Relaxed) || self.has_nobody.load(Relaxed) || stays_out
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

impl Dropped {
    /// Count a packet that could not be opened, and log its sender now and then.
    pub(super) fn note(&mut self, from: SocketAddr, why: SealError) {
        let reason = why.as_str();
        let count = self.counts.entry(reason).or_default();
        *count += 1;
        let count = *count;
        if !self.claim_warning(reason) {
            return;
        }
        match why {
            SealError::Key => tracing::warn!(
                "{from} sends packets that this node cannot open ({count} so far): it has another cluster name \
                 or secret. Give it this cluster's, or stop it from joining here"
            ),
            SealError::SameNode => tracing::error!(
                "{from} runs under this node's id: its data directory is a copy of this one's. Stop it and \
                 give it an empty --data-path"
            ),
            other => tracing::warn!("a packet from {from} was dropped ({count} so far): {}", other.as_str()),
        }
    }

    /// Warn now and then about a peer that knows the secret but has other certificates.
    pub(super) fn note_certificates(&mut self, peer: &Peer, error: &std::io::Error) {
        if self.claim_warning("certificate") {
            tracing::warn!(
                "no connection to node {} at {}: the certificate of one is not accepted by the other ({error}). \
                 Give both certificates of one authority, or stop it from joining here",
                peer.id,
                peer.mesh()
            );
        }
    }

    /// Allow one warning per reason every [`NAMED_EVERY`]. Return whether this one may be logged.
    fn claim_warning(&mut self, reason: &'static str) -> bool {
        let now = Instant::now();
        let may = self.named.get(reason).is_none_or(|named| now - *named >= NAMED_EVERY);
        if may {
            self.named.insert(reason, now);
        }
        may
    }
}
