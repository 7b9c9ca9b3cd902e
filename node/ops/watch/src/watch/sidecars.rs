//! Unlists the member sidecars that have died with nothing left. Their pods do not come back, and each would fail `health safe`.
//!
//! Nothing is destroyed by that. One that was only cut off joins again with all that it has taken meanwhile, and the others go on
//! keeping messages for the channels that it may create. A sidecar stays listed while any of its messages is known to be
//! unfinished, or may have had no copy, or while a node that might know is away.

use std::{collections::BTreeSet, time::Duration};

use bruit_cluster::ask::{NORMAL, Who};
use bruit_gossip::{Member, MemberState, NodeId, View};
use tokio::time::sleep;

use super::{Watch, members::keeps_copies, neighbours::QueuesRequest, report::ReportQuery};

/// A sidecar has to be down at two looks in a row. Its replica has taken over by then.
const LOOK: Duration = Duration::from_secs(8);

impl Watch {
    pub(super) async fn clear_dead_sidecars(&self) {
        let mut earlier = BTreeSet::new();
        loop {
            sleep(LOOK).await;
            let view = self.mesh.view();
            let is_dead = |it: &&Member| it.state == MemberState::Down && is_sidecar(&view, it);
            let dead = BTreeSet::from_iter(view.members().iter().filter(is_dead).map(|it| it.peer));
            let due = Vec::from_iter(dead.intersection(&earlier).map(|peer| peer.id));
            earlier = dead;

            // One node asks for all, and only while every node with a lasting disk is there.
            let is_whole = view.members().iter().all(|it| it.is_live() || is_sidecar(&view, it));
            let first = view.members().iter().find(|member| keeps_copies(&view, member));
            if !due.is_empty() && is_whole && first.is_some_and(|first| first.peer.id == view.me()) {
                self.unlist_the_empty(&view, due).await;
            }
        }
    }

    async fn unlist_the_empty(&self, view: &View, mut dead: Vec<NodeId>) {
        let answers = self.mesh.request(Who::All, &QueuesRequest::Backlog, NORMAL).await;
        if !answers.missing.is_empty() {
            return;
        }
        let reports =
            Vec::from_iter(answers.nodes.into_iter().map(|node| node.value).chain([self.backlog()]));

        dead.retain(|id| {
            let topics = self.topics_of(view, *id);
            let is_copied = view.orphaned_replicas(*id).next().is_some()
                && topics.iter().all(|it| self.broker.replicates(it.as_str()));
            (topics.is_empty() || is_copied)
                && reports.iter().flat_map(|report| &report.owners).all(|owner| owner.node != *id)
        });
        for id in self.without_uncopied(dead).await {
            let host = view.member(id).and_then(|it| it.about.as_ref()).map_or("", |about| &about.hostname);
            // One that has come back meanwhile is left alone.
            self.mesh.unlist(id, host);
            tracing::info!(
                "{host} ({id}) is down and has left no messages, so it is no longer listed. In case it is only cut off, \
                 finished messages are kept for a day, or until `bruit members --forget {id}`"
            );
        }
    }

    /// Those of the `dead` that had no message without a copy when a neighbour last asked. Their replicas cannot know that.
    async fn without_uncopied(&self, mut dead: Vec<NodeId>) -> Vec<NodeId> {
        if dead.is_empty() {
            return dead;
        }
        let wanted = ReportQuery { sums: true, ..ReportQuery::default() };
        let answers = self.mesh.request(Who::All, &wanted, NORMAL).await;
        if !answers.missing.is_empty() {
            return Vec::new();
        }

        let mut holdings = self.holdings();
        holdings.extend(answers.nodes.into_iter().flat_map(|node| node.value.holdings));
        dead.retain(|id| {
            let latest = holdings.iter().filter(|it| it.node == *id).min_by_key(|it| it.as_of_ms);
            latest.is_none_or(|it| it.uncopied == 0)
        });
        dead
    }
}

fn is_sidecar(view: &View, member: &Member) -> bool {
    view.storage(member.peer.id).is_some_and(|disk| disk.is_transient)
}
