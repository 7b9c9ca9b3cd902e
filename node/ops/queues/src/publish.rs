//! Publishing for protocols that answer one request at a time. NSQ's connections call the [`PublishRouter`](crate::PublishRouter) themselves,
//! since they do not wait.
//!
//! A request cannot wait for ever, as an NSQ connection does under `--when-alone wait`. Its client will send it again, so it waits
//! before it is stored, as far as the node knows that it has to.

use std::time::Duration;

use bruit_broker::{Broker, Charge};
use bruit_env::BoxFut;
use bruit_journal::admission::Refused;
use bruit_wire::TopicName;
use tokio::time::{Instant, timeout_at};

use crate::{
    queues::Queues,
    router::{Accepted, Message, PublishKind, PublishTerms},
};

/// How long a request waits for a replica, or for the policies of a new node's mesh.
const REPLICA_WAIT: Duration = Duration::from_secs(10);
/// After that, how often a request whose replica is only slow looks whether it has gone silent.
const LOOK: Duration = Duration::from_secs(1);

/// A turn to publish. The publish finds or creates its topics before it first waits, so what the caller has checked since it got
/// the turn still holds for them.
pub struct Publisher<'a> {
    queues: &'a Queues,
    charge: Charge,
    is_measured: bool,
    /// Until when it waits for replicas, or why the turn has not come.
    deadline: Result<Instant, Refused>,
}

impl Queues {
    /// Wait until the node can take a publish to a topic.
    pub async fn publisher(&self, topic: &TopicName) -> Publisher<'_> {
        let (broker, deadline) = (&self.node.broker, Instant::now() + REPLICA_WAIT);
        let commits = broker.commits();
        let turn = async {
            commits.for_policies.ended().await;
            if broker.outgoing().lacks_replica_for(topic.as_str()) {
                commits.outbox.for_replica.ended().await;
            }
            broker.intake().wait_to_publish().await;
        };
        let turn = within(deadline, turn, || match commits.for_policies.is_on() {
            true => Some(Refused::NoPolicies),
            false => commits.outbox.for_replica.is_on().then(|| Refused::NoReplica(nodes_wanted(broker))),
        });
        Publisher {
            queues: self,
            charge: Charge::Publish,
            is_measured: false,
            deadline: turn.await.map(|()| deadline),
        }
    }
}

fn nodes_wanted(broker: &Broker) -> usize {
    1 + broker.commits().outbox.config().others_synced()
}

/// Do some work, but give it up after the `deadline` as soon as there is a `reason`. A slow disk or link is none.
async fn within<T>(
    mut deadline: Instant,
    work: impl Future<Output = T>,
    reason: impl Fn() -> Option<Refused>,
) -> Result<T, Refused> {
    let mut work = std::pin::pin!(work);
    loop {
        if let Ok(done) = timeout_at(deadline, &mut work).await {
            return Ok(done);
        }
        reason().map_or(Ok(()), Err)?;
        deadline = Instant::now() + LOOK;
    }
}

impl<'a> Publisher<'a> {
    /// Have quotas treat the messages as something else than a client's publish.
    #[must_use]
    pub fn charged(self, charge: Charge) -> Self {
        Self { charge, ..self }
    }

    /// Say that each message has passed the [`SizeLimit`](crate::SizeLimit) already, as its protocol counts it. Headers that were
    /// added since then do not count.
    #[must_use]
    pub fn measured(self) -> Self {
        Self { is_measured: true, ..self }
    }

    /// Begin to store messages in a topic and in the targets of its routes. The result resolves once all of them are durable.
    ///
    /// # Errors
    /// One of these topics refuses them, or they cannot be written.
    pub fn publish<'m, M: Iterator<Item = Message<'m>> + Clone>(
        self,
        topic: &TopicName,
        kind: PublishKind,
        messages: M,
    ) -> BoxFut<'a, Result<Accepted, Refused>> {
        let Self { queues, charge, is_measured, deadline } = self;
        let begun = deadline.and_then(|deadline| {
            Ok((
                deadline,
                queues.router.publish(topic, PublishTerms { kind, charge, is_measured }, messages, None)?,
            ))
        });
        Box::pin(async move {
            let broker = &queues.node.broker;
            let outcome = async {
                let (deadline, pending) = begun?;
                // Whoever moves messages would store them again and again.
                let reason = || {
                    let gives_up = charge == Charge::Publish && broker.commits().outbox.for_replica.is_on();
                    gives_up.then(|| Refused::Unconfirmed(nodes_wanted(broker)))
                };
                within(deadline, pending.durable(broker), reason).await?
            };
            let outcome = outcome.await;
            if let Err(refused) = &outcome
                && !matches!(refused, Refused::Exiting | Refused::Reserved)
                && let Some(count) = queues.refusals.due()
            {
                tracing::warn!(count, "publishes over HTTP are refused: {refused}");
            }
            outcome
        })
    }
}
