//! Tells the nodes that look after [gates](crate::gates) which messages of earlier terms are unfinished here.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
};

use bruit_broker::Search;
use bruit_gossip::{Home, NodeId};
use bruit_policy::{Clearance, Order};
use bruit_wire::TopicName;

use crate::{
    home_term::HomeTerms,
    keys::parts,
    messages::{Backlog, Backlogs, Clearances, ClearancesOf, Waiting},
    node::Node,
};

/// About how many bytes of messages are read for one answer.
const READ_MAX: usize = 16 * 1024 * 1024;
/// Most keys in one answer. They fit into the smallest frame.
const LISTED_MAX: usize = 360_000;

/// Answer another node, or this one.
pub(crate) async fn answer(
    home_terms: &HomeTerms,
    ClearancesOf { backlogs: question, orders }: &ClearancesOf,
) -> Clearances {
    let node = &home_terms.node;
    if let Some(last) = question.channels.last() {
        home_terms.hear_of(&last.topic, last.term).await;
    }
    let policies = node.broker.policies();
    home_terms.fence();
    // What is staged has to count. If it cannot be written, it is not acknowledged either.
    drop(node.broker.settled(node.broker.barrier()).await);

    let mut reader = Reader { node, asked: &question.asked, budget: READ_MAX };
    let mut room = LISTED_MAX;
    let mut channels = vec![None; question.channels.len()];
    let mut of_keys = BTreeMap::new();
    for (place, Waiting { topic, channel, term }) in question.channels.iter().enumerate() {
        let is_replaying = node.replays.lock().iter().any(|queue| queue.0 == *topic && queue.1 == *channel);
        // In both cases, more messages of earlier terms may be about to come.
        if policies.term(topic.as_str()) < Some(*term) || is_replaying {
            continue;
        }

        let search = match orders.get(place).and_then(|order| Order::parse(order.as_ref()?)) {
            Some(order) => {
                Search { keys_before: if order.is_all() { 0 } else { *term }, order: Some(Arc::new(order)) }
            }
            None => Search { keys_before: 0, order: policies.order(topic.as_str(), channel.as_str()) },
        };
        let Ok(clearance) = reader.clearance(topic, channel.as_str(), &search).await else { continue };
        channels[place] =
            Some(Backlog { oldest: clearance.oldest(), depth: depth(node, topic, channel.as_str()) });
        if (1..=room).contains(&clearance.listed()) {
            room -= clearance.listed();
            of_keys.insert(place, clearance);
        }
    }
    Clearances { backlogs: Backlogs { channels, owners: owners(node) }, of_keys }
}

/// Reads for one answer.
struct Reader<'a> {
    node: &'a Node,
    asked: &'a BTreeSet<NodeId>,
    budget: usize,
}

impl Reader<'_> {
    async fn clearance(
        &mut self,
        topic: &TopicName,
        channel: &str,
        search: &Search,
    ) -> io::Result<Clearance> {
        let mut clearance = Clearance::up_to(u64::MAX);
        for (owner, part) in parts(self.node, topic, self.asked) {
            let scan = self.node.scans.of(topic, channel, owner);
            let mut scan = scan.lock().await;
            let unfinished = self.node.broker.unfinished_in(&part, channel);
            clearance.restrict(&part.clearance(&unfinished, search, &mut scan, &mut self.budget).await?);
        }
        Ok(clearance)
    }
}

fn depth(node: &Node, topic: &TopicName, channel: &str) -> u64 {
    let view = node.mesh.view();
    let is_home =
        view.home(topic.as_str()).and_then(Home::current).is_some_and(|term| term.node == view.me());
    let served =
        node.broker.topics_named(topic.as_str()).into_iter().filter(|it| it.key().is_replica() || !is_home);
    served.filter_map(|topic| topic.channel(channel)).map(|channel| channel.stats().depth).sum()
}

fn owners(node: &Node) -> Vec<NodeId> {
    node.broker.replicas().owners().into_iter().map(NodeId::new).collect()
}
