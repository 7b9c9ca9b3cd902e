//! What a publisher has to know of a topic before it stages anything. It asks for every publish, so this takes no lock.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use bruit_policy::Policies;

use super::Topic;

#[derive(Debug, Default)]
pub(super) struct Entrance {
    has_home: AtomicBool,
    is_routed: AtomicBool,
    pub(super) unrouted: AtomicU64,
}

impl Entrance {
    pub(super) fn new(policies: &Policies, topic: &str) -> Self {
        let entrance = Self::default();
        entrance.follow(policies, topic);
        entrance
    }

    pub(super) fn follow(&self, policies: &Policies, topic: &str) {
        self.has_home.store(policies.has_home(topic), Relaxed);
        self.is_routed.store(policies.is_routed(topic), Relaxed);
    }
}

impl Topic {
    /// Whether publishes have to go to the topic's home, which may be this node.
    pub fn has_home(&self) -> bool {
        self.entrance.has_home.load(Relaxed)
    }

    /// Whether publishes may have to be stored in other topics too, or only there.
    pub fn is_routed(&self) -> bool {
        self.entrance.is_routed.load(Relaxed)
    }

    /// Count messages that no topic has stored. Return whether their number has passed a power of ten.
    pub fn count_unrouted(&self, messages: u64) -> bool {
        let before = self.entrance.unrouted.fetch_add(messages, Relaxed);
        self.moves.fetch_add(1, Relaxed);
        before.checked_ilog10() != (before + messages).checked_ilog10()
    }
}
