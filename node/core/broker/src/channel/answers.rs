//! The locked side of what a client says of its messages in flight.

use std::sync::{Arc, atomic::Ordering};

use bruit_delivery::{
    client::Client,
    queue::{RequeueError, leases::Delivery},
    window::{NotYours, Slot},
};
use bruit_wire::relay::GiveBack;

use super::Channel;

impl Channel {
    /// Finish several messages under one lock. `refused` gets those that the client does not hold.
    pub fn finish(self: &Arc<Self>, client: &Client, sequences: &[u64], refused: impl FnMut(u64, NotYours)) {
        let mut state = self.change();
        let ranges = state.queue.finish(sequences, client.id, refused);
        let finished = ranges.iter().map(|range| range.end - range.start).sum();
        state.damaged.finish(ranges.iter().cloned());
        if let Some(latencies) = &mut state.latencies {
            let (now, wall) = (self.shared.clock.now(), self.shared.clock.timestamp());
            ranges.into_iter().flatten().for_each(|sequence| latencies.finished(now, wall, sequence));
        }
        self.dispatch_pending(&mut state);
        // Update the count under the lock, as emptying the channel does.
        client.remove_in_flight(finished);
        client.finish_count.fetch_add(finished, Ordering::Relaxed);
    }

    /// Whether a policy may hold a message back, or refuse one, until others are finished.
    pub fn waits_for_finishes(&self) -> bool {
        let state = self.state.lock();
        state.allowance.is_some() || state.queue.is_selective() || state.queue.bounds.max_depth.is_some()
    }

    /// Put a message back, for delivery after `delay` ms. Without a delay, the channel's backoff applies.
    ///
    /// # Errors
    /// The client does not hold the message, or too many messages are deferred.
    pub fn requeue(self: &Arc<Self>, client: &Client, sequence: u64, delay: u64) -> Result<(), RequeueError> {
        let now = self.now();
        let mut state = self.change();
        state.queue.requeue(now, sequence, client.id, delay, &self.tail.lock())?;
        // NSQ's clients back off by themselves.
        if (client.gives_receipts.load(Ordering::Relaxed) || client.is_relay())
            && state.waiters.all().len() > 1
        {
            state.queue.note_failure(sequence, client.id);
        }
        client.remove_in_flight(1);
        client.requeue_count.fetch_add(1, Ordering::Relaxed);
        self.dispatch_pending(&mut state);
        self.schedule(&mut state);
        state.waiters.wake_next();
        Ok(())
    }

    /// The delivery of a message, if the client holds it.
    pub fn delivery(&self, client: &Client, sequence: u64) -> Option<Slot> {
        self.state.lock().queue.flight.window.owned(sequence, client.id).ok().copied()
    }

    /// Whether the attempt before this one has ended without an answer.
    pub fn follows_unanswered(&self, delivery: Delivery) -> bool {
        self.state.lock().queue.follows_unanswered(delivery)
    }

    /// The messages that the client holds.
    pub fn deliveries(&self, client: &Client) -> Vec<(u64, Slot)> {
        let state = self.state.lock();
        let held = state.queue.flight.window.iter().filter(|(_, slot)| slot.client == client.id);
        held.map(|(sequence, slot)| (sequence, *slot)).collect()
    }

    /// Take back a message that a client returns unanswered, or rejects.
    ///
    /// # Errors
    /// The client does not hold the message.
    pub fn give_back(
        self: &Arc<Self>,
        client: &Client,
        sequence: u64,
        how: GiveBack,
    ) -> Result<(), NotYours> {
        let how = if how == GiveBack::Rejected && !self.has_dead_letters() { GiveBack::Lost } else { how };
        let now = self.now();
        let mut state = self.change();
        state.queue.return_unanswered(now, sequence, client.id, how, &self.tail.lock())?;
        client.remove_in_flight(1);
        self.dispatch_pending(&mut state);
        self.schedule(&mut state);
        state.waiters.wake_next();
        Ok(())
    }

    /// Give the client `timeout` ms from now for a message, and at most `max` ms in all.
    ///
    /// # Errors
    /// The client does not hold the message.
    pub fn touch(
        self: &Arc<Self>,
        client: &Client,
        sequence: u64,
        timeout: u32,
        max: u32,
    ) -> Result<(), NotYours> {
        let now = self.shared.clock.now();
        let mut state = self.state.lock();
        state.queue.touch(now, sequence, client.id, timeout, max)?;
        self.schedule(&mut state);
        Ok(())
    }
}
