//! Which topics have changed on this node, for the mesh.

use std::collections::{BTreeMap, BTreeSet};

use bruit_wire::{ChannelName, TopicName, amqp};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// Topics that have changed, each with those of its channels that were created or deleted.
pub type ChangedNames = BTreeMap<TopicName, BTreeSet<ChannelName>>;

/// Topics that were created or deleted, or whose channels changed, since the mesh last asked. A name is listed
/// once however often its topic changes, so repeated changes do not grow the list.
#[derive(Debug, Default)]
pub struct Changes {
    noted: Mutex<Changed>,
    woken: Notify,
}

#[derive(Debug, Default)]
struct Changed {
    /// Counts changes over the node's life.
    latest: u64,
    topics: ChangedNames,
}

impl Changes {
    /// Wait for a change. Return the changed topics, and the number of the latest change among them.
    pub async fn next(&self) -> (u64, ChangedNames) {
        loop {
            match self.take() {
                (_, topics) if topics.is_empty() => self.woken.notified().await,
                changed => return changed,
            }
        }
    }

    fn take(&self) -> (u64, ChangedNames) {
        let mut noted = self.noted.lock();
        (noted.latest, std::mem::take(&mut noted.topics))
    }

    /// The number of the latest change.
    pub fn latest(&self) -> u64 {
        self.noted.lock().latest
    }

    /// Note that a topic or one of its channels was created or deleted. The mesh hears nothing of private topics.
    pub(super) fn note(&self, topic: &TopicName, channel: Option<&ChannelName>) {
        if amqp::is_exclusive(topic.as_str()) {
            return;
        }
        let mut noted = self.noted.lock();
        noted.latest += 1;
        noted.topics.entry(topic.clone()).or_default().extend(channel.cloned());
        self.woken.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_topic_is_listed_once_and_every_change_counts() {
        let (changes, topic) = (Changes::default(), TopicName::new("t").unwrap());
        changes.note(&topic, None);
        changes.note(&topic, None);
        assert_eq!(changes.next().await, (2, [(topic.clone(), BTreeSet::new())].into()));
        changes.note(&topic, None);
        assert_eq!((changes.latest(), changes.next().await.0), (3, 3));
    }
}
