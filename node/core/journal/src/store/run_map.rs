//! Finds a few messages within a run, without reading all of it.
//!
//! The index knows only where a run of up to 1 MiB lies. Under `priority`, `fair` and `order`, messages are wanted a few at a time
//! from many runs. So the first such read of a run leaves a *map* of it in memory, with a piece for about each block.
//!
//! A record has one checksum. The pieces of a long one get checksums of their own while it is read whole, so nothing is ever
//! delivered unchecked.

use std::{collections::BTreeMap, io, ops::Range, sync::Arc};

use bruit_wire::TopicKey;
use bytes::Bytes;

use super::{Placed, ReadBack, Store};
use crate::{
    index::Run,
    ranges::RangeSet,
    record::{Found, Record, Span, Walk},
};

/// Bytes of a piece, unless one message has more.
const PIECE: u32 = 4096;
/// Wanted pieces are read together across a gap of so many bytes. Reads cover whole blocks, and so some of it anyway.
const GAP_MAX: u32 = 2 * PIECE;
/// Bytes of all maps. They cover about 200 times as much.
const MAPS_MAX: usize = 8 * 1024 * 1024;
/// What a map takes beside its pieces, bytes.
const MAP_OVERHEAD: usize = 128;

#[derive(Default)]
pub(super) struct RunMaps {
    /// By segment, offset and first number.
    maps: BTreeMap<(u64, u32, u64), Arc<RunMap>>,
    bytes: usize,
}

#[derive(Default)]
struct RunMap {
    /// The number of the first piece's first message, and the one behind the last piece.
    first: u64,
    end: u64,
    pieces: Vec<Piece>,
}

#[derive(Clone, Copy)]
struct Piece {
    /// How many messages come before it.
    after: u32,
    offset: u32,
    len: u32,
    content: Content,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Content {
    /// Whole records, perhaps of other topics too.
    Records,
    /// Messages from within one record.
    Frames { crc: u32 },
}

const fn key(run: &Run) -> (u64, u32, u64) {
    (run.segment, run.offset, run.span.first)
}

impl RunMaps {
    fn insert(&mut self, run: &Run, map: RunMap) {
        self.bytes += map.bytes();
        self.bytes -= self.maps.insert(key(run), Arc::new(map)).map_or(0, |old| old.bytes());
        while self.bytes > MAPS_MAX {
            // Any one goes. Readers go round their backlog, so the oldest is the next that they need.
            let chosen = crc32fast::hash(&run.span.first.to_le_bytes()) as usize % self.maps.len();
            let key = self.maps.keys().nth(chosen).copied().expect("it is below their number");
            self.bytes -= self.maps.remove(&key).map_or(0, |old| old.bytes());
        }
    }

    pub(super) fn forget(&mut self, segment: u64) {
        self.maps.retain(|key, _| key.0 != segment);
        self.bytes = self.maps.values().map(|map| map.bytes()).sum();
    }
}

impl RunMap {
    fn bytes(&self) -> usize {
        MAP_OVERHEAD + size_of_val(self.pieces.as_slice())
    }

    /// Add the next record. The map ends before a gap.
    fn add(&mut self, placed: &Placed<'_>) {
        if self.pieces.is_empty() {
            self.first = placed.span.first;
            self.end = placed.span.first;
        }
        if placed.span.first != self.end {
            return;
        }

        let len = placed.bytes.end - placed.bytes.start;
        match self.pieces.last_mut() {
            Some(last) if last.content == Content::Records && placed.bytes.end - last.offset <= PIECE => {
                last.len = placed.bytes.end - last.offset;
                self.end = placed.span.end();
            }
            _ if len <= PIECE => self.push(placed.span, placed.bytes.start, len, Content::Records),
            _ => {
                let mut offset = placed.frames_at;
                for ReadBack { span, frames, .. } in placed.messages().pieces(PIECE as usize) {
                    self.push(
                        span,
                        offset,
                        frames.len() as u32,
                        Content::Frames { crc: crc32fast::hash(&frames) },
                    );
                    offset += frames.len() as u32;
                }
            }
        }
    }

    fn push(&mut self, span: Span, offset: u32, len: u32, content: Content) {
        self.pieces.push(Piece { after: (span.first - self.first) as u32, offset, len, content });
        self.end = span.end();
    }

    /// Which piece has a message.
    fn index_of(&self, sequence: u64) -> Option<usize> {
        let behind = self.pieces.partition_point(|it| self.first + u64::from(it.after) <= sequence);
        behind.checked_sub(1).filter(|_| sequence < self.end)
    }

    /// The numbers of a piece.
    fn span(&self, index: usize) -> Span {
        let first_of =
            |index| self.pieces.get(index).map_or(self.end, |it: &Piece| self.first + u64::from(it.after));
        Span { first: first_of(index), count: (first_of(index + 1) - first_of(index)) as u32 }
    }

    /// The piece with a message and those behind it within so many `bytes`.
    fn from(&self, sequence: u64, bytes: u32) -> Option<Range<usize>> {
        let start = self.index_of(sequence)?;
        let limit = self.pieces[start].offset.saturating_add(bytes);
        Some(start..self.pieces.partition_point(|it| it.end() <= limit).max(start + 1))
    }

    /// The pieces with these messages, in groups that are each one read.
    fn with(&self, numbers: &RangeSet) -> Option<Vec<Range<usize>>> {
        let mut reads = Vec::<Range<usize>>::new();
        for (first, end) in numbers.iter() {
            let pieces = self.index_of(first)?..self.index_of(end - 1)? + 1;
            let offset = self.pieces[pieces.start].offset;
            match reads.last_mut() {
                Some(last) if offset.saturating_sub(self.pieces[last.end - 1].end()) <= GAP_MAX => {
                    last.end = pieces.end
                }
                _ => reads.push(pieces),
            }
        }
        Some(reads)
    }
}

impl Piece {
    const fn end(self) -> u32 {
        self.offset + self.len
    }
}

impl Store {
    /// Like [`read`](Self::read), and have [`read_part`](Self::read_part) work for this run from now on.
    ///
    /// # Errors
    /// The same.
    pub async fn read_and_map(&self, topic: &TopicKey, run: &Run) -> io::Result<Vec<ReadBack>> {
        let mut map = RunMap::default();
        let mut found = Vec::new();
        let visit = |placed: &Placed<'_>, mut record: ReadBack| {
            map.add(placed);
            if run.is_scattered() {
                record.frames = Bytes::copy_from_slice(&record.frames);
            }
            found.push(record);
        };
        self.visit_runs(topic, std::slice::from_ref(run), visit).await?;
        found.sort_by_key(|record| record.span.first);
        map.pieces.shrink_to_fit();
        self.maps.lock().insert(run, map);
        Ok(found)
    }

    /// Read the message `sequence` of a run, and its neighbours within about so many `bytes`. `None` if there is no map for that,
    /// or anything is wrong: reading the whole run then tells what.
    pub async fn read_part(
        &self,
        topic: &TopicKey,
        run: &Run,
        sequence: u64,
        bytes: u32,
    ) -> Option<Vec<ReadBack>> {
        let map = self.map_of(run)?;
        self.read_pieces(topic, run, &map, map.from(sequence, bytes)?).await
    }

    /// The same for the messages with these `numbers`, and those that share a read with them.
    pub async fn read_parts(&self, topic: &TopicKey, run: &Run, numbers: &RangeSet) -> Option<Vec<ReadBack>> {
        let map = self.map_of(run)?;
        let mut found = Vec::new();
        for pieces in map.with(numbers)? {
            found.append(&mut self.read_pieces(topic, run, &map, pieces).await?);
        }
        Some(found)
    }

    fn map_of(&self, run: &Run) -> Option<Arc<RunMap>> {
        self.maps.lock().maps.get(&key(run)).cloned()
    }

    async fn read_pieces(
        &self,
        topic: &TopicKey,
        run: &Run,
        map: &RunMap,
        pieces: Range<usize>,
    ) -> Option<Vec<ReadBack>> {
        let (start, end) = (map.pieces[pieces.start].offset, map.pieces[pieces.end - 1].end());
        let (buffer, stamp) = self.read_at(run.segment, start, (end - start) as usize).await.ok()?;

        let mut found = Vec::new();
        for index in pieces {
            let (Piece { offset, len, content, .. }, numbers) = (map.pieces[index], map.span(index));
            let bytes = buffer.get((offset - start) as usize..)?.get(..len as usize)?;
            let mut next = numbers.first;
            let mut add = |span: Span, frames| {
                if span.first == next {
                    next = span.end();
                    let record = ReadBack { span, due: run.due, frames: buffer.slice_ref(frames) };
                    found.extend(record.part(run.span.first, run.span.end()));
                }
            };
            match content {
                Content::Frames { crc } if crc == crc32fast::hash(bytes) => add(numbers, bytes),
                Content::Frames { .. } => {}
                Content::Records => {
                    for item in Walk::new(bytes, stamp, 0) {
                        if let Found::Record {
                            record: Record::Messages { topic: name, span, frames, .. },
                            ..
                        } = item
                            && name == topic.as_str()
                        {
                            add(span, frames);
                        }
                    }
                }
            }
            if next != numbers.end() {
                return None;
            }
        }
        Some(found)
    }
}
