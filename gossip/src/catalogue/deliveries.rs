//! When a channel with a slow `rate` has last delivered a message, so that a restart does not allow the next one early.
//!
//! The [note](super::notes) is forgotten after a week, which is the longest time that a rate can have.
//!
//! ```text
//! key   10 | topic | 0xff | channel
//! value ms since 1970 (u64 LE)
//! ```

use bruit_wire::{ChannelName, TopicName, WallMs};
use bytes::Bytes;

use super::{Catalogue, NewsKey, notes::Note};
use crate::{Now, codec::take};

const DELIVERY: u8 = 10;

impl Catalogue {
    pub(crate) fn last_delivery(&self, topic: &TopicName, channel: &ChannelName) -> Option<WallMs> {
        let note = self.notes.get(&key(topic, channel))?;
        take(&mut Note::parse(&note)?.value).map(WallMs::from_le_bytes)
    }

    /// Return the note to broadcast.
    pub(crate) fn write_delivery(
        &mut self,
        now: Now,
        topic: &TopicName,
        channel: &ChannelName,
    ) -> Option<(NewsKey, Bytes)> {
        self.write_note(now, &key(topic, channel), &now.wall_ms.to_le_bytes())
    }
}

impl Note<'_> {
    pub(super) const fn is_delivery(&self) -> bool {
        matches!(self.key, [DELIVERY, ..])
    }
}

fn key(topic: &TopicName, channel: &ChannelName) -> Vec<u8> {
    [&[DELIVERY], topic.as_str().as_bytes(), &[0xff], channel.as_str().as_bytes()].concat()
}
