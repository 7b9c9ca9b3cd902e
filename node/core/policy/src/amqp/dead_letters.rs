//! Where the dead letters of AMQP's queues may go, so that no wide limit deletes them there. Pure.

use std::collections::BTreeMap;

use bruit_wire::{
    TopicName,
    amqp::{CHANNEL, DEFAULT_VHOST, Kind},
};

use super::{QUEUE, Record};
use crate::{AMQP_DEAD_LETTERS, Policies, Policy, Value};

/// By topic, the exchanges that take dead letters and may pass them on to it.
pub(crate) type Upstream = BTreeMap<TopicName, Vec<TopicName>>;

/// The pattern of a queue and the topic that its dead letters are published to, given the policies that name its own.
pub(crate) fn target_among(named: &[(Policy, Value)]) -> Option<(&str, TopicName)> {
    let is_of_queue = |pattern: &str| pattern.split_once('/').is_some_and(|(_, channel)| channel == CHANNEL);
    let (first, _) = named.iter().find(|(it, _)| it.key == AMQP_DEAD_LETTERS && is_of_queue(&it.pattern))?;
    let record = |key| Record::among(named, &first.pattern, key);
    let (Record(fields), queue) = (record(AMQP_DEAD_LETTERS)?, record(QUEUE));
    let vhost = queue.as_ref().map_or(DEFAULT_VHOST, Record::vhost);
    let target = match fields.get("exchange")?.as_str() {
        "" => Kind::Queue.topic(vhost, fields.get("key")?),
        exchange => Kind::Exchange.topic(vhost, exchange),
    };
    Some((&first.pattern, target))
}

impl Policies {
    /// The exchanges that take dead letters, and whose bindings lead to a topic.
    pub(crate) fn dead_letter_exchanges(&self, topic: &str) -> &[TopicName] {
        let upstream = self.dead_letter_exchanges.get_or_init(|| {
            let mut targets = Vec::from_iter(self.index.moves.iter().map(|((target, _), _)| &**target));
            targets.dedup();
            let exchanges = targets.into_iter().filter(|it| Kind::of(it) == Some(Kind::Exchange));
            let mut upstream = Upstream::new();
            for exchange in exchanges.filter_map(|it| TopicName::new(it).ok()) {
                for reached in self.downstream_of(&exchange) {
                    upstream.entry(reached.clone()).or_default().push(exchange.clone());
                }
            }
            upstream
        });
        upstream.get(topic).map_or(&[], Vec::as_slice)
    }

    /// Whether a channel is a queue whose dead letters may reach a topic.
    pub(crate) fn publishes_dead_letters(&self, (source, channel): (&str, &str), topic: &str) -> bool {
        target_among(self.index.naming(source)).filter(|_| channel == CHANNEL).is_some_and(|(_, target)| {
            target.as_str() == topic || self.dead_letter_exchanges(topic).contains(&target)
        })
    }
}

#[cfg(test)]
mod tests {
    use crate::{Policies, tests::policy};

    #[test]
    fn dead_letters_are_followed_through_exchanges() {
        let all = [
            "a/amqp amqp-dead-letters exchange=dlx",
            "amq.x.dlx route:amq.x.more:1 bound",
            "amq.x.more route:failed:1 bound key=a",
            "amq.x.other route:sound:1 bound",
            "amq.v.shop.q.b/amqp amqp-queue name=b&vhost=shop",
            "amq.v.shop.q.b/amqp amqp-dead-letters exchange=&key=late",
        ];
        let policies = Policies::new(all.into_iter().map(policy));
        let sources = |topic| Vec::from_iter(policies.dead_letter_sources(topic));
        assert_eq!(
            ["failed", "amq.v.shop.q.late", "late", "sound"].map(sources),
            [vec!["a/amqp"], vec!["amq.v.shop.q.b/amqp"], vec![], vec![]]
        );
        let moves = |(channel, topic)| policies.moves_dead_letters(("a", channel), topic);
        assert_eq!([("amqp", "failed"), ("c", "failed"), ("amqp", "sound")].map(moves), [true, false, false]);
        let undeclared = policies.with_groups([("a", vec![])].into_iter());
        let unbound = policies.with_routes([("amq.x.more", "route:failed:1", None)].into_iter());
        assert_eq!([undeclared, unbound].map(|it| it.dead_letter_sources("failed").count()), [0, 0]);
    }

    #[test]
    fn an_exchange_has_no_limit_for_unclaimed_messages() {
        let policies = Policies::new([policy("* unclaimed 1s")].into_iter());
        assert_eq!(["amq.x.logs", "logs"].map(|it| policies.unclaimed(it)), [None, Some(1000)]);
    }
}
