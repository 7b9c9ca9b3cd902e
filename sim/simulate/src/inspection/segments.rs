//! The messages whose records are whole in the segment files of a disk. Only what has changed is read again.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use bruit_journal::{
    record::{Found, Record, Walk, stamp_of_first},
    segment::{FIRST_RECORD, FileKind, Front, SegmentHeader, kind_of},
};
use bruit_machine::disk::SimDisk;
use bruit_plans::ledger::fingerprint;
use bruit_wire::{
    TopicKey,
    nsq::{MessageView, message_frames},
};

/// Identifies a stored message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Number {
    /// The fingerprint of its topic's name. Routes and `dead-to` store one body in several.
    pub(super) topic: u64,
    pub(super) owner: u64,
    pub(super) sequence: u64,
}

#[derive(Default)]
pub(super) struct Segments(BTreeMap<PathBuf, Segment>);

#[derive(Default)]
struct Segment {
    /// How far it has been read, and the checksum of the bytes up to there.
    end: usize,
    checksum: u32,
    /// The id that the node had then.
    own: u64,
    messages: BTreeSet<(u64, Number)>,
    /// The bodies that it had before it was found damaged.
    damaged: BTreeSet<u64>,
}

impl Segments {
    /// Read the `newest` segments of the node with the id `own`, and add the numbers of new messages to `numbers`.
    pub(super) fn read(
        &mut self,
        disk: &SimDisk,
        own: u64,
        newest: usize,
        numbers: &mut BTreeMap<u64, Vec<Number>>,
    ) {
        let is_segment = |path: &PathBuf| {
            matches!(path.file_name().and_then(|name| name.to_str()).map(kind_of), Some(FileKind::Segment(_)))
        };
        let paths = BTreeSet::from_iter(disk.files().into_iter().map(|(path, _)| path).filter(is_segment));
        self.0.retain(|path, _| paths.contains(path));
        for path in paths.into_iter().rev().take(newest) {
            let segment = self.0.entry(path.clone()).or_default();
            disk.inspect(&path, |bytes| segment.read(bytes, own, numbers));
        }
    }

    pub(super) fn has_damaged(&self, body: u64) -> bool {
        self.0.values().any(|segment| segment.damaged.contains(&body))
    }

    pub(super) fn has(&self, body: u64, number: Number) -> bool {
        self.0.values().rev().any(|segment| segment.messages.contains(&(body, number)))
    }
}

impl Segment {
    fn read(&mut self, bytes: &[u8], own: u64, numbers: &mut BTreeMap<u64, Vec<Number>>) {
        // Damage, a power cut or a restore may have changed what was read before.
        let has_changed = bytes.get(..self.end).map(crc32c::crc32c) != Some(self.checksum);
        let before = if has_changed { std::mem::take(self) } else { Self::default() };
        // A clone that takes another id has its messages under that one.
        if std::mem::replace(&mut self.own, own) != own {
            (self.end, self.checksum, self.messages) = Default::default();
        }
        let stamp = match SegmentHeader::parse(bytes) {
            Front::Segment(header) => Some(header.stamp),
            // The records are still whole, and repeat the stamp.
            Front::Damaged => stamp_of_first(bytes),
            Front::OtherFormat(_) => None,
        };
        let Some(stamp) = stamp else { return };

        let mut walk = Walk::new(bytes, stamp, self.end.max(FIRST_RECORD as usize));
        let mut has_damage = false;
        for found in walk.by_ref() {
            has_damage |= matches!(found, Found::Damage { .. });
            let Found::Record { record: Record::Messages { topic, span, frames, .. }, .. } = found else {
                continue;
            };
            let key = TopicKey::parse_replica(topic);
            let owner = key.as_ref().and_then(TopicKey::owner).unwrap_or(own);
            let topic = fingerprint(key.as_ref().map_or(topic, |key| key.name().as_str()).as_bytes());
            let messages = message_frames(frames).filter_map(MessageView::parse_frame);
            for (sequence, message) in (span.first..).zip(messages) {
                let (body, number) = (fingerprint(message.body), Number { topic, owner, sequence });
                self.messages.insert((body, number));
                let known = numbers.entry(body).or_default();
                if !known.contains(&number) {
                    known.push(number);
                }
            }
        }

        if has_damage {
            let gone = before.messages.difference(&self.messages).map(|(body, _)| *body);
            self.damaged.extend(gone.chain(before.damaged));
        }

        let end = walk.offset().min(bytes.len());
        (self.checksum, self.end) = (crc32c::crc32c_append(self.checksum, &bytes[self.end..end]), end);
    }
}
