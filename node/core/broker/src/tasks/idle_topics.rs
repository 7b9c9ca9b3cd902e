//! Deletes ephemeral topics that have no channel and get no messages.
//!
//! A reply that comes after its caller has gone creates the caller's topic again, and nobody will ever subscribe to that.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tokio::time::sleep;

use crate::registry::Broker;

/// Time between two looks, and for how many of them a topic has to stay as it is. A frozen node takes none.
const INTERVAL: Duration = Duration::from_secs(5);
const LOOKS: u32 = 12;

pub(crate) async fn run(broker: Arc<Broker>) {
    // How often each was seen, by its number and that of its next message.
    let mut seen = BTreeMap::new();
    loop {
        sleep(INTERVAL).await;
        let before = std::mem::take(&mut seen);
        for topic in broker.ephemeral.walk() {
            if !topic.channels().is_empty() || topic.is_held_back() {
                continue;
            }
            let end = topic.end();
            let looks = before.get(&(topic.number(), end)).copied().unwrap_or(0);
            if looks < LOOKS {
                seen.insert((topic.number(), end), looks + 1);
            } else if broker.delete_topic_at(&topic, end, false) {
                tracing::debug!("topic {} is deleted: it has no channel, and is idle", topic.name());
            }
        }
    }
}
