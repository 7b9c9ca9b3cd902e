//! The messages that lie in bad blocks. Pure.
//!
//! Like all damaged messages they leave the index, so that they stop no others and are fetched from another copy. But a block
//! may become readable again, and there may be no other copy. So their segment stays, and they count as at risk, until they
//! are back, nobody needs them, or an operator gives them up.

use std::collections::{BTreeMap, BTreeSet};

use bruit_journal::{Run, ranges::RangeSet, replicas::Replicas};
use bruit_wire::{ChannelName, TopicKey};

#[derive(Debug, Default)]
pub(crate) struct Quarantine {
    pub(crate) entries: Vec<Quarantined>,
    pub(crate) unread: Unread,
    /// Whether an earlier process may have had entries. They are not stored, so only a scrub finds them again.
    pub(crate) has_open_damage: bool,
}

/// The bad blocks that the start has met. Only a later start could tell what is in those.
///
/// Other nodes can send what they have, but that never proves that there was no more: a block may hold a whole topic, or what
/// was accepted while the node was alone. So the segments stay until an operator gives them up. They count as at risk for as
/// long as the node knows of a log that no other node has made up for.
#[derive(Debug, Default)]
pub(crate) struct Unread {
    pub(crate) segments: BTreeSet<u64>,
    /// Whether all of the node's own topics are replicated, and the replicas have been heard.
    pub(crate) are_own_repaired: bool,
    /// The copies that the start has found, until another node that serves their owner has been heard.
    pub(crate) unrepaired_copies: Vec<TopicKey>,
}

impl Unread {
    pub(crate) fn new(segments: BTreeSet<u64>, replicas: &Replicas) -> Self {
        let unrepaired_copies =
            if segments.is_empty() { Vec::new() } else { replicas.keys_after("", usize::MAX) };
        Self { segments, are_own_repaired: false, unrepaired_copies }
    }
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
            .chain(self.unread.segments.iter().copied())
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
