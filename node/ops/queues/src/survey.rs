//! Asks all nodes for the figures of their queues, and says whose are missing.
//!
//! A sum that silently left out a node would show a backlog as gone. So a [`Survey`] has two parts: the sums of the nodes that
//! have answered, and an entry for each node whose messages those may not cover.
//!
//! | a node that | is in the sums | is listed as missing |
//! |---|---|---|
//! | answers | yes | no |
//! | is live, but does not answer | no | yes |
//! | is away, and a replica has taken over all its messages | through that replica | no |
//! | is away, and a replica has messages that it has yet to take over | no | yes |
//! | is away, and has left messages *stranded*: no replica has them | as far as a replica has the others | yes |
//!
//! A missing node is listed with the stranded backlog that its neighbours remember, if they do.

use std::collections::{BTreeMap, BTreeSet};

use bruit_cluster::ask::{Answers, At, INTERACTIVE, Missing, NodeName, Who};
use bruit_gossip::{MemberState, NodeId, View};
use bruit_parts::NodeParts;
use bruit_watch::watch::{
    neighbours::{LastKnown, QueueReport, QueuesRequest},
    queues::OwnRows,
    rows::TopicRow,
};
use bruit_wire::WallMs;
use serde::Serialize;

use crate::{error::Error, queues::Queues, sums::Sums};

/// The newest figures that any node remembers of each one that is gone.
type Remembered = BTreeMap<NodeId, LastKnown>;

/// What all nodes have said.
pub struct Survey {
    pub sums: Sums,
    pub missing: Vec<Absent>,
    /// Whether some owner's messages are counted through a replica. If that hands them back just now, no sum may have them.
    pub(crate) has_failover: bool,
}

/// A node whose figures are missing, with its last known backlog.
#[derive(Serialize)]
pub struct Absent {
    #[serde(flatten)]
    pub(crate) missing: Missing,
    /// Whether it has messages that are about to be counted again, by itself or by a replica.
    #[serde(skip)]
    pub(crate) is_awaited: bool,
    /// Whether it is down or has left, and so was not asked.
    away: bool,
    /// How old that backlog is.
    as_of_ms: Option<u64>,
    pub topics: Vec<TopicRow>,
}

impl Absent {
    fn new(missing: Missing, is_awaited: bool, remembered: &mut Remembered, view: &View) -> Self {
        // What a replica serves is in the sums already, and must not be counted twice.
        match remembered
            .remove(&missing.at.node)
            .map(|known| if is_awaited { known } else { known.stranded(view) })
        {
            Some(known) => Self {
                missing,
                is_awaited,
                away: false,
                as_of_ms: Some(known.as_of_ms),
                topics: known.topics,
            },
            None => Self { missing, is_awaited, away: false, as_of_ms: None, topics: Vec::new() },
        }
    }
}

impl Queues {
    /// Ask all nodes about all queues, or those of one topic. The work grows with their number.
    ///
    /// # Errors
    /// The topic is unknown.
    #[bruit_env::compiled_once]
    pub async fn survey(&self, topic: Option<String>) -> Result<Survey, Error> {
        let NodeParts { mesh, watch, .. } = &self.node;
        let view = mesh.current_view().await;
        let Answers { nodes: mut reports, missing: late } = self.ask_for_reports(topic.as_ref()).await;

        // A node that has left keeps its queues, while a replica reports the same messages.
        let mut own = watch.own_rows(topic.as_ref());
        if mesh.members().has_left() && is_served_by_replica(view.me(), &reports) {
            reports.retain(|report| report.at.node != view.me());
            own = OwnRows::default();
        }
        let mut remembered = take_remembered(&mut reports);
        let mut awaited = silent_owners(&reports);
        let has_failover = !awaited.is_empty();
        awaited.retain(|owner| reports.iter().all(|report| !report.value.counted.contains(owner)));
        let sums = Sums::new(watch, mesh.members().name(), own, reports);

        let mut missing = self.away_with_gaps(topic.as_deref(), &awaited, &mut remembered, &view);
        missing.iter_mut().for_each(|absent| absent.away = true);
        for late in late {
            let is_awaited = awaited.contains(&late.at.node);
            missing.push(Absent::new(late, is_awaited, &mut remembered, &view));
        }
        // One that has just retired is no member, and another may have gone or come while the others were asked.
        awaited.retain(|owner| missing.iter().all(|absent| absent.missing.at.node != *owner));
        missing.extend(awaited.into_iter().map(|node| {
            let at = view.member(node).map_or(NodeName { node, host: String::new() }, NodeName::of);
            Absent::new(Missing { at, why: "away".to_owned() }, true, &mut remembered, &view)
        }));

        // Figures prove that a topic exists, even if gossip has not brought its name yet.
        let has_figures = !sums.is_empty() || missing.iter().any(|absent| !absent.topics.is_empty());
        if topic.is_some_and(|topic| !has_figures && !view.knows(&topic)) {
            return Err(Error::NoTopic);
        }
        Ok(Survey { sums, missing, has_failover })
    }

    /// The reports of all live nodes. This node's comes first, and has no rows: [`Sums`] makes those one at a time.
    async fn ask_for_reports(&self, topic: Option<&String>) -> Answers<QueueReport> {
        let NodeParts { mesh, watch, .. } = &self.node;
        let mine = watch.outline(topic);

        let request = topic.map_or(QueuesRequest::All, |topic| QueuesRequest::Topic(topic));
        let mut answers = mesh.questions().request(Who::All, &request, INTERACTIVE).await;
        answers.nodes.insert(0, At { at: mesh.members().name(), value: mine });
        answers
    }

    /// The members that are away and may have messages that no sum has, of `topic` or of any.
    fn away_with_gaps(
        &self,
        topic: Option<&str>,
        awaited: &BTreeSet<NodeId>,
        remembered: &mut Remembered,
        view: &View,
    ) -> Vec<Absent> {
        let NodeParts { broker, env, mesh, .. } = &self.node;
        let leaves_gap = |absent: &Absent| {
            let owner = absent.missing.at.node;
            // One that has stopped in good order has sent its replicas everything, and they would say so.
            let is_down = view.member(owner).is_some_and(|member| member.state == MemberState::Down);
            let is_finished = view.member(owner).is_some_and(|it| mesh.notes().are_copies_finished(&it.peer));
            let has_no_replica = is_down && !is_finished && view.orphaned_replicas(owner).next().is_none();
            // Neighbours remember only the largest backlogs, and late. So a topic without copies counts even without figures.
            let held_without_copies = |name: &str| {
                topic.is_none_or(|topic| topic == name)
                    && view.missed(owner, name)
                    && !broker.outgoing().replicates(name)
            };
            absent.is_awaited
                || !absent.topics.iter().all(|row| row.copied && !is_down)
                || has_no_replica
                || view.topics().iter().any(|name| held_without_copies(name.as_str()))
        };

        let away = view.members().iter().filter(|member| !member.is_live() && member.peer.id != view.me());
        let away = away.map(|member| {
            Absent::new(
                Missing::away(member, WallMs(env.wall_ms())),
                awaited.contains(&member.peer.id),
                remembered,
                view,
            )
        });
        away.filter(leaves_gap).collect()
    }
}

/// The owners that have not answered, and of which some node has unfinished copies.
fn silent_owners(reports: &[At<QueueReport>]) -> BTreeSet<NodeId> {
    let mut owners: BTreeSet<NodeId> =
        reports.iter().flat_map(|report| report.value.stored.iter().copied()).collect();
    for report in reports {
        owners.remove(&report.at.node);
    }
    owners
}

/// Whether some node reports that it hands out the messages of `owner`.
fn is_served_by_replica(owner: NodeId, reports: &[At<QueueReport>]) -> bool {
    reports.iter().flat_map(|report| &report.value.owners).any(|it| it.handed_out && it.node == owner)
}

fn take_remembered(reports: &mut [At<QueueReport>]) -> Remembered {
    let mut all = Vec::from_iter(reports.iter_mut().flat_map(|report| report.value.remembered.drain(..)));
    // `as_of_ms` is an age. The oldest come first, so that newer ones replace them in the map.
    all.sort_by_key(|known| std::cmp::Reverse(known.as_of_ms));
    all.into_iter().map(|known| (known.node, known)).collect()
}

#[cfg(test)]
mod tests {
    use bruit_cluster::ask::NodeName;

    use super::*;

    #[test]
    fn the_latest_memory_of_a_node_counts() {
        let gone = NodeId::new(9);
        let mut reports = [(1, 20), (2, 10), (3, 30)].map(|(id, as_of_ms)| {
            let mut report = QueueReport::default();
            report.remembered.push(LastKnown { node: gone, as_of_ms, topics: Vec::new() });
            At { at: NodeName { node: NodeId::new(id), host: "h".into() }, value: report }
        });
        assert_eq!(take_remembered(&mut reports)[&gone].as_of_ms, 10);
    }
}
