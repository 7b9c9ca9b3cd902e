//! The policies in which the SQS API keeps what it knows of a queue. Pure.
//!
//! They are only carried here, but for one thing: a FIFO queue that has changed its home holds its newer messages back.

use super::{Policies, home::HOME};

const KEYS: [&str; 4] = [HOME, "sqs-name", "sqs-options", "sqs-redrive"];
const TAG_PREFIX: &str = "sqs-tag-";

pub(super) fn is_carried(key: &str) -> bool {
    KEYS.contains(&key) || key.starts_with(TAG_PREFIX)
}

impl Policies {
    /// The value of a channel's policy, as it is written.
    pub fn text(&self, topic: &str, channel: &str, key: &str) -> Option<&str> {
        let mut all = self.index.candidates(topic).map(|(policy, _)| policy);
        all.find(|policy| policy.key == key && policy.is_about(topic, Some(channel)))
            .map(|policy| &*policy.value)
    }
}
