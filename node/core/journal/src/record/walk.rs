//! Walks over the records of a segment, and finds the next whole one after damage. Pure.

use bruit_env::ALIGNMENT;

use super::{
    Decoded, HEADER, KIND_CONTROL, KIND_FINISHED, KIND_MESSAGES, KIND_REDELIVERED, KIND_REQUEUED,
    KIND_WITH_HEADERS, PAD, REDELIVERY_LEN, Record, decode, decode_as, u32_at, u64_at,
};

/// A stamp in which up to so many bits differ is a damaged one. That of another segment differs in about 32.
const FLIPPED_MAX: u32 = 8;

/// What a [`Walk`] finds at one place of a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Found<'a> {
    /// A whole record.
    Record { offset: usize, len: usize, record: Record<'a> },
    /// Bytes that are not a record, although whole records follow them.
    Damage { offset: usize, len: usize },
    /// Like `Damage`, but nothing shows that the bytes were ever synced. A power cut leaves such gaps between
    /// records of finished and requeued messages, which are written first and synced later.
    Unsynced { offset: usize, len: usize },
}

/// An iterator over the records of a segment. Damage followed by a whole record is reported and skipped. Damage
/// that no whole record follows is the torn end, where the walk stops.
pub struct Walk<'a> {
    bytes: &'a [u8],
    stamp: u64,
    offset: usize,
    is_checked: bool,
}

impl<'a> Walk<'a> {
    /// Start at `offset` of a segment's `bytes`.
    pub const fn new(bytes: &'a [u8], stamp: u64, offset: usize) -> Self {
        Self { bytes, stamp, offset, is_checked: false }
    }

    /// Walk over records whose checksums were compared before.
    pub const fn checked(bytes: &'a [u8], stamp: u64) -> Self {
        Self { bytes, stamp, offset: 0, is_checked: true }
    }

    /// The end of the last whole record so far.
    pub const fn offset(&self) -> usize {
        self.offset
    }

    fn at(&self, offset: usize) -> Option<Decoded<'a>> {
        let bytes = self.bytes.get(offset..)?;
        if self.is_checked { decode_as(bytes, self.stamp, true) } else { decode(bytes, self.stamp) }
    }

    /// The first offset at or after `from` where a whole record starts.
    fn resync(&self, from: usize) -> Option<usize> {
        let mut offset = from.next_multiple_of(PAD);
        while offset + HEADER <= self.bytes.len() {
            // Compare the stamp first: it rules out all but real records at little cost.
            if u64_at(self.bytes, offset + 8) == Some(self.stamp) && self.at(offset).is_some() {
                return Some(offset);
            }
            offset += PAD;
        }
        None
    }

    /// Whether the bytes at `gap` held, or are followed by, a record whose commit synced everything before it.
    fn was_synced(&self, gap: usize, next: usize) -> bool {
        let damaged = self.bytes.get(gap..next).filter(|bytes| u64_at(bytes, 8) == Some(self.stamp));
        if damaged.is_some_and(|header| !matches!(header.get(16), Some(&(KIND_FINISHED | KIND_REQUEUED)))) {
            return true;
        }
        let mut offset = Some(next);
        while let Some(at) = offset {
            offset = match self.at(at) {
                Some(Decoded { record: Record::Finished { .. } | Record::Requeued { .. }, len }) => {
                    Some(at + len)
                }
                Some(_) => return true,
                None => self.resync(at + PAD),
            };
        }
        false
    }
}

impl<'a> Iterator for Walk<'a> {
    type Item = Found<'a>;

    fn next(&mut self) -> Option<Found<'a>> {
        let offset = self.offset;
        if let Some(Decoded { record, len }) = self.at(offset) {
            self.offset = offset + len;
            return Some(Found::Record { offset, len, record });
        }
        let next = self.resync(offset + PAD)?;
        let len = next - offset;
        let synced = self.was_synced(offset, next);
        self.offset = next;
        Some(if synced { Found::Damage { offset, len } } else { Found::Unsynced { offset, len } })
    }
}

/// The stamp of a segment whose front block is lost, taken from the first record. `None` if no record carries it.
pub fn stamp_of_first(segment: &[u8]) -> Option<u64> {
    let stamp = u64_at(segment, ALIGNMENT + 8).filter(|&stamp| stamp != 0)?;
    Walk::new(segment, stamp, ALIGNMENT).next().map(|_| stamp)
}

/// What is left of a record whose checksum is wrong. Any of it may be the damaged part.
pub(crate) struct Remains {
    kind: u8,
    has_channel: bool,
    /// Bytes in all, with padding.
    len: usize,
    has_length_of_redeliveries: bool,
}

impl Remains {
    /// Read the header at `offset` of a segment. `None` if no record of this segment has begun there.
    pub(crate) fn at(segment: &[u8], stamp: u64, offset: usize) -> Option<Self> {
        let header = segment.get(offset..)?.first_chunk::<HEADER>()?;
        let found = u64_at(header, 8)?;
        if found == 0 || (found ^ stamp).count_ones() > FLIPPED_MAX {
            return None;
        }
        let length = u32_at(header, 0)? as usize;
        let names = usize::from(header[18]) + usize::from(header[19]);
        let count = u32_at(header, 20)? as usize;
        Some(Self {
            kind: header[16],
            has_channel: header[19] > 0,
            len: (HEADER + length).next_multiple_of(PAD),
            has_length_of_redeliveries: length == names + count * REDELIVERY_LEN,
        })
    }

    /// Whether it has held messages, and accounts for all `len` damaged bytes.
    pub(crate) const fn is_only_messages(&self, len: usize) -> bool {
        matches!(self.kind, KIND_MESSAGES | KIND_WITH_HEADERS) && !self.has_channel && self.len == len
    }

    /// Whether it may have made messages unfinished.
    pub(crate) const fn may_redeliver(&self) -> bool {
        matches!(self.kind, KIND_REDELIVERED | KIND_CONTROL) || self.has_length_of_redeliveries
    }
}
