//! The messages that a node's channels have read back, and do not deliver straight away. All topics share one budget.
//!
//! A topic's messages stay only while one of its channels uses the cache. When room is short, the oldest records go, except those
//! that were used since they were last passed over.
//!
//! A channel may also have [picks](crate::picks). They wait long for their turn and are costly to find again, so they go only if they
//! exceed its share.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use bruit_journal::{Span, store::ReadBack};
use bytes::Bytes;
use parking_lot::Mutex;

use crate::{
    picks::{Pick, Picks},
    pieces::Pieces,
};

/// The least budget, bytes.
pub(crate) const BUDGET_MIN: usize = 4 * 1024 * 1024;
/// What a record takes beside its frames, bytes.
const RECORD_OVERHEAD: usize = 192;

/// A topic's number, and a record's first sequence number.
type Key = (u64, u64);

/// The cache of a node. No other lock is taken while its own is held.
#[derive(Debug, Default, Clone)]
pub struct ReadCache(Arc<Mutex<Records>>);

/// One topic's part of it.
#[derive(Debug, Default, Clone)]
pub struct TopicCache {
    cache: ReadCache,
    topic: u64,
}

#[derive(Debug, Default)]
struct Records {
    budget: usize,
    bytes: usize,
    /// No two have the same message.
    by_number: BTreeMap<Key, Entry>,
    by_age: VecDeque<Key>,
    /// How many channels use the cache, in all and by topic.
    users: usize,
    users_of: BTreeMap<u64, usize>,
    /// By the number that each channel [has got](TopicCache::new_picker).
    pickers: BTreeMap<u64, Picker>,
    last_picker: u64,
}

#[derive(Debug, Default)]
struct Picker {
    picks: Picks,
    /// Whether the channel counts as a user. Otherwise it has only the room that nobody needs.
    has_share: bool,
}

#[derive(Debug)]
struct Entry {
    record: ReadBack,
    pieces: Pieces,
    was_used: bool,
}

impl ReadCache {
    pub fn new(budget: usize) -> Self {
        Self(Arc::new(Mutex::new(Records { budget, ..Records::default() })))
    }

    /// `topic` is a number that no other topic has had on this node.
    pub fn of_topic(&self, topic: u64) -> TopicCache {
        TopicCache { cache: self.clone(), topic }
    }
}

impl Records {
    fn budget(&self) -> usize {
        self.budget.max(BUDGET_MIN)
    }

    fn share(&self) -> usize {
        self.budget() / self.users.max(1)
    }

    /// The part of a share that is for picks. The rest is for what is read meanwhile.
    fn room_for_picks(&self) -> usize {
        self.share() / 8 * 7
    }

    fn entry_with(&mut self, topic: u64, sequence: u64) -> Option<&mut Entry> {
        let (_, entry) = self.by_number.range_mut((topic, 0)..=(topic, sequence)).next_back()?;
        (sequence < entry.record.span.end()).then_some(entry)
    }

    /// The first number from `sequence` on that is not here, looking no further than `limit`.
    fn first_missing(&mut self, topic: u64, mut sequence: u64, limit: u64) -> u64 {
        while let Some(entry) = self.entry_with(topic, sequence).filter(|_| sequence < limit) {
            sequence = entry.record.span.end();
        }
        sequence
    }

    /// Add those of a record's messages that are not here yet.
    fn insert(&mut self, topic: u64, whole: &ReadBack) {
        let end = whole.span.end();
        let mut first = self.first_missing(topic, whole.span.first, end);
        while first < end {
            let next =
                self.by_number.range((topic, first)..(topic, end)).next().map_or(end, |(key, _)| key.1);
            if let Some(mut record) = whole.part(first, next) {
                if record.span != whole.span {
                    record.frames = Bytes::copy_from_slice(&record.frames);
                }
                self.bytes += size(&record);
                self.by_number
                    .insert((topic, first), Entry { record, pieces: Pieces::default(), was_used: false });
                self.by_age.push_back((topic, first));
            }
            first = self.first_missing(topic, next, end);
        }
    }

    fn make_room(&mut self, bytes: usize) {
        let (most, room) = (self.budget().saturating_sub(bytes), self.room_for_picks());
        for Picker { picks, has_share } in self.pickers.values_mut() {
            if self.bytes <= most {
                return;
            }
            while self.bytes > most && picks.bytes() > if *has_share { room } else { 0 } {
                self.bytes -= picks.drop_oldest();
            }
        }
        while self.bytes > most
            && let Some(key) = self.by_age.pop_front()
        {
            if self.by_number.get_mut(&key).is_some_and(|entry| std::mem::take(&mut entry.was_used)) {
                self.by_age.push_back(key);
            } else {
                self.bytes -= self.by_number.remove(&key).map_or(0, |entry| size(&entry.record));
            }
        }
    }

    fn add_pick(&mut self, picker: u64, pick: Pick, has_share: bool) {
        let (bytes, budget, room) = (pick.bytes(), self.budget(), self.room_for_picks());
        let own = self.pickers.entry(picker).or_default();
        own.has_share |= has_share;
        while self.bytes + bytes > budget && own.picks.bytes() > room.saturating_sub(bytes) {
            self.bytes -= own.picks.drop_oldest();
        }
        self.make_room(bytes);
        self.bytes += bytes;
        self.pickers.entry(picker).or_default().picks.add(pick);
    }
}

fn size(record: &ReadBack) -> usize {
    record.frames.len() + RECORD_OVERHEAD
}

impl TopicCache {
    /// Note that one more channel uses the cache.
    pub(crate) fn join(&self) {
        let mut all = self.cache.0.lock();
        all.users += 1;
        *all.users_of.entry(self.topic).or_default() += 1;
    }

    pub(crate) fn leave(&self) {
        let Records { bytes, by_number, by_age, users, users_of, .. } = &mut *self.cache.0.lock();
        *users -= 1;
        let left = users_of.entry(self.topic).or_insert(1);
        *left -= 1;
        if *left == 0 {
            users_of.remove(&self.topic);
            by_age.retain(|key| {
                let removed = (key.0 == self.topic).then(|| by_number.remove(key)).flatten();
                *bytes -= removed.map_or(0, |entry| size(&entry.record));
                key.0 != self.topic
            });
        }
    }

    /// The bytes that each user can count on.
    pub(crate) fn share(&self) -> usize {
        self.cache.0.lock().share()
    }

    /// A number for a channel's picks.
    pub(crate) fn new_picker(&self) -> u64 {
        let mut all = self.cache.0.lock();
        all.last_picker += 1;
        all.last_picker
    }

    /// The bytes that a channel may have in picks, and those that it has.
    pub(crate) fn room_for_picks(&self, picker: Option<u64>) -> (usize, usize) {
        let all = self.cache.0.lock();
        (all.room_for_picks(), picker.and_then(|it| all.pickers.get(&it)).map_or(0, |it| it.picks.bytes()))
    }

    /// Keep what a user has read for its next deliveries.
    pub(crate) fn add_pick(&self, picker: u64, pick: Pick) {
        self.cache.0.lock().add_pick(picker, pick, true);
    }

    /// Keep what a channel has come by without a read of its own, unless that would hide what it has.
    pub(crate) fn offer_pick(&self, picker: u64, pick: Pick) {
        let mut all = self.cache.0.lock();
        if !all.pickers.get(&picker).is_some_and(|own| own.picks.overlaps(&pick)) {
            all.add_pick(picker, pick, false);
        }
    }

    /// A picked message with its neighbours: their numbers and frames.
    pub(crate) fn picked(&self, picker: u64, sequence: u64) -> Option<(Span, Bytes)> {
        self.cache.0.lock().pickers.get(&picker)?.picks.get(sequence)
    }

    pub(crate) fn forget_picks(&self, picker: u64) {
        let mut all = self.cache.0.lock();
        all.bytes -= all.pickers.remove(&picker).map_or(0, |own| own.picks.bytes());
    }

    /// Keep records, even if they alone exceed the budget.
    pub(crate) fn add(&self, records: &[ReadBack]) {
        let mut all = self.cache.0.lock();
        all.make_room(records.iter().map(size).sum());
        records.iter().for_each(|record| all.insert(self.topic, record));
    }

    /// A message, with some that come before it and behind it.
    pub(crate) fn get(&self, sequence: u64) -> Option<ReadBack> {
        let mut all = self.cache.0.lock();
        let Entry { record, pieces, was_used } = all.entry_with(self.topic, sequence)?;
        *was_used = true;
        Some(pieces.narrow(record.clone(), sequence))
    }

    /// Where the record with this message ends, if it is here.
    pub(crate) fn end_of(&self, sequence: u64) -> Option<u64> {
        Some(self.cache.0.lock().entry_with(self.topic, sequence)?.record.span.end())
    }

    /// Bytes of all topics.
    #[cfg(test)]
    pub(crate) fn bytes(&self) -> usize {
        self.cache.0.lock().bytes
    }
}
