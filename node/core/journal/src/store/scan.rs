//! Reads stretches of a segment once, front to back, however many topics have records in them.

use std::{
    collections::{BTreeMap, VecDeque},
    io,
    ops::Range,
    sync::atomic::Ordering::Relaxed,
    time::Duration,
};

use bytes::Bytes;

use super::{ReadBack, Store};
use crate::{
    index::Run,
    record::{Found, Record, Span, Walk, frames_offset},
};

/// Bytes to read at once.
const STEP: u32 = 1024 * 1024;
/// Reading across a gap of so many bytes costs about as much as another read.
pub const NEAR: u32 = 32 * 1024;
/// How long a read in the background waits for a commit.
const COMMIT_WAIT: Duration = Duration::from_millis(2);

/// Where some runs lie in one segment. Its size does not grow with their number.
#[derive(Debug, Default)]
pub struct Stretches {
    /// By their offsets in units of [`NEAR`].
    bytes: BTreeMap<u32, Range<u32>>,
    /// The longest run that may be a single record.
    record_max: u32,
}

/// A reader of [`Stretches`].
pub struct Scan<'a> {
    store: &'a Store,
    segment: u64,
    left: VecDeque<Range<u32>>,
    step: u32,
    has_found_damage: bool,
}

/// A record of messages, as a scan finds it.
pub struct Placed<'a> {
    pub topic: &'a str,
    pub(super) span: Span,
    /// Where the record lies in its segment, and where its frames begin.
    pub(super) bytes: Range<u32>,
    pub(super) frames_at: u32,
    due: u64,
    frames: &'a [u8],
    buffer: &'a Bytes,
}

impl Stretches {
    pub fn add(&mut self, run: &Run) {
        // Scheduled messages are a run each, and come in the order of their offsets.
        let known = match self.bytes.last_entry().filter(|last| *last.key() == run.offset / NEAR) {
            Some(last) => last.into_mut(),
            None => self.bytes.entry(run.offset / NEAR).or_insert(run.offset..run.offset),
        };
        *known = known.start.min(run.offset)..known.end.max(run.end_offset());
        if run.own == run.len {
            self.record_max = self.record_max.max(run.len);
        }
    }
}

impl<'a> FromIterator<&'a Run> for Stretches {
    fn from_iter<T: IntoIterator<Item = &'a Run>>(runs: T) -> Self {
        let mut stretches = Self::default();
        runs.into_iter().for_each(|run| stretches.add(run));
        stretches
    }
}

impl Placed<'_> {
    /// All its messages, as a slice of what was read.
    pub(super) fn messages(&self) -> ReadBack {
        ReadBack { span: self.span, due: self.due, frames: self.buffer.slice_ref(self.frames) }
    }

    /// Those of its messages that some of its topic's `runs` stand for. They are of this segment, in the order of their numbers.
    pub fn within(&self, runs: &[Run]) -> impl Iterator<Item = ReadBack> {
        let later = &runs[runs.partition_point(|run| run.span.end() <= self.span.first)..];
        let overlapping = later.iter().take_while(|run| run.span.first < self.span.end());
        let here = overlapping.filter(|run| (run.offset..run.end_offset()).contains(&self.bytes.start));
        self.messages().parts(here.map(|run| (run.span.first, run.span.end())))
    }
}

impl Store {
    pub fn scan(&self, segment: u64, stretches: Stretches) -> Scan<'_> {
        let mut left = VecDeque::<Range<u32>>::new();
        for next in stretches.bytes.into_values() {
            match left.back_mut() {
                Some(last) if next.start <= last.end.saturating_add(NEAR) => {
                    last.end = last.end.max(next.end)
                }
                _ => left.push_back(next),
            }
        }
        Scan { store: self, segment, left, step: STEP.max(stretches.record_max), has_found_damage: false }
    }
}

impl Scan<'_> {
    /// Read once, and call `visit` with each record of messages. Damaged ones are counted and skipped. Return how many bytes were
    /// read, or `None` if none were left.
    ///
    /// # Errors
    /// As [`Store::read`].
    pub async fn step(&mut self, mut visit: impl FnMut(Placed<'_>)) -> io::Result<Option<u32>> {
        let Some(Range { start, end }) = self.left.pop_front() else { return Ok(None) };
        let len = self.step.min(end - start);
        let (buffer, stamp) = self.store.read_at(self.segment, start, len as usize).await?;

        let place = |offset: usize| start.saturating_add(offset as u32);
        let mut walk = Walk::new(&buffer, stamp, 0);
        for found in walk.by_ref() {
            match found {
                Found::Record { offset, len, record: Record::Messages { topic, span, due, frames } } => {
                    let frames_at = place(offset + frames_offset(&buffer[offset..]).unwrap_or_default());
                    let bytes = place(offset)..place(offset + len);
                    visit(Placed { topic, span, bytes, frames_at, due, frames, buffer: &buffer });
                }
                Found::Record { .. } => {}
                Found::Damage { offset, len } | Found::Unsynced { offset, len } => {
                    self.note_damage(place(offset), len)
                }
            }
        }

        let reached = place(walk.offset()).min(end);
        let is_last = start + len == end || buffer.len() < len as usize;
        if !is_last {
            // A record that was cut off is read again. If that is most of what was read, records are long here.
            if reached - start <= len / 2 {
                self.step = self.step.saturating_mul(2);
            }
            self.left.push_front(reached..end);
        } else if reached < end {
            self.note_damage(reached, (end - reached) as usize);
        }
        Ok(Some(len))
    }

    /// The same for work that no client has asked for: a commit has the disk first.
    ///
    /// # Errors
    /// As [`Store::read`].
    pub async fn step_in_background(&mut self, visit: impl FnMut(Placed<'_>)) -> io::Result<Option<u32>> {
        if self.store.is_committing.load(Relaxed) && !self.left.is_empty() {
            tokio::time::sleep(COMMIT_WAIT).await;
        }
        self.step(visit).await
    }

    pub const fn has_found_damage(&self) -> bool {
        self.has_found_damage
    }

    fn note_damage(&mut self, offset: u32, len: usize) {
        self.has_found_damage = true;
        self.store.note_unreadable(self.segment, offset.into(), len);
    }
}
