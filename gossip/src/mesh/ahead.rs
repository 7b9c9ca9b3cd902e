//! Changes that a node brings to the others itself, ahead of gossip, and the [boundaries](crate::Boundary) among them.

use std::collections::BTreeSet;

use bruit_wire::TopicName;
use serde::{Deserialize, Serialize};

use super::{Mesh, policies::EXCERPTED_MAX, spread::NewsId};
use crate::{
    Boundary, BoundaryId, Deletion, Entry, Heard, HomeChange, Name, NodeId, Now, Policy, Verb,
    catalogue::{FROM_THE_FUTURE, policy_in},
    packet::Item,
};

/// A part of the catalogue that another node takes in at once.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Excerpt {
    pub(super) marks: Vec<Vec<u8>>,
    pub(super) notes: Vec<Vec<u8>>,
}

impl Excerpt {
    /// Return the policies that it sets.
    pub fn policies(&self) -> impl Iterator<Item = Policy> {
        self.notes.iter().filter_map(|note| policy_in(note))
    }
}

impl Mesh {
    /// Give a user's command its id, and make or delete its name. [`record`](Self::record) its boundaries before any other call.
    pub fn decide(&mut self, now: Now, name: &Name, verb: Verb) -> BoundaryId {
        let id = self.catalogue.decide(now, name, verb);
        self.follow_catalogue(now);
        id
    }

    /// Add entries to a command. Return them with the state of its name.
    pub fn record(&mut self, now: Now, name: &Name, id: BoundaryId, entries: &[Entry]) -> Excerpt {
        let notes = self.catalogue.record(name, id, entries);
        self.follow_catalogue(now);
        Excerpt { marks: self.catalogue.news_of_name(name), notes }
    }

    #[cfg(test)]
    pub(crate) fn create_by_time(&mut self, now: Now, name: &Name) {
        self.catalogue.create_by_time(now, name);
    }

    /// Broadcast the state of a name and its topic.
    pub fn broadcast(&mut self, now: Now, name: &Name) {
        self.catalogue.announce_with_topic(name);
        self.eager = true;
        self.spur(now);
    }

    /// Return the names within `name` whose creation some node has missed. They may not be in the view yet.
    pub fn created_within(&self, name: &Name) -> impl Iterator<Item = &Name> {
        self.catalogue.standing_creations(name).into_iter().map(|(name, _)| name)
    }

    /// Return what another node has to know of a name before it decides a command.
    #[must_use]
    pub fn excerpt(&self, name: &Name, verb: Verb) -> Excerpt {
        let mut notes =
            if verb == Verb::Delete { self.catalogue.notes_of_creations(name) } else { Vec::new() };
        if matches!(verb, Verb::Confirm | Verb::Delete) {
            notes.extend(self.catalogue.notes_of_defaults(name, verb == Verb::Delete).take(EXCERPTED_MAX));
        }
        Excerpt { marks: self.catalogue.news_of_name(name), notes }
    }

    /// Return the state of policies, each given by its pattern and key.
    pub fn excerpt_of_policies<'a>(&self, policies: impl Iterator<Item = (&'a str, &'a str)>) -> Excerpt {
        let notes = policies.flat_map(|(pattern, key)| {
            self.catalogue
                .note_of_past(pattern, key)
                .into_iter()
                .chain(self.catalogue.note_of_policy(pattern, key))
        });
        Excerpt { marks: Vec::new(), notes: notes.map(Vec::from).collect() }
    }

    /// Change the homes of topics, and tell the others. Return the same news, to bring it to them sooner.
    pub fn change_homes(&mut self, now: Now, changes: &[(TopicName, HomeChange)]) -> Excerpt {
        let mut notes = Vec::new();
        for (topic, change) in changes {
            if let Some((key, note)) = self.catalogue.change_home(now, topic, change) {
                self.tell(NewsId::Catalogue(key), Item::Note(&note).to_bytes());
                notes.push(note.into());
            }
        }
        self.follow_catalogue(now);
        self.spur(now);
        Excerpt { marks: Vec::new(), notes }
    }

    /// Take in what a member has brought. It tells the others itself, and exchanges reach the rest.
    ///
    /// Return `false` if a part was refused because its stamp is days ahead.
    pub fn accept_excerpt(&mut self, now: Now, sender: NodeId, excerpt: &Excerpt) -> bool {
        let mut heard = Vec::from_iter(excerpt.notes.iter().map(|note| self.catalogue.hear_note(now, note)));
        heard.extend(excerpt.marks.iter().map(|mark| self.catalogue.hear(now, sender, mark)));
        let is_accepted = !heard.contains(&Heard::Refused(FROM_THE_FUTURE));
        for heard in heard {
            if let Heard::Refused(why) = heard {
                self.refuse_from(now, sender, why);
            }
        }
        self.follow_catalogue(now);
        is_accepted
    }

    /// Return the commands for this very name that still count, as they concern one owner, oldest first.
    #[must_use]
    pub fn boundaries(&self, name: &Name, owner: NodeId) -> Vec<Boundary> {
        self.catalogue.boundaries(name, owner)
    }

    /// Return whether a command that was given at this node has entries, as one does that some node has missed.
    #[must_use]
    pub fn has_own_boundaries(&self) -> bool {
        self.catalogue.has_own_boundaries()
    }

    /// Take the names whose boundaries have changed since the last call.
    pub fn take_names_with_new_boundaries(&mut self) -> BTreeSet<Name> {
        self.catalogue.take_names_with_new_boundaries()
    }

    /// Make the deleted names again that a user has created without the deletion knowing of it: one channel, or a topic with its
    /// channels.
    pub fn revive(&mut self, now: Now, name: &Name) {
        self.catalogue.revive(now, name);
        self.follow_catalogue(now);
    }

    /// The last deletion of a name or of its topic.
    #[must_use]
    pub fn last_deletion(&self, name: &Name) -> Deletion {
        Deletion(self.catalogue.deleted_at(name))
    }

    /// Whether a name exists, and begins at positions. One that 0.1.0 or 0.2.0 has stored begins at its time.
    #[must_use]
    pub fn was_made_at_positions(&self, name: &Name) -> bool {
        self.catalogue.made_at(name).is_some_and(|made| made.is_positioned())
    }

    /// The same for the latest deletion of a name or its topic, whether or not it was made again.
    #[must_use]
    pub fn was_deleted_at_positions(&self, name: &Name) -> bool {
        self.catalogue.deleted_at(name).is_positioned()
    }
}
