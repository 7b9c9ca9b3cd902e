//! Failed messages that stay leased during an outage, so that the channel hands out those behind them. Pure.
//!
//! A message that is given back may be the next one to come, as under `priority`. With enough of them, no probe would ever be a
//! message that has not failed.

use std::{mem::take, time::Duration};

use tokio::time::Instant;

use super::Delivery;

/// Most messages on the shelf. They take no memory for their bodies.
const SHELVED_MAX: usize = 1_024;
/// How long they stay after the last one has come. Another node's application may be well.
const STAY: Duration = Duration::from_secs(10);
/// How long they stay after a success. Those behind them get on meanwhile.
const HEAD_START: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Shelf {
    deliveries: Vec<Delivery>,
    /// When all go back. `None` while it is empty.
    until: Option<Instant>,
}

impl Shelf {
    /// Return whether there was room.
    pub(super) fn put(&mut self, delivery: Delivery, now: Instant) -> bool {
        let has_room = self.deliveries.len() < SHELVED_MAX;
        if has_room {
            self.deliveries.push(delivery);
            self.until = Some(now + STAY);
        }
        has_room
    }

    pub(super) fn succeeded(&mut self, now: Instant) {
        self.until = self.until.map(|until| until.min(now + HEAD_START));
    }

    pub(super) const fn until(&self) -> Option<Instant> {
        self.until
    }

    pub(super) fn deliveries(&self) -> impl Iterator<Item = Delivery> {
        self.deliveries.iter().copied()
    }

    pub(super) fn clear(&mut self) -> impl Iterator<Item = Delivery> + use<> {
        take(self).deliveries.into_iter()
    }
}
