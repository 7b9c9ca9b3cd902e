//! Prints the bodies of a journal's messages: each once, and those of a topic in the order in which they were published.
//!
//! The cleaner writes messages again, so neither holds for the records as they lie. A first pass notes only where they are,
//! since a journal may be larger than the memory.

#![expect(clippy::disallowed_types, reason = "a command that reads record by record, and is never simulated")]

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Write},
    ops::Range,
    os::unix::fs::FileExt,
    path::Path,
};

use bruit_journal::{
    Span,
    ranges::RangeSet,
    record::{Found, Record, Walk},
};
use bruit_wire::nsq::{MessageView, message_frames};

/// Where a record lies.
#[derive(Clone, Copy)]
pub(super) struct Place<'a> {
    pub(super) path: &'a Path,
    pub(super) stamp: u64,
    pub(super) offset: usize,
    pub(super) len: usize,
}

#[derive(Default)]
pub(super) struct Bodies<'a> {
    /// Each topic's position in `topics`.
    positions: BTreeMap<String, usize>,
    topics: Vec<Topic<'a>>,
    /// The topic of each record. Topics take turns as they do in the journal.
    turns: Vec<usize>,
}

#[derive(Default)]
struct Topic<'a> {
    records: Vec<(Range<u64>, Place<'a>)>,
    unprinted: RangeSet,
}

impl<'a> Bodies<'a> {
    pub(super) fn add(&mut self, topic: &str, span: Span, place: Place<'a>) {
        let position = *self.positions.entry(topic.to_owned()).or_insert(self.topics.len());
        self.topics.resize_with(self.positions.len(), Topic::default);
        self.topics[position].records.push((span.first..span.end(), place));
        self.topics[position].unprinted.insert(span.first, span.end());
        self.turns.push(position);
    }

    /// Print a line for each message. Return how many are left out, because their records are no longer there.
    pub(super) fn print(mut self, output: &mut impl Write) -> io::Result<u64> {
        for topic in &mut self.topics {
            topic.records.sort_by_key(|(numbers, _)| std::cmp::Reverse(numbers.start));
        }
        let mut reader = Reader::default();
        for turn in self.turns {
            let Topic { records, unprinted } = &mut self.topics[turn];
            let Some((numbers, place)) = records.pop() else { continue };
            if unprinted.count_within(numbers.start, numbers.end) == 0 {
                continue;
            }
            let Some(frames) = reader.frames(place) else { continue };
            let new =
                numbers.clone().zip(message_frames(frames)).filter(|(number, _)| unprinted.contains(*number));
            for message in new.filter_map(|(_, frame)| MessageView::parse_frame(frame)) {
                output.write_all(message.body)?;
                output.write_all(b"\n")?;
            }
            unprinted.remove(numbers.start, numbers.end);
        }
        Ok(self.topics.iter().map(|topic| topic.unprinted.count()).sum())
    }
}

#[derive(Default)]
struct Reader<'a> {
    open: Option<(&'a Path, File)>,
    buffer: Vec<u8>,
}

impl<'a> Reader<'a> {
    /// Read a record again. A running node may have removed or reused its file.
    fn frames(&mut self, Place { path, stamp, offset, len }: Place<'a>) -> Option<&[u8]> {
        if self.open.as_ref().is_none_or(|(open, _)| *open != path) {
            self.open = Some((path, File::open(path).ok()?));
        }
        self.buffer.resize(len, 0);
        self.open.as_ref()?.1.read_exact_at(&mut self.buffer, offset as u64).ok()?;
        match Walk::new(&self.buffer, stamp, 0).next()? {
            Found::Record { record: Record::Messages { frames, .. }, .. } => Some(frames),
            _ => None,
        }
    }
}
