//! Keeps the streams to replicas: compares the wanted ones with the open ones whenever the mesh changes, a stream ends,
//! or time has passed.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bruit_broker::Policies;
use bruit_env::exit;
use bruit_gossip::{NodeId, Peer, View, rank};
use tokio::time::Instant;

use super::{
    AVOID, Outbound, Replication, StreamProgress, Streams, frames::Ended, handover::is_leaving, placement,
    saved, send,
};

/// How long a node is passed over after its stream broke off.
const AVOID_BRIEFLY: Duration = Duration::from_millis(250);
/// How long a node is passed over that refuses to keep copies.
const AVOID_LONG: Duration = Duration::from_secs(60);
/// How many further nodes a drain tries when its replicas will not take the history.
const HISTORY_TRIES: usize = 3;

impl Replication {
    /// Open missing streams to replicas, and end those that are not wanted.
    pub(super) async fn reconcile(self: &Arc<Self>, view: &View) {
        let now = Instant::now();
        let outbox = &self.broker.commits().outbox;
        let late = self.late();
        let (epoch, _) = self.audit_epoch();
        let before = self.review(epoch);
        let is_new_epoch = before.is_some();
        // A new `keep` can make a finished topic worth serving, and the history that other replicas have worth fetching.
        let serves_more = before.is_some_and(|before| self.serve_all(view) > 0 || self.retains_more(&before));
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
            let resyncs = self.broker.take_resync_request() || serves_more;
            let is_there = |outbound: &Outbound| {
                let member = view.member(outbound.peer.id);
                member.is_some_and(|member| {
                    member.is_live() && member.peer.generation == outbound.peer.generation
                })
            };
            // Dropping one ends its task.
            state.outbound.retain(|node, outbound| {
                let restarts = resyncs || (is_new_epoch && outbound.progress.is_partial());
                let stays = is_there(outbound) && !late.contains(node) && !has_left && !restarts;
                if !stays {
                    outbox.leave(node.bits());
                }
                stays
            });
            self.send_on_behalf_of(&mut state, view);
            self.restart_stale(&mut state);
            let orphans = self.orphans(&state, view);
            state.noted.extend(orphans);
            self.release_surplus(&mut state, view);
            self.promote(&mut state, view);
            if has_left { Vec::new() } else { self.wanted(&state, view) }
        };
        for peer in missing {
            self.open(peer).await;
        }
        self.tell_whether_alone();
    }

    /// Mark `epoch` as reviewed. If it is new, return the policies of the one that was reviewed before.
    fn review(&self, epoch: u64) -> Option<Arc<Policies>> {
        let mut state = self.state.lock();
        let current = (epoch, Arc::clone(&state.epoch_of.0));
        (state.reviewed.0 != epoch).then(|| std::mem::replace(&mut state.reviewed, current).1)
    }

    /// Whether a topic of an absent owner that this node serves retains history now, and did not `before`.
    fn retains_more(&self, before: &Policies) -> bool {
        let served: Vec<NodeId> = self.state.lock().failover.served.keys().copied().collect();
        let now = self.broker.policies();
        served.iter().flat_map(|owner| self.broker.replicas_of(owner.bits())).any(|key| {
            now.history(key.name().as_str()).is_some() && before.history(key.name().as_str()).is_none()
        })
    }

    /// Nodes that have copies and hear nothing of the owner, although it is this node, or one for which this node sends
    /// and comes first.
    fn orphans(&self, state: &Streams, view: &View) -> Vec<NodeId> {
        let me = view.me();
        let own = view.orphaned_replicas(me).map(|member| member.peer.id);
        let served = state.on_behalf_of.iter().flat_map(|owner| {
            let nodes = view.orphaned_replicas(*owner).map(|member| member.peer.id);
            nodes.filter(move |node| *node != me && rank(*owner, me) > rank(*owner, *node))
        });
        own.chain(served).collect()
    }

    /// Restart all streams if they have to carry other owners than before.
    fn send_on_behalf_of(&self, state: &mut Streams, view: &View) {
        let owners = state.failover.pick_rereplicated(view, |owner| {
            self.broker.replicas_of(owner.bits()).any(|key| self.broker.replica_messages(&key) > 0)
        });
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

    /// Restart the streams that lack what was fetched from another replica. Wait until that one has caught up: it stands in
    /// for them meanwhile, and they restart only once.
    fn restart_stale(&self, state: &mut Streams) {
        let is_busy = |Outbound { progress, .. }: &Outbound| {
            progress.supplies.load(Ordering::Relaxed) && !progress.caught_up.load(Ordering::Relaxed)
        };
        if state.outbound.values().any(is_busy) {
            return;
        }
        let stale = state.outbound.iter().filter(|(_, outbound)| state.is_stale(&outbound.progress));
        for node in stale.map(|(node, _)| *node).collect::<Vec<_>>() {
            self.restart(state, node);
        }
    }

    /// The nodes to which a stream is missing: those that have copies already, then new ones.
    fn wanted(&self, state: &Streams, view: &View) -> Vec<Peer> {
        let mut others = self.others(view) + self.extra();
        if self.seeks_room_for_history(state, view) {
            others = (state.outbound.len() + 1).clamp(others, others + HISTORY_TRIES);
        }
        let is_free = |node: &NodeId| !state.outbound.contains_key(node) && !state.avoided.contains_key(node);
        let known = state.noted.iter().filter(|node| is_free(node)).filter_map(|node| view.member(*node));
        let mut wanted: Vec<Peer> =
            known.filter(|member| member.is_live()).map(|member| member.peer).collect();
        let mut replicas: Vec<NodeId> = state.outbound.keys().copied().collect();
        replicas.extend(wanted.iter().map(|peer| peer.id));
        while replicas.iter().filter(|node| !is_leaving(view, **node)).count() < others {
            let Some(peer) = placement::choose(view, &replicas, |node| !is_free(&node)) else { break };
            replicas.push(peer.id);
            wanted.push(peer);
        }
        wanted
    }

    /// How many partial replicas the policies ask for.
    fn extra(&self) -> usize {
        let usual = self.broker.commits().outbox.config().copies;
        if usual > 1 { self.broker.policies().most_copies().saturating_sub(usual) } else { 0 }
    }

    /// Whether this node is being drained, and none of its replicas will take the history.
    fn seeks_room_for_history(&self, state: &Streams, view: &View) -> bool {
        let mut verdicts =
            state.full_replicas(view).map(|progress| progress.has_history(self.epoch.now())).peekable();
        is_leaving(view, view.me())
            && verdicts.peek().is_some()
            && verdicts.all(|verdict| verdict == Some(false))
    }

    /// Release a replica that is not needed, once the others have everything, or make it a partial one.
    fn release_surplus(&self, state: &mut Streams, view: &View) {
        let candidates = |tier| -> Vec<placement::Candidate> {
            let group = state.outbound.iter().filter(|(_, outbound)| outbound.progress.tier == tier);
            let group = group.map(|(node, Outbound { progress, .. })| placement::Candidate {
                node: *node,
                is_leaving: is_leaving(view, *node),
                is_heard: progress.heard.load(Ordering::Relaxed),
                has_all: state.has_all(progress),
                has_history: progress.has_history(self.epoch.now()),
                is_released: progress.released.load(Ordering::Relaxed),
            });
            group.collect()
        };
        let full = candidates(0);
        if is_leaving(view, view.me()) && full.iter().all(|one| one.has_history != Some(true)) {
            return;
        }
        let surplus = placement::surplus(view.me(), &full, self.others(view));
        // Each tier has one replica. A vacancy is filled by a spare node, or else from a tier that fewer topics need.
        let stays = |one: &placement::Candidate| !one.is_leaving && !one.is_released;
        let top = state.outbound.values().map(|outbound| outbound.progress.tier).max().unwrap_or(0);
        if let Some(vacant) = (1..=self.extra()).find(|tier| !candidates(*tier).iter().any(stays)) {
            let higher = || (vacant + 1..=top).rev().flat_map(candidates).find(stays).map(|one| one.node);
            if let Some(node) = surplus.filter(|node| !is_leaving(view, *node)).or_else(higher) {
                state.partial.insert(node, vacant);
                return self.restart(state, node);
            }
        }
        let is_safe = full.iter().any(|one| one.has_all);
        let surplus_in =
            |tier| placement::surplus(view.me(), &candidates(tier), usize::from(tier <= self.extra()));
        let surplus = surplus.or_else(|| (1..=top).find_map(surplus_in).filter(|_| is_safe));
        if let Some(outbound) = surplus.and_then(|node| state.outbound.get(&node)) {
            outbound.progress.released.store(true, Ordering::Relaxed);
            self.broker.commits().outbox.wake(outbound.peer.id.bits());
        }
    }

    /// Make a partial replica a full one if there are too few of those.
    fn promote(&self, state: &mut Streams, view: &View) {
        if state.full_replicas(view).count() < self.others(view) {
            // The surplus is demoted again once enough of them have caught up.
            std::mem::take(&mut state.partial).into_keys().for_each(|node| self.restart(state, node));
        }
    }

    /// End a stream, so that it is opened again.
    fn restart(&self, state: &mut Streams, node: NodeId) {
        state.outbound.remove(&node);
        self.broker.commits().outbox.leave(node.bits());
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
        let tier = self.state.lock().partial.get(&peer.id).copied().unwrap_or(0);
        let progress = Arc::new(StreamProgress { tier, ..StreamProgress::default() });
        let outbound = Outbound { peer, _stop: stop, progress: Arc::clone(&progress) };
        let mut state = self.state.lock();
        state.outbound.insert(peer.id, outbound);
        let owners: Vec<NodeId> = [self.mesh.node_id()].iter().chain(&state.on_behalf_of).copied().collect();
        drop(state);
        let replication = Arc::clone(self);
        self.env.background.spawn(Box::pin(async move {
            let ended = send::run(&replication, &peer, &owners, &progress, &stopped).await;
            replication.ended(&peer, ended, &progress).await;
        }));
    }

    /// Note that a stream to a replica has ended.
    async fn ended(&self, peer: &Peer, ended: Result<(), Ended>, progress: &Arc<StreamProgress>) {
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
                Err(Ended::Refused(_)) => (AVOID_LONG, false),
                Err(Ended::Failed(_)) => (AVOID, true),
                Err(Ended::Lost(_)) => (AVOID_BRIEFLY, true),
            };
            let until = Instant::now() + backoff;
            state.avoided.insert(peer.id, placement::Avoided { generation: peer.generation, until });
            if !has_copies {
                state.partial.remove(&peer.id);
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
