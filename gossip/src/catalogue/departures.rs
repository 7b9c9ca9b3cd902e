//! Nodes that are gone for good, and whether they have handed over their messages.
//!
//! These are [notes](super::notes) that are forgotten after a week, so nodes may come and go without end. By then no member
//! lists the node any more.
//!
//! ```text
//! written off   key 4 | node (u64 LE)                         value: the last generation that is meant (u64 LE); none takes it back
//! retired       key 6 | node (u64 LE) | generation (u64 LE)   no value, so that it is forgotten after a week
//! finished      key 12 | node | generation | renewal (u32 LE)   no value; its replica has nothing left
//! left nothing  the same key | 1                                no value; it had no unfinished message when it stopped
//! ```

use bytes::Bytes;

use super::{Catalogue, NewsKey, notes::Note};
use crate::{NodeId, Now, Peer};

pub(super) const GONE: u8 = 4;
const RETIRED: u8 = 6;
const FINISHED: u8 = 12;

impl Catalogue {
    /// Write down that a node will not come back with this generation or an earlier one. Return the note to broadcast.
    pub(crate) fn write_off(&mut self, now: Now, node: NodeId, generation: u64) -> Option<(NewsKey, Bytes)> {
        self.write_departure(now, &gone_key(node), &generation.to_le_bytes())
    }

    /// Whether users have said that this life of a node will not come back.
    pub(crate) fn is_gone_for_good(&self, peer: &Peer) -> bool {
        self.last_life(peer).is_some()
    }

    /// The life in which a node was written off, if it is this one or a later one.
    fn last_life(&self, peer: &Peer) -> Option<Peer> {
        let generation = self.written_off_generation(peer.id)?;
        (peer.generation <= generation).then_some(Peer { generation, ..*peer })
    }

    pub(crate) fn written_off_generation(&self, node: NodeId) -> Option<u64> {
        let note = self.notes.get(&gone_key(node))?;
        Some(u64::from_le_bytes(Note::parse(&note)?.value.try_into().ok()?))
    }

    /// Whether users have said that some life of a node will not come back.
    pub(crate) fn was_written_off(&self, node: NodeId) -> bool {
        self.written_off_generation(node).is_some()
    }

    /// Write down that this life of a node leaves nothing behind on its disk. Return the note to broadcast.
    pub(crate) fn note_retired(&mut self, now: Now, peer: &Peer) -> Option<(NewsKey, Bytes)> {
        self.write_departure(now, &retired_key(peer), &[])
    }

    /// Whether this life of a node, or its last one, has said that it leaves nothing behind on its disk. Behind a partition,
    /// it may have restarted unseen.
    pub(crate) fn has_retired(&self, peer: &Peer) -> bool {
        self.notes.get(&retired_key(&self.last_life(peer).unwrap_or(*peer))).is_some()
    }

    /// Write down that all copies of an absent owner are finished. Return the note to broadcast.
    pub(crate) fn note_copies_finished(&mut self, now: Now, owner: &Peer) -> Option<(NewsKey, Bytes)> {
        self.write_departure(now, &finished_key(owner), &[])
    }

    /// Whether that was said of this very life. An owner that has been back since may have taken more messages.
    pub(crate) fn are_copies_finished(&self, owner: &Peer) -> bool {
        self.notes.get(&finished_key(owner)).is_some()
    }

    /// Write down that this life of a node ends without unfinished messages. Return the note to broadcast.
    pub(crate) fn note_left_nothing(&mut self, now: Now, peer: &Peer) -> Option<(NewsKey, Bytes)> {
        self.write_departure(now, &left_nothing_key(peer), &[])
    }

    pub(crate) fn has_left_nothing(&self, peer: &Peer) -> bool {
        self.notes.get(&left_nothing_key(peer)).is_some()
    }

    /// Whether any node was written off within the last week.
    pub(crate) fn remembers_departures(&self) -> bool {
        self.notes.has_write_offs()
    }

    pub(super) fn write_departure(&mut self, now: Now, key: &[u8], value: &[u8]) -> Option<(NewsKey, Bytes)> {
        let stamp = self.clock.next(now);
        self.keep_departure(Note { stamp, key, value })
    }

    pub(super) fn keep_departure(&mut self, note: Note<'_>) -> Option<(NewsKey, Bytes)> {
        let bytes = note.to_bytes();
        self.keep_note(&bytes)?;
        Some((NewsKey::of_note(note.key), bytes.into()))
    }
}

impl Note<'_> {
    pub(super) const fn is_write_off(&self) -> bool {
        matches!(self.key, [GONE, ..])
    }
}

pub(super) fn gone_key(node: NodeId) -> Vec<u8> {
    [&[GONE][..], &node.bits().to_le_bytes()].concat()
}

fn retired_key(peer: &Peer) -> Vec<u8> {
    [&[RETIRED][..], &peer.id.bits().to_le_bytes(), &peer.generation.to_le_bytes()].concat()
}

fn finished_key(Peer { id, generation, renewal, .. }: &Peer) -> Vec<u8> {
    [&[FINISHED][..], &id.bits().to_le_bytes(), &generation.to_le_bytes(), &renewal.to_le_bytes()].concat()
}

fn left_nothing_key(peer: &Peer) -> Vec<u8> {
    [finished_key(peer), vec![1]].concat()
}
