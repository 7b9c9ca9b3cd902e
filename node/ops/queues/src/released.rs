//! How programs that were written against 0.3.0 publish. The node calls none of this: see [`router`](crate::router).

use std::{iter, sync::Arc, time::Duration};

use bruit_access::places::Holder;
pub use bruit_broker::MESSAGE_OVERHEAD;
use bruit_broker::{Admit, Broker, Refused, Signal, Staging, TARGETS_MAX, Ticket, Topic};
use bruit_cluster::MeshHandle;
use bruit_homes::{Batch, Forwarded, Homes, Mode, Sequence, Stored};
use bruit_pull::{Leased, Outcome, Queue, Via};
use bruit_wire::{MessageId, TopicName, nsq::Content};

use crate::{
    publish::Publisher,
    queues::Queues,
    router::{Accepted, Message, PublishKind, stores},
};

/// Most bytes in all copies of one publish.
const ROUTED_MAX: usize = 256 * 1024 * 1024;
/// Separate publishes of up to so many bytes can be routed as one, since they stay within the limit wherever they go.
pub const ROUTED_GROUP_MAX: usize = ROUTED_MAX / TARGETS_MAX;

/// Messages that are as durable as their topics promise.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Published<T = ()> {
    pub ids: T,
    /// How many nodes have them, if that is fewer than wanted.
    pub too_few_copies: Option<usize>,
    /// How many other topics store them, if theirs is routed.
    pub targets: Option<usize>,
}

/// What its own topic has done with a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Taken {
    As(MessageId),
    /// It repeats an earlier one.
    Repeat,
    /// The topic only routes.
    Passed,
}

/// Each of these is [`publish`](Self::publish) with one [`PublishKind`].
impl Publisher<'_> {
    pub async fn bodies<'a>(
        self,
        topic: &TopicName,
        bodies: impl Iterator<Item = &'a [u8]> + Send,
        delay: Option<Duration>,
    ) -> Result<Published, Refused> {
        let messages = Vec::from_iter(bodies.map(|body| (body.into(), delay.unwrap_or_default())));
        let Accepted { too_few_copies, targets, .. } =
            self.publish(topic, PublishKind::Batch, messages.into_iter()).await?;
        Ok(Published { ids: (), too_few_copies, targets })
    }

    pub async fn one(
        self,
        topic: &TopicName,
        content: Content<'_>,
        delay: Duration,
    ) -> Result<Published<Taken>, Refused> {
        let Accepted { places, too_few_copies, targets } =
            self.publish(topic, PublishKind::Numbered, iter::once((content, delay))).await?;
        let ids = match places.first() {
            None => Taken::Passed,
            Some(place) if place.is_repeat => Taken::Repeat,
            Some(place) => Taken::As(MessageId::new(place.owner.tag(), place.sequence)),
        };
        Ok(Published { ids, too_few_copies, targets })
    }

    pub async fn each(self, topic: &TopicName, messages: &[Message<'_>]) -> Result<Stored, Refused> {
        self.publish(topic, PublishKind::Queue, messages.iter().copied()).await.map(Stored::from)
    }

    pub async fn fifo(self, topic: &TopicName, messages: &[Message<'_>]) -> Result<Stored, Refused> {
        self.publish(topic, PublishKind::FifoQueue, messages.iter().copied()).await.map(Stored::from)
    }
}

impl Queues {
    /// Like [`answer_moved`](Self::answer_moved), for leases at this node.
    pub fn settle_moved(&self, queue: &Queue, leased: &[Leased], outcome: Outcome) {
        let receipts = Vec::from_iter(leased.iter().map(|it| it.receipt));
        self.node.pulls.settle(queue, Via::Pull, &receipts, outcome);
    }
}

/// What routing needs of a node, and of the publisher.
pub struct Router<'a> {
    pub broker: &'a Broker,
    pub mesh: &'a MeshHandle,
    pub homes: &'a Homes,
    /// Woken when a commit is settled.
    pub signal: Option<&'a Arc<Signal>>,
    /// For a publisher that does not wait for one answer before its next publish.
    pub sequence: Option<&'a Sequence>,
}

/// Copies that are on their way.
#[derive(Debug, Default)]
pub struct Routed {
    pub tickets: Vec<Ticket>,
    /// Those for topics with a home, each with its bytes.
    pub forwarded: Vec<(Forwarded, usize)>,
    /// How many other topics store any of the messages.
    pub targets: usize,
    /// `None` if the topic of the publish is to store it. Else the places of the messages that no other topic stores.
    pub unrouted: Option<Vec<usize>>,
}

impl Router<'_> {
    /// Stage or forward the copies of a publish. If a home refuses its copy, the others stay.
    pub fn route(&self, source: &Topic, messages: &[Message<'_>]) -> Result<Routed, Refused> {
        let policies = self.broker.policies();
        let stores = |topic: &TopicName| stores(self.broker, self.mesh, &policies, topic);
        let targets =
            policies.route_within(source.name(), messages.iter().map(|it| it.0), stores, ROUTED_MAX);
        let mut targets =
            targets.map_err(|_| Refused::Failed("its routes would make too many copies".into()))?;
        targets.retain(|it| it.stores);
        let open =
            |topic: Arc<Topic>| if topic.has_home() { Ok(topic) } else { topic.check_open().map(|()| topic) };
        let topics = targets.iter().map(|it| self.broker.topic_or_create(it.topic).and_then(open));
        let topics = topics.collect::<Result<Vec<_>, _>>()?;

        let is_unrouted = |index: &usize| targets.iter().all(|it| it.messages.binary_search(index).is_err());
        let unrouted = (!stores(source.name())).then(|| (0..messages.len()).filter(is_unrouted).collect());
        let mut routed = Routed { unrouted, ..Routed::default() };
        for (topic, target) in topics.iter().zip(&targets).filter(|(_, target)| target.by.is_some()) {
            let copies = Vec::from_iter(target.messages.iter().map(|index| messages[*index]));
            copies
                .chunk_by(|one, other| one.1 == other.1)
                .try_for_each(|alike| self.store(topic, alike, &mut routed))?;
            routed.targets += 1;
        }
        Ok(routed)
    }

    /// Store messages with the same delay in one topic, together or not at all, and add that to what is `routed`.
    pub fn store(
        &self,
        topic: &Arc<Topic>,
        messages: &[Message<'_>],
        routed: &mut Routed,
    ) -> Result<(), Refused> {
        if topic.has_home() {
            let batch = Batch::of(Mode::Together, messages.iter().copied());
            let bytes = batch.bytes();
            routed.forwarded.push((self.homes.forward(topic.name(), batch, self.sequence)?, bytes));
        } else {
            let timestamp = self.broker.clock().timestamp();
            let staging = Staging {
                timestamp,
                admit: Admit::Client,
                charge: bruit_broker::Charge::Publish,
                is_unit: true,
                signal: self.signal,
            };
            routed.tickets.extend(topic.stage(messages.iter().copied(), staging)?.0);
        }
        Ok(())
    }
}

impl Routed {
    /// Whether the topic of the publish is to store nothing. Messages that are then stored nowhere are counted.
    pub fn passes(&self, source: &Topic) -> bool {
        self.unrouted.as_ref().map(|unrouted| source.count_unrouted(unrouted.len() as u64)).is_some()
    }
}

impl Queues {
    /// [`pull_for`](Self::pull_for) a client without a token.
    ///
    /// # Errors
    /// The node cannot consume the channel now.
    pub async fn pull(
        &self,
        queue: &Queue,
        pull: bruit_pull::Pull,
    ) -> Result<Vec<Leased>, crate::error::Error> {
        self.pull_for(&Holder::default(), queue, pull).await
    }

    /// [`pull_existing_for`](Self::pull_existing_for) a client without a token.
    ///
    /// # Errors
    /// The node cannot consume the channel now.
    pub async fn pull_existing(
        &self,
        queue: &Queue,
        pull: bruit_pull::Pull,
    ) -> Result<Vec<Leased>, crate::error::Error> {
        self.pull_existing_for(&Holder::default(), queue, pull).await
    }

    /// A place for a request that waits for messages. It is free again once the result is dropped.
    ///
    /// # Errors
    /// All are taken.
    pub fn place_to_wait(&self) -> Result<tokio::sync::SemaphorePermit<'_>, crate::error::Error> {
        self.permits_as_released.try_acquire().map_err(|_| crate::error::Error::TooManyPulls)
    }
}
