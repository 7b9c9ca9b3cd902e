//! The messages that a retiring node has handed over, and that lie before the beginning of one of its channels.
//!
//! A copy calls them finished. But a node that has yet to join may have created the channel earlier, and then they are owed.
//!
//! ```text
//! key    11 | in postcard: name, owner, first, end
//! value  nothing, so the note is passed on, and forgotten after a week
//! ```

use std::ops::Range;

use bytes::Bytes;

use super::{Catalogue, NewsKey};
use crate::{Name, NodeId, Now};

pub(super) const SKIPPED: u8 = 11;

impl Catalogue {
    /// Of several drains, the last one counts.
    pub(crate) fn skipped(&self, channel: &Name, owner: NodeId) -> Option<Range<u64>> {
        let prefix = prefix(channel, owner)?;
        let note = self.notes.with_prefix(&prefix).max_by_key(|note| note.stamp)?;
        postcard::from_bytes(note.key.get(prefix.len()..)?).ok().map(|(first, end)| first..end)
    }

    /// Write down what a channel of this node has skipped. Return the note to broadcast, if that is news.
    pub(crate) fn write_skipped(
        &mut self,
        now: Now,
        channel: &Name,
        numbers: &Range<u64>,
    ) -> Option<(NewsKey, Bytes)> {
        if self.skipped(channel, self.me).is_some_and(|known| known.end == numbers.end) {
            return None;
        }
        let key = super::notes::key_of(prefix(channel, self.me)?, &(numbers.start, numbers.end))?;
        self.write_note(now, &key, &[])
    }
}

fn prefix(channel: &Name, owner: NodeId) -> Option<Vec<u8>> {
    super::notes::key_of(vec![SKIPPED], &(channel, owner))
}
