//! The scheduled messages that users have cancelled, for as long as they are stored.
//!
//! A cancellation finishes a message in the channels that are there. A channel or route that comes later and goes back would
//! find it on disk, where nothing tells it from a job that has run. The cluster saves these numbers, and tells the replicas.

use bruit_journal::ranges::RangeSet;
use bruit_wire::TopicKey;

use crate::{registry::Broker, topic::Topic};

/// Most ranges of one log. Those of the oldest messages go first.
const RANGES_MAX: usize = 16_384;

#[doc(hidden)]
impl Broker {
    /// Note that messages of a topic or a copy are cancelled.
    pub fn note_cancelled(&self, key: &TopicKey, numbers: &RangeSet) {
        let mut all = self.shared().cancelled.lock();
        let cancelled = all.entry(key.clone()).or_default();
        cancelled.extend(numbers.iter());
        let excess = cancelled.entries().saturating_sub(RANGES_MAX);
        let first_kept = cancelled.iter().nth(excess).map_or(0, |(first, _)| first);
        cancelled.remove(0, first_kept);
    }

    /// Forget the cancelled messages that are no longer stored, and return the others.
    pub fn prune_cancelled(&self) -> Vec<(TopicKey, RangeSet)> {
        let noted = self.shared().cancelled.lock().clone();
        for (key, numbers) in noted {
            let own = self.topic(key.as_str()).map(|topic| topic.cancelled());
            let gone = numbers.difference(&own.or_else(|| self.replica_present(&key)).unwrap_or_default());
            // More may have been cancelled meanwhile.
            self.shared().cancelled.lock().entry(key).and_modify(|it| *it = it.difference(&gone));
        }
        let mut all = self.shared().cancelled.lock();
        all.retain(|_, numbers| !numbers.is_empty());
        Vec::from_iter(all.clone())
    }
}

#[doc(hidden)]
impl Topic {
    /// The stored messages that were scheduled, and then cancelled.
    pub fn cancelled(&self) -> RangeSet {
        let noted = self.shared().cancelled.lock().get(self.key()).cloned().unwrap_or_default();
        self.with_tail(|tail| noted.ranges().flat_map(|range| tail.due_from(1, range)).collect())
    }
}
