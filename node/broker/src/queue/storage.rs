//! What a channel keeps, depending on its own name and its topic's. `ephemeral.rs` has the full rule.

use bruit_wire::{ChannelName, TopicName};

use crate::{config::Limits, dead_letters::is_dead_letter_channel};

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Storage {
    /// Whether the journal records the channel, and which messages it has finished or requeued.
    pub(crate) journalled: bool,
    /// Whether the channel gets what is published, and not only redeliveries.
    pub(crate) follows: bool,
    /// Whether the topic's messages are in memory only.
    pub(crate) in_memory: bool,
    /// How many messages may wait for their first delivery.
    pub(crate) depth_max: u64,
    /// A REQ with a delay is refused once this many messages are deferred.
    pub(crate) deferred_max: usize,
}

impl Storage {
    pub(crate) fn of(topic: &TopicName, channel: &ChannelName, limits: &Limits) -> Self {
        let ephemeral = topic.is_ephemeral() || channel.is_ephemeral();
        Self {
            journalled: !ephemeral,
            follows: !is_dead_letter_channel(channel),
            in_memory: topic.is_ephemeral(),
            depth_max: if ephemeral { limits.mem_queue_size as u64 } else { u64::MAX },
            deferred_max: limits.max_deferred,
        }
    }
}
