//! What a program calls.

use std::{fmt, str::FromStr};

use bruit_wire::{InvalidName, TopicName};
use futures_util::future::join_all;

use crate::{
    connection::Introduction,
    error::{Error, ErrorKind},
    message::Message,
    nodes::Nodes,
    publisher::{BATCH_BYTES, Publisher},
    subscription::{Subscriber, Subscription},
};

/// How many messages a subscription has without an answer, unless the program says otherwise.
const IN_FLIGHT: u64 = 16;

/// The way to a mesh. Clones are cheap, and share their connections.
#[derive(Clone)]
pub struct Client {
    nodes: Nodes,
    publisher: Publisher,
    name: Option<String>,
}

impl Client {
    pub(crate) fn over(nodes: Nodes, name: Option<String>) -> Self {
        Self { publisher: Publisher::start(&nodes, introduction(&nodes, name.as_deref())), nodes, name }
    }

    /// Publish a message, and return once it is as durable as its topic promises.
    ///
    /// Publishes that wait at the same time share a command, so many at once are much faster than one after the other. If a node
    /// goes away, its unanswered publishes are sent to another, and may be stored twice. A publish that is cancelled may still be stored.
    ///
    /// # Errors
    /// The message is invalid, the mesh refuses it, or no node takes it within the [timeout](crate::Builder::timeout).
    pub async fn publish(&self, topic: &str, message: impl Into<Message>) -> Result<(), Error> {
        let (topic, message): (TopicName, _) = (named(topic)?, message.into());
        message.check()?;
        match message.scheduling(&topic) {
            Some(request) => Box::pin(self.schedule(request)).await,
            None => self.publisher.send(topic, vec![message]).await.await,
        }
    }

    /// Publish many messages in their order, at less cost for each. Those with a time are apart from that order.
    ///
    /// # Errors
    /// As [`publish`](Self::publish). They are no transaction: after an error, some may be stored.
    pub async fn publish_all<M: Into<Message>>(
        &self,
        topic: &str,
        messages: impl IntoIterator<Item = M>,
    ) -> Result<(), Error> {
        let topic: TopicName = named(topic)?;
        let messages = Vec::from_iter(messages.into_iter().map(Into::into));
        messages.iter().try_for_each(Message::check)?;

        let (mut outcomes, mut batch, mut bytes) = (Vec::new(), Vec::new(), 0);
        for message in messages {
            if let Some(request) = message.scheduling(&topic) {
                Box::pin(self.schedule(request)).await?;
                continue;
            }
            if bytes + message.size() > BATCH_BYTES && !batch.is_empty() {
                outcomes.push(self.publisher.send(topic.clone(), std::mem::take(&mut batch)).await);
                bytes = 0;
            }
            bytes += message.size();
            batch.push(message);
        }
        if !batch.is_empty() {
            outcomes.push(self.publisher.send(topic, batch).await);
        }
        join_all(outcomes).await.into_iter().collect()
    }

    async fn schedule(&self, request: http::Request<bytes::Bytes>) -> Result<(), Error> {
        let answer = self.nodes.ask(&request).await?;
        if answer.status().is_success() { Ok(()) } else { Err(Error::of_answer(&answer)) }
    }

    /// Consume a channel, which is created if it is missing, with up to 16 messages in flight.
    ///
    /// # Errors
    /// A name is invalid, the mesh refuses the subscription, or no node answers within the [timeout](crate::Builder::timeout).
    pub async fn subscribe(&self, topic: &str, channel: &str) -> Result<Subscription, Error> {
        self.subscribe_with(topic, channel, IN_FLIGHT).await
    }

    /// The same with up to `in_flight` messages that have no answer yet. No other consumer gets those, so choose 1 for long jobs.
    ///
    /// # Errors
    /// As [`subscribe`](Self::subscribe).
    pub async fn subscribe_with(
        &self,
        topic: &str,
        channel: &str,
        in_flight: u64,
    ) -> Result<Subscription, Error> {
        let (nodes, introduction) = (self.nodes.clone(), introduction(&self.nodes, self.name.as_deref()));
        Subscriber {
            nodes,
            introduction,
            topic: named(topic)?,
            channel: named(channel)?,
            in_flight: in_flight.max(1),
        }
        .start()
        .await
    }
}

fn named<T: FromStr<Err = InvalidName>>(name: &str) -> Result<T, Error> {
    name.parse().map_err(|why| Error::new(ErrorKind::Invalid, why))
}

fn introduction(nodes: &Nodes, name: Option<&str>) -> Introduction {
    let agent = concat!("bruit-client/", env!("CARGO_PKG_VERSION"));
    let texts = [
        ("client_id", name),
        ("hostname", name),
        ("topology_zone", nodes.zone()),
        ("user_agent", Some(agent)),
    ];
    let texts = texts.into_iter().filter_map(|(field, text)| Some((field.to_owned(), text?.into())));
    Introduction {
        fields: texts.chain([("headers".to_owned(), true.into())]).collect(),
        ..Introduction::default()
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("nodes", &self.nodes).finish_non_exhaustive()
    }
}
