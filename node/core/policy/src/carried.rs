//! The policies in which SQS and AMQP keep what they know of a queue. Pure.
//!
//! As policies they are spread, saved and exported with no code of their own. This crate only *carries* them: it accepts any
//! text that is not empty, and hands it back as it was written.

use super::{Policies, home::SQS_HOME, patterns::Channels};

/// The name of a queue, if that is too long for a topic.
pub(super) const SQS_NAME: &str = "sqs-name";
/// The queue that gets the dead letters, as `NAME` or `NAME/CHANNEL`.
pub(super) const SQS_REDRIVE: &str = "sqs-redrive";
const KEYS: [&str; 5] = [SQS_HOME, "sqs-echoed", SQS_NAME, "sqs-options", SQS_REDRIVE];
/// Begins the keys that hold a queue's tags.
const TAG_PREFIX: &str = "sqs-tag-";
/// Begins the keys of AMQP's declarations.
pub(super) const AMQP_PREFIX: &str = "amqp-";
/// A queue of AMQP has this key if its dead letters go to an exchange.
pub const AMQP_DEAD_LETTERS: &str = "amqp-dead-letters";

pub(super) fn is_carried(key: &str) -> bool {
    KEYS.contains(&key) || key.starts_with(TAG_PREFIX) || key.starts_with(AMQP_PREFIX)
}

/// The name of the queue in a value of [`SQS_REDRIVE`].
pub(super) fn queue_of(redrive: &str) -> &str {
    redrive.split_once('/').map_or(redrive, |(name, _)| name)
}

impl Policies {
    /// The value of a channel's policy, as it is written.
    pub fn text(&self, topic: &str, channel: &str, key: &str) -> Option<&str> {
        let mut candidates = self.index.candidates(topic, Channels::One(channel)).map(|(policy, _)| policy);
        let policy = candidates.find(|policy| policy.key == key && policy.is_about(topic, Some(channel)))?;
        Some(&policy.value)
    }
}
