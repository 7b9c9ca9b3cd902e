//! Clocks that were behind. The messages that such a clock has stamped look older than they are, also after it was set right,
//! and at whichever node serves them.
//!
//! A node says that of its own clock, in a [note](super::notes) that every node saves.
//!
//! ```text
//! key   7 | the node's id
//! value how far behind, ms (u64 LE) | when, by its peers' clocks (u64 LE)
//! ```

use std::collections::BTreeMap;

use bruit_wire::MeshMs;
use bytes::Bytes;

use super::{Catalogue, NewsKey, notes::Note};
use crate::{NodeId, Now, codec::take};

pub(super) const LAG: u8 = 7;

/// What a node has found of its own clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lag {
    /// The most by which it was behind its peers' clocks, ms.
    pub behind_ms: u64,
    /// When it was last noted to be behind, by their clocks.
    pub seen_ms: MeshMs,
}

impl Catalogue {
    pub(crate) const fn lags(&self) -> &BTreeMap<NodeId, Lag> {
        &self.lags
    }

    /// Say that a node's clock was behind, or take that back. Return the note to broadcast.
    pub(crate) fn write_lag(&mut self, now: Now, node: NodeId, lag: Option<Lag>) -> Option<(NewsKey, Bytes)> {
        let key = [&[LAG][..], &node.bits().to_le_bytes()].concat();
        let value = lag.map(|lag| [lag.behind_ms.to_le_bytes(), lag.seen_ms.to_le_bytes()].concat());
        let bytes =
            Note { stamp: self.clock.next(now), key: &key, value: &value.unwrap_or_default() }.to_bytes();
        self.keep_note(&bytes)?;
        Some((NewsKey::of_note(&key), bytes.into()))
    }

    /// Take in a note, if it is about a clock.
    pub(super) fn note_lag(&mut self, note: &Note<'_>) {
        let [LAG, node @ ..] = note.key else { return };
        let Ok(node) = node.try_into().map(u64::from_le_bytes).map(NodeId::new) else { return };
        let mut value = note.value;
        let mut next = || take(&mut value).map(u64::from_le_bytes);
        match next().zip(next()) {
            Some((behind_ms, seen_ms)) => self.lags.insert(node, Lag { behind_ms, seen_ms: MeshMs(seen_ms) }),
            None => self.lags.remove(&node),
        };
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bruit_wire::WallMs;

    use super::*;
    use crate::About;

    const NOW: Now = Now { elapsed: Duration::from_secs(1), wall_ms: WallMs(1_800_000_000_000) };

    #[test]
    fn a_lag_is_passed_on_saved_and_taken_back() {
        let [mut teller, mut hearer, mut restarted] =
            [1, 2, 2].map(|id| Catalogue::new(NodeId::new(id), 1, About::default()));
        let node = NodeId::new(1);
        let lag = Lag { behind_ms: 5_000, seen_ms: NOW.wall_ms.as_mesh_assuming_no_skew() };
        hearer.hear_note(NOW, &teller.write_lag(NOW, node, Some(lag)).unwrap().1);
        restarted.restore(&hearer.saved());
        assert_eq!(restarted.lags(), &[(node, lag)].into());

        restarted.hear_note(NOW, &teller.write_lag(NOW, node, None).unwrap().1);
        assert!(restarted.lags().is_empty());
    }
}
