//! Adoption: while an owner is away, a node that has copies hands out what is left of its messages.
//!
//! Consumers on any node reach them over links, as if the owner were there. When the owner is back it opens a stream,
//! and that ends the adoption: the owner is told what consumers have finished, and goes on.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bruit_gossip::{MemberState, NodeId, View};
use tokio::time::{Instant, sleep};

use super::{Copies, State};

/// How long an owner is away before its messages are handed out by another node. Most restarts are faster.
const ADOPT_AFTER: Duration = Duration::from_secs(5);
/// How long a large backlog stays on one node before others get it again.
const COPY_AGAIN_AFTER: Duration = Duration::from_secs(10 * 60);
/// A backlog below this many bytes is not large.
const SMALL: u64 = 64 * 1024 * 1024;
/// How long a returning owner waits for answers to what consumers have.
const LAST_ANSWERS: Duration = Duration::from_secs(1);
const STEP: Duration = Duration::from_millis(10);

#[derive(Debug, Default)]
pub(super) struct Adoption {
    /// Owners of copies here of which nothing is heard, and since when.
    pub(super) silent: BTreeMap<NodeId, Instant>,
    /// Those among them that are away, and since when.
    away: BTreeMap<NodeId, Instant>,
    /// Those whose messages this node hands out, since when, and whether there are few of them.
    pub(super) adopted: BTreeMap<NodeId, (Instant, bool)>,
    /// What the mesh was told last, in which generation of this node.
    told: Option<(u64, Vec<NodeId>, Vec<NodeId>)>,
}

impl Adoption {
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

    /// The adopted owners whose messages other nodes are to keep as well. A large backlog waits, unless this node is
    /// `leaving`: most nodes come back, and nothing was copied twice then.
    pub(super) fn to_copy_again(&self, leaving: bool) -> BTreeSet<NodeId> {
        let due = self
            .adopted
            .iter()
            .filter(|(_, (since, is_small))| leaving || *is_small || since.elapsed() >= COPY_AGAIN_AFTER);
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

impl Copies {
    /// Adopt owners that have been away for long enough, and end the streams of servers that are gone.
    pub(super) async fn look_after_owners(&self, view: &View) {
        let due = {
            let mut state = self.state.lock();
            state.feeds.retain(|server, feed| {
                let member = view.member(*server);
                // Gossip may not have heard of the server's new life yet.
                member.is_none_or(|member| {
                    member.peer.generation < feed.peer_generation
                        || (member.is_live() && member.peer.generation == feed.peer_generation)
                })
            });
            self.due(&mut state, view)
        };
        for owner in due {
            self.adopt(owner, view).await;
        }
        self.tell_adopted(view);
    }

    /// The owners to adopt now.
    fn due(&self, state: &mut State, view: &View) -> Vec<NodeId> {
        let now = Instant::now();
        let fed: BTreeSet<NodeId> =
            state.feeds.values().flat_map(|feed| feed.owners.iter().copied()).collect();
        let owners: BTreeSet<NodeId> = self.broker.copied_owners().into_iter().map(NodeId::new).collect();
        let adoption = &mut state.adoption;
        adoption.look(now, owners.difference(&fed).copied().collect(), |owner| {
            view.member(*owner).is_none_or(|member| !member.is_live())
        });
        let is_due = |(owner, since): &(&NodeId, &Instant)| {
            // A node that was drained does not come back.
            let has_retired = view.member(**owner).is_some_and(|member| {
                member.state == MemberState::Left && member.about.as_ref().is_some_and(|about| about.draining)
            });
            has_retired || now - **since >= ADOPT_AFTER
        };
        let due = adoption.away.iter().filter(is_due).map(|(owner, _)| *owner);
        due.filter(|owner| !adoption.adopted.contains_key(owner)).collect()
    }

    async fn adopt(&self, owner: NodeId, view: &View) {
        let runs = self.broker.copies_of(owner.bits()).flat_map(|name| self.broker.copy_runs(&name));
        let is_small = runs.map(|run| u64::from(run.len)).sum::<u64>() < SMALL;
        self.state.lock().adoption.adopted.insert(owner, (Instant::now(), is_small));
        let is_gone = |topic: &str| view.was_deleted(topic);
        let beginnings = |topic: &str| view.lasting_channels(topic);
        let topics = self.broker.adopt(owner.bits(), is_gone, beginnings);
        if topics > 0 {
            tracing::warn!(
                "{owner} is away: this node hands out what is left of its messages, in {topics} topics"
            );
        }
    }

    /// Hand out messages that came only now as well.
    pub(super) async fn adopt_again(&self) {
        let view = self.mesh.view();
        let adopted: Vec<NodeId> = self.state.lock().adoption.adopted.keys().copied().collect();
        // What was finished here, or learnt from others, has to be noted in the copies first.
        drop(self.broker.settled(self.broker.barrier()).await);
        for owner in adopted {
            // Consumers get again what they have not answered.
            self.broker.disown(owner.bits());
            self.adopt(owner, &view).await;
        }
    }

    /// Tell the mesh of whose messages this node has copies without hearing of them, if it was told something else.
    fn tell_adopted(&self, view: &View) {
        let generation = view.member(view.me()).map_or(0, |me| me.peer.generation);
        let mut state = self.state.lock();
        let adopted: Vec<NodeId> = state.adoption.adopted.keys().copied().collect();
        let has_any = |owner: &NodeId| {
            self.broker.copies_of(owner.bits()).any(|name| self.broker.has_unfinished(&name))
        };
        let (handed_out, mut others): (Vec<NodeId>, Vec<NodeId>) = adopted.into_iter().partition(has_any);
        let long_ago = |since: &Instant| since.elapsed() >= ADOPT_AFTER;
        let silent =
            state.adoption.silent.iter().filter(|(_, since)| long_ago(since)).map(|(owner, _)| *owner);
        others.extend(silent.filter(|owner| !state.adoption.adopted.contains_key(owner)));
        let tells = (generation, handed_out, others);
        let is_known = match &state.adoption.told {
            Some(told) => *told == tells,
            None => tells.1.is_empty() && tells.2.is_empty(),
        };
        if !is_known {
            state.adoption.told = Some(tells.clone());
            drop(state);
            self.mesh.adopted(tells.1, tells.2);
        }
    }

    /// End the adoption of an owner for which `server` speaks from now on: the owner itself, which is back, or a node that
    /// has adopted it too. Consumers get a moment to answer for what they have.
    pub(super) async fn hand_back(&self, owner: NodeId, server: NodeId) {
        if !self.state.lock().adoption.adopted.contains_key(&owner) {
            return;
        }
        let ending = Ending { copies: self, owner };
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

/// Ends an adoption when it is dropped: also if the stream for which it ends breaks off meanwhile. Otherwise its channels
/// would stay halted.
struct Ending<'a> {
    copies: &'a Copies,
    owner: NodeId,
}

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        self.copies.broker.disown(self.owner.bits());
        self.copies.state.lock().adoption.adopted.remove(&self.owner);
        self.copies.woken.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_owner_that_sends_no_copies_is_not_away_before_it_is_down() {
        let (mut adoption, owner, began) = (Adoption::default(), NodeId::new(1), Instant::now());
        let later = began + ADOPT_AFTER;
        adoption.look(began, BTreeSet::from([owner]), |_| false);
        adoption.look(later, BTreeSet::from([owner]), |_| true);
        assert_eq!((adoption.silent[&owner], adoption.away[&owner]), (began, later));
        adoption.heard_of(&[owner]);
        assert!(adoption.silent.is_empty() && adoption.away.is_empty());
    }
}
