//! Names what meets in each channel of a plan, so that a sweep can tell which pairs it has never tried.

use std::collections::BTreeSet;

use bruit_policy::{STORE, is_route};

use super::{Plan, Protocol, is_fifo, topic_of};
use crate::fault::{Fault, KINDS};

const PRODUCERS: [(&str, Protocol); 4] = [
    ("nsq producer", Protocol::Nsq),
    ("http producer", Protocol::Http),
    ("sqs producer", Protocol::Sqs),
    ("amqp producer", Protocol::Amqp),
];
const CONSUMERS: [(&str, Protocol); 5] = [
    ("nsq consumer", Protocol::Nsq),
    ("pull", Protocol::Http),
    ("push", Protocol::Push),
    ("sqs consumer", Protocol::Sqs),
    ("amqp consumer", Protocol::Amqp),
];

/// Whether a plan uses something in a topic.
type Uses = fn(&Plan, &str) -> bool;

const OF_TOPICS: [(&str, Uses); 4] = [
    ("route", |plan, topic| {
        plan.sources(topic)
            .any(|it| plan.policies.iter().any(|route| is_route(&route.key) && route.matches_topic(it)))
    }),
    ("fifo", |_, topic| is_fifo(topic)),
    ("read", |plan, topic| plan.readers.iter().any(|it| it == topic)),
    ("defer", |plan, topic| plan.producers.iter().any(|it| it.topic == topic && !it.defer.is_zero())),
];

impl Plan {
    /// Every policy, protocol and command that there is, each with whether the plan uses it in a `topic/channel`.
    fn uses(&self, queue: &str) -> Vec<(String, bool)> {
        let topic = topic_of(queue);
        let policies = bruit_policy::KEYS.map(|(key, _)| match key {
            // A topic with channels cannot have it.
            STORE => (key, self.sources(topic).any(|source| self.policy(source, key).is_some())),
            _ => (key, self.policy(queue, key).is_some()),
        });
        let producers = PRODUCERS.map(|(name, protocol)| {
            (name, self.producers.iter().any(|it| it.topic == topic && it.protocol == protocol))
        });
        let consumers = CONSUMERS.map(|(name, protocol)| {
            (name, self.consumers.iter().any(|it| it.queue == queue && it.protocol == protocol))
        });
        let others = OF_TOPICS.map(|(name, uses)| (name, uses(self, topic)));

        let commands = KINDS.into_iter().filter(|(_, kind)| kind.is_of_queues()).map(|(verb, kind)| {
            let mut requests = self.faults.iter().flat_map(Fault::steps);
            (format!("{verb} command"), requests.any(|it| it.kind == kind && it.is_about(queue)))
        });
        let named = policies.into_iter().chain(producers).chain(consumers).chain(others);
        named.map(|(name, is_used)| (name.to_owned(), is_used)).chain(commands).collect()
    }

    /// The names of all policies, protocols and commands.
    pub fn all_features() -> BTreeSet<String> {
        Self::default().uses("").into_iter().map(|(name, _)| name).collect()
    }

    /// Those of them that the messages of a `topic/channel` meet.
    pub fn features(&self, queue: &str) -> BTreeSet<String> {
        self.uses(queue).into_iter().filter(|(_, is_used)| *is_used).map(|(name, _)| name).collect()
    }
}
