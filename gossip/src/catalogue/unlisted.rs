//! Nodes that the mesh has [written off](super::departures) by itself, although nobody has said that they are gone.
//!
//! Such a node is in no list and holds up nothing, but it may be running beyond a partition and create channels there. So it is
//! awaited for the rest of the time that it has announced. The [note](super::notes) has the stamp of the write-off, and means nothing
//! once that is replaced: by a user, by a retirement, or by the node itself when it is back.
//!
//! ```text
//! key    13 | node (u64 LE) | for how many ms it had been down (u64 LE) | its host's name
//!        | unless that is a day: 0xff | for how many seconds it is awaited in all (u32 LE)
//! value  nothing, so the note is passed on, and forgotten after a week
//! ```

use std::time::Duration;

use bytes::Bytes;

use super::{Catalogue, NewsKey, departures::gone_key, notes::Note, storage::parse_forget_after};
use crate::{NodeId, Now, Peer, REMEMBERED, codec::take, stamp::Stamp};

pub(super) const UNLISTED: u8 = 13;
/// No name has this byte.
const END_OF_HOST: u8 = 0xff;
/// A longer name does not fit into a key, and is left out.
const HOST_MAX: usize = 233;

/// A node that is no longer listed, and still awaited.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unlisted {
    pub node: NodeId,
    pub host: String,
    pub down_for_ms: u64,
}

/// What the key of such a note says.
struct Key<'a> {
    node: NodeId,
    down_for_ms: u64,
    host: &'a [u8],
    forget_after: Duration,
}

impl<'a> Key<'a> {
    fn parse(key: &'a [u8]) -> Option<Self> {
        let mut rest = key.strip_prefix(&[UNLISTED])?;
        let node = NodeId::new(u64::from_le_bytes(take(&mut rest)?));
        let down_for_ms = u64::from_le_bytes(take(&mut rest)?);
        let mut parts = rest.splitn(2, |byte| *byte == END_OF_HOST);
        let host = parts.next()?;
        let forget_after =
            parts.next().and_then(|mut it| take(&mut it)).map_or(REMEMBERED, parse_forget_after);
        Some(Self { node, down_for_ms, host, forget_after })
    }

    fn to_bytes(&self) -> Vec<u8> {
        let mut key = [&prefix(self.node)[..], &self.down_for_ms.to_le_bytes(), self.host].concat();
        if self.forget_after != REMEMBERED {
            key.push(END_OF_HOST);
            key.extend((self.forget_after.as_secs() as u32).to_le_bytes());
        }
        key
    }
}

fn prefix(node: NodeId) -> Vec<u8> {
    [&[UNLISTED][..], &node.bits().to_le_bytes()].concat()
}

/// Until when a node is awaited, if the note is about that.
pub(super) fn awaited_until(note: &Note<'_>) -> Option<Stamp> {
    let Key { down_for_ms, forget_after, .. } = Key::parse(note.key)?;
    Some(Stamp::at(note.stamp.ms().minus(down_for_ms).plus(forget_after.as_millis() as u64)))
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
        let key = Key {
            node: peer.id,
            down_for_ms: down_for.as_millis() as u64,
            host: if host.len() <= HOST_MAX { host.as_bytes() } else { &[] },
            forget_after: self.forget_after(peer.id),
        };
        let (key, gone, generation) = (key.to_bytes(), gone_key(peer.id), peer.generation.to_le_bytes());
        let stamp = self.clock.next(now);

        // Without room for the first, the second would give the node up.
        let notes = [Note { stamp, key: &key, value: &[] }, Note { stamp, key: &gone, value: &generation }];
        notes.into_iter().map_while(|note| self.keep_departure(note)).collect()
    }

    /// The unlisted nodes that are still awaited.
    pub(crate) fn unlisted(&self, now: Now) -> impl Iterator<Item = Unlisted> {
        let now_ms = self.clock.time_ms(now);
        // A wall clock that jumps ahead does not move the beginning.
        self.notes.unlisted.range((self.ago(now, 0), Bytes::new())..).filter_map(move |(_, key)| {
            let (stamp, key) = (self.stamp_of(key)?, Key::parse(key)?);
            (self.stamp_of(&gone_key(key.node))? == stamp).then(|| Unlisted {
                node: key.node,
                host: String::from_utf8_lossy(key.host).into_owned(),
                down_for_ms: now_ms.since(stamp.ms()).saturating_add(key.down_for_ms),
            })
        })
    }

    /// Whether a node's write-off is that of an unlisting, awaited or not.
    pub(crate) fn was_unlisted(&self, node: NodeId) -> bool {
        self.was_written_off(node) && {
            let (written_off, prefix) = (self.stamp_of(&gone_key(node)), prefix(node));
            self.notes.with_prefix(&prefix).any(|note| Some(note.stamp) == written_off)
        }
    }

    /// Take back this node's write-off, if it was only unlisted, or was taken for gone although it `stays`. At its next outage it
    /// would otherwise vanish at once, whatever it holds. Return the note to broadcast.
    pub(crate) fn relist(&mut self, now: Now, me: &Peer, stays: bool) -> Option<(NewsKey, Bytes)> {
        let is_wrong = self.was_unlisted(me.id) || (stays && self.is_gone_for_good(me));
        if !is_wrong || self.has_retired(me) {
            return None;
        }
        self.write_departure(now, &gone_key(me.id), &[])
    }
}
