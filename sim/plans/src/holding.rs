//! Follows for an audit which messages a consumer holds on one NSQ connection. Pure.

use std::collections::VecDeque;

use crate::{
    evidence::Overrun,
    ledger::{Id, Ledger},
};

#[derive(Default)]
pub struct Holding {
    /// The highest RDY so far. Messages may be on their way when it is lowered.
    ready: u64,
    /// The oldest first.
    held: VecDeque<Delivery>,
}

struct Delivery {
    id: Id,
    at: u64,
    /// Its place among all deliveries of the run.
    place: u64,
}

impl Holding {
    pub fn allow(&mut self, ready: u64) {
        self.ready = self.ready.max(ready);
    }

    /// Follow the delivery that the ledger has just recorded.
    pub fn take(&mut self, ledger: &mut Ledger, queue: &str, id: &Id, timeout_ms: u64, now: u64) {
        let Some(evidence) = &mut ledger.evidence else { return };
        // A lease begins before its message arrives, so only its first half is certain.
        while self.held.front().is_some_and(|it| it.at + timeout_ms / 2 < now) {
            self.held.pop_front();
        }
        self.held.push_back(Delivery { id: *id, at: now, place: ledger.deliveries });

        *evidence.counted_against_ready.entry(queue.to_owned()).or_default() += 1;
        if self.held.len() as u64 > self.ready {
            evidence.overruns.push(Overrun {
                queue: queue.to_owned(),
                ready: self.ready,
                held: self.held[0].at..=now,
            });
        }
    }

    /// Follow a FIN, or a REQ with its delay.
    pub fn answer(&mut self, ledger: &mut Ledger, id: &Id, delay_ms: u64, now: u64) {
        let delivery = self.held.iter().position(|it| it.id == *id).and_then(|index| self.held.remove(index));
        if let Some((delivery, evidence)) = delivery.zip(ledger.evidence.as_mut()).filter(|_| delay_ms > 0) {
            evidence.requeues.insert(delivery.place, now..=now.saturating_add(delay_ms));
        }
    }
}
