//! The messages that lie in bad blocks. Pure.
//!
//! Like all damaged messages they leave the index, so that they stop no others and are fetched from another copy. But a block
//! may become readable again, and there may be no other copy. So their segment stays, and they count as at risk, until they
//! are back, nobody needs them, or an operator gives them up.

use std::collections::{BTreeMap, BTreeSet};

use bruit_journal::{Run, ranges::RangeSet};
use bruit_wire::{ChannelName, TopicKey};

#[derive(Debug, Default)]
pub(crate) struct Quarantine {
    pub(crate) entries: Vec<Quarantined>,
    /// The segments in which the start has met bad blocks. Only a later start could tell what is in those.
    pub(crate) unread_segments: BTreeSet<u64>,
    /// Whether an earlier process may have had entries. They are not stored, so only a scrub finds them again.
    pub(crate) has_open_damage: bool,
}

#[derive(Debug, Clone)]
pub(crate) struct Quarantined {
    pub(crate) key: TopicKey,
    pub(crate) run: Run,
    /// For one of the node's own topics. A copy knows by itself what is unfinished.
    pub(crate) owed: Option<Owed>,
}

/// Who was waiting for the messages. Cursors pass over them now, so the channels no longer know.
#[derive(Debug, Clone)]
pub(crate) struct Owed {
    /// Tells the topic from a later one of its name.
    pub(crate) topic: u64,
    /// Those that some channel has not finished, or that none has seen.
    pub(crate) unfinished: RangeSet,
    pub(crate) finished: BTreeMap<ChannelName, RangeSet>,
}

impl Quarantine {
    /// The segments that must not be dropped.
    pub(crate) fn segments(&self) -> BTreeSet<u64> {
        self.entries
            .iter()
            .map(|entry| entry.run.segment)
            .chain(self.unread_segments.iter().copied())
            .collect()
    }

    /// Note that every channel has `finished` these messages by now: consumers had them, or got them from memory.
    pub(crate) fn note_finished(&mut self, key: &TopicKey, finished: &RangeSet) {
        let entries = self.entries.iter_mut().filter(|entry| entry.key == *key);
        for owed in entries.filter_map(|entry| entry.owed.as_mut()) {
            let ended = owed.unfinished.intersection(finished);
            owed.unfinished = owed.unfinished.difference(&ended);
            owed.finished.values_mut().for_each(|numbers| numbers.extend(ended.iter()));
        }
    }
}
