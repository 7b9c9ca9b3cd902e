//! How a stream between two nodes begins: which node asks for what, in which cluster.
//!
//! ```text
//! hello   version u8 = 1 | purpose u8 | node u64 LE | length u8 | cluster name, 1 to 255 bytes of UTF-8
//! answer  one byte, see Answer
//! ```
//!
//! Blobs follow, each a length (u32 LE) and that many bytes. By then TLS has proved that both nodes know the
//! cluster's secret. The hello tells apart two clusters with the same authority.
//!
//! **How it grows.** A new feature gets its own purpose. A node answers [`Answer::Unknown`] to a purpose that it
//! does not know, and the caller then skips the node. An addition to an existing purpose
//! may be used on a connection whose version has it: each end offers its [`VERSIONS`] in the handshake (ALPN), and
//! the highest version that both have applies to the connection.

use std::ops::RangeInclusive;

/// The versions of the peer protocol that this program offers.
///
/// Those below [`MEMBERS_SPEAK`] serve only for an [exchange](Purpose::Exchange), which is the same in all. From it a node learns
/// the release of a peer that is too old, and so can turn it away with the reason.
pub const VERSIONS: RangeInclusive<u8> = 1..=5;
/// The lowest version of any member.
pub const MEMBERS_SPEAK: u8 = 5;

/// Version of the hello.
const VERSION: u8 = 1;
/// Length of a hello before the cluster name, in bytes.
pub const HELLO_HEAD: usize = 11;

/// What a stream is for. The values are those of the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Exchange what both nodes know of the mesh.
    Exchange = 1,
    /// List and change the cluster's keys.
    Keys = 2,
    /// Consume a channel; see [`relay`](crate::relay).
    Relay = 3,
    /// Check that both ends and the path between them work. Nothing follows the answer.
    Ping = 4,
    /// Tell a node that it is hidden from lookups of a topic. The caller sends the topic's name, and gets an empty
    /// blob.
    Hide = 5,
    /// Have a node answer an HTTP request for itself alone. The caller sends the method, a space, and path and query;
    /// it gets the status (u16 LE) and the body. A line feed and a body may follow the query.
    Ask = 6,
    /// Keep copies of the caller's messages; see [`replication`](crate::replication).
    Copy = 7,
    /// Get a pass for a [`trunk`](crate::trunk).
    Trunk = 8,
    /// Tell a node something ahead of gossip. The caller sends a piece of the catalogue's news, and gets an empty blob once
    /// the node has acted on it.
    News = 9,
    /// Have a node follow a change before its user gets an answer: see `node/mesh/cluster/src/changes/barrier`.
    Barrier = 10,
    /// Compare clocks. The caller gets a blob: the node's time in milliseconds since 1970 (u64 LE), and 1 if the node is sure
    /// to have the mesh's policies, or else 0. Up to 120 ids follow (u64 LE): members that are down, and that a
    /// majority has outlived.
    Clock = 11,
    /// Ask a node to open links; see [`invitation`](crate::invitation).
    Invite = 12,
    /// Forward publishes to the home of their topic, or ask what earlier homes have left: see `node/mesh/homes`.
    Home = 13,
    /// Ask for a share of a channel's `rate` and `concurrency`: see `node/mesh/throttle`.
    Throttle = 14,
}

/// The caller's first message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// What the stream is for.
    pub purpose: Purpose,
    /// The caller's node id.
    pub node: u64,
    /// The caller's cluster.
    pub cluster: String,
}

/// The answer to a hello.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The stream may continue.
    Welcome,
    /// The hello names another cluster.
    OtherCluster,
    /// A version or purpose that this side does not know.
    Unknown,
    /// Too many such streams are open; try again later.
    Busy,
}

/// The bytes are not a hello that this program can read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the stream does not begin with bruit's handshake")]
pub struct InvalidHello;

impl Hello {
    /// Return the bytes to send. A cluster name longer than 255 bytes is cut, and then matches no cluster.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let cluster = self.cluster.as_bytes();
        let len = u8::try_from(cluster.len()).unwrap_or(u8::MAX);
        let mut bytes = vec![VERSION, self.purpose as u8];
        bytes.extend_from_slice(&self.node.to_le_bytes());
        bytes.push(len);
        bytes.extend_from_slice(cluster.get(..usize::from(len)).unwrap_or_default());
        bytes
    }

    /// Return the length of the cluster name that follows this head.
    ///
    /// # Errors
    /// The version is unknown, or the name is empty.
    pub fn name_len(head: &[u8; HELLO_HEAD]) -> Result<usize, InvalidHello> {
        match *head {
            [VERSION, .., len] if len > 0 => Ok(usize::from(len)),
            _ => Err(InvalidHello),
        }
    }

    /// Read a hello whose name has the length that [`name_len`](Self::name_len) returned.
    ///
    /// # Errors
    /// The version, purpose or name cannot be read.
    pub fn parse(head: &[u8; HELLO_HEAD], name: &[u8]) -> Result<Self, InvalidHello> {
        let [VERSION, purpose, node @ .., len] = *head else { return Err(InvalidHello) };
        let cluster = std::str::from_utf8(name).map_err(|_| InvalidHello)?;
        if name.len() != usize::from(len) {
            return Err(InvalidHello);
        }
        let purpose = Purpose::of(purpose).ok_or(InvalidHello)?;
        Ok(Self { purpose, node: u64::from_le_bytes(node), cluster: cluster.to_owned() })
    }
}

impl Purpose {
    pub(crate) fn of(code: u8) -> Option<Self> {
        let all = [
            Self::Exchange,
            Self::Keys,
            Self::Relay,
            Self::Ping,
            Self::Hide,
            Self::Ask,
            Self::Copy,
            Self::Trunk,
            Self::News,
            Self::Barrier,
            Self::Clock,
            Self::Invite,
            Self::Home,
            Self::Throttle,
        ];
        all.into_iter().find(|purpose| *purpose as u8 == code)
    }
}

impl Answer {
    /// The byte to send.
    #[must_use]
    pub const fn code(self) -> u8 {
        match self {
            Self::Welcome => 0,
            Self::OtherCluster => 1,
            Self::Unknown => 2,
            Self::Busy => 3,
        }
    }

    /// Read the byte. A byte that is not known means [`Unknown`](Self::Unknown).
    #[must_use]
    pub const fn of(code: u8) -> Self {
        match code {
            0 => Self::Welcome,
            1 => Self::OtherCluster,
            3 => Self::Busy,
            _ => Self::Unknown,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(bytes: &[u8]) -> Result<Hello, InvalidHello> {
        let (head, rest) = bytes.split_first_chunk().ok_or(InvalidHello)?;
        let len = Hello::name_len(head)?;
        Hello::parse(head, rest.get(..len).ok_or(InvalidHello)?)
    }

    #[test]
    fn golden_hello() {
        let hello =
            Hello { purpose: Purpose::Exchange, node: 0x0102_0304_0506_0708, cluster: "bruit".to_owned() };
        let golden = b"\x01\x01\x08\x07\x06\x05\x04\x03\x02\x01\x05bruit";
        assert_eq!(hello.to_bytes(), golden);
        assert_eq!(read(golden), Ok(hello));
        for (place, bad) in [(0, 2), (0, 0), (1, 0), (1, 0xff), (10, 0), (11, 0xff)] {
            let mut bytes = golden.to_vec();
            bytes[place] = bad;
            assert_eq!(read(&bytes), Err(InvalidHello), "{place}");
        }
        for cut in 0..golden.len() {
            assert_eq!(read(&golden[..cut]), Err(InvalidHello), "{cut}");
        }
    }

    #[test]
    fn a_purpose_keeps_its_number() {
        let purposes = [
            Purpose::Exchange,
            Purpose::Keys,
            Purpose::Relay,
            Purpose::Ping,
            Purpose::Hide,
            Purpose::Ask,
            Purpose::Copy,
            Purpose::Trunk,
            Purpose::News,
            Purpose::Barrier,
            Purpose::Clock,
            Purpose::Invite,
            Purpose::Home,
            Purpose::Throttle,
        ];
        for (code, purpose) in (1..).zip(purposes) {
            assert_eq!((purpose as u8, Purpose::of(code)), (code, Some(purpose)));
        }
        assert!((purposes.len() as u8 + 1..=255).chain([0]).all(|code| Purpose::of(code).is_none()));
    }

    #[test]
    fn answers_that_are_not_known_are_no_welcome() {
        for answer in [Answer::Welcome, Answer::OtherCluster, Answer::Unknown, Answer::Busy] {
            assert_eq!(Answer::of(answer.code()), answer);
        }
        assert!((4..=255).all(|code| Answer::of(code) == Answer::Unknown));
    }
}
