//! Under the policy `priority`, only the owners with the highest one get credit. The node's own channel is one of the owners.
//!
//! An owner's priority is known a moment late. So it sends one batch more of lower ones when its urgent messages are gone, and
//! credit that is out when an urgent message comes elsewhere may still be used.

use std::sync::atomic::Ordering::Relaxed;

use super::{Feed, FeedState};

impl Feed {
    /// Say which is the highest priority in the node's own channel.
    pub(crate) fn set_own_priority(&self, priority: i64) {
        if self.own_priority.load(Relaxed) != priority {
            self.own_priority.store(priority, Relaxed);
            self.state.lock().own_priority = Some(priority);
        }
    }
}

impl FeedState {
    /// The highest priority that waits at any owner.
    fn highest_priority(&self) -> i64 {
        let waiting = self.links.values().filter(|link| link.waiting() > 0 && !link.is_closing);
        let own = self.own_priority.filter(|_| self.own_waits);
        waiting.map(|link| link.inbound.priority).chain(own).max().unwrap_or(i64::MIN)
    }

    pub(super) fn is_own_outranked(&self) -> bool {
        self.own_priority.is_some_and(|own| own < self.highest_priority())
    }

    /// Note whether the node's own channel has to wait, and return the highest priority.
    pub(super) fn rank_owners(&mut self) -> i64 {
        self.was_outranked = self.is_own_outranked();
        self.highest_priority()
    }
}
