//! The topic behind the name of one of AMQP's queues or exchanges.
//!
//! A name that a topic has always means that topic. Any other is looked for among the queues of the mesh.

use bruit_watch::watch::rows::TopicRow;
use bruit_wire::{TopicName, amqp::Kind};
use clap::ArgMatches;

use super::{
    node::NodeArgs,
    queue_name::QueueName,
    queues::{self, Queues},
};
use crate::terminal::{
    exit::{USAGE, stop},
    table::printable,
};

/// A command has found no topic with a name, and has done nothing. It can be run again with this one.
#[derive(Debug, thiserror::Error)]
#[error("that is the AMQP name of {0}: write this instead")]
pub struct AmqpName(pub QueueName);

/// The queues of a mesh, for their names.
pub struct AmqpNames(Queues);

impl AmqpNames {
    /// Ask the node that the arguments of a command name. There are no names if it does not say.
    pub async fn fetch(arguments: &ArgMatches) -> Self {
        Self(queues::all(&NodeArgs::among(arguments).http()).await.unwrap_or_default())
    }

    /// What `NAME` or `NAME/CHANNEL` stands for. An exchange needs its label, `NAME (exchange)`, unless one `is_expected`.
    ///
    /// # Errors
    /// Several queues have that name.
    pub fn resolve(&self, typed: &str, is_expected: bool) -> anyhow::Result<Option<QueueName>> {
        self.0.resolve(typed, is_expected)
    }
}

impl Queues {
    /// See [`AmqpNames::resolve`].
    pub(crate) fn resolve(&self, typed: &str, expects_exchange: bool) -> anyhow::Result<Option<QueueName>> {
        if let Some(topic) = self.topic_named(typed, expects_exchange)? {
            return Ok(Some(QueueName { topic, channel: None }));
        }
        let Some((name, Ok(channel))) = typed.rsplit_once('/').map(|(name, it)| (name, it.parse())) else {
            return Ok(None);
        };
        Ok(self.topic_named(name, false)?.map(|topic| QueueName { topic, channel: Some(channel) }))
    }

    fn topic_named(&self, name: &str, expects_exchange: bool) -> anyhow::Result<Option<TopicName>> {
        if let Some(own) = self.known_topics().find(|row| row.topic == name) {
            return Ok(own.amqp_name.as_ref().and_then(|_| name.parse().ok()));
        }
        let may_be_bare = |row: &TopicRow| expects_exchange || Kind::of(&row.topic) != Some(Kind::Exchange);
        let has_it = |row: &&TopicRow| {
            row.label() == name || (row.amqp_name.as_deref() == Some(name) && may_be_bare(row))
        };
        let mut topics = Vec::from_iter(self.known_topics().filter(has_it).map(|row| row.topic.as_str()));
        topics.sort_unstable();
        topics.dedup();
        if topics.len() > 1 {
            let why = format!("several topics have the AMQP name {name}: write {}", topics.join(" or "));
            return Err(stop(USAGE, printable(&why)));
        }
        Ok(topics.first().and_then(|topic| topic.parse().ok()))
    }

    /// Fail with [`AmqpName`] if a queue is known by another name than that of its topic.
    pub(crate) fn check_name(&self, queue: &QueueName, expects_exchange: bool) -> anyhow::Result<()> {
        let other = self.resolve(&queue.to_string(), expects_exchange)?.filter(|it| it.topic != queue.topic);
        other.map_or(Ok(()), |other| Err(AmqpName(other).into()))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_name_means_its_topic_or_else_the_one_queue_that_has_it() {
        let rows = [
            ("plain", None),
            ("amq.t.plain", Some("plain")),
            ("orders", Some("orders")),
            ("a_b.1", Some("a/b")),
            ("amq.t.replies", Some("replies")),
            ("amq.x.logs", Some("logs")),
            ("amq.t.twice", Some("twice")),
            ("amq.e.0000000000000001.twice", Some("twice")),
        ];
        let topics = rows.map(|(topic, name)| json!({ "topic": topic, "amqp_name": name }));
        let queues = Queues::read(&json!({ "topics": topics })).unwrap();
        let resolved = |typed, is_route| queues.resolve(typed, is_route).unwrap().map(|it| it.to_string());
        for (typed, meant) in [
            ("plain", None),
            ("plain (auto-delete)", Some("amq.t.plain")),
            ("orders", Some("orders")),
            ("a/b", Some("a_b.1")),
            ("a/b/amqp.dead", Some("a_b.1/amqp.dead")),
            ("replies/amqp", Some("amq.t.replies/amqp")),
            ("logs", None),
            ("logs (exchange)", Some("amq.x.logs")),
            ("twice (exclusive)", Some("amq.e.0000000000000001.twice")),
        ] {
            assert_eq!(resolved(typed, false).as_deref(), meant, "{typed}");
        }
        assert_eq!(resolved("logs", true).as_deref(), Some("amq.x.logs"));
        assert!(queues.resolve("twice", false).is_err());
    }
}
