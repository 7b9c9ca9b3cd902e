//! The state of every topic and channel at a segment boundary, so that a start need not replay the whole
//! journal (see `FORMAT.md`). Encoding and decoding are pure.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{
    beginnings::Beginnings,
    known_replays::{ByChannel, KnownReplays},
    record::{OPTIONAL, PAD},
    segment::{FORMAT, FORMATS},
};

const MAGIC: [u8; 8] = *b"bruitchk";
const HEADER_LEN: usize = 24;
/// The part that names the segments with headers. Releases up to 0.7.0 wrote it, and nothing needs it.
const PART_WITH_HEADERS: u8 = 1;
/// The part with the length of each [retry and lease](HeldRange::is_timed), in the order of the file.
const PART_LENGTHS: u8 = OPTIONAL | 3;
/// The part with the topics' [floors](EncodedTopics::set_floor).
const PART_FLOORS: u8 = OPTIONAL | 4;
/// The part with the channels' [`Beginnings`].
const PART_BEGINNINGS: u8 = OPTIONAL | 5;
/// The part with the topics that are [in doubt](crate::doubts).
const PART_DOUBTS: u8 = OPTIONAL | 6;
/// The part with the channels' [`KnownReplays`].
const PART_REPLAYS: u8 = OPTIONAL | 7;

/// The state from which replay starts.
#[derive(Debug, Default, Clone, PartialEq, Eq, Deserialize)]
pub struct Checkpoint {
    /// Replay starts at the front of this segment.
    pub replay_from: u64,
    /// The highest number of a control record that is included.
    pub control: u64,
    /// The lowest first sequence number of a new topic: above all numbers that deleted topics have used.
    pub sequence_floor: u64,
    /// The segments before `replay_from` that hold needed messages.
    pub segments: Vec<SealedSegment>,
    /// Every topic that is kept.
    pub topics: Vec<TopicState>,
    /// Further topics to write. Decoding puts them into `topics`.
    #[serde(skip)]
    pub encoded: EncodedTopics,
}

/// Topics that are encoded one by one, so that many of them take little memory.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct EncodedTopics {
    count: usize,
    bytes: Vec<u8>,
    lengths: Vec<u32>,
    /// Decoding leaves these here.
    pub(crate) floors: BTreeMap<String, u64>,
    pub(crate) beginnings: Beginnings,
    pub(crate) doubts: BTreeSet<String>,
    pub(crate) replays: BTreeMap<String, ByChannel>,
}

impl EncodedTopics {
    /// Say that the listed segments have no message of a topic below this number. What their indexes have there under its
    /// name belongs to a deleted topic.
    pub fn set_floor(&mut self, topic: String, floor: u64) {
        self.floors.insert(topic, floor);
    }

    /// Say that a channel has had no message below `first`.
    pub fn set_beginning(&mut self, topic: &str, channel: &str, first: u64) {
        self.beginnings.set(topic, channel, first);
    }

    /// Say which topics are [in doubt](crate::doubts).
    pub fn set_doubts(&mut self, keys: BTreeSet<String>) {
        self.doubts = keys;
    }

    /// Say which replays a channel has heard of.
    pub fn set_replays(&mut self, topic: &str, channel: &str, known: KnownReplays) {
        if !known.is_empty() {
            self.replays.entry(topic.to_owned()).or_default().insert(channel.to_owned(), known);
        }
    }

    /// Add a topic.
    pub fn push(&mut self, topic: &TopicState) {
        self.count += 1;
        self.lengths.extend(topic.lengths());
        self.bytes = extended(std::mem::take(&mut self.bytes), topic);
    }
}

/// Append a value in postcard's format.
pub(crate) fn extended(mut bytes: Vec<u8>, value: &impl Serialize) -> Vec<u8> {
    postcard::to_extend(value, &mut bytes).expect("writing to memory cannot fail");
    bytes
}

/// A segment that is no longer written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealedSegment {
    /// Its number.
    pub number: u64,
    /// The random number that its records carry.
    pub stamp: u64,
    /// Where its records end, bytes.
    pub end: u64,
    /// Where its index records start, bytes; 0 if it has none and must be read in full.
    pub index: u64,
}

impl SealedSegment {
    /// Whether a start could not read the block in which its records end. `end` is then a byte more than the file has, where no
    /// record can end.
    pub const fn has_unknown_end(&self) -> bool {
        !self.end.is_multiple_of(PAD as u64)
    }
}

/// The state of a topic.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicState {
    /// Its name.
    pub name: String,
    /// The sequence number of the next message, or a lower one (replay raises it).
    pub next: u64,
    /// The fan-out mark: channels see the messages below it.
    pub mark: u64,
    /// Whether it is paused.
    pub paused: bool,
    /// The highest number of a control record of this topic that is included.
    pub control: u64,
    /// Messages ever published.
    pub message_count: u64,
    /// Bytes ever published.
    pub message_bytes: u64,
    /// Its channels.
    pub channels: Vec<ChannelState>,
}

/// The state of a channel.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChannelState {
    /// Its name.
    pub name: String,
    /// The cursor: every message below it is finished, except those in `held`.
    pub next: u64,
    /// Whether it is paused.
    pub paused: bool,
    /// Unfinished messages below `next`, and deferred messages anywhere.
    pub held: Vec<HeldRange>,
    /// Finished messages at or above `next`.
    pub finished: Vec<(u64, u64)>,
    /// Messages that ever reached the channel.
    pub message_count: u64,
}

/// Consecutive messages that a channel has not finished.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Default)]
pub struct HeldRange {
    /// The first sequence number.
    pub first: u64,
    /// How many messages.
    pub count: u64,
    /// Earliest delivery, milliseconds since the epoch; 0 means at once.
    pub due: u64,
    /// Deliveries so far.
    pub attempts: u16,
    /// See [`Held::length`](crate::Held::length). A checkpoint has it in a part of its own.
    #[serde(skip)]
    pub length: u32,
}

impl HeldRange {
    /// Whether these messages were delivered and have a due time, as retries and leases do.
    const fn is_timed(&self) -> bool {
        self.attempts > 0 && self.due > 0
    }
}

impl TopicState {
    fn lengths(&self) -> impl Iterator<Item = u32> {
        let held = self.channels.iter().flat_map(|channel| &channel.held);
        held.filter(|held| held.is_timed()).map(|held| held.length)
    }
}

/// Why a checkpoint cannot be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CheckpointError {
    /// The content does not match its checksum, or makes no sense. An older checkpoint is used.
    #[error("the checkpoint is damaged")]
    Damaged,
    /// A newer version of bruit wrote the checkpoint, in this format. The directory is refused.
    #[error("the checkpoint has format {0}")]
    OtherFormat(u32),
    /// A newer version of bruit wrote the checkpoint, and a part of this kind must not be skipped. The directory
    /// is refused.
    #[error("the checkpoint has a part of kind {0}")]
    UnknownPart(u8),
}

impl Checkpoint {
    /// Encode the file's content.
    pub fn encode(&self) -> Vec<u8> {
        let Self { replay_from, control, sequence_floor, segments, topics, encoded } = self;
        let head = (replay_from, control, sequence_floor, segments, topics.len() + encoded.count);
        let mut bytes = topics.iter().fold(extended(vec![0; HEADER_LEN], &head), extended);
        bytes.extend_from_slice(&encoded.bytes);

        let mut lengths = Vec::from_iter(topics.iter().flat_map(TopicState::lengths));
        lengths.extend(&encoded.lengths);
        if lengths.iter().any(|length| *length > 0) {
            put_part(&mut bytes, PART_LENGTHS, &lengths);
        }
        if !encoded.floors.is_empty() {
            put_part(&mut bytes, PART_FLOORS, &encoded.floors);
        }
        if !encoded.beginnings.is_empty() {
            put_part(&mut bytes, PART_BEGINNINGS, &encoded.beginnings);
        }
        if !encoded.doubts.is_empty() {
            put_part(&mut bytes, PART_DOUBTS, &encoded.doubts);
        }
        if !encoded.replays.is_empty() {
            put_part(&mut bytes, PART_REPLAYS, &encoded.replays);
        }

        let len = (bytes.len() - HEADER_LEN) as u64;
        bytes[..8].copy_from_slice(&MAGIC);
        bytes[8..12].copy_from_slice(&FORMAT.to_le_bytes());
        bytes[16..24].copy_from_slice(&len.to_le_bytes());
        let crc = Self::crc(&bytes);
        bytes[12..16].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Decode a file's content.
    ///
    /// # Errors
    /// The content is damaged, or only a newer version can read it.
    pub fn decode(bytes: &[u8]) -> Result<Self, CheckpointError> {
        let header = bytes.first_chunk::<HEADER_LEN>().ok_or(CheckpointError::Damaged)?;
        let u32_at =
            |at: usize| u32::from_le_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]]);
        let len = u64::from(u32_at(16)) | u64::from(u32_at(20)) << 32;
        let body = &bytes[HEADER_LEN..];
        if header[..8] != MAGIC || body.len() as u64 != len || u32_at(12) != Self::crc(bytes) {
            return Err(CheckpointError::Damaged);
        }
        let format = u32_at(8);
        if !FORMATS.contains(&format) {
            return Err(CheckpointError::OtherFormat(format));
        }
        let (mut checkpoint, mut parts): (Self, _) =
            postcard::take_from_bytes(body).map_err(|_| CheckpointError::Damaged)?;
        while !parts.is_empty() {
            let (kind, content, rest) = split_part(parts).ok_or(CheckpointError::Damaged)?;
            if kind == PART_WITH_HEADERS {
                // It is not marked as optional, and yet can be skipped.
            } else if kind == PART_LENGTHS {
                checkpoint.set_lengths(postcard::from_bytes(content).map_err(|_| CheckpointError::Damaged)?);
            } else if kind == PART_FLOORS {
                checkpoint.encoded.floors =
                    postcard::from_bytes(content).map_err(|_| CheckpointError::Damaged)?;
            } else if kind == PART_BEGINNINGS {
                checkpoint.encoded.beginnings =
                    postcard::from_bytes(content).map_err(|_| CheckpointError::Damaged)?;
            } else if kind == PART_DOUBTS {
                checkpoint.encoded.doubts =
                    postcard::from_bytes(content).map_err(|_| CheckpointError::Damaged)?;
            } else if kind == PART_REPLAYS {
                checkpoint.encoded.replays =
                    postcard::from_bytes(content).map_err(|_| CheckpointError::Damaged)?;
            } else if kind & OPTIONAL == 0 {
                return Err(CheckpointError::UnknownPart(kind));
            }
            parts = rest;
        }
        Ok(checkpoint)
    }

    fn set_lengths(&mut self, lengths: Vec<u32>) {
        let channels = self.topics.iter_mut().flat_map(|topic| &mut topic.channels);
        let timed = channels.flat_map(|channel| &mut channel.held).filter(|held| held.is_timed());
        timed.zip(lengths).for_each(|(held, length)| held.length = length);
    }

    /// The checksum of everything except the checksum itself.
    fn crc(bytes: &[u8]) -> u32 {
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&bytes[..12]);
        hasher.update(&bytes[16..]);
        hasher.finalize()
    }
}

fn put_part(bytes: &mut Vec<u8>, kind: u8, content: &impl Serialize) {
    let content = extended(Vec::new(), content);
    bytes.push(kind);
    bytes.extend_from_slice(&(content.len() as u32).to_le_bytes());
    bytes.extend_from_slice(&content);
}

/// Split off the first part of `bytes`: return its kind, its content, and the bytes after it.
fn split_part(bytes: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let (&kind, rest) = bytes.split_first()?;
    let (len, rest) = rest.split_first_chunk()?;
    let (content, rest) = rest.split_at_checked(u32::from_le_bytes(*len) as usize)?;
    Some((kind, content, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> Checkpoint {
        Checkpoint {
            replay_from: 9,
            control: 4,
            sequence_floor: 77,
            encoded: EncodedTopics::default(),
            segments: vec![SealedSegment { number: 8, stamp: 0xabcd, end: 65_536, index: 60_000 }],
            topics: vec![TopicState {
                name: "t".into(),
                next: 300,
                mark: 300,
                paused: true,
                control: 3,
                message_count: 299,
                message_bytes: 1000,
                channels: vec![ChannelState {
                    name: "c".into(),
                    next: 200,
                    paused: false,
                    held: vec![HeldRange { first: 100, count: 2, due: 5, attempts: 3, length: 0 }],
                    finished: vec![(250, 260)],
                    message_count: 6,
                }],
            }],
        }
    }

    #[test]
    fn topics_that_are_encoded_early_give_the_same_file() {
        let (mut plain, mut early) = (sample(), sample());
        let mut more = sample().topics;
        more[0].channels[0].held[0].length = 300;
        plain.topics.extend(more.clone());
        more.iter().for_each(|topic| early.encoded.push(topic));
        assert_eq!(Checkpoint::decode(&early.encode()), Ok(plain));
    }

    #[test]
    fn content_survives_the_file() {
        assert_eq!(Checkpoint::decode(&sample().encode()), Ok(sample()));
        assert_eq!(Checkpoint::decode(&Checkpoint::default().encode()), Ok(Checkpoint::default()));
    }

    #[test]
    fn the_layout_never_changes() {
        let bytes = sample().encode();
        assert_eq!(&bytes[..12], b"bruitchk\x02\0\0\0");
        assert_eq!(&bytes[HEADER_LEN..], b"\x09\x04\x4d\x01\x08\xcd\xd7\x02\x80\x80\x04\xe0\xd4\x03\x01\x01t\xac\x02\xac\x02\x01\x03\xab\x02\xe8\x07\x01\x01c\xc8\x01\x00\x01\x64\x02\x05\x03\x01\xfa\x01\x84\x02\x06");
    }

    #[test]
    fn any_flipped_bit_and_any_cut_is_damage() {
        let bytes = sample().encode();
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Checkpoint::decode(&flipped), Err(CheckpointError::Damaged), "bit {bit}");
        }
        for len in 0..bytes.len() {
            assert_eq!(Checkpoint::decode(&bytes[..len]), Err(CheckpointError::Damaged), "cut at {len}");
        }
    }

    /// Decode a checkpoint of `format` with `more` appended to what this version writes.
    fn rewritten(format: u8, more: &[u8]) -> Result<Checkpoint, CheckpointError> {
        let mut bytes = sample().encode();
        bytes.extend(more);
        bytes[8] = format;
        let len = (bytes.len() - HEADER_LEN) as u64;
        bytes[16..24].copy_from_slice(&len.to_le_bytes());
        let crc = Checkpoint::crc(&bytes);
        bytes[12..16].copy_from_slice(&crc.to_le_bytes());
        Checkpoint::decode(&bytes)
    }

    #[test]
    fn a_format_that_is_not_read_is_told_apart_from_damage() {
        assert_eq!(rewritten(1, b""), Ok(sample()));
        assert_eq!(rewritten(2, b""), Ok(sample()));
        assert_eq!(rewritten(3, b""), Err(CheckpointError::OtherFormat(3)));
    }

    #[test]
    fn parts_of_a_newer_version_are_left_out_if_they_may_be() {
        assert_eq!(rewritten(2, b"\x41\x03\0\0\0why\x42\0\0\0\0"), Ok(sample()));
        let owners = b"\x41\x03\0\0\0why\x02\x06\0\0\0owners";
        assert_eq!(rewritten(2, owners), Err(CheckpointError::UnknownPart(2)));
        for cut in 9..owners.len() {
            let read = rewritten(2, &owners[..cut]);
            assert_eq!(read, Err(CheckpointError::Damaged), "cut at {cut}");
        }
        assert_eq!(rewritten(2, b"\x41\xff\xff\xff\xff"), Err(CheckpointError::Damaged));
    }
}
