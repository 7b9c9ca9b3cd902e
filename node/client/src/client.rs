//! What a program calls.

use std::sync::Arc;

use bruit_fetch::escaped;
use bruit_wire::TopicName;
use futures_util::future::join_all;

use crate::{
    api::{Api, named, queue_query},
    connection::Introduction,
    declared::Declared,
    error::Error,
    isolation::Isolation,
    message::{KEY, Message},
    nodes::Nodes,
    publisher::{BATCH_BYTES, Publisher},
    subscription::{Subscriber, Subscription},
    worker::Worker,
};

/// How many messages a subscription has without an answer, unless the program says otherwise.
const IN_FLIGHT: u64 = 16;

/// The way to a mesh. Clones are cheap, and share their connections.
#[derive(Clone, derive_more::Debug)]
#[debug("Client {{ nodes: {:?}, .. }}", api.nodes)]
pub struct Client {
    api: Api,
    publisher: Publisher,
    isolation: Arc<Isolation>,
}

impl Client {
    pub(crate) fn over(nodes: Nodes, name: Option<String>, isolation: Arc<Isolation>) -> Self {
        Self {
            publisher: Publisher::start(&nodes, introduction(&nodes, name.as_deref())),
            api: Api { nodes, name, turns: Arc::default() },
            isolation,
        }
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
        match message.is_scheduled() {
            true => self.schedule(&topic, &message).await,
            false => self.publisher.send(topic, vec![message]).await.await,
        }
    }

    /// Publish a message in a request of its own, and return its id for `bruit find` and `bruit cancel`. A repeat that `dedupe` has
    /// dropped has none, nor has a message that its topic only routes.
    ///
    /// A message without a [key](Message::key) gets a random one, which stays the same if the request is retried.
    ///
    /// # Errors
    /// As [`publish`](Self::publish).
    pub async fn publish_with_id(
        &self,
        topic: &str,
        message: impl Into<Message>,
    ) -> Result<Option<String>, Error> {
        let mut message = message.into();
        if message.content().headers.get(KEY).is_none() {
            message = message.key(format!("{:032x}", self.api.nodes.random()));
        }
        message.check()?;
        let response = self.api.publish(message.request(&named(topic)?)?).await?;
        Ok(response["id"].as_str().map(str::to_owned))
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
            if message.is_scheduled() {
                self.schedule(&topic, &message).await?;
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

    async fn schedule(&self, topic: &TopicName, message: &Message) -> Result<(), Error> {
        Box::pin(self.api.publish(message.request(topic)?)).await.map(drop)
    }

    /// Create `TOPIC` or `TOPIC/CHANNEL` with default policies, such as `("max-attempts", "3")`. An operator's policies override
    /// them. Repeating this changes nothing, so call it at each start. An empty value removes a default.
    ///
    /// It logs warnings, missing nodes, and the defaults that apply although it has not named them.
    ///
    /// # Errors
    /// A name or policy is invalid, the token lacks the permission `manage`, or no node answers.
    pub async fn declare(&self, queue: &str, policies: &[(&str, &str)]) -> Result<(), Error> {
        self.declare_with(queue, policies, false).await.map(|declared| declared.log(queue))
    }

    /// The same, but return what it would log. With `force`, a default may go back to an earlier value that drops or deletes more.
    ///
    /// # Errors
    /// As [`declare`](Self::declare).
    pub async fn declare_with(
        &self,
        queue: &str,
        policies: &[(&str, &str)],
        force: bool,
    ) -> Result<Declared, Error> {
        let (topic, channel) = queue.split_once('/').unzip();
        let mut target = format!("/declare?{}", queue_query(topic.unwrap_or(queue), channel)?);
        target.extend(policies.iter().map(|(key, value)| format!("&{}={}", escaped(key), escaped(value))));
        target.extend(force.then_some("&force=true"));
        Ok(Declared::parse(&self.api.post(&target).await?))
    }

    /// Prepare a worker for a channel, which is created if it is missing.
    pub fn worker(&self, topic: &str, channel: &str) -> Worker {
        Worker::new(self.api.clone(), queue_query(topic, Some(channel)), Arc::clone(&self.isolation))
    }

    /// Prepare a worker that gets every message of a topic while it runs, on a channel of its own that goes with it.
    ///
    /// ```no_run
    /// # async fn example(client: bruit_client::Client) -> Result<(), bruit_client::Error> {
    /// client.broadcast("prices").run(async |job| {
    ///     println!("{} has changed", str::from_utf8(job.body())?);
    ///     Ok(())
    /// }).await
    /// # }
    /// ```
    pub fn broadcast(&self, topic: &str) -> Worker {
        Worker::new(self.api.clone(), queue_query(topic, None), Arc::clone(&self.isolation)).broadcasting()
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
        let (nodes, introduction) =
            (self.api.nodes.clone(), introduction(&self.api.nodes, self.api.name.as_deref()));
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
