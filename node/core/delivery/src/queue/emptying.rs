//! Drops a channel's messages without delivering them. Pure. The topic journals that, with one record for all of them.

use std::collections::BTreeMap;

use bruit_journal::ranges::RangeSet;

use super::{Queue, failed::Failed, in_memory::InMemory, requeued::Requeued};
use crate::tail::Tail;

impl Queue {
    /// Drop all messages below the mark. Return how many messages each client had in flight.
    pub fn empty(&mut self, tail: &Tail) -> BTreeMap<u64, u64> {
        let mut lost = BTreeMap::new();
        self.flight.window.iter().for_each(|(_, slot)| *lost.entry(slot.client).or_default() += 1);

        if self.follows() {
            self.cursor.next = tail.mark();
            self.cursor.passed = tail.shown();
        }
        self.flight.clear();
        self.requeued = Requeued::default();
        self.deferred.clear();
        self.parked.clear();
        self.release_keys(0, u64::MAX);
        self.suspects.remove(0, u64::MAX);
        self.redeliveries.clear();
        self.failed = Failed::default();

        // Redeliveries that are journalled after the emptying would bring their messages back.
        self.pending.forget_redeliveries(u64::MAX);
        self.kept = self.storage.in_memory.then(|| InMemory::new(tail));
        self.forget_records();
        lost
    }

    /// Drop all messages below `end`. Return how many messages each client had in flight.
    pub fn empty_below(&mut self, end: u64, tail: &Tail) -> BTreeMap<u64, u64> {
        if end >= tail.mark() {
            return self.empty(tail);
        }

        let mut lost = BTreeMap::new();
        for (_, slot) in self.flight.window.extract(0, end, |_| true) {
            *lost.entry(slot.client).or_default() += 1;
        }

        self.deferred.retain(|key| key.sequence >= end);
        self.parked = self.parked.split_off(&end);
        self.release_keys(0, end);
        self.suspects.remove(0, end);
        let dropped = RangeSet::from_iter([(0, end)]);
        self.requeued.take(&dropped);
        self.redeliveries.finish(&dropped);
        self.redeliveries.forget(dropped.iter());
        self.failed.take(&dropped);
        self.pending.forget_redeliveries(end);

        if self.cursor.next < end {
            self.cursor.passed += tail.count(self.cursor.next..end);
            self.cursor.next = end;
            self.forget_records();
        }
        self.free_idle_cache();
        lost
    }

    /// Drop the messages below `end` that wait for their first delivery.
    pub fn drop_in_line_below(&mut self, end: u64, tail: &Tail) {
        let end = end.min(tail.mark());
        if self.cursor.next < end {
            let dropped = tail.waiting(self.cursor.next..end);
            self.cursor.passed += dropped.iter().map(|range| range.end - range.start).sum::<u64>();
            self.cursor.next = end;
            self.forget_records();
        }
    }

    /// Drop the oldest messages that wait for their first delivery, beyond those that the channel keeps.
    pub fn keep_newest(&mut self, tail: &Tail) {
        let surplus = self.in_line(tail).saturating_sub(self.storage.depth_max);
        if surplus > 0 {
            self.cursor.next = tail.skip(self.cursor.next, surplus);
            self.cursor.passed += surplus;
            self.forget_records();
        }
    }
}
