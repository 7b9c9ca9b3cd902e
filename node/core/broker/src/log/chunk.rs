//! Journal records in the form in which they travel between nodes. Pure.

use bruit_journal::record::{Found, Record, Walk, frames_offset};
use bytes::{Bytes, BytesMut};

/// A chunk takes no further record once it holds this many bytes.
const CHUNK_SOFT_MAX: usize = 64 * 1024;
/// Frames of at least this many bytes are shared instead of copied.
const SHARED_MIN: usize = 4096;

/// Records with one stamp, as they are in the journal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chunk {
    /// The stamp that the records carry.
    pub stamp: u64,
    /// The records.
    pub records: Bytes,
}

impl Chunk {
    /// The undamaged records.
    pub fn walk(&self) -> impl Iterator<Item = Record<'_>> {
        Walk::new(&self.records, self.stamp, 0).filter_map(|found| match found {
            Found::Record { record, .. } => Some(record),
            _ => None,
        })
    }

    /// The `wanted` records, or `None` if there are none. For chunks that this node has written.
    pub fn filtered(&self, wanted: impl Fn(&Record<'_>) -> bool) -> Option<Self> {
        let mut records = BytesMut::new();
        for found in Walk::checked(&self.records, self.stamp) {
            if let Found::Record { offset, len, record } = found
                && wanted(&record)
            {
                records.extend_from_slice(&self.records[offset..offset + len]);
            }
        }
        (!records.is_empty()).then(|| Self { stamp: self.stamp, records: records.freeze() })
    }
}

/// A [`Chunk`] in pieces. Its messages share their memory with the topic's cache.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Scattered {
    /// The stamp that the records carry.
    pub stamp: u64,
    /// The records, cut at any place.
    pub pieces: Vec<Bytes>,
}

impl Scattered {
    /// Size of the records, bytes.
    pub fn bytes(&self) -> usize {
        self.pieces.iter().map(Bytes::len).sum()
    }

    /// Copy the pieces into one.
    pub fn joined(&self) -> Chunk {
        Chunk { stamp: self.stamp, records: self.pieces.concat().into() }
    }
}

impl From<Chunk> for Scattered {
    fn from(Chunk { stamp, records }: Chunk) -> Self {
        Self { stamp, pieces: vec![records] }
    }
}

/// Gathers the records of a commit.
#[derive(Debug, Default)]
pub(crate) struct RecordBuffer {
    full: Vec<Scattered>,
    current: Scattered,
    /// What follows the pieces of `current`.
    copied: BytesMut,
}

impl RecordBuffer {
    /// Add an encoded record. If it holds messages, pass the `frames` that it was made of.
    pub(crate) fn add(&mut self, stamp: u64, record: &[u8], frames: Option<&Bytes>) {
        if stamp != self.current.stamp || self.current.bytes() + self.copied.len() >= CHUNK_SOFT_MAX {
            self.end_chunk();
            self.current.stamp = stamp;
        }
        let Some(frames) = frames.filter(|frames| frames.len() >= SHARED_MIN) else {
            return self.copied.extend_from_slice(record);
        };
        let (head, rest) = record.split_at(frames_offset(record).expect("the record is whole"));
        self.copied.extend_from_slice(head);
        self.current.pieces.extend([self.copied.split().freeze(), frames.clone()]);
        self.copied.extend_from_slice(&rest[frames.len()..]);
    }

    fn end_chunk(&mut self) {
        if !self.copied.is_empty() {
            self.current.pieces.push(self.copied.split().freeze());
        }
        if !self.current.pieces.is_empty() {
            self.full.push(std::mem::take(&mut self.current));
        }
    }

    pub(crate) fn chunks(mut self) -> Vec<Scattered> {
        self.end_chunk();
        self.full
    }
}

#[cfg(test)]
mod tests {
    use bruit_env::AlignedBuf;
    use bruit_journal::NewRecord;
    use bruit_journal::Span;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn chunks_hold_the_same_records_and_share_large_frames(
            records in prop::collection::vec((1..3_u64, "[a-z]{1,64}", 0..4 * SHARED_MIN), 0..30),
        ) {
            let (mut buffer, mut journal, mut shared) = (RecordBuffer::default(), AlignedBuf::default(), Vec::new());
            for (stamp, topic, len) in &records {
                let (start, frames) = (journal.len(), Bytes::from(vec![7; *len]));
                let span = Span { first: 1, count: 1 };
                NewRecord::Messages { topic, span, due: 0, frames: &frames }.encode(*stamp, &mut journal);
                buffer.add(*stamp, &journal.as_slice()[start..], Some(&frames));
                shared.extend((*len >= SHARED_MIN).then_some(frames));
            }
            let scattered = buffer.chunks();
            let chunks: Vec<Chunk> = scattered.iter().map(Scattered::joined).collect();
            prop_assert_eq!(chunks.iter().flat_map(Chunk::walk).count(), records.len());
            prop_assert!(chunks.into_iter().map(|chunk| chunk.records).collect::<Vec<_>>().concat() == journal.as_slice());
            prop_assert!(!shared.iter().any(Bytes::is_unique));
        }
    }
}
