//! The locked side of [leases](bruit_delivery::queue::leases), and a channel that hands its deliveries over to the next server.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use bruit_delivery::{
    client::Client,
    queue::{
        in_order,
        leases::{Delivery, Found, NOBODY, Outcome, Recorded},
    },
    queued_at::QueuedAt,
};
use bruit_journal::Held;
use bruit_wire::amqp::is_exclusive;

use super::{Channel, ChannelCore};

impl Channel {
    /// Take deliveries from a client that cannot answer for them much longer. Each comes with the ms that are left of it. They
    /// stay in flight, also through a restart or a failover.
    pub fn detach(self: &Arc<Self>, client: &Client, deliveries: &[(u64, u32)]) {
        let now = self.now();
        let mut state = self.change();
        for &(sequence, left) in deliveries {
            if state.queue.detach(now, sequence, client.id, left).is_ok() {
                client.remove_in_flight(1);
            }
        }
        self.follow_up(&mut state);
    }

    /// Give a detached delivery to a client that answers for it. Return whether there was one.
    pub fn adopt(&self, client: &Client, sequence: u64) -> bool {
        let mut state = self.change();
        let is_adopted = state.queue.adopt(sequence, client.id);
        client.add_in_flight(u64::from(is_adopted));
        is_adopted
    }

    /// Act on a worker's answers for deliveries that no client has, and return what became of each. If `takes_late`, an answer
    /// also counts after its lease has ended, as long as nobody else has the message.
    pub(crate) fn answer(
        self: &Arc<Self>,
        deliveries: &[Delivery],
        outcome: Outcome,
        takes_late: bool,
    ) -> Vec<Found> {
        let outcome = match outcome {
            Outcome::Reject { or_delay } if !self.has_dead_letters() => Outcome::Requeue { delay: or_delay },
            other => other,
        };
        let now = self.now();
        let mut state = self.change();
        // The next server would not hear of the answer, or the last one has yet to say what it knows.
        if state.deleted || self.is_held_back() {
            return vec![Found::Unserved; deliveries.len()];
        }

        let found = state.queue.answer(now, deliveries, (outcome, takes_late), &self.tail.lock());
        if outcome == Outcome::Finish {
            let done = deliveries.iter().zip(&found).filter(|(_, found)| matches!(found, Found::Done));
            state.damaged.finish(done.map(|(it, _)| it.sequence..it.sequence.saturating_add(1)));
        }
        self.follow_up(&mut state);
        state.waiters.wake_next();
        found
    }

    /// Take over the leases and delays that a journal knows of. `at` converts a due time and its length to node time, unless it has passed.
    /// See [`Queue::learn`](bruit_delivery::queue::Queue::learn) for `is_returning`.
    pub(crate) fn learn(
        self: &Arc<Self>,
        held: impl Iterator<Item = Held>,
        at: impl Fn(u64, u32) -> Option<u64>,
        is_returning: bool,
    ) {
        let records = Vec::from_iter(held.map(|held| Recorded { held, at: at(held.due, held.length) }));
        if records.is_empty() {
            return;
        }
        let now = self.now();
        let mut state = self.change();
        if !state.deleted {
            state.queue.learn(now, &records, is_returning, &self.tail.lock());
            self.follow_up(&mut state);
            state.waiters.wake_next();
        }
    }

    /// Leave out the retries that wait here with the same attempts and due time. That is nearly all that a replica lists, and
    /// [learning](Self::learn) them would move and write each one again.
    pub(crate) fn without_known_delays(&self, theirs: &[Held]) -> Vec<Held> {
        if theirs.is_empty() {
            return Vec::new();
        }
        let mine = self.state.lock().queue.held();
        let mine = in_order(mine);
        let is_known = |held: &Held| {
            let range = mine.get(mine.partition_point(|it| it.first + it.count <= held.sequence));
            let is_delay = held.due > 0 && !QueuedAt::is_lease(held.due, self.follows);
            is_delay
                && range.is_some_and(|it| {
                    it.first <= held.sequence && (it.attempts, it.due) == (held.attempts, held.due)
                })
        };
        theirs.iter().copied().filter(|held| !is_known(held)).collect()
    }

    /// Whether another node, or this one's next process, is about to serve the channel. It delivers nothing, and links have to
    /// detach what they have.
    pub fn is_handing_over(&self) -> bool {
        self.is_halted.load(Relaxed) || self.shared.is_handing_over.load(Relaxed)
    }

    /// Whether it delivers nothing, because another server may know more or is about to take over.
    pub(super) fn is_held_back(&self) -> bool {
        // No other node has served an exclusive queue.
        let may_be_behind = self.shared.holds_back.load(Relaxed) && !is_exclusive(self.topic.name().as_str());
        may_be_behind || self.is_handing_over()
    }

    /// Begin to hand this channel over, or go on serving it.
    pub(crate) fn halt(&self, halts: bool) {
        self.is_halted.store(halts, Relaxed);
        self.wake_every_consumer();
    }

    /// Wake all consumers, also those that wait for nothing.
    pub(crate) fn wake_every_consumer(&self) {
        let mut state = self.state.lock();
        state.waiters.wake_all();
        state.waiters.all().iter().for_each(|client| client.signal.wake());
    }

    /// How many messages in flight are not detached.
    pub(crate) fn attached(&self) -> u64 {
        self.state.lock().queue.flight.window.iter().filter(|(_, slot)| slot.client != NOBODY).count() as u64
    }

    fn follow_up(self: &Arc<Self>, state: &mut ChannelCore) {
        self.dispatch_pending(state);
        self.schedule(state);
    }
}
