//! A channel's state for a checkpoint. Pure.

use bruit_journal::{
    checkpoint::{ChannelState, HeldRange},
    ranges::{RangeMap, RangeSet},
};

use super::{PAST_EVERYTHING, Queue, in_order, schedule::length_of};
use crate::{queued_at::QueuedAt, tail::Tail};

/// A copy of the channel's state for a checkpoint. Clients wait for the channel's lock, so the rest of the work is
/// done after it is released.
#[derive(Debug)]
pub struct Snapshot {
    next: u64,
    paused: bool,
    message_count: u64,
    /// Unsorted.
    held: Vec<HeldRange>,
    /// When some of them were queued for redelivery in the channel.
    since: RangeMap<u64>,
    /// Ranges between cursor and mark without a message.
    gaps: RangeSet,
    /// Numbers whose messages this node lacks and others may have. A cursor passes over them, but that does not finish them.
    pub unknown: RangeSet,
    /// The topic's deferred messages between cursor and mark.
    deferred: RangeSet,
}

impl Snapshot {
    /// The state of the channel `name`.
    pub fn state(self, name: &str) -> ChannelState {
        let Self { next, paused, message_count, mut held, since, gaps, mut unknown, deferred } = self;
        let mut finished: Vec<(u64, u64)> = gaps.difference(&unknown).iter().collect();
        if !unknown.is_empty() {
            unknown.remove(next, u64::MAX);
            held.iter().for_each(|range| unknown.remove(range.first, range.first + range.count));
            held.extend(unknown.iter().map(|(first, end)| HeldRange {
                first,
                count: end - first,
                ..HeldRange::default()
            }));
        }

        let begun = |range: HeldRange| {
            let parts = since.each_part(range.first, range.first + range.count);
            parts.map(move |(first, end, since)| {
                let part = HeldRange { first, count: end - first, ..range };
                match since.filter(|_| range.due == 0) {
                    Some(due) if range.attempts > 0 => {
                        let due = QueuedAt::unlike_a_lease(due, next != PAST_EVERYTHING);
                        HeldRange { due, length: length_of(0), ..part }
                    }
                    Some(due) => HeldRange { due, ..part },
                    None => part,
                }
            })
        };
        if !since.is_empty() {
            // In place, since there may be millions. Few have a second part.
            for index in 0..held.len() {
                let mut parts = begun(held[index]);
                held[index] = parts.next().unwrap_or(held[index]);
                held.extend(parts);
            }
        }
        let held = in_order(held);
        debug_assert!(
            held.is_sorted_by(|one, next| one.first + one.count <= next.first),
            "a message of channel {name} is in two places: {held:?}"
        );

        // Deferred messages above the cursor that are no longer held were finished or emptied. They must not come
        // back, although the segments still have them.
        for (first, end) in deferred.iter() {
            let mut at = first;
            let from = held.partition_point(|range| range.first + range.count <= first);
            for range in held[from..].iter().take_while(|range| range.first < end) {
                if at < range.first {
                    finished.push((at, range.first));
                }
                at = range.first + range.count;
            }
            if at < end {
                finished.push((at, end));
            }
        }
        ChannelState { name: name.to_owned(), next, paused, held, finished, message_count }
    }
}

impl Queue {
    /// Copy the channel's state for a checkpoint.
    pub fn snapshot(&self, tail: &Tail) -> Snapshot {
        let (next, mark) = (self.cursor.next, tail.mark());
        debug_assert!(next <= mark || !self.follows(), "the cursor {next} is beyond the mark {mark}");
        self.redeliveries.check();
        Snapshot {
            next,
            paused: self.paused,
            message_count: self.message_count(mark),
            held: self.held(),
            since: self.since().clone(),
            gaps: tail.gaps(next..mark),
            unknown: if self.follows() { tail.lost.clone() } else { RangeSet::default() },
            deferred: tail.deferred_in(next..mark).map(|run| (run.span.first, run.span.end())).collect(),
        }
    }
}
