//! Publishing for protocols that answer one request at a time. NSQ's connections stage whole batches of commands themselves.

use std::{iter, sync::Arc, time::Duration};

use bruit_broker::{Numbered, Refused, Ticket, Topic};
use bruit_homes::{Batch, Mode, Place, Stored};
use bruit_wire::{MessageId, TopicName, nsq::Content};

use crate::{
    queues::Queues,
    routing::{Message, Routed, Router},
};

/// A turn to publish. Each method creates the topic if it is missing. Before it first waits, it stages its messages and the copies
/// for their routes, or sends them on their way to a home. So what the caller has checked since it got the turn still holds for them.
pub struct Publisher<'a>(&'a Queues);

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

impl Queues {
    /// Wait until the node has room for a publish.
    pub async fn publisher(&self) -> Publisher<'_> {
        self.node.broker.wait_to_publish().await;
        Publisher(self)
    }
}

impl Publisher<'_> {
    /// Store messages without headers, in each topic together or not at all.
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
        if !topic.is_routed() {
            return self.own_bodies(&topic, bodies, delay).await;
        }
        Box::pin(async {
            let messages = Vec::from_iter(bodies.map(|body| (body.into(), delay.unwrap_or_default())));
            let routed = self.route(&topic, &messages)?;
            let own = match routed.passes(&topic) {
                true => Published::default(),
                false => {
                    self.own_bodies(
                        &topic,
                        Vec::from_iter(messages.iter().map(|it| it.0.body)).into_iter(),
                        delay,
                    )
                    .await?
                }
            };
            self.with_copies(own, routed).await
        })
        .await
    }

    async fn own_bodies<'a>(
        &self,
        topic: &Arc<Topic>,
        bodies: impl Iterator<Item = &'a [u8]> + Send,
        delay: Option<Duration>,
    ) -> Result<Published, Refused> {
        if topic.has_home() {
            let messages = bodies.map(|body| (body.into(), delay.unwrap_or_default()));
            let stored = self.forward(topic.name(), Mode::Together, messages).await?;
            return Ok(Published { too_few_copies: stored.too_few_copies, ..Published::default() });
        }
        let ticket = self.logged(topic.publish(bodies, delay))?;
        self.durable(&[ticket], ()).await
    }

    /// Store one message.
    ///
    /// # Errors
    /// As [`bodies`](Self::bodies).
    pub async fn one(
        self,
        topic: &TopicName,
        content: Content<'_>,
        delay: Duration,
    ) -> Result<Published<Taken>, Refused> {
        let topic = self.topic(topic)?;
        if !topic.is_routed() {
            return self.own_one(&topic, (content, delay)).await;
        }
        let routed = self.route(&topic, &[(content, delay)])?;
        let own = match routed.passes(&topic) {
            true => Published { ids: Taken::Passed, too_few_copies: None, targets: None },
            false => self.own_one(&topic, (content, delay)).await?,
        };
        self.with_copies(own, routed).await
    }

    async fn own_one(&self, topic: &Arc<Topic>, message: Message<'_>) -> Result<Published<Taken>, Refused> {
        if topic.has_home() {
            let Stored { places, too_few_copies } =
                self.forward(topic.name(), Mode::Each, iter::once(message)).await?;
            let new = places.first().filter(|place| !place.is_repeat);
            let ids = new.map_or(Taken::Repeat, |it| Taken::As(MessageId::new(it.owner.tag(), it.sequence)));
            return Ok(Published { ids, too_few_copies, targets: None });
        }
        let (ticket, id) = self.logged(topic.publish_one(message.0, message.1))?;
        self.durable(&[ticket], id.map_or(Taken::Repeat, Taken::As)).await
    }

    /// Store messages that each have their own delay, and say where each one is. They are for a channel, so their topic stores them.
    ///
    /// # Errors
    /// As [`bodies`](Self::bodies).
    pub async fn each(self, topic: &TopicName, messages: &[Message<'_>]) -> Result<Stored, Refused> {
        if messages.is_empty() {
            return Ok(Stored::default());
        }
        let topic = self.topic(topic)?;
        let routed = self.route(&topic, messages)?;
        let own = self.own_each(&topic, messages).await?;
        self.stored_with_copies(own, routed).await
    }

    /// Store messages that must end up somewhere: a topic that only routes stores those that no route takes.
    pub(crate) async fn surely(self, topic: &TopicName, messages: &[Message<'_>]) -> Result<(), Refused> {
        let topic = self.topic(topic)?;
        let routed = self.route(&topic, messages)?;
        let left = routed
            .unrouted
            .as_ref()
            .map(|places| Vec::from_iter(places.iter().map(|place| messages[*place])));
        let left = left.as_deref().unwrap_or(messages);
        if !left.is_empty() {
            self.own_each(&topic, left).await?;
        }
        self.stored_with_copies(Stored::default(), routed).await.map(drop)
    }

    async fn own_each(&self, topic: &Arc<Topic>, messages: &[Message<'_>]) -> Result<Stored, Refused> {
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

    /// Like [`each`](Self::each), for a FIFO queue of SQS. This creates no topic, unless routes lead away from it.
    ///
    /// # Errors
    /// As [`bodies`](Self::bodies), or the topic has no home that this release can reach.
    pub async fn fifo(self, topic: &TopicName, messages: &[Message<'_>]) -> Result<Stored, Refused> {
        let is_routed = self.0.node.broker.policies().is_routed(topic.as_str());
        let routed = if is_routed { self.route(&*self.topic(topic)?, messages)? } else { Routed::default() };
        let own = self.forward(topic, Mode::Fifo, messages.iter().copied()).await?;
        self.stored_with_copies(own, routed).await
    }

    fn route(&self, topic: &Topic, messages: &[Message<'_>]) -> Result<Routed, Refused> {
        if !topic.is_routed() {
            return Ok(Routed::default());
        }
        let node = &self.0.node;
        let router = Router {
            broker: &node.broker,
            mesh: &node.mesh,
            homes: &node.homes,
            signal: None,
            sequence: None,
        };
        self.logged(router.route(topic, messages))
    }

    /// Wait for the copies of a publish too.
    async fn with_copies<T>(&self, own: Published<T>, routed: Routed) -> Result<Published<T>, Refused> {
        let mut fewest = [own.too_few_copies, self.durable(&routed.tickets, ()).await?.too_few_copies]
            .into_iter()
            .flatten()
            .min();
        for (answer, _) in routed.forwarded {
            fewest = fewest.into_iter().chain(self.logged(answer.await)?.too_few_copies).min();
        }
        Ok(Published { ids: own.ids, too_few_copies: fewest, targets: Some(routed.targets) })
    }

    async fn stored_with_copies(
        &self,
        Stored { places, too_few_copies }: Stored,
        routed: Routed,
    ) -> Result<Stored, Refused> {
        let all = self.with_copies(Published { ids: places, too_few_copies, targets: None }, routed).await?;
        Ok(Stored { places: all.ids, too_few_copies: all.too_few_copies })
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
        Ok(Published { ids, too_few_copies, targets: None })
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
