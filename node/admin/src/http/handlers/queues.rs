//! `/mesh/queues`: every topic and channel of the mesh with its figures, and what the nodes that are away were last known
//! to hold.

use std::{collections::BTreeMap, mem};

use bruit_cluster::ask::{Answers, At, INTERACTIVE, Missing, Who};
use bruit_gossip::{MemberState, NodeId};
use serde::Serialize;

use crate::{
    http::{
        call::Call,
        reply::{self, Answer, TOPIC_NOT_FOUND},
    },
    watch::{
        neighbours::{LastKnown, QueueReport},
        rows::TopicRow,
    },
};

#[derive(Serialize)]
struct Queues {
    node: NodeId,
    topics: Vec<TopicRow>,
    missing: Vec<Absent>,
}

/// A node whose figures are missing, with its last known backlog.
#[derive(Serialize)]
struct Absent {
    #[serde(flatten)]
    missing: Missing,
    /// How old that backlog is.
    as_of_ms: Option<u64>,
    topics: Vec<TopicRow>,
}

/// `GET /mesh/queues?topic=`
pub(crate) async fn queues(call: Call) -> Answer {
    let (state, topic) = (&call.state, call.query.text("topic"));
    if call.query.flag("waiting", false) {
        return Ok(reply::json(&state.watch.backlog()));
    }
    let mine = state.watch.queues(topic.as_ref()).await;
    if call.is_local() {
        return Ok(reply::json(&mine));
    }
    let view = state.mesh.current_view().await;
    let Answers { mut nodes, missing: late } = call.ask(Who::All, INTERACTIVE, Some(mine)).await;
    // A node that has left keeps its queues, while a replica reports the same messages.
    let mut owners = nodes.iter().flat_map(|node| &node.value.owners);
    if state.mesh.has_left() && owners.any(|owner| owner.handed_out && owner.node == view.me()) {
        nodes.retain(|node| node.at.node != view.me());
    }
    let (mut topics, mut last_known) = merge(nodes);
    topics.iter_mut().for_each(|topic| topic.diagnose(&state.config.alarms));
    let mut absent = |missing: Missing| {
        let known = last_known.remove(&missing.at.node).map(|known| known.stranded(&view));
        let (as_of_ms, topics) = known.map(|known| (known.as_of_ms, known.topics)).unzip();
        Absent { missing, as_of_ms, topics: topics.unwrap_or_default() }
    };
    let down = view.members().iter().filter(|member| member.state == MemberState::Down);
    let mut missing: Vec<_> = down.map(|member| absent(Missing::away(member, state.env.wall_ms()))).collect();
    // A node whose messages are all served by a replica leaves no gap.
    missing.retain(|down| {
        let owner = down.missing.at.node;
        let is_stranded = |name: &str| {
            topic.as_ref().is_none_or(|topic| topic == name)
                && view.missed(owner, name)
                && !state.broker.replicates(name)
        };
        !down.topics.is_empty()
            || view.orphaned_replicas(owner).next().is_none()
            || view.topics().iter().any(|name| is_stranded(name.as_str()))
    });
    missing.extend(late.into_iter().map(absent));
    let is_known = !topics.is_empty() || missing.iter().any(|absent| !absent.topics.is_empty());
    if topic.is_some_and(|topic| !is_known && !view.knows(&topic)) {
        return Err(TOPIC_NOT_FOUND);
    }
    Ok(reply::json(&Queues { node: view.me(), topics, missing }))
}

/// Sum the rows, keeping each node's part, and pick the newest figures of each node that is gone.
fn merge(reports: Vec<At<QueueReport>>) -> (Vec<TopicRow>, BTreeMap<NodeId, LastKnown>) {
    let (mut rows, mut gone) = (Vec::new(), Vec::new());
    for At { at, value: report } in reports {
        gone.extend(report.remembered);
        for mut row in report.topics {
            let mut channels = mem::take(&mut row.channels);
            channels.iter_mut().for_each(|row| row.nodes = vec![At { at: at.clone(), value: row.clone() }]);
            rows.push(TopicRow { channels, nodes: vec![At { at: at.clone(), value: row.clone() }], ..row });
        }
    }
    gone.sort_by_key(|known| std::cmp::Reverse(known.as_of_ms));
    (
        TopicRow::merge(rows).into_values().collect(),
        gone.into_iter().map(|known| (known.node, known)).collect(),
    )
}

#[cfg(test)]
mod tests {
    use bruit_cluster::ask::NodeName;

    use super::*;
    use crate::watch::rows::ChannelRow;

    #[test]
    fn figures_of_several_nodes_add_up_and_the_latest_memory_counts() {
        let channel =
            |depth, oldest_ms| ChannelRow { channel: "c".into(), depth, oldest_ms, ..ChannelRow::default() };
        let row = |channels| TopicRow { topic: "t".into(), depth: 1, channels, ..TopicRow::default() };
        let remembered = |as_of_ms| LastKnown { node: NodeId::new(9), as_of_ms, topics: Vec::new() };
        let place = |id| NodeName { node: NodeId::new(id), host: "h".into() };
        let held = |depth, age, as_of| QueueReport {
            topics: vec![row(vec![channel(depth, age)])],
            remembered: vec![remembered(as_of)],
            ..QueueReport::default()
        };
        let reports = [(1, held(5, Some(7), 20)), (2, held(6, None, 10)), (3, held(7, Some(9), 30))];
        let (topics, last_known) = merge(reports.map(|(id, value)| At { at: place(id), value }).into());
        let topic = &topics[0];
        assert_eq!((topic.depth, topic.nodes.len()), (3, 3));
        let channel = &topic.channels[0];
        assert_eq!((channel.depth, channel.oldest_ms, channel.nodes.len()), (18, Some(9), 3));
        assert_eq!(last_known[&NodeId::new(9)].as_of_ms, 10);
    }
}
