//! Forgets the expired keys of `dedupe` when memory for keys runs short. Otherwise a topic does that at its next publish.

use std::{sync::Arc, time::Duration};

use bruit_wire::TopicName;
use serde::{Deserialize, Serialize};

use crate::{log::key_room::HeldKeys, parts::DedupeKeys, registry::Broker};

const INTERVAL: Duration = Duration::from_secs(1);

/// The keys of a node that has nearly as many as it can remember.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyUsage {
    /// Those of all topics.
    pub keys: usize,
    /// From this number on, publishes are refused.
    pub limit: usize,
    /// The topic with most of them.
    pub largest: Option<TopicName>,
}

pub(crate) async fn run(broker: Arc<Broker>) {
    loop {
        broker.shared().env.tick(INTERVAL).await;
        if broker.shared().key_room.is_nearly_full() {
            for topic in broker.topics() {
                while topic.forget_expired_keys() {
                    tokio::task::yield_now().await;
                }
            }
        }
    }
}

impl DedupeKeys<'_> {
    /// Begin to count keys that are remembered outside the broker.
    pub fn hold(&self) -> HeldKeys {
        self.broker.shared().key_room.hold()
    }

    /// The keys of `dedupe`, if they take most of their memory.
    pub fn tight(&self) -> Option<KeyUsage> {
        let shared = self.broker.shared();
        shared.key_room.is_nearly_full().then(|| {
            let counts =
                self.broker.topics().map(|topic| (topic.keys(), topic)).filter(|(keys, _)| *keys > 0);
            let largest = counts.max_by_key(|(keys, _)| *keys).map(|(_, topic)| topic.name().clone());
            KeyUsage { keys: shared.key_room.keys(), limit: shared.limits.max_dedupe_keys, largest }
        })
    }
}
