//! Failover: while an owner is away, a node that has copies serves what is left of its messages.
//!
//! Consumers on any node reach them over links, as if the owner were there. When the owner is back it opens a stream,
//! and that ends the failover: the owner is told what consumers have finished, and goes on.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    sync::Arc,
    time::Duration,
};

use bruit_gossip::{FAILOVER_OWNERS_MAX, MemberState, NodeId, View};
use tokio::time::{Instant, sleep};

use super::{Replication, Streams, handover::is_leaving};

/// How long an owner is away before its messages are served by another node. Most restarts are faster.
const FAILOVER_DELAY: Duration = Duration::from_secs(5);
/// The same if its process is known to be dead. A paused or unreachable one gets the full delay.
const KILLED_DELAY: Duration = Duration::from_millis(1500);
/// How long a large backlog stays on one node before others get it again.
const REREPLICATE_AFTER: Duration = Duration::from_secs(10 * 60);
/// A backlog below this many bytes is not large.
const SMALL: u64 = 64 * 1024 * 1024;
/// How long a returning owner waits for answers to what consumers have.
const LAST_ANSWERS: Duration = Duration::from_secs(1);
const STEP: Duration = Duration::from_millis(10);

#[derive(Debug, Default)]
pub(super) struct Failover {
    /// Owners of copies here of which nothing is heard, and since when.
    pub(super) silent: BTreeMap<NodeId, Instant>,
    /// Those among them that are away, and since when.
    away: BTreeMap<NodeId, Instant>,
    /// Those among them whose host was probed, and whether it said that the process is dead.
    probed: BTreeMap<NodeId, bool>,
    /// Those whose messages this node serves, since when, and whether to replicate them again.
    pub(super) served: BTreeMap<NodeId, (Instant, bool)>,
    /// Current members, and owners that were members while this process ran.
    seen: BTreeSet<NodeId>,
    /// Chunks fetched from other replicas, and how many of them the served topics contain.
    pub(super) fetched: u64,
    pub(super) loaded: u64,
    /// What the mesh was told last, in which generation of this node.
    told: Option<(u64, Vec<NodeId>, Vec<NodeId>)>,
}

impl Failover {
    /// Note which of the `owners` of copies are silent now, and which of these are away.
    fn look(&mut self, now: Instant, silent: BTreeSet<NodeId>, is_away: impl Fn(&NodeId) -> bool) {
        let away = silent.iter().copied().filter(is_away).collect();
        keep_since(&mut self.silent, silent, now);
        keep_since(&mut self.away, away, now);
        self.probed.retain(|owner, _| self.away.contains_key(owner));
    }

    /// Note that these owners are heard of again.
    pub(super) fn heard_of(&mut self, owners: &[NodeId]) {
        for since in [&mut self.silent, &mut self.away] {
            since.retain(|owner, _| !owners.contains(owner));
        }
    }

    /// Whether some silent owner has not been taken over.
    pub(super) fn is_pending(&self) -> bool {
        self.silent.keys().any(|owner| !self.served.contains_key(owner))
    }

    /// The served owners whose messages should be replicated again. Most nodes come back, so a large backlog waits, unless
    /// the owner has retired, this node is about to, or another node serves it too and has to step down.
    pub(super) fn pick_rereplicated(
        &mut self,
        view: &View,
        has_messages: impl Fn(NodeId) -> bool,
    ) -> BTreeSet<NodeId> {
        for (owner, (since, is_due)) in &mut self.served {
            *is_due |= since.elapsed() >= REREPLICATE_AFTER
                || is_leaving(view, view.me())
                || has_retired(view, &self.seen, *owner)
                || view.orphaned_replicas(*owner).count() > 1;
        }
        let mut due: Vec<_> = self.served.iter().filter(|(_, (_, is_due))| *is_due).collect();
        if due.len() > FAILOVER_OWNERS_MAX {
            // The first frame of a stream has no room for more.
            due.sort_by_cached_key(|(owner, (since, _))| Reverse((has_messages(**owner), *since)));
        }
        due.into_iter().take(FAILOVER_OWNERS_MAX).map(|(owner, _)| *owner).collect()
    }
}

/// Whether a node will not come back: it was drained and has left, or the mesh has dropped it since it was `seen`.
fn has_retired(view: &View, seen: &BTreeSet<NodeId>, node: NodeId) -> bool {
    view.member(node).map_or(seen.contains(&node), |member| {
        member.state == MemberState::Left && member.about.as_ref().is_some_and(|about| about.draining)
    })
}

/// How long to wait before serving an absent owner. One that `is_gone` for certain needs no waiting, unless its messages last
/// came from a server that is still there. That server restarts its streams whenever it gains or loses an owner. If this
/// node took over in each such gap, it would have to yield again, and restart its own streams, without end.
const fn takeover_delay(is_gone: bool, has_live_server: bool) -> Duration {
    if is_gone && !has_live_server { Duration::ZERO } else { FAILOVER_DELAY }
}

/// Have a map name these nodes, each with the time since which it does.
fn keep_since(since: &mut BTreeMap<NodeId, Instant>, nodes: BTreeSet<NodeId>, now: Instant) {
    since.retain(|node, _| nodes.contains(node));
    for node in nodes {
        since.entry(node).or_insert(now);
    }
}

impl Replication {
    /// Take over owners that have been away for long enough, and end the streams of servers that are gone.
    pub(super) fn fail_over(self: &Arc<Self>, view: &View) {
        let due = {
            let mut state = self.state.lock();
            state.inbound.retain(|server, stream| {
                let member = view.member(*server);
                // Gossip may not have heard of the server's new life yet.
                member.is_none_or(|member| {
                    member.peer.generation < stream.peer_generation
                        || (member.is_live() && member.peer.generation == stream.peer_generation)
                })
            });
            self.due(&mut state, view)
        };
        for owner in due {
            self.take_over(owner, view);
        }
        self.broker.start_served_channels();
        self.announce(view);
    }

    /// Tell the mesh at once that a replay has given an absent owner a backlog again.
    pub fn announce_backlog(&self) {
        self.woken.notify_one();
    }

    /// The owners to take over now.
    fn due(self: &Arc<Self>, state: &mut Streams, view: &View) -> Vec<NodeId> {
        let now = Instant::now();
        let fed: BTreeSet<NodeId> =
            state.inbound.values().flat_map(|stream| stream.owners.iter().copied()).collect();
        let owners: BTreeSet<NodeId> = self.broker.replica_owners().into_iter().map(NodeId::new).collect();
        let failover = &mut state.failover;
        failover.seen.retain(|node| owners.contains(node) || view.member(*node).is_some());
        failover.seen.extend(view.members().iter().map(|member| member.peer.id));
        failover.look(now, owners.difference(&fed).copied().collect(), |owner| {
            view.member(*owner).is_none_or(|member| !member.is_live())
        });
        for (&owner, _) in failover.away.iter().filter(|(_, since)| now - **since >= KILLED_DELAY) {
            if let Entry::Vacant(entry) = failover.probed.entry(owner)
                && view.member(owner).is_some_and(|member| member.state == MemberState::Down)
            {
                entry.insert(false);
                self.env.background.spawn(Box::pin(Arc::clone(self).probe(owner)));
            }
        }
        let is_due = |(owner, since): &(&NodeId, &Instant)| {
            let is_gone =
                has_retired(view, &failover.seen, **owner) || failover.probed.get(owner) == Some(&true);
            let server = state.last_sender.get(owner).and_then(|server| view.member(*server));
            now - **since >= takeover_delay(is_gone, server.is_some_and(|server| server.is_live()))
        };
        let due = failover.away.iter().filter(is_due).map(|(owner, _)| *owner);
        due.filter(|owner| !failover.served.contains_key(owner)).collect()
    }

    /// Ask an absent owner's host whether the process is dead.
    async fn probe(self: Arc<Self>, owner: NodeId) {
        if self.mesh.is_process_dead(owner).await {
            self.state.lock().failover.probed.entry(owner).and_modify(|is_dead| *is_dead = true);
            self.woken.notify_one();
        }
    }

    fn take_over(&self, owner: NodeId, view: &View) {
        let runs = self.broker.replicas_of(owner.bits()).flat_map(|key| self.broker.replica_runs(&key));
        let is_small = runs.map(|run| u64::from(run.len)).sum::<u64>() < SMALL;
        self.state.lock().failover.served.insert(owner, (Instant::now(), is_small));
        self.state.lock().reconsider(owner, view.me());
        let topics = self.serve(owner, view);
        if topics > 0 {
            tracing::warn!("{owner} is away: this node serves its messages, in {topics} topics");
        }
        // The streams to replicas have to carry this owner too.
        self.woken.notify_one();
    }

    fn serve(&self, owner: NodeId, view: &View) -> usize {
        let topics = self.broker.take_over(
            owner.bits(),
            |topic, channel| {
                channel.map_or(view.was_deleted(topic), |one| view.channel_was_deleted(topic, one))
            },
            |topic| view.lasting_channels(topic),
        );
        if topics > 0 {
            self.broker
                .restore_served_channels(owner.bits(), |topic, channel| view.is_unheard_of(topic, channel));
        }
        topics
    }

    /// Serve any further topics of the owners that this node has taken over. Return how many there are.
    pub(super) fn serve_all(&self, view: &View) -> usize {
        let served: Vec<NodeId> = self.state.lock().failover.served.keys().copied().collect();
        served.into_iter().map(|owner| self.serve(owner, view)).sum()
    }

    /// Rebuild the served topics from their replicas, if messages were fetched into those.
    pub(super) async fn reload_served(&self) {
        let Failover { fetched, loaded, .. } = self.state.lock().failover;
        if fetched == loaded {
            return;
        }
        // What was finished here, or learnt from others, has to reach the replicas first.
        drop(self.broker.settled(self.broker.barrier()).await);
        let mut state = self.state.lock();
        state.failover.loaded = fetched;
        // Messages in flight are delivered again.
        state.failover.served.keys().for_each(|owner| self.broker.step_down(owner.bits()));
        drop(state);
        self.serve_all(&self.mesh.view());
    }

    /// Tell the mesh of whose messages this node has copies without hearing of them, if it was told something else.
    fn announce(&self, view: &View) {
        let generation = view.member(view.me()).map_or(0, |me| me.peer.generation);
        let mut state = self.state.lock();
        let served = state.failover.served.keys().copied();
        // Consumers link only to owners with a backlog. History alone needs no links until it is replayed.
        let has_backlog = |owner: &NodeId| {
            self.broker.replicas_of(owner.bits()).any(|key| self.broker.replica_unfinished(&key) > 0)
        };
        let (serving, mut others): (Vec<NodeId>, Vec<NodeId>) = served.partition(has_backlog);
        // Gossip carries a limited number of owners. The latest ones matter most.
        others.sort_by_key(|owner| Reverse(state.failover.served.get(owner).map(|(since, _)| *since)));
        let long_ago = |since: &Instant| since.elapsed() >= FAILOVER_DELAY;
        let silent =
            state.failover.silent.iter().filter(|(_, since)| long_ago(since)).map(|(owner, _)| *owner);
        others.splice(..0, silent.filter(|owner| !state.failover.served.contains_key(owner)));
        let tells = (generation, serving, others);
        let is_known = match &state.failover.told {
            Some(told) => *told == tells,
            None => tells.1.is_empty() && tells.2.is_empty(),
        };
        if !is_known {
            state.failover.told = Some(tells.clone());
            drop(state);
            self.mesh.announce_failovers(tells.1, tells.2);
        }
    }

    /// End the failover of an owner that `server` serves from now on: the owner itself, which is back, or a node that
    /// has taken it over too. Consumers get a moment to answer for what they have.
    pub(super) async fn yield_to(&self, owner: NodeId, server: NodeId) {
        if !self.state.lock().failover.served.contains_key(&owner) {
            return;
        }
        let ending = Ending { replication: self, owner };
        let until = Instant::now() + LAST_ANSWERS;
        while self.broker.halt(owner.bits()) > 0 && Instant::now() < until {
            sleep(STEP).await;
        }
        // What consumers have finished is written, and noted in the copies.
        drop(self.broker.settled(self.broker.barrier()).await);
        drop(ending);
        tracing::info!("{server} serves the messages of {owner} now");
    }
}

/// Ends a failover when it is dropped: also if the stream for which it ends breaks off meanwhile. Otherwise its channels
/// would stay halted.
struct Ending<'a> {
    replication: &'a Replication,
    owner: NodeId,
}

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        self.replication.broker.step_down(self.owner.bits());
        self.replication.state.lock().failover.served.remove(&self.owner);
        self.replication.woken.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_owner_that_sends_no_copies_is_not_away_before_it_is_down() {
        let (mut failover, owner, began) = (Failover::default(), NodeId::new(1), Instant::now());
        let later = began + FAILOVER_DELAY;
        failover.look(began, BTreeSet::from([owner]), |_| false);
        failover.look(later, BTreeSet::from([owner]), |_| true);
        assert_eq!((failover.silent[&owner], failover.away[&owner]), (began, later));
        failover.heard_of(&[owner]);
        assert!(failover.silent.is_empty() && failover.away.is_empty());
    }

    #[test]
    fn a_gap_in_the_stream_of_a_live_server_is_no_reason_to_take_over_a_retired_owner() {
        assert_eq!(takeover_delay(true, false), Duration::ZERO);
        assert_eq!(takeover_delay(true, true), FAILOVER_DELAY);
        assert_eq!(takeover_delay(false, false), FAILOVER_DELAY);
    }

    #[test]
    fn an_owner_that_the_mesh_has_dropped_has_retired_but_not_one_that_is_unknown_so_far() {
        let (view, owner) = (View::empty(NodeId::new(2)), NodeId::new(1));
        assert!(has_retired(&view, &BTreeSet::from([owner]), owner));
        assert!(!has_retired(&view, &BTreeSet::new(), owner));
    }
}
