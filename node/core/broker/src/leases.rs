//! Answers that reach a message without its consumer, and the moment in which a node hands all its deliveries over.

use std::sync::atomic::Ordering::Relaxed;

use bruit_delivery::queue::leases::{Delivery, Found, Outcome};
use bruit_wire::{ChannelName, TopicKey, TopicName, amqp};
use tokio::time::timeout;

use crate::{log::commits::STALLED, parts::Leases};

impl Leases<'_> {
    /// Act on a worker's answers for deliveries that no client has, and return what became of each. If `takes_late`, an answer
    /// also counts after its lease has ended, as long as nobody else has the message.
    pub fn answer(
        &self,
        (topic, channel): (&TopicKey, &ChannelName),
        deliveries: &[Delivery],
        outcome: Outcome,
        takes_late: bool,
    ) -> Vec<Found> {
        let served = self.broker.topic_here(topic.as_str());
        let mut found = match served.as_ref().and_then(|topic| topic.channel(channel.as_str())) {
            Some(channel) => channel.answer(deliveries, outcome, takes_late),
            // It may be about to fetch what it has lost.
            None if !topic.is_replica() && self.holds_back() => vec![Found::Unserved; deliveries.len()],
            None => vec![Found::Absent; deliveries.len()],
        };

        // A served topic passes over the messages that never came here. Only the copies tell those from finished ones.
        let replicas = self.broker.replicas.lock();
        if topic.is_replica() && replicas.has_channel(topic, channel.as_str()) {
            let finished = replicas.finished(topic, channel.as_str());
            drop(replicas);
            for (found, &Delivery { sequence, .. }) in found.iter_mut().zip(deliveries) {
                let has_message = || {
                    let numbers = sequence..sequence.saturating_add(1);
                    served.as_ref().is_some_and(|topic| topic.with_tail(|tail| tail.count(numbers) > 0))
                };
                *found = match *found {
                    Found::Absent | Found::Unserved | Found::Finished if finished.contains(sequence) => {
                        Found::Finished
                    }
                    Found::Finished if has_message() => Found::Finished,
                    Found::Absent | Found::Finished => Found::Unserved,
                    other => other,
                };
            }
        }
        found
    }

    /// Wait until a crash would undo none of the answers that a channel has had so far. In a FIFO queue, neither would a power cut.
    ///
    /// A disk that is full, fails or hangs is not waited for: workers have to be able to drain it. Their answers are written later.
    pub async fn write_answers(&self, topic: &TopicName, channel: &ChannelName) {
        if topic.is_ephemeral() || channel.is_ephemeral() || amqp::is_exclusive(topic.as_str()) {
            return;
        }
        let order = self.broker.policies().order(topic.as_str(), channel.as_str());
        if let Some(ticket) =
            self.broker.commits().hurry_finished(order.is_some_and(|it| it.is_by_sqs_group()))
        {
            drop(timeout(STALLED, self.broker.settled(ticket)).await);
        }
    }

    /// Stop all deliveries and have links detach theirs, because the node is about to stop or to leave the mesh. With `false`,
    /// go on.
    pub fn set_handing_over(&self, hands_over: bool) {
        if self.broker.shared().is_handing_over.swap(hands_over, Relaxed) != hands_over {
            let topics = self.broker.topics().chain(self.broker.failovers().topics());
            topics.flat_map(|topic| topic.channels()).for_each(|channel| channel.wake_every_consumer());
        }
    }

    /// Whether the node [hands over](Self::set_handing_over).
    pub fn is_handing_over(&self) -> bool {
        self.broker.shared().is_handing_over.load(Relaxed)
    }

    /// Whether deliveries are [held back](crate::Failovers::hold_back).
    pub fn holds_back(&self) -> bool {
        self.broker.shared().holds_back.load(Relaxed)
    }
}
