//! Publishing for protocols that answer one request at a time. NSQ's connections stage whole batches of commands themselves.

use std::{sync::Arc, time::Duration};

use bruit_broker::{Refused, Ticket, Topic};
use bruit_wire::{MessageId, TopicName, nsq::Content};

use crate::queues::Queues;

/// A turn to publish. Each method creates the topic if it is missing, and stages its messages before it first waits. So what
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
        let ticket = self.stage(topic, |topic| topic.publish(bodies, delay))?;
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
        let (ticket, id) = self.stage(topic, |topic| topic.publish_one(content, delay))?;
        self.durable(&[ticket], id).await
    }

    /// Store messages that each have their own delay. Each gets its sequence number, or that of the message that it repeats.
    ///
    /// # Errors
    /// As [`bodies`](Self::bodies).
    pub async fn each(
        self,
        topic: &TopicName,
        messages: &[(Content<'_>, Duration)],
    ) -> Result<Published<Vec<u64>>, Refused> {
        if messages.is_empty() {
            return Ok(Published::default());
        }
        let (tickets, sequences) = self.stage(topic, |topic| topic.publish_each(messages))?;
        self.durable(&tickets, sequences).await
    }

    fn stage<T>(
        &self,
        topic: &TopicName,
        stage: impl FnOnce(Arc<Topic>) -> Result<T, Refused>,
    ) -> Result<T, Refused> {
        self.0.node.broker.topic_or_create(topic).and_then(stage).inspect_err(|refused| self.log(refused))
    }

    async fn durable<T>(&self, tickets: &[Ticket], ids: T) -> Result<Published<T>, Refused> {
        let broker = &self.0.node.broker;
        for ticket in tickets {
            broker.settled(*ticket).await.inspect_err(|refused| self.log(refused))?;
        }
        let too_few_copies =
            tickets.iter().filter_map(|ticket| broker.commits().too_few_copies(*ticket)).min();
        Ok(Published { ids, too_few_copies })
    }

    fn log(&self, refused: &Refused) {
        if !matches!(refused, Refused::Exiting | Refused::Reserved)
            && let Some(count) = self.0.refusals.due()
        {
            tracing::warn!(count, "publishes over HTTP are refused: {refused}");
        }
    }
}
