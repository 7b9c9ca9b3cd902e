//! Leaving for good: whether other nodes have everything that would be lost with this one's disk.
//!
//! While a node is being drained, as many others as keep each message should have everything, for this one will not
//! count any more. They also get what it has taken over; owners that live have their own copies and choose other replicas.

use std::{
    collections::BTreeSet,
    fmt::{self, Display},
    sync::atomic::Ordering,
};

use bruit_gossip::{NodeId, View};
use serde::Serialize;
use tokio::time::Instant;

use super::{AVOID, Replication, StreamProgress, Streams, placement::choose};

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
    /// Whether nothing is left but events. These count only while a replica may take them, so `left` can rise from 0 again.
    #[serde(skip)]
    pub is_safe: bool,
}

impl Display for Handover {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { left, history, complete, wanted, .. } = self;
        write!(
            f,
            "{left} messages are left, {history} of them history; {complete} of {wanted} other nodes have everything that is copied"
        )
    }
}

impl Replication {
    /// Other nodes that should have every message: one more while this node is being drained.
    pub(super) fn others(&self, view: &View) -> usize {
        let config = self.broker.commits().outbox.config();
        if config.copies > 1 && is_leaving(view, view.me()) { config.copies } else { config.others() }
    }

    /// Find out what is still to be handed over. Looks at every topic.
    pub async fn handover(&self) -> Handover {
        let (epoch, _) = self.audit_epoch();
        let view = self.mesh.view();
        let (complete, wanted) = self.complete(&view);
        let mut handover = Handover { complete, wanted, ..Handover::default() };
        let (on_behalf_of, followed, audits) = {
            let state = self.state.lock();
            let bytes_left =
                state.full_replicas(&view).map(|progress| progress.bytes_left.load(Ordering::Relaxed));
            handover.bytes_left = bytes_left.max().unwrap_or(0);
            let followed: BTreeSet<_> =
                state.inbound.values().flat_map(|stream| stream.owners.iter().copied()).collect();
            let audits: Option<Vec<bool>> =
                state.full_replicas(&view).map(|progress| progress.has_history(epoch)).collect();
            (state.on_behalf_of.clone(), followed, audits)
        };
        let has_backlog = complete > 0 && complete >= wanted;
        // Events are waited for only while a replica may still take them.
        let (is_sending_events, mut events) = (complete > 0 && audits.is_none(), 0);
        // Every replica has taken what it will, and at least one has all of it.
        let has_history = has_backlog && audits.is_some_and(|audits| audits.contains(&true));
        for topic in self.broker.topics() {
            if !(has_backlog && topic.is_replicated()) {
                handover.left += topic.unfinished();
            }
            if topic.is_reserved() {
                events += if is_sending_events { topic.history().await.count() } else { 0 };
            } else if !(has_history && topic.is_replicated()) {
                handover.history += topic.history().await.count();
            }
        }
        for owner in self.broker.replica_owners().into_iter().map(NodeId::new) {
            // The sender releases this node once others have everything, if there are enough nodes for that.
            if self.state.lock().has_merged(owner)
                && staying(&view) < self.broker.commits().outbox.config().copies
            {
                continue;
            }
            // Another node that has copies may ignore what this one sends. The two have to merge first.
            let is_only_server = view.orphaned_replicas(owner).all(|other| other.peer.id == view.me());
            let is_sent = on_behalf_of.contains(&owner) && !followed.contains(&owner) && is_only_server;
            for key in self.broker.replicas_of(owner.bits()) {
                let unfinished = self.broker.replica_unfinished(&key);
                if !(is_sent && has_backlog) {
                    handover.left += unfinished;
                }
                if self.broker.is_reserved(key.name().as_str()) {
                    let is_served = complete > 0 && self.broker.topic_here(key.as_str()).is_some();
                    events += if is_served && (is_sending_events || !is_sent) {
                        self.broker.replica_messages(&key)
                    } else {
                        0
                    };
                } else if !(is_sent && has_history) {
                    handover.history += self.broker.replica_messages(&key).saturating_sub(unfinished);
                }
            }
        }
        handover.auditing = is_sending_events || events > 0;
        // They count last, so that the figures are those of the user's messages.
        handover.is_safe = handover.left + handover.history == 0;
        if handover.is_safe {
            handover.history = events;
        }
        handover.left += handover.history;
        handover
    }

    /// How many nodes that stay have everything, and how many are to.
    fn complete(&self, view: &View) -> (usize, usize) {
        let state = self.state.lock();
        let replicas: Vec<NodeId> =
            state.outbound.keys().copied().filter(|node| !is_leaving(view, *node)).collect();
        let complete = state.full_replicas(view).filter(|progress| state.is_complete(progress)).count();
        // Where there are too few nodes, those that there are have to do.
        let soon = Instant::now() + AVOID;
        let is_refusing = |node: NodeId| state.avoided.get(&node).is_some_and(|avoided| avoided.until > soon);
        let could_more = choose(view, &replicas, is_refusing).is_some();
        let wanted = if could_more { self.others(view) } else { self.others(view).min(replicas.len()) };
        (complete, wanted)
    }
}

impl Streams {
    /// Whether the node that sends an owner's messages has fetched what only this one had.
    fn has_merged(&self, owner: NodeId) -> bool {
        self.inbound.values().any(|stream| stream.has_merged && stream.owners.contains(&owner))
    }

    /// The streams that carry every topic to a node that is staying.
    pub(super) fn full_replicas(&self, view: &View) -> impl Iterator<Item = &StreamProgress> {
        let staying = self.outbound.iter().filter(|(node, _)| !is_leaving(view, **node));
        staying
            .map(|(_, outbound)| &*outbound.progress)
            .filter(|progress| !progress.is_partial() && !progress.released.load(Ordering::Relaxed))
    }
}

/// Whether a node is being drained, or is unknown.
pub(super) fn is_leaving(view: &View, node: NodeId) -> bool {
    view.member(node).and_then(|member| member.about.as_ref()).is_none_or(|about| about.draining)
}

/// Live nodes that are not being drained.
fn staying(view: &View) -> usize {
    let members = view.members().iter().filter(|member| member.is_live());
    members.filter(|member| !is_leaving(view, member.peer.id)).count()
}
