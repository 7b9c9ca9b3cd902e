//! Which channels the policy `unused` has deleted, so that a consumer's node can report the gap when one is used again.
//!
//! ```text
//! key    2 | 5 deleted, 6 its gap was reported | topic | 0xff | channel
//! value  nothing, so the note is passed on, and forgotten after a week
//! stamp  that of the deletion
//! ```
//!
//! Such channels come and go with hosts, and each creation may have [entries](super::boundaries) for every host. Nobody reads
//! those once the creation is superseded, so they go with the channel. Other deletions leave them, as peers do, which
//! would otherwise offer them again at each exchange.

use super::{
    Catalogue,
    boundaries::{self, Entry, Keyed, Verb},
    notes::Note,
    orders::{NAME, key, parse_name},
};
use crate::{Name, stamp::Stamp};

const DELETED: u8 = 5;
const REPORTED: u8 = 6;

impl Catalogue {
    /// Say that the last deletion of a channel was the policy's. Return the note.
    pub(crate) fn note_unused(&mut self, name: &Name) -> Option<Vec<u8>> {
        self.put_note(Note { stamp: self.deleted_at(name), key: &key(DELETED, name), value: &[] })
    }

    /// The last deletion of a channel, if that was the policy's.
    pub(crate) fn last_deletion_as_unused(&self, name: &Name) -> Option<Stamp> {
        self.deleted_as_unused(name).filter(|stamp| *stamp == self.deleted_at(name))
    }

    /// Say that the gap behind such a deletion is being reported. `None` if there is none, or a node has said so before.
    pub(crate) fn note_gap(&mut self, name: &Name) -> Option<Vec<u8>> {
        let stamp = self.last_deletion_as_unused(name)?;
        self.put_note(Note { stamp, key: &key(REPORTED, name), value: &[] })
    }

    /// Whether a note is an entry that has gone with its channel.
    pub(super) fn is_obsolete(&self, note: &Note<'_>) -> bool {
        boundaries::parse(note).is_some_and(|entry| self.is_obsolete_entry(&entry))
    }

    /// Forget the entries that a new note makes obsolete.
    pub(super) fn forget_obsolete(&mut self, note: &Note<'_>) {
        let name = match (note.key, boundaries::parse(note)) {
            ([NAME, DELETED, name @ ..], _) => parse_name(name),
            (_, Some((name, _, Entry::Superseded))) => Some(name),
            _ => None,
        };
        let Some(name) = name.filter(|name| self.deleted_as_unused(name).is_some()) else { return };

        let obsolete = self.entries_of(&name).filter(|entry| self.is_obsolete_entry(entry));
        let keys =
            obsolete.filter_map(|&(_, id, entry)| Some((boundaries::key(&name, id, entry)?, id.stamp)));
        for (key, stamp) in Vec::from_iter(keys) {
            self.notes.forget(&key, stamp);
        }
    }

    fn is_obsolete_entry(&self, (name, id, entry): &Keyed) -> bool {
        id.verb == Verb::Create
            && !matches!(entry, Entry::Given | Entry::Superseded)
            && self.deleted_as_unused(name).is_some_and(|deleted| id.stamp < deleted)
            && self.notes.boundaries.contains(&(name.clone(), *id, Entry::Superseded))
    }

    fn deleted_as_unused(&self, name: &Name) -> Option<Stamp> {
        self.stamp_of(&key(DELETED, name))
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{Node, name, now};
    use super::*;
    use crate::NodeId;

    /// Give a command for `t/c` with the positions of so many `hosts`, and return its notes.
    fn command(node: &mut Node, verb: Verb, hosts: u64) -> Vec<Vec<u8>> {
        let id = node.catalogue.decide(now(0), &name("t/c"), verb);
        let positions = (0..hosts).map(|host| Entry::Before { owner: NodeId::new(host), first: 0, end: 9 });
        node.catalogue.record(&name("t/c"), id, &Vec::from_iter(positions.chain([Entry::Given])))
    }

    #[test]
    fn the_positions_of_a_creation_go_with_its_channel_in_any_order() {
        let mut deleter = Node::new(1);
        let mut notes =
            [command(&mut deleter, Verb::Create, 20), command(&mut deleter, Verb::Delete, 0)].concat();
        assert_eq!(deleter.catalogue.notes.all().count(), 23);
        notes.extend(deleter.catalogue.note_unused(&name("t/c")));
        assert_eq!(deleter.catalogue.notes.all().count(), 4);

        for _ in 0..notes.len() {
            notes.rotate_left(1);
            let mut peer = Node::new(2);
            for note in &notes {
                peer.catalogue.hear_note(now(0), note);
            }
            assert_eq!(peer.catalogue.notes_hash(), deleter.catalogue.notes_hash());
        }
    }

    #[test]
    fn a_creation_of_which_the_deletion_knew_nothing_keeps_them() {
        let [mut deleter, mut creator] = [1, 2].map(Node::new);
        command(&mut creator, Verb::Create, 20);
        deleter.catalogue.decide(now(60_000), &name("t/c"), Verb::Delete);
        creator.catalogue.hear_note(now(60_000), &deleter.catalogue.note_unused(&name("t/c")).unwrap());
        assert_eq!(creator.catalogue.notes.all().count(), 22);
    }

    #[test]
    fn a_gap_is_reported_once_and_only_behind_a_deletion_by_the_policy() {
        let (mut node, channel) = (Node::new(1), name("t/c"));
        command(&mut node, Verb::Delete, 0);
        assert_eq!(node.catalogue.note_gap(&channel), None);
        node.catalogue.note_unused(&channel);

        let mut restarted = Node::new(1).catalogue;
        restarted.restore(&node.catalogue.saved());
        assert_eq!([(); 2].map(|()| restarted.note_gap(&channel).is_some()), [true, false]);

        command(&mut node, Verb::Delete, 0);
        assert_eq!(node.catalogue.note_gap(&channel), None);
    }
}
