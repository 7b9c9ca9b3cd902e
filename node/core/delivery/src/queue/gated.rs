//! The messages of an ordered channel that have their key's turn here, and wait for older ones at an earlier home. Pure.
//!
//! Each key has one of them at most. Its later messages wait [behind that one](super::key_order), as behind one in flight.

use std::{collections::BTreeMap, sync::Arc};

use bruit_policy::{Clearance, Gate, Order};
use bruit_wire::nsq::Headers;

use super::Queue;

#[derive(Debug, Default)]
pub(super) struct Gated {
    gate: Option<Gate>,
    /// `None` until the other nodes have been asked.
    clearance: Option<Arc<Clearance>>,
    /// By their numbers.
    held: BTreeMap<u64, Held>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Held {
    key_hash: u64,
    term: u64,
}

impl Gated {
    /// What to [`hold`](Self::hold), if a message may not pass.
    pub(super) fn check(&self, key_hash: u64, headers: Headers<'_>) -> Option<Held> {
        self.gate?;
        Some(Held { key_hash, term: Gate::term_of(headers) }).filter(|message| !self.passes(*message))
    }

    fn passes(&self, Held { key_hash, term }: Held) -> bool {
        self.gate.is_none_or(|gate| term <= gate.open)
            || self.clearance.as_ref().is_some_and(|clearance| term <= clearance.term_of(key_hash))
    }

    pub(super) fn hold(&mut self, sequence: u64, message: Held) {
        let before = self.held.insert(sequence, message);
        debug_assert!(before.is_none(), "a message that is held is not looked at");
    }

    /// Return whether the message was held.
    pub(super) fn remove(&mut self, sequence: u64) -> bool {
        self.held.remove(&sequence).is_some()
    }

    pub(super) fn len(&self) -> usize {
        self.held.len()
    }

    /// Remove the messages that may pass by now, and return them.
    pub(super) fn take_passing(&mut self) -> Vec<u64> {
        let passing = self.held.iter().filter(|(_, message)| self.passes(**message));
        let passing = Vec::from_iter(passing.map(|(sequence, _)| *sequence));
        for sequence in &passing {
            self.held.remove(sequence);
        }
        passing
    }
}

impl Queue {
    pub(super) fn follow_gate(&mut self, gate: Option<Gate>) {
        let Some(keys) = self.key_order_mut().filter(|keys| keys.gated.gate != gate) else { return };
        if keys.gated.gate.map(|it| it.replay) != gate.map(|it| it.replay) {
            keys.gated.clearance = None;
        }
        keys.gated.gate = gate;
        keys.go_on();
    }

    /// Whether messages wait for those of an earlier home.
    pub fn is_gated(&self) -> bool {
        self.key_order().is_some_and(|keys| keys.gated.len() > 0)
    }

    pub fn clearance(&self) -> Option<Arc<Clearance>> {
        self.key_order()?.gated.clearance.clone()
    }

    /// Let keys pass the gate, unless the channel's `order` or `replay` has changed since the nodes were asked.
    pub fn set_clearance(&mut self, order: &Order, replay: Option<u64>, clearance: Arc<Clearance>) {
        let Some(keys) = self.key_order_mut() else { return };
        if *keys.order == *order && keys.gated.gate.is_some_and(|gate| gate.replay == replay) {
            keys.gated.clearance = Some(clearance);
            keys.go_on();
        }
    }

    /// Have the oldest redeliveries looked at. They may be in line behind messages that wait for them.
    pub fn put_oldest_first(&mut self) {
        if self.is_gated() && self.is_stuck() && self.redeliveries.waiting() > 0 {
            self.redeliveries.sort();
            self.key_order_mut().into_iter().for_each(|keys| keys.wake());
        }
    }

    /// Whether the next redelivery may be waiting for messages that the cursor has yet to reach, as after a restore.
    pub(super) fn is_cursor_awaited(&self) -> bool {
        self.is_gated() && self.redeliveries.front().is_some_and(|front| front.next > self.cursor.next)
    }
}
