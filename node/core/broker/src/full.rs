//! Channels that are so full that their topics take no publishes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::{AtomicBool, Ordering},
};

use bruit_journal::admission::Refused;
use bruit_wire::{ChannelName, TopicName};
use parking_lot::Mutex;

#[derive(Debug, Default)]
pub(super) struct Full {
    any: AtomicBool,
    channels: Mutex<BTreeMap<TopicName, BTreeSet<ChannelName>>>,
}

impl Full {
    /// Check that no channel of the topic is full. Costs one relaxed load while none is on the whole node.
    pub(super) fn check(&self, topic: &TopicName) -> Result<(), Refused> {
        if !self.any.load(Ordering::Relaxed) {
            return Ok(());
        }
        let channels = self.channels.lock();
        let first = channels.get(topic).and_then(|channels| channels.first());
        first.map_or(Ok(()), |channel| Err(Refused::Full(channel.as_str().into())))
    }

    pub(super) fn set(&self, topic: &TopicName, channel: &ChannelName, is_full: bool) {
        let mut topics = self.channels.lock();
        if is_full {
            topics.entry(topic.clone()).or_default().insert(channel.clone());
        } else if let Some(channels) = topics.get_mut(topic) {
            channels.remove(channel);
            topics.retain(|_, channels| !channels.is_empty());
        }
        self.any.store(!topics.is_empty(), Ordering::Relaxed);
    }
}
