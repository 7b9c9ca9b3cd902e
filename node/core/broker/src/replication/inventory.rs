//! Lists of messages: those that a replica has, or those that a node asks for. Pure.
//!
//! Between nodes they travel as index records whose offsets are zero.

use std::collections::BTreeMap;

use bruit_env::AlignedBuf;
use bruit_journal::{
    NewRecord,
    ranges::RangeSet,
    record::{IndexRun, Record},
};
use bruit_wire::TopicKey;

use crate::log::chunk::Chunk;

/// Entries of one record.
const ENTRIES_MAX: usize = 4096;

/// Sequence numbers by replica.
#[derive(Debug, Default)]
pub struct Inventory(pub BTreeMap<TopicKey, RangeSet>);

impl Inventory {
    /// Add what `chunk` lists.
    pub fn read(&mut self, chunk: &Chunk) {
        for record in chunk.walk() {
            if let Record::Index { topic, runs } = record
                && let Some(key) = TopicKey::parse_replica(topic)
            {
                self.0
                    .entry(key)
                    .or_default()
                    .extend(runs.iter().map(|run| (run.span.first, run.span.end())));
            }
        }
    }

    /// Encode the list. A replica without messages is named too.
    pub fn encode(&self) -> Chunk {
        let mut records = AlignedBuf::default();
        self.0.iter().for_each(|(key, numbers)| put(key, numbers, 1, &mut records));
        Chunk { stamp: 1, records: records.freeze() }
    }
}

pub(super) fn put(key: &TopicKey, numbers: &RangeSet, stamp: u64, out: &mut AlignedBuf) {
    let runs: Vec<IndexRun> =
        numbers.spans().map(|span| IndexRun { span, offset: 0, len: 0, due: 0 }).collect();
    for runs in runs.chunks(ENTRIES_MAX).chain(runs.is_empty().then_some(&[][..])) {
        NewRecord::Index { topic: key.as_str(), runs }.encode(stamp, out);
    }
}
