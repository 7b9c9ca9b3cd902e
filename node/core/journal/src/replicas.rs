//! Replicas of other nodes' topics: what a start rebuilds of them, kept up to date while the node runs. Pure.
//!
//! A node writes the records of other nodes into its own journal, under names that tell whose they are
//! ([`TopicKey`]), and applies them here by the code that a start uses.
//!
//! **Invariant:** what a channel has finished is a set, never a cursor. A node that lacks some messages must not say
//! that they are finished.

use std::{borrow::Cow, collections::BTreeMap, ops::Bound};

use bruit_env::AlignedBuf;
use bruit_wire::{TopicKey, nsq::MESSAGE_OVERHEAD};

use super::{
    checkpoint::{ChannelState, HeldRange, TopicState, extended},
    index::Run,
    known_replays::ByChannel,
    ranges::RangeSet,
    record::{Held, NewRecord, Op, Record, Redelivery, Span},
    replay::{ChannelReplay, RecoveredTopic, Replay, TopicReplay},
};

/// Entries of one record of finished or requeued messages.
const ENTRIES_MAX: usize = 4096;
/// A topic that another node describes uses fewer numbers for changes than this.
pub const CHANGES_MAX: u64 = 1 << 16;

/// Replicas that may be unpacked before the small ones are packed again.
const UNPACKED_MAX: usize = 1024;
/// A replica with more runs and ranges than this stays unpacked, because unpacking it for each record would be slow.
const PACKED_ENTRIES_MAX: usize = 64;

/// The replicas that a node keeps.
#[derive(Debug, Default)]
pub struct Replicas {
    /// Large replicas, and those that changed recently.
    replay: Replay,
    /// All others, serialised. The nearly empty trees of a small topic take several times as much memory.
    packed: BTreeMap<Box<str>, Box<[u8]>>,
    /// How many replicas were too large to pack last time.
    large: usize,
    /// The counts of large replicas that have not changed since. They are asked for every second.
    counts: BTreeMap<Box<str>, Counts>,
}

/// How many messages of a replica this node has.
#[derive(Debug, Default, Clone, Copy)]
pub struct Counts {
    pub all: u64,
    pub unfinished: u64,
}

impl Replicas {
    pub(crate) fn new(replay: Replay) -> Self {
        let mut replicas = Self { replay, ..Self::default() };
        replicas.pack();
        replicas
    }

    /// Apply a record that the journal has, under the name of the replica.
    pub fn apply(&mut self, segment: u64, offset: u32, len: u32, record: &Record<'_>) {
        if let (Some(topic), Record::Control { op: Op::TopicEmptied { from, to }, .. }) =
            (self.unpack(record.topic()), *record)
            && from < to
        {
            // The owner keeps no history of these.
            topic.runs.remove(from, to);
        }
        self.replay.record(segment, offset, len, record);
    }

    fn pack(&mut self) {
        if self.replay.topics.len() <= self.large + UNPACKED_MAX {
            return;
        }
        self.replay.topics.retain(|key, topic| {
            let is_large = topic.entries() > PACKED_ENTRIES_MAX;
            if !is_large {
                // The key says the same.
                topic.state.name.clear();
                let bytes = extended(Vec::new(), topic);
                self.packed.insert(key.as_str().into(), bytes.as_slice().into());
            }
            is_large
        });
        self.large = self.replay.topics.len();
    }

    /// Make a replica ready to be changed.
    fn unpack(&mut self, key: &str) -> Option<&mut TopicReplay> {
        self.pack();
        self.counts.remove(key);
        if let Some(bytes) = self.packed.remove(key) {
            self.replay.topics.insert(key.into(), unpacked(key, &bytes));
        }
        self.replay.topics.get_mut(key)
    }

    /// Up to `count` keys after `name`, in order.
    pub fn keys_after(&self, name: &str, count: usize) -> Vec<TopicKey> {
        self.keys_between(name, None, count)
    }

    /// Up to `count` keys after `name` and before `end`.
    pub fn keys_between(&self, name: &str, end: Option<&str>, count: usize) -> Vec<TopicKey> {
        let after = (Bound::Excluded(name), end.map_or(Bound::Unbounded, Bound::Excluded));
        let mut keys: Vec<&str> =
            self.packed.range::<str, _>(after).take(count).map(|(key, _)| &**key).collect();
        keys.extend(self.replay.topics.range::<str, _>(after).take(count).map(|(key, _)| key.as_str()));
        keys.sort_unstable();
        keys.into_iter().take(count).filter_map(TopicKey::parse_replica).collect()
    }

    /// Roughly how many runs and held ranges the large replicas have.
    pub fn entries(&self) -> usize {
        let held = |topic: &TopicReplay| topic.channels.values().map(|it| it.held_entries()).sum::<usize>();
        self.replay.topics.values().map(|topic| topic.runs.len() + held(topic)).sum()
    }

    /// How many runs a replica has.
    pub fn run_count(&self, name: &TopicKey) -> usize {
        self.get(name).map_or(0, |topic| topic.runs.len())
    }

    /// Whether there is a replica of this name.
    pub fn contains(&self, name: &TopicKey) -> bool {
        self.get(name).is_some()
    }

    /// Whether a replica has this channel.
    pub fn has_channel(&self, name: &TopicKey, channel: &str) -> bool {
        self.get(name).is_some_and(|topic| topic.channels.contains_key(channel))
    }

    /// What a channel of a replica has finished. Nothing for one that gets only redeliveries.
    pub fn finished(&self, name: &TopicKey, channel: &str) -> RangeSet {
        let Some(topic) = self.get(name) else { return RangeSet::default() };
        let channel = topic.channels.get(channel).filter(|channel| channel.follows());
        channel.map(|channel| channel.finished.clone()).unwrap_or_default()
    }

    /// The `numbers` that are not among [those](Self::finished).
    pub fn without_finished(&self, name: &TopicKey, channel: &str, numbers: RangeSet) -> RangeSet {
        let topic = self.get(name);
        let channel = topic.as_ref().and_then(|topic| topic.channels.get(channel)).filter(|it| it.follows());
        channel.map(|channel| numbers.difference(&channel.finished)).unwrap_or(numbers)
    }

    /// The replays that the channels of a replica have heard of.
    pub fn known_replays(&self, name: &TopicKey) -> ByChannel {
        self.get(name).map(|topic| topic.known_replays()).unwrap_or_default()
    }

    /// The number of the latest change of a replica; 0 if there is no such replica.
    pub fn last_change(&self, name: &TopicKey) -> u64 {
        self.get(name).map_or(0, |topic| topic.state.control)
    }

    /// How many messages the owner of a replica has had below the number `end`, whether or not they came here. `None` if it has not
    /// said so since this node started.
    pub fn published_below(&self, name: &TopicKey, end: u64) -> Option<u64> {
        self.get(name)?.published_below(end)
    }

    fn get(&self, name: &TopicKey) -> Option<Cow<'_, TopicReplay>> {
        let packed =
            || self.packed.get(name.as_str()).map(|bytes| Cow::Owned(unpacked(name.as_str(), bytes)));
        self.replay.topics.get(name.as_str()).map(Cow::Borrowed).or_else(packed)
    }

    /// The state of a replica, for a checkpoint and for other nodes.
    pub fn state(&self, name: &TopicKey) -> Option<TopicState> {
        self.get(name).map(|topic| state_with(&topic, topic.channels.iter()))
    }

    /// The same with only the `wanted` channels, of perhaps thousands. If any channel follows the topic, one that does comes too.
    pub fn state_for(&self, name: &TopicKey, wanted: &[&str]) -> Option<TopicState> {
        let topic = self.get(name)?;
        let follower = topic.channels.iter().find(|(_, channel)| channel.follows());
        let wanted = wanted.iter().filter_map(|name| topic.channels.get_key_value(*name));
        Some(state_with(&topic, BTreeMap::from_iter(wanted.chain(follower)).into_iter()))
    }

    /// What a start would make of a replica, to deliver its messages.
    pub fn recovered(&self, name: &TopicKey) -> Option<RecoveredTopic> {
        self.recovery(name).map(|recover| recover())
    }

    /// The same in two steps. The second one takes far longer, and needs no lock on the replicas, for which commits would wait.
    pub fn recovery(&self, name: &TopicKey) -> Option<impl FnOnce() -> RecoveredTopic + use<>> {
        let topic = self.get(name)?.into_owned();
        Some(move || topic.finish_for_failover())
    }

    /// The numbers in `first..end` that some channel has not finished, whether or not this node has their messages.
    pub fn unfinished(&self, name: &TopicKey, first: u64, end: u64) -> RangeSet {
        self.get(name).map(|topic| unfinished(&topic, first, end)).unwrap_or_default()
    }

    /// Visit the places where the unfinished messages of a replica lie.
    pub fn each_unfinished_run(&self, name: &TopicKey, visit: impl FnMut(&Run)) {
        let Some(topic) = self.get(name) else { return };
        let is_followed = topic.channels.values().any(|channel| channel.follows());
        let is_needed = |Run { span, .. }: &Run| {
            let is_unseen = !is_followed && span.end() > topic.state.mark;
            is_unseen || topic.channels.values().any(|it| !it.finished.covers(span.first, span.end()))
        };
        topic.runs.iter().filter(|run| is_needed(run)).for_each(visit);
    }

    pub fn counts(&mut self, name: &TopicKey) -> Counts {
        if let Some(counts) = self.counts.get(name.as_str()) {
            return *counts;
        }
        let Some(topic) = self.get(name) else { return Counts::default() };
        let present = topic.runs.numbers();
        let backlog = unfinished(&topic, 0, u64::MAX);
        let unfinished = present.iter().map(|(first, end)| backlog.count_within(first, end)).sum();
        let counts = Counts { all: present.count(), unfinished };
        if topic.entries() > PACKED_ENTRIES_MAX {
            self.counts.insert(name.as_str().into(), counts);
        }
        counts
    }

    /// The messages that this node has.
    pub fn present(&self, name: &TopicKey) -> RangeSet {
        self.get(name).map(|topic| topic.runs.numbers()).unwrap_or_default()
    }

    /// Those of them with these `numbers`. This looks at no others.
    pub fn present_among(&self, name: &TopicKey, numbers: &RangeSet) -> RangeSet {
        let Some(topic) = self.get(name) else { return RangeSet::default() };
        numbers.difference(&numbers.iter().flat_map(|(first, end)| topic.runs.missing(first, end)).collect())
    }

    /// A replica without its channels, to read messages from.
    pub fn messages(&self, name: &TopicKey) -> Option<RecoveredTopic> {
        let topic = self.get(name)?;
        Some(RecoveredTopic {
            state: topic.state.clone(),
            runs: topic.runs.clone(),
            lost: RangeSet::default(),
            finished_damaged: BTreeMap::new(),
        })
    }

    /// Forget the runs that `keep` rejects. It is also told which of a run's messages are unfinished.
    pub fn retain(&mut self, name: &TopicKey, mut keep: impl FnMut(&Run, RangeSet) -> bool) {
        self.retain_by_backlog(name, |run, backlog| {
            keep(run, backlog.within(run.span.first, run.span.end()).collect())
        });
    }

    /// The same, but `keep` gets all unfinished numbers of the replica, so that no set is made for each run.
    pub fn retain_by_backlog(&mut self, name: &TopicKey, mut keep: impl FnMut(&Run, &RangeSet) -> bool) {
        let Some(topic) = self.unpack(name.as_str()) else { return };
        let backlog = unfinished(topic, 0, u64::MAX);
        topic.runs.retain(|run| keep(run, &backlog));
        if let Some(mean) = topic.state.message_bytes.checked_div(topic.state.message_count) {
            let waits = |&(first, end): &(u64, u64)| {
                Some(topic.runs.between(first, end).next()?.span.first.max(first))
            };
            let history_end = backlog.iter().find_map(|range| waits(&range)).unwrap_or(u64::MAX);
            topic.runs.merge_below(history_end, mean + MESSAGE_OVERHEAD as u64);
        }
    }

    /// Forget messages that cannot be read from `segment`, unless they have been stored anew meanwhile. Return whether
    /// there were any.
    pub fn forget_damaged(&mut self, name: &TopicKey, segment: u64, span: Span) -> bool {
        let Some(topic) = self.unpack(name.as_str()).filter(|topic| topic.runs.lies_in(segment, span)) else {
            return false;
        };
        topic.runs.remove(span.first, span.end());
        true
    }

    /// Add messages that were [forgotten](Self::forget_damaged), and have been written anew.
    pub fn restore(&mut self, name: &TopicKey, run: Run) {
        if let Some(topic) = self.unpack(name.as_str()) {
            topic.runs.push(run);
        }
    }

    /// Where the messages of a replica lie.
    pub fn runs(&self, name: &TopicKey) -> Vec<Run> {
        self.get(name).map_or_else(Vec::new, |topic| topic.runs.iter().copied().collect())
    }

    /// Those that lie in one segment.
    pub fn runs_in(&self, name: &TopicKey, segment: u64) -> Vec<Run> {
        self.get(name)
            .iter()
            .flat_map(|it| it.runs.iter())
            .filter(|run| run.segment == segment)
            .copied()
            .collect()
    }

    /// Point the index to where the cleaner has moved messages from segment `from`.
    pub fn moved(&mut self, name: &TopicKey, from: u64, run: Run) {
        let Some(topic) = self.unpack(name.as_str()) else { return };
        topic.runs.relocate(from, run);
    }
}

fn state_with<'a>(
    topic: &TopicReplay,
    channels: impl Iterator<Item = (&'a String, &'a Box<ChannelReplay>)>,
) -> TopicState {
    let channels = channels.map(|(name, channel)| {
        // One that gets only redeliveries is done with all that it does not hold.
        let (next, finished) = match channel.follows() {
            true => (0, channel.finished.iter().collect()),
            false => (u64::MAX, channel.ended().iter().collect()),
        };
        let (held, message_count) =
            (channel.known().collect(), channel.message_count(&topic.runs, topic.state.mark));
        ChannelState { name: name.clone(), next, paused: channel.paused, held, finished, message_count }
    });
    TopicState { channels: channels.collect(), ..topic.state.clone() }
}

/// The parts of `first..end` that some channel of the topic has not finished; all of it if no channel has seen it.
fn unfinished(topic: &TopicReplay, first: u64, end: u64) -> RangeSet {
    let channels = topic.channels.values();
    let each = channels.map(|channel| channel.finished.gaps(first, end).collect());
    let mut needed = each.fold(RangeSet::default(), RangeSet::union);
    if !topic.channels.values().any(|channel| channel.follows()) {
        needed.insert(first.max(topic.state.mark), end);
    }
    needed
}

fn unpacked(key: &str, bytes: &[u8]) -> TopicReplay {
    let mut topic: TopicReplay = postcard::from_bytes(bytes).expect("this process packed it");
    key.clone_into(&mut topic.state.name);
    topic
}

/// Append the records that tell another node the state of a topic, its messages left out. The changes among them
/// get the numbers from `number` on, of which there are at most [`CHANGES_MAX`]. The topic has had so many `earlier` messages.
pub fn describe(state: &TopicState, earlier: Option<u64>, number: u64, stamp: u64, out: &mut AlignedBuf) {
    let topic = state.name.as_str();
    let mut numbers = number..;
    let mut change = |channel: &str, op, out: &mut AlignedBuf| {
        let number = numbers.next().unwrap_or(u64::MAX);
        NewRecord::Control { topic, channel, op, number }.encode(stamp, out);
    };
    let unused = earlier.map_or(0, |count| state.next.saturating_sub(count));
    change("", Op::TopicCreated { first: state.next, unused }, out);
    change("", Op::TopicPaused { mark: state.mark, paused: state.paused }, out);
    for channel in &state.channels {
        let name = channel.name.as_str();
        let redeliveries = redeliveries(channel);
        if channel.next == u64::MAX {
            // It gets only redeliveries, and is done with everything else.
            change(name, Op::ChannelCreated { first: 0, follows: false }, out);
            if channel.paused {
                change(name, Op::ChannelPaused { paused: true }, out);
            }
            put_finished(topic, name, channel.finished.iter().copied(), stamp, out);
            put_redeliveries(topic, name, redeliveries, stamp, out);
            // Without its attempts, a due time is no lease and no delay.
            put_held(
                topic,
                name,
                channel.held.iter().filter(|held| held.due > 0 && held.attempts > 0),
                stamp,
                out,
            );
            continue;
        }
        let finished = finished(channel);
        // The first range is usually all but a few of the numbers, and more than an entry can hold.
        let begin = finished.iter().next().filter(|(first, _)| *first == 0).map_or(0, |(_, end)| end);
        change(name, Op::ChannelCreated { first: begin, follows: true }, out);
        if channel.paused {
            change(name, Op::ChannelPaused { paused: true }, out);
        }
        put_finished(topic, name, finished.iter().filter(|(_, end)| *end > begin), stamp, out);
        put_redeliveries(topic, name, redeliveries, stamp, out);
        // A message that was delivered once, or never, needs no words.
        let told =
            channel.held.iter().filter(|held| (held.due > 0 && held.attempts > 0) || held.attempts > 1);
        put_held(topic, name, told, stamp, out);
    }
}

/// Append what [`describe`] leaves out of a replica: the messages that were given back without a delay. An owner that returns
/// may still take those for leased.
pub fn describe_given_back(state: &TopicState, stamp: u64, out: &mut AlignedBuf) {
    for channel in &state.channels {
        let told_from = if channel.next == u64::MAX { u16::MAX } else { 2 };
        let given_back =
            channel.held.iter().filter(|held| held.due == 0 && (1..told_from).contains(&held.attempts));
        put_held(&state.name, &channel.name, given_back, stamp, out);
    }
}

/// Split entries into as many as one record takes.
fn in_records<T>(mut entries: impl Iterator<Item = T>) -> impl Iterator<Item = Vec<T>> {
    std::iter::from_fn(move || {
        Some(Vec::from_iter(entries.by_ref().take(ENTRIES_MAX))).filter(|it| !it.is_empty())
    })
}

fn put_held<'a>(
    topic: &str,
    channel: &str,
    ranges: impl Iterator<Item = &'a HeldRange>,
    stamp: u64,
    out: &mut AlignedBuf,
) {
    for held in in_records(ranges.flat_map(HeldRange::each)) {
        NewRecord::Requeued { topic, channel, held: &held }.encode(stamp, out);
    }
}

/// The channel's redeliveries and deferred publishes; all that it holds if it gets nothing else.
fn redeliveries(channel: &ChannelState) -> impl Iterator<Item = Redelivery> {
    let is_apart = channel.next == u64::MAX;
    let held = channel.held.iter().filter(move |held| is_apart || (held.due > 0 && held.attempts == 0));
    let ranges = held.map(|held| (held.first, held.first.saturating_add(held.count), held.due));
    ranges.flat_map(|(first, end, due)| Span::over(first, end).map(move |span| Redelivery { span, due }))
}

fn put_finished(
    topic: &str,
    channel: &str,
    ranges: impl Iterator<Item = (u64, u64)>,
    stamp: u64,
    out: &mut AlignedBuf,
) {
    for spans in in_records(ranges.flat_map(|(first, end)| Span::over(first, end))) {
        NewRecord::Finished { topic, channel, spans: &spans }.encode(stamp, out);
    }
}

fn put_redeliveries(
    topic: &str,
    channel: &str,
    redeliveries: impl Iterator<Item = Redelivery>,
    stamp: u64,
    out: &mut AlignedBuf,
) {
    for redeliveries in in_records(redeliveries) {
        NewRecord::Redelivered { topic, channel, redeliveries: &redeliveries }.encode(stamp, out);
    }
}

fn finished(channel: &ChannelState) -> RangeSet {
    let mut finished = RangeSet::default();
    finished.insert(0, channel.next);
    channel.finished.iter().for_each(|&(first, end)| finished.insert(first, end));
    channel.held.iter().for_each(|held| finished.remove(held.first, held.first.saturating_add(held.count)));
    finished
}

impl From<Held> for HeldRange {
    fn from(Held { sequence, due, attempts, length }: Held) -> Self {
        Self { first: sequence, count: 1, due, attempts, length }
    }
}

impl HeldRange {
    /// Its messages one by one.
    pub fn each(&self) -> impl Iterator<Item = Held> + use<> {
        let Self { first, count, due, attempts, length } = *self;
        (first..first.saturating_add(count)).map(move |sequence| Held { sequence, due, attempts, length })
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::record::{Found, Walk},
        *,
    };

    #[test]
    fn a_channel_of_dead_letters_is_described_by_what_it_holds() {
        let (name, mut replicas) =
            (TopicKey::replica(7, &"t".parse().unwrap()).unwrap(), Replicas::default());
        let topic = name.as_str();
        let control = |channel, op, number| Record::Control { topic, channel, op, number };
        replicas.apply(1, 0, 0, &control("", Op::TopicCreated { first: 0, unused: 0 }, 1));
        replicas.apply(1, 0, 0, &control("c.dead", Op::ChannelCreated { first: 0, follows: false }, 2));
        let mut records = AlignedBuf::default();
        let redeliveries = [Redelivery { span: Span { first: 3, count: 2 }, due: 9 }];
        NewRecord::Redelivered { topic, channel: "c.dead", redeliveries: &redeliveries }
            .encode(1, &mut records);
        let spans = [Span { first: 4, count: 4 }];
        NewRecord::Finished { topic, channel: "c.dead", spans: &spans }.encode(1, &mut records);
        let redeliveries = [Redelivery { span: Span { first: 4, count: 3 }, due: 9 }];
        NewRecord::Redelivered { topic, channel: "c.dead", redeliveries: &redeliveries }
            .encode(1, &mut records);
        for found in Walk::new(records.as_slice(), 1, 0) {
            if let Found::Record { record, .. } = found {
                replicas.apply(1, 0, 0, &record);
            }
        }
        let state = replicas.state(&name).unwrap();
        let held = vec![HeldRange { first: 3, count: 4, due: 9, attempts: 0, length: 0 }];
        assert_eq!((state.channels[0].next, &state.channels[0].held), (u64::MAX, &held));
        assert_eq!(state.channels[0].finished, [(7, 8)], "what it has finished itself");
        let mut out = AlignedBuf::default();
        describe(&state, None, 1, 1, &mut out);
        assert!(out.as_slice().len() < 4096);
    }

    #[test]
    fn the_owners_count_goes_on_with_the_numbers_until_a_description_lacks_it() {
        let (name, mut replicas) =
            (TopicKey::replica(7, &"t".parse().unwrap()).unwrap(), Replicas::default());
        let state = TopicState { name: name.to_string(), next: 100, ..TopicState::default() };
        for (number, earlier, expected) in [(1, Some(0), Some(5)), (10, Some(30), Some(35)), (20, None, None)]
        {
            let mut records = AlignedBuf::default();
            describe(&state, earlier, number, 1, &mut records);
            for found in Walk::new(records.as_slice(), 1, 0) {
                if let Found::Record { record, .. } = found {
                    replicas.apply(1, 0, 0, &record);
                }
            }
            assert_eq!(replicas.published_below(&name, 105), expected);
        }
    }

    #[test]
    fn a_state_for_some_channels_shows_whether_any_follows() {
        let (name, mut replicas) =
            (TopicKey::replica(7, &"t".parse().unwrap()).unwrap(), Replicas::default());
        for (number, channel) in (1..).zip(["a.dead", "b", "c", "d"]) {
            let op = Op::ChannelCreated { first: 0, follows: channel != "a.dead" };
            replicas.apply(1, 0, 0, &Record::Control { topic: name.as_str(), channel, op, number });
        }
        let channels = |wanted: &[&str]| {
            Vec::from_iter(replicas.state_for(&name, wanted).unwrap().channels.into_iter().map(|it| it.name))
        };
        assert_eq!(channels(&["d", "d.dead"]), ["b", "d"]);
        assert_eq!(channels(&["a.dead"]), ["a.dead", "b"]);
        assert_eq!(channels(&["b"]), ["b"]);
    }

    #[test]
    fn many_small_replicas_are_packed_and_behave_as_before() {
        let mut replicas = Replicas::default();
        let keys: Vec<_> =
            (1000..4000).filter_map(|n| TopicKey::replica(7, &format!("t{n}").parse().ok()?)).collect();
        for first in [1, 3] {
            for topic in keys.iter().map(TopicKey::as_str) {
                let op = Op::ChannelCreated { first: 2, follows: true };
                replicas.apply(1, 0, 0, &Record::Control { topic, channel: "c", op, number: 1 });
                replicas.apply(
                    first,
                    0,
                    99,
                    &Record::Messages { topic, span: Span { first, count: 2 }, due: 0, frames: b"" },
                );
            }
        }
        assert!(replicas.replay.topics.len() <= UNPACKED_MAX + 1);
        assert!(replicas.packed.values().all(|bytes| bytes.len() < 50));
        assert_eq!(replicas.keys_after("", usize::MAX), keys);
        for key in &keys {
            let some = RangeSet::from_iter([(0, 2), (3, 9)]);
            assert_eq!(replicas.present_among(key, &some), replicas.present(key).intersection(&some));
            assert_eq!((replicas.present(key).count(), replicas.unfinished(key, 0, 5).count()), (4, 3));
        }
    }
}
