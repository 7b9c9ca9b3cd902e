//! Notes: what newer nodes tell each other through nodes that do not understand it.
//!
//! A note is a key, a value and a stamp. Of two notes with the same key the later one wins. An empty value deletes
//! the key, and is remembered for a week. Every node keeps all notes and passes them on, so a mesh of several
//! versions loses none, whichever nodes go. A feature that all nodes must know about writes notes, and needs no
//! change of the formats.
//!
//! ```text
//! note   crc u32, of the rest | stamp u64 | length u8, 1 or more | key | value      integers are little-endian
//! ```
//!
//! This version cannot judge what a note says, so a checksum detects damage. The first byte of a key says what the
//! note is about. These values are taken, or reserved for what is planned:
//!
//! ```text
//! 1   more about a node than `About` has room for: see `storage`. The value begins with the generation that it
//!     applies to, so that it means nothing once the node has started again.
//! 2   an order for a name: see `orders`, `boundaries` and `unused`
//! 3   a policy: see `policies` and `defaults`
//! 4   a node that will not come back: see `departures`
//! 5   of whose messages a node has copies: see `failovers`
//! 6   a node that has handed over its messages before it went: see `departures`
//! 7   a clock that was behind: see `lags`
//! 8   the home of a topic: see `homes`
//! 9   where the messages of a node ended when it went away: see `log_ends`
//! 10  the last delivery of a channel with a slow rate: see `deliveries`
//! 11  where a channel of a retired node began: see `skipped`
//! 12  an absent node of which no unfinished message is left: see `departures`
//! 13  a node that is no longer listed, but may come back: see `unlisted`
//! 14  a channel that a node pushes in all topics that match a pattern: see `pushes`
//! 15  what a node could not pass on as it stopped: see `left_behind`
//! ```

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::{
    Catalogue, Heard, Merged, boundaries, failovers::FAILOVER, news::NEWS_MAX, pushes::PUSH,
    storage::STORAGE, unlisted,
};
use crate::{
    Name, NodeId, Now,
    codec::{take, take_byte, take_slice},
    names::{Mark, bytes_hash},
    packet::Items,
    stamp::Stamp,
};

/// Maximum number of notes. Above it, those that are not in force are dropped: the same ones on every node. Users are refused
/// more pauses and policies well before, which leaves room for what they change at several nodes at once.
const NOTES_MAX: usize = 320_000;
/// Below this many notes, there is room for those that no user has asked for.
const FEW: usize = 8_192;

/// What is lost with a note, least first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Worth {
    /// It says that a key or a node is gone, or when a channel has delivered, and is forgotten after a week.
    Expiring,
    /// It has been carried out, and matters only to nodes that are away.
    PastOrder,
    /// The same for a policy that was unset.
    PastPolicy,
    /// It is never dropped. So is a note that this version does not understand.
    InForce,
}

/// A parsed note. Its stamp has not been checked.
#[derive(Clone, Copy)]
pub(super) struct Note<'a> {
    pub(super) stamp: Stamp,
    pub(super) key: &'a [u8],
    pub(super) value: &'a [u8],
}

impl<'a> Note<'a> {
    pub(super) fn parse(bytes: &'a [u8]) -> Option<Self> {
        let mut rest = bytes;
        let crc = u32::from_le_bytes(take(&mut rest)?);
        if bytes.len() > NEWS_MAX || crc32fast::hash(rest) != crc {
            return None;
        }
        let stamp = Stamp::from_bits(u64::from_le_bytes(take(&mut rest)?));
        let len = take_byte(&mut rest)?;
        let key = take_slice(&mut rest, len.into()).filter(|key| !key.is_empty())?;
        Some(Self { stamp, key, value: rest })
    }

    /// The node whose running process the note describes, if it is such a *status*.
    ///
    /// A node writes its status as it starts, before it knows the mesh's time. If that stamp advanced the hybrid clocks, each
    /// start with a fast clock would push the stamps of the whole mesh ahead. It only has to win over the status before.
    pub(super) fn status_of(&self) -> Option<NodeId> {
        let [STORAGE | FAILOVER | PUSH, rest @ ..] = self.key else { return None };
        Some(NodeId::new(u64::from_le_bytes(*rest.first_chunk()?)))
    }

    fn worth(&self) -> Worth {
        match self {
            _ if self.value.is_empty() || self.is_write_off() || self.is_delivery() => Worth::Expiring,
            _ if self.is_past_order() => Worth::PastOrder,
            _ if self.is_unset_policy() => Worth::PastPolicy,
            _ => Worth::InForce,
        }
    }

    pub(super) fn to_bytes(self) -> Vec<u8> {
        let stamp = self.stamp.bits().to_le_bytes();
        let rest = [&stamp[..], &[self.key.len() as u8], self.key, self.value].concat();
        [&crc32fast::hash(&rest).to_le_bytes()[..], &rest].concat()
    }
}

/// A note's bucket and key.
type NotePlace = (u8, Bytes);

/// All notes, in their wire format.
#[derive(Debug, Default)]
pub(super) struct Notes {
    notes: BTreeMap<NotePlace, Bytes>,
    /// The order in which notes are dropped.
    ranks: BTreeSet<(Worth, Stamp, NotePlace)>,
    /// How many notes say that a name is paused.
    pub(super) pauses: usize,
    /// How many are [expiring](Worth::Expiring).
    expiring: usize,
    /// How many of those write a node off.
    write_offs: usize,
    /// The keys of those that say that such a node is still awaited, each after the time until which it is.
    pub(super) unlisted: BTreeSet<(Stamp, Bytes)>,
    /// The hash of each non-empty bucket: equal for equal notes, in whatever order they came.
    hashes: BTreeMap<u8, u64>,
    /// The notes that are entries of boundaries, and the names that have got some since the shell last asked.
    pub(super) boundaries: BTreeSet<boundaries::Keyed>,
    pub(super) with_new_boundaries: BTreeSet<Name>,
    /// Whether a note that may be on disk was dropped since the last save, without another one in its place.
    pub(super) has_dropped_saved: bool,
}

impl Notes {
    /// Keep a note; `false` if this note or a later one is known, or if there is no room.
    fn take(&mut self, note: Note<'_>, bytes: &[u8]) -> bool {
        let place = place(note.key);
        let bucket = place.0;
        if let Some(known) = self.notes.get(&place) {
            // Two notes with the same stamp are a lie, but all nodes must believe the same one.
            if Note::parse(known).is_some_and(|known| (known.stamp, known.value) >= (note.stamp, note.value))
            {
                return false;
            }
            self.remove(&place);
        }
        let rank = (note.worth(), note.stamp, place.clone());
        if self.notes.len() >= NOTES_MAX {
            match self.ranks.first().cloned().filter(|first| first.0 != Worth::InForce && *first < rank) {
                Some((.., first)) => self.discard(&first),
                None => return false,
            }
        }
        self.ranks.insert(rank);
        if let Some(entry) = boundaries::parse(&note) {
            self.with_new_boundaries.insert(entry.0.clone());
            self.boundaries.insert(entry);
        }
        self.unlisted.extend(unlisted::awaited_until(&note).map(|until| (until, place.1.clone())));
        self.pauses += usize::from(note.is_pause());
        self.expiring += usize::from(note.worth() == Worth::Expiring);
        self.write_offs += usize::from(note.is_write_off());
        self.flip(bucket, bytes);
        self.notes.insert(place, Bytes::copy_from_slice(bytes));
        true
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<Bytes> {
        self.notes.get(&place(key)).cloned()
    }

    /// The notes whose keys begin like this. They may lie in any bucket.
    pub(super) fn with_prefix<'a>(&'a self, prefix: &'a [u8]) -> impl Iterator<Item = Note<'a>> {
        let first = Bytes::copy_from_slice(prefix);
        let found = self.hashes.keys().flat_map(move |bucket| {
            let from_there = self.notes.range((*bucket, first.clone())..);
            from_there.take_while(move |((its, key), _)| its == bucket && key.starts_with(prefix))
        });
        found.filter_map(|(_, bytes)| Note::parse(bytes))
    }

    /// Forget the note with this key, unless it is later than `limit`.
    pub(super) fn forget(&mut self, key: &[u8], limit: Stamp) {
        let known = self.get(key);
        if known.and_then(|bytes| Some(Note::parse(&bytes)?.stamp)).is_some_and(|stamp| stamp <= limit) {
            self.discard(&place(key));
        }
    }

    /// The notes that are saved with the names.
    pub(super) fn saved(&self) -> impl Iterator<Item = &Bytes> {
        self.notes.values().filter(|note| Note::parse(note).is_some_and(|note| note.is_saved()))
    }

    /// Forget the expiring notes up to this stamp.
    pub(super) fn forget_until(&mut self, limit: Stamp) {
        while let Some((Worth::Expiring, stamp, place)) = self.ranks.first().cloned()
            && stamp <= limit
        {
            self.discard(&place);
        }
    }

    pub(super) fn all(&self) -> impl Iterator<Item = Note<'_>> {
        self.notes.values().filter_map(|bytes| Note::parse(bytes))
    }

    fn discard(&mut self, place: &NotePlace) {
        let note = self.notes.get(place).and_then(|bytes| Note::parse(bytes));
        self.has_dropped_saved |= note.is_some_and(|note| note.is_saved());
        self.remove(place);
    }

    fn remove(&mut self, place: &NotePlace) {
        let Some(bytes) = self.notes.remove(place) else { return };
        self.flip(place.0, &bytes);
        if let Some(note) = Note::parse(&bytes) {
            self.ranks.remove(&(note.worth(), note.stamp, place.clone()));
            if let Some(entry) = boundaries::parse(&note) {
                self.boundaries.remove(&entry);
            }
            if let Some(until) = unlisted::awaited_until(&note) {
                self.unlisted.remove(&(until, place.1.clone()));
            }
            self.pauses -= usize::from(note.is_pause());
            self.expiring -= usize::from(note.worth() == Worth::Expiring);
            self.write_offs -= usize::from(note.is_write_off());
        }
    }

    /// Add a note to the hash of its bucket, or remove it.
    fn flip(&mut self, bucket: u8, bytes: &[u8]) {
        let hash = self.hashes.remove(&bucket).unwrap_or(0) ^ bytes_hash(bytes.iter().copied());
        if hash != 0 {
            self.hashes.insert(bucket, hash);
        }
    }

    /// Equal on nodes that have the same notes; 0 without any.
    pub(super) fn hash(&self) -> u64 {
        self.hashes.values().fold(0, |all, hash| all ^ hash)
    }

    /// Whether another note pushes out none but an expiring one.
    pub(super) fn are_few(&self) -> bool {
        self.notes.len() - self.expiring < FEW
    }

    pub(super) const fn has_write_offs(&self) -> bool {
        self.write_offs > 0
    }

    /// An estimate of the bytes used.
    pub(super) fn bytes(&self) -> usize {
        self.notes.values().map(|note| 200 + note.len() * 2).sum()
    }
}

fn place(key: &[u8]) -> NotePlace {
    ((bytes_hash(key.iter().copied()) >> 56) as u8, Bytes::copy_from_slice(key))
}

impl Catalogue {
    /// Keep a note that this node wrote or saved. `None` if it is known.
    pub(super) fn keep_note(&mut self, bytes: &[u8]) -> Option<()> {
        let note = Note::parse(bytes)?;
        match note.status_of() {
            Some(_) => self.clock.observe_apart(note.stamp),
            None => self.clock.observe(note.stamp),
        }
        if self.is_obsolete(&note) || !self.notes.take(note, bytes) {
            return None;
        }
        if note.is_saved() {
            self.note_changed(bytes);
        }
        self.show_policy(&note);
        self.note_failover(&note);
        self.note_storage(&note);
        self.note_lag(&note);
        self.note_log_end(&note);
        self.note_home(&note);
        self.note_push(&note);
        self.forget_obsolete(&note);
        Some(())
    }

    /// The stamp for a new [status](Note::status_of).
    pub(super) fn stamp_for_status(&self, now: Now, key: &[u8]) -> Stamp {
        self.clock.next_apart(now, self.stamp_of(key).unwrap_or(Stamp::NEVER))
    }

    pub(super) fn stamp_of(&self, key: &[u8]) -> Option<Stamp> {
        Some(Note::parse(&self.notes.get(key)?)?.stamp)
    }

    /// Write a note, and return it to be broadcast. `None` if there is no room for it.
    pub(super) fn write_note(
        &mut self,
        now: Now,
        key: &[u8],
        value: &[u8],
    ) -> Option<(super::NewsKey, Bytes)> {
        self.tick(now);
        let bytes = Note { stamp: self.clock.next(now), key, value }.to_bytes();
        self.keep_note(&bytes)?;
        Some((super::NewsKey::of_note(key), bytes.into()))
    }

    /// Process a note that a peer passed on.
    pub(crate) fn hear_note(&mut self, now: Now, bytes: &[u8]) -> Heard {
        let Some(note) = Note::parse(bytes) else { return Heard::Refused("malformed note") };
        // Nodes that cannot tell whose clock is wrong still have to keep each other's copies.
        let is_exempt = note.status_of().is_some() && self.clock.mesh_time().is_doubted;
        if !is_exempt && let Err(why) = self.check_mark(now, Mark { made: note.stamp, gone: Stamp::NEVER }) {
            return Heard::Refused(why);
        }
        let is_forgotten = note.worth() == Worth::Expiring && note.stamp <= self.ago(now, super::WEEK_MS);
        let joined = self.join_settings(note);
        let is_moot = is_forgotten || self.is_void(&note) || self.defend_status(now, &note);
        if is_moot || self.keep_note(joined.as_deref().unwrap_or(bytes)).is_none() {
            return Heard::Known;
        }
        self.obey(now, &note);
        Heard::News(super::NewsKey::of_note(note.key))
    }

    /// Equal on nodes that have the same notes; 0 without any.
    pub(crate) fn notes_hash(&self) -> u64 {
        self.notes.hash()
    }

    /// Summarise this node's notes: the non-empty buckets with their hashes.
    pub(crate) fn notes_digest(&self) -> Vec<u8> {
        let mut digest = Vec::with_capacity(self.notes.hashes.len() * 9);
        for (bucket, hash) in &self.notes.hashes {
            digest.push(*bucket);
            digest.extend_from_slice(&hash.to_le_bytes());
        }
        digest
    }

    /// Return the notes in the buckets that differ from a peer's, each after its length, in at most `room` bytes.
    /// The rest comes with the next exchange, when the buckets before it are equal.
    pub(crate) fn answer_notes(&self, mut digest: &[u8], room: usize) -> Vec<u8> {
        let mut theirs = BTreeMap::new();
        while let (Some(bucket), Some(hash)) = (take_byte(&mut digest), take(&mut digest)) {
            theirs.insert(bucket, u64::from_le_bytes(hash));
        }
        let differs = |bucket| self.notes.hashes.get(bucket) != theirs.get(bucket);
        let mut answer = Vec::new();
        for (_, note) in self.notes.notes.iter().filter(|((bucket, _), _)| differs(bucket)) {
            if answer.len() + 2 + note.len() > room {
                break;
            }
            answer.extend_from_slice(&(note.len() as u16).to_le_bytes());
            answer.extend_from_slice(note);
        }
        answer
    }

    /// Merge what a peer's [`answer_notes`](Self::answer_notes) returned.
    pub(crate) fn merge_notes(&mut self, now: Now, notes: Items<'_>, merged: &mut Merged) {
        for note in notes {
            match self.hear_note(now, note) {
                Heard::Refused(why) => merged.refuse(why),
                heard => merged.news += usize::from(heard != Heard::Known),
            }
        }
    }
}

/// A note's key: the encoding of `parts` behind a `prefix`.
pub(super) fn key_of(mut prefix: Vec<u8>, parts: &impl serde::Serialize) -> Option<Vec<u8>> {
    postcard::to_extend(parts, &mut prefix).ok().map(|()| prefix)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bruit_wire::{MeshMs, WallMs};

    use super::*;
    use crate::{About, NodeId};

    const DAY: u64 = 24 * 60 * 60 * 1000;
    const NOW: Now = Now { elapsed: Duration::from_secs(1), wall_ms: WallMs(20_000 * DAY) };

    fn note(ms: u64, key: &str, value: &str) -> Vec<u8> {
        let stamp = Stamp::at(MeshMs(ms)).bits().to_le_bytes();
        let rest = [&stamp[..], &[key.len() as u8], key.as_bytes(), value.as_bytes()].concat();
        [&crc32fast::hash(&rest).to_le_bytes()[..], &rest].concat()
    }

    fn catalogue() -> Catalogue {
        Catalogue::new(NodeId::new(1), 1, About::default())
    }

    fn exchange(from: &Catalogue, to: &mut Catalogue, room: usize) -> usize {
        let notes = from.answer_notes(&to.notes_digest(), room);
        let mut merged = Merged::default();
        to.merge_notes(NOW, Items::new(&notes), &mut merged);
        assert!(merged.refused.is_empty());
        merged.news
    }

    #[test]
    fn the_later_note_counts_in_whatever_order_they_come() {
        let now = NOW.wall_ms.0;
        let notes =
            [note(now, "a", "1"), note(now + 1, "a", "2"), note(now + 1, "a", "3"), note(now, "b", "")];
        let (mut one, mut two) = (catalogue(), catalogue());
        for (first, second) in notes.iter().zip(notes.iter().rev()) {
            one.hear_note(NOW, first);
            two.hear_note(NOW, second);
        }
        assert_ne!(one.notes_hash(), 0);
        assert_eq!(one.notes_hash(), two.notes_hash());
        let kept: BTreeSet<_> = one.notes.notes.values().map(|note| note.to_vec()).collect();
        assert_eq!(kept, notes[2..].iter().cloned().collect());
        assert_eq!(one.hear_note(NOW, &notes[1]), Heard::Known);
    }

    #[test]
    fn an_exchange_brings_what_is_missing_even_in_parts() {
        let (mut one, mut two) = (catalogue(), catalogue());
        for number in 0..2_000 {
            let note = note(NOW.wall_ms.0, &format!("key-{number}"), "value");
            if number % 5 != 0 {
                one.hear_note(NOW, &note);
            }
            if number % 3 != 0 {
                two.hear_note(NOW, &note);
            }
        }
        let mut rounds = 0;
        while one.notes_hash() != two.notes_hash() {
            exchange(&one, &mut two, 10_000);
            exchange(&two, &mut one, 10_000);
            rounds += 1;
        }
        assert!((3..10).contains(&rounds), "{rounds}");
        assert_eq!(exchange(&one, &mut two, 10_000), 0);
    }

    #[test]
    fn golden_digest() {
        let mut catalogue = catalogue();
        catalogue.hear_note(NOW, &note(NOW.wall_ms.0, "key", "value"));
        assert_eq!(catalogue.notes_digest(), b"\xf5\x47\xfd\x7a\x63\x5f\xbb\x63\xbd");
    }

    #[test]
    fn what_is_damaged_or_from_the_future_is_refused() {
        let mut catalogue = catalogue();
        let good = note(NOW.wall_ms.0, "key", "value");
        for at in 0..good.len() {
            let mut bad = good.clone();
            bad[at] ^= 0x10;
            assert_eq!(catalogue.hear_note(NOW, &bad), Heard::Refused("malformed note"));
            assert_eq!(catalogue.hear_note(NOW, &good[..at]), Heard::Refused("malformed note"));
        }
        let bad = [note(NOW.wall_ms.0, "", "value"), note(NOW.wall_ms.0, "key", &"v".repeat(NEWS_MAX))];
        for bad in bad.iter().chain([&note(NOW.wall_ms.0 + 3 * DAY, "key", "value")]) {
            assert!(matches!(catalogue.hear_note(NOW, bad), Heard::Refused(_)));
        }
        assert_eq!(catalogue.notes_hash(), 0);
        assert!(matches!(catalogue.hear_note(NOW, &good), Heard::News(_)));
    }

    #[test]
    fn a_deletion_is_forgotten_after_a_week() {
        let mut catalogue = catalogue();
        let gone = note(NOW.wall_ms.0, "key", "");
        catalogue.hear_note(NOW, &note(NOW.wall_ms.0 - 1, "key", "value"));
        catalogue.hear_note(NOW, &gone);
        catalogue.hear_note(NOW, &note(NOW.wall_ms.0 - 30 * DAY, "old", "value"));
        assert_eq!(catalogue.notes.notes.len(), 2);
        let later = Now { elapsed: Duration::from_millis(8 * DAY), wall_ms: NOW.wall_ms.plus(8 * DAY) };
        catalogue.tick(later);
        assert_eq!(catalogue.notes.notes.len(), 1);
        assert_eq!(catalogue.hear_note(later, &gone), Heard::Known);
        assert_eq!(catalogue.notes.notes.len(), 1);
    }

    #[test]
    fn nodes_that_retire_take_no_room_from_orders_and_are_forgotten_after_a_week() {
        let mut catalogue = catalogue();
        let nodes = (2..10_002).map(NodeId::new);
        let notes: Vec<Bytes> = nodes.filter_map(|node| Some(catalogue.write_off(NOW, node, 1)?.1)).collect();
        assert!(catalogue.was_written_off(NodeId::new(2)) && catalogue.notes.are_few());
        assert!(catalogue.remembers_departures());

        let later = Now { elapsed: Duration::from_millis(8 * DAY), wall_ms: NOW.wall_ms.plus(8 * DAY) };
        catalogue.tick(later);
        assert_eq!(catalogue.hear_note(later, &notes[0]), Heard::Known);
        assert_eq!((catalogue.notes.notes.len(), catalogue.remembers_departures()), (0, false));
    }

    #[test]
    fn an_unlisted_node_is_awaited_until_its_time_is_up_whatever_the_wall_clock_does() {
        let gossip = ([10, 0, 0, 2], 4160).into();
        let peer = crate::Peer { id: NodeId::new(2), generation: 1, renewal: 0, gossip, mesh_port: 4161 };
        let mut catalogue = catalogue();
        catalogue.tick(NOW);
        catalogue.unlist(NOW, &peer, &"h".repeat(255), Duration::from_secs(20));
        let awaited = |passed_ms, step_ms| {
            let elapsed = NOW.elapsed + Duration::from_millis(passed_ms);
            let now = Now { elapsed, wall_ms: NOW.wall_ms.plus(passed_ms + step_ms) };
            catalogue.unlisted(now).count()
        };
        assert_eq!([awaited(0, 2 * DAY), awaited(DAY - 21_000, 0), awaited(DAY - 19_000, 0)], [1, 1, 0]);
    }

    #[test]
    fn a_retirement_holds_for_the_earlier_lives_of_a_node_and_not_for_later_ones() {
        let gossip = ([10, 0, 0, 2], 4160).into();
        let life =
            |generation| crate::Peer { id: NodeId::new(2), generation, renewal: 0, gossip, mesh_port: 4161 };
        let mut catalogue = catalogue();
        catalogue.note_retired(NOW, &life(5));
        catalogue.write_off(NOW, NodeId::new(2), 5);
        assert_eq!([3, 5, 6].map(|generation| catalogue.has_retired(&life(generation))), [true, true, false]);

        // Its drain was cancelled, and a user has had it forgotten later.
        catalogue.write_off(NOW, NodeId::new(2), 6);
        assert!(!catalogue.has_retired(&life(3)));
    }

    /// Notes with room for `room` more.
    fn nearly_full(room: usize) -> Notes {
        let filler =
            (room..NOTES_MAX).map(|number| ((0, Bytes::from(number.to_be_bytes().to_vec())), Bytes::new()));
        Notes { notes: filler.collect(), ..Notes::default() }
    }

    #[test]
    fn a_flood_drops_the_same_notes_on_every_node_and_none_that_is_in_force() {
        let written =
            |ms, key: &[u8], value: &[u8]| Note { stamp: Stamp::at(MeshMs(ms)), key, value }.to_bytes();
        let in_force = [
            written(1, b"\x03orders\xffkeep", b"\x01\x027d"),
            written(2, b"\x02\x01orders\xff", b"\x01"),
            written(3, b"\x77of a later version", b"?"),
        ];
        let unset = written(4, b"\x03orders\xffexpire", b"\0\0");
        let resumed = (0..50).map(|at| written(100 + at, &[2, 1, b'A' + at as u8, 0xff], b"\0"));
        let flood: Vec<_> = in_force.iter().cloned().chain([unset]).chain(resumed).collect();
        let take = |notes: &mut Notes, bytes: &[u8]| notes.take(Note::parse(bytes).unwrap(), bytes);
        let has = |notes: &Notes, bytes: &[u8]| notes.get(Note::parse(bytes).unwrap().key).is_some();
        let (mut one, mut two) = (nearly_full(10), nearly_full(10));
        for (first, second) in flood.iter().zip(flood.iter().rev()) {
            take(&mut one, first);
            take(&mut two, second);
        }
        assert_eq!((one.hash(), one.notes.len()), (two.hash(), NOTES_MAX));
        assert!(flood[..4].iter().all(|bytes| has(&one, bytes)));

        let later = (0..20).filter(|at| take(&mut one, &written(1000, &[0x77, *at], b"?"))).count();
        assert_eq!((later, one.pauses), (7, 1));
        assert!(in_force.iter().all(|bytes| has(&one, bytes)));
    }
}
