//! Which channels have consumers at a node, so that owners know whom to invite.
//!
//! It has to fit a piece of news, so it holds hashes, and above some number of channels it covers all. It may therefore cover a
//! channel that the node does not consume, and never leaves one out.
//!
//! ```text
//! serial u8 | count u8, or 255 for all channels | that many hashes, u16 LE, ascending
//! ```

use std::{collections::BTreeSet, sync::Arc};

use crate::names::text_hash;

/// Most channels that are named.
const HASHES_MAX: usize = 160;
const ALL: u8 = u8::MAX;

/// Stands for the name of a channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChannelHash(u16);

impl ChannelHash {
    /// The result is the same on every node.
    #[must_use]
    pub fn of(topic: &str, channel: &str) -> Self {
        Self(text_hash(topic, Some(channel)) as u16)
    }
}

/// The channels that a node consumes. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Interest {
    serial: u8,
    /// `None` covers all channels.
    hashes: Option<Arc<[ChannelHash]>>,
}

impl Default for Interest {
    fn default() -> Self {
        Self::new(0, [])
    }
}

impl Interest {
    /// A node changes the `serial` to be invited again after it has turned an invitation down.
    #[must_use]
    pub fn new(serial: u8, channels: impl IntoIterator<Item = ChannelHash>) -> Self {
        let mut hashes = BTreeSet::new();
        for hash in channels {
            hashes.insert(hash);
            if hashes.len() > HASHES_MAX {
                return Self { serial, hashes: None };
            }
        }
        Self { serial, hashes: Some(hashes.into_iter().collect()) }
    }

    /// See [`new`](Self::new).
    #[must_use]
    pub const fn serial(&self) -> u8 {
        self.serial
    }

    /// Whether the node may have consumers of a channel.
    #[must_use]
    pub fn covers(&self, channel: ChannelHash) -> bool {
        self.hashes.as_ref().is_none_or(|hashes| hashes.binary_search(&channel).is_ok())
    }

    /// The channels that it names. `None` if it covers all.
    #[must_use]
    pub fn hashes(&self) -> Option<&[ChannelHash]> {
        self.hashes.as_deref()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.hashes.as_ref().is_some_and(|hashes| hashes.is_empty())
    }

    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let Some(hashes) = &self.hashes else { return vec![self.serial, ALL] };
        let head = [self.serial, hashes.len() as u8];
        head.into_iter().chain(hashes.iter().flat_map(|hash| hash.0.to_le_bytes())).collect()
    }

    /// Read the front of `bytes`, and return the rest too.
    pub(crate) fn parse(bytes: &[u8]) -> (Self, &[u8]) {
        match *bytes {
            [serial, ALL, ref rest @ ..] => (Self { serial, hashes: None }, rest),
            [serial, count, ref rest @ ..] => {
                let (hashes, rest) = rest.split_at(rest.len().min(2 * usize::from(count)));
                let hashes = hashes.as_chunks().0.iter();
                (Self::new(serial, hashes.map(|hash| ChannelHash(u16::from_le_bytes(*hash)))), rest)
            }
            _ => Default::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_never_change() {
        let interest = Interest::new(3, [ChannelHash(0x0201), ChannelHash(7), ChannelHash(7)]);
        assert_eq!(interest.to_bytes(), b"\x03\x02\x07\0\x01\x02");
        assert_eq!(Interest::parse(b"\x03\x02\x07\0\x01\x02more"), (interest.clone(), &b"more"[..]));
        assert_eq!([7, 8].map(|hash| interest.covers(ChannelHash(hash))), [true, false]);
    }

    #[test]
    fn too_many_channels_become_all() {
        let of = |count| Interest::new(0, (0..count as u16).map(ChannelHash));
        for (count, covers_others) in [(HASHES_MAX, false), (HASHES_MAX + 1, true)] {
            assert_eq!(Interest::parse(&of(count).to_bytes()).0, of(count));
            assert_eq!(of(count).covers(ChannelHash(9_999)), covers_others);
        }
    }
}
