//! Deletes the topics that exchanges have left behind.
//!
//! A topic outlasts its exchange if that was auto-delete, or if a node may have [yet to route](super::unbinding) its messages. And a
//! publish that meets the deletion, or a node that has missed it, makes the topic again.

use std::{collections::BTreeMap, time::Duration};

use bruit_broker::millis;
use bruit_gossip::View;
use bruit_policy::{
    amqp::{EXCHANGE, former::DELETED},
    named_topic,
};
use bruit_queues::Author;
use bruit_wire::{TopicName, amqp::Kind};
use tokio::time::Instant;

use super::{
    Server,
    bindings::{binding_in, unset},
    unbinding::has_former_bindings,
};
use crate::{arguments::Settings, codec::Result};

/// How long such a topic stays at least. Its deletion would end the bindings of a client that is declaring the exchange again.
const TOPIC_STAYS: Duration = Duration::from_secs(30);

/// When each such topic was first seen.
pub(crate) type Strays = BTreeMap<TopicName, Instant>;

/// Whether a topic is that of an exchange which is not declared, and nobody else has a channel or policy for it.
pub(crate) fn is_stray(view: &View, topic: &TopicName) -> bool {
    let topic = topic.as_str();
    let is_built_in =
        || topic.split_once(".x.").is_some_and(|(_, name)| Settings::of_built_in(name).is_some());
    Kind::of(topic) == Some(Kind::Exchange)
        && view.policies_naming(topic).all(|it| it.key == DELETED || binding_in(it).is_some())
        && view.knows(topic)
        && view.channels(topic).is_empty()
        && !is_built_in()
}

impl Server {
    /// Delete those whose time has come, and then what [stood for their deletion](DELETED).
    pub(crate) async fn clear_former_exchanges(&self, strays: &mut Strays, author: &Author) -> Result {
        let mesh = &self.node().mesh;
        let view = mesh.view();
        let since = |topic: &TopicName| strays.get(topic).copied().unwrap_or_else(Instant::now);
        let topics = view.topics().into_iter().filter(|it| is_stray(&view, it));
        *strays = topics.map(|topic| (topic.clone(), since(&topic))).collect();

        for (topic, _) in strays.iter().filter(|(_, since)| since.elapsed() >= TOPIC_STAYS) {
            let _turn = self.turn(topic).await;
            if !has_former_bindings(&mesh.view(), topic)
                && !self.has_bindings(topic).await
                && is_stray(&mesh.view(), topic)
            {
                self.delete_topic(topic, author).await?;
            }
        }

        // For an exchange that was declared again, only the mark tells that the earlier bindings of exclusive queues have ended.
        let (view, now) = (mesh.view(), self.node().broker.clock().mesh_ms());
        for mark in
            view.policies().filter(|it| it.key == DELETED && now.since(it.set_ms) >= millis(TOPIC_STAYS))
        {
            let topic = named_topic(&mark.pattern).and_then(|it| TopicName::new(it).ok());
            let has_gone =
                |it: &TopicName| !view.knows(it.as_str()) && view.policy(it.as_str(), EXCHANGE).is_none();
            if let Some(topic) = topic.filter(has_gone) {
                let did = format!("cleared up after the exchange {topic}");
                self.change_policies(&topic, &[unset(mark)], &did, author).await?;
            }
        }
        Ok(())
    }
}
