//! Counts and logs the messages that connected consumers of `#ephemeral` queues have missed.

use std::{
    fmt::Display,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use bruit_env::LogThrottle;
use bruit_wire::{ChannelName, TopicName};

#[derive(Debug, Default)]
pub struct Gaps {
    messages: AtomicU64,
    log: LogThrottle,
}

impl Gaps {
    pub fn note(&self, topic: &TopicName, channel: &ChannelName, count: u64, cause: impl Display) {
        if count == 0 {
            return;
        }
        let total = self.messages.fetch_add(count, Relaxed).saturating_add(count);
        if self.log.due().is_some() {
            tracing::warn!(total, "{topic}/{channel} has missed {count} messages: {cause}");
        }
    }

    /// How many since the start.
    pub fn messages(&self) -> u64 {
        self.messages.load(Relaxed)
    }
}
