//! Counts and purges a queue at the nodes that have parts of it, and knows this node's consumers.

use std::{collections::BTreeMap, time::Duration};

use bruit_cluster::ask::{Missing, NodeName, Who};
use bruit_delivery::dead_letters::dead_letter_channel;
use bruit_gossip::{Deletion, NodeId};
use bruit_policy::AMQP_DEAD_LETTERS;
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
use tokio::time::{Instant, sleep};

use super::{
    Server,
    peers::{Doubtful, Question},
};
use crate::{
    codec::{Code, Result},
    name::channel_in,
};

/// Begins the user agent of the client that takes a queue's messages for all AMQP consumers of a node.
const OWN_AGENT: &str = "bruit-amqp/";
/// How long a deletion waits for dead letters that do not become fewer, and how often it counts them.
const MOVE_WAIT: Duration = Duration::from_secs(5);
const LOOK: Duration = Duration::from_millis(10);
/// How long a node may take to delete an auto-delete queue after its last count.
const CLOSED_WITHIN: Duration = Duration::from_secs(5);

/// What one node has of a queue, or all together.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Census {
    pub(crate) waiting: u64,
    pub(crate) in_flight: u64,
    pub(crate) consumers: u64,
    pub(crate) exclusive_consumers: u64,
    /// Dead letters that have yet to be moved, without those that no queue has taken.
    pub(crate) dying: u64,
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

/// The auto-delete queues that a node is about to delete, each with its deletion before that, and the time by which it will have.
#[derive(Default)]
pub(crate) struct Closing(Mutex<BTreeMap<TopicName, (Deletion, Instant)>>);

#[derive(Serialize, Deserialize)]
pub(crate) struct Count {
    topic: TopicName,
    /// Whether the asker deletes the queue if it finds no consumer.
    closes: bool,
}

impl Question for Count {
    type Answer = Census;
    const PATH: &str = "/amqp/count";

    async fn answer(&self, server: &Server) -> Census {
        let (name, node) = (&self.topic, server.node());
        if self.closes {
            // Before the count, so that a new consumer is counted or sees this.
            let (mut closing, now) = (server.closing.0.lock(), Instant::now());
            closing.retain(|_, (_, until)| *until > now);
            closing.insert(
                name.clone(),
                (node.mesh.view().last_deletion(&channel_in(name)), now + CLOSED_WITHIN),
            );
        }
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
            // In the order in which a message passes them, so that it is in one of the two.
            census.dying += u64::from(channel.is_failing());
            let dead = dead_letter_channel(name, channel.name()).and_then(|it| topic.channel(it.as_str()));
            census.dying += dead.map(|it| it.stats()).map_or(0, |it| it.depth + it.in_flight_count);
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
        self.count(&Count { topic: topic.clone(), closes: false }, among).await
    }

    /// Count an auto-delete queue for the last time. Its new consumers [wait](Self::outlast_closing) from then on.
    pub(crate) async fn close(&self, topic: &TopicName) -> Census {
        self.count(&Count { topic: topic.clone(), closes: true }, Among::All).await
    }

    /// Wait while a node is about to delete the queue in a topic.
    pub(crate) async fn outlast_closing(&self, topic: &TopicName) {
        let Some((before, until)) = self.closing.0.lock().get(topic).copied() else { return };
        let is_deleted = || self.node().mesh.view().last_deletion(&channel_in(topic)) > before;
        if !is_deleted() {
            self.queues.until(until.saturating_duration_since(Instant::now()), is_deleted).await;
        }
    }

    async fn count(&self, question: &Count, among: Among) -> Census {
        let answers = self.ask(&self.nodes_with(&question.topic, among), question, Doubtful::Skip).await;
        let mut sum = Census { silent: answers.silent, ..Census::default() };
        for Census { waiting, in_flight, consumers, exclusive_consumers, dying, .. } in
            answers.said.into_values()
        {
            sum.waiting = sum.waiting.saturating_add(waiting);
            sum.in_flight = sum.in_flight.saturating_add(in_flight);
            sum.dying = sum.dying.saturating_add(dying);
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

    /// Before a deletion: wait until what a queue's consumers have rejected has gone to its dead-letter exchange. Return false if
    /// that is stuck.
    pub(crate) async fn outlast_dead_letters(&self, topic: &TopicName) -> bool {
        if self.node().broker.policies().text(topic.as_str(), amqp::CHANNEL, AMQP_DEAD_LETTERS).is_none() {
            return true;
        }
        let (mut fewest, mut since) = (u64::MAX, Instant::now());
        loop {
            match self.census(topic, Among::All).await.dying {
                0 => return true,
                dying if dying < fewest => (fewest, since) = (dying, Instant::now()),
                _ if since.elapsed() >= MOVE_WAIT => return false,
                _ => {}
            }
            sleep(LOOK).await;
        }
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
