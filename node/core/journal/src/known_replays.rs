//! The replays that a channel, or a copy of it, has heard of. Pure.
//!
//! Two nodes merge what they have finished by union. That is wrong for a message that was replayed after one of them finished it.
//! So each replay has an id, which travels with the channel's state, and one rule holds at every node:
//!
//! **A node that has not heard of a replay cannot finish its messages.**
//!
//! Here a *replay* is whatever queues stored messages in a channel again: also a redrive, a promotion, or a channel that turns
//! out to begin earlier. Ids are compared for equality, so the rule needs neither clocks nor agreement on an order.
//!
//! A replay keeps its id at every node that continues it. So it is news to each node once.
//!
//! A record of redeliveries holds each range of a replay as two *markers*: entries without messages.

use std::{collections::BTreeMap, ops::Range};

use bruit_env::AlignedBuf;
use serde::{Deserialize, Serialize};

use crate::{
    ranges::RangeSet,
    record::{NewRecord, Redelivery, Span},
};

/// Replays that a channel tells apart. The oldest of them also stands for all earlier ones.
const REPLAYS_MAX: usize = 16;
/// Ranges of one replay. Beyond that it also covers the messages between its closest ones, which can only cause duplicates.
const RANGES_MAX: usize = 64;
/// Message ids have 48 bits for the sequence number.
const SEQUENCE_END: u64 = 1 << 48;

/// The replays of one channel, ordered by id.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownReplays(Vec<KnownReplay>);

/// Those of a topic, by the name of the channel. Most channels have none, and no entry.
pub type ByChannel = BTreeMap<String, KnownReplays>;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct KnownReplay {
    /// The upper half counts the channel's replays. The lower half is random, but for its last bit: the [`Origin`].
    /// The count 0 is for [the backlog of a new channel](KnownReplays::begin_channel).
    id: u64,
    ranges: Vec<(u64, u64)>,
}

/// Where a replay has begun.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// The owner has begun it, or will do the same by itself.
    Owner = 0,
    Failover = 1,
}

impl KnownReplays {
    pub const NONE: &Self = &Self(Vec::new());

    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Add a new replay of these messages. Return the markers to journal.
    pub fn begin(&mut self, numbers: &RangeSet, origin: Origin, random: u32) -> Vec<Redelivery> {
        let count = self.0.last().map_or(0, |last| (last.id >> 32) as u32).saturating_add(1);
        let id = u64::from(count) << 32 | u64::from(random & !1) | origin as u64;
        self.note(&KnownReplay { id, ranges: coarsened(numbers) })
    }

    /// Add the backlog with which a new channel begins. Return the markers to journal.
    ///
    /// An owner and its replica each create the channel by themselves. The id follows from the first number, so they have heard
    /// of the same replay exactly if neither has left out messages that the other gives to the channel.
    pub fn begin_channel(&mut self, backlog: Range<u64>) -> Vec<Redelivery> {
        let id = (backlog.start.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) & !1;
        self.note(&KnownReplay { id, ranges: coarsened(&RangeSet::from_iter([backlog])) })
    }

    /// Add the [news](Self::news_for_owner) among another node's replays. Return the markers to journal.
    pub fn adopt(&mut self, theirs: &Self, random: u32) -> Vec<Redelivery> {
        let only_ours = self.missed_by(theirs);
        let mut markers = theirs.news_for_owner(self).markers();
        if markers.is_empty() {
            return markers;
        }
        self.read(markers.iter().copied());
        // A full list lets a replay stand for those with lower ids. The adopted ones must never stand for what they did not know.
        markers.extend(self.begin(&only_ours, Origin::Owner, random));
        markers
    }

    fn note(&mut self, replay: &KnownReplay) -> Vec<Redelivery> {
        let markers = Vec::from_iter(replay.markers());
        self.read(markers.iter().copied());
        markers
    }

    /// Add the replays that the entries of a record name.
    pub fn read(&mut self, entries: impl Iterator<Item = Redelivery>) {
        let mut markers = entries.filter(is_marker);
        let mut named = BTreeMap::<u64, RangeSet>::new();
        while let Some((first, end)) = markers.next().zip(markers.next()) {
            named.entry(first.due).or_default().insert(first.span.first, end.span.first.min(SEQUENCE_END));
        }
        named.into_iter().for_each(|(id, numbers)| self.add(id, numbers));
    }

    fn add(&mut self, id: u64, numbers: RangeSet) {
        match self.0.binary_search_by_key(&id, |replay| replay.id) {
            Ok(at) => self.0[at].extend(numbers),
            Err(at) => self.0.insert(at, KnownReplay { id, ranges: coarsened(&numbers) }),
        }
        if self.0.len() > REPLAYS_MAX {
            let oldest = self.0.remove(0);
            self.0[0].extend(oldest.ranges.into_iter().collect());
        }
    }

    /// The entries from which [`read`](Self::read) makes these replays again.
    pub(crate) fn markers(&self) -> Vec<Redelivery> {
        self.0.iter().flat_map(KnownReplay::markers).collect()
    }

    /// The messages of all replays.
    pub fn messages(&self) -> RangeSet {
        messages_of(self.0.iter())
    }

    /// The messages of those that another node has not heard of.
    pub fn missed_by(&self, other: &Self) -> RangeSet {
        messages_of(self.unknown_to(other))
    }

    /// The messages of those that began in a failover.
    pub fn begun_in_failover(&self) -> RangeSet {
        messages_of(self.0.iter().filter(|replay| replay.is_of_failover()))
    }

    /// Those that the owner of the messages has not heard of, or has lost with its disk.
    #[must_use]
    pub fn news_for_owner(&self, owners: &Self) -> Self {
        // The owner decides where its channels begin. And its own replays are no news just because its list is too full for them.
        let oldest = owners.0.first().filter(|_| owners.0.len() == REPLAYS_MAX);
        let own_from = oldest.map_or(0, |oldest| oldest.id).max(1 << 32);
        Self(self.unknown_to(owners).filter(|it| it.is_of_failover() || it.id >= own_from).cloned().collect())
    }

    fn unknown_to(&self, other: &Self) -> impl Iterator<Item = &KnownReplay> {
        // A full list no longer names what came before its first replay. If this list lacks that one, the two may have parted earlier.
        let oldest = other.0.first().filter(|oldest| other.0.len() == REPLAYS_MAX && self.has(oldest.id));
        let named_from = oldest.map_or(0, |oldest| oldest.id);
        self.0.iter().filter(move |replay| replay.id >= named_from && !other.has(replay.id))
    }

    fn has(&self, id: u64) -> bool {
        self.0.iter().any(|replay| replay.id == id)
    }
}

impl KnownReplay {
    const fn is_of_failover(&self) -> bool {
        self.id & 1 == Origin::Failover as u64
    }

    fn extend(&mut self, mut numbers: RangeSet) {
        numbers.extend(self.ranges.iter().copied());
        self.ranges = coarsened(&numbers);
    }

    fn markers(&self) -> impl Iterator<Item = Redelivery> {
        let bounds = self.ranges.iter().flat_map(|&(first, end)| [first, end]);
        bounds.map(|first| Redelivery { span: Span { first, count: 0 }, due: self.id })
    }
}

fn messages_of<'a>(replays: impl Iterator<Item = &'a KnownReplay>) -> RangeSet {
    replays.flat_map(|replay| replay.ranges.iter().copied()).collect()
}

/// At most [`RANGES_MAX`] ranges that contain `numbers`, and as few others as possible.
fn coarsened(numbers: &RangeSet) -> Vec<(u64, u64)> {
    let Some(((first, _), (_, end))) = numbers.iter().next().zip(numbers.iter().last()) else {
        return Vec::new();
    };
    let mut gaps = Vec::from_iter(numbers.gaps(first, end));
    gaps.sort_by_key(|(first, end)| std::cmp::Reverse(end - first));
    gaps.truncate(RANGES_MAX - 1);
    RangeSet::from_iter(gaps).missing(first, end).collect()
}

/// Whether an entry names a replay, and queues no message.
pub const fn is_marker(entry: &Redelivery) -> bool {
    entry.span.count == 0
}

/// Split entries into records of at `most` so many, without parting the two markers of a range.
pub fn in_records(entries: &[Redelivery], most: usize) -> impl Iterator<Item = &[Redelivery]> {
    debug_assert!(most.is_multiple_of(2));
    let all_fit = entries.len() <= most;
    let stretches = entries.chunk_by(move |one, next| all_fit || is_marker(one) == is_marker(next));
    stretches.flat_map(move |stretch| stretch.chunks(most))
}

/// Append the records that tell another node of a topic's replays. They belong behind the state of its channels.
pub fn describe(topic: &str, replays: &ByChannel, stamp: u64, out: &mut AlignedBuf) {
    for (channel, known) in replays {
        NewRecord::Redelivered { topic, channel, redeliveries: &known.markers() }.encode(stamp, out);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(first: u64, end: u64) -> RangeSet {
        RangeSet::from_iter([(first, end)])
    }

    #[test]
    fn each_side_of_a_partition_has_missed_only_the_replay_of_the_other() {
        let (mut owner, mut replica) = (KnownReplays::default(), KnownReplays::default());
        replica.read(owner.begin(&set(1, 9), Origin::Owner, 7).into_iter());
        assert_eq!(owner, replica);

        owner.begin(&set(2, 4), Origin::Owner, 7);
        replica.begin(&set(3, 6), Origin::Failover, 7);
        assert_eq!([owner.missed_by(&replica), replica.missed_by(&owner)], [set(2, 4), set(3, 6)]);
        assert_eq!(replica.begun_in_failover(), set(3, 6));

        replica.read(owner.markers().into_iter());
        assert!(owner.missed_by(&replica).is_empty());
    }

    #[test]
    fn a_full_list_still_protects_its_earliest_replay_and_does_not_take_it_for_news() {
        let (mut owner, mut behind) = (KnownReplays::default(), KnownReplays::default());
        for number in 0..100 {
            behind = owner.clone();
            owner.begin(&set(number, number + 1), Origin::Owner, 0);
        }
        assert_eq!(owner.0.len(), REPLAYS_MAX);
        assert_eq!(owner.missed_by(KnownReplays::NONE), set(0, 100));
        assert_eq!([owner.missed_by(&behind), behind.missed_by(&owner)], [set(99, 100), set(0, 0)]);

        let mut apart = KnownReplays::default();
        apart.begin(&set(5, 6), Origin::Failover, 0);
        assert_eq!(apart.missed_by(&owner), set(5, 6));
    }

    #[test]
    fn adopted_replays_never_come_to_stand_for_one_that_their_node_has_missed() {
        let (mut owner, mut replica) = (KnownReplays::default(), KnownReplays::default());
        owner.begin(&set(100, 101), Origin::Owner, 0);
        for number in 0..20 {
            replica.begin(&set(number, number + 1), Origin::Failover, 8);
        }
        let mut restarted = owner.clone();
        restarted.read(owner.adopt(&replica, 0).into_iter());
        assert_eq!(restarted, owner);
        assert!(owner.missed_by(&replica).contains(100) && replica.news_for_owner(&owner).is_empty());
    }

    #[test]
    fn an_owner_is_not_told_of_its_own_old_replays_nor_where_a_channel_begins() {
        let (mut owner, mut behind) = (KnownReplays::default(), KnownReplays::default());
        behind.begin_channel(1..9);
        behind.read(owner.begin(&set(1, 9), Origin::Owner, 0).into_iter());
        assert_eq!(behind.news_for_owner(KnownReplays::NONE), owner, "a restored owner is");
        for _ in 0..REPLAYS_MAX {
            owner.begin(&set(1, 2), Origin::Owner, 0);
        }
        assert!(behind.news_for_owner(&owner).is_empty());
    }

    #[test]
    fn scattered_messages_take_few_ranges_and_none_is_left_out() {
        let numbers: RangeSet = (0..1000).chain([9000]).map(|it| (2 * it, 2 * it + 1)).collect();
        let mut known = KnownReplays::default();
        assert_eq!(known.begin(&numbers, Origin::Owner, 0).len(), 2 * RANGES_MAX);
        assert!(numbers.difference(&known.messages()).is_empty() && !known.messages().contains(5000));
    }

    #[test]
    fn markers_survive_being_split_into_records() {
        let (mut written, mut read) = (KnownReplays::default(), KnownReplays::default());
        let mut entries = vec![Redelivery { span: Span { first: 1, count: 1 }, due: 8 }];
        entries.extend(written.begin(&RangeSet::from_iter([(1, 2), (4, 5), (7, 8)]), Origin::Owner, 0));
        in_records(&entries, 4).for_each(|record| read.read(record.iter().copied()));
        assert_eq!(read, written);
    }
}
