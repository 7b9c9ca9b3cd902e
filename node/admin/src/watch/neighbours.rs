//! When a node dies, its unread messages must stay in view. So each node remembers the backlog of the two live nodes whose ids
//! follow its own.

use std::time::Duration;

use bruit_cluster::ask::{At, NORMAL, Question, Who};
use bruit_gossip::{Member, MemberState, NodeId, View};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{
    Watch,
    rows::{ChannelRow, TopicRow},
};

const NEIGHBOURS: usize = 2;
/// Clocks further apart than this get a warning. It allows for the time that an answer takes.
const SKEW_MAX: Duration = Duration::from_secs(5);
/// How many of a neighbour's fullest channels are remembered.
const REMEMBERED_MAX: usize = 100;

/// One node's answer to `/mesh/queues`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct QueueReport {
    pub(crate) topics: Vec<TopicRow>,
    pub(crate) remembered: Vec<LastKnown>,
    /// The node's wall clock, in milliseconds since 1970; 0 if it does not say.
    pub(crate) now_ms: u64,
}

/// The last known backlog of a node that is gone.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct LastKnown {
    pub(crate) node: NodeId,
    /// How old the figures are.
    pub(crate) as_of_ms: u64,
    pub(crate) topics: Vec<TopicRow>,
}

pub(super) struct Neighbour {
    asked: Instant,
    topics: Vec<TopicRow>,
    /// Whether its death is in the log.
    is_logged: bool,
}

impl LastKnown {
    /// Keep only the topics that no replica serves.
    pub(crate) fn stranded(mut self, view: &View) -> Self {
        let is_taken_over = view.orphaned_replicas(self.node).next().is_some();
        self.topics.retain(|topic| !(is_taken_over && topic.copied));
        self
    }
}

impl Watch {
    /// This node's backlog, for a neighbour to remember.
    pub(crate) fn backlog(&self) -> QueueReport {
        let (mut topics, is_replicated) = (self.active().own.clone(), self.replication.is_fully_replicated());
        let mut sizes: Vec<u64> =
            topics.iter().flat_map(|topic| &topic.channels).map(ChannelRow::unfinished).collect();
        sizes.sort_unstable_by(|one, other| other.cmp(one));
        let least = sizes.get(REMEMBERED_MAX).map_or(1, |size| size + 1);
        for topic in &mut topics {
            topic.copied &= is_replicated;
            topic.channels.retain(|channel| channel.unfinished() >= least);
        }
        topics.retain(|topic| topic.unfinished() > 0);
        topics.truncate(REMEMBERED_MAX);
        QueueReport { topics, now_ms: self.now_ms(), ..QueueReport::default() }
    }

    pub(super) async fn ask_neighbours(&self) {
        let view = self.mesh.view();
        let ids = neighbours(&view);
        if ids.is_empty() {
            return;
        }
        let question = Question { method: "GET", path: "/mesh/queues", query: "waiting=1", timeout: NORMAL };
        let answers = self.mesh.ask(Who::Only(&ids), question).await;
        let mut known = self.neighbours.lock();
        // Forget former neighbours, unless they died.
        let is_down = |id| view.member(id).is_some_and(|member| member.state == MemberState::Down);
        known.retain(|id, _| ids.contains(id) || is_down(*id));
        for At { at, value: QueueReport { topics, now_ms, .. } } in answers.nodes {
            self.compare_clocks(&at.host, at.node, now_ms);
            known.insert(at.node, Neighbour { asked: Instant::now(), topics, is_logged: false });
        }
    }

    /// For each neighbour that is gone: the age of its figures, and how many of its messages nobody serves.
    pub(super) fn stranded(&self) -> Vec<(NodeId, u64, u64)> {
        let view = self.mesh.view();
        let gone = self.last_known(None).into_iter().map(|gone| gone.stranded(&view));
        gone.map(|gone| (gone.node, gone.as_of_ms, gone.topics.iter().map(TopicRow::unfinished).sum()))
            .collect()
    }

    /// Warn if a neighbour's clock is far from this one's. Deferred messages are due by the clock of their node.
    fn compare_clocks(&self, host: &str, id: NodeId, theirs_ms: u64) {
        let apart = Duration::from_millis(self.now_ms().abs_diff(theirs_ms));
        if theirs_ms == 0 || apart <= SKEW_MAX {
            return;
        }
        if self.skews.due().is_some() {
            let direction = if theirs_ms > self.now_ms() { "ahead of" } else { "behind" };
            tracing::warn!(
                "the clock of {host} ({id}) is {} s {direction} this node's: delayed messages come early or late, and \
                 times in tables are wrong. Synchronise the clocks",
                apart.as_secs()
            );
        }
    }

    /// The last known backlogs of neighbours that are gone.
    pub(super) fn last_known(&self, topic: Option<&str>) -> Vec<LastKnown> {
        let view = self.mesh.view();
        let neighbours = self.neighbours.lock();
        let gone = neighbours.iter().filter(|(id, _)| !view.member(**id).is_some_and(Member::is_live));
        let remembered = gone.map(|(id, neighbour)| LastKnown {
            node: *id,
            as_of_ms: neighbour.asked.elapsed().as_millis() as u64,
            topics: neighbour
                .topics
                .iter()
                .filter(|row| topic.is_none_or(|one| one == row.topic))
                .cloned()
                .collect(),
        });
        remembered.collect()
    }

    /// Log the unreplicated backlog of a neighbour that has just died.
    pub(super) fn log_lost_backlogs(&self, view: &View) {
        for (id, neighbour) in &mut *self.neighbours.lock() {
            let member = view.member(*id).filter(|member| member.state == MemberState::Down);
            let Some(member) = member.filter(|_| !neighbour.is_logged) else { continue };
            neighbour.is_logged = true;
            // Replicas serve the rest.
            let lacking: Vec<&TopicRow> = neighbour.topics.iter().filter(|topic| !topic.copied).collect();
            let held = summary(&lacking);
            if !held.is_empty() {
                let host = member.about.as_ref().map_or("", |about| &about.hostname);
                tracing::warn!("{host} ({id}) is down, and {held} with it until it is back");
            }
        }
    }
}

/// The live nodes whose ids follow this one's, in a circle.
fn neighbours(view: &View) -> Vec<NodeId> {
    let others = view.members().iter().filter(|member| member.peer.id != view.me() && member.is_live());
    let (before, behind): (Vec<&Member>, Vec<&Member>) =
        others.partition(|member| member.peer.id < view.me());
    behind.into_iter().chain(before).take(NEIGHBOURS).map(|member| member.peer.id).collect()
}

/// `499 messages of invoices/bill, 3 of orders/mail`, for the three largest.
fn summary(topics: &[&TopicRow]) -> String {
    let channels = topics.iter().flat_map(|topic| topic.channels.iter().map(move |channel| (topic, channel)));
    let mut channels: Vec<_> =
        channels.map(|(topic, channel)| (channel.unfinished(), topic, channel)).collect();
    channels.sort_by_key(|(held, ..)| std::cmp::Reverse(*held));
    let named = channels.iter().take(3).filter(|(held, ..)| *held > 0).enumerate();
    let named = named.map(|(place, (held, topic, channel))| {
        let noun = if place == 0 { " messages" } else { "" };
        format!("{held}{noun} of {}/{}", topic.topic, channel.channel)
    });
    named.collect::<Vec<_>>().join(", ")
}
