//! Which messages a consumer has left without an answer. Pure.
//!
//! Such a message may have killed its worker, or only have run beside one that did. Workers are told, so that they can keep these
//! apart. It is a hint: nothing is written, and what finds no room is forgotten.

use bruit_journal::ranges::RangeMap;

use super::{Queue, leases::Delivery};
use crate::window::Slot;

/// Most ranges of messages that are remembered. Those with the lowest numbers make room.
const RANGES_MAX: usize = 16_384;

/// For some messages, the attempt that follows an unanswered one.
///
/// So a delivery that is given back unseen keeps its mark, and any that counts outdates it, on whichever node it was made.
#[derive(Debug, Default)]
pub struct Suspects(RangeMap<u16>);

impl Suspects {
    pub fn insert(&mut self, Delivery { sequence, attempts }: Delivery) {
        self.0.set(sequence, sequence.saturating_add(1), attempts);
        self.trim();
    }

    pub fn contains(&self, Delivery { sequence, attempts }: Delivery) -> bool {
        self.0.at(sequence) == Some(attempts)
    }

    /// Forget messages that have left. A replay would count their attempts anew.
    pub fn remove(&mut self, first: u64, end: u64) {
        if !self.0.is_empty() {
            self.0.remove(first, end);
            // That may have split a range.
            self.trim();
        }
    }

    fn trim(&mut self) {
        while self.0.entries() > RANGES_MAX {
            let Some((first, end, _)) = self.0.overlapping(0, u64::MAX).next() else { return };
            self.0.remove(first, end);
        }
    }
}

impl Queue {
    /// Whether the attempt before this one has ended without an answer.
    pub fn follows_unanswered(&self, delivery: Delivery) -> bool {
        self.suspects.contains(delivery)
    }

    /// Note that a client stands for another node, until it is [released](Self::release).
    pub fn note_link(&mut self, client: u64) {
        self.links.insert(client);
    }

    /// Note that a client has gone or let its time pass. Another node reports that of its consumers, so its own silence says
    /// nothing about them.
    pub(super) fn note_silence(&mut self, sequence: u64, slot: &Slot) {
        if !self.links.contains(&slot.client) {
            self.note_unanswered(sequence, slot);
        }
    }

    pub(super) fn note_unanswered(&mut self, sequence: u64, slot: &Slot) {
        self.suspects.insert(Delivery { sequence, attempts: slot.attempts.saturating_add(1) });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_make_room_also_when_ranges_split() {
        let second = |sequence| Delivery { sequence, attempts: 2 };
        let (mut suspects, end) = (Suspects::default(), 3 * RANGES_MAX as u64);
        (0..end).for_each(|sequence| suspects.insert(second(sequence)));
        assert!(suspects.contains(second(1)));

        (0..end).step_by(2).for_each(|sequence| suspects.remove(sequence, sequence + 1));
        assert_eq!(suspects.0.entries(), RANGES_MAX);
        assert!(!suspects.contains(second(1)) && suspects.contains(second(end - 1)));
    }
}
