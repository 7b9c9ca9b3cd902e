//! The bytes of a journal record, as specified in `FORMAT.md` beside this file.
//!
//! Pure: encodes into a buffer and decodes from a slice. Nothing here panics on any content.

mod walk;

use bruit_env::AlignedBuf;
use bruit_wire::nsq;
use serde::{Deserialize, Serialize};

pub(crate) use self::walk::Remains;
pub use self::walk::{Found, Walk, stamp_of_first};
pub use super::op::Op;

/// Size of a record's header, bytes.
pub(crate) const HEADER: usize = 32;
/// Records start at multiples of this many bytes.
pub(crate) const PAD: usize = 8;
/// Longest record body that is accepted, bytes. A larger length is damage.
pub(crate) const LENGTH_MAX: usize = 1 << 30;

/// A range of consecutive sequence numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Span {
    /// The first number.
    pub first: u64,
    /// How many numbers the range holds.
    pub count: u32,
}

impl Span {
    /// The first number after the range.
    pub const fn end(self) -> u64 {
        self.first.saturating_add(self.count as u64)
    }

    /// `first..end` in spans, each of which counts up to `u32::MAX`.
    pub fn over(mut first: u64, end: u64) -> impl Iterator<Item = Self> {
        std::iter::from_fn(move || {
            let count = u32::try_from(end.saturating_sub(first)).unwrap_or(u32::MAX);
            let span = Self { first, count };
            first = span.end();
            (count > 0).then_some(span)
        })
    }
}

/// A message that a channel has deferred, or delivered before.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Held {
    /// Its sequence number.
    pub sequence: u64,
    /// Earliest delivery, milliseconds since the epoch; 0 means at once.
    pub due: u64,
    /// Deliveries so far.
    pub attempts: u16,
    /// How long it was to wait when `due` was written, in ms, plus one; 0 if that is not known. Unlike `due`, this means the
    /// same to every clock.
    pub length: u32,
}

/// Messages that a channel is to deliver once more, or for the first time although it had not to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Redelivery {
    /// The sequence numbers. There is a message for each.
    pub span: Span,
    /// Earliest delivery, milliseconds since the epoch; 0 means at once.
    pub due: u64,
}

/// Where one topic's records lie in a sealed segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IndexRun {
    /// The sequence numbers of these records.
    pub span: Span,
    /// Offset of the first record, bytes.
    pub offset: u32,
    /// Bytes from the start of the first record to the end of the last.
    pub len: u32,
    /// Due time of deferred messages, milliseconds since the epoch; 0 otherwise.
    pub due: u64,
}

impl IndexRun {
    /// An entry without messages, which follows this one and says how many of its bytes are the topic's `own`.
    pub(crate) const fn size_entry(self, own: u32) -> Self {
        Self { span: Span { count: 0, ..self.span }, len: own, ..self }
    }
}

/// Most bytes that a record of messages has beside their frames: header, a replica's name, due time and padding.
pub const RECORD_OVERHEAD_MAX: u64 = (HEADER + 17 + 64 + 8 + PAD) as u64;

/// A record, borrowed from the bytes that hold it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Record<'a> {
    /// Messages of one topic as wire frames, with consecutive sequence numbers.
    Messages { topic: &'a str, span: Span, due: u64, frames: &'a [u8] },
    /// Messages that a channel has finished.
    Finished { topic: &'a str, channel: &'a str, spans: Spans<'a> },
    /// Messages that a channel has deferred, or delivered before.
    Requeued { topic: &'a str, channel: &'a str, held: HeldList<'a> },
    /// Messages that a channel is to deliver once more.
    Redelivered { topic: &'a str, channel: &'a str, redeliveries: RedeliveryList<'a> },
    /// A change to a topic or channel.
    Control { topic: &'a str, channel: &'a str, op: Op, number: u64 },
    /// Where a topic's records lie in this segment; written when the segment is sealed.
    Index { topic: &'a str, runs: Runs<'a> },
    /// A whole record that only a newer version of bruit understands.
    Unknown { kind: u8, change: u8 },
}

impl<'a> Record<'a> {
    /// The same record under another topic's name.
    #[must_use]
    pub const fn of_topic(self, name: &'a str) -> Self {
        match self {
            Self::Messages { span, due, frames, .. } => Self::Messages { topic: name, span, due, frames },
            Self::Finished { channel, spans, .. } => Self::Finished { topic: name, channel, spans },
            Self::Requeued { channel, held, .. } => Self::Requeued { topic: name, channel, held },
            Self::Redelivered { channel, redeliveries, .. } => {
                Self::Redelivered { topic: name, channel, redeliveries }
            }
            Self::Control { channel, op, number, .. } => Self::Control { topic: name, channel, op, number },
            Self::Index { runs, .. } => Self::Index { topic: name, runs },
            Self::Unknown { .. } => self,
        }
    }

    /// The name of the channel that the record is about; empty if it is about a topic.
    #[must_use]
    pub const fn channel(&self) -> &'a str {
        match *self {
            Self::Finished { channel, .. }
            | Self::Requeued { channel, .. }
            | Self::Redelivered { channel, .. }
            | Self::Control { channel, .. } => channel,
            Self::Messages { .. } | Self::Index { .. } | Self::Unknown { .. } => "",
        }
    }

    /// The name of the topic that the record is about.
    #[must_use]
    pub const fn topic(&self) -> &'a str {
        match self {
            Self::Messages { topic, .. }
            | Self::Finished { topic, .. }
            | Self::Requeued { topic, .. }
            | Self::Redelivered { topic, .. }
            | Self::Control { topic, .. }
            | Self::Index { topic, .. } => topic,
            Self::Unknown { .. } => "",
        }
    }
}

/// Set in the kind of a record or checkpoint part that may be skipped by a version that does not know it. Without
/// this bit, such a version refuses the directory.
pub(crate) const OPTIONAL: u8 = 1 << 6;

const KIND_MESSAGES: u8 = 1;
const KIND_FINISHED: u8 = 2;
const KIND_REQUEUED: u8 = 3;
const KIND_CONTROL: u8 = 4;
const KIND_INDEX: u8 = 5;
const KIND_REDELIVERED: u8 = 6;
/// Laid out like [`KIND_MESSAGES`]. Any of its messages may have headers.
const KIND_WITH_HEADERS: u8 = 7;

/// From this length on, carrying a checksum over to a record with another name is cheaper than computing it again.
const CARRY_MIN: usize = 4096;

const SPAN_LEN: usize = 12;
const HELD_LEN: usize = 18;
const HELD_WITH_LENGTH_LEN: usize = HELD_LEN + 4;
const RUN_LEN: usize = 28;
const REDELIVERY_LEN: usize = 20;

macro_rules! entries {
    ($(#[$doc:meta])* $list:ident, $item:ty, $len:expr, $parse:expr) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub struct $list<'a> {
            bytes: &'a [u8],
            /// Size of an entry, bytes. Larger than this version reads if a newer one wrote it.
            size: usize,
        }

        impl<'a> $list<'a> {
            /// Divide a record's `body` into `count` entries. `None` if they are unequal or too short.
            fn new(body: &'a [u8], count: u32) -> Option<Self> {
                let size = body.len().checked_div(count as usize).unwrap_or($len);
                let fits = size >= $len && size * count as usize == body.len();
                fits.then_some(Self { bytes: body, size })
            }

            /// The entries, in the order they were written.
            pub fn iter(self) -> impl Iterator<Item = $item> + 'a {
                self.bytes.chunks_exact(self.size).filter_map($parse)
            }
        }
    };
}

entries!(
    /// Ranges of sequence numbers.
    Spans,
    Span,
    SPAN_LEN,
    parse_span
);
entries!(
    /// Messages held by a channel.
    HeldList,
    Held,
    HELD_LEN,
    |bytes| {
        let length = u32_at(bytes, HELD_LEN).unwrap_or(0);
        Some(Held {
            sequence: u64_at(bytes, 0)?,
            due: u64_at(bytes, 8)?,
            attempts: u16_at(bytes, 16)?,
            length,
        })
    }
);
entries!(
    /// Messages that a channel has to redeliver.
    RedeliveryList,
    Redelivery,
    REDELIVERY_LEN,
    |bytes| Some(Redelivery { span: parse_span(bytes)?, due: u64_at(bytes, 12)? })
);
entries!(
    /// Places in a segment.
    Runs,
    IndexRun,
    RUN_LEN,
    |bytes| {
        Some(IndexRun {
            span: parse_span(bytes)?,
            offset: u32_at(bytes, 12)?,
            len: u32_at(bytes, 16)?,
            due: u64_at(bytes, 20)?,
        })
    }
);

fn parse_span(bytes: &[u8]) -> Option<Span> {
    Some(Span { first: u64_at(bytes, 0)?, count: u32_at(bytes, 8)? })
}

/// A record to write; the mirror of [`Record`].
#[derive(Debug, Clone, Copy)]
pub enum NewRecord<'a> {
    /// See [`Record::Messages`].
    Messages { topic: &'a str, span: Span, due: u64, frames: &'a [u8] },
    /// See [`Record::Finished`].
    Finished { topic: &'a str, channel: &'a str, spans: &'a [Span] },
    /// See [`Record::Requeued`].
    Requeued { topic: &'a str, channel: &'a str, held: &'a [Held] },
    /// See [`Record::Redelivered`].
    Redelivered { topic: &'a str, channel: &'a str, redeliveries: &'a [Redelivery] },
    /// See [`Record::Control`].
    Control { topic: &'a str, channel: &'a str, op: Op, number: u64 },
    /// See [`Record::Index`].
    Index { topic: &'a str, runs: &'a [IndexRun] },
}

impl NewRecord<'_> {
    /// The name of the topic that the record is about; empty if it is about none.
    pub fn topic(&self) -> &str {
        self.names().0
    }

    /// Whether it holds messages with headers.
    pub fn has_headers(&self) -> bool {
        matches!(self, Self::Messages { frames, .. } if nsq::has_headers(frames))
    }

    /// Size of the record in the segment, bytes, padding included.
    pub(crate) fn encoded_len(&self) -> usize {
        let (topic, channel, _) = self.names();
        let body = match self {
            Self::Messages { frames, .. } => 8 + frames.len(),
            Self::Finished { spans, .. } => spans.len() * SPAN_LEN,
            Self::Requeued { held, .. } if has_lengths(held) => held.len() * HELD_WITH_LENGTH_LEN,
            Self::Requeued { held, .. } => held.len() * HELD_LEN,
            Self::Redelivered { redeliveries, .. } => redeliveries.len() * REDELIVERY_LEN,
            Self::Control { .. } => 24,
            Self::Index { runs, .. } => runs.len() * RUN_LEN,
        };
        (HEADER + topic.len() + channel.len() + body).next_multiple_of(PAD)
    }

    /// Append the record, padded, to `out`, for the segment whose records carry `stamp`.
    pub fn encode(&self, stamp: u64, out: &mut AlignedBuf) {
        let start = out.len();
        let (topic, channel, kind) = self.names();
        let (op, count, first) = match *self {
            Self::Messages { span, .. } => (0, span.count, span.first),
            Self::Finished { spans, .. } => (0, entry_count(spans.len()), 0),
            Self::Requeued { held, .. } => (0, entry_count(held.len()), 0),
            Self::Redelivered { redeliveries, .. } => (0, entry_count(redeliveries.len()), 0),
            Self::Control { op, number, .. } => (op.encode().0, 1, number),
            Self::Index { runs, .. } => (0, entry_count(runs.len()), 0),
        };
        let mut header = [0_u8; HEADER];
        header[8..16].copy_from_slice(&stamp.to_le_bytes());
        header[16..20].copy_from_slice(&[kind, op, name_len(topic), name_len(channel)]);
        header[20..24].copy_from_slice(&count.to_le_bytes());
        header[24..32].copy_from_slice(&first.to_le_bytes());
        out.extend_from_slice(&header);
        out.extend_from_slice(topic.as_bytes());
        out.extend_from_slice(channel.as_bytes());
        self.encode_body(out);
        seal(start, out);
    }

    fn encode_body(&self, out: &mut AlignedBuf) {
        match *self {
            Self::Messages { due, frames, .. } => {
                out.extend_from_slice(&due.to_le_bytes());
                out.extend_from_slice(frames);
            }
            Self::Finished { spans, .. } => spans.iter().for_each(|span| put_span(out, *span)),
            Self::Requeued { held, .. } => {
                let has_lengths = has_lengths(held);
                for entry in held {
                    out.extend_from_slice(&entry.sequence.to_le_bytes());
                    out.extend_from_slice(&entry.due.to_le_bytes());
                    out.extend_from_slice(&entry.attempts.to_le_bytes());
                    if has_lengths {
                        out.extend_from_slice(&entry.length.to_le_bytes());
                    }
                }
            }
            Self::Redelivered { redeliveries, .. } => {
                for redelivery in redeliveries {
                    put_span(out, redelivery.span);
                    out.extend_from_slice(&redelivery.due.to_le_bytes());
                }
            }
            Self::Control { op, .. } => {
                let (_, a, b) = op.encode();
                out.extend_from_slice(&a.to_le_bytes());
                out.extend_from_slice(&b.to_le_bytes());
                out.extend_from_slice(&op.extra().to_le_bytes());
            }
            Self::Index { runs, .. } => {
                for run in runs {
                    put_span(out, run.span);
                    out.extend_from_slice(&run.offset.to_le_bytes());
                    out.extend_from_slice(&run.len.to_le_bytes());
                    out.extend_from_slice(&run.due.to_le_bytes());
                }
            }
        }
    }

    fn names(&self) -> (&str, &str, u8) {
        match self {
            Self::Messages { topic, .. } if self.has_headers() => (topic, "", KIND_WITH_HEADERS),
            Self::Messages { topic, .. } => (topic, "", KIND_MESSAGES),
            Self::Finished { topic, channel, .. } => (topic, channel, KIND_FINISHED),
            Self::Requeued { topic, channel, .. } => (topic, channel, KIND_REQUEUED),
            Self::Redelivered { topic, channel, .. } => (topic, channel, KIND_REDELIVERED),
            Self::Control { topic, channel, .. } => (topic, channel, KIND_CONTROL),
            Self::Index { topic, .. } => (topic, "", KIND_INDEX),
        }
    }
}

/// Write length and checksum of the record that begins at `start`, and pad it.
fn seal(start: usize, out: &mut AlignedBuf) {
    let end = out.len();
    let record = &mut out.as_mut_slice()[start..end];
    let len = u32::try_from(record.len() - HEADER).expect("a record body is bounded by LENGTH_MAX");
    record[..4].copy_from_slice(&len.to_le_bytes());
    let crc = crc32fast::hash(&record[8..]);
    record[4..8].copy_from_slice(&crc.to_le_bytes());
    out.resize(start + (end - start).next_multiple_of(PAD));
}

/// A whole record that another node has written, to be kept under another topic's name.
#[derive(Debug, Clone, Copy)]
pub struct RawRecord<'a> {
    whole: &'a [u8],
    /// Length of the topic's name in `whole`.
    named: usize,
}

impl<'a> RawRecord<'a> {
    /// `bytes` begin with a record that [`Walk`] has found there.
    pub(crate) fn new(bytes: &'a [u8]) -> Option<Self> {
        let whole = bytes.get(..HEADER + u32_at(bytes, 0)? as usize)?;
        Some(Self { whole, named: usize::from(*whole.get(18)?) })
    }

    /// Size of the record in the segment, bytes, padding included.
    pub(crate) fn encoded_len(&self, topic: &str) -> usize {
        (self.whole.len() - self.named + topic.len()).next_multiple_of(PAD)
    }

    /// Append the record, as [`NewRecord::encode`] does.
    pub(crate) fn encode(&self, topic: &str, stamp: u64, out: &mut AlignedBuf) {
        let start = out.len();
        let (header, rest) = self.whole.split_at(HEADER);
        out.extend_from_slice(header);
        out.extend_from_slice(topic.as_bytes());
        out.extend_from_slice(&rest[self.named..]);
        let header = &mut out.as_mut_slice()[start..start + HEADER];
        header[8..16].copy_from_slice(&stamp.to_le_bytes());
        header[18] = name_len(topic);
        let len = rest.len() - self.named;
        if len < CARRY_MIN {
            return seal(start, out);
        }
        // Only the header and the name differ: the checksum of the rest follows from that of the whole.
        let before = crc32fast::hash(&self.whole[8..HEADER + self.named]);
        let whole = u32_at(self.whole, 4).expect("the record is whole");
        let rest = behind(before, whole, len);
        let end = out.len();
        let record = &mut out.as_mut_slice()[start..end];
        let crc = behind(crc32fast::hash(&record[8..HEADER + topic.len()]), rest, len);
        record[..4]
            .copy_from_slice(&u32::try_from(end - start - HEADER).expect("as long as before").to_le_bytes());
        record[4..8].copy_from_slice(&crc.to_le_bytes());
        out.resize(start + (end - start).next_multiple_of(PAD));
    }
}

/// The checksum of two parts, from that of the first and that of the second, which has `len` bytes. By the same sum, that
/// of the second from those of the first and the whole.
fn behind(first: u32, other: u32, len: usize) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(first);
    hasher.combine(&crc32fast::Hasher::new_with_initial_len(other, len as u64));
    hasher.finalize()
}

fn has_lengths(held: &[Held]) -> bool {
    held.iter().any(|entry| entry.length > 0)
}

fn entry_count(entries: usize) -> u32 {
    u32::try_from(entries).expect("entry lists are cut into records well below this")
}

fn name_len(name: &str) -> u8 {
    u8::try_from(name.len()).expect("names, those of copies too, are shorter than 256 bytes")
}

fn put_span(out: &mut AlignedBuf, span: Span) {
    out.extend_from_slice(&span.first.to_le_bytes());
    out.extend_from_slice(&span.count.to_le_bytes());
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Decoded<'a> {
    pub(crate) record: Record<'a>,
    /// Bytes from the start of this record to the start of the next.
    pub(crate) len: usize,
}

/// How many bytes of a record [`published`] needs at most.
pub(crate) const PUBLISHED_HEAD: usize = HEADER + 2 * 64 + 17 + 8 + 16;

/// The number of the first message of the record at the start of `bytes`, and when it was published, in nanoseconds since
/// 1970. `None` if these are not messages. The checksum is not looked at: it would need the whole record.
pub(crate) fn published(bytes: &[u8], stamp: u64) -> Option<(u64, i64)> {
    if u64_at(bytes, 8)? != stamp {
        return None;
    }
    // The first frame begins with its length and kind.
    Some((u64_at(bytes, 24)?, i64::from_be_bytes(*bytes.get(frames_offset(bytes)? + 8..)?.first_chunk()?)))
}

/// Where the frames begin in the record at the start of `bytes`. `None` if it holds no messages.
pub fn frames_offset(bytes: &[u8]) -> Option<usize> {
    let [KIND_MESSAGES | KIND_WITH_HEADERS, _, topic, channel] = *bytes.get(16..20)? else { return None };
    // The names are followed by the due time.
    Some(HEADER + usize::from(topic) + usize::from(channel) + 8)
}

/// Decode the record at the start of `bytes`. `None` if no whole, undamaged record with this `stamp` starts there.
///
/// The stamp is random for each segment. So neither the old content of a recycled file nor a message body forged
/// to look like a record is ever taken for one.
pub(crate) fn decode(bytes: &[u8], stamp: u64) -> Option<Decoded<'_>> {
    decode_as(bytes, stamp, false)
}

/// As [`decode`]. With `is_checked`, the checksum was compared before.
fn decode_as(bytes: &[u8], stamp: u64, is_checked: bool) -> Option<Decoded<'_>> {
    if u64_at(bytes, 8)? != stamp {
        return None;
    }
    let len = u32_at(bytes, 0)? as usize;
    if len > LENGTH_MAX {
        return None;
    }
    let whole = bytes.get(..HEADER + len)?;
    if !is_checked && crc32fast::hash(whole.get(8..)?) != u32_at(whole, 4)? {
        return None;
    }
    let [kind, change] = *whole.get(16..)?.first_chunk()?;
    let record = parse(whole, kind, change).unwrap_or(Record::Unknown { kind, change });
    Some(Decoded { record, len: (HEADER + len).next_multiple_of(PAD) })
}

/// Parse a whole record. `None` if any part of it is unknown to this version.
fn parse(whole: &[u8], kind: u8, change: u8) -> Option<Record<'_>> {
    let [topic_len, channel_len] = *whole.get(18..)?.first_chunk()?;
    let count = u32_at(whole, 20)?;
    let first = u64_at(whole, 24)?;
    let (topic, rest) = whole.get(HEADER..)?.split_at_checked(topic_len.into())?;
    let (channel, body) = rest.split_at_checked(channel_len.into())?;
    let topic = std::str::from_utf8(topic).ok()?;
    let channel = std::str::from_utf8(channel).ok()?;
    Some(match (kind & !OPTIONAL, change) {
        (KIND_MESSAGES | KIND_WITH_HEADERS, 0) => {
            let (due, frames) = (u64_at(body, 0)?, body.get(8..)?);
            Record::Messages { topic, span: Span { first, count }, due, frames }
        }
        (KIND_FINISHED, 0) => Record::Finished { topic, channel, spans: Spans::new(body, count)? },
        (KIND_REQUEUED, 0) => Record::Requeued { topic, channel, held: HeldList::new(body, count)? },
        (KIND_REDELIVERED, 0) => {
            Record::Redelivered { topic, channel, redeliveries: RedeliveryList::new(body, count)? }
        }
        (KIND_CONTROL, change) => {
            let (a, b) = (u64_at(body, 0)?, u64_at(body, 8)?);
            let op = Op::decode(change, a, b, u64_at(body, 16).unwrap_or(0))?;
            Record::Control { topic, channel, op, number: first }
        }
        (KIND_INDEX, 0) => Record::Index { topic, runs: Runs::new(body, count)? },
        _ => return None,
    })
}

fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

fn u16_at(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}
