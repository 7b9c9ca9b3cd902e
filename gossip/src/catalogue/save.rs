//! The names as saved on disk, so that a delete is remembered while a node is down.
//!
//! A line of text is followed by records: length (u16), CRC-32 (u32), both little-endian, and a postcard value.
//! After a damaged record the next one is searched for byte by byte.
//!
//! Changes are appended. Marks and notes merge in any order, so only `doomed` needs a rule: the last record of a name decides.
//!
//! The format can grow. A reader skips fields that are added at the end of a record. A note's record begins with a zero,
//! where others have the length of a topic's name.

use std::collections::BTreeSet;

use bruit_wire::ChannelName;
use serde::{Deserialize, Serialize};

use super::{Catalogue, DOOMED_MAX, RECOVERED_BY, news::check_name};
use crate::{Name, names::Mark, stamp::Stamp};

const HEADER: &[u8] = b"bruit-names 1\n";
/// Maximum size of a record: two names, two stamps, and a flag.
const RECORD_MAX: usize = 256;
/// Most changes that are kept apart until the next save.
const ADDITIONS_MAX: usize = 10_000;

/// What has to be written to bring the saved names up to date.
#[derive(Debug, PartialEq, Eq)]
pub struct Unsaved {
    /// Whether `bytes` replace the file. Otherwise they are appended to it.
    pub is_whole: bool,
    /// The records.
    pub bytes: Vec<u8>,
}

/// The names and notes that have changed since the last save.
#[derive(Debug, Default)]
pub(super) struct Additions {
    names: BTreeSet<Name>,
    notes: Vec<Vec<u8>>,
}

#[derive(Serialize, Deserialize)]
struct Record<'a> {
    topic: &'a str,
    channel: Option<&'a str>,
    made: Stamp,
    gone: Stamp,
    /// Whether an instance that the journal brings back is older than the delete.
    doomed: bool,
}

impl Catalogue {
    /// Return what must outlive the process.
    #[must_use]
    pub fn saved(&self) -> Vec<u8> {
        let mut bytes = HEADER.to_vec();
        for (_, name, mark) in self.names.iter().filter(|(_, _, mark)| *mark != Mark::NONE) {
            let doomed = self.doomed.contains_key(name);
            let channel = name.channel.as_ref().map(ChannelName::as_str);
            let Mark { made, gone } = mark;
            push(&mut bytes, &Record { topic: name.topic.as_str(), channel, made, gone, doomed });
        }
        // A channel that was deleted with its topic has no mark of its own.
        for name in self.doomed.keys() {
            let channel = name.channel.as_ref().map(ChannelName::as_str);
            if self.names.mark_of(name.topic.as_str(), channel) == Mark::NONE {
                let (made, gone) = (Stamp::NEVER, Stamp::NEVER);
                push(&mut bytes, &Record { topic: name.topic.as_str(), channel, made, gone, doomed: true });
            }
        }
        for note in self.notes.saved() {
            push_raw(&mut bytes, &[&[0], &note[..]].concat());
        }
        bytes
    }

    /// Return what has changed since the last call, or everything if that is wanted or needed.
    pub(crate) fn take_unsaved(&mut self, wants_whole: bool) -> Unsaved {
        let has_dropped = std::mem::take(&mut self.notes.has_dropped_saved);
        let additions = self.additions.replace(Additions::default());
        let Some(Additions { names, notes }) = additions.filter(|_| !wants_whole && !has_dropped) else {
            return Unsaved { is_whole: true, bytes: self.saved() };
        };

        let mut bytes = Vec::new();
        for name in &names {
            let (topic, channel) = (name.topic.as_str(), name.channel.as_ref().map(ChannelName::as_str));
            let Mark { made, gone } = self.names.mark_of(topic, channel);
            push(&mut bytes, &Record { topic, channel, made, gone, doomed: self.doomed.contains_key(name) });
        }
        notes.iter().for_each(|note| push_raw(&mut bytes, &[&[0], &note[..]].concat()));
        Unsaved { is_whole: false, bytes }
    }

    /// Note that a name has a later mark, or is doomed or no longer so.
    pub(super) fn name_changed(&mut self, name: &Name) {
        self.add(|additions| additions.names.extend([name.clone()]));
    }

    /// Note a new note of a kind that is saved.
    pub(super) fn note_changed(&mut self, note: &[u8]) {
        self.add(|additions| additions.notes.push(note.to_vec()));
    }

    fn add(&mut self, change: impl FnOnce(&mut Additions)) {
        let additions = self.additions.take().filter(|it| it.names.len() + it.notes.len() < ADDITIONS_MAX);
        self.names_changed();
        self.additions = additions;
        if let Some(additions) = &mut self.additions {
            change(additions);
        }
    }

    /// Restore what [`saved`](Self::saved) returned, before any other call. Damaged records are skipped: the mesh
    /// knows the names as well.
    pub fn restore(&mut self, saved: &[u8]) {
        // The first line is skipped like damage: a record is recognised by its checksum.
        let mut rest = saved;
        while !rest.is_empty() {
            match split(rest) {
                Some(([0, note @ ..], after)) => {
                    self.keep_note(note);
                    rest = after;
                }
                Some((record, after)) => {
                    if let Ok(record) = postcard::from_bytes(record) {
                        self.restore_one(&record);
                    }
                    rest = after;
                }
                None => rest = rest.get(1..).unwrap_or_default(),
            }
        }
    }

    fn restore_one(&mut self, record: &Record<'_>) {
        if check_name(record.topic, record.channel).is_err() {
            return;
        }
        let Some(handle) = self.names.intern(record.topic, record.channel) else { return };
        let mark = Mark { made: record.made, gone: record.gone };
        if self.names.apply(handle, mark) {
            self.clock.observe(mark.latest());
            self.names_changed();
        }
        if let Some(name) = self.names.name(handle) {
            if !record.doomed {
                self.doomed.remove(name);
            } else if self.doomed.len() < DOOMED_MAX {
                self.doomed.insert(name.clone(), RECOVERED_BY);
            }
        }
        self.names.release(handle);
    }
}

fn push(bytes: &mut Vec<u8>, record: &Record<'_>) {
    let mut scratch = [0; RECORD_MAX];
    if let Ok(record) = postcard::to_slice(record, &mut scratch) {
        push_raw(bytes, record);
    }
}

fn push_raw(bytes: &mut Vec<u8>, record: &[u8]) {
    bytes.extend_from_slice(&(record.len() as u16).to_le_bytes());
    bytes.extend_from_slice(&crc32fast::hash(record).to_le_bytes());
    bytes.extend_from_slice(record);
}

/// Split off a record that fits its checksum. One that begins with a zero is a note.
fn split(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk::<2>()?;
    let (crc, rest) = rest.split_first_chunk::<4>()?;
    let length = usize::from(u16::from_le_bytes(*length));
    let (record, rest) = (length <= RECORD_MAX).then(|| rest.split_at_checked(length))??;
    (crc32fast::hash(record) == u32::from_le_bytes(*crc)).then_some((record, rest))
}
