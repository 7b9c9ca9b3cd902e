//! Decides which committed records stay in memory. The topics hold them; the journal has them too.

use std::{collections::VecDeque, sync::Arc};

use super::commits::CommitSource;

/// Bytes that a record in memory takes beside its frames. Each scheduled message may be one.
const OVERHEAD: usize = 128;
/// For how long a record stays, ms. Consumers that keep up have had it by then, and a quiet node would fill the whole cache.
const AGE_MAX: u64 = 60_000;

struct Entry {
    topic: Arc<dyn CommitSource>,
    bytes: usize,
    /// In ms of node time.
    committed: u64,
}

/// The records in memory of all topics, oldest first.
#[derive(Default)]
pub(crate) struct Recent {
    entries: VecDeque<Entry>,
    bytes: usize,
}

impl Recent {
    /// Count a record whose frames take `len` bytes.
    pub(crate) fn add(&mut self, topic: &Arc<dyn CommitSource>, len: usize, now: u64) {
        self.bytes += len + OVERHEAD;
        self.entries.push_back(Entry { topic: Arc::clone(topic), bytes: len + OVERHEAD, committed: now });
    }

    /// Have the topics drop what is too old, or beyond the `budget` in bytes.
    pub(crate) fn trim(&mut self, budget: usize, now: u64) {
        while self
            .entries
            .front()
            .is_some_and(|oldest| self.bytes > budget || now > oldest.committed + AGE_MAX)
        {
            let Some(Entry { topic, bytes, .. }) = self.entries.pop_front() else { break };
            topic.evict_oldest();
            self.bytes -= bytes;
        }
        if self.entries.len() < self.entries.capacity() / 16 {
            self.entries.shrink_to_fit();
        }
    }
}
