//! Replaces the stamps that were made while this node's time was days ahead, once it knows better.
//!
//! Other nodes refuse such stamps. With new ones, in the same order, the changes reach them by the next exchange, as if they had
//! been made just now.

use std::collections::{BTreeMap, BTreeSet};

use bruit_wire::MeshMs;

use super::{Catalogue, boundaries, notes::Note, policies};
use crate::{Now, names::Mark, stamp::Stamp};

/// The new stamp for each one that is too far ahead.
struct Replacements(BTreeMap<Stamp, Stamp>);

impl Replacements {
    fn of(&self, stamp: Stamp) -> Stamp {
        self.0.get(&stamp).copied().unwrap_or(stamp)
    }
}

impl Catalogue {
    /// The clock has been reset, and was `lead_ms` ahead.
    pub(super) fn restamp(&mut self, now: Now, lead_ms: u64) {
        let limit = self.clock.limit(now);
        let replacements = self.replacements(now, limit);
        self.restamp_names(limit, &replacements);
        self.restamp_notes(limit, &replacements, lead_ms);
        self.names_changed();
    }

    fn replacements(&mut self, now: Now, limit: Stamp) -> Replacements {
        let of_names = self.names.iter().flat_map(|(_, _, mark)| [mark.made, mark.gone]);
        let of_instances = self.local.values().map(|instance| instance.since);
        let notes = self.notes.all().filter(|note| note.status_of().is_none() || note.stamp > limit);
        let stamps = BTreeSet::from_iter(of_names.chain(of_instances).chain(notes.map(|note| note.stamp)));

        let mut replacements = BTreeMap::new();
        for stamp in stamps {
            if stamp <= limit {
                // It stays, and what came after it must still win.
                self.clock.observe(stamp);
            } else if stamp.is_positioned() {
                replacements.insert(stamp, self.clock.next_positioned(now));
            } else {
                replacements.insert(stamp, self.clock.next(now));
            }
        }
        Replacements(replacements)
    }

    fn restamp_names(&mut self, limit: Stamp, replacements: &Replacements) {
        let ahead = self.names.iter().filter(|(_, _, mark)| mark.latest() > limit);
        for (handle, name, mark) in
            Vec::from_iter(ahead.map(|(handle, name, mark)| (handle, name.clone(), mark)))
        {
            let mark = if mark.is_live() {
                // Other nodes may have followed the deletion. Under a new stamp it would take the queue that was made since.
                let gone = if mark.gone > limit { Stamp::NEVER } else { mark.gone };
                Mark { made: replacements.of(mark.made), gone }
            } else {
                // A deletion without positions would take all messages up to its new stamp.
                Mark { made: Stamp::NEVER, gone: replacements.of(mark.gone).positioned() }
            };
            self.clock.observe(mark.latest());
            self.names.write(handle, &name, mark);
        }
        for instance in self.local.values_mut() {
            instance.since = replacements.of(instance.since);
        }
    }

    fn restamp_notes(&mut self, limit: Stamp, replacements: &Replacements, lead_ms: u64) {
        let correct = |time_ms: MeshMs| if time_ms > limit.ms() { time_ms.minus(lead_ms) } else { time_ms };
        let ahead = Vec::from_iter(self.notes.all().filter(|note| note.stamp > limit).map(Note::to_bytes));
        for note in ahead.iter().filter_map(|bytes| Note::parse(bytes)) {
            self.notes.forget(note.key, note.stamp);
            if let Some(renewed) = self.restamped(note, replacements.of(note.stamp), correct) {
                self.keep_note(&renewed);
            }
        }
    }

    /// `None` for a note that is left to its author, or that says nothing but a wrong time.
    fn restamped(&self, note: Note<'_>, stamp: Stamp, correct: impl Fn(MeshMs) -> MeshMs) -> Option<Vec<u8>> {
        if let Some(entry) = boundaries::parse(&note) {
            // The stamp is part of a command's id, so each node that replaced it would make another command.
            return boundaries::restamped(&entry, stamp).filter(|_| entry.1.author == self.me);
        }
        if note.status_of().is_some_and(|node| node != self.me)
            || note.is_order_by_time()
            || note.is_delivery()
        {
            return None;
        }
        policies::restamped(note, stamp, correct).or_else(|| Some(Note { stamp, ..note }.to_bytes()))
    }
}
