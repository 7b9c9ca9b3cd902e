//! Takes members off the lists without giving them up, and tells what they have left.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Due, Excerpt, Mesh, spread::NewsId};
use crate::{Leaver, LeftBehind, NodeId, Now, Peer, Unlisted, catalogue::NewsKey, packet::Item};

impl Mesh {
    /// Have every node forget a member that is down, but go on awaiting it for the rest of the time that it has announced.
    pub fn unlist(&mut self, now: Now, node: NodeId, host: &str) {
        let Some(entry) = self.roster.best(node).filter(|entry| !entry.is_active()) else { return };
        let notes = self.catalogue.unlist(now, &entry.peer, host, entry.age(now));
        self.tell_notes(notes);
        self.timers.set(Due::Sweep, now.elapsed);
    }

    /// The other nodes that are awaited although they are no members.
    pub fn unlisted(&self, now: Now) -> impl Iterator<Item = Unlisted> {
        self.catalogue.unlisted(now).filter(|it| it.node != self.me.id)
    }

    /// Whether a node's write-off is the mesh's own doing, and no user's.
    #[must_use]
    pub fn was_unlisted(&self, node: NodeId) -> bool {
        self.catalogue.was_unlisted(node)
    }

    /// Say that this node stops without unfinished messages.
    pub fn note_left_nothing(&mut self, now: Now) {
        let note = self.catalogue.note_left_nothing(now, &self.me);
        self.tell_notes(note);
        self.spur(now);
    }

    /// Whether this life of a node has said that.
    #[must_use]
    pub fn has_left_nothing(&self, peer: &Peer) -> bool {
        self.catalogue.has_left_nothing(peer)
    }

    /// Say what this node leaves behind of each owner as it stops. Return that as news for a barrier.
    pub fn note_left_behind(&mut self, now: Now, all: BTreeMap<NodeId, LeftBehind>) -> Option<Excerpt> {
        let Peer { id: node, generation, .. } = self.me;
        let notes = all.into_iter().flat_map(|(owner, left)| {
            self.catalogue.note_left_behind(now, Leaver { node, generation, owner }, left)
        });
        let notes = notes.collect();
        self.tell_written(now, notes)
    }

    /// What nodes have left behind, and nobody has accounted for.
    #[must_use]
    pub fn left_behind(&self) -> BTreeMap<Leaver, LeftBehind> {
        self.catalogue.left_behind()
    }

    /// Say that it is accounted for.
    pub fn settle_left_behind(&mut self, now: Now, leaver: Leaver) {
        let note = self.catalogue.settle_left_behind(now, leaver);
        self.tell_notes(note);
        self.spur(now);
    }

    /// Stop awaiting an unlisted node.
    pub fn give_up(&mut self, now: Now, node: NodeId) {
        let generation = self.catalogue.written_off_generation(node);
        let note = generation.and_then(|generation| self.catalogue.write_off(now, node, generation));
        self.tell_notes(note);
    }

    /// Whether a node is written off, and has not been a member since. One that drains at every stop often has.
    #[must_use]
    pub fn stays_written_off(&self, node: NodeId) -> bool {
        match self.roster.best(node) {
            Some(entry) => self.catalogue.is_gone_for_good(&entry.peer),
            None => self.catalogue.was_written_off(node),
        }
    }

    /// Say that this node is back, if it has heard that it was unlisted or forgotten.
    pub(super) fn relist(&mut self, now: Now) {
        let note = self.catalogue.relist(now, &self.me, !self.left && !self.leaves_for_good);
        self.tell_notes(note);
    }

    pub(super) fn tell_notes(&mut self, notes: impl IntoIterator<Item = (NewsKey, Bytes)>) {
        for (key, note) in notes {
            self.tell(NewsId::Catalogue(key), Item::Note(&note).to_bytes());
        }
    }
}
