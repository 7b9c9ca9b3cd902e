//! What the consumers of a plan or a Rust test work on.

use bruit_wire::nsq::MessageView;

use crate::{
    ledger::{Id, fingerprint},
    plan::{Consumer, Plan},
};

/// After how long a message that a consumer has failed at comes again.
pub(crate) const REQUEUE_MS: u64 = 100;

/// The delay that a consumer names when it gives a message back, in ms. One with `poison` leaves that to the policy `backoff`.
pub(crate) fn requeue_ms(plan: &Plan, consumer: &Consumer) -> u64 {
    if consumer.poison > 0 && plan.policy(&consumer.queue, "backoff").is_some() { 0 } else { REQUEUE_MS }
}

/// A message as a consumer receives it.
#[derive(Debug, Clone)]
pub struct Message {
    pub(crate) id: Id,
    attempts: u16,
    body: Vec<u8>,
}

impl Message {
    pub(crate) fn of(&MessageView { id, attempts, body, .. }: &MessageView<'_>) -> Self {
        Self { id: *id, attempts, body: body.to_vec() }
    }

    /// Whether the consumer fails at it. That follows from the message, so leaving out a fault changes nothing about it.
    pub(crate) fn fails(&self, consumer: &Consumer) -> bool {
        self.fails_after(0, consumer)
    }

    /// The same after so many failures at this attempt. A failed push need not use one, and is a delivery like any other.
    pub(crate) fn fails_after(&self, failures: u8, consumer: &Consumer) -> bool {
        let attempts = self.attempts.wrapping_add(u16::from(failures) << 8);
        self.is_poison(consumer)
            || (consumer.fails > 0
                && fingerprint(&[&self.body[..], &attempts.to_le_bytes()].concat()) % 100 < consumer.fails)
    }

    fn is_poison(&self, consumer: &Consumer) -> bool {
        consumer.poison > 0 && fingerprint(&self.body) % 100 < consumer.poison
    }

    /// Its id, which stays the same when it is delivered again. A publish that was retried may arrive under two ids.
    pub fn id(&self) -> &str {
        str::from_utf8(&self.id).unwrap_or_default()
    }

    /// How often it has been delivered, from 1.
    pub const fn attempts(&self) -> u16 {
        self.attempts
    }

    /// Its body.
    pub fn body(&self) -> &[u8] {
        &self.body
    }

    /// Its body, up to the first byte that is not UTF-8.
    pub fn text(&self) -> &str {
        self.body.utf8_chunks().next().map_or("", |chunk| chunk.valid())
    }
}
