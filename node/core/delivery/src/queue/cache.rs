//! How a channel reads the messages that do not come from its cursor: through the node's [cache](crate::read_cache), and as far
//! ahead as that pays.
//!
//! A replay wants one message after the other, and does best with long reads. Keys that take turns each want a few from a place
//! of their own, and long reads would push each other out. So reads grow while each begins where the last has ended, and
//! otherwise fall back to what the cache can keep for every key. A channel that knows what comes next reads by a
//! [plan](super::read_plan) instead.

use std::{cell::Cell, ops::Range};

use bruit_journal::{
    READ_OVERHEAD, Run,
    ranges::RangeSet,
    store::{Joined, NEAR, ReadBack},
};

use super::{
    Queue,
    leases::NOBODY,
    read_plan::{ReadPlan, is_long},
    source::{Current, from},
    turns::{Place::Sorted, Reader},
};
use crate::{
    picks::Pick,
    pieces::WALK_MAX,
    read_cache::TopicCache,
    tail::{Lookup, Tail},
};

/// The shortest and the longest read, bytes.
const READ_MIN: usize = 4096;
const READ_MAX: usize = 1024 * 1024;
/// Small records are joined up to so many bytes.
const RECORD_MAX: usize = 32 * 1024;
/// The cache is kept for what is due within this many ms. A paced replay never pauses for so long.
const SOON: u64 = 2_000;

/// How much to read for a message that is on disk.
#[derive(Debug)]
pub enum Extent {
    /// All of its run, for the cursor.
    Run,
    /// About so many bytes from it on.
    Bytes(u32),
    /// Some messages of a long run, which may be read in parts.
    Parts(Run, RangeSet),
    /// Some messages of short runs.
    Runs(Vec<Run>, RangeSet),
}

#[derive(Debug, Default)]
pub(super) struct Cache {
    shared: TopicCache,
    has_joined: Cell<bool>,
    /// The record that was looked at last, from that message on.
    bookmark: Option<Current>,
    /// The numbers that the last read has brought, and how many bytes it was to have.
    last_read: Range<u64>,
    read_size: Option<usize>,
    /// The number of its picks in the node's cache, if it has any.
    picker: Option<u64>,
    plan: Option<Box<ReadPlan>>,
}

impl Drop for Cache {
    fn drop(&mut self) {
        self.clear();
    }
}

impl Cache {
    pub(super) const fn new(shared: TopicCache) -> Self {
        Self {
            shared,
            has_joined: Cell::new(false),
            bookmark: None,
            last_read: 0..0,
            read_size: None,
            picker: None,
            plan: None,
        }
    }

    pub(super) fn clear(&mut self) {
        self.bookmark = None;
        self.plan = None;
        if let Some(picker) = self.picker.take() {
            self.shared.forget_picks(picker);
        }
        if self.has_joined.take() {
            self.shared.leave();
        }
    }

    pub(super) const fn is_empty(&self) -> bool {
        !self.has_joined.get() && self.bookmark.is_none() && self.picker.is_none()
    }

    fn join(&self) {
        if !self.has_joined.replace(true) {
            self.shared.join();
        }
    }

    /// Keep what a read has brought.
    fn add(&mut self, records: &[ReadBack]) {
        if let Some((first, last)) = records.first().zip(records.last()) {
            self.last_read = first.span.first..last.span.end();
        }
        self.add_copy(records.iter(), 0);
    }

    /// Keep a copy of the messages from `first` on.
    fn add_copy<'a>(&self, records: impl Iterator<Item = &'a ReadBack>, first: u64) {
        let mut copy = Joined::new(RECORD_MAX);
        records.filter_map(|record| record.part(first, u64::MAX)).for_each(|record| copy.add(&record));
        self.join();
        self.shared.add(&copy.take());
    }

    fn picker(&mut self) -> u64 {
        *self.picker.get_or_insert_with(|| self.shared.new_picker())
    }

    /// The bytes that it may have in picks, and those that it has.
    pub(super) fn room_for_picks(&self) -> (usize, usize) {
        self.shared.room_for_picks(self.picker)
    }

    /// Keep messages that were at hand, to save their read.
    pub(super) fn offer(&mut self, pick: Pick) {
        if !pick.is_empty() {
            let picker = self.picker();
            self.shared.offer_pick(picker, pick);
        }
    }

    /// Keep the messages with these `numbers`, which its plan has asked for.
    fn add_planned(&mut self, numbers: &RangeSet, records: &[ReadBack]) {
        let pick = self.plan.as_mut().map(|plan| plan.pick(numbers, records));
        if let Some(pick) = pick.filter(|pick| !pick.is_empty()) {
            let picker = self.picker();
            self.shared.add_pick(picker, pick);
        }
    }

    /// Where the read or the record with this message ends, if it is here.
    pub(super) fn end_of(&self, sequence: u64) -> Option<u64> {
        let end = self.shared.end_of(sequence)?;
        Some(if self.last_read.contains(&sequence) { self.last_read.end } else { end })
    }

    /// Improve on what the topic has `found` at `sequence`. A message that is here need not be read.
    /// Any other is read from that message on.
    pub(super) fn improve(&self, sequence: u64, found: Lookup) -> Lookup {
        let Lookup::Cold(run) = &found else { return found };
        let picked = self.picker.and_then(|picker| self.shared.picked(picker, sequence));
        match picked.or_else(|| self.shared.get(sequence).map(|record| (record.span, record.frames))) {
            Some((span, frames)) => Lookup::Cached(span, frames),
            None => Lookup::Cold(run.part(sequence, u64::MAX)),
        }
    }

    pub(super) fn set_bookmark(&mut self, record: Option<Current>) {
        self.bookmark = record;
    }

    /// The record with the bookmark from `sequence` on, if that message is close behind it.
    pub(super) fn behind_bookmark(&self, sequence: u64) -> Option<Current> {
        let is_close = |rest: &&Current| (rest.next..rest.end.min(rest.next + WALK_MAX)).contains(&sequence);
        let rest = self.bookmark.as_ref().filter(is_close)?;
        from(sequence, rest.next, rest.end, &rest.frames)
    }
}

impl Queue {
    /// How much to read for the first message of `wanted`.
    pub fn extent(&mut self, wanted: &Run, reader: Reader, tail: &Tail) -> Extent {
        if reader == Reader::Cursor {
            return Extent::Run;
        }
        self.cache.join();
        self.planned(wanted, tail).unwrap_or_else(|| Extent::Bytes(self.size_read(wanted)))
    }

    fn planned(&mut self, wanted: &Run, tail: &Tail) -> Option<Extent> {
        let tracks = self.sorter.as_ref()?.tracks();
        self.requeued.first_within(Sorted, wanted.span.first..wanted.span.first + 1)?;
        let (room, _) = self.cache.room_for_picks();
        let (runs, numbers) = self.cache.plan.get_or_insert_default().take(wanted, tracks, tail, room)?;
        Some(match runs[..] {
            [run] if is_long(&run) => Extent::Parts(run, numbers),
            _ => Extent::Runs(runs, numbers),
        })
    }

    /// Add the records that were read back from the journal for an [extent](Self::extent).
    pub fn loaded(&mut self, extent: &Extent, records: Vec<ReadBack>) {
        match extent {
            Extent::Run => return self.cursor.loaded(records),
            Extent::Bytes(_) => self.cache.add(&records),
            Extent::Parts(_, numbers) | Extent::Runs(_, numbers) => self.cache.add_planned(numbers, &records),
        }
        // The messages may have left during the read.
        self.free_idle_cache();
    }

    /// How many bytes to read from the first message of `wanted` on.
    fn size_read(&mut self, wanted: &Run) -> u32 {
        let keys = self.key_order().map_or_else(|| self.keys_in_turn(), |keys| keys.count()).max(1);
        let cache = &mut self.cache;
        // Half of the room is for what has been delivered, and has yet to be pushed out.
        let room = cache.shared.share() / 2;

        let skipped = wanted.span.first.checked_sub(cache.last_read.end);
        let near = if keys > 1 { READ_OVERHEAD } else { NEAR.into() };
        let goes_on = skipped.is_some_and(|count| count.saturating_mul(wanted.bytes_of(1).into()) <= near);
        let size = match cache.read_size {
            Some(last) if goes_on => 2 * last,
            Some(last) if keys == 1 => last / 2,
            _ => room / keys,
        };
        *cache.read_size.insert(size.min(room).clamp(READ_MIN, READ_MAX)) as u32
    }

    /// Free the cache if no message waits that it could be of use for.
    pub(super) fn free_idle_cache(&mut self) {
        let waits = || {
            let is_offered = self.offers_for(NOBODY).next().is_some();
            !self.has_only_new() || self.blocked_by_key() > 0 || self.lacks_keys() || is_offered
        };
        if !self.cache.is_empty() && !waits() {
            self.cache.clear();
        }
    }

    /// Whether a deferred message or a part of a replay is about to come. The take that gets it looks at the cache again.
    pub(super) fn is_due_soon(&self, now: u64) -> bool {
        self.next_due().is_some_and(|at| at <= now + SOON)
    }

    /// Keep what the cursor has read from `sequence` on. That message has to wait, and the cursor forgets what it has passed.
    pub(super) fn keep_read_ahead(&mut self, sequence: u64) {
        if self.cursor.record_with(sequence).is_some() && self.cache.end_of(sequence).is_none() {
            self.cache.add_copy(self.cursor.ahead(), sequence);
        }
    }
}
