//! Takes out of a channel what it had at some position, and nothing that has entered it since.
//!
//! A sequence number alone does not say that: a redrive, a replay or a death puts an old number into a channel. Each such
//! entry has a [`QueuedAt`](bruit_delivery::queued_at::QueuedAt), which serves as its identity here. It is only tested for equality.

use std::sync::{Arc, atomic::Ordering};

use bruit_delivery::queued_at::GRAIN;
use bruit_journal::{
    checkpoint::HeldRange,
    ranges::{RangeMap, RangeSet},
};

use super::{Channel, ChannelCore};

/// The messages that may have entered a channel in another way than by being published.
#[derive(Debug, Default, Clone)]
pub(crate) struct Reentries(RangeMap<u64>);

impl Reentries {
    /// Those among the messages that the journal has as held. It cannot tell a delayed retry from a redelivery.
    pub(crate) fn among<'a>(held: impl Iterator<Item = &'a HeldRange>) -> Self {
        let mut reentries = Self::default();
        for held in held.filter(|held| held.due > 0) {
            reentries.add(held.first, held.first.saturating_add(held.count), held.due);
        }
        reentries
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn add(&mut self, first: u64, end: u64, due: u64) {
        // A takeover changes the lowest bits.
        self.0.set(first, end, due / GRAIN);
    }

    /// The messages whose entry is not among the `earlier` ones.
    fn beyond(&self, earlier: &Self) -> RangeSet {
        let mut later = RangeSet::default();
        for ((first, end), entry) in self.0.iter().zip(self.0.values()) {
            let differing = earlier.0.parts(first, end).into_iter().filter(|part| part.2 != Some(entry));
            later.extend(differing.map(|(first, end, _)| (first, end)));
        }
        later
    }
}

impl ChannelCore {
    fn reentries(&self) -> Reentries {
        let mut reentries = self.recovered.clone();
        for map in [&self.resumed, self.queue.since()] {
            map.iter().zip(map.values()).for_each(|((first, end), due)| reentries.add(first, end, due));
        }
        reentries
    }
}

impl Channel {
    pub(crate) fn reentries(&self) -> Reentries {
        self.state.lock().reentries()
    }

    /// Those that the channel had when it was recovered from the journal.
    pub(crate) fn recovered_reentries(&self) -> Reentries {
        self.state.lock().recovered.clone()
    }

    pub(crate) fn recover_reentries(&self, reentries: Reentries) {
        self.state.lock().recovered = reentries;
    }

    /// Finish `numbers`, except those that have entered the channel in a way that is not among the `seen` ones. Return how many
    /// messages went, and the number below which all are finished by that.
    pub(crate) fn cut(self: &Arc<Self>, numbers: &RangeSet, seen: &Reentries) -> (u64, u64) {
        let mut state = self.change();
        let reentries = state.reentries();
        let taken = numbers.difference(&reentries.beyond(seen));
        if self.topic.is_replica() {
            // A replica that is behind still lists these entries, and must not bring them back.
            for ((first, end), entry) in reentries.0.iter().zip(reentries.0.values()) {
                taken
                    .within(first, end)
                    .for_each(|(first, end)| state.resumed.set(first, end, entry * GRAIN));
            }
        }
        let below = taken.missing(0, u64::MAX).next().map_or(u64::MAX, |(first, _)| first);
        let count = self.remove_locked(&mut state, &taken, None);
        self.count_gap(&mut state, count, "it was emptied");
        (count, below)
    }

    /// Whether it has been decided where in this log the channel begins.
    pub fn has_beginning(&self) -> bool {
        self.has_beginning.load(Ordering::Relaxed) || !self.follows || self.began() == 0
    }

    /// The number of its first message, unless it has been emptied since, or the journal does not say.
    pub fn beginning(&self) -> Option<u64> {
        Some(self.began()).filter(|first| *first > 0)
    }

    /// Take the journal's word for where it began. A recovered cursor may lie before that, in front of deferred messages.
    pub(crate) fn recover_beginning(&self, first: Option<u64>) {
        self.began.store(first.unwrap_or(0), Ordering::Relaxed);
        self.note_beginning();
    }

    /// Say that it has had only some of the messages before `first`.
    pub(crate) fn begin_behind(&self, first: u64) {
        self.began.fetch_max(first, Ordering::Relaxed);
    }

    pub(crate) fn note_beginning(&self) {
        self.has_beginning.store(true, Ordering::Relaxed);
    }

    /// Close the connections of its consumers, as a deletion does.
    pub fn close_consumers(&self) {
        self.state.lock().waiters.all().iter().for_each(|client| client.close());
    }
}
