//! Failover: while an owner is away, a node that has copies serves what is left of its messages.
//!
//! Consumers on any node reach them over links, as if the owner were there. When the owner is back it opens a stream,
//! and that ends the failover: the owner is told what consumers have finished, and goes on.

use std::{sync::Arc, time::Duration};

use bruit_control::Left;
use bruit_gossip::{NodeId, View};
use bruit_policy::Policies;
use bruit_wire::TopicKey;
use tokio::time::{Instant, sleep};

use super::Replication;

/// How long a returning owner waits for the links to hand over. Its publishers wait too, for less than a second.
const LAST_ANSWERS: Duration = Duration::from_millis(600);
const STEP: Duration = Duration::from_millis(10);

impl Replication {
    /// Ask an absent owner's host whether the process is dead.
    pub(super) async fn probe(self: Arc<Self>, owner: NodeId) {
        if self.mesh.members().is_process_dead(owner).await {
            self.state.lock().control.probed(owner);
            self.woken.notify_one();
        }
    }

    /// The most valuable thing that is stored here of an owner.
    pub(super) fn left_of(&self, owner: NodeId) -> Left {
        let mut left = Left::NoCopies;
        for key in self.broker.replicas().keys_of(owner.bits()) {
            if self.broker.replicas().unfinished(&key) > 0 {
                return Left::Backlog;
            }
            left = left.max(match self.broker.replicas().messages(&key) {
                0 => Left::Nothing,
                _ if self.broker.is_reserved(key.name().as_str()) => Left::Events,
                // Kept only for nodes that have yet to join. As at their owner, one disk will do.
                _ if !self.broker.late_news().copies_history(&key) => Left::Events,
                _ => Left::History,
            });
        }
        left
    }

    /// Whether messages of an owner are stored here under the policy `keep`.
    pub(super) fn has_history_of(&self, owner: NodeId) -> bool {
        let (broker, policies) = (&self.broker, self.broker.policies());
        broker.replicas().keys_of(owner.bits()).any(|key| {
            let name = key.name().as_str();
            !broker.is_reserved(name)
                && policies.history(name).is_some()
                && broker.replicas().messages(&key) > 0
        })
    }

    /// Carry out the deletions that an owner has missed, and then serve what is left.
    pub(super) async fn take_over(self: Arc<Self>, owner: NodeId) {
        // The last stream may have staged a release. Topics that are served must not lose their copies.
        drop(self.broker.settled(self.broker.barrier()).await);
        self.broker.replicas().note_future_stamps(owner.bits()).await;
        let view = self.apply_removals(owner, &mut Vec::new()).await;
        let mut state = self.state.lock();
        if state.control.take_over(owner) {
            self.broker.failovers().hold_back(state.control.holds_back());
            let topics = self.serve(owner, &view);
            // The events of a retired node are no news.
            if topics > 0 && self.left_of(owner) > Left::Events {
                tracing::warn!(
                    "{} is away: this node serves its messages, in {topics} topics",
                    self.mesh.members().label(owner)
                );
            }
        }
        drop(state);
        self.woken.notify_one();
    }

    /// Serve those topics of an owner that are not served yet. Return how many they are.
    fn serve(&self, owner: NodeId, view: &View) -> usize {
        let topics = self.broker.failovers().take_over(
            owner.bits(),
            |topic, channel| self.is_gone_by_time(view, topic, channel),
            |topic| view.lasting_channels(topic),
            |copy| self.mesh.names().catch_up_copy(copy),
        );
        if topics > 0 {
            self.broker
                .failovers()
                .restore_served_channels(owner.bits(), |topic, channel| view.is_unheard_of(topic, channel));
        }
        topics
    }

    /// Follow new policies for a served owner. Return whether its replicas have to be heard again: a new `keep` can make a
    /// finished topic worth serving, and the history that they have worth fetching.
    pub(super) fn serves_more(&self, owner: NodeId, before: &Policies, view: &View) -> bool {
        let now = self.broker.policies();
        let retains_more = |key: TopicKey| {
            now.history(key.name().as_str()).is_some() && before.history(key.name().as_str()).is_none()
        };
        self.serve(owner, view) > 0 || self.broker.replicas().keys_of(owner.bits()).any(retains_more)
    }

    /// Make the served topics of an owner anew from its copies, if messages were fetched into those.
    pub(super) async fn reload(&self, owner: NodeId) {
        let is_unloaded = || self.state.lock().control.is_unloaded(owner);
        // Most handshakes have nothing to load, and must not wait for the reload of another owner.
        if !is_unloaded() {
            return;
        }
        let _loading = self.loading.lock().await;
        if !is_unloaded() {
            return;
        }

        // What was finished here, or learnt from others, has to reach the copies first.
        drop(self.broker.settled(self.broker.barrier()).await);
        self.broker.replicas().note_future_stamps(owner.bits()).await;
        if self.state.lock().control.silent_since(owner).is_none() {
            return;
        }
        // The replica that had the messages may not have served them, and so not have carried out their removal.
        let view = self.apply_removals(owner, &mut Vec::new()).await;
        if self.state.lock().control.take_unloaded(owner) {
            // Messages in flight are delivered again.
            self.broker.failovers().step_down(owner.bits());
            self.serve(owner, &view);
            self.woken.notify_one();
        }
    }
}

/// Ends a failover when it is dropped: also if the stream for which it ends breaks off meanwhile. Otherwise its channels
/// would stay halted.
pub(super) struct Ending<'a> {
    pub(super) replication: &'a Replication,
    pub(super) owner: NodeId,
}

impl Ending<'_> {
    /// Stop serving the owner, which `server` serves from now on: the owner itself, which is back, or a node that has taken
    /// it over too. Links get a moment to detach what their consumers have.
    pub(super) async fn yield_to(self, server: NodeId) {
        let (broker, owner) = (&self.replication.broker, self.owner);
        if broker.failovers().served_for(owner.bits()).next().is_none() {
            return;
        }
        let until = Instant::now() + LAST_ANSWERS;
        while broker.failovers().halt(owner.bits()) > 0 && Instant::now() < until {
            sleep(STEP).await;
        }
        // What consumers have finished is written, and noted in the copies.
        drop(broker.settled(broker.barrier()).await);
        let [server, owner] = [server, owner].map(|node| self.replication.mesh.members().label(node));
        tracing::info!("{server} serves the messages of {owner} now");
    }
}

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        if !self.replication.state.lock().control.is_served(self.owner) {
            self.replication.broker.failovers().step_down(self.owner.bits());
        } else {
            self.replication.broker.failovers().serve_on(self.owner.bits());
        }
    }
}
