//! Copies: other nodes keep what this one takes, and it keeps what they take.
//!
//! In reading order: [`choice`] says which node is to keep copies; [`send`] is the stream to such a holder, and
//! [`hold`] its other end; [`frames`] reads both, [`check`] what comes in. [`adoption`] hands out what an owner that is
//! away has left. [`saved`] remembers who may have copies. This module keeps the wanted streams: it compares them with
//! the existing ones whenever the mesh changes, a stream ends, or time has passed.
//!
//! **Invariants:** a holder confirms after its own sync, and never waits for its own holders. A publisher never waits
//! longer than a second for other nodes. There is no leader: who hands out an owner's messages follows from the view of
//! the mesh, and two who do so at once repeat messages and lose none.

mod adoption;
mod check;
mod choice;
pub mod drain;
mod frames;
mod hold;
mod leaving;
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
    leaving::Handover,
    report::{CopiesReport, Holder, Owner},
    saved::numbers_to_leave_out,
};

/// A holder that has confirmed nothing for this long counts as away.
const PATIENCE: Duration = Duration::from_millis(750);
/// How often to look for such holders.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// How often to look when no stream is open.
const IDLE_LOOK: Duration = Duration::from_secs(1);
/// How long a node is passed over that did not confirm in time, or whose disk has failed.
const AVOID: Duration = Duration::from_secs(5);
/// The same for a node to which the stream broke off.
const AVOID_BRIEFLY: Duration = Duration::from_millis(250);
/// The same for a node that does not keep copies.
const AVOID_LONG: Duration = Duration::from_secs(60);
/// How long a node that has started holds back deliveries, for its holders to say what consumers have finished.
const RETURNING: Duration = Duration::from_secs(2);

/// Both sides of copying: the streams to holders, and those from owners.
pub struct Copies {
    env: Env,
    broker: Arc<Broker>,
    mesh: MeshHandle,
    dir: PathBuf,
    min_free: u64,
    state: Mutex<State>,
    woken: Notify,
}

#[derive(Default)]
struct State {
    /// Nodes that may have copies of this node's messages, as the disk remembers them.
    noted: BTreeSet<NodeId>,
    /// Streams to holders.
    sending: BTreeMap<NodeId, Sending>,
    /// Nodes to pass over for a while.
    avoided: BTreeMap<NodeId, choice::Avoided>,
    /// Streams from nodes whose messages are kept here.
    feeds: BTreeMap<NodeId, Feed>,
    adoption: adoption::Adoption,
    /// By owner: the node from which its copies came last.
    fed_by: BTreeMap<NodeId, NodeId>,
    /// For which absent owners the streams speak too.
    spoken_for: BTreeSet<NodeId>,
    /// Whether the log says last that enough nodes have every message.
    is_safe: bool,
}

/// A stream to a holder.
struct Sending {
    peer: Peer,
    /// Ends the task when it is dropped.
    _stop: Exit,
    progress: Arc<Progress>,
}

/// How far a holder is.
#[derive(Debug, Default)]
struct Progress {
    /// It has said what it has: nothing more is to be learnt from it.
    heard: AtomicBool,
    /// It has everything.
    caught_up: AtomicBool,
    /// It is not wanted any more, and is to forget what it has.
    released: AtomicBool,
}

/// A stream from a node whose messages are kept here.
struct Feed {
    peer_generation: u64,
    owners: Vec<NodeId>,
    /// Distinguishes it from a later stream of the same node.
    number: u64,
    /// Ends the stream when it is dropped.
    _stop: Exit,
}

impl Copies {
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
        let copies = Arc::new(Self {
            env: env.clone(),
            broker: Arc::clone(broker),
            mesh: mesh.clone(),
            dir: config.data_path.clone(),
            min_free: config.journal.min_free_bytes,
            state: Mutex::new(State { noted, ..State::default() }),
            woken: Notify::new(),
        });
        // As with relays: a node that has ended releases its sockets.
        let serving = Arc::downgrade(&copies);
        mesh.serve_copies(Arc::new(move |from, stream| {
            let Some(copies) = serving.upgrade() else { return };
            let spawn = Arc::clone(&copies.env.background);
            spawn.spawn(Box::pin(async move {
                if let Err(error) = hold::serve(&copies, from, stream).await {
                    tracing::debug!("{from} copies nothing more to this node: {error}");
                }
                copies.woken.notify_one();
            }));
        }));
        broker.hold_back(copies.returns());
        env.background.spawn(Box::pin(Arc::clone(&copies).run(exit)));
        Ok(copies)
    }

    async fn run(self: Arc<Self>, exit: Exiting) {
        let started = Instant::now();
        loop {
            let shown = self.mesh.views_shown();
            let view = self.mesh.view();
            self.reconcile(&view).await;
            self.look_after_owners(&view).await;
            self.tell_risk(&view);
            if !self.returns() || started.elapsed() >= RETURNING {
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
        self.state.lock().sending.clear();
    }

    /// Wait until it is time to look again: soon while a node is silent or passed over, or a holder is late.
    async fn next_look(&self) {
        let (is_calm, has_streams) = {
            let state = self.state.lock();
            let is_calm = state.avoided.is_empty() && state.adoption.silent.is_empty();
            (is_calm, !state.sending.is_empty())
        };
        let returns = self.returns();
        if !has_streams && !returns {
            return sleep(IDLE_LOOK).await;
        }
        let calm_until = Instant::now() + IDLE_LOOK;
        loop {
            sleep(LOOK_EVERY).await;
            if !is_calm || returns || Instant::now() >= calm_until || !self.late().is_empty() {
                return;
            }
        }
    }

    /// Holders that have not confirmed a batch in time.
    fn late(&self) -> BTreeSet<NodeId> {
        let patience = u64::try_from(PATIENCE.as_millis()).unwrap_or(0);
        let limit = self.broker.clock().now().saturating_sub(patience);
        self.broker.commits().copying.overdue(limit).into_iter().map(NodeId::new).collect()
    }

    /// This node's generation, as the mesh knows it. It may rise while the node runs.
    fn generation(&self) -> u64 {
        let view = self.mesh.view();
        view.member(view.me()).map_or(0, |me| me.peer.generation)
    }

    /// Whether some node may know what consumers have finished while this one was away.
    fn returns(&self) -> bool {
        let state = self.state.lock();
        let has_told = |node: &NodeId| {
            state.sending.get(node).is_some_and(|sending| sending.progress.heard.load(Ordering::Relaxed))
        };
        !state.noted.iter().all(has_told)
    }

    /// Open missing streams to holders, and end those that are not wanted.
    async fn reconcile(self: &Arc<Self>, view: &View) {
        let now = Instant::now();
        let copying = &self.broker.commits().copying;
        let late = self.late();
        let missing = {
            let mut state = self.state.lock();
            let generation = |node: &NodeId| view.member(*node).map(|member| member.peer.generation);
            state.avoided.retain(|node, avoided| avoided.lasts(now, generation(node)));
            for node in &late {
                let generation = generation(node).unwrap_or(0);
                state.avoided.insert(*node, choice::Avoided { generation, until: now + AVOID });
            }
            // Others hand out the messages of a node that has left, once it sends them nothing more.
            let has_left = self.mesh.has_left();
            let begins_anew = self.broker.describes_anew();
            let is_there = |sending: &Sending| {
                let member = view.member(sending.peer.id);
                member.is_some_and(|member| {
                    member.is_live() && member.peer.generation == sending.peer.generation
                })
            };
            // Dropping one ends its task.
            state.sending.retain(|node, sending| {
                let stays = is_there(sending) && !late.contains(node) && !has_left && !begins_anew;
                if !stays {
                    copying.leave(node.bits());
                }
                stays
            });
            self.speak_for(&mut state, view);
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
    fn strangers(&self, state: &State, view: &View) -> Vec<NodeId> {
        let me = view.me();
        let own = view.keepers(me).map(|member| member.peer.id);
        let adopted = state.spoken_for.iter().flat_map(|owner| {
            let nodes = view.keepers(*owner).map(|member| member.peer.id);
            nodes.filter(move |node| *node != me && rank(*owner, me) > rank(*owner, *node))
        });
        own.chain(adopted).collect()
    }

    /// Begin all streams anew if they are to speak for other owners than before.
    fn speak_for(&self, state: &mut State, view: &View) {
        let owners = state.adoption.to_copy_again(leaving::is_leaving(view, view.me()));
        if owners == state.spoken_for {
            return;
        }
        let copying = &self.broker.commits().copying;
        for node in std::mem::take(&mut state.sending).into_keys() {
            copying.leave(node.bits());
        }
        copying.speak_for(owners.iter().map(|owner| owner.bits()).collect());
        state.spoken_for = owners;
    }

    /// The nodes to which a stream is missing: those that have copies already, then new ones.
    fn wanted(&self, state: &State, view: &View) -> Vec<Peer> {
        let others = self.others(view);
        let is_free = |node: &NodeId| !state.sending.contains_key(node) && !state.avoided.contains_key(node);
        let known = state.noted.iter().filter(|node| is_free(node)).filter_map(|node| view.member(*node));
        let mut wanted: Vec<Peer> =
            known.filter(|member| member.is_live()).map(|member| member.peer).collect();
        let mut holders: Vec<NodeId> = state.sending.keys().copied().collect();
        holders.extend(wanted.iter().map(|peer| peer.id));
        while holders.iter().filter(|node| !leaving::is_leaving(view, **node)).count() < others {
            let Some(peer) = choice::choose(view, &holders, |node| !is_free(&node)) else { break };
            holders.push(peer.id);
            wanted.push(peer);
        }
        wanted
    }

    /// Let go of a holder beyond the wanted ones, once the others have everything.
    fn release_surplus(&self, state: &mut State, view: &View) {
        let me = view.me();
        let holders = state.sending.iter().map(|(node, sending)| {
            let Progress { caught_up, released, .. } = &*sending.progress;
            choice::Holder {
                node: *node,
                is_leaving: leaving::is_leaving(view, *node),
                has_all: caught_up.load(Ordering::Relaxed),
                is_released: released.load(Ordering::Relaxed),
            }
        });
        let surplus = choice::surplus(me, &holders.collect::<Vec<_>>(), self.others(view));
        if let Some(sending) = surplus.and_then(|node| state.sending.get(&node)) {
            sending.progress.released.store(true, Ordering::Relaxed);
            self.broker.commits().copying.rouse(sending.peer.id.bits());
        }
    }

    /// Open a stream to a holder. It is noted first, so that it is asked after a restart.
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
        let progress = Arc::new(Progress::default());
        let sending = Sending { peer, _stop: stop, progress: Arc::clone(&progress) };
        let mut state = self.state.lock();
        state.sending.insert(peer.id, sending);
        let owners: Vec<u64> =
            [self.mesh.node_id()].iter().chain(&state.spoken_for).map(|owner| owner.bits()).collect();
        drop(state);
        let copies = Arc::clone(self);
        self.env.background.spawn(Box::pin(async move {
            let ended = send::run(&copies, &peer, owners, &progress, &stopped).await;
            copies.ended(&peer, ended, &progress).await;
        }));
    }

    /// Note that a stream to a holder has ended.
    async fn ended(&self, peer: &Peer, ended: Result<(), send::Ended>, progress: &Arc<Progress>) {
        let mut forgotten = None;
        {
            let mut state = self.state.lock();
            if !state.sending.get(&peer.id).is_some_and(|sending| Arc::ptr_eq(&sending.progress, progress)) {
                // The stream was given up, and another one may have taken its place.
                return;
            }
            state.sending.remove(&peer.id);
            self.broker.commits().copying.leave(peer.id.bits());
            let (pause, has_copies) = match &ended {
                Ok(()) => (Duration::ZERO, false),
                Err(send::Ended::Refused(_)) => (AVOID_LONG, false),
                Err(send::Ended::Failed(_)) => (AVOID, true),
                Err(send::Ended::Lost(_)) => (AVOID_BRIEFLY, true),
            };
            let until = Instant::now() + pause;
            state.avoided.insert(peer.id, choice::Avoided { generation: peer.generation, until });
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

    /// Refuse publishes while there are too few holders, if that is wanted.
    fn tell_whether_alone(&self) {
        let copying = &self.broker.commits().copying;
        let config = copying.config();
        if config.refuses_alone() {
            let is_alone = copying.counted() < config.others_synced();
            self.broker.refuse_alone(is_alone.then_some(config.synced));
        }
    }
}

impl std::fmt::Debug for Copies {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Copies").finish_non_exhaustive()
    }
}
