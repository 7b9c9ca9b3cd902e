//! Takes members that are gone off the lists, once nothing depends on them. Each would otherwise fail `health safe` for a day.
//!
//! | member | is unlisted | but not while |
//! |---|---|---|
//! | any | when its `--forget-after` has passed | its unfinished messages are not served or lack a copy, or a node that may have some is awaited |
//! | a sidecar that has died | at once, since its pod does not come back | a node has unfinished messages of it, or one of them may have had no copy |
//!
//! Nothing is destroyed by that. One that was only cut off joins again with all that it has taken meanwhile, and until its time has
//! passed, the others keep messages for the channels that it may create. What is lost with a member is reported once it has
//! [vanished](super::vanished).

use std::{collections::BTreeSet, time::Duration};

use bruit_cluster::ask::{NORMAL, Who};
use bruit_gossip::{Member, MemberState, NodeId, View};
use bruit_wire::human::span;
use tokio::time::sleep;

use super::{Watch, members::keeps_copies, neighbours::QueuesRequest, report::ReportQuery};
use crate::events::event::{Event, Level};

/// A member has to be away at two looks in a row. Its replica has taken over by then.
const LOOK: Duration = Duration::from_secs(8);

impl Watch {
    pub(super) async fn forget_members(&self) {
        let mut earlier = BTreeSet::new();
        loop {
            sleep(LOOK).await;
            let view = self.mesh.view();
            let away =
                BTreeSet::from_iter(view.members().iter().filter(|it| !it.is_live()).map(|it| it.peer));
            let lasting = Vec::from_iter(away.intersection(&earlier).map(|peer| peer.id));
            earlier = away;

            if !lasting.is_empty() && decider(&view) == Some(view.me()) {
                self.unlist_the_finished(&view, lasting).await;
            }
        }
    }

    async fn unlist_the_finished(&self, view: &View, mut away: Vec<NodeId>) {
        let overdue = BTreeSet::from_iter(self.mesh.departures().overdue());
        let is_given_up = |it: &Member| is_sidecar(view, it) || overdue.contains(&it.peer.id);
        let is_whole = view.members().iter().all(|it| it.is_live() || is_given_up(it));
        away.retain(|id| {
            let topics = self.topics_of(view, *id);
            let is_answered_for = topics.is_empty() || self.is_taken_over(view, *id);
            if overdue.contains(id) {
                return is_answered_for || is_whole;
            }
            let has_died =
                view.member(*id).is_some_and(|it| it.state == MemberState::Down && is_sidecar(view, it));
            has_died
                && is_whole
                && is_answered_for
                && topics.iter().all(|it| self.broker.outgoing().replicates(it.as_str()))
        });

        // Gossip tells who serves a backlog, which saves asking all nodes for as long as that lacks a copy.
        let servers =
            Vec::from_iter(away.iter().flat_map(|id| view.failover_nodes(*id)).map(|it| it.peer.id));
        let away = self.not_needed(Who::Only(&servers), away, &overdue).await;
        let finished = self.not_needed(Who::All, away, &overdue).await.into_iter();
        let (due, early): (Vec<_>, Vec<_>) = finished.partition(|id| overdue.contains(id));
        for id in due.into_iter().chain(self.without_uncopied(early).await) {
            let host = view.member(id).and_then(|it| it.about.as_ref()).map_or("", |about| &about.hostname);
            let label = self.mesh.members().label(id);
            let time = span(view.forget_after(id).as_millis() as u64);
            // One that has come back meanwhile is left alone.
            self.mesh.departures().unlist(id, host);
            if overdue.contains(&id) {
                let text = format!(
                    "{label} has been away for {time}, its --forget-after, and is no longer a member"
                );
                tracing::info!("{text}");
                self.events.record(Event {
                    subject: id.to_string(),
                    ..Event::new("node_forgotten", Level::Info, text)
                });
            } else {
                tracing::info!(
                    "{label} is down and has left no messages, so it is no longer listed. In case it is only cut off, \
                     finished messages are kept until it has been away for {time}, or until `bruit members --forget {id}`"
                );
            }
        }
    }

    /// Those of which the nodes that are `asked` have no unfinished messages. For one that is `overdue`, it is enough that they are
    /// served and have all their copies. A response from every live member also shows that this node is not just being cut off.
    async fn not_needed(
        &self,
        asked: Who<'_>,
        mut away: Vec<NodeId>,
        overdue: &BTreeSet<NodeId>,
    ) -> Vec<NodeId> {
        if away.is_empty() {
            return away;
        }
        let answers = self.mesh.questions().request(asked, &QueuesRequest::Backlog(None), NORMAL).await;
        if !answers.missing.is_empty() {
            return Vec::new();
        }

        let (mut kept, mut served, mut exposed) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
        for report in answers.nodes.into_iter().map(|node| node.value).chain([self.backlog()]) {
            for owner in report.owners {
                kept.insert(owner.node);
                served.extend(owner.handed_out.then_some(owner.node));
                exposed.extend((owner.handed_out && report.exposed > 0).then_some(owner.node));
            }
        }
        let is_safe = |id: &NodeId| overdue.contains(id) && served.contains(id) && !exposed.contains(id);
        away.retain(|id| !kept.contains(id) || is_safe(id));
        away
    }

    /// Those of the `dead` that had no message without a copy when a neighbour last asked. Their replicas cannot know that.
    async fn without_uncopied(&self, mut dead: Vec<NodeId>) -> Vec<NodeId> {
        if dead.is_empty() {
            return dead;
        }
        let wanted = ReportQuery { sums: true, ..ReportQuery::default() };
        let answers = self.mesh.questions().request(Who::All, &wanted, NORMAL).await;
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

/// The node that asks for all.
fn decider(view: &View) -> Option<NodeId> {
    let live = || view.members().iter().filter(|member| member.is_live());
    live().find(|member| keeps_copies(view, member)).or_else(|| live().next()).map(|member| member.peer.id)
}

fn is_sidecar(view: &View, member: &Member) -> bool {
    view.storage(member.peer.id).is_some_and(|disk| disk.is_transient)
}
