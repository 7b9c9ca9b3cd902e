//! The queue from which a consumer or a get takes messages.

use std::sync::Arc;

use bruit_delivery::queue::leases::Outcome;
use bruit_gossip::{Deletion, View};
use bruit_policy::{AMQP_DEAD_LETTERS, Policies};
use bruit_pull::{AMQP_MARGIN, AMQP_TIMEOUT, Queue, Receipt};
use bruit_wire::{TopicName, amqp::CHANNEL};

use crate::{
    name::{Name, channel_in, queue_in},
    server::{Server, exclusive::ExclusiveQueue},
};

/// A queue that a connection may use.
#[derive(Clone)]
pub(super) enum Place {
    Shared(TopicName),
    Own(Arc<ExclusiveQueue>),
}

pub(super) struct Source {
    pub(super) name: Name,
    pub(super) queue: Queue,
    pub(super) place: Place,
    /// A later one shows that this queue has gone, even if another has its name.
    last_deletion: Deletion,
    pub(super) counts_deliveries: bool,
    /// How long the client has for a message, in ms.
    pub(super) timeout: u32,
}

/// What a client says of a delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Ack,
    Requeue,
    Discard,
    /// The client has never got it.
    Unseen,
}

impl Place {
    pub(super) fn topic(&self) -> &TopicName {
        match self {
            Self::Shared(topic) => topic,
            Self::Own(queue) => &queue.topic,
        }
    }
}

impl Source {
    /// Without a `timeout` of its own, the queue's counts.
    pub(super) fn new(server: &Server, name: Name, place: Place, timeout: Option<u32>) -> Arc<Self> {
        let (node, topic) = (server.node(), place.topic());
        let timeout =
            timeout.or_else(|| node.broker.policies().lease(topic.as_str(), CHANNEL)).unwrap_or(AMQP_TIMEOUT);
        Arc::new(Self {
            name,
            queue: queue_in(topic),
            last_deletion: node.mesh.view().last_deletion(&channel_in(topic)),
            counts_deliveries: server.declared(topic).is_some_and(|it| it.settings.counts_deliveries()),
            timeout: timeout.min(bruit_policy::LEASE_MAX as u32 - AMQP_MARGIN),
            place,
        })
    }

    pub(super) const fn lease(&self) -> u32 {
        self.timeout + AMQP_MARGIN
    }

    pub(super) fn exists(&self, server: &Server, view: &View) -> bool {
        let topic = self.queue.topic.as_str();
        match &self.place {
            // An operator may have deleted its topic.
            Place::Own(queue) => {
                !queue.is_deleted()
                    && server.node().broker.topic(topic).is_some_and(|it| it.channel(CHANNEL).is_some())
            }
            Place::Shared(name) => {
                view.knows_channel(topic, CHANNEL)
                    && view.last_deletion(&channel_in(name)) <= self.last_deletion
            }
        }
    }

    /// What the node does for a verdict.
    pub(super) fn outcome(&self, verdict: Verdict, receipt: &Receipt, policies: &Policies) -> Outcome {
        let topic = self.queue.topic.as_str();
        let limit = || policies.max_attempts(topic, CHANNEL);
        let has_exchange = || policies.text(topic, CHANNEL, AMQP_DEAD_LETTERS).is_some();
        match verdict {
            Verdict::Ack => Outcome::Finish,
            Verdict::Unseen => Outcome::Unseen,
            // An operator's `max-attempts` asks for dead letters too.
            Verdict::Discard if has_exchange() || (limit().attempts > 0 && !limit().drop) => {
                Outcome::Reject { or_delay: 0 }
            }
            Verdict::Discard => Outcome::Finish,
            // A last attempt that is requeued would look like a rejection, and one that times out does not.
            Verdict::Requeue if limit().is_reached(receipt.attempts) && has_exchange() => {
                Outcome::Extend { lease: 0 }
            }
            Verdict::Requeue => Outcome::Requeue { delay: 0 },
        }
    }
}
