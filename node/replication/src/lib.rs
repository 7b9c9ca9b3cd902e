//! Replication: other nodes keep a copy of what this node accepts, and serve it while this node is away.
//!
//! [`outbound`] keeps a stream open to each replica that [`placement`] picks. A stream starts with a [`handshake`];
//! [`send`] and [`receive`] are its two ends, [`frames`] reads it and [`check`] validates it. [`failover`] serves the
//! topics of absent owners. [`drain`] and [`handover`] retire a node. [`saved`] remembers the replicas across restarts.
//!
//! **Invariants:** a replica confirms after its own sync, and never waits for its own replicas. A publisher never waits
//! longer than a second for other nodes. There is no leader: who serves an owner's messages follows from the view of
//! the mesh, and two who do so at once repeat messages and lose none.

mod check;
pub mod drain;
mod failover;
mod frames;
mod handover;
mod handshake;
mod outbound;
mod placement;
mod receive;
mod report;
mod saved;
mod send;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use bruit_broker::{Broker, Policies};
use bruit_cluster::MeshHandle;
use bruit_config::Config;
use bruit_env::{
    Env, Rising,
    exit::{Exit, Exiting},
};
use bruit_gossip::{NodeId, Peer};
use bruit_wire::peer::Purpose;
use parking_lot::Mutex;
use tokio::{
    select,
    sync::Notify,
    time::{Instant, sleep},
};

pub use self::{
    handover::Handover,
    report::{Owner, ReplicaReport, ReplicationReport},
    saved::numbers_to_leave_out,
};

/// A replica that has confirmed nothing for this long counts as away.
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(750);
/// How often to look for such replicas.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// How often to look when no stream is open.
const IDLE_LOOK: Duration = Duration::from_secs(1);
/// How long a node is passed over that did not confirm in time, or whose disk has failed.
const AVOID: Duration = Duration::from_secs(5);

/// How long a node that has started holds back deliveries, for its replicas to say what consumers have finished.
const RETURNING: Duration = Duration::from_secs(2);

/// Both sides of replication: the streams to replicas, and those from owners.
pub struct Replication {
    env: Env,
    broker: Arc<Broker>,
    mesh: MeshHandle,
    dir: PathBuf,
    min_free: u64,
    state: Mutex<Streams>,
    woken: Notify,
    /// Rises when earlier audits of history stop counting: the policies changed, or a drain began or ended.
    epoch: Rising,
}

#[derive(Default)]
struct Streams {
    /// Nodes that may have copies of this node's messages, as the disk remembers them.
    noted: BTreeSet<NodeId>,
    /// Streams to replicas.
    outbound: BTreeMap<NodeId, Outbound>,
    /// Nodes to pass over for a while.
    avoided: BTreeMap<NodeId, placement::Avoided>,
    /// Streams from nodes whose messages are kept here.
    inbound: BTreeMap<NodeId, Inbound>,
    failover: failover::Failover,
    /// By owner: the node from which its copies came last.
    last_sender: BTreeMap<NodeId, NodeId>,
    /// The absent owners whose topics the streams carry too.
    on_behalf_of: BTreeSet<NodeId>,
    /// Whether the log says last that enough nodes have every message.
    is_safe: bool,
    /// Replicas that get only some topics: those for which a policy wants at least this many extra copies.
    partial: BTreeMap<NodeId, usize>,
    /// The policies of the current epoch, and whether this node is being drained in it.
    epoch_of: (Arc<Policies>, bool),
    /// The epoch for which streams and served topics were last reviewed, and its policies.
    reviewed: (u64, Arc<Policies>),
}

impl Streams {
    /// Whether messages of absent owners were fetched since a stream's handshake. No commit carries those.
    fn is_stale(&self, progress: &StreamProgress) -> bool {
        progress.heard.load(Ordering::Relaxed)
            && progress.covers.load(Ordering::Relaxed) != self.failover.fetched
    }

    /// Whether a replica has the backlog of the topics that its stream carries.
    fn has_all(&self, progress: &StreamProgress) -> bool {
        progress.caught_up.load(Ordering::Relaxed) && !self.is_stale(progress)
    }

    /// Whether a replica has the backlog of every replicated topic.
    fn is_complete(&self, progress: &StreamProgress) -> bool {
        !progress.is_partial() && self.has_all(progress)
    }
}

/// A stream to a replica.
struct Outbound {
    peer: Peer,
    /// Ends the task when it is dropped.
    _stop: Exit,
    progress: Arc<StreamProgress>,
}

/// How far a replica is.
#[derive(Debug, Default)]
struct StreamProgress {
    /// It has said what it has: nothing more is to be learnt from it.
    heard: AtomicBool,
    /// Messages are being fetched from it, or were.
    supplies: AtomicBool,
    /// It has every unfinished message that this node had when it had fetched `covers` chunks: see [`Streams::has_all`].
    caught_up: AtomicBool,
    covers: AtomicU64,
    /// It is not wanted any more, and should forget what it has.
    released: AtomicBool,
    /// See [`Streams::partial`]. 0 for a full replica. Publishers never wait for a partial one.
    tier: usize,
    /// Bytes left of the backlog or history that is being sent.
    bytes_left: AtomicU64,
    /// Retained messages that it lacked at the last audit, and that audit's epoch unless they are being sent.
    history: Mutex<(u64, Option<u64>)>,
}

impl StreamProgress {
    const fn is_partial(&self) -> bool {
        self.tier > 0
    }

    fn note_history(&self, missing: u64, epoch: Option<u64>) {
        *self.history.lock() = (missing, epoch);
    }

    /// Whether the replica has all history. `None` until it has been audited, and sent what it will take, in this epoch.
    fn has_history(&self, epoch: u64) -> Option<bool> {
        let (missing, audited) = *self.history.lock();
        (audited == Some(epoch)).then_some(missing == 0)
    }
}

/// A stream from a node whose messages are kept here.
struct Inbound {
    peer_generation: u64,
    owners: Vec<NodeId>,
    /// Owners whose messages the sender offers, and this node does not take from it.
    left_out: Arc<BTreeSet<u64>>,
    /// Whether the sender has finished the handshake.
    has_merged: bool,
    /// Distinguishes it from a later stream of the same node.
    number: u64,
    /// Ends the stream when it is dropped.
    _stop: Exit,
}

impl Replication {
    /// Begin to copy, and to keep copies for others.
    ///
    /// # Errors
    /// The data directory cannot be read.
    pub async fn start(
        config: &Config,
        env: &Env,
        broker: &Arc<Broker>,
        mesh: &MeshHandle,
        exit: Exiting,
    ) -> io::Result<Arc<Self>> {
        let noted = saved::read(env, &config.data_path).await?;
        let replication = Arc::new(Self {
            env: env.clone(),
            broker: Arc::clone(broker),
            mesh: mesh.clone(),
            dir: config.data_path.clone(),
            min_free: config.journal.min_free_bytes,
            state: Mutex::new(Streams { noted, ..Streams::default() }),
            woken: Notify::new(),
            epoch: Rising::default(),
        });
        // As with relays: a node that has ended releases its sockets.
        let serving = Arc::downgrade(&replication);
        mesh.serve_bulk(
            Purpose::Copy,
            Arc::new(move |from, stream| {
                let Some(replication) = serving.upgrade() else { return };
                let spawn = Arc::clone(&replication.env.background);
                spawn.spawn(Box::pin(async move {
                    if let Err(error) = receive::serve(&replication, from, stream).await {
                        tracing::debug!("{from} copies nothing more to this node: {error}");
                    }
                    replication.woken.notify_one();
                }));
            }),
        );
        broker.hold_back(replication.is_returning());
        env.background.spawn(Box::pin(Arc::clone(&replication).run(exit)));
        Ok(replication)
    }

    async fn run(self: Arc<Self>, exit: Exiting) {
        let started = Instant::now();
        loop {
            let shown = self.mesh.views_shown();
            let view = self.mesh.view();
            self.reconcile(&view).await;
            // A takeover has to know of every deletion that the broker has carried out, or it would undo one.
            let is_pending = self.state.lock().failover.is_pending();
            let view = if is_pending { self.mesh.current_view().await } else { view };
            self.fail_over(&view);
            self.tell_risk(&view);
            if !self.is_returning() || started.elapsed() >= RETURNING {
                self.broker.hold_back(false);
            }
            select! {
                biased;
                () = exit.told() => break,
                () = self.mesh.view_after(shown) => {}
                () = self.woken.notified() => {}
                () = self.next_look() => {}
            }
        }
        // No confirmation comes any more, so no publisher may wait for one.
        for node in std::mem::take(&mut self.state.lock().outbound).into_keys() {
            self.broker.commits().outbox.leave(node.bits());
        }
    }

    /// Wait until it is time to look again: soon while a node is silent or passed over, or a replica is late.
    async fn next_look(&self) {
        let (is_calm, has_streams) = {
            let state = self.state.lock();
            let is_calm = state.avoided.is_empty() && !state.failover.is_pending();
            (is_calm, !state.outbound.is_empty())
        };
        let is_returning = self.is_returning();
        if is_calm && !has_streams && !is_returning {
            return sleep(IDLE_LOOK).await;
        }
        let calm_until = Instant::now() + IDLE_LOOK;
        loop {
            sleep(LOOK_EVERY).await;
            if !is_calm || is_returning || Instant::now() >= calm_until || !self.late().is_empty() {
                return;
            }
        }
    }

    /// Replicas that have not confirmed a batch in time.
    fn late(&self) -> BTreeSet<NodeId> {
        let timeout = u64::try_from(CONFIRM_TIMEOUT.as_millis()).unwrap_or(0);
        let limit = self.broker.clock().now().saturating_sub(timeout);
        self.broker.commits().outbox.overdue(limit).into_iter().map(NodeId::new).collect()
    }

    /// Start a new epoch if one is due. Return the epoch, and whether this node is being drained.
    fn audit_epoch(&self) -> (u64, bool) {
        let mut state = self.state.lock();
        let view = self.mesh.view();
        let (policies, is_draining) = (self.broker.policies(), handover::is_leaving(&view, view.me()));
        if !Arc::ptr_eq(&policies, &state.epoch_of.0) || is_draining != state.epoch_of.1 {
            state.epoch_of = (policies, is_draining);
            self.epoch.raise(self.epoch.now() + 1);
        }
        (self.epoch.now(), is_draining)
    }

    /// This node's generation, as the mesh knows it. It may rise while the node runs.
    fn generation(&self) -> u64 {
        let view = self.mesh.view();
        view.member(view.me()).map_or(0, |me| me.peer.generation)
    }

    /// Whether some node may know what consumers have finished while this one was away.
    fn is_returning(&self) -> bool {
        let state = self.state.lock();
        let has_told = |node: &NodeId| {
            state.outbound.get(node).is_some_and(|outbound| outbound.progress.heard.load(Ordering::Relaxed))
        };
        !state.noted.iter().all(has_told)
    }
}

impl std::fmt::Debug for Replication {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Replication").finish_non_exhaustive()
    }
}
