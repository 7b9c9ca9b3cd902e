//! Who a node is: a random number drawn once, and a count of its starts.

use bruit_wire::WallMs;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};
use std::str::FromStr;

/// A node's name for life: 64 random bits, written as 16 lower-case hex characters.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Debug, derive_more::Display, Default,
)]
#[debug("NodeId({self})")]
#[display("{_0:016x}")]
pub struct NodeId(u64);

impl NodeId {
    /// Return the id of the node that drew `random`.
    pub const fn new(random: u64) -> Self {
        Self(random)
    }

    /// Return all 64 bits.
    pub const fn bits(self) -> u64 {
        self.0
    }

    /// Return the low 16 bits, which stand for the node in the ids of its messages. Two nodes may share them.
    pub const fn tag(self) -> u16 {
        self.0 as u16
    }
}

/// The text is not a node id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a node id is 16 characters, each one of 0-9 or a-f")]
pub struct InvalidNodeId;

impl FromStr for NodeId {
    type Err = InvalidNodeId;

    fn from_str(text: &str) -> Result<Self, InvalidNodeId> {
        parse_hex(text).map(Self).ok_or(InvalidNodeId)
    }
}

impl Serialize for NodeId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match serializer.is_human_readable() {
            true => serializer.collect_str(self),
            false => self.0.to_le_bytes().serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for NodeId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if !deserializer.is_human_readable() {
            return <[u8; 8]>::deserialize(deserializer).map(|bytes| Self(u64::from_le_bytes(bytes)));
        }
        String::deserialize(deserializer)?.parse().map_err(D::Error::custom)
    }
}

/// The unit of time in short generations, ms. They last until 2094.
const TICK: u64 = 16_000;
/// Where short generations begin: 1 January 2026, in ms since 1970.
const TICKS_SINCE: u64 = 1_767_225_600_000;

/// What a node keeps on disk about itself, so that others recognise it and know that it was away.
///
/// The file is one line of text that people can read:
///
/// ```text
/// bruit-identity 1 node=0123456789abcdef generation=000000000000002a
/// ```
///
/// The line has one spelling and one length, so that a cut or overwritten file is noticed. It has no checksum: the
/// node replaces the whole file at each start, before it takes any data.
///
/// A newer version may add lines such as `name=value`. This version drops them when it writes the file, so
/// anything that must not be lost needs another version in the first line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The node's name, drawn at its first start.
    pub id: NodeId,
    /// Rises with each start, the first time being 1. Of two statements by a node, the one from the higher generation is
    /// newer. Some builds of 0.1.0 have stored the time in milliseconds, and such a *long* one goes on that way.
    pub generation: u64,
}

/// The stored identity cannot be used. The node must not start: under a new name it would lose the ids of its
/// messages. The file was not touched.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IdentityError {
    /// A newer program wrote the file.
    #[error(
        "the node's identity is of version {version}, and this program reads version 1: start the newer program that wrote it"
    )]
    UnknownVersion {
        /// The version named in the file.
        version: u32,
    },
    /// No program wrote this content.
    #[error(
        "the node's identity is damaged (found {len} bytes, starting {start:?}): restore the file from a backup; or, if this node's messages may be lost, move its data directory away and start afresh"
    )]
    Damaged {
        /// The length of the content in bytes.
        len: usize,
        /// The first few bytes, with anything that is not text replaced.
        start: String,
    },
}

impl Identity {
    /// The name of the file in the data directory.
    pub const FILE: &str = "node";

    /// The last generation that counts in ticks. Later ones count in milliseconds.
    pub(crate) const SHORT_LAST: u64 = (1 << 28) - 1;

    /// So many starts in a row have generations that differ modulo this number.
    pub const TURNS: u64 = 4;

    /// Length of the line in bytes, with its newline.
    pub const LEN: usize = "bruit-identity 1 node=0123456789abcdef generation=0123456789abcdef\n".len();

    /// Return the identity of a node that starts for the first time and has drawn `random`.
    pub const fn first(random: u64) -> Self {
        Self { id: NodeId::new(random), generation: 1 }
    }

    /// Return the identity of the same node after one more start, at the time `wall_ms`. Write it to disk before the node
    /// speaks to others.
    #[must_use]
    pub const fn restarted(self, WallMs(wall_ms): WallMs) -> Self {
        let next = self.generation.saturating_add(1);
        // A count alone would repeat what others remember if the disk was set back to an earlier state.
        let clock = if next > Self::SHORT_LAST {
            wall_ms
        } else {
            let ticks = wall_ms.saturating_sub(TICKS_SINCE) / TICK;
            // A clock that is wrong must not use all short generations up.
            if ticks > Self::SHORT_LAST / 2 { Self::SHORT_LAST / 2 } else { ticks }
        };
        let passed = clock.saturating_sub(next) / Self::TURNS * Self::TURNS;
        Self { id: self.id, generation: next.saturating_add(passed) }
    }

    /// Return the line to keep, [`LEN`](Self::LEN) bytes with its newline.
    pub fn to_bytes(self) -> Vec<u8> {
        format!("bruit-identity 1 node={} generation={:016x}\n", self.id, self.generation).into_bytes()
    }

    /// Read what [`to_bytes`](Self::to_bytes) wrote.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, IdentityError> {
        let (line, more) = bytes.split_at_checked(Self::LEN).unwrap_or((bytes, &[]));
        let text = std::str::from_utf8(line).map_err(|_| damaged(bytes))?;
        let (version, fields) = text
            .strip_prefix("bruit-identity ")
            .and_then(|rest| rest.split_once(' '))
            .and_then(|(version, fields)| Some((version.parse::<u32>().ok()?, fields)))
            .ok_or_else(|| damaged(bytes))?;
        if version != 1 {
            return Err(IdentityError::UnknownVersion { version });
        }
        let identity = parse_fields(fields).ok_or_else(|| damaged(bytes))?;
        // There is only one spelling: anything else that parses has been altered.
        let is_whole = identity.to_bytes() == line && are_lines(more);
        if is_whole { Ok(identity) } else { Err(damaged(bytes)) }
    }
}

/// Whether `bytes` consists of whole lines such as `name=value`.
fn are_lines(bytes: &[u8]) -> bool {
    let is_field = |line: &[u8]| {
        let text = line.strip_suffix(b"\n").filter(|text| text.contains(&b'='));
        text.is_some_and(|text| text.iter().all(|byte| matches!(byte, b' '..=b'~')))
    };
    bytes.split_inclusive(|byte| *byte == b'\n').all(is_field)
}

fn parse_fields(fields: &str) -> Option<Identity> {
    let (id, generation) = fields.strip_prefix("node=")?.split_once(" generation=")?;
    let id = NodeId(parse_hex(id)?);
    let generation = parse_hex(generation.strip_suffix('\n')?).filter(|generation| *generation > 0)?;
    Some(Identity { id, generation })
}

fn damaged(bytes: &[u8]) -> IdentityError {
    let start = bytes.get(..24).unwrap_or(bytes);
    IdentityError::Damaged { len: bytes.len(), start: String::from_utf8_lossy(start).into_owned() }
}

/// Parse sixteen lower-case hex characters, and no other spelling.
fn parse_hex(text: &str) -> Option<u64> {
    crate::hex::decode(text).map(u64::from_be_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOLDEN: &[u8] = b"bruit-identity 1 node=0123456789abcdef generation=000000000000002a\n";

    #[test]
    fn golden_identity() {
        let identity = Identity { id: NodeId::new(0x0123_4567_89ab_cdef), generation: 42 };
        assert_eq!(identity.to_bytes(), GOLDEN);
        assert_eq!(Identity::from_bytes(GOLDEN), Ok(identity));
        assert_eq!(GOLDEN.len(), Identity::LEN);
    }

    #[test]
    fn generations_rise_with_each_start_and_the_name_stays() {
        let first = Identity::first(7);
        assert_eq!((first.id, first.generation), (NodeId::new(7), 1));
        assert_eq!(first.restarted(WallMs::ZERO), Identity { id: first.id, generation: 2 });
        let at = |ticks| TICKS_SINCE + ticks * TICK;
        let later = first.restarted(WallMs(at(1_000)));
        assert_eq!((later.generation, later.restarted(WallMs::ZERO).generation), (998, 999));
        assert!(
            first.restarted(WallMs(at(2_000))).generation > later.restarted(WallMs(at(1_500))).generation,
            "the disk was set back"
        );
        assert!(
            first.restarted(WallMs(u64::MAX)).restarted(WallMs(u64::MAX)).generation < Identity::SHORT_LAST,
            "the clock is wrong"
        );
        let long = Identity { generation: 1_798_000_000_000, ..first };
        assert_eq!(long.restarted(WallMs(1_798_000_000_400)).generation, 1_798_000_000_397);
        let last = Identity { generation: u64::MAX, ..first };
        assert_eq!(last.restarted(WallMs::ZERO), last);
        for identity in [first, last, Identity::first(u64::MAX)] {
            assert_eq!(Identity::from_bytes(&identity.to_bytes()), Ok(identity));
        }
    }

    #[test]
    fn every_cut_and_every_flipped_bit_outside_the_numbers_is_noticed() {
        for cut in 0..GOLDEN.len() {
            let found = Identity::from_bytes(&GOLDEN[..cut]);
            assert!(matches!(found, Err(IdentityError::Damaged { len, .. }) if len == cut), "{found:?}");
        }
        for place in 0..GOLDEN.len() {
            for bit in 0..8 {
                let mut bytes = GOLDEN.to_vec();
                bytes[place] ^= 1 << bit;
                match Identity::from_bytes(&bytes) {
                    Ok(identity) => assert_eq!(identity.to_bytes(), bytes, "a hex digit became another"),
                    Err(IdentityError::UnknownVersion { .. }) => assert_eq!(place, 15),
                    Err(IdentityError::Damaged { .. }) => {}
                }
            }
        }
        for bytes in [&b""[..], &[0; 67], &[0xff; 4096], &[GOLDEN, b"\n"].concat()] {
            assert!(matches!(Identity::from_bytes(bytes), Err(IdentityError::Damaged { .. })));
        }
        let never_started = b"bruit-identity 1 node=0123456789abcdef generation=0000000000000000\n";
        assert!(Identity::from_bytes(never_started).is_err());
    }

    #[test]
    fn lines_of_a_newer_version_are_skipped_if_they_are_whole() {
        let newer = [GOLDEN, b"holders=1 2\nborn=2027\n"].concat();
        assert_eq!(Identity::from_bytes(&newer), Identity::from_bytes(GOLDEN));
        for cut in GOLDEN.len() + 1..newer.len() {
            let is_whole = newer[cut - 1] == b'\n';
            assert_eq!(Identity::from_bytes(&newer[..cut]).is_ok(), is_whole, "cut at {cut}");
        }
    }

    #[test]
    fn errors_say_what_to_do_and_stay_short() {
        let newer = Identity::from_bytes(b"bruit-identity 2 whatever comes\n").unwrap_err();
        assert_eq!(newer, IdentityError::UnknownVersion { version: 2 });
        assert!(newer.to_string().contains("start the newer program"));
        let damaged = Identity::from_bytes(&[0; 100_000]).unwrap_err().to_string();
        assert!(damaged.contains("100000 bytes") && damaged.contains("restore the file from a backup"));
        assert!(damaged.len() < 400, "{damaged}");
    }

    #[test]
    fn node_ids_have_one_spelling() {
        let id: NodeId = "0123456789abcdef".parse().unwrap();
        assert_eq!((id.bits(), id.tag()), (0x0123_4567_89ab_cdef, 0xcdef));
        assert_eq!(id.to_string(), "0123456789abcdef");
        assert_eq!(NodeId::new(1).to_string(), "0000000000000001");
        for bad in ["", "0", "0123456789ABCDEF", "+123456789abcdef", "0123456789abcdef0", "0123456789abcdé"]
        {
            assert_eq!(bad.parse::<NodeId>(), Err(InvalidNodeId), "{bad}");
        }
    }
}
