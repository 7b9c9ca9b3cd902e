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

use bruit_broker::{Broker, Topic};
use bruit_config::{Config, MeshConfig};
use bruit_env::{BoxFut, Env, Rising};
use bruit_gossip::{
    BoundaryId, Entry, Input, Keyring, Mesh, Name, NodeId, Now, Peer, SealError, Sealer, Verb, View,
};
use bruit_wire::TopicKey;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    time::{Instant, timeout},
};

use super::{
    agenda::Agenda,
    joining::{Joining, PreviousLife, Stage},
    lateness::Lateness,
    quic::Pool,
    report::MeshReport,
    subscriptions::Subscriptions,
};

/// Log the senders of refused packets at most this often.
const NAMED_EVERY: Duration = Duration::from_secs(60);
/// Longest wait for a save. A failing disk is reported elsewhere.
pub(super) const SAVE_TIMEOUT: Duration = Duration::from_secs(5);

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

    /// When a name or its topic was last deleted; 0 if nobody remembers, or the deletion has positions.
    pub(super) fn deleted_until_ms(&self, name: &Name) -> u64 {
        let mesh = &self.state.lock().mesh;
        if mesh.was_deleted_at_positions(name) { 0 } else { mesh.deleted_ms(name) }
    }

    /// Whether a name was made and not deleted since. The view may not show that yet.
    pub(super) fn exists(&self, name: &Name) -> bool {
        self.state.lock().mesh.made_ms(name).is_some()
    }

    pub(super) fn owner_of(&self, key: &TopicKey) -> NodeId {
        key.owner().map_or(self.id(), NodeId::new)
    }

    /// Whether this node is the one to count a topic's messages, of all that may serve them.
    pub(super) fn answers_for(&self, topic: &Topic) -> bool {
        let Some(owner) = topic.key().owner().map(NodeId::new) else { return true };
        let view = self.view();
        let first = view.failover_nodes(owner).chain(view.orphaned_replicas(owner)).next();
        // An owner that is back answers for itself, even before its stream has ended the failover.
        view.member(owner).is_none_or(|owner| !owner.is_live())
            && first.is_none_or(|it| it.peer.id == view.me())
    }

    /// Have those who wait for a view look again.
    pub(super) fn wake_readers(&self) {
        self.views_shown.raise(self.views_shown.now() + 1);
    }

    /// Carry out late news in a task of its own. The node has not joined before that ends.
    pub(super) fn catch_up_in_background<F>(self: &Arc<Self>, work: impl FnOnce(Arc<Self>) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.catching_up.fetch_add(1, Relaxed);
        let work = work(Arc::clone(self));
        let core = Arc::clone(self);
        self.env.background.spawn(Box::pin(async move {
            work.await;
            core.catching_up.fetch_sub(1, Relaxed);
            core.woken.notify_one();
        }));
    }

    /// Add entries to a command once the journal has what was done so far. Until then, others must not rely on it.
    pub(super) fn record_when_stored(self: &Arc<Self>, name: &Name, id: BoundaryId, entries: Vec<Entry>) {
        let core = Arc::clone(self);
        let name = name.clone();
        self.env.background.spawn(Box::pin(async move {
            if core.broker.settled(core.broker.barrier()).await.is_ok() {
                core.with_mesh(|mesh, now| mesh.record(now, &name, id, &entries));
            }
        }));
    }

    pub(super) fn has_caught_up(&self) -> bool {
        self.catching_up.load(Relaxed) == 0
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
