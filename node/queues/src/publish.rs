//! Publishing for protocols that answer one request at a time. NSQ's connections stage whole batches of commands themselves.

use std::{iter, sync::Arc, time::Duration};

use bruit_broker::{Numbered, Refused, Ticket, Topic};
use bruit_homes::{Batch, Mode, Place, Stored};
use bruit_wire::{MessageId, TopicName, nsq::Content};

use crate::queues::Queues;

/// A turn to publish. Each method creates the topic if it is missing, and stages its messages, or sends them on their way to the topic's home, before it first waits. So what
/// the caller has checked since it got the turn still holds for them.
pub struct Publisher<'a>(&'a Queues);

/// Messages that are as durable as their topic promises.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Published<T = ()> {
    pub ids: T,
    /// How many nodes have them, if that is fewer than wanted.
    pub too_few_copies: Option<usize>,
}

impl Queues {
    /// Wait until the node has room for a publish.
    pub async fn publisher(&self) -> Publisher<'_> {
        self.node.broker.wait_to_publish().await;
        Publisher(self)
    }
}

impl Publisher<'_> {
    /// Store messages without headers, together or not at all.
    ///
    /// # Errors
    /// The node refuses publishes, or cannot write them.
    pub async fn bodies<'a>(
        self,
        topic: &TopicName,
        bodies: impl Iterator<Item = &'a [u8]> + Send,
        delay: Option<Duration>,
    ) -> Result<Published, Refused> {
        let topic = self.topic(topic)?;
        if topic.has_home() {
            let messages = bodies.map(|body| (body.into(), delay.unwrap_or_default()));
            let stored = self.forward(topic.name(), Mode::Together, messages).await?;
            return Ok(Published { ids: (), too_few_copies: stored.too_few_copies });
        }
        let ticket = self.logged(topic.publish(bodies, delay))?;
        self.durable(&[ticket], ()).await
    }

    /// Store one message. It gets no id if it repeats an earlier one.
    ///
    /// # Errors
    /// As [`bodies`](Self::bodies).
    pub async fn one(
        self,
        topic: &TopicName,
        content: Content<'_>,
        delay: Duration,
    ) -> Result<Published<Option<MessageId>>, Refused> {
        let topic = self.topic(topic)?;
        if topic.has_home() {
            let Stored { places, too_few_copies } =
                self.forward(topic.name(), Mode::Each, iter::once((content, delay))).await?;
            let new = places.first().filter(|place| !place.is_repeat);
            return Ok(Published {
                ids: new.map(|it| MessageId::new(it.owner.tag(), it.sequence)),
                too_few_copies,
            });
        }
        let (ticket, id) = self.logged(topic.publish_one(content, delay))?;
        self.durable(&[ticket], id).await
    }

    /// Store messages that each have their own delay, and say where each one is.
    ///
    /// # Errors
    /// As [`bodies`](Self::bodies).
    pub async fn each(
        self,
        topic: &TopicName,
        messages: &[(Content<'_>, Duration)],
    ) -> Result<Stored, Refused> {
        if messages.is_empty() {
            return Ok(Stored::default());
        }
        let topic = self.topic(topic)?;
        if topic.has_home() {
            return self.forward(topic.name(), Mode::Each, messages.iter().copied()).await;
        }
        let (tickets, numbered) = self.logged(topic.publish_numbered(messages))?;
        let Published { too_few_copies, .. } = self.durable(&tickets, ()).await?;
        let owner = self.0.node.mesh.node_id();
        let places = numbered.into_iter().map(|Numbered { sequence, is_repeat }| Place {
            owner,
            term: 1,
            sequence,
            is_repeat,
        });
        Ok(Stored { places: places.collect(), too_few_copies })
    }

    /// The same for a FIFO queue of SQS. This creates no topic.
    ///
    /// # Errors
    /// As [`bodies`](Self::bodies), or the topic has no home that this release can reach.
    pub async fn fifo(
        self,
        topic: &TopicName,
        messages: &[(Content<'_>, Duration)],
    ) -> Result<Stored, Refused> {
        self.forward(topic, Mode::Fifo, messages.iter().copied()).await
    }

    async fn forward<'a>(
        &self,
        topic: &TopicName,
        mode: Mode,
        messages: impl Iterator<Item = (Content<'a>, Duration)> + Send,
    ) -> Result<Stored, Refused> {
        let mut batch = Batch::new(mode, (0, 0));
        messages.for_each(|(content, delay)| batch.push(content, delay));
        let answer = self.logged(self.0.node.homes.forward(topic, batch, None))?;
        self.logged(answer.await)
    }

    fn topic(&self, name: &TopicName) -> Result<Arc<Topic>, Refused> {
        self.logged(self.0.node.broker.topic_or_create(name))
    }

    async fn durable<T>(&self, tickets: &[Ticket], ids: T) -> Result<Published<T>, Refused> {
        let broker = &self.0.node.broker;
        for ticket in tickets {
            self.logged(broker.settled(*ticket).await)?;
        }
        let too_few_copies =
            tickets.iter().filter_map(|ticket| broker.commits().too_few_copies(*ticket)).min();
        Ok(Published { ids, too_few_copies })
    }

    fn logged<T>(&self, outcome: Result<T, Refused>) -> Result<T, Refused> {
        if let Err(refused) = &outcome
            && !matches!(refused, Refused::Exiting | Refused::Reserved)
            && let Some(count) = self.0.refusals.due()
        {
            tracing::warn!(count, "publishes over HTTP are refused: {refused}");
        }
        outcome
    }
}
