//! Notes: what newer nodes tell each other through nodes that do not understand it.
//!
//! A note is a key, a value and a stamp. Of two notes with the same key the later one wins. An empty value deletes
//! the key, and is remembered for a week, or [much less](super::temporary). Every node keeps all notes and passes them on, so a mesh
//! of several versions loses none, whichever nodes go. A feature that all nodes must know about writes notes, and needs no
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
//! 16  a session of the web UI that was ended: see `sign_outs`
//! ```

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::{
    Catalogue, Heard, Merged, boundaries, failovers::FAILOVER, news::NEWS_MAX, pushes::PUSH,
    storage::STORAGE, unlisted,
};
use crate::{
    Churn, Name, NodeId, Now,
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
    /// It says that a key, a node or a session is gone, or when a channel has delivered, and is forgotten after a week.
    Expiring,
    /// It has been carried out, and matters only to nodes that are away.
    PastOrder,
    /// The same for a policy that was unset.
    PastPolicy,
    /// It is never dropped. So is a note that this version does not understand.
    InForce,
}

/// The order in which notes are dropped.
type Rank = (Churn, Worth, Stamp);

/// What goes soon if it is about a temporary queue. Its orders go with its name.
const SHORT_LIVED: [Worth; 2] = [Worth::Expiring, Worth::PastPolicy];

fn is_short_lived((churn, worth, _): Rank) -> bool {
    churn == Churn::Temporary && SHORT_LIVED.contains(&worth)
}

fn expires(rank: Rank) -> bool {
    rank.1 == Worth::Expiring || is_short_lived(rank)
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
            _ if self.is_expiring_retraction() || self.is_sign_out() => Worth::Expiring,
            _ if self.is_past_order() => Worth::PastOrder,
            _ if self.is_unset_policy() => Worth::PastPolicy,
            _ => Worth::InForce,
        }
    }

    /// The time is that from which it is remembered.
    fn rank(&self) -> Rank {
        let worth = self.worth();
        let churn = if worth == Worth::InForce { Churn::Lasting } else { self.churn() };
        (churn, worth, self.retracted_at().unwrap_or(self.stamp))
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
    ranks: BTreeSet<(Rank, NotePlace)>,
    /// How many notes say that a name is paused.
    pub(super) pauses: usize,
    /// How many are forgotten in time.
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
        let rank = note.rank();
        if self.notes.len() >= NOTES_MAX {
            let first = self.ranks.first().filter(|((_, worth, _), _)| *worth != Worth::InForce);
            match first.filter(|(least, at)| (least, at) < (&rank, &place)).cloned() {
                Some((_, first)) => self.discard(&first),
                None => return false,
            }
        }
        self.ranks.insert((rank, place.clone()));
        if let Some(entry) = boundaries::parse(&note) {
            self.with_new_boundaries.insert(entry.0.clone());
            self.boundaries.insert(entry);
        }
        self.unlisted.extend(unlisted::awaited_until(&note).map(|until| (until, place.1.clone())));
        self.pauses += usize::from(note.is_pause());
        self.expiring += usize::from(expires(rank));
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
    pub(super) fn forget_expiring(&mut self, churn: Churn, limit: Stamp) {
        while self.forget_first((churn, Worth::Expiring, limit)).is_some() {}
    }

    /// Forget what is left of temporary queues up to this stamp. Return the keys of the policies that were unset.
    pub(super) fn forget_temporary(&mut self, limit: Stamp) -> Vec<Bytes> {
        self.forget_expiring(Churn::Temporary, limit);
        std::iter::from_fn(|| self.forget_first((Churn::Temporary, Worth::PastPolicy, limit))).collect()
    }

    /// Forget the oldest note of a churn and worth, unless it is later than the limit. Return its key.
    fn forget_first(&mut self, limit @ (churn, worth, _): Rank) -> Option<Bytes> {
        let first = self.ranks.range(((churn, worth, Stamp::NEVER), NotePlace::default())..).next();
        let (_, place) = first.filter(|(rank, _)| *rank <= limit)?.clone();
        self.discard(&place);
        Some(place.1)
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
            let rank = note.rank();
            self.ranks.remove(&(rank, place.clone()));
            if let Some(entry) = boundaries::parse(&note) {
                self.boundaries.remove(&entry);
            }
            if let Some(until) = unlisted::awaited_until(&note) {
                self.unlisted.remove(&(until, place.1.clone()));
            }
            self.pauses -= usize::from(note.is_pause());
            self.expiring -= usize::from(expires(rank));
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
        let rank @ (_, worth, since) = note.rank();
        let is_forgotten = (worth == Worth::Expiring && since <= self.ago(now, super::WEEK_MS))
            // It is soon that old, and still has to replace what it has ended.
            || (is_short_lived(rank) && Some(since) <= self.horizon(now) && self.notes.get(note.key).is_none());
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
mod tests;
