//! Adds up the rows that nodes have of each topic.
//!
//! A mesh may have very many topics, so the sums never exist all at once. The rows of other nodes have arrived whole, and are
//! sorted by topic. This node's own are made in the same order when they are needed, and [`Sums::next`] merges the two.

use std::{collections::BTreeMap, mem, sync::Arc};

use bruit_cluster::ask::{At, NodeName};
use bruit_watch::watch::{
    Watch,
    neighbours::QueueReport,
    queues::OwnRows,
    rows::{ChannelRow, TopicRow},
};

/// The rows that nodes have of each topic.
type Parts = BTreeMap<String, Vec<At<TopicRow>>>;

/// The rows of the mesh, sorted by topic. Each is summed when it is asked for.
pub struct Sums {
    watch: Arc<Watch>,
    me: NodeName,
    own: OwnRows,
    others: Parts,
}

impl Sums {
    /// The sums of the `own` rows of the node `me`, and of those in the `reports`.
    pub(crate) fn new(watch: &Arc<Watch>, me: NodeName, own: OwnRows, reports: Vec<At<QueueReport>>) -> Self {
        Self { watch: Arc::clone(watch), me, own, others: by_topic(reports) }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.first().is_none()
    }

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

    /// The row of the next topic.
    pub async fn next(&mut self) -> Option<TopicRow> {
        let name = self.first()?.to_owned();
        let mine = if self.own.name() == Some(&name) { self.own.next(&self.watch).await } else { None };
        let mine = mine.map(|row| At { at: self.me.clone(), value: row });
        Some(sum(mine.into_iter().chain(self.others.remove(&name).unwrap_or_default())))
    }
}

fn by_topic(reports: Vec<At<QueueReport>>) -> Parts {
    let mut parts = Parts::new();
    for At { at, value: report } in reports {
        for mut row in report.topics {
            // Rows are large, and a list that grows by itself has room for four.
            row.channels.shrink_to_fit();
            let of_topic = parts.entry(row.topic.clone()).or_insert_with(|| Vec::with_capacity(1));
            of_topic.push(At { at: at.clone(), value: row });
        }
    }
    parts
}

/// Sum the rows of a topic, keeping each node's part.
fn sum(parts: impl IntoIterator<Item = At<TopicRow>>) -> TopicRow {
    let mut sum = TopicRow::default();
    for At { at, value: mut row } in parts {
        // Taken out first, or the node's part of the topic would repeat all its channels.
        let mut channels = mem::take(&mut row.channels);
        channels.iter_mut().for_each(|row| row.nodes = vec![At { at: at.clone(), value: row.clone() }]);
        sum.add(TopicRow { channels, nodes: vec![At { at, value: row.clone() }], ..row });
    }
    sum
}

#[cfg(test)]
mod tests {
    use bruit_gossip::NodeId;

    use super::*;

    #[test]
    fn figures_of_several_nodes_add_up() {
        let channel =
            |depth, oldest_ms| ChannelRow { channel: "c".into(), depth, oldest_ms, ..ChannelRow::default() };
        let row = |channels| TopicRow { topic: "t".into(), depth: 1, channels, ..TopicRow::default() };
        let place = |id| NodeName { node: NodeId::new(id), host: "h".into() };
        let held = |depth, age| {
            let mut report = QueueReport::default();
            report.topics.push(row(vec![channel(depth, age)]));
            report
        };
        let reports = [(1, held(5, Some(7))), (2, held(6, None)), (3, held(7, Some(9)))];
        let mut parts = by_topic(reports.map(|(id, value)| At { at: place(id), value }).into());
        let topic = sum(parts.remove("t").unwrap());
        assert_eq!((topic.depth, topic.nodes.len()), (3, 3));
        let channel = &topic.channels[0];
        assert_eq!((channel.depth, channel.oldest_ms, channel.nodes.len()), (18, Some(9), 3));
    }
}
