//! Leaving for good: whether other nodes have everything that would be lost with this one's disk.
//!
//! Beside its other [duties](crate::owed), that is its messages. While a node is being drained, as many others as keep each message should have everything, for this one will not
//! count any more. They also get what it has taken over; owners that live have their own copies and choose other replicas.

use std::{
    fmt::{self, Display},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bruit_broker::Topic;
use bruit_control::Safety;
use bruit_env::BoxFut;
use bruit_gossip::{NodeId, Peer};
use serde::Serialize;
use tokio::{sync::MutexGuard, time::sleep};

use super::{
    Replication,
    owed::{Departure, Duty},
};

/// How long to wait before messages are read back again that were not found intact.
const READ_AGAIN: Duration = Duration::from_secs(1);
/// How many of the topics that a drain waits for it names.
const NAMED_MAX: usize = 3;

/// What becomes of a node once it has left the mesh.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Then {
    Stops,
    GoesOn,
}

/// Keeps a node from delivering until it has left the mesh.
pub type Leaving = Box<dyn Send>;
/// Waits for running jobs, and leaves the leases of all others with the nodes that stay.
pub(super) type PrepareLeaving = Box<dyn Fn(Then) -> BoxFut<'static, Leaving> + Send + Sync>;

/// What is still to be handed over.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Handover {
    /// Messages, unfinished or retained as history, that would be lost with this node's disk, or leave their owner without a copy.
    pub left: u64,
    /// Those of them that are history.
    pub history: u64,
    /// Bytes still to send to the slowest replica.
    pub bytes_left: u64,
    /// Whether a replica has yet to say which history it has.
    pub auditing: bool,
    /// Other nodes that have all messages of copied topics.
    pub complete: usize,
    /// How many should have them.
    pub wanted: usize,
    /// What the drain waits for, if it is not the transfer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waits_for: Option<&'static str>,
    /// The fullest topics whose messages no other node has, each with their number.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub topics: Vec<(String, u64)>,
    /// Whether `left` stands for changes that no other node has, or for a home, and for no message.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub only_changes: bool,
    /// Whether nothing is left but events and tombstones. These count only while a replica may take them, so `left` can
    /// rise from 0 again.
    #[serde(skip)]
    pub is_safe: bool,
}

impl Display for Handover {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { left, history, complete, wanted, waits_for, .. } = self;
        if let Some(what) = waits_for {
            let left = if self.only_changes { 0 } else { *left };
            return write!(f, "{left} messages are left; waiting for {what}");
        }
        write!(
            f,
            "{left} messages are left, {history} of them history; {complete} of {wanted} other nodes have everything that is copied"
        )?;
        let topics = Vec::from_iter(self.topics.iter().map(|(topic, count)| format!("{count} of {topic}")));
        if topics.is_empty() { Ok(()) } else { write!(f, "; only here: {}", topics.join(", ")) }
    }
}

/// What a drain still waits for, in messages.
#[derive(Default)]
struct Awaited {
    backlog: u64,
    history: u64,
    events: u64,
    /// Owners, not messages.
    tombstones: u64,
    reason: Option<&'static str>,
    /// This node's topics in `backlog`.
    topics: Vec<(String, u64)>,
}

impl Awaited {
    /// Wait until another node has read these back.
    fn add_unread(&mut self, messages: Needed, reason: &'static str) {
        if !messages.is_empty() {
            self.backlog += messages.unfinished;
            self.history += messages.history;
            self.reason.get_or_insert(reason);
        }
    }
}

/// How many of an owner's replicated messages have to outlast a drain. Events do not count.
#[derive(Clone, Copy, Default)]
struct Needed {
    unfinished: u64,
    history: u64,
}

impl Needed {
    const fn is_empty(self) -> bool {
        self.unfinished == 0 && self.history == 0
    }
}

impl Replication {
    /// Whether this node is being drained.
    pub(super) fn is_draining(&self) -> bool {
        let view = self.mesh.view();
        view.member(view.me()).and_then(|me| me.about.as_ref()).is_some_and(|about| about.draining)
    }

    /// Hold this to begin or cancel a drain, and from the last [`Self::handover`] until the node has left. A cancellation in
    /// between would let a node that has retired take messages. No replica that stops is relieved meanwhile.
    pub async fn drain_turn(&self) -> MutexGuard<'_, ()> {
        self.drain_turn.lock().await
    }

    /// Have `prepare` called whenever the node is about to leave the mesh. A node has one; another is ignored.
    pub fn before_leaving(&self, prepare: Box<dyn Fn(Then) -> BoxFut<'static, Leaving> + Send + Sync>) {
        drop(self.prepare_leaving.set(prepare));
    }

    /// Wait for running jobs, and hand the leases of all others over. Keep the result until the node has left the mesh.
    pub async fn prepare_to_leave(&self, then: Then) -> Option<Leaving> {
        if self.broker.intake().is_draining() && !self.mesh.members().has_left() {
            self.mesh.notes().note_copies_finished(self.finished_without_heir()).await;
            self.mesh.notes().have_others_save().await;
        }
        Some(self.prepare_leaving.get().filter(|_| !self.mesh.members().has_left())?(then).await)
    }

    /// The absent members of which nothing is left here, while no node can take the record of that.
    fn finished_without_heir(&self) -> Vec<Peer> {
        let view = self.mesh.view();
        let is_last_replica = |owner| {
            self.state.lock().control.safety(owner).is_some_and(|it| it.wanted == 0 && !it.has_rivals)
        };
        let absent = view.members().iter().filter(|it| !it.is_live() && it.peer.id != view.me());
        let owners = absent.map(|member| member.peer);
        owners.filter(|it| is_last_replica(it.id) && self.needed_of_copies(it.id).is_empty()).collect()
    }

    /// Find out what is still to be handed over. Looks at every topic.
    #[bruit_env::compiled_once]
    pub async fn handover(self: &Arc<Self>) -> Handover {
        if self.broker.intake().is_draining() && !self.mesh.members().has_left() {
            self.mesh.notes().note_skipped().await;
        }
        let is_draining = self.broker.intake().is_draining();
        if is_draining && !self.mesh.members().has_left() && self.mesh.members().has_unshared_changes() {
            self.mesh.members().exchange_catalogues().await;
        }
        // The drain or a policy may be news, and then the comparisons so far do not count. So whatever reads the policies to
        // wait for less does it before the step.
        let duties = self.duties(Departure::Drain).await;
        self.step();
        let (own, bytes_left) = {
            let state = self.state.lock();
            let own = state.control.safety(self.mesh.node_id()).unwrap_or_default();
            let bytes_left =
                state.outbound.values().map(|(task, _)| task.bytes_left.load(Ordering::Relaxed)).max();
            (own, bytes_left.unwrap_or(0))
        };

        let mut awaited = Awaited::default();
        self.await_own(&own, &mut awaited).await;
        if self.leaves_one_copy(&own) {
            self.await_last_copy(self.mesh.node_id(), &own, self.needed_of_own().await, &mut awaited);
        }
        let late = [Duty::ChannelsOfMesh, Duty::LateRoutes, Duty::LateDrops];
        for owed in duties.iter().filter(|it| late.contains(&it.duty)) {
            awaited.backlog = awaited.backlog.max(owed.messages()).max(1);
            awaited.reason = Some(owed.duty.awaited());
        }
        for owner in self.broker.replicas().owners().into_iter().map(NodeId::new) {
            self.await_copies(owner, own.complete > 0, &mut awaited);
        }

        let unreadable = self.broker.repairs().unreadable_messages();
        if unreadable > 0 {
            awaited.backlog += unreadable;
            awaited.reason =
                Some("messages in unreadable blocks to be repaired, or their finding to be dismissed");
        }

        // The other duties arise only with a drain, and are named only once no message is left.
        let owed = |duty| duties.iter().find(|it| it.duty == duty).filter(|_| is_draining);
        if let Some(kept) = owed(Duty::ChannelsOfAbsent).filter(|_| awaited.backlog + awaited.history == 0) {
            (awaited.history, awaited.reason) = (kept.messages(), Some(kept.duty.awaited()));
        }

        // Events count last, so that the figures are those of the user's messages.
        let is_safe = awaited.backlog + awaited.history == 0;
        let history = if is_safe { awaited.events } else { awaited.history };
        // So do tombstones. Commands wait until nothing is left, so each stands for a message.
        let tombstones = if is_safe && history == 0 { awaited.tombstones } else { 0 };
        if tombstones > 0 {
            awaited.reason = Some("another node to take its record of what is finished");
        }
        let messages = awaited.backlog + history + tombstones;
        let last = owed(Duty::Changes).or(owed(Duty::Term)).filter(|_| messages == 0);
        let only_changes = last.is_some();
        awaited.reason = last.map(|it| it.duty.awaited()).or(awaited.reason);
        awaited.topics.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
        awaited.topics.truncate(NAMED_MAX);
        Handover {
            topics: awaited.topics,
            left: messages + u64::from(only_changes),
            only_changes,
            history,
            bytes_left,
            auditing: own.is_sending_history() || awaited.events > 0,
            complete: own.complete,
            wanted: own.wanted,
            waits_for: awaited.reason,
            is_safe,
        }
    }

    async fn await_own(&self, safety: &Safety, awaited: &mut Awaited) {
        for topic in self.broker.topics() {
            // A private topic goes with its connection, which a drain closes.
            if topic.is_private() || self.is_unread_ephemeral(&topic) {
                continue;
            }
            if !(safety.has_backlog() && topic.is_replicated()) {
                let count = topic.unfinished();
                awaited.backlog += count;
                awaited.topics.extend((count > 0).then(|| (topic.name().to_string(), count)));
            }
            if safety.is_sending_history() {
                awaited.events += self.broker.late_news().owed_to_unheard(&topic).await.count();
            }
            if topic.is_reserved() {
                awaited.events +=
                    if safety.is_sending_history() { topic.history().finished().await.count() } else { 0 };
            } else if !(safety.has_everything() && topic.is_replicated()) {
                awaited.history += topic.history().finished().await.count();
            }
        }
    }

    /// Whether a topic is kept in memory only, and nobody in the mesh consumes it: a reply whose caller has gone.
    fn is_unread_ephemeral(&self, topic: &Topic) -> bool {
        let is_consumed = || {
            let view = self.mesh.view();
            let mut stats = topic.channels().into_iter().map(|channel| channel.stats());
            // An ephemeral channel goes with its last consumer, whose link may still be opening.
            stats.any(|stats| stats.client_count + stats.relay_client_count > 0)
                || view.channels(topic.name().as_str()).iter().any(|channel| channel.is_ephemeral())
        };
        topic.name().is_ephemeral() && !is_consumed()
    }

    /// Read the messages of these owners back, because the other end of a stream retires. Damage ends that stream.
    pub(super) async fn read_back(self: &Arc<Self>, owners: &[NodeId]) {
        for owner in owners {
            while !self
                .broker
                .repairs()
                .read_back((*owner != self.mesh.node_id()).then_some(owner.bits()))
                .await
            {
                // After damage, the step ends the stream, and the next one brings what is missing.
                self.step();
                sleep(READ_AGAIN).await;
            }
        }
        // Somebody else may have come across damage, which then is no longer part of the backlog.
        self.step();
    }

    /// Whether a single replica will have an owner's messages after this node's drain.
    fn leaves_one_copy(&self, safety: &Safety) -> bool {
        self.is_draining() && safety.has_backlog() && safety.complete == 1
    }

    /// Await an owner's messages until that replica has found them intact.
    fn await_last_copy(&self, owner: NodeId, safety: &Safety, needed: Needed, awaited: &mut Awaited) {
        if needed.is_empty() {
            return;
        }
        // The replica is asked only once, so it has to have all history by then.
        if needed.history > 0 && !safety.has_everything() {
            // That is counted elsewhere, unless it has only just been finished.
            awaited.history = awaited.history.max(needed.history);
            return;
        }

        let state = self.state.lock();
        let mut replicas =
            state.outbound.values().map(|(task, _)| task).filter(|task| task.route.has_all_of(owner));
        if !replicas.all(|task| task.has_read_back()) {
            awaited.add_unread(needed, "their only replica to read its copies back");
        }
    }

    async fn needed_of_own(&self) -> Needed {
        // First the backlog: a message that is finished in between then counts twice, instead of not at all.
        let mut needed = Needed { unfinished: self.broker.outgoing().unfinished(), history: 0 };
        for topic in self.broker.topics() {
            if topic.is_replicated() && !topic.is_reserved() {
                needed.history += topic.history().finished().await.count();
            }
        }
        needed
    }

    fn needed_of_copies(&self, owner: NodeId) -> Needed {
        let mut needed = Needed::default();
        for key in self.broker.replicas().keys_of(owner.bits()) {
            let unfinished = self.broker.replicas().unfinished(&key);
            needed.unfinished += unfinished;
            if self.has_users_history(key.name().as_str()) {
                needed.history += self.broker.replicas().messages(&key).saturating_sub(unfinished);
            }
        }
        needed
    }

    fn has_users_history(&self, topic: &str) -> bool {
        !self.broker.is_reserved(topic) && self.broker.policies().history(topic).is_some()
    }

    /// Await the copies of an owner until its server has found its own intact.
    fn await_read_back(&self, owner: NodeId, awaited: &mut Awaited) {
        self.leaving.notify_waiters();
        awaited.add_unread(self.needed_of_copies(owner), "their owner to read its own copies back");
    }

    /// Copies that this node follows are awaited until their server releases them. Those that it serves, until its replicas
    /// have them. Events are awaited only if some node `takes_copies` at all.
    fn await_copies(&self, owner: NodeId, takes_copies: bool, awaited: &mut Awaited) {
        let (is_irreplaceable, awaits_read_back, served) = {
            let control = &self.state.lock().control;
            awaited.tombstones += u64::from(control.awaits_heir(owner));
            (control.is_irreplaceable(owner), control.awaits_read_back(owner), control.safety(owner))
        };
        if awaits_read_back {
            self.await_read_back(owner, awaited);
        }
        if is_irreplaceable {
            return;
        }
        // Another node with copies may have messages that this one lacks, or serve them itself. The two have to merge first.
        let safety = served.clone().filter(|safety| !safety.has_rivals).unwrap_or_default();

        for key in self.broker.replicas().keys_of(owner.bits()) {
            let (unfinished, messages) =
                (self.broker.replicas().unfinished(&key), self.broker.replicas().messages(&key));
            if !safety.has_backlog() {
                awaited.backlog += unfinished;
            }
            // Finished messages that are kept for unheard-of channels are awaited as events are.
            if !self.has_users_history(key.name().as_str()) {
                let is_on_its_way =
                    served.is_some() && takes_copies && (safety.complete == 0 || safety.is_sending_history());
                awaited.events += if is_on_its_way && self.broker.topic_here(key.as_str()).is_some() {
                    messages
                } else {
                    0
                };
            } else if !safety.has_everything() {
                awaited.history += messages.saturating_sub(unfinished);
            }
        }
        if self.leaves_one_copy(&safety) {
            self.await_last_copy(owner, &safety, self.needed_of_copies(owner), awaited);
        }
    }
}
