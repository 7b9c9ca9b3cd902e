//! How a channel reads the messages that do not come from its cursor: through the node's [cache](crate::read_cache), and as far
//! ahead as that pays.
//!
//! A replay wants one message after the other, and does best with long reads. Keys that take turns each want a few from a place
//! of their own, and long reads would push each other out. So reads grow while each begins where the last has ended, and
//! otherwise fall back to what the cache can keep for every key.

use std::{cell::Cell, ops::Range};

use bruit_journal::{
    READ_OVERHEAD, Run,
    store::{Joined, NEAR, ReadBack},
};

use super::{
    Queue,
    leases::NOBODY,
    source::{Current, from},
};
use crate::{pieces::WALK_MAX, read_cache::TopicCache, tail::Lookup};

/// The shortest and the longest read, bytes.
const READ_MIN: usize = 4096;
const READ_MAX: usize = 1024 * 1024;
/// Small records are joined up to so many bytes.
const RECORD_MAX: usize = 32 * 1024;
/// The cache is kept for what is due within this many ms. A paced replay never pauses for so long.
const SOON: u64 = 2_000;

#[derive(Debug, Default)]
pub(super) struct Cache {
    shared: TopicCache,
    has_joined: Cell<bool>,
    /// The record that was looked at last, from that message on.
    bookmark: Option<Current>,
    /// The numbers that the last read has brought, and how many bytes it was to have.
    last_read: Range<u64>,
    read_size: Option<usize>,
}

impl Drop for Cache {
    fn drop(&mut self) {
        self.clear();
    }
}

impl Cache {
    pub(super) const fn new(shared: TopicCache) -> Self {
        Self { shared, has_joined: Cell::new(false), bookmark: None, last_read: 0..0, read_size: None }
    }

    pub(super) fn clear(&mut self) {
        self.bookmark = None;
        if self.has_joined.take() {
            self.shared.leave();
        }
    }

    pub(super) const fn is_empty(&self) -> bool {
        !self.has_joined.get() && self.bookmark.is_none()
    }

    fn join(&self) {
        if !self.has_joined.replace(true) {
            self.shared.join();
        }
    }

    /// Keep what a read has brought.
    pub(super) fn add(&mut self, records: &[ReadBack]) {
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

    /// Where the read or the record with this message ends, if it is here.
    pub(super) fn end_of(&self, sequence: u64) -> Option<u64> {
        let end = self.shared.end_of(sequence)?;
        Some(if self.last_read.contains(&sequence) { self.last_read.end } else { end })
    }

    /// Improve on what the topic has `found` at `sequence`. A message that is here need not be read.
    /// Any other is read from that message on.
    pub(super) fn improve(&self, sequence: u64, found: Lookup) -> Lookup {
        let cached = || self.shared.get(sequence).map(|record| Lookup::Cached(record.span, record.frames));
        match &found {
            Lookup::Cold(run) => cached().unwrap_or_else(|| Lookup::Cold(run.part(sequence, u64::MAX))),
            _ => found,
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
    /// How many bytes to read from the first message of `wanted` on, which does not come from the cursor.
    pub fn size_read(&mut self, wanted: &Run) -> u32 {
        let keys = self.key_order().map_or_else(|| self.keys_in_turn(), |keys| keys.count()).max(1);
        let cache = &mut self.cache;
        cache.join();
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
