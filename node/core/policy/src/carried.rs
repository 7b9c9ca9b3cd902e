//! The policies in which the SQS API keeps what it knows of a queue. Pure.
//!
//! As policies they are spread, saved and exported with no code of their own. This crate only *carries* them: it accepts any
//! text that is not empty, and hands it back as it was written.

use super::{Policies, home::SQS_HOME};

const KEYS: [&str; 5] = [SQS_HOME, "sqs-echoed", "sqs-name", "sqs-options", "sqs-redrive"];
/// Begins the keys that hold a queue's tags.
const TAG_PREFIX: &str = "sqs-tag-";

pub(super) fn is_carried(key: &str) -> bool {
    KEYS.contains(&key) || key.starts_with(TAG_PREFIX)
}

impl Policies {
    /// The value of a channel's policy, as it is written.
    pub fn text(&self, topic: &str, channel: &str, key: &str) -> Option<&str> {
        let mut candidates = self.index.candidates(topic).map(|(policy, _)| policy);
        let policy = candidates.find(|policy| policy.key == key && policy.is_about(topic, Some(channel)))?;
        Some(&policy.value)
    }
}
