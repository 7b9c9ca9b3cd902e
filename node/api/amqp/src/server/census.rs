//! Counts and purges a queue at the nodes that have parts of it, and knows this node's consumers.

use std::collections::BTreeMap;

use bruit_cluster::ask::{Missing, NodeName, Who};
use bruit_gossip::NodeId;
use bruit_queues::Error;
use bruit_queues::messages::{
    MessagesError, Reach,
    change::{Change, Verb},
    selection::Selection,
    target::Target,
};
use bruit_wire::{TopicName, amqp};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::{
    Server,
    peers::{Doubtful, Question},
};
use crate::codec::{Code, Result};

/// Begins the user agent of the client that takes a queue's messages for all AMQP consumers of a node.
const OWN_AGENT: &str = "bruit-amqp/";

/// What one node has of a queue, or all together.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Census {
    pub(crate) waiting: u64,
    pub(crate) in_flight: u64,
    pub(crate) consumers: u64,
    pub(crate) exclusive_consumers: u64,
    /// A node whose part is not counted.
    #[serde(skip)]
    pub(crate) silent: Option<NodeName>,
}

/// Whom to ask.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Among {
    /// The nodes that are known to have the topic. Gossip may be late with one that has only just got it.
    Holders,
    All,
}

/// How many consumers each queue has at this node, and how many of those are exclusive.
#[derive(Default)]
pub(crate) struct Consumers(Mutex<BTreeMap<TopicName, (u64, u64)>>);

impl Consumers {
    /// Add one, unless that would put an exclusive one beside another. Return whether it was added.
    pub(crate) fn add(&self, topic: &TopicName, is_exclusive: bool) -> bool {
        let mut all = self.0.lock();
        let (count, exclusive) = all.entry(topic.clone()).or_default();
        let fits = *count == 0 || (*exclusive == 0 && !is_exclusive);
        if fits {
            (*count, *exclusive) = (*count + 1, u64::from(is_exclusive));
        }
        fits
    }

    pub(crate) fn remove(&self, topic: &TopicName) {
        let mut all = self.0.lock();
        match all.get_mut(topic) {
            Some((count, _)) if *count > 1 => *count -= 1,
            _ => drop(all.remove(topic)),
        }
    }

    pub(crate) fn count(&self, topic: &TopicName) -> u64 {
        self.0.lock().get(topic).map_or(0, |(count, _)| *count)
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Count(TopicName);

impl Question for Count {
    type Answer = Census;
    const PATH: &str = "/amqp/count";

    async fn answer(&self, server: &Server) -> Census {
        let (Self(name), node) = (self, server.node());
        let (consumers, exclusive_consumers) =
            server.consumers.0.lock().get(name).copied().unwrap_or_default();
        let mut census = Census { consumers, exclusive_consumers, ..Census::default() };
        for topic in
            node.broker.topics_named(name.as_str()).iter().filter(|it| node.replication.answers_for(it))
        {
            let Some(channel) = topic.channel(amqp::CHANNEL) else { continue };
            let stats = channel.stats();
            census.waiting += stats.depth + topic.stats().depth;
            census.in_flight += stats.in_flight_count;
            let of_other_protocols = channel
                .clients()
                .into_iter()
                .filter(|it| !it.is_relay && !it.user_agent.starts_with(OWN_AGENT));
            census.consumers += of_other_protocols.count() as u64;
        }
        census
    }
}

impl Server {
    fn nodes_with(&self, topic: &TopicName, among: Among) -> Vec<NodeId> {
        let view = self.node().mesh.view();
        if amqp::is_exclusive(topic.as_str()) {
            return vec![view.me()];
        }
        let mut nodes = self.live_nodes();
        if among == Among::Holders {
            let holders = view.producers(topic.as_str());
            nodes.retain(|node| *node == view.me() || holders.iter().any(|it| it.member.peer.id == *node));
        }
        nodes
    }

    pub(crate) async fn census(&self, topic: &TopicName, among: Among) -> Census {
        let answers = self.ask(&self.nodes_with(topic, among), &Count(topic.clone()), Doubtful::Skip).await;
        let mut sum = Census { silent: answers.silent, ..Census::default() };
        for Census { waiting, in_flight, consumers, exclusive_consumers, .. } in answers.said.into_values() {
            sum.waiting = sum.waiting.saturating_add(waiting);
            sum.in_flight = sum.in_flight.saturating_add(in_flight);
            sum.consumers = sum.consumers.saturating_add(consumers);
            sum.exclusive_consumers = sum.exclusive_consumers.saturating_add(exclusive_consumers);
        }
        sum
    }

    /// The same for a decision that destroys messages. It also lacks a member that is away with some that nobody serves yet.
    pub(crate) async fn strict_census(&self, topic: &TopicName) -> Census {
        let mut census = self.census(topic, Among::All).await;
        if census.silent.is_none() && !amqp::is_exclusive(topic.as_str()) {
            let who = Who::Messages(topic.as_str(), Some(amqp::CHANNEL));
            census.silent = self.node().mesh.questions().away(who).into_iter().next().map(|it| it.at);
        }
        census
    }

    /// Return how many messages have gone.
    pub(crate) async fn purge(&self, topic: &TopicName) -> Result<u64> {
        let target =
            Target { topic: topic.clone(), channel: Some(amqp::channel()), selection: Selection::default() };
        // Emptying would take the messages in flight too.
        let skip = Change { verb: Verb::Skip, target, out_of: None, rate: 0, create: false, dry: false };
        let partly =
            |why| Code::PreconditionFailed.because(format!("the queue is purged only in part: {why}"));
        match self.queues.change_messages(Reach::Mesh, &skip).await {
            Ok(outcome) => match outcome.report.missing.first() {
                Some(Missing { at, why }) => Err(partly(format!("{at} has some of it ({why}). Try again"))),
                None => Ok(outcome.report.messages()),
            },
            Err(MessagesError::Queue(Error::NoTopic | Error::NoChannel)) => Ok(0),
            Err(why) => Err(partly(why.to_string())),
        }
    }
}
