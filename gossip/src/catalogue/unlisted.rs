//! Nodes that the mesh has [written off](super::departures) by itself, although nobody has said that they are gone.
//!
//! Such a node is in no list and holds up nothing, but it may be running beyond a partition and create channels there. So it is
//! awaited for as long as any member that is down. The [note](super::notes) has the stamp of the write-off, and means nothing
//! once that is replaced: by a user, by a retirement, or by the node itself when it is back.
//!
//! ```text
//! key    13 | node (u64 LE) | for how many ms it had been down (u64 LE) | its host's name
//! value  nothing, so every release passes the note on and forgets it after a week
//! ```

use std::time::Duration;

use bytes::Bytes;

use super::{Catalogue, NewsKey, departures::gone_key, notes::Note};
use crate::{NodeId, Now, Peer, codec::take};

pub(super) const UNLISTED: u8 = 13;
/// A longer name does not fit into a key, and is left out.
const HOST_MAX: usize = 238;

/// A node that is no longer listed, and still awaited.
#[derive(Debug, Clone, PartialEq, Eq)]
#[doc(hidden)]
pub struct Unlisted {
    pub node: NodeId,
    pub host: String,
    pub down_for_ms: u64,
}

impl Catalogue {
    /// Write a node off that has been `down_for` some time, and have it awaited. Return the notes to broadcast.
    pub(crate) fn unlist(
        &mut self,
        now: Now,
        peer: &Peer,
        host: &str,
        down_for: Duration,
    ) -> Vec<(NewsKey, Bytes)> {
        let host = if host.len() <= HOST_MAX { host } else { "" };
        let down_for_ms = down_for.as_millis() as u64;
        let key =
            [&[UNLISTED][..], &peer.id.bits().to_le_bytes(), &down_for_ms.to_le_bytes(), host.as_bytes()]
                .concat();
        let (gone, generation) = (gone_key(peer.id), peer.generation.to_le_bytes());
        let stamp = self.clock.next(now);

        // Without room for the first, the second would give the node up.
        let notes = [Note { stamp, key: &key, value: &[] }, Note { stamp, key: &gone, value: &generation }];
        notes.into_iter().map_while(|note| self.keep_departure(note)).collect()
    }

    /// The unlisted nodes that have been down for at most `limit`.
    pub(crate) fn unlisted(&self, now: Now, limit: Duration) -> impl Iterator<Item = Unlisted> {
        // A wall clock that jumps ahead does not move this.
        let earliest = self.ago(now, limit.as_millis() as u64);
        let now_ms = self.clock.wall_ms(now);
        self.notes.unlisted.range((earliest, Bytes::new())..).filter_map(move |(stamp, key)| {
            let mut rest = key.get(1..)?;
            let node = NodeId::new(u64::from_le_bytes(take(&mut rest)?));
            let earlier_ms = u64::from_le_bytes(take(&mut rest)?);

            let is_in_force = Note::parse(&self.notes.get(&gone_key(node))?)?.stamp == *stamp;
            let is_recent = stamp.ms().saturating_sub(earlier_ms) >= earliest.ms();
            (is_in_force && is_recent).then(|| Unlisted {
                node,
                host: String::from_utf8_lossy(rest).into_owned(),
                down_for_ms: now_ms.saturating_sub(stamp.ms()).saturating_add(earlier_ms),
            })
        })
    }

    /// Take back this node's write-off, if it was only unlisted. At its next outage it would otherwise vanish at once, whatever
    /// it holds. Return the note to broadcast.
    pub(crate) fn relist(&mut self, now: Now, me: &Peer) -> Option<(NewsKey, Bytes)> {
        if !self.was_written_off(me.id) || self.has_retired(me) {
            return None;
        }
        self.unlisted(now, Duration::from_millis(super::WEEK_MS)).find(|it| it.node == me.id)?;
        self.write_departure(now, &gone_key(me.id), &[])
    }
}
