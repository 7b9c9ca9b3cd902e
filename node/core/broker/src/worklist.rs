//! Tells a task which channels to look at.

use std::collections::BTreeSet;

use bruit_wire::{ChannelName, TopicKey};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// Channels that a task has to look at.
#[derive(Debug, Default)]
pub(super) struct Worklist {
    channels: Mutex<BTreeSet<(TopicKey, ChannelName)>>,
    woken: Notify,
}

impl Worklist {
    pub(super) fn note(&self, topic: &TopicKey, channel: &ChannelName) {
        self.channels.lock().insert((topic.clone(), channel.clone()));
        self.woken.notify_one();
    }

    /// Wait for such channels.
    pub(super) async fn next(&self) -> BTreeSet<(TopicKey, ChannelName)> {
        loop {
            let channels = std::mem::take(&mut *self.channels.lock());
            if !channels.is_empty() {
                return channels;
            }
            self.woken.notified().await;
        }
    }
}
