//! Deletions as releases before 0.3.0 make them: the request is forwarded, and each node takes what it has when that arrives.

use std::{collections::BTreeMap, time::Duration};

use bruit_cluster::ask::{At, INTERACTIVE, Who};
use bruit_gossip::{Name, NodeId};
use bruit_parts::NodeParts;
use bruit_watch::watch::{
    neighbours::{QueueReport, QueuesRequest},
    rows::ChannelRow,
};
use bruit_wire::ChannelName;

use super::{Action, Asker, Reach, Report, forward, is_tombstoned_here, unfinished, was_deleted};
use crate::error::Error;

/// The least time for which a node waits for a peer's answer. It gives up as soon as the peer is marked down.
const PATIENCE_MIN: Duration = Duration::from_secs(1);

/// Delete a name beside an older node, or for one.
pub(super) async fn delete(
    node: &NodeParts,
    name: &Name,
    asker: &Asker,
    reach: Reach,
) -> Result<Report, Error> {
    // The others come first. Gossip of a deletion here could otherwise reach them before the request does.
    let (counted, mut report) = match reach {
        Reach::AllNodes => (count(node, name).await, forward(node, name, Action::Delete, asker).await),
        Reach::ThisNode | Reach::ThisNodeAndCatalogue => Default::default(),
    };
    let dropped = delete_counting(node, name, !report.done.is_empty()).await?;
    // A peer that asks does this itself, once for all.
    if !asker.is_peer() {
        node.mesh.spread_deletion(name).await;
    }

    report.add_own(node, name, Action::Delete, asker, dropped);
    for part in report.done.iter_mut().filter(|part| part.value.messages == 0) {
        part.value.messages = counted.get(&part.at.node).copied().unwrap_or(0);
    }
    Ok(report)
}

/// How many messages of a queue each node has before it is deleted. Gossip from the first node that deletes it may reach the
/// others before the request does, and they would find nothing to count.
async fn count(node: &NodeParts, name: &Name) -> BTreeMap<NodeId, u64> {
    let topic = name.topic.to_string();
    let who = Who::Queue(&topic, name.channel.as_ref().map(ChannelName::as_str));
    let others = node.mesh.request(who, &QueuesRequest::Topic(&topic), INTERACTIVE).await.nodes;
    let mine = At { at: node.mesh.name(), value: node.watch.queues(Some(&topic)).await };

    let sum = |report: &QueueReport| {
        let outside = report.topics.iter().filter(|_| name.channel.is_none()).map(|topic| topic.depth);
        let channels = report.topics.iter().flat_map(|topic| &topic.channels);
        let concerned =
            channels.filter(|row| name.channel.as_ref().is_none_or(|one| one.as_str() == row.channel));
        outside.chain(concerned.map(ChannelRow::unfinished)).sum()
    };
    others.iter().chain([&mine]).map(|report| (report.at.node, sum(&report.value))).collect()
}

/// Whether a peer's request was held up for so long that its client may have had an answer. It would now take what was created or
/// published since. An old time alone is no proof, since the peer's clock may be wrong.
pub(super) fn is_given_up(node: &NodeParts, asker: &Asker, name: &Name) -> bool {
    let Some(asked_ms) = asker.asked_ms.filter(|_| asker.is_peer()) else {
        return false;
    };
    let mesh = &node.mesh;
    let age = Duration::from_millis(node.env.wall_ms().saturating_sub(asked_ms));
    let is_carried_out =
        || mesh.recent_removals(age).iter().any(|it| it.name == *name && it.until_ms >= asked_ms);
    age > PATIENCE_MIN && (mesh.is_catching_up() || is_carried_out())
}

/// Delete a name in the mesh, which another node has just had if `was_elsewhere`. Return how many messages went here;
/// `None` if nobody ever heard of the name.
async fn delete_counting(node: &NodeParts, name: &Name, was_elsewhere: bool) -> Result<Option<u64>, Error> {
    let mut topics = node.broker.topics_named(name.topic.as_str());
    topics.retain(|topic| node.replication.answers_for(topic));
    let waiting = topics.iter().filter(|_| name.channel.is_none()).map(|topic| topic.stats().depth);
    let channels = topics.iter().flat_map(|topic| topic.channels());
    let concerned = channels.filter(|channel| name.channel.as_ref().is_none_or(|one| one == channel.name()));
    let dropped = waiting.sum::<u64>() + concerned.map(|channel| unfinished(&channel)).sum::<u64>();
    Ok(remove(node, name, was_elsewhere).await?.then_some(dropped))
}

/// Delete a topic or channel in the whole mesh. `was_elsewhere` says that another node has just deleted its part. Return
/// whether the name was known, or had been deleted before.
///
/// # Errors
/// The deletion could not be made durable on this node.
async fn remove(node: &NodeParts, name: &Name, was_elsewhere: bool) -> Result<bool, Error> {
    let view = node.mesh.current_view().await;
    let broker = &node.broker;
    let is_local = is_tombstoned_here(node, &view, &name.topic);
    // Delete by number: a queue that is created in the meantime is another one, and stays.
    let held = broker.topic(name.topic.as_str()).and_then(|topic| match &name.channel {
        None => Some((topic.number(), topic)),
        Some(channel) => Some((topic.channel(channel.as_str())?.number(), topic)),
    });
    if held.is_none() && (is_local || !(was_elsewhere || view.knows_name(name))) {
        return Ok(was_deleted(&view, name));
    }
    if !is_local && !name.is_ephemeral() {
        node.mesh.delete(name.clone()).await;
    }
    let ticket = held.and_then(|(number, topic)| match &name.channel {
        None => broker.delete_topic(name.topic.as_str(), number),
        Some(channel) => broker.delete_channel(&topic, channel.as_str(), number),
    });
    // If the mesh was faster, wait for its deletion.
    broker.settled(ticket.unwrap_or_else(|| broker.barrier())).await?;
    Ok(true)
}
