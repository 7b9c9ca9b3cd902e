//! A stream on which one node, the replica, keeps copies of what another one, the server, writes to its journal.
//!
//! The server opens the stream. The replica answers with what it has of the server's messages, as records, and a mark;
//! or it refuses. From then on the server sends records and marks, and the replica confirms each mark once everything
//! before it is synced. A mark is a number that the server counts up on this stream; a confirmation covers all earlier
//! ones. All integers are little-endian.
//!
//! ```text
//! frame     kind u8 | length u32 | content
//! 1         open       version u8 = 1 | generation u64 | owners, a u64 each: whose messages the server sends | flags u8
//! 2         records    stamp u64 | journal records that carry it
//! 3         mark       number u64
//! 4         refuse     a sentence for people
//! 5         release    owner u64: the replica need not keep this owner's messages any more
//! 6         room       bytes u64: how much more history the replica has room for
//! 7         audit      the server asks which history the replica retains
//! 8         open for   generation u64 | owner u64: the server sends the messages of this absent owner, and no others
//! 9         welcome    flags u8: 1 the replica's disk is too full for more messages, 2 it knows `recheck`
//! 10        decline    the replica takes this owner's messages from another server, or serves them itself
//! 11        ask        a topic's key: the next audit is to list its messages
//! 12        listed     the records before this frame answer the asks
//! 13        holders    a u64 each: all replicas that the server has for the stream's owner
//! 14        leaving    this end retires and no node takes its place: the other is to read the backlog back
//! 15        intact     this end has done that, and lacks nothing
//! 16        stopping   the replica has been told to stop; the server repeats it once it no longer counts on the replica
//! 17        recheck    an audit that builds on the last one: its asks still stand, and only what has changed is listed
//! 18        unlist     a topic's key: the server withdraws its ask, or the replica takes it off the list that it is sending
//! ```
//!
//! A replica that retains history sends `room` before its first mark. It answers `audit` with index records, which list
//! the synced messages of each topic that has a `keep` policy there, followed by `room`.
//!
//! A server sets flag 1 of `open`. The replica then begins with `welcome`, and puts the answers to `ask` in front of those
//! to `audit`.
//!
//! A node skips frames of kinds that it does not know, and bytes behind those that it reads.

/// Version of the open.
const VERSION: u8 = 1;
/// Length of a frame before its content.
pub const HEAD: usize = 5;
/// Maximum length of any frame but records.
const SHORT_MAX: u32 = 64 * 1024;
/// Most owners in one open.
const OWNERS_MAX: usize = 4_096;

/// What either end sends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame {
    /// The server's first frame.
    Open {
        /// The server's generation.
        generation: u64,
        /// Whose messages the server sends on behalf of: its own id, and the ids of those whose copies it serves.
        owners: Vec<u64>,
    },
    /// The server's first frame on a stream for one absent owner.
    OpenFor {
        /// The server's generation.
        generation: u64,
        /// The owner's id.
        owner: u64,
    },
    /// The replica's first frame, if the server is current.
    Welcome {
        /// Whether it has no room for more messages. It still takes everything else.
        is_full: bool,
        /// Whether it knows [`Self::Recheck`].
        rechecks: bool,
    },
    /// The replica does not take the owner's messages from this server.
    Decline,
    /// The server wants to know which messages of the topic with this key the replica has.
    Ask(String),
    /// The records since the last answer list the messages that were asked for.
    Listed,
    /// The nodes to which the server copies the stream's owner.
    Holders(Vec<u64>),
    /// The sender retires, and the receiver will have the only copy.
    Leaving,
    /// The sender has read the backlog back since, and found no damage.
    Intact,
    /// The replica has been told to stop. The server repeats it once it no longer counts on the replica.
    Stopping,
    /// Journal records follow, `len` bytes long.
    Records {
        /// The stamp that each record carries.
        stamp: u64,
        /// Bytes that follow.
        len: u32,
    },
    /// The replica confirms this number once everything before it is synced.
    Mark(u64),
    /// The replica keeps nothing for this server, for this reason.
    Refuse(String),
    /// The replica may drop an owner's copies.
    Release(u64),
    /// The replica retains history, and has room for this many more bytes of it.
    Room(u64),
    /// The server asks which history the replica retains.
    Audit,
    /// The same, as changes to the answer to the last recheck, whose asks still stand.
    Recheck,
    /// The topic with this key is no longer asked for, or no longer listed.
    Unlist(String),
    /// Something that newer nodes send; skip it.
    Later,
}

/// The bytes are not a frame, or a longer one than is accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the peer violated the replication protocol")]
pub struct InvalidReplicationFrame;

impl Frame {
    /// Append the frame. The content of records has to follow.
    pub fn put(&self, out: &mut Vec<u8>) {
        let (kind, content, more) = match self {
            Self::Open { generation, owners } => {
                let mut content = vec![VERSION];
                content.extend_from_slice(&generation.to_le_bytes());
                content.extend(words(owners));
                // The flags are what is too short for another owner. Flag 1 is always set.
                content.push(1);
                (1, content, 0)
            }
            Self::Records { stamp, len } => (2, stamp.to_le_bytes().to_vec(), *len),
            Self::Mark(number) => (3, number.to_le_bytes().to_vec(), 0),
            Self::Refuse(why) => (4, why.chars().take(1_000).collect::<String>().into_bytes(), 0),
            Self::Release(owner) => (5, owner.to_le_bytes().to_vec(), 0),
            Self::Room(bytes) => (6, bytes.to_le_bytes().to_vec(), 0),
            Self::Audit => (7, Vec::new(), 0),
            Self::OpenFor { generation, owner } => (8, words(&[*generation, *owner]), 0),
            Self::Welcome { is_full, rechecks } => {
                (9, vec![u8::from(*is_full) | (u8::from(*rechecks) << 1)], 0)
            }
            Self::Decline => (10, Vec::new(), 0),
            Self::Ask(key) => (11, key.clone().into_bytes(), 0),
            Self::Listed => (12, Vec::new(), 0),
            Self::Holders(nodes) => (13, words(nodes), 0),
            Self::Leaving => (14, Vec::new(), 0),
            Self::Intact => (15, Vec::new(), 0),
            Self::Stopping => (16, Vec::new(), 0),
            Self::Recheck => (17, Vec::new(), 0),
            Self::Unlist(key) => (18, key.clone().into_bytes(), 0),
            Self::Later => return,
        };
        out.push(kind);
        let len = u32::try_from(content.len()).unwrap_or(SHORT_MAX).saturating_add(more);
        out.extend_from_slice(&len.to_le_bytes());
        out.extend_from_slice(&content);
    }

    /// Read the frame at the start of `input`, and how many bytes it takes, the content of records left out. `None` if
    /// more bytes are needed. Records may be up to `records_max` bytes long.
    ///
    /// # Errors
    /// The bytes are not a frame.
    pub fn decode(input: &[u8], records_max: u32) -> Result<Option<(Self, usize)>, InvalidReplicationFrame> {
        let Some((&[kind, len @ ..], rest)) = input.split_first_chunk::<HEAD>() else { return Ok(None) };
        let len = u32::from_le_bytes(len);
        if kind == 2 {
            let Some(len) = len.checked_sub(8).filter(|len| *len <= records_max) else {
                return Err(InvalidReplicationFrame);
            };
            return Ok(rest
                .first_chunk()
                .map(|stamp| (Self::Records { stamp: u64::from_le_bytes(*stamp), len }, HEAD + 8)));
        }
        if len > SHORT_MAX {
            return Err(InvalidReplicationFrame);
        }
        let Some(content) = rest.get(..len as usize) else { return Ok(None) };
        let number =
            || content.first_chunk().map(|bytes| u64::from_le_bytes(*bytes)).ok_or(InvalidReplicationFrame);
        let frame = match kind {
            1 => Self::open(content).ok_or(InvalidReplicationFrame)?,
            3 => Self::Mark(number()?),
            4 => Self::Refuse(String::from_utf8_lossy(content).into_owned()),
            5 => Self::Release(number()?),
            6 => Self::Room(number()?),
            7 => Self::Audit,
            8 => match numbers(content)[..] {
                [generation, owner, ..] => Self::OpenFor { generation, owner },
                _ => return Err(InvalidReplicationFrame),
            },
            9 => Self::Welcome { is_full: has_flag(content, 1), rechecks: has_flag(content, 2) },
            10 => Self::Decline,
            11 => Self::Ask(String::from_utf8_lossy(content).into_owned()),
            12 => Self::Listed,
            13 => Self::Holders(numbers(content)),
            14 => Self::Leaving,
            15 => Self::Intact,
            16 => Self::Stopping,
            17 => Self::Recheck,
            18 => Self::Unlist(String::from_utf8_lossy(content).into_owned()),
            _ => Self::Later,
        };
        Ok(Some((frame, HEAD + len as usize)))
    }

    fn open(content: &[u8]) -> Option<Self> {
        let (&VERSION, content) = content.split_first()? else { return None };
        let (generation, owners) = content.split_first_chunk()?;
        Some(Self::Open { generation: u64::from_le_bytes(*generation), owners: numbers(owners) })
    }
}

fn words(numbers: &[u64]) -> Vec<u8> {
    numbers.iter().take(OWNERS_MAX).flat_map(|number| number.to_le_bytes()).collect()
}

fn numbers(words: &[u8]) -> Vec<u64> {
    words.as_chunks().0.iter().take(OWNERS_MAX).map(|word| u64::from_le_bytes(*word)).collect()
}

fn has_flag(flags: &[u8], flag: u8) -> bool {
    flags.first().is_some_and(|flags| flags & flag != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(frame: &Frame) -> Vec<u8> {
        let mut out = Vec::new();
        frame.put(&mut out);
        out
    }

    #[test]
    fn golden_frames() {
        let golden: [(Frame, &[u8]); 20] = [
            (
                Frame::Open { generation: 2, owners: vec![1, 3] },
                b"\x01\x1a\0\0\0\x01\x02\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\x01",
            ),
            (Frame::Records { stamp: 7, len: 3 }, b"\x02\x0b\0\0\0\x07\0\0\0\0\0\0\0"),
            (
                Frame::Open { generation: 2, owners: vec![1] },
                b"\x01\x12\0\0\0\x01\x02\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x01",
            ),
            (
                Frame::OpenFor { generation: 2, owner: 3 },
                b"\x08\x10\0\0\0\x02\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0",
            ),
            (Frame::Welcome { is_full: true, rechecks: false }, b"\x09\x01\0\0\0\x01"),
            (Frame::Welcome { is_full: false, rechecks: true }, b"\x09\x01\0\0\0\x02"),
            (Frame::Recheck, b"\x11\0\0\0\0"),
            (Frame::Unlist("t".to_owned()), b"\x12\x01\0\0\0t"),
            (Frame::Decline, b"\x0a\0\0\0\0"),
            (Frame::Ask("t".to_owned()), b"\x0b\x01\0\0\0t"),
            (Frame::Listed, b"\x0c\0\0\0\0"),
            (Frame::Holders(vec![4]), b"\x0d\x08\0\0\0\x04\0\0\0\0\0\0\0"),
            (Frame::Leaving, b"\x0e\0\0\0\0"),
            (Frame::Intact, b"\x0f\0\0\0\0"),
            (Frame::Stopping, b"\x10\0\0\0\0"),
            (Frame::Room(9), b"\x06\x08\0\0\0\x09\0\0\0\0\0\0\0"),
            (Frame::Audit, b"\x07\0\0\0\0"),
            (Frame::Mark(9), b"\x03\x08\0\0\0\x09\0\0\0\0\0\0\0"),
            (Frame::Refuse("no".to_owned()), b"\x04\x02\0\0\0no"),
            (Frame::Release(5), b"\x05\x08\0\0\0\x05\0\0\0\0\0\0\0"),
        ];
        for (frame, golden) in golden {
            assert_eq!(bytes(&frame), golden);
            assert_eq!(Frame::decode(golden, 100), Ok(Some((frame, golden.len()))));
            for cut in 0..golden.len() {
                assert_eq!(Frame::decode(&golden[..cut], 100), Ok(None), "{cut}");
            }
        }
    }

    #[test]
    fn what_is_too_long_or_too_short_is_refused_and_what_is_new_is_skipped() {
        let records = bytes(&Frame::Records { stamp: 7, len: 101 });
        assert_eq!(Frame::decode(&records, 100), Err(InvalidReplicationFrame));
        for bad in
            [b"\x02\x07\0\0\0".as_slice(), b"\x03\0\0\x01\x01", b"\x03\x01\0\0\0x", b"\x01\x01\0\0\0\x02"]
        {
            assert_eq!(Frame::decode(bad, 100), Err(InvalidReplicationFrame), "{bad:?}");
        }
        assert_eq!(Frame::decode(b"\x63\x01\0\0\0x", 100), Ok(Some((Frame::Later, 6))));
    }
}
