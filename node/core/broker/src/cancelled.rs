//! The scheduled messages that users have cancelled, for as long as they are stored.
//!
//! A cancellation finishes a message in the channels that are there. A channel or route that comes later and goes back would
//! find it on disk, where nothing tells it from a job that has run. The cluster saves these numbers, and tells the replicas.

use bruit_journal::ranges::RangeSet;
use bruit_wire::TopicKey;

use crate::{registry::Broker, shared::Cancelled, topic::Topic};

/// Most ranges of one log. Those of the oldest messages go first.
const RANGES_MAX: usize = 16_384;

impl Cancelled {
    /// Forget what has left a copy. A message that it has never had may still come: it may be behind, or a stand-in.
    fn follow_copy(&mut self, present: &RangeSet) {
        self.forget(&self.copied.difference(present));
        self.copied = self.numbers.intersection(present);
    }

    fn forget(&mut self, gone: &RangeSet) {
        self.numbers = self.numbers.difference(gone);
    }
}

impl Broker {
    /// Note that messages of a topic or a copy are cancelled.
    pub fn note_cancelled(&self, key: &TopicKey, numbers: &RangeSet) {
        let mut all = self.shared().cancelled.lock();
        let cancelled = &mut all.entry(key.clone()).or_default().numbers;
        cancelled.extend(numbers.iter());
        let excess = cancelled.entries().saturating_sub(RANGES_MAX);
        let first_kept = cancelled.iter().nth(excess).map_or(0, |(first, _)| first);
        cancelled.remove(0, first_kept);
    }

    /// Forget the cancelled messages that are no longer stored, and return the others.
    pub fn prune_cancelled(&self) -> Vec<(TopicKey, RangeSet)> {
        let all = &self.shared().cancelled;
        for (key, numbers) in self.noted_cancelled() {
            if let Some(present) = self.replicas().present_among(&key, &numbers) {
                all.lock().entry(key).and_modify(|it| it.follow_copy(&present));
            } else {
                let stored = self.topic(key.as_str()).map(|topic| topic.cancelled()).unwrap_or_default();
                // More may have been cancelled meanwhile.
                all.lock().entry(key).and_modify(|it| it.forget(&numbers.difference(&stored)));
            }
        }
        all.lock().retain(|_, it| !it.numbers.is_empty());
        self.noted_cancelled()
    }

    fn noted_cancelled(&self) -> Vec<(TopicKey, RangeSet)> {
        self.shared().cancelled.lock().iter().map(|(key, it)| (key.clone(), it.numbers.clone())).collect()
    }
}

impl Topic {
    /// The stored messages that were scheduled, and then cancelled.
    pub fn cancelled(&self) -> RangeSet {
        let noted =
            self.shared().cancelled.lock().get(self.key()).map(|it| it.numbers.clone()).unwrap_or_default();
        self.with_tail(|tail| noted.ranges().flat_map(|range| tail.due_from(1, range)).collect())
    }
}
