//! The figures of queues in the whole mesh, and what the nodes that are away were last known to hold.

use std::{collections::BTreeMap, mem, sync::Arc};

use bruit_access::http_client::escaped;
use bruit_broker::Refused;
use bruit_cluster::ask::{Answers, At, INTERACTIVE, Missing, NodeName, Question, Who};
use bruit_gossip::{MemberState, NodeId};
use bruit_monitor::{
    figures::Sources,
    watch::{
        Watch,
        neighbours::{LastKnown, QueueReport},
        queues::OwnRows,
        rows::{ChannelRow, TopicRow},
    },
};
use bruit_pull::Queue;
use serde::Serialize;
use tokio::sync::oneshot;

use crate::{error::Error, queues::Queues};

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
    topics: Vec<TopicRow>,
}

/// A channel's messages in the whole mesh.
#[derive(Debug, Default)]
pub struct Counts {
    /// Includes those that its topic holds back.
    pub waiting: u64,
    pub in_flight: u64,
    pub deferred: u64,
    /// Whether some node did not answer. What it was last known to have is counted.
    pub is_partial: bool,
}

impl Queues {
    /// Ask all nodes anew about one channel. The work is done on the query thread.
    ///
    /// # Errors
    /// The topic is unknown, or the node is stopping.
    pub async fn count(self: &Arc<Self>, queue: Queue) -> Result<Counts, Error> {
        let Some(thread) = &self.node.env.queries else { return self.add_up(&queue).await };
        let (mut done, counts) = oneshot::channel();
        let queues = Arc::clone(self);
        thread.spawn(Box::pin(async move {
            tokio::select! {
                biased;
                () = done.closed() => {}
                counts = queues.add_up(&queue) => drop(done.send(counts)),
            }
        }));
        counts.await.map_err(|_| Refused::Exiting)?
    }

    async fn add_up(&self, queue: &Queue) -> Result<Counts, Error> {
        let Survey { mut sums, missing } = self.survey(Some(queue.topic.to_string())).await?;
        let present = sums.next().await;

        let mut counts = Counts { is_partial: !missing.is_empty(), ..Counts::default() };
        for topic in present.iter().chain(missing.iter().flat_map(|absent| &absent.topics)) {
            counts.waiting += topic.depth;
            for channel in topic.channels.iter().filter(|row| row.channel == queue.channel.as_str()) {
                counts.waiting += channel.depth;
                counts.in_flight += channel.in_flight;
                counts.deferred += channel.deferred;
            }
        }
        Ok(counts)
    }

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

/// The rows that nodes have of each topic.
type Parts = BTreeMap<String, Vec<At<TopicRow>>>;

/// Sort the rows by topic, and pick the newest figures of each node that is gone.
fn by_topic(reports: Vec<At<QueueReport>>) -> (Parts, BTreeMap<NodeId, LastKnown>) {
    let (mut parts, mut gone) = (Parts::new(), Vec::new());
    for At { at, value: report } in reports {
        gone.extend(report.remembered);
        for mut row in report.topics {
            // Rows are large, and a list that grows by itself has room for four.
            row.channels.shrink_to_fit();
            let of_topic = parts.entry(row.topic.clone()).or_insert_with(|| Vec::with_capacity(1));
            of_topic.push(At { at: at.clone(), value: row });
        }
    }
    gone.sort_by_key(|known| std::cmp::Reverse(known.as_of_ms));
    (parts, gone.into_iter().map(|known| (known.node, known)).collect())
}

/// The rows of the mesh, sorted by topic. Each is summed when it is asked for.
pub struct Sums {
    watch: Arc<Watch>,
    me: NodeName,
    own: OwnRows,
    others: Parts,
}

impl Sums {
    /// The topic of the next row.
    fn first(&self) -> Option<&str> {
        self.own.name().into_iter().chain(self.others.keys().next().map(String::as_str)).min()
    }

    /// At most how many topics of this node are left.
    pub fn own_topics(&self) -> usize {
        self.own.most()
    }

    /// The memory that the rows of other nodes take.
    pub fn bytes_of_others(&self) -> usize {
        let size =
            |part: &At<TopicRow>| size_of_val(part) + part.value.channels.len() * size_of::<ChannelRow>();
        self.others.values().flatten().map(size).sum()
    }

    pub async fn next(&mut self) -> Option<TopicRow> {
        let name = self.first()?.to_owned();
        let mine = if self.own.name() == Some(&name) { self.own.next(&self.watch).await } else { None };
        let mine = mine.map(|row| At { at: self.me.clone(), value: row });
        Some(sum(mine.into_iter().chain(self.others.remove(&name).unwrap_or_default())))
    }
}

/// Sum the rows of a topic, keeping each node's part.
fn sum(parts: impl IntoIterator<Item = At<TopicRow>>) -> TopicRow {
    let mut sum = TopicRow::default();
    for At { at, value: mut row } in parts {
        let mut channels = mem::take(&mut row.channels);
        channels.iter_mut().for_each(|row| row.nodes = vec![At { at: at.clone(), value: row.clone() }]);
        sum.add(TopicRow { channels, nodes: vec![At { at: at.clone(), value: row.clone() }], ..row });
    }
    sum
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_of_several_nodes_add_up_and_the_latest_memory_counts() {
        let channel =
            |depth, oldest_ms| ChannelRow { channel: "c".into(), depth, oldest_ms, ..ChannelRow::default() };
        let row = |channels| TopicRow { topic: "t".into(), depth: 1, channels, ..TopicRow::default() };
        let remembered = |as_of_ms| LastKnown { node: NodeId::new(9), as_of_ms, topics: Vec::new() };
        let place = |id| NodeName { node: NodeId::new(id), host: "h".into() };
        let held = |depth, age, as_of| {
            let mut report = QueueReport::default();
            report.topics.push(row(vec![channel(depth, age)]));
            report.remembered.push(remembered(as_of));
            report
        };
        let reports = [(1, held(5, Some(7), 20)), (2, held(6, None, 10)), (3, held(7, Some(9), 30))];
        let (mut parts, last_known) = by_topic(reports.map(|(id, value)| At { at: place(id), value }).into());
        let topic = sum(parts.remove("t").unwrap());
        assert_eq!((topic.depth, topic.nodes.len()), (3, 3));
        let channel = &topic.channels[0];
        assert_eq!((channel.depth, channel.oldest_ms, channel.nodes.len()), (18, Some(9), 3));
        assert_eq!(last_known[&NodeId::new(9)].as_of_ms, 10);
    }
}
