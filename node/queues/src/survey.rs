//! The figures of queues in the whole mesh, and what the nodes that are away were last known to hold.

use std::sync::Arc;

use bruit_access::http_client::escaped;
use bruit_cluster::ask::{Answers, At, INTERACTIVE, Missing, Question, Who};
use bruit_gossip::MemberState;
use bruit_monitor::{
    figures::Sources,
    watch::{queues::OwnRows, rows::TopicRow},
};
use serde::Serialize;

use crate::{
    error::Error,
    queues::Queues,
    sums::{Sums, by_topic},
};

/// What all nodes have said.
pub struct Survey {
    pub sums: Sums,
    pub missing: Vec<Absent>,
}

/// A node whose figures are missing, with its last known backlog.
#[derive(Serialize)]
pub struct Absent {
    #[serde(flatten)]
    missing: Missing,
    /// How old that backlog is.
    as_of_ms: Option<u64>,
    pub(crate) topics: Vec<TopicRow>,
}

impl Queues {
    /// Ask all nodes about all queues, or those of one topic. The work grows with their number.
    ///
    /// # Errors
    /// The topic is unknown.
    pub async fn survey(&self, topic: Option<String>) -> Result<Survey, Error> {
        let Sources { broker, env, mesh, watch, .. } = &self.node;
        let view = mesh.current_view().await;
        let mine = watch.outline(topic.as_ref());
        let query = &topic.as_ref().map(|topic| format!("topic={}", escaped(topic))).unwrap_or_default();
        let question = Question { method: "GET", path: "/mesh/queues", query, timeout: INTERACTIVE };
        let Answers { mut nodes, missing: late } = mesh.ask(Who::All, question).await;
        nodes.insert(0, At { at: mesh.name(), value: mine });

        let mut own = watch.own_rows(topic.as_ref());
        // A node that has left keeps its queues, while a replica reports the same messages.
        let mut owners = nodes.iter().flat_map(|node| &node.value.owners);
        if mesh.has_left() && owners.any(|owner| owner.handed_out && owner.node == view.me()) {
            nodes.retain(|node| node.at.node != view.me());
            own = OwnRows::default();
        }
        let (others, mut last_known) = by_topic(nodes);
        let sums = Sums { watch: Arc::clone(watch), me: mesh.name(), own, others };

        let mut absent = |missing: Missing| {
            let known = last_known.remove(&missing.at.node).map(|known| known.stranded(&view));
            let (as_of_ms, topics) = known.map(|known| (known.as_of_ms, known.topics)).unzip();
            Absent { missing, as_of_ms, topics: topics.unwrap_or_default() }
        };
        let down = view.members().iter().filter(|member| member.state == MemberState::Down);
        let mut missing: Vec<_> = down.map(|member| absent(Missing::away(member, env.wall_ms()))).collect();
        // A node whose messages are all served by a replica leaves no gap.
        missing.retain(|down| {
            let owner = down.missing.at.node;
            let is_stranded = |name: &str| {
                topic.as_ref().is_none_or(|topic| topic == name)
                    && view.missed(owner, name)
                    && !broker.replicates(name)
            };
            !down.topics.is_empty()
                || view.orphaned_replicas(owner).next().is_none()
                || view.topics().iter().any(|name| is_stranded(name.as_str()))
        });
        missing.extend(late.into_iter().map(absent));
        let is_known = sums.first().is_some() || missing.iter().any(|absent| !absent.topics.is_empty());
        if topic.is_some_and(|topic| !is_known && !view.knows(&topic)) {
            return Err(Error::NoTopic);
        }
        Ok(Survey { sums, missing })
    }
}
