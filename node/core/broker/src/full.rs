//! Channels that are so full that their topics take no publishes.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use bruit_journal::admission::Refused;
use bruit_wire::{ChannelName, TopicName};
use parking_lot::Mutex;
use tokio::time::Instant;

#[derive(Debug, Default)]
pub(super) struct Full {
    any: AtomicBool,
    /// Each with the time since when.
    channels: Mutex<BTreeMap<TopicName, BTreeMap<ChannelName, Instant>>>,
}

impl Full {
    /// Check that no channel of the topic is full. Costs one relaxed load while none is on the whole node.
    pub(super) fn check(&self, topic: &TopicName) -> Result<(), Refused> {
        if !self.any.load(Ordering::Relaxed) {
            return Ok(());
        }
        let channels = self.channels.lock();
        let first = channels.get(topic).and_then(|channels| channels.keys().next());
        first.map_or(Ok(()), |channel| Err(Refused::Full(format!("channel {channel} is full").into())))
    }

    pub(super) fn list(&self) -> Vec<(TopicName, ChannelName, Duration)> {
        let channels = self.channels.lock();
        let all = channels.iter().flat_map(|(topic, channels)| channels.iter().map(move |it| (topic, it)));
        all.map(|(topic, (channel, since))| (topic.clone(), channel.clone(), since.elapsed())).collect()
    }

    pub(super) fn set(&self, topic: &TopicName, channel: &ChannelName, is_full: bool) {
        let mut topics = self.channels.lock();
        if is_full {
            topics.entry(topic.clone()).or_default().insert(channel.clone(), Instant::now());
        } else if let Some(channels) = topics.get_mut(topic) {
            channels.remove(channel);
            topics.retain(|_, channels| !channels.is_empty());
        }
        self.any.store(!topics.is_empty(), Ordering::Relaxed);
    }
}
