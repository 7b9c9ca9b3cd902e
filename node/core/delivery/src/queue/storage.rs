//! What a channel keeps, depending on its own name and its topic's. The broker's `ephemeral.rs` has the full rule.

use bruit_wire::{ChannelName, TopicName};

use crate::dead_letters::is_dead_letter_channel;

#[derive(Debug, Clone, Copy, Default)]
pub struct Storage {
    /// Whether the journal records the channel, and which messages it has finished or requeued.
    pub journalled: bool,
    /// Whether the channel gets what is published, and not only redeliveries.
    pub follows: bool,
    /// Whether the topic's messages are in memory only.
    pub in_memory: bool,
    /// How many messages may wait for their first delivery.
    pub depth_max: u64,
    /// A REQ with a delay is refused once this many messages are deferred.
    pub deferred_max: usize,
}

impl Storage {
    pub fn of(topic: &TopicName, channel: &ChannelName, ephemeral_max: usize, deferred_max: usize) -> Self {
        let ephemeral = topic.is_ephemeral() || channel.is_ephemeral();
        Self {
            journalled: !ephemeral,
            follows: !is_dead_letter_channel(channel),
            in_memory: topic.is_ephemeral(),
            depth_max: if ephemeral { ephemeral_max as u64 } else { u64::MAX },
            deferred_max,
        }
    }
}
