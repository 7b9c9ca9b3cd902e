//! Adds up the rows that nodes have of each topic.

use std::{collections::BTreeMap, mem, sync::Arc};

use bruit_cluster::ask::{At, NodeName};
use bruit_gossip::NodeId;
use bruit_monitor::watch::{
    Watch,
    neighbours::{LastKnown, QueueReport},
    queues::OwnRows,
    rows::{ChannelRow, TopicRow},
};

/// The rows that nodes have of each topic.
pub(crate) type Parts = BTreeMap<String, Vec<At<TopicRow>>>;

/// Sort the rows by topic, and pick the newest figures of each node that is gone.
pub(crate) fn by_topic(reports: Vec<At<QueueReport>>) -> (Parts, BTreeMap<NodeId, LastKnown>) {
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
    pub(crate) watch: Arc<Watch>,
    pub(crate) me: NodeName,
    pub(crate) own: OwnRows,
    pub(crate) others: Parts,
}

impl Sums {
    /// The topic of the next row.
    pub(crate) fn first(&self) -> Option<&str> {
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
