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

use super::{AVOID, Replication, placement::choose};

/// What is still to be handed over.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Handover {
    /// Unfinished messages that would be lost with this node's disk, or leave their owner without a copy.
    pub left: u64,
    /// Other nodes that have all messages of copied topics.
    pub complete: usize,
    /// How many should have them.
    pub wanted: usize,
}

impl Display for Handover {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { left, complete, wanted } = self;
        write!(
            f,
            "{left} messages are left; {complete} of {wanted} other nodes have everything that is copied"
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
    pub fn handover(&self) -> Handover {
        let view = self.mesh.view();
        let (complete, wanted) = self.complete(&view);
        let (on_behalf_of, fed) = {
            let state = self.state.lock();
            let fed = state.inbound.values().flat_map(|stream| stream.owners.iter().copied());
            (state.on_behalf_of.clone(), fed.collect::<BTreeSet<_>>())
        };
        let is_whole = complete > 0 && complete >= wanted;
        let topics = self.broker.topics().filter(|topic| !(is_whole && topic.is_replicated()));
        let own: u64 = topics.map(|topic| topic.unfinished()).sum();
        let others = self.broker.replica_owners().into_iter().map(NodeId::new);
        let others = others.filter(|owner| match fed.contains(owner) {
            // Whoever sends them lets go of the copies here once others have them, if there are enough nodes for that.
            true => staying(&view) >= self.broker.commits().outbox.config().copies,
            false => !(is_whole && on_behalf_of.contains(owner)),
        });
        let replication = others.flat_map(|owner| self.broker.replicas_of(owner.bits()));
        let kept: u64 = replication.map(|name| self.broker.replica_unfinished(&name)).sum();
        Handover { left: own + kept, complete, wanted }
    }

    /// How many nodes that stay have everything, and how many are to.
    fn complete(&self, view: &View) -> (usize, usize) {
        let state = self.state.lock();
        let replicas: Vec<NodeId> =
            state.outbound.keys().copied().filter(|node| !is_leaving(view, *node)).collect();
        let has_all = |node: &&NodeId| {
            state
                .outbound
                .get(node)
                .is_some_and(|outbound| outbound.progress.caught_up.load(Ordering::Relaxed))
        };
        let complete = replicas.iter().filter(has_all).count();
        // Where there are too few nodes, those that there are have to do.
        let soon = Instant::now() + AVOID;
        let is_refusing = |node: NodeId| state.avoided.get(&node).is_some_and(|avoided| avoided.until > soon);
        let could_more = choose(view, &replicas, is_refusing).is_some();
        let wanted = if could_more { self.others(view) } else { self.others(view).min(replicas.len()) };
        (complete, wanted)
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
