//! The locked side of the [expiry](bruit_delivery::queue::expiry) of single messages, which only AMQP's queues have.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use bruit_delivery::queue::{
    Queue,
    bounds::Lowest,
    expiry::{Ages, Expiry, Looked},
};
use bruit_policy::{AMQP_DEAD_LETTERS, Policies, bounds::Then, standing::Ruling};
use bruit_wire::{ChannelName, TopicKey, amqp};

use super::{Channel, ChannelCore, bounds::Overage};
use crate::shared::Shared;

/// How long a new channel waits for its first look, in ms. Its topic has yet to tell it what is finished, and to list it. One that is
/// taken over hears that from other nodes' descriptions.
const FIRST_LOOK: u64 = 10;
const FIRST_LOOK_IN_FAILOVER: u64 = 1_000;

#[derive(Debug)]
struct NodeAges {
    shared: Arc<Shared>,
    topic: TopicKey,
    is_journalled: bool,
}

impl Ages for NodeAges {
    fn lowest(&self, age: u64) -> Lowest {
        self.shared.lowest_within(&self.topic, age)
    }

    fn ruling(&self, then: Then) -> Ruling {
        let shared = &self.shared;
        // Before that, a message might be dropped that is to be a dead letter, or die although a consumer has finished it.
        let is_informed = shared.has_policies.load(Relaxed) && !shared.holds_back.load(Relaxed);
        match self.is_journalled {
            false => Ruling::Act,
            true if !is_informed || shared.is_handing_over.load(Relaxed) => Ruling::Wait,
            true => shared.standing.lock().on_expiry(shared.clock.now(), then),
        }
    }
}

/// Have the queue of a new channel behave as AMQP says, if that is its name.
pub(super) fn serve_amqp(queue: &mut Queue, topic: &TopicKey, name: &ChannelName, shared: &Arc<Shared>) {
    if name.as_str() == amqp::CHANNEL {
        let first_look = if topic.is_replica() { FIRST_LOOK_IN_FAILOVER } else { FIRST_LOOK };
        let is_journalled = queue.storage.journalled;
        let ages = NodeAges { shared: Arc::clone(shared), topic: topic.clone(), is_journalled };
        queue.serve_amqp(Expiry::new(Box::new(ages), shared.clock.now() + first_look));
    }
}

impl Channel {
    pub(super) fn follow_expiry(&self, queue: &mut Queue, policies: &Policies) {
        if queue.is_amqp() {
            let exchange = policies.text(self.topic.name().as_str(), self.name.as_str(), AMQP_DEAD_LETTERS);
            queue.follow_expiry(match exchange.is_some() && self.has_dead_letters() {
                true => Then::Dead,
                false => Then::Drop,
            });
        }
    }

    /// Expire the messages that are next and overdue. The queue's next deadline then covers those that remain.
    pub(super) fn look_at_heads(self: &Arc<Self>, state: &mut ChannelCore) {
        let now = self.shared.clock.now();
        let Looked { has_expired, cold, too_old } = state.queue.look_at_heads(now, &self.tail.lock());
        if let Some((sequence, below_stamp)) = too_old {
            state.too_old = Some(Overage { sequence, below_stamp });
            self.note_excess(state);
        }
        match cold {
            Some((run, reader)) => self.load(state, run, reader),
            None if state.waiters.all().is_empty() => state.queue.forget_looked_at(now),
            None => {}
        }
        if has_expired {
            self.moved();
            self.dispatch_pending(state);
            self.watch_depth(state);
            // The highest priority may be gone.
            state.queue.expect_unsorted();
            state.waiters.wake_next();
        }
    }
}
