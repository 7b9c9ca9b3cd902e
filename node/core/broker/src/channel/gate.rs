//! Lets the keys of an ordered channel go on that have no unfinished messages at earlier homes.

use std::sync::Arc;

use bruit_policy::{Clearance, Order};

use super::Channel;

impl Channel {
    /// Whether it is worth asking the other nodes for a clearance. Call this again and again while the gate is closed.
    pub fn poll_gate(&self) -> bool {
        let mut state = self.state.lock();
        state.queue.put_oldest_first();
        if state.queue.take_wakeup() {
            state.waiters.wake_all();
        }

        let queue = &state.queue;
        queue.is_gated() || (queue.clearance().is_none() && queue.unfinished(&self.tail.lock()) > 0)
    }

    /// The keys that may pass its gate so far.
    pub fn clearance(&self) -> Option<Arc<Clearance>> {
        self.state.lock().queue.clearance()
    }

    /// Let keys pass the gate, unless the channel's `order` or `replay` has changed since the nodes were asked.
    pub fn set_clearance(&self, order: &Order, replay: Option<u64>, clearance: Clearance) {
        let mut state = self.change();
        state.queue.set_clearance(order, replay, Arc::new(clearance));
        if state.queue.take_wakeup() {
            state.waiters.wake_all();
        }
    }
}
