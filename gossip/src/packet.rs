//! The kinds of datagrams, and how they are written.
//!
//! ```text
//! version 1 | kind | content
//! kind 0, swim:   u16 length, foca's packet, news to the end
//! kind 1, news:   news to the end
//! kind 2, look:   nonce, whether the peer is suspected and in which incarnation, the peer that is asked
//! kind 3, looked: nonce, incarnation and identity of the node that answers
//! kind 4, revive: the peer that is believed dead
//! kinds 6 and 7:  see `clones`
//! a piece of news: u16 length, tag, content
//! ```
//!
//! **How it grows.** The *first* pieces of news have tags below [`LATER`]. All others follow an impossible length,
//! [`END_OF_FIRST`]. A node skips kinds, tags and trailing bytes that it does not know. So no node needs to know a
//! peer's version, and an upgrade can be taken back at any time. `golden` checks the bytes.

use bytes::Bytes;
use foca::Incarnation;

use crate::{
    NodeId, Peer,
    codec::{GENERATION_MAX, put_peer, put_varint, take, take_byte, take_peer, take_slice, take_varint},
    event::DATAGRAM_MAX,
};

pub(crate) const VERSION: u8 = 1;
/// Longest piece of news, with its tag.
pub(crate) const ITEM_MAX: usize = 420;
/// Lowest tag of the news that follows [`END_OF_FIRST`].
const LATER: u8 = 4;
/// Stands in place of a length, between the first pieces of news and the later ones.
const END_OF_FIRST: u16 = u16::MAX;

/// A parsed datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Datagram<'a> {
    /// foca's packet, with news behind it.
    Swim { packet: &'a [u8], items: Items<'a> },
    /// Nothing but news.
    News(Items<'a>),
    /// A peer asks whether this node is there.
    Look(Look),
    /// The answer to a look.
    Looked { nonce: u32, peer: Peer, incarnation: Incarnation },
    /// Some node believes that the receiver is dead.
    Revive(Peer),
    /// The sender drops what `node` sends, because it remembers a later life: by its generation as a member, and by
    /// the one in its seals.
    Outlived { node: NodeId, generation: u64, sealed: u64 },
    /// A kind that only newer nodes know.
    Later,
}

/// Asks a node whether it is there, outside foca's probes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Look {
    /// Comes back in the answer.
    pub(crate) nonce: u32,
    /// The peer that is asked.
    pub(crate) subject: Peer,
    /// Set if the peer is suspected, so that it learns this from the first node that can reach it.
    pub(crate) suspected: Option<Incarnation>,
}

impl<'a> Datagram<'a> {
    /// Parse a datagram. Return `None` if no node wrote it.
    pub(crate) fn parse(mut bytes: &'a [u8]) -> Option<Self> {
        let rest = &mut bytes;
        if take_byte(rest)? != VERSION {
            return None;
        }
        Some(match take_byte(rest)? {
            0 => {
                let len = u16::from_le_bytes(take(rest)?);
                let packet = take_slice(rest, len.into())?;
                Self::Swim { packet, items: Items { rest } }
            }
            1 => Self::News(Items { rest }),
            2 => {
                let nonce = u32::from_le_bytes(take(rest)?);
                let suspected = match take_byte(rest)? {
                    0 => None,
                    _ => Some(take_varint(rest)?.try_into().ok()?),
                };
                Self::Look(Look { nonce, suspected, subject: take_peer(rest)? })
            }
            3 => {
                let nonce = u32::from_le_bytes(take(rest)?);
                let incarnation = take_varint(rest)?.try_into().ok()?;
                Self::Looked { nonce, incarnation, peer: take_peer(rest)? }
            }
            4 => Self::Revive(take_peer(rest)?),
            5 => {
                let node = NodeId::new(u64::from_le_bytes(take(rest)?));
                let mut generation = || take_varint(rest).filter(|generation| *generation < GENERATION_MAX);
                Self::Outlived { node, generation: generation()?, sealed: generation()? }
            }
            _ => Self::Later,
        })
    }
}

pub(crate) fn look(look: &Look) -> Bytes {
    let mut out = vec![VERSION, 2];
    out.extend_from_slice(&look.nonce.to_le_bytes());
    match look.suspected {
        None => out.push(0),
        Some(incarnation) => {
            out.push(1);
            put_varint(&mut out, incarnation.into());
        }
    }
    put_peer(&mut out, &look.subject);
    out.into()
}

pub(crate) fn looked(nonce: u32, peer: &Peer, incarnation: Incarnation) -> Bytes {
    let mut out = vec![VERSION, 3];
    out.extend_from_slice(&nonce.to_le_bytes());
    put_varint(&mut out, incarnation.into());
    put_peer(&mut out, peer);
    out.into()
}

pub(crate) fn revive(peer: &Peer) -> Bytes {
    let mut out = vec![VERSION, 4];
    put_peer(&mut out, peer);
    out.into()
}

pub(crate) fn outlived(node: NodeId, generation: u64, sealed: u64) -> Bytes {
    let mut out = vec![VERSION, 5];
    out.extend_from_slice(&node.bits().to_le_bytes());
    put_varint(&mut out, generation);
    put_varint(&mut out, sealed);
    out.into()
}

/// A datagram in the making, of a kind that carries news.
#[derive(Debug)]
pub(crate) struct Builder {
    bytes: Vec<u8>,
    start: usize,
    /// The news that follows [`END_OF_FIRST`].
    later: Vec<u8>,
}

impl Builder {
    pub(crate) fn swim(packet: &[u8]) -> Self {
        let mut bytes = Vec::with_capacity(DATAGRAM_MAX);
        bytes.extend_from_slice(&[VERSION, 0]);
        bytes.extend_from_slice(&(packet.len() as u16).to_le_bytes());
        bytes.extend_from_slice(packet);
        let start = bytes.len();
        Self { bytes, start, later: Vec::new() }
    }

    pub(crate) fn news() -> Self {
        let mut bytes = Vec::with_capacity(DATAGRAM_MAX);
        bytes.extend_from_slice(&[VERSION, 1]);
        Self { bytes, start: 2, later: Vec::new() }
    }

    /// Return how long the next piece of news may be.
    pub(crate) const fn room(&self) -> usize {
        let used = self.bytes.len() + size_of_val(&END_OF_FIRST) + self.later.len();
        DATAGRAM_MAX.saturating_sub(used).saturating_sub(2)
    }

    /// Add a piece of news, which must fit.
    pub(crate) fn push(&mut self, item: &[u8]) {
        debug_assert!(item.len() <= self.room());
        let is_later = item.first().is_some_and(|tag| *tag >= LATER);
        let news = if is_later { &mut self.later } else { &mut self.bytes };
        news.extend_from_slice(&(item.len() as u16).to_le_bytes());
        news.extend_from_slice(item);
    }

    pub(crate) const fn has_news(&self) -> bool {
        self.bytes.len() > self.start || !self.later.is_empty()
    }

    pub(crate) fn finish(mut self) -> Bytes {
        if !self.later.is_empty() {
            self.bytes.extend_from_slice(&END_OF_FIRST.to_le_bytes());
            self.bytes.extend_from_slice(&self.later);
        }
        self.bytes.into()
    }
}

/// An iterator over pieces of news. It ends early where they are cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Items<'a> {
    rest: &'a [u8],
}

impl<'a> Items<'a> {
    pub(crate) const fn new(rest: &'a [u8]) -> Self {
        Self { rest }
    }
}

impl<'a> Iterator for Items<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        let mut len = u16::from_le_bytes(take(&mut self.rest)?);
        while len == END_OF_FIRST {
            len = u16::from_le_bytes(take(&mut self.rest)?);
        }
        take_slice(&mut self.rest, len.into())
    }
}

/// A piece of news.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Item<'a> {
    /// News of the catalogue, which alone can read it.
    Catalogue(&'a [u8]),
    /// A node could not reach another one. The more nodes say so, the less likely it is that the accuser is at
    /// fault.
    Accuse { accuser: NodeId, subject: Peer, incarnation: Incarnation },
    /// A node has left because it was told to.
    Left(Peer),
    /// What the sender knows, as two hashes. Never passed on.
    Summary { members: u64, catalogue: u64 },
    /// A [note](crate::catalogue).
    Note(&'a [u8]),
    /// A hash of the sender's notes. Never passed on.
    Notes(u64),
    /// A member that has been down for this many seconds, for nodes that started since. Never passed on.
    Down { peer: Peer, seconds: u64 },
    /// The same for one that has left, and not retired.
    Stopped { peer: Peer, seconds: u64 },
    /// News that only newer nodes know.
    Later,
}

impl<'a> Item<'a> {
    pub(crate) fn parse(mut bytes: &'a [u8]) -> Option<Self> {
        let rest = &mut bytes;
        Some(match take_byte(rest)? {
            0 => Self::Catalogue(rest),
            1 => Self::Accuse {
                accuser: NodeId::new(u64::from_le_bytes(take(rest)?)),
                incarnation: take_varint(rest)?.try_into().ok()?,
                subject: take_peer(rest)?,
            },
            2 => Self::Left(take_peer(rest)?),
            3 => Self::Summary {
                members: u64::from_le_bytes(take(rest)?),
                catalogue: u64::from_le_bytes(take(rest)?),
            },
            LATER => Self::Note(rest),
            5 => Self::Notes(u64::from_le_bytes(take(rest)?)),
            6 => Self::Down { seconds: take_varint(rest)?, peer: take_peer(rest)? },
            7 => Self::Stopped { seconds: take_varint(rest)?, peer: take_peer(rest)? },
            _ => Self::Later,
        })
    }

    pub(crate) fn to_bytes(self) -> Bytes {
        let mut out = Vec::with_capacity(32);
        match self {
            Self::Catalogue(bytes) => {
                out.push(0);
                out.extend_from_slice(bytes);
            }
            Self::Accuse { accuser, subject, incarnation } => {
                out.push(1);
                out.extend_from_slice(&accuser.bits().to_le_bytes());
                put_varint(&mut out, incarnation.into());
                put_peer(&mut out, &subject);
            }
            Self::Left(peer) => {
                out.push(2);
                put_peer(&mut out, &peer);
            }
            Self::Summary { members, catalogue } => {
                out.push(3);
                out.extend_from_slice(&members.to_le_bytes());
                out.extend_from_slice(&catalogue.to_le_bytes());
            }
            Self::Note(bytes) => {
                out.push(LATER);
                out.extend_from_slice(bytes);
            }
            Self::Notes(hash) => {
                out.push(5);
                out.extend_from_slice(&hash.to_le_bytes());
            }
            Self::Down { peer, seconds } | Self::Stopped { peer, seconds } => {
                out.push(if matches!(self, Self::Down { .. }) { 6 } else { 7 });
                put_varint(&mut out, seconds);
                put_peer(&mut out, &peer);
            }
            // Never written by this version.
            Self::Later => {}
        }
        out.into()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn peer() -> Peer {
        Peer {
            id: NodeId::new(9),
            generation: 300,
            renewal: 2,
            gossip: "[fe80::1]:4160".parse().unwrap(),
            mesh_port: 9000,
        }
    }

    #[test]
    fn every_kind_comes_back() {
        let mut builder = Builder::swim(b"packet");
        assert!(!builder.has_news());
        let items = [
            Item::Catalogue(b"anything"),
            Item::Accuse { accuser: NodeId::new(1), subject: peer(), incarnation: 900 },
            Item::Left(peer()),
            Item::Summary { members: 1, catalogue: u64::MAX },
            Item::Note(b"a note"),
            Item::Notes(7),
        ];
        for item in items {
            builder.push(&item.to_bytes());
        }
        assert!(builder.has_news());
        let bytes = builder.finish();
        let Some(Datagram::Swim { packet: b"packet", items: read }) = Datagram::parse(&bytes) else {
            panic!("{bytes:?}");
        };
        let read: Vec<_> = read.map(|item| Item::parse(item).unwrap()).collect();
        assert_eq!(read, items);
        for suspected in [None, Some(500)] {
            let asked = Look { nonce: 77, subject: peer(), suspected };
            assert_eq!(Datagram::parse(&look(&asked)), Some(Datagram::Look(asked)));
        }
        let answer = Datagram::Looked { nonce: 3, peer: peer(), incarnation: 4 };
        assert_eq!(Datagram::parse(&looked(3, &peer(), 4)), Some(answer));
        assert_eq!(Datagram::parse(&revive(&peer())), Some(Datagram::Revive(peer())));
    }

    #[test]
    fn a_datagram_is_filled_to_its_last_byte_and_no_further() {
        let mut builder = Builder::news();
        builder.push(&[LATER; 100]);
        let room = builder.room();
        builder.push(&vec![0; room]);
        assert_eq!(builder.room(), 0);
        assert_eq!(builder.finish().len(), DATAGRAM_MAX);
    }

    #[test]
    fn what_is_cut_or_has_another_version_is_no_datagram() {
        let bytes = look(&Look { nonce: 77, subject: peer(), suspected: Some(1) });
        for cut in 0..bytes.len() {
            assert_eq!(Datagram::parse(&bytes[..cut]), None, "cut at {cut}");
        }
        let mut other = bytes.to_vec();
        other[0] = 2;
        assert_eq!(Datagram::parse(&other), None);
    }

    #[test]
    fn what_came_later_stands_behind_what_the_first_release_reads() {
        let mut builder = Builder::news();
        builder.push(&Item::Note(b"note").to_bytes());
        builder.push(&Item::Summary { members: 1, catalogue: 2 }.to_bytes());
        builder.push(&Item::Notes(3).to_bytes());
        let golden = b"\x01\x01\x11\0\x03\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\xff\xff\
            \x05\0\x04note\x09\0\x05\x03\0\0\0\0\0\0\0";
        assert_eq!(builder.finish(), &golden[..]);
    }

    #[test]
    fn what_newer_nodes_say_is_stepped_over() {
        let asked = Look { nonce: 77, subject: peer(), suspected: Some(1) };
        let longer = [&look(&asked)[..], b"more"].concat();
        assert_eq!(Datagram::parse(&longer), Some(Datagram::Look(asked)));
        assert_eq!(Datagram::parse(&[VERSION, 200, 1, 2, 3]), Some(Datagram::Later));
        assert_eq!(Item::parse(&[200, 1, 2, 3]), Some(Item::Later));
        let longer = [&Item::Left(peer()).to_bytes()[..], b"more"].concat();
        assert_eq!(Item::parse(&longer), Some(Item::Left(peer())));
    }

    proptest! {
        #[test]
        fn any_bytes_are_read_without_harm(mut bytes: Vec<u8>, kind in 0u8..6) {
            bytes.splice(0..0, [VERSION, kind]);
            if let Some(Datagram::Swim { items, .. } | Datagram::News(items)) = Datagram::parse(&bytes) {
                items.for_each(|item| {
                    Item::parse(item);
                });
            }
        }
    }
}
