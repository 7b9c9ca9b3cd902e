//! What a channel was not done with at one moment, and where each of these messages was. Pure.

use std::{collections::BTreeMap, ops::Range};

use bruit_journal::{
    checkpoint::HeldRange,
    ranges::{RangeMap, RangeSet},
};

/// Where a message is in a channel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Whereabouts {
    /// It waits to be delivered.
    Waiting,
    /// It is held back until this time, in milliseconds since 1970.
    Deferred(u64),
    /// The consumer at this address has it.
    InFlight(String),
    /// The channel is done with it.
    Done,
}

/// A kind of [`Whereabouts`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MessageState {
    /// See [`Whereabouts::Waiting`].
    Waiting,
    /// See [`Whereabouts::Deferred`].
    Deferred,
    /// See [`Whereabouts::InFlight`].
    InFlight,
    /// See [`Whereabouts::Done`].
    Done,
}

/// What a channel is not done with.
#[derive(Debug, Default)]
pub(crate) struct Unfinished {
    /// Messages that wait for their first delivery, as ranges in order.
    pub(crate) waiting: Vec<Range<u64>>,
    /// Messages in flight, requeued, deferred or awaiting redelivery, in order.
    pub(crate) held: Vec<HeldRange>,
    /// The address of each consumer that has messages, by number of the message.
    pub(crate) in_flight: BTreeMap<u64, String>,
    /// When messages were queued for redelivery in the channel: see `QueuedAt`.
    pub(crate) since: RangeMap<u64>,
}

impl Unfinished {
    /// Where a message is, and how often it was delivered.
    pub(crate) fn find(&self, sequence: u64) -> (Whereabouts, u16) {
        let at = self.held.partition_point(|range| range.first + range.count <= sequence);
        if let Some(range) = self.held.get(at).filter(|range| range.first <= sequence) {
            let whereabouts = match (self.in_flight.get(&sequence), range.due) {
                (Some(address), _) => Whereabouts::InFlight(address.clone()),
                (None, 0) => Whereabouts::Waiting,
                (None, due) => Whereabouts::Deferred(due),
            };
            return (whereabouts, range.attempts);
        }
        let at = self.waiting.partition_point(|range| range.end <= sequence);
        let waits = self.waiting.get(at).is_some_and(|range| range.start <= sequence);
        (if waits { Whereabouts::Waiting } else { Whereabouts::Done }, 0)
    }

    /// The messages below `end` that are in `state`, or all that the channel is not done with.
    pub(crate) fn ranges(&self, state: Option<MessageState>, end: u64) -> RangeSet {
        let mut ranges = RangeSet::default();
        if state == Some(MessageState::Done) {
            ranges.insert(0, end);
            for (first, end) in self.ranges(None, end).iter() {
                ranges.remove(first, end);
            }
            return ranges;
        }
        let is = |one| state.is_none_or(|state| state == one);
        if is(MessageState::Waiting) {
            ranges.extend(self.waiting.iter().cloned());
        }
        let held = self
            .held
            .iter()
            .filter(|range| is(if range.due > 0 { MessageState::Deferred } else { MessageState::Waiting }));
        held.for_each(|range| ranges.insert(range.first, range.first + range.count));
        for &sequence in self.in_flight.keys() {
            if is(MessageState::InFlight) {
                ranges.insert(sequence, sequence + 1);
            } else {
                ranges.remove(sequence, sequence + 1);
            }
        }
        ranges
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_message_is_found_where_it_is() {
        let held = |first, count, due, attempts| HeldRange { first, count, due, attempts, length: 0 };
        let holding = Unfinished {
            waiting: vec![10..12, 13..15],
            held: vec![held(2, 2, 0, 1), held(5, 1, 99, 3)],
            in_flight: BTreeMap::from([(3, "a:1".to_owned())]),
            ..Unfinished::default()
        };
        assert_eq!(holding.find(2), (Whereabouts::Waiting, 1));
        assert_eq!(holding.find(3), (Whereabouts::InFlight("a:1".to_owned()), 1));
        assert_eq!(holding.find(5), (Whereabouts::Deferred(99), 3));
        assert_eq!(holding.find(12), (Whereabouts::Done, 0));
        assert_eq!(holding.find(14), (Whereabouts::Waiting, 0));
        let ranges = |state| holding.ranges(state, 16).iter().collect::<Vec<_>>();
        assert_eq!(ranges(None), [(2, 4), (5, 6), (10, 12), (13, 15)]);
        assert_eq!(ranges(Some(MessageState::Waiting)), [(2, 3), (10, 12), (13, 15)]);
        assert_eq!(ranges(Some(MessageState::InFlight)), [(3, 4)]);
        assert_eq!(ranges(Some(MessageState::Deferred)), [(5, 6)]);
        assert_eq!(ranges(Some(MessageState::Done)), [(0, 2), (4, 5), (6, 10), (12, 13), (15, 16)]);
    }
}
