//! Which queues hold dead letters that were moved there, by `dead-to`, SQS's redrive policy or AMQP's dead-letter exchange, and
//! where each letter has died. Pure.

use bruit_journal::replay::DEAD_SUFFIX;
use bruit_wire::{ChannelName, TopicName, nsq::Headers};
use serde::{Deserialize, Serialize};

use super::{AMQP_DEAD_LETTERS, Policies, bounds::Then, carried::SQS_REDRIVE};

/// The headers that say in which channel a letter has died, in which others before, why, and how often it was moved.
pub const DEAD_FROM: &str = "bruit.dead-from";
pub const DEAD_BEFORE: &str = "bruit.dead-before";
pub const DEAD_ERROR: &str = "bruit.dead-error";
pub const DEAD_MOVES: &str = "bruit.dead-moves";
/// SQS has its own: the queue in which a letter has died, its first id and time, and how often it was received.
pub const SQS_SOURCE: &str = "aws.source";
pub const SQS_FIRST_ID: &str = "aws.id";
pub const SQS_FIRST_SENT: &str = "aws.sent";
pub const SQS_RECEIVES: &str = "aws.receives";
/// Marks a message whose `x-death` a node has written. A client that publishes a dead letter again begins a new history, as in
/// RabbitMQ. Otherwise its retries through a queue with a TTL would look like a circle.
pub const AMQP_IS_DEAD: &str = "amqp.dead-letter";
/// All of these. A letter loses them when it goes back.
pub const MARKS: [&str; 9] = [
    DEAD_FROM,
    DEAD_BEFORE,
    DEAD_ERROR,
    DEAD_MOVES,
    SQS_SOURCE,
    SQS_FIRST_ID,
    SQS_FIRST_SENT,
    SQS_RECEIVES,
    AMQP_IS_DEAD,
];

/// The channel that SQS leaves out of a queue's name.
const SQS_CHANNEL: &str = "sqs";

/// What a queue gets from others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Letters {
    /// All its sources let messages expire into it. They may be delay queues, and then those messages are work.
    Expired,
    Failed,
}

impl Policies {
    /// What other queues move into a channel. `None` also if it moves its own dead letters on, as each step of a retry ring does.
    pub fn letters_moved_to(&self, topic: &str, channel: &str) -> Option<Letters> {
        let sources = self.dead_letter_sources(topic).filter_map(|pattern| pattern.split_once('/'));
        let sources = sources.filter(|source| source.0 != topic && self.moves_dead_letters(*source, topic));
        let kind = |(topic, channel)| match self.expires_to_dead(topic, channel) {
            true => Letters::Expired,
            false => Letters::Failed,
        };
        let moves_on = || self.has_move(topic, channel) && !self.moves_dead_letters((topic, channel), topic);
        let is_plain = !channel.ends_with(DEAD_SUFFIX) && !channel.contains('#');
        sources.map(kind).max().filter(|_| is_plain && !moves_on())
    }

    /// Whether any policy moves the dead letters of a channel.
    pub fn has_move(&self, topic: &str, channel: &str) -> bool {
        self.dead_to(topic, channel).is_some()
            || [SQS_REDRIVE, AMQP_DEAD_LETTERS].iter().any(|key| self.text(topic, channel, key).is_some())
    }

    /// Whether the messages of a channel become dead letters when they are too old.
    pub fn expires_to_dead(&self, topic: &str, channel: &str) -> bool {
        matches!(self.bounds(topic, channel).expire, Some((_, Then::Dead)))
    }

    /// The header that marks the moved letters of a channel, with its value.
    pub fn mark_of(&self, topic: &str, channel: &str) -> (&'static str, String) {
        if self.dead_to(topic, channel).is_some() || self.text(topic, channel, SQS_REDRIVE).is_none() {
            return (DEAD_FROM, format!("{topic}/{channel}"));
        }
        let name = self.long_name(topic).unwrap_or(topic);
        (SQS_SOURCE, if channel == SQS_CHANNEL { name.to_owned() } else { format!("{name}/{channel}") })
    }

    /// The channel in which a letter has died that is in `topic` now. Any publisher can write such headers, so only one counts
    /// whose letters do move there. `topic_of` finds the topic behind a name of SQS.
    pub fn died_in(
        &self,
        topic: &str,
        headers: Headers<'_>,
        topic_of: impl Fn(&str) -> Option<TopicName>,
    ) -> Option<(TopicName, ChannelName)> {
        [DEAD_FROM, SQS_SOURCE].into_iter().find_map(|header| {
            let value = str::from_utf8(headers.get(header)?).ok()?;
            let (name, channel) = value.split_once('/').unwrap_or((value, SQS_CHANNEL));
            let (source, channel) = (topic_of(name)?, ChannelName::new(channel).ok()?);
            let is_real = source.as_str() != topic
                && self.moves_dead_letters((source.as_str(), channel.as_str()), topic)
                && self.mark_of(source.as_str(), channel.as_str()).0 == header;
            is_real.then_some((source, channel))
        })
    }
}

#[cfg(test)]
mod tests {
    use bruit_wire::nsq::HeaderBlock;

    use super::*;
    use crate::tests::policy;

    fn policies() -> Policies {
        let all = [
            "orders/* dead-to failures",
            "jobs/sqs sqs-redrive failed-jobs",
            "work/c dead-to wait",
            "wait/c dead-to work",
            "delay/c dead-to due",
            "delay/c expire 1m dead",
        ];
        Policies::new(all.into_iter().map(policy))
    }

    #[test]
    fn only_the_end_of_a_path_holds_dead_letters() {
        let moved_to = |topic| policies().letters_moved_to(topic, "c");
        assert_eq!(["failures", "failed-jobs"].map(moved_to), [Some(Letters::Failed); 2]);
        assert_eq!(
            ["orders", "work", "wait", "due"].map(moved_to),
            [None, None, None, Some(Letters::Expired)]
        );
        assert_eq!(
            ["c.dead", "c#ephemeral"].map(|it| policies().letters_moved_to("failures", it)),
            [None; 2]
        );
    }

    #[test]
    fn a_mark_counts_only_if_it_names_a_real_source() {
        let died_in = |topic, (header, value): (&str, String)| {
            let mut block = HeaderBlock::default();
            block.add_unchecked(header, value.as_bytes());
            let found = policies().died_in(topic, block.headers(), |name| TopicName::new(name).ok());
            found.map(|(topic, channel)| format!("{topic}/{channel}"))
        };
        assert_eq!(died_in("failures", policies().mark_of("orders", "c")).as_deref(), Some("orders/c"));
        assert_eq!(died_in("failed-jobs", policies().mark_of("jobs", "sqs")).as_deref(), Some("jobs/sqs"));
        assert_eq!(died_in("failures", policies().mark_of("payments", "c")), None);
        assert_eq!(died_in("failures", policies().mark_of("jobs", "sqs")), None);
    }
}
