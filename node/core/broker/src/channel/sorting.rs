//! Keeps a channel with the policy `priority` or `fair` sorted while its consumers are busy, and tells other nodes what it has.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use bruit_delivery::queue::delivery::Stop;

use super::{Channel, ChannelCore};

impl Channel {
    /// The highest priority that waits here, as a number that rises with it. It is the lowest of all if none does.
    pub fn priority(&self) -> i64 {
        self.priority.load(Relaxed)
    }

    /// Sort for one turn. The timer calls this, so that an urgent message finds no unread backlog in front of it.
    pub(super) fn sort(self: &Arc<Self>, state: &mut ChannelCore, now: u64) {
        let sorted = state.queue.sort(now, &self.tail.lock());
        if let Err(Stop::Cold(run, reader)) = sorted {
            self.load(state, run, reader);
        }
        self.show_priority(state);
    }

    /// Have the links tell their nodes if the highest priority has changed. They may be busy with other owners' messages.
    pub(super) fn show_priority(&self, state: &ChannelCore) {
        let priority = state.queue.priority();
        if self.priority() != priority {
            self.priority.store(priority, Relaxed);
            state.report_priority();
            let links = state.waiters.all().iter().filter(|client| client.is_relay() && priority > i64::MIN);
            links.for_each(|client| client.signal.wake());
        }
    }
}
