//! Chooses the bit that `damage` flips. Pure.

use bruit_env::ALIGNMENT;
use bruit_journal::{
    record::{Found, Record, Walk},
    segment::{FIRST_RECORD, FileKind, Front, SegmentHeader, kind_of},
};
use bruit_plans::fault::{Aim, Part};
use bruit_wire::nsq::{MessageView, message_frames};
use rand::{RngExt, rngs::StdRng};

use crate::{attempts::fingerprint, drive::Image};

/// Three times in four, one of the last so many records is hit: their messages are the likeliest to be unfinished.
const RECENT: usize = 16;
/// The end of a record may be padding, which means nothing.
const PADDING_MAX: usize = 7;
/// Bytes of a front block that have a meaning.
const FRONT_USED: usize = 36;

/// A bit in a record.
pub(crate) struct Flip<'a> {
    pub(crate) record: Stored<'a>,
    /// From the beginning of the file.
    pub(crate) offset: usize,
    pub(crate) bit: u8,
}

/// A record, or another part of a journal, and where it lies.
#[derive(Clone, Copy)]
pub(crate) struct Stored<'a> {
    pub(crate) file: &'a str,
    pub(crate) messages: u32,
    offset: usize,
    len: usize,
}

/// Return `None` if there is no record to damage.
pub(crate) fn choose<'a>(image: &'a Image, aim: Aim, rng: &mut StdRng) -> Option<Flip<'a>> {
    let records = Vec::from_iter(image.iter().flat_map(|(file, bytes)| {
        let front = |len| vec![Stored { file, messages: 0, offset: 0, len: len + PADDING_MAX }];
        match (kind_of(file), aim.part) {
            (FileKind::Checkpoint(_), Part::Checkpoint) => front(bytes.len()),
            (FileKind::Segment(_), Part::Front) => front(FRONT_USED),
            (FileKind::Segment(_), _) => records(file, bytes, aim),
            _ => Vec::new(),
        }
    }));
    if records.is_empty() {
        return None;
    }
    let oldest = if rng.random_ratio(3, 4) { records.len().saturating_sub(RECENT) } else { 0 };
    let record = records[rng.random_range(oldest..records.len())];
    let offset = record.offset + rng.random_range(0..record.len - PADDING_MAX);
    Some(Flip { record, offset, bit: rng.random_range(0..8) })
}

/// The fingerprints of the bodies in the record that is hit, or in all that share its block if that becomes unreadable.
pub(crate) fn bodies_hit(image: &Image, flip: &Flip<'_>, aim: Aim) -> Vec<u64> {
    let segment = &image[flip.record.file];
    let Front::Segment(header) = SegmentHeader::parse(segment) else { return Vec::new() };
    let size = if aim.is_unreadable { ALIGNMENT } else { 1 };
    let start = flip.offset / size * size;
    let hit = Walk::new(segment, header.stamp, FIRST_RECORD as usize).filter_map(|found| {
        let Found::Record { offset, len, record: Record::Messages { frames, .. } } = found else {
            return None;
        };
        (offset < start + size && start < offset + len).then_some(frames)
    });
    hit.flat_map(message_frames).filter_map(MessageView::parse_frame).map(|it| fingerprint(it.body)).collect()
}

/// The records of a segment that are aimed at. A node that goes on may write the last block again, from memory, which would
/// undo the damage. So those in it are left out then.
fn records<'a>(file: &'a str, segment: &[u8], aim: Aim) -> Vec<Stored<'a>> {
    let Front::Segment(header) = SegmentHeader::parse(segment) else { return Vec::new() };
    let mut walk = Walk::new(segment, header.stamp, FIRST_RECORD as usize);
    let mut records = Vec::from_iter(walk.by_ref().filter_map(|found| {
        let Found::Record { offset, len, record } = found else { return None };
        let (part, messages) = match record {
            Record::Messages { span, .. } => (Part::Messages, span.count),
            Record::Finished { .. } => (Part::Finished, 0),
            Record::Requeued { .. } => (Part::Requeued, 0),
            Record::Redelivered { .. } => (Part::Redelivered, 0),
            Record::Control { .. } => (Part::Control, 0),
            Record::Index { .. } => (Part::Index, 0),
            Record::Unknown { .. } => return None,
        };
        (part == aim.part).then_some(Stored { file, messages, offset, len })
    }));
    let last_block = walk.offset() / ALIGNMENT * ALIGNMENT;
    records.retain(|record| aim.crashes || record.offset + record.len <= last_block);
    records
}
