//! Copies: other nodes keep what this one takes, and it keeps what they take.
//!
//! In reading order: [`placement`] says which node should keep copies; [`send`] is the stream to such a replica, and
//! [`receive`] its other end; [`frames`] reads both, [`check`] what comes in. [`failover`] serves what an owner that is
//! away has left. [`saved`] remembers who may have copies. This module keeps the wanted streams: it compares them with
//! the existing ones whenever the mesh changes, a stream ends, or time has passed.
//!
//! **Invariants:** a replica confirms after its own sync, and never waits for its own replicas. A publisher never waits
//! longer than a second for other nodes. There is no leader: who serves an owner's messages follows from the view of
//! the mesh, and two who do so at once repeat messages and lose none.

mod check;
pub mod drain;
mod failover;
mod frames;
mod handover;
mod placement;
mod receive;
mod report;
mod saved;
mod send;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::PathBuf,
    sync::{Arc, atomic::AtomicBool, atomic::Ordering},
    time::Duration,
};

use bruit_broker::Broker;
use bruit_cluster::MeshHandle;
use bruit_config::Config;
use bruit_env::{
    Env,
    exit::{self, Exit, Exiting},
};
use bruit_gossip::{NodeId, Peer, View, rank};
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
/// The same for a node to which the stream broke off.
const AVOID_BRIEFLY: Duration = Duration::from_millis(250);
/// The same for a node that does not keep copies.
const AVOID_LONG: Duration = Duration::from_secs(60);
/// How long a node that has started holds back deliveries, for its replicas to say what consumers have finished.
const RETURNING: Duration = Duration::from_secs(2);

/// Both sides of copying: the streams to replicas, and those from owners.
pub struct Replication {
    env: Env,
    broker: Arc<Broker>,
    mesh: MeshHandle,
    dir: PathBuf,
    min_free: u64,
    state: Mutex<Streams>,
    woken: Notify,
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
    /// For which absent owners the streams speak too.
    on_behalf_of: BTreeSet<NodeId>,
    /// Whether the log says last that enough nodes have every message.
    is_safe: bool,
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
    /// It has everything.
    caught_up: AtomicBool,
    /// It is not wanted any more, and should forget what it has.
    released: AtomicBool,
}

/// A stream from a node whose messages are kept here.
struct Inbound {
    peer_generation: u64,
    owners: Vec<NodeId>,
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
        });
        // As with relays: a node that has ended releases its sockets.
        let serving = Arc::downgrade(&replication);
        mesh.serve_replication(Arc::new(move |from, stream| {
            let Some(replication) = serving.upgrade() else { return };
            let spawn = Arc::clone(&replication.env.background);
            spawn.spawn(Box::pin(async move {
                if let Err(error) = receive::serve(&replication, from, stream).await {
                    tracing::debug!("{from} copies nothing more to this node: {error}");
                }
                replication.woken.notify_one();
            }));
        }));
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
            self.fail_over(&view).await;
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
        self.state.lock().outbound.clear();
    }

    /// Wait until it is time to look again: soon while a node is silent or passed over, or a replica is late.
    async fn next_look(&self) {
        let (is_calm, has_streams) = {
            let state = self.state.lock();
            let is_calm = state.avoided.is_empty() && state.failover.silent.is_empty();
            (is_calm, !state.outbound.is_empty())
        };
        let is_returning = self.is_returning();
        if !has_streams && !is_returning {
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

    /// Open missing streams to replicas, and end those that are not wanted.
    async fn reconcile(self: &Arc<Self>, view: &View) {
        let now = Instant::now();
        let outbox = &self.broker.commits().outbox;
        let late = self.late();
        let missing = {
            let mut state = self.state.lock();
            let generation = |node: &NodeId| view.member(*node).map(|member| member.peer.generation);
            state.avoided.retain(|node, avoided| avoided.lasts(now, generation(node)));
            for node in &late {
                let generation = generation(node).unwrap_or(0);
                state.avoided.insert(*node, placement::Avoided { generation, until: now + AVOID });
            }
            // Others serve the messages of a node that has left, once it sends them nothing more.
            let has_left = self.mesh.has_left();
            let begins_anew = self.broker.take_resync_request();
            let is_there = |outbound: &Outbound| {
                let member = view.member(outbound.peer.id);
                member.is_some_and(|member| {
                    member.is_live() && member.peer.generation == outbound.peer.generation
                })
            };
            // Dropping one ends its task.
            state.outbound.retain(|node, outbound| {
                let stays = is_there(outbound) && !late.contains(node) && !has_left && !begins_anew;
                if !stays {
                    outbox.leave(node.bits());
                }
                stays
            });
            self.send_on_behalf_of(&mut state, view);
            let strangers = self.strangers(&state, view);
            state.noted.extend(strangers);
            self.release_surplus(&mut state, view);
            if has_left { Vec::new() } else { self.wanted(&state, view) }
        };
        for peer in missing {
            self.open(peer).await;
        }
        self.tell_whether_alone();
    }

    /// Nodes that have copies and hear nothing of the owner, although it is this node, or one for which this node speaks
    /// and comes first.
    fn strangers(&self, state: &Streams, view: &View) -> Vec<NodeId> {
        let me = view.me();
        let own = view.orphaned_replicas(me).map(|member| member.peer.id);
        let served = state.on_behalf_of.iter().flat_map(|owner| {
            let nodes = view.orphaned_replicas(*owner).map(|member| member.peer.id);
            nodes.filter(move |node| *node != me && rank(*owner, me) > rank(*owner, *node))
        });
        own.chain(served).collect()
    }

    /// Begin all streams again if they are to speak for other owners than before.
    fn send_on_behalf_of(&self, state: &mut Streams, view: &View) {
        let owners = state.failover.to_replicate(handover::is_leaving(view, view.me()));
        if owners == state.on_behalf_of {
            return;
        }
        let outbox = &self.broker.commits().outbox;
        for node in std::mem::take(&mut state.outbound).into_keys() {
            outbox.leave(node.bits());
        }
        outbox.send_on_behalf_of(owners.iter().map(|owner| owner.bits()).collect());
        state.on_behalf_of = owners;
    }

    /// The nodes to which a stream is missing: those that have copies already, then new ones.
    fn wanted(&self, state: &Streams, view: &View) -> Vec<Peer> {
        let others = self.others(view);
        let is_free = |node: &NodeId| !state.outbound.contains_key(node) && !state.avoided.contains_key(node);
        let known = state.noted.iter().filter(|node| is_free(node)).filter_map(|node| view.member(*node));
        let mut wanted: Vec<Peer> =
            known.filter(|member| member.is_live()).map(|member| member.peer).collect();
        let mut replicas: Vec<NodeId> = state.outbound.keys().copied().collect();
        replicas.extend(wanted.iter().map(|peer| peer.id));
        while replicas.iter().filter(|node| !handover::is_leaving(view, **node)).count() < others {
            let Some(peer) = placement::choose(view, &replicas, |node| !is_free(&node)) else { break };
            replicas.push(peer.id);
            wanted.push(peer);
        }
        wanted
    }

    /// Let go of a replica beyond the wanted ones, once the others have everything.
    fn release_surplus(&self, state: &mut Streams, view: &View) {
        let me = view.me();
        let replicas = state.outbound.iter().map(|(node, outbound)| {
            let StreamProgress { caught_up, released, .. } = &*outbound.progress;
            placement::Candidate {
                node: *node,
                is_leaving: handover::is_leaving(view, *node),
                has_all: caught_up.load(Ordering::Relaxed),
                is_released: released.load(Ordering::Relaxed),
            }
        });
        let surplus = placement::surplus(me, &replicas.collect::<Vec<_>>(), self.others(view));
        if let Some(outbound) = surplus.and_then(|node| state.outbound.get(&node)) {
            outbound.progress.released.store(true, Ordering::Relaxed);
            self.broker.commits().outbox.wake(outbound.peer.id.bits());
        }
    }

    /// Open a stream to a replica. It is noted first, so that it is asked after a restart.
    async fn open(self: &Arc<Self>, peer: Peer) {
        let noted = {
            let mut state = self.state.lock();
            state.noted.insert(peer.id).then(|| state.noted.clone())
        };
        if let Some(noted) = noted
            && let Err(error) = saved::write(&self.env, &self.dir, &noted).await
        {
            tracing::warn!("cannot note who keeps copies: {error}; nobody is asked to");
            self.state.lock().noted.remove(&peer.id);
            return;
        }
        let (stop, stopped) = exit::channel();
        let progress = Arc::new(StreamProgress::default());
        let outbound = Outbound { peer, _stop: stop, progress: Arc::clone(&progress) };
        let mut state = self.state.lock();
        state.outbound.insert(peer.id, outbound);
        let owners: Vec<u64> =
            [self.mesh.node_id()].iter().chain(&state.on_behalf_of).map(|owner| owner.bits()).collect();
        drop(state);
        let replication = Arc::clone(self);
        self.env.background.spawn(Box::pin(async move {
            let ended = send::run(&replication, &peer, owners, &progress, &stopped).await;
            replication.ended(&peer, ended, &progress).await;
        }));
    }

    /// Note that a stream to a replica has ended.
    async fn ended(&self, peer: &Peer, ended: Result<(), send::Ended>, progress: &Arc<StreamProgress>) {
        let mut forgotten = None;
        {
            let mut state = self.state.lock();
            if !state.outbound.get(&peer.id).is_some_and(|outbound| Arc::ptr_eq(&outbound.progress, progress))
            {
                // The stream was given up, and another one may have taken its place.
                return;
            }
            state.outbound.remove(&peer.id);
            self.broker.commits().outbox.leave(peer.id.bits());
            let (backoff, has_copies) = match &ended {
                Ok(()) => (Duration::ZERO, false),
                Err(send::Ended::Refused(_)) => (AVOID_LONG, false),
                Err(send::Ended::Failed(_)) => (AVOID, true),
                Err(send::Ended::Lost(_)) => (AVOID_BRIEFLY, true),
            };
            let until = Instant::now() + backoff;
            state.avoided.insert(peer.id, placement::Avoided { generation: peer.generation, until });
            if !has_copies {
                state.noted.remove(&peer.id);
                forgotten = Some(state.noted.clone());
            }
        }
        match ended {
            Ok(()) => tracing::info!("{} keeps no more copies for this node", peer.id),
            Err(why) => tracing::info!("{} does not keep copies for this node now: {why}", peer.id),
        }
        if let Some(noted) = forgotten
            && let Err(error) = saved::write(&self.env, &self.dir, &noted).await
        {
            tracing::warn!("cannot note that {} keeps no copies: {error}", peer.id);
        }
        self.woken.notify_one();
    }

    /// Refuse publishes while there are too few replicas, if that is wanted.
    fn tell_whether_alone(&self) {
        let outbox = &self.broker.commits().outbox;
        let config = outbox.config();
        if config.refuses_alone() {
            let is_alone = outbox.counted() < config.others_synced();
            self.broker.refuse_alone(is_alone.then_some(config.synced));
        }
    }
}

impl std::fmt::Debug for Replication {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Copies").finish_non_exhaustive()
    }
}
