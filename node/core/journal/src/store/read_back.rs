//! Messages that were read from a segment. Pure.

use bruit_wire::nsq;
use bytes::{Buf, Bytes};

use crate::record::Span;

/// Messages of one topic with consecutive numbers, read back from a segment.
#[derive(Debug, Clone)]
pub struct ReadBack {
    /// The sequence numbers.
    pub span: Span,
    /// Due time, milliseconds since the epoch; 0 if not deferred.
    pub due: u64,
    /// The wire frames.
    pub frames: Bytes,
}

impl ReadBack {
    /// Those of these messages that have the numbers `first..end`. `None` if there are none, or the frames are malformed.
    pub fn part(&self, first: u64, end: u64) -> Option<Self> {
        let (first, end) = (first.max(self.span.first), end.min(self.span.end()));
        let span =
            Span { first, count: u32::try_from(end.checked_sub(first)?).ok().filter(|count| *count > 0)? };
        if span == self.span {
            return Some(self.clone());
        }
        let start = nsq::messages_len(&self.frames, first - self.span.first)?;
        let len = nsq::messages_len(&self.frames[start..], span.count.into())?;
        Some(Self { span, due: self.due, frames: self.frames.slice(start..start + len) })
    }

    /// The [parts](Self::part) for ascending `ranges`, in one walk over the frames.
    pub fn parts(mut self, ranges: impl Iterator<Item = (u64, u64)>) -> impl Iterator<Item = Self> {
        ranges.filter_map(move |(first, end)| {
            let skipped = first.clamp(self.span.first, self.span.end()) - self.span.first;
            self.frames.advance(nsq::messages_len(&self.frames, skipped)?);
            self.span = Span { first: self.span.first + skipped, count: self.span.count - skipped as u32 };
            self.part(first, end)
        })
    }

    /// The same messages in pieces of about `bytes` each.
    pub fn pieces(&self, bytes: usize) -> impl Iterator<Item = Self> + use<> {
        let mut rest = self.clone();
        std::iter::from_fn(move || {
            let mut span = Span { count: 0, ..rest.span };
            let mut len = 0;
            for frame in nsq::message_frames(&rest.frames).take(rest.span.count as usize) {
                if len > 0 && len + frame.len() > bytes {
                    break;
                }
                span.count += 1;
                len += frame.len();
            }
            rest.span = Span { first: span.end(), count: rest.span.count - span.count };
            (len > 0).then(|| Self { span, due: rest.due, frames: rest.frames.split_to(len) })
        })
    }
}

/// The messages of `records` from `first` on, up to about so many `bytes`.
pub fn excerpt(records: &[ReadBack], first: u64, bytes: u32) -> Vec<ReadBack> {
    let mut room = bytes as usize;
    let mut taken = Vec::new();
    for rest in records.iter().filter_map(|record| record.part(first, u64::MAX)) {
        let piece = rest.pieces(room).next().unwrap_or_else(|| rest.clone());
        room = if piece.span == rest.span { room.saturating_sub(piece.frames.len()) } else { 0 };
        taken.push(piece);
        if room == 0 {
            break;
        }
    }
    taken
}

/// Copies of one topic's messages, with neighbours joined into one record. Slices would keep all in memory that was read with them.
#[derive(Debug)]
pub struct Joined {
    /// Bytes beyond which no record grows.
    record_max: usize,
    /// The numbers, due time and frames of each.
    records: Vec<(Span, u64, Vec<u8>)>,
}

impl Joined {
    pub const fn new(record_max: usize) -> Self {
        Self { record_max, records: Vec::new() }
    }

    pub fn add(&mut self, next: &ReadBack) {
        match self.records.last_mut() {
            Some((span, due, frames))
                if span.end() == next.span.first
                    && *due == next.due
                    && frames.len() + next.frames.len() <= self.record_max
                    && nsq::has_headers(frames) == nsq::has_headers(&next.frames) =>
            {
                span.count += next.span.count;
                frames.extend_from_slice(&next.frames);
            }
            _ => self.records.push((next.span, next.due, next.frames.to_vec())),
        }
    }

    /// Take all records so far.
    pub fn take(&mut self) -> Vec<ReadBack> {
        let records = std::mem::take(&mut self.records).into_iter();
        records
            .map(|(span, due, frames)| ReadBack { span, due, frames: frames.into_boxed_slice().into() })
            .collect()
    }
}
