//! Boundaries: where in each owner's log a user's command has begun or ended a channel.
//!
//! The node that is asked collects positions before it answers, and writes them down for those that were not there. Each
//! [`Entry`] is a [note](super::notes) of its own, so nodes add to a boundary without conflicts.
//!
//! ```text
//! key    2 | 4 | in postcard: name, id, entry
//! value  nothing, so the note is passed on, and forgotten after a week
//! stamp  that of the id
//! ```

use std::collections::{BTreeMap, BTreeSet};

use bruit_wire::MeshMs;
use serde::{Deserialize, Serialize};

use super::{Catalogue, lasting_with_topic, notes::Note};
use crate::{
    Member, Name, NodeId, Now,
    names::{Mark, bytes_hash},
    stamp::{Deletion, Stamp},
};

pub(super) const PREFIX: [u8; 2] = [2, 4];

/// What a user has asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Verb {
    /// Create a channel.
    Create,
    /// Create a topic, or a channel that exists. It makes the name again where a deletion did not know of this.
    Confirm,
    /// Drop what a channel has, or what a topic has not given to any channel.
    Empty,
    /// Delete a channel, or a topic with its channels.
    Delete,
}

impl Verb {
    /// Whether it takes messages away.
    #[must_use]
    pub const fn removes(self) -> bool {
        matches!(self, Self::Empty | Self::Delete)
    }
}

/// Identifies a command. Its stamp only orders commands, and says nothing about messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BoundaryId {
    pub(super) stamp: Stamp,
    /// The node that was asked.
    pub author: NodeId,
    /// What it was asked for.
    pub verb: Verb,
}

impl BoundaryId {
    /// When the command was given, in ms since 1970, if its node's clock was right.
    #[must_use]
    pub const fn stamped_ms(self) -> MeshMs {
        self.stamp.ms()
    }

    /// Which deletion of its name the command is, if it is one.
    #[must_use]
    pub fn deletion(self) -> Option<Deletion> {
        (self.verb == Verb::Delete).then_some(Deletion(self.stamp))
    }
}

/// What an owner needs to know that has missed a command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Absence {
    /// A generation of the owner whose process had ended. All that it has accepted came before the command.
    pub ended: Option<u64>,
    /// From the first to behind the last of the channel's dead letters. The owner may still have those in the channel itself.
    pub dead_letters: (u64, u64),
}

/// One statement about a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Entry {
    /// It was given.
    Given,
    /// It is a creation, and a later deletion knew of it.
    Superseded,
    /// The owner's messages `first..end` came before it.
    Before { owner: NodeId, first: u64, end: u64 },
    /// The owner had not carried it out when it was answered.
    Missed { owner: NodeId, absence: Absence },
    /// It has since been carried out `by` the owner, or by a node that served the owner's messages.
    Done { owner: NodeId, by: NodeId },
}

/// What is known of a command for one owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Boundary {
    /// The command.
    pub id: BoundaryId,
    /// The ranges of [`Entry::Before`].
    pub before: Vec<(u64, u64)>,
    /// See [`Entry::Missed`].
    pub missed: Option<Absence>,
    /// Whether the owner, or this node in its place, has carried it out since.
    pub is_done: bool,
}

/// An entry with what it is about. They sort by topic, channel and command.
pub(super) type Keyed = (Name, BoundaryId, Entry);

/// `None` for a note of another kind.
pub(super) fn parse(note: &Note<'_>) -> Option<Keyed> {
    let (name, id, entry): Keyed = postcard::from_bytes(note.key.strip_prefix(&PREFIX)?).ok()?;
    Some((name, BoundaryId { stamp: note.stamp, ..id }, entry))
}

/// The note of an entry whose command gets another stamp.
pub(super) fn restamped((name, id, entry): &Keyed, stamp: Stamp) -> Option<Vec<u8>> {
    to_note(name, BoundaryId { stamp, ..*id }, *entry, None)
}

pub(super) fn key(name: &Name, id: BoundaryId, entry: Entry) -> Option<Vec<u8>> {
    super::notes::key_of(PREFIX.to_vec(), &(name, id, entry))
}

/// Notes that have the same `slot` in place of their command's stamp replace each other.
fn to_note(name: &Name, id: BoundaryId, entry: Entry, slot: Option<Stamp>) -> Option<Vec<u8>> {
    let in_key = BoundaryId { stamp: slot.unwrap_or(id.stamp), ..id };
    let key = key(name, in_key, entry)?;
    debug_assert!(key.len() <= 240, "a note has to fit into a record of the saved names");
    Some(Note { stamp: id.stamp, key: &key, value: &[] }.to_bytes())
}

impl Catalogue {
    /// Give a command its id, and make or delete its name. Nothing is broadcast: a datagram would bring the name's new state
    /// without its boundaries, whereas an exchange brings both at once.
    pub(crate) fn decide(&mut self, now: Now, name: &Name, verb: Verb) -> BoundaryId {
        self.tick(now);
        let stamp = self.clock.next_positioned(now);
        let mark = match verb {
            Verb::Create | Verb::Confirm => Mark { made: stamp, gone: Stamp::NEVER },
            Verb::Delete => Mark { made: Stamp::NEVER, gone: stamp },
            Verb::Empty => Mark::NONE,
        };
        for name in lasting_with_topic(name).filter(|it| it == name || !verb.removes()) {
            if let Some(handle) = self.intern(&name) {
                self.mark(now, handle, &name, mark);
                self.names.release(handle);
            }
        }
        BoundaryId { stamp, author: self.me, verb }
    }

    /// Add entries to a command. Return their notes.
    pub(crate) fn record(&mut self, name: &Name, id: BoundaryId, entries: &[Entry]) -> Vec<Vec<u8>> {
        // Some clients confirm their queues at every start. Of those that the same nodes have followed, the latest is enough.
        let repeats = id.verb == Verb::Confirm && entries.contains(&Entry::Given);
        let hash = || bytes_hash(postcard::to_vec(entries).unwrap_or_default().into_iter());
        let slot = repeats.then(|| Stamp::from_bits(hash()));
        let mut notes = Vec::from_iter(entries.iter().filter_map(|entry| to_note(name, id, *entry, slot)));
        if id.verb == Verb::Delete && entries.contains(&Entry::Given) {
            let seen = self.standing_creations(name).into_iter();
            notes.extend(seen.filter_map(|(name, id)| to_note(name, id, Entry::Superseded, None)));
        }
        notes.retain(|note| self.keep_note(note).is_some());
        notes
    }

    /// The commands for this very name that still count, oldest first.
    pub(crate) fn boundaries(&self, name: &Name, of: NodeId) -> Vec<Boundary> {
        let mut found = BTreeMap::new();
        let mut superseded = BTreeSet::new();
        for &(_, id, entry) in self.entries_of(name) {
            let boundary =
                found.entry(id).or_insert(Boundary { id, before: Vec::new(), missed: None, is_done: false });
            match entry {
                Entry::Superseded => drop(superseded.insert(id)),
                Entry::Before { owner, first, end } if owner == of => boundary.before.push((first, end)),
                Entry::Missed { owner, absence } if owner == of => boundary.missed = Some(absence),
                Entry::Done { owner, by } if owner == of && (by == of || by == self.me) => {
                    boundary.is_done = true
                }
                _ => {}
            }
        }

        // A deletion without entries does not say what it knew of.
        let gone = self.deleted_at(name);
        let is_undone =
            |id: BoundaryId| !id.verb.removes() && id.stamp <= gone && !self.has_entries_of_deletion(name);
        found.into_values().filter(|it| !superseded.contains(&it.id) && !is_undone(it.id)).collect()
    }

    /// Whether a member that is away had a channel, as far as the commands show that it has missed since it went.
    pub(crate) fn had_when_it_went(&self, name: &Name, member: &Member) -> Option<bool> {
        let is_missed = |(_, id, entry): &&Keyed| {
            matches!(entry, Entry::Missed { owner, absence } if *owner == member.peer.id
                && (absence.ended == Some(member.peer.generation) || id.stamped_ms() >= member.since_ms.as_mesh_assuming_no_skew()))
        };
        let entries =
            || self.entries_of(name).filter(|(_, id, _)| matches!(id.verb, Verb::Create | Verb::Delete));
        let missed = BTreeSet::from_iter(entries().filter(is_missed).map(|(_, id, _)| *id));
        if missed.first()?.verb == Verb::Delete {
            return Some(true);
        }
        // Its own side of a partition may have created the channel too.
        let gone = self.deleted_at(name);
        entries().all(|(_, id, _)| id.stamp <= gone || missed.contains(id)).then_some(false)
    }

    /// Whether the last deletion of a name or of its topic has left entries here.
    fn has_entries_of_deletion(&self, name: &Name) -> bool {
        self.has_entry_of_deletion(name, |_| true)
    }

    fn has_entry_of_deletion(&self, name: &Name, is_sought: impl Fn(Entry) -> bool) -> bool {
        let gone = self.deleted_at(name);
        let is_found =
            |(_, id, entry): &Keyed| id.stamp == gone && id.verb == Verb::Delete && is_sought(*entry);
        self.entries_of(&Name::topic(name.topic.clone())).chain(self.entries_of(name)).any(is_found)
    }

    /// Have a name followed again if its deletion has come after that deletion's entries.
    pub(super) fn note_deletion(&mut self, name: &Name) {
        if self.has_entries_of_deletion(name) {
            self.notes.with_new_boundaries.insert(name.clone());
        }
    }

    /// Make a deleted channel, or the deleted names of a topic, again if a user has created them without the deletion knowing
    /// of it. Only clocks could say which came first, and a name that stays loses nothing.
    pub(crate) fn revive(&mut self, now: Now, within: &Name) {
        let is_created = |name: &Name| self.standing_creations(name).iter().any(|(it, _)| *it == name);
        // What a deletion knew of is written with `Given`. Other entries are added later, and can arrive alone.
        let is_told = |name: &Name| self.has_entry_of_deletion(name, |entry| entry == Entry::Given);
        let is_overruled = |name: &&Name| self.made_at(name).is_none() && is_told(name) && is_created(name);
        for name in Vec::from_iter(self.names_with_entries(within).filter(is_overruled).cloned()) {
            self.create(now, &name);
        }
    }

    /// The names `within` one that have entries. Each may have some for every node, so those are skipped.
    fn names_with_entries(&self, within: &Name) -> impl Iterator<Item = &Name> {
        let highest = BoundaryId {
            stamp: Stamp::from_bits(u64::MAX),
            author: NodeId::new(u64::MAX),
            verb: Verb::Delete,
        };
        let next = move |(name, ..): &&Keyed| {
            self.notes.boundaries.range((name.clone(), highest, Entry::Given)..).find(|(it, ..)| it != name)
        };
        let first = self.entries_within(within).next();
        std::iter::successors(first, next).map(|(name, ..)| name).take_while(move |it| is_within(it, within))
    }

    /// The notes of the creations that a deletion of this name would supersede.
    pub(crate) fn notes_of_creations(&self, name: &Name) -> Vec<Vec<u8>> {
        let creations = self.standing_creations(name).into_iter();
        creations.filter_map(|(name, id)| to_note(name, id, Entry::Given, None)).collect()
    }

    pub(crate) fn has_own_boundaries(&self) -> bool {
        self.notes.boundaries.iter().any(|(_, id, _)| id.author == self.me)
    }

    /// Take the names that have got entries since the last call.
    pub(crate) fn take_names_with_new_boundaries(&mut self) -> BTreeSet<Name> {
        std::mem::take(&mut self.notes.with_new_boundaries)
    }

    pub(crate) fn standing_creations(&self, name: &Name) -> BTreeSet<(&Name, BoundaryId)> {
        let mut standing = BTreeSet::new();
        for (name, id, entry) in self.entries_within(name).filter(|(_, id, _)| !id.verb.removes()) {
            match entry {
                Entry::Given => drop(standing.insert((name, *id))),
                Entry::Superseded => drop(standing.remove(&(name, *id))),
                _ => {}
            }
        }
        standing
    }

    /// The entries about this very name.
    pub(super) fn entries_of<'a>(&'a self, name: &'a Name) -> impl Iterator<Item = &'a Keyed> {
        self.entries_within(name).take_while(move |(about, ..)| about == name)
    }

    /// The entries about a channel, or about a topic and then its channels.
    fn entries_within(&self, name: &Name) -> impl Iterator<Item = &Keyed> + use<'_> {
        let name = name.clone();
        let lowest = BoundaryId { stamp: Stamp::NEVER, author: NodeId::new(0), verb: Verb::Create };
        let from = self.notes.boundaries.range((name.clone(), lowest, Entry::Given)..);
        from.take_while(move |(it, ..)| is_within(it, &name))
    }
}

/// Whether a name is that `other` one, or one of its channels.
pub(super) fn is_within(name: &Name, other: &Name) -> bool {
    name == other || (name.topic == other.topic && other.channel.is_none())
}

#[cfg(test)]
mod tests {
    use super::super::tests::{Node, exchange, name, now};
    use super::*;

    const OWNER: NodeId = NodeId::new(9);

    fn command(node: &mut Node, at: u64, text: &str, verb: Verb) -> BoundaryId {
        let id = node.catalogue.decide(now(at), &name(text), verb);
        node.catalogue.record(&name(text), id, &[Entry::Given]);
        id
    }

    fn tell(from: &mut Node, to: &mut Node) {
        exchange(now(0), from, to, 1 << 20);
        tell_notes(from, to);
    }

    fn tell_notes(from: &Node, to: &mut Node) {
        let notes = from.catalogue.answer_notes(&to.catalogue.notes_digest(), 1 << 20);
        to.catalogue.merge_notes(now(0), crate::packet::Items::new(&notes), &mut crate::Merged::default());
    }

    fn revive_news(node: &mut Node) {
        for name in node.catalogue.take_names_with_new_boundaries() {
            node.catalogue.revive(now(0), &name);
        }
    }

    #[test]
    fn news_of_one_channel_looks_at_no_other() {
        let mut node = Node::new(1);
        for number in 0..100 {
            command(&mut node, number, &format!("t/c{number}"), Verb::Delete);
        }
        let looked_at = |within| node.catalogue.names_with_entries(&name(within)).count();
        assert_eq!(["t/c1", "t/c1x", "t", "s"].map(looked_at), [1, 0, 100, 0]);
    }

    #[test]
    fn a_deletion_that_comes_after_its_entries_is_overruled_too() {
        for deleted in ["t/c", "t"] {
            let [mut deleter, mut creator] = [1, 2].map(Node::new);
            command(&mut creator, 0, "t/c", Verb::Confirm);
            let id = command(&mut deleter, 3_600_000, deleted, Verb::Delete);
            tell_notes(&deleter, &mut creator);
            revive_news(&mut creator);

            tell(&mut deleter, &mut creator);
            revive_news(&mut creator);
            let made = creator.catalogue.made_at(&name("t/c"));
            assert!(made.is_some_and(|made| made > id.stamp), "{deleted}");
        }
    }

    #[test]
    fn a_later_entry_that_arrives_alone_overrules_no_deletion() {
        let [mut deleter, mut creator] = [1, 2].map(Node::new);
        command(&mut creator, 0, "t/c", Verb::Confirm);
        tell(&mut creator, &mut deleter);
        let id = command(&mut deleter, 1_000, "t/c", Verb::Delete);

        exchange(now(0), &mut deleter, &mut creator, 1 << 20);
        let missed = Entry::Missed { owner: OWNER, absence: Absence::default() };
        creator.catalogue.record(&name("t/c"), id, &[missed]);
        revive_news(&mut creator);
        assert_eq!(creator.catalogue.made_at(&name("t/c")), None);
    }

    #[test]
    fn a_deletion_by_a_fast_clock_ends_only_the_creations_that_it_knew_of() {
        for (deleted, knew) in [("t/c", true), ("t/c", false), ("t", true), ("t", false)] {
            let [mut deleter, mut creator] = [1, 2].map(Node::new);
            command(&mut creator, 0, "t/c", Verb::Confirm);
            if knew {
                tell(&mut creator, &mut deleter);
            }
            command(&mut deleter, 3_600_000, deleted, Verb::Delete);
            tell(&mut deleter, &mut creator);
            revive_news(&mut creator);
            assert_eq!(creator.catalogue.made_at(&name("t/c")).is_none(), knew, "{deleted}");
        }
    }

    #[test]
    fn boundaries_of_the_longest_names_survive_a_restart_and_go_after_a_week() {
        let mut node = Node::new(1);
        let text = format!("{0}/{0}", "n".repeat(64));
        let id = command(&mut node, 0, &text, Verb::Empty);
        let absence = Absence { ended: Some(u64::MAX), dead_letters: (u64::MAX, u64::MAX) };
        let entries = [
            Entry::Before { owner: OWNER, first: 1, end: 5 },
            Entry::Before { owner: NodeId::new(8), first: 7, end: 9 },
            Entry::Missed { owner: OWNER, absence },
            Entry::Done { owner: OWNER, by: NodeId::new(8) },
        ];
        node.catalogue.record(&name(&text), id, &entries);

        let mut again = Node::new(1).catalogue;
        again.restore(&node.catalogue.saved());
        again.tick(now(0));
        let expected = Boundary { id, before: vec![(1, 5)], missed: Some(absence), is_done: false };
        assert_eq!(again.boundaries(&name(&text), OWNER), [expected]);
        again.tick(now(8 * 86_400_000));
        assert_eq!(again.boundaries(&name(&text), OWNER), []);
    }

    #[test]
    fn repeated_confirmations_take_one_note() {
        let mut node = Node::new(1);
        let ids = [0, 1, 2].map(|at| command(&mut node, at, "t/c", Verb::Confirm));
        assert_eq!(
            Vec::from_iter(node.catalogue.boundaries(&name("t/c"), OWNER).iter().map(|it| it.id)),
            [ids[2]]
        );
    }
}
