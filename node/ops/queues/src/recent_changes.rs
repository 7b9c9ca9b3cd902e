//! Recognises a client that sends the same change to one node after another, as nsqadmin does. The first node has already
//! applied it everywhere.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bruit_gossip::Name;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Such a client reaches the next node within this time.
const WALK: Duration = Duration::from_secs(2);

/// The last change that a peer requested here, for each queue.
#[derive(Debug, Clone, Default)]
pub(crate) struct RecentChanges(Arc<Mutex<BTreeMap<Name, (&'static str, Instant)>>>);

impl RecentChanges {
    pub(crate) fn note(&self, name: &Name, what: &'static str) {
        let now = Instant::now();
        let mut done = self.0.lock();
        done.retain(|_, (_, at)| now < *at + WALK);
        done.insert(name.clone(), (what, now));
    }

    /// Consume the record of this change, and return whether a peer had just requested it.
    pub(crate) fn take(&self, name: &Name, what: &'static str) -> bool {
        let mut done = self.0.lock();
        let last = done.get(name).copied();
        let is_same = last.is_some_and(|(last, at)| last == what && Instant::now() < at + WALK);
        if is_same {
            done.remove(name);
        }
        is_same
    }
}

#[cfg(test)]
mod tests {
    use bruit_wire::{ChannelName, TopicName};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_client_that_walks_over_the_nodes_is_noticed_once() {
        let name = |channel| Name::channel(TopicName::new("t").unwrap(), ChannelName::new(channel).unwrap());
        let done = RecentChanges::default();
        assert!(!done.take(&name("c"), "paused"));
        done.note(&name("c"), "paused");
        assert!(!done.take(&name("d"), "paused") && !done.take(&name("c"), "resumed"));
        assert!(done.take(&name("c"), "paused") && !done.take(&name("c"), "paused"));
        done.note(&name("c"), "paused");
        done.note(&name("c"), "resumed");
        assert!(!done.take(&name("c"), "paused"), "that would leave the others resumed");
        done.note(&name("c"), "paused");
        tokio::time::advance(WALK).await;
        assert!(!done.take(&name("c"), "paused"));
    }
}
