//! What clients have done over AMQP that changes what a run may expect of their queues. Pure.

use std::collections::{BTreeMap, BTreeSet};

use bruit_wire::amqp::{self, Kind};

use super::{Backlog, Ledger};
use crate::plan::{Plan, topic_of};

/// Queues are named as `topic/channel`.
#[derive(Default)]
pub struct AmqpUse {
    /// The queues that had a consumer with `no-ack`. A node finishes its messages when it sends them, also into a broken connection.
    pub auto_acked: BTreeSet<String>,
    /// The queues that have a dead-letter exchange.
    pub dead_lettering: BTreeSet<String>,
    /// By topic: how many messages were published without asking for a confirm.
    pub unconfirmed: BTreeMap<String, u64>,
    /// Whether a publish of the user's program has got a `nack`.
    pub has_failed_publish: bool,
}

impl Ledger {
    /// Leave out the temporary queues, and expect no consumer at those where letters wait.
    pub fn excuse_amqp_queues(&self, plan: &Plan, backlogs: &mut BTreeMap<String, Backlog>) {
        backlogs.retain(|queue, _| {
            let topic = topic_of(queue);
            Kind::of(topic) != Some(Kind::AutoDeleteQueue) && !amqp::is_exclusive(topic)
        });
        for (queue, backlog) in backlogs {
            backlog.is_behind &= !self.parks_letters(plan, queue);
        }
    }

    /// Whether a queue only delays messages until they expire into another one, or only gets dead letters.
    fn parks_letters(&self, plan: &Plan, queue: &str) -> bool {
        let (topic, channel) = queue.split_once('/').unwrap_or_default();
        let gets_only_letters = !self.amqp.dead_lettering.is_empty() && !self.attempts.contains_key(topic);
        channel == amqp::CHANNEL
            && !self.channels.contains_key(queue)
            && !plan.producers.iter().any(|it| it.topic == topic)
            && (gets_only_letters || self.amqp.dead_lettering.contains(queue))
    }

    /// Whether messages are on their way to a dead-letter exchange, from where they may come back as retries.
    pub fn has_letters_under_way(&self) -> bool {
        let mut backlogs =
            self.backlogs.iter().flatten().filter(|it| self.amqp.dead_lettering.contains(it.0));
        backlogs.any(|(queue, it)| it.dead > 0 || (it.left > 0 && !self.channels.contains_key(queue)))
    }
}
