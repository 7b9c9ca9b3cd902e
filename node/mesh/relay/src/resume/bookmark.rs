//! How far a worker's `#ephemeral` channel has got, as a text that the worker keeps. Pure.
//!
//! It needs no signature. A forged one only gets its sender messages of a topic that it may consume.

use std::{fmt, str::FromStr};

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use bruit_broker::Consumed;
use bruit_gossip::NodeId;
use bruit_wire::MeshMs;
use serde::{Deserialize, Serialize};

use super::messages::{Ranges, encode};

const FORMAT: u8 = 1;
/// For each owner. The messages of further ranges are delivered again.
const RANGES_MAX: usize = 16;
/// More than the bytes in front of the first owner.
const HEAD_MAX: usize = 16;

/// See [`Subscription::bookmark`](crate::Subscription::bookmark).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bookmark {
    format: u8,
    /// When the worker first subscribed. This counts for the owners that are not listed.
    pub(crate) subscribed_ms: MeshMs,
    owners: Vec<([u8; 8], Ranges)>,
}

impl Bookmark {
    /// The longest text, in bytes.
    pub const TEXT_MAX: usize = 4_096;

    /// It takes as many of the `owners` as fit.
    pub(crate) fn new<'a>(
        subscribed_ms: MeshMs,
        owners: impl Iterator<Item = (NodeId, &'a Consumed)>,
    ) -> Self {
        let mut size = HEAD_MAX;
        let entries = owners.map(|(owner, it)| (owner.bits().to_le_bytes(), Ranges::of(it, RANGES_MAX)));
        let fitting = entries.take_while(|entry| {
            size += encode(entry).len();
            size <= Self::TEXT_MAX / 4 * 3
        });
        Self { format: FORMAT, subscribed_ms, owners: fitting.collect() }
    }

    pub(crate) fn owners(&self) -> impl Iterator<Item = (NodeId, Consumed)> {
        self.owners.iter().map(|(owner, ranges)| (NodeId::new(u64::from_le_bytes(*owner)), ranges.consumed()))
    }
}

impl fmt::Display for Bookmark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&BASE64_URL_SAFE_NO_PAD.encode(encode(self)))
    }
}

impl FromStr for Bookmark {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let bytes =
            (text.len() <= Self::TEXT_MAX).then(|| BASE64_URL_SAFE_NO_PAD.decode(text).ok()).flatten();
        let bookmark = bytes.and_then(|bytes| postcard::from_bytes::<Self>(&bytes).ok());
        bookmark.filter(|it| it.format == FORMAT).ok_or("it is not one that a node has returned")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bookmark_comes_back_as_it_was_and_leaves_out_the_owners_that_do_not_fit() {
        let consumed = Consumed([(0, 1 << 30)].into_iter().collect());
        for (owners, kept) in [(0, 0), (200, 200), (1_000, 203)] {
            let bookmark =
                Bookmark::new(MeshMs(u64::MAX), (1..=owners).map(|it| (NodeId::new(it), &consumed)));
            assert_eq!(bookmark.to_string().parse().as_ref(), Ok(&bookmark));
            assert_eq!(bookmark.owners().filter(|(_, it)| *it == consumed).count(), kept);
        }
    }

    #[test]
    fn other_texts_are_refused() {
        assert_eq!("AQcA".parse::<Bookmark>().map(|it| it.subscribed_ms), Ok(MeshMs(7)));
        for text in ["", "?", "AgcA", "AQcB", "AQf_____Dw", &"AQcA".repeat(2_000)] {
            assert!(text.parse::<Bookmark>().is_err(), "{text}");
        }
    }
}
