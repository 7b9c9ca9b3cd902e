//! Which topics have changed on this node, for the mesh.

use std::collections::BTreeSet;

use bruit_wire::TopicName;
use parking_lot::Mutex;
use tokio::sync::Notify;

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
    topics: BTreeSet<TopicName>,
}

impl Changes {
    /// Wait for a change. Return the changed topics, and the number of the latest change among them.
    pub async fn next(&self) -> (u64, BTreeSet<TopicName>) {
        loop {
            match self.take() {
                (_, topics) if topics.is_empty() => self.woken.notified().await,
                changed => return changed,
            }
        }
    }

    fn take(&self) -> (u64, BTreeSet<TopicName>) {
        let mut noted = self.noted.lock();
        (noted.latest, std::mem::take(&mut noted.topics))
    }

    /// The number of the latest change.
    pub fn latest(&self) -> u64 {
        self.noted.lock().latest
    }

    /// Note that `topic` was created or deleted, or that its channels changed.
    pub(super) fn note(&self, topic: &TopicName) {
        let mut noted = self.noted.lock();
        noted.latest += 1;
        if noted.topics.insert(topic.clone()) {
            self.woken.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_topic_is_listed_once_and_every_change_counts() {
        let (changes, topic) = (Changes::default(), TopicName::new("t").unwrap());
        changes.note(&topic);
        changes.note(&topic);
        assert_eq!(changes.next().await, (2, BTreeSet::from([topic.clone()])));
        changes.note(&topic);
        assert_eq!((changes.latest(), changes.next().await.0), (3, 3));
    }
}
