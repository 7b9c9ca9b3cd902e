//! What AMQP adds to [moving](bruit_queues::Destination): a queue's dead letters are published to its dead-letter exchange.
//!
//! A letter that no queue takes stays a dead letter, where `bruit doctor` reports it, and is tried again ever more rarely.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bruit_broker::Charge;
use bruit_delivery::{dead_letters::Cause, queue::leases::Outcome};
use bruit_env::BoxFut;
use bruit_policy::{AMQP_DEAD_LETTERS, DEAD_ID, Policies, moves::DEAD_FROM};
use bruit_pull::{Leased, Queue};
use bruit_queues::{Destination, PublishKind};
use bruit_wire::{
    TopicName, amqp,
    nsq::{Content, MessageView},
};

use crate::{
    codec::deaths::{DeadLetter, Death, REJECTED},
    name::Name,
    server::{
        Server,
        lookup::{Found, Purpose},
    },
};

/// The longest time between two tries of a letter without a target, in ms.
const REST_MAX: u64 = 3_600_000;

pub(crate) struct Mover(pub(crate) Arc<Server>);

/// RabbitMQ's word for why a message has died.
const fn reason(cause: Option<Cause>) -> &'static str {
    match cause {
        Some(Cause::Requeued) | None => REJECTED,
        Some(Cause::TimedOut | Cause::ConnectionLost) => "delivery_limit",
        Some(Cause::Expired) => "expired",
        Some(Cause::TooMany) => "maxlen",
    }
}

impl Destination for Mover {
    fn key(&self) -> &'static str {
        AMQP_DEAD_LETTERS
    }

    /// An operator's `dead-to` comes first.
    fn takes(&self, policies: &Policies, source: &Queue) -> bool {
        let (topic, channel) = (source.topic.as_str(), source.channel.as_str());
        channel == amqp::CHANNEL
            && policies.text(topic, channel, AMQP_DEAD_LETTERS).is_some()
            && policies.dead_to(topic, channel).is_none()
    }

    fn carry<'a>(
        &'a self,
        source: &'a Queue,
        dead: &'a Queue,
        letters: &'a [Leased],
    ) -> BoxFut<'a, Result<(), String>> {
        Box::pin(async move {
            let Self(server) = self;
            let declared = server.declared(&source.topic).ok_or("its declaration has gone")?;
            let target = declared.settings.dead_letters().ok_or("it has no dead-letter exchange")?;
            let exchange = Name::exchange(&declared.vhost.into(), &target.exchange);
            let causes = server.queues.causes(dead, letters).await;

            // All begin before the first is awaited, so that they share their commits.
            let (mut begun, mut failure) = (Vec::new(), None);
            let mut unknown = BTreeSet::new();
            for (leased, cause) in letters.iter().zip(causes) {
                let message = MessageView::parse_frame(&leased.frame).ok_or("a message cannot be read")?;
                let death = Death {
                    queue: &declared.name,
                    reason: reason(cause),
                    time: server.node().env.wall_ms() / 1000,
                    exchange: &target.exchange,
                    routing_key: target.routing_key.as_deref(),
                };
                let mut letter = death.of(message.headers);
                // A `dedupe` of the target would take it for a repeat of its original.
                letter.headers.add_unchecked(DEAD_ID, leased.receipt.owners_id().to_string().as_bytes());
                letter.headers.add_unchecked(DEAD_FROM, source.to_string().as_bytes());

                let mut publishes = Vec::new();
                let targets = match unknown.contains(&letter.routing_key) {
                    true => Vec::new(),
                    // Finding that out takes long, and must not repeat the letters that have begun.
                    false => {
                        server.targets_of(&exchange, &letter, message.body).await.unwrap_or_else(|why| {
                            unknown.insert(letter.routing_key.clone());
                            failure = Some(why);
                            Vec::new()
                        })
                    }
                };
                for topic in targets {
                    let content = Content { headers: letter.headers.headers(), body: message.body };
                    let publisher = server.queues.publisher(&topic).await.charged(Charge::Move);
                    publishes.push(publisher.publish(
                        &topic,
                        PublishKind::Returnable,
                        [(content, Duration::ZERO)].into_iter(),
                    ));
                }
                begun.push((leased, publishes));
            }

            let mut moved = Vec::new();
            for (leased, publishes) in begun {
                let (mut is_taken, mut has_failed) = (false, false);
                for publish in publishes {
                    match publish.await {
                        Ok(accepted) => is_taken |= accepted.unrouted.is_empty(),
                        Err(why) => (has_failed, failure) = (true, Some(why.to_string())),
                    }
                }
                if is_taken && !has_failed {
                    moved.push(leased.clone());
                } else {
                    let delay = (1000 << leased.receipt.attempts.min(12)).min(REST_MAX);
                    server
                        .queues
                        .answer_moved(dead, std::slice::from_ref(leased), Outcome::Requeue { delay })
                        .await;
                }
            }
            server.queues.answer_moved(dead, &moved, Outcome::Finish).await;
            if let Some(why) = failure.filter(|_| server.failures.due().is_some()) {
                tracing::warn!("some dead letters of {source} stay in {dead}: {why}");
            }
            Ok(())
        })
    }
}

impl Server {
    /// The topics to which a dead letter is published.
    async fn targets_of(
        &self,
        exchange: &Name,
        letter: &DeadLetter,
        body: &[u8],
    ) -> Result<Vec<TopicName>, String> {
        if letter.has_circled {
            return Ok(Vec::new());
        }
        if exchange.text.is_empty() {
            let queue = Name::queue(&exchange.vhost, &letter.routing_key);
            return Ok(match self.find(&queue, Purpose::Publish).await.map_err(|it| it.why)? {
                _ if letter.circle.contains(&queue.text) => Vec::new(),
                Found::Shared(topic) => vec![topic],
                Found::Exclusive(node) => vec![queue.topic_at(node)],
                Found::Missing { .. } => Vec::new(),
            });
        }
        if self.known(exchange).is_none() {
            return Ok(Vec::new());
        }

        // The router cannot leave a queue out, so a letter that would close a circle goes to each of the others by itself.
        let queues = letter.circle.iter().map(|it| Name::queue(&exchange.vhost, it));
        let circle = Vec::from_iter(queues.flat_map(|it| [it.auto_delete_topic(), it.topic]));
        let (policies, content) =
            (self.node().broker.policies(), Content { headers: letter.headers.headers(), body });
        let reached = policies.route(&exchange.topic, [content].into_iter()).unwrap_or_default();
        if !reached.iter().any(|it| circle.contains(it.topic)) {
            return Ok(vec![exchange.topic.clone()]);
        }
        let is_live = |it: &&bruit_policy::Reached<'_>| {
            !it.by.is_some_and(|route| self.queues.router.is_left_over(route))
        };
        let others = reached.iter().filter(is_live).map(|it| it.topic).filter(|it| !circle.contains(it));
        Ok(others.filter(|it| amqp::Kind::of(it.as_str()) != Some(amqp::Kind::Exchange)).cloned().collect())
    }
}
