//! Chooses the bit that `damage` flips. Pure.

use bruit_env::ALIGNMENT;
use bruit_journal::{
    record::{Found, Record, Walk},
    segment::{FIRST_RECORD, FileKind, Front, SegmentHeader, kind_of},
};
use rand::{RngExt, rngs::StdRng};

use crate::drive::Image;

/// Three times in four, one of the last so many records is hit: their messages are the likeliest to be unfinished.
const RECENT: usize = 16;
/// The end of a record may be padding, which means nothing.
const PADDING_MAX: usize = 7;

/// A bit in a record of messages.
pub(crate) struct Flip<'a> {
    pub(crate) record: Stored<'a>,
    /// From the beginning of the file.
    pub(crate) offset: usize,
    pub(crate) bit: u8,
}

/// A record of messages, and where it lies.
#[derive(Clone, Copy)]
pub(crate) struct Stored<'a> {
    pub(crate) file: &'a str,
    pub(crate) messages: u32,
    offset: usize,
    len: usize,
}

/// Return `None` if there is no record to damage.
pub(crate) fn choose<'a>(image: &'a Image, rng: &mut StdRng) -> Option<Flip<'a>> {
    let segments = image.iter().filter(|(name, _)| matches!(kind_of(name), FileKind::Segment(_)));
    let records = Vec::from_iter(segments.flat_map(|(name, bytes)| records(name, bytes)));
    if records.is_empty() {
        return None;
    }
    let oldest = if rng.random_ratio(3, 4) { records.len().saturating_sub(RECENT) } else { 0 };
    let record = records[rng.random_range(oldest..records.len())];
    let offset = record.offset + rng.random_range(0..record.len - PADDING_MAX);
    Some(Flip { record, offset, bit: rng.random_range(0..8) })
}

/// The records of messages in a segment, without those in its last block. The node may write that block again, from
/// memory, which would undo the damage.
fn records<'a>(file: &'a str, segment: &[u8]) -> Vec<Stored<'a>> {
    let Front::Segment(header) = SegmentHeader::parse(segment) else { return Vec::new() };
    let mut walk = Walk::new(segment, header.stamp, FIRST_RECORD as usize);
    let mut records = Vec::from_iter(walk.by_ref().filter_map(|found| match found {
        Found::Record { offset, len, record: Record::Messages { span, .. } } => {
            Some(Stored { file, messages: span.count, offset, len })
        }
        _ => None,
    }));
    let last_block = walk.offset() / ALIGNMENT * ALIGNMENT;
    records.retain(|record| record.offset + record.len <= last_block);
    records
}
