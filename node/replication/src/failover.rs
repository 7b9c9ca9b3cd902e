//! Failover: while an owner is away, a node that has copies serves what is left of its messages.
//!
//! Consumers on any node reach them over links, as if the owner were there. When the owner is back it opens a stream,
//! and that ends the failover: the owner is told what consumers have finished, and goes on.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bruit_gossip::{MemberState, NodeId, View};
use tokio::time::{Instant, sleep};

use super::{Replication, Streams};

/// How long an owner is away before its messages are served by another node. Most restarts are faster.
const FAILOVER_DELAY: Duration = Duration::from_secs(5);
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
    /// Those whose messages this node serves, since when, and whether there are few of them.
    pub(super) served: BTreeMap<NodeId, (Instant, bool)>,
    /// What the mesh was told last, in which generation of this node.
    told: Option<(u64, Vec<NodeId>, Vec<NodeId>)>,
}

impl Failover {
    /// Note which of the `owners` of copies are silent now, and which of these are away.
    fn look(&mut self, now: Instant, silent: BTreeSet<NodeId>, is_away: impl Fn(&NodeId) -> bool) {
        let away = silent.iter().copied().filter(is_away).collect();
        keep_since(&mut self.silent, silent, now);
        keep_since(&mut self.away, away, now);
    }

    /// Note that these owners are heard of again.
    pub(super) fn heard_of(&mut self, owners: &[NodeId]) {
        for since in [&mut self.silent, &mut self.away] {
            since.retain(|owner, _| !owners.contains(owner));
        }
    }

    /// The failed-over owners whose messages other nodes should keep as well. A large backlog waits, unless this node is
    /// `leaving`: most nodes come back, and nothing was copied twice then.
    pub(super) fn to_replicate(&self, leaving: bool) -> BTreeSet<NodeId> {
        let due = self
            .served
            .iter()
            .filter(|(_, (since, is_small))| leaving || *is_small || since.elapsed() >= REREPLICATE_AFTER);
        due.map(|(owner, _)| *owner).collect()
    }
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
    pub(super) async fn fail_over(&self, view: &View) {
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
            self.take_over(owner, view).await;
        }
        self.announce(view);
    }

    /// The owners to take over now.
    fn due(&self, state: &mut Streams, view: &View) -> Vec<NodeId> {
        let now = Instant::now();
        let fed: BTreeSet<NodeId> =
            state.inbound.values().flat_map(|stream| stream.owners.iter().copied()).collect();
        let owners: BTreeSet<NodeId> = self.broker.replica_owners().into_iter().map(NodeId::new).collect();
        let failover = &mut state.failover;
        failover.look(now, owners.difference(&fed).copied().collect(), |owner| {
            view.member(*owner).is_none_or(|member| !member.is_live())
        });
        let is_due = |(owner, since): &(&NodeId, &Instant)| {
            // A node that was drained does not come back.
            let has_retired = view.member(**owner).is_some_and(|member| {
                member.state == MemberState::Left && member.about.as_ref().is_some_and(|about| about.draining)
            });
            has_retired || now - **since >= FAILOVER_DELAY
        };
        let due = failover.away.iter().filter(is_due).map(|(owner, _)| *owner);
        due.filter(|owner| !failover.served.contains_key(owner)).collect()
    }

    async fn take_over(&self, owner: NodeId, view: &View) {
        let runs = self.broker.replicas_of(owner.bits()).flat_map(|name| self.broker.replica_runs(&name));
        let is_small = runs.map(|run| u64::from(run.len)).sum::<u64>() < SMALL;
        self.state.lock().failover.served.insert(owner, (Instant::now(), is_small));
        let is_gone = |topic: &str| view.was_deleted(topic);
        let beginnings = |topic: &str| view.lasting_channels(topic);
        let topics = self.broker.take_over(owner.bits(), is_gone, beginnings);
        if topics > 0 {
            tracing::warn!(
                "{owner} is away: this node hands out what is left of its messages, in {topics} topics"
            );
        }
    }

    /// Serve messages that came only now as well.
    pub(super) async fn reload_served(&self) {
        let view = self.mesh.view();
        let served: Vec<NodeId> = self.state.lock().failover.served.keys().copied().collect();
        // What was finished here, or learnt from others, has to be noted in the copies first.
        drop(self.broker.settled(self.broker.barrier()).await);
        for owner in served {
            // Consumers get again what they have not answered.
            self.broker.step_down(owner.bits());
            self.take_over(owner, &view).await;
        }
    }

    /// Tell the mesh of whose messages this node has copies without hearing of them, if it was told something else.
    fn announce(&self, view: &View) {
        let generation = view.member(view.me()).map_or(0, |me| me.peer.generation);
        let mut state = self.state.lock();
        let served: Vec<NodeId> = state.failover.served.keys().copied().collect();
        let has_any = |owner: &NodeId| {
            self.broker.replicas_of(owner.bits()).any(|name| self.broker.has_unfinished(&name))
        };
        let (handed_out, mut others): (Vec<NodeId>, Vec<NodeId>) = served.into_iter().partition(has_any);
        let long_ago = |since: &Instant| since.elapsed() >= FAILOVER_DELAY;
        let silent =
            state.failover.silent.iter().filter(|(_, since)| long_ago(since)).map(|(owner, _)| *owner);
        others.extend(silent.filter(|owner| !state.failover.served.contains_key(owner)));
        let tells = (generation, handed_out, others);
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

    /// End the failover of an owner for which `server` speaks from now on: the owner itself, which is back, or a node that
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
        tracing::info!("{server} hands out the messages of {owner} now");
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
}
