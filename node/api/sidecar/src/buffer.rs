//! The buffer: takes publishes onto this host's disk, and forwards them to the mesh.
//!
//! It is a node without sockets, in which each topic has the channel [`CHANNEL`]. `store` adds a key and a `stamp` to each
//! message. `forward` reads the oldest ones of a topic, sends them as a `batch` that suits the `line`, and acts on the `verdict`.
//! `preflight` and `retry` spare the line uploads that are in vain, and the `reserve` lets topics pass one that fills the buffer.
//!
//! **Invariants:** a message is finished only after a node's success for it. A topic has one request under way, which begins with
//! its oldest message. So a request that lands late, or again after a crash, can repeat messages but cannot overtake any.

pub(crate) mod barrier;
mod batch;
pub(crate) mod damage;
mod forward;
mod http;
mod line;
mod preflight;
mod published;
pub(crate) mod reporter;
mod reserve;
mod retry;
mod sqs;
mod sqs_batch;
mod stamp;
mod status;
mod store;
mod verdict;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
    time::Duration,
};

use bruit_broker::Broker;
use bruit_client::nodes::Nodes;
use bruit_env::{
    Env,
    exit::{self, Exit, Exiting},
};
use bruit_http::local::LocalNode;
use bruit_policy::{ERRORS, EVENTS};
use bruit_wire::{ChannelName, TopicName};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, RwLock, Semaphore},
    time::{Instant, sleep, timeout},
};

use self::{
    damage::Damage, forward::Lane, line::Line, preflight::Sizes, published::Corrections, reserve::Reserve,
    stamp::Clock, status::Measured,
};
pub use self::{
    status::{Backlog, Status},
    store::Refusal,
    verdict::{Cause, Hold},
};

/// The channel in which messages wait for the mesh, and the one for those that it has rejected.
pub const CHANNEL: &str = "upstream";
pub(crate) const DEAD_CHANNEL: &str = "upstream.dead";
/// Most topics with a request under way.
const REQUESTS_MAX: usize = 8;
/// How often a stop looks whether all is forwarded.
const STOP_POLL: Duration = Duration::from_millis(20);
/// How long a stop waits for a response of a mesh that was out of reach. It is enough for a TLS handshake over a satellite.
const LAST_TRY: Duration = Duration::from_secs(3);

/// See the [module](self). It runs until it is [closed](Self::close).
#[derive(derive_more::Debug)]
#[debug("Buffer {{ .. }}")]
pub struct Buffer {
    env: Env,
    local: LocalNode,
    broker: Arc<Broker>,
    nodes: Nodes,
    /// The sidecar's name among the nodes' clients.
    name: String,
    channel: ChannelName,
    dead_channel: ChannelName,
    state: Mutex<State>,
    /// One for each request. They are handed out in turn, so no topic starves.
    turns: Semaphore,
    /// Shared by the requests under way, unless one needs the line alone. It is handed out in turn too.
    line_use: RwLock<()>,
    /// Held instead by a request that was too slow even alone. Those wait only for each other.
    slow_use: tokio::sync::Mutex<()>,
    /// Ends the long pauses of held topics.
    hastened: Notify,
    /// Held by the one topic that tries while all are held.
    scout: tokio::sync::Mutex<()>,
    /// `None` until their file is read.
    corrections: tokio::sync::Mutex<Option<Corrections>>,
    damage: Damage,
    exit: Exit,
    exiting: Exiting,
}

struct State {
    /// The topics that have a forwarding task.
    lanes: BTreeMap<TopicName, Lane>,
    measured: BTreeMap<TopicName, Measured>,
    /// As of the last survey or rejection.
    with_dead_letters: BTreeSet<TopicName>,
    reserve: Reserve,
    /// What holds all topics.
    hold: Option<Hold>,
    /// Whether anything has responded since the start, and since the last failure to reach a node.
    is_in_touch: bool,
    /// The mesh's `--max-msg-size`, and when a message was last rejected for it.
    message_max: Option<(usize, Instant)>,
    /// What a node has answered when it was asked for its limits, and when.
    limits: Option<(Sizes, Instant)>,
    line: Line,
    clock: Clock,
    last_success: Option<Instant>,
    forwarded: u64,
}

impl State {
    fn was_unreachable(&self) -> bool {
        self.hold.as_ref().is_some_and(|hold| hold.cause == Cause::Unreachable)
    }
}

impl Buffer {
    /// Begin to forward what is in `local`, which `bruit_node::open_buffer` makes. This waits for no node.
    ///
    /// # Panics
    /// Never: the channels' names are valid.
    pub fn start(local: LocalNode, nodes: &Nodes, name: &str) -> Arc<Self> {
        // No publisher waits for a failover.
        nodes.allow_slow_line();
        let node = local.queues.node();
        let (env, broker) = (node.env.clone(), Arc::clone(&node.broker));
        let (exit, exiting) = exit::channel();
        let state = State {
            lanes: BTreeMap::new(),
            measured: BTreeMap::new(),
            with_dead_letters: BTreeSet::new(),
            reserve: Reserve::beyond(local.size),
            hold: None,
            is_in_touch: false,
            message_max: None,
            limits: None,
            line: Line::default(),
            clock: Clock::new(u64::from_le_bytes(env.random()), Instant::now()),
            last_success: None,
            forwarded: 0,
        };
        let [channel, dead_channel] =
            [CHANNEL, DEAD_CHANNEL].map(|name| ChannelName::new(name).expect("a valid name"));
        let buffer = Arc::new(Self {
            env,
            damage: Damage::new(local.was_damaged),
            local,
            broker,
            nodes: nodes.clone(),
            name: name.to_owned(),
            channel,
            dead_channel,
            state: state.into(),
            turns: Semaphore::new(REQUESTS_MAX),
            line_use: RwLock::default(),
            slow_use: tokio::sync::Mutex::default(),
            hastened: Notify::new(),
            scout: tokio::sync::Mutex::default(),
            corrections: tokio::sync::Mutex::default(),
            exit,
            exiting,
        });
        // Before any request can take these topics for empty.
        for (topic, _) in buffer.backlogs().filter(|(_, backlog)| backlog.messages > 0) {
            buffer.wake(&topic, None);
        }
        buffer.env.spawn_until(&buffer.exiting, Arc::clone(&buffer).survey());
        buffer
    }

    /// Whether publishes to a topic belong in a buffer. The others are passed on: ephemeral topics are never on a disk, and only
    /// a node knows whether it has reserved its own.
    pub fn takes(topic: &TopicName) -> bool {
        !topic.is_ephemeral() && ![EVENTS, ERRORS].contains(&topic.as_str())
    }

    /// Find out whether an outage still lasts, before a [`flush`](Self::flush) goes by that. The last try may be 20 s ago.
    pub(crate) async fn recheck_outage(&self, patience: Duration) {
        let is_cut_off = || {
            let state = self.state.lock();
            state.was_unreachable() && !state.is_in_touch
        };
        if self.state.lock().was_unreachable() {
            self.hasten();
        }
        let waiting = async {
            while is_cut_off() {
                sleep(STOP_POLL).await;
            }
        };
        let _ = timeout(patience.min(LAST_TRY), waiting).await;
    }

    /// Wait up to `patience`, for as long as the mesh is taking messages.
    pub async fn flush(&self, patience: Duration) {
        let is_moving = || {
            let state = self.state.lock();
            // The hold lasts until the first batch is stored, which takes a while on a slow link.
            let is_resuming = state.was_unreachable() && state.is_in_touch;
            (state.hold.is_none() || is_resuming) && state.lanes.values().any(|lane| lane.hold.is_none())
        };
        let flushing = async {
            while is_moving() {
                self.nodes.end_pauses();
                sleep(STOP_POLL).await;
            }
        };
        let _ = timeout(patience, flushing).await;
    }

    /// Wait up to `patience` until no message is left, also while topics are held.
    pub async fn drain(&self, patience: Duration) {
        let draining = async {
            while self.status().all.messages > 0 {
                self.hasten();
                sleep(5 * STOP_POLL).await;
            }
        };
        let _ = timeout(patience, draining).await;
    }

    /// Stop forwarding, write what is finished, and free the directory.
    pub async fn close(&self) {
        self.exit.tell();
        self.save_damage().await;
        let Backlog { messages, dead_letters, .. } = self.status().all;
        if messages + dead_letters > 0 {
            tracing::warn!(
                messages,
                dead_letters,
                "the buffer is not empty: keep its directory for the next start"
            );
        }
        self.local.exit.tell();
        self.ended().await;
    }

    /// Resolves once it stores nothing any more. Unless it was closed, a bug has ended it.
    pub async fn ended(&self) {
        self.local.ended.told().await;
    }

    /// The bounds on what applications may send.
    pub(crate) fn limits(&self) -> &bruit_broker::Limits {
        &self.local.queues.node().config.limits
    }

    /// Count a connection's incomplete commands. Return whether all together hold too many bytes.
    pub(crate) fn track_unfinished_input(&self, before: usize, now: usize) -> bool {
        self.broker.connections().track_unfinished_input(before, now)
    }

    fn dir(&self) -> &Path {
        &self.local.queues.node().config.data_path
    }

    fn now(&self) -> stamp::Now {
        stamp::Now { instant: Instant::now(), wall_ms: self.env.wall_ms() }
    }
}
