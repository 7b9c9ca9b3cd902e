//! Finds a message in a long record, without a walk over all that come before it. Pure.

use std::cell::OnceCell;

use bruit_journal::store::ReadBack;

/// A walk over so many messages is quicker than cutting their record.
pub(crate) const WALK_MAX: u64 = 32;
/// Bytes of a piece, unless one message has more.
const PIECE: usize = 2048;

/// Slices of one record, from the first lookup on that goes far into it.
#[derive(Debug, Default)]
pub(crate) struct Pieces(OnceCell<Box<[ReadBack]>>);

impl Pieces {
    /// A part of the record in which the message `sequence` comes early.
    pub(crate) fn narrow(&self, record: ReadBack, sequence: u64) -> ReadBack {
        if sequence - record.span.first <= WALK_MAX {
            return record;
        }
        let pieces = self.0.get_or_init(|| record.pieces(PIECE).collect());
        let piece = pieces.get(pieces.partition_point(|it| it.span.end() <= sequence));
        // The record may have been cut since.
        piece.and_then(|it| it.part(record.span.first, record.span.end())).unwrap_or(record)
    }
}
