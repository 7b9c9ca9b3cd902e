//! Makes delayed messages due before their time. Pure.

use bruit_journal::ranges::RangeSet;

use super::Queue;
use crate::tail::Tail;

impl Queue {
    /// Those of `ranges` that wait for a time after `wall`: retries, and messages that were published for later. The parts of a paced
    /// replay are not among them.
    pub fn delayed(&self, ranges: &RangeSet, wall: u64, tail: &Tail) -> RangeSet {
        let deferred = self.deferred.within(ranges).filter(|(_, it)| it.due > 0);
        let mut delayed: RangeSet = deferred.map(|(key, _)| key.sequence..key.sequence + 1).collect();
        // A scheduled message keeps its time in a replay.
        for held in self.redeliveries.within(ranges).filter(|held| held.due > 0) {
            delayed.extend(tail.due_from(wall + 1, held.first..held.first + held.count));
        }
        delayed
    }

    /// Those of the [delayed](Self::delayed) messages that wait because a delivery has failed.
    pub fn retries_among(&self, delayed: &RangeSet) -> RangeSet {
        let retries = self.deferred.within(delayed).filter(|(_, it)| it.attempts > 0);
        retries.map(|(key, _)| key.sequence..key.sequence + 1).collect()
    }

    /// Have [delayed](Self::delayed) messages delivered now. `since` is a due time that has just passed.
    pub fn promote(&mut self, delayed: &RangeSet, since: u64, tail: &Tail) {
        let mut replayed = delayed.clone();
        for (key, message) in self.deferred.take(delayed) {
            replayed.remove(key.sequence, key.sequence + 1);
            // Without a time of its own, the journal and the replicas would go by the one that it was published for.
            if message.attempts == 0 {
                self.redeliveries.begin(key.sequence, key.sequence + 1, since);
            }
            self.line_up_behind(key.sequence, 1, message.attempts, tail);
            self.journal_waiting(key.sequence, message.attempts);
        }

        if !replayed.is_empty() {
            self.redeliveries.finish(&replayed);
            self.redeliver_at(&Vec::from_iter(replayed.iter().map(|(first, end)| (first, end, since, None))));
        }
    }
}
