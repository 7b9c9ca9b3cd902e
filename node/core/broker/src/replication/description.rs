//! The state of a topic, as nodes tell it to each other when a stream opens.

use std::collections::BTreeMap;

use bruit_delivery::{
    dead_letters::{Cause, DeadLetters, dead_letter_channel, is_dead_letter_channel, source_channel},
    queued_at::QueuedAt,
};
use bruit_env::AlignedBuf;
use bruit_journal::{
    Held, NewRecord, Op,
    checkpoint::{ChannelState, HeldRange, TopicState},
    known_replays::{self, ByChannel, KnownReplays},
    ranges::{RangeMap, RangeSet},
    record::Record,
    replicas,
};
use bruit_wire::{ChannelName, TopicKey, TopicName};

use super::inventory;
use crate::{
    log::chunk::Chunk,
    parts::{Outgoing, ReplicaStore},
    topic::{Topic, waiting::HOLDER},
};

/// What another node knows of a topic that it is a replica of.
#[derive(Debug, Default)]
pub struct Description {
    /// Messages that are fetched only as history: every channel of this node has finished them.
    pub(super) finished_here: RangeSet,
    /// See [`Description::note_removed`].
    pub(super) removed_here: BTreeMap<ChannelName, RangeSet>,
    /// See [`Description::note_deleted`].
    pub(super) deleted_here: RangeSet,
    pub(super) is_paused: bool,
    /// Whether it has the [`HOLDER`], which is not among its channels.
    has_holder: bool,
    /// The messages that it has.
    pub present: RangeSet,
    /// The number behind the highest one that it has heard of.
    pub(crate) next: u64,
    /// The number of the latest change that it knows.
    pub(crate) change: u64,
    /// The highest change number in the description.
    pub last_change: u64,
    /// Its channels.
    pub channels: BTreeMap<ChannelName, ChannelDescription>,
}

/// What another node knows of a channel.
#[derive(Debug, Default)]
pub struct ChannelDescription {
    pub(super) is_paused: bool,
    /// The messages that it would not deliver.
    pub(crate) finished: RangeSet,
    /// In a dead-letter channel: the messages that it holds.
    pub(crate) dead: DeadLetters,
    /// In a dead-letter channel: those that were consumed, purged or redriven.
    pub(crate) removed: RangeSet,
    /// What is left of replays and redrives that began during a failover, with due times.
    pub(crate) redeliveries: RangeMap<u64>,
    /// What is left of the replays and redrives that the owner began.
    pub(crate) inherited: RangeMap<u64>,
    /// The attempts, leases and delays of delivered messages.
    pub(crate) delivered: Vec<Held>,
    pub(crate) replays: KnownReplays,
}

impl Description {
    /// Parse the descriptions in `chunk`, under the keys that the other node uses.
    pub fn parse(chunk: &Chunk) -> BTreeMap<TopicKey, Self> {
        let mut topics = BTreeMap::<TopicKey, Self>::new();
        for record in chunk.walk() {
            let Some(key) = TopicKey::parse_replica(record.topic()) else { continue };
            let topic = topics.entry(key).or_default();
            match record {
                Record::Index { runs, .. } => {
                    topic.present.extend(runs.iter().map(|run| (run.span.first, run.span.end())))
                }
                Record::Control { op: Op::TopicCreated { first, .. }, number, .. } => {
                    (topic.next, topic.change, topic.last_change) = (first, number, number)
                }
                Record::Control { op, number, .. } => {
                    topic.last_change = topic.last_change.max(number);
                    topic.is_paused |= matches!(op, Op::TopicPaused { paused: true, .. });
                }
                _ => {}
            }
            if record.channel() == HOLDER {
                topic.has_holder = true;
            } else if let Ok(name) = ChannelName::new(record.channel()) {
                let holds_dead = is_dead_letter_channel(&name);
                topic.channels.entry(name).or_default().add(&record, holds_dead);
            }
        }
        topics
    }

    /// The channels that it has to delete, because this node's `topic` does not have them.
    pub fn surplus_channels(&self, topic: &Topic) -> Vec<&str> {
        let gone = self.channels.keys().map(ChannelName::as_str).filter(|it| topic.channel(it).is_none());
        gone.chain((self.has_holder && topic.unclaimed().numbers().is_empty()).then_some(HOLDER)).collect()
    }

    /// Whether it has an unfinished message from the number `first` on.
    pub fn has_backlog_from(&self, first: u64) -> bool {
        self.backlog().within(first, u64::MAX).next().is_some()
    }

    /// Whether any of its channels has heard of a replay.
    pub fn names_replays(&self) -> bool {
        self.channels.values().any(|channel| !channel.replays.is_empty())
    }

    /// Note what users have removed from a channel that the other node does not have.
    pub fn note_removed(&mut self, channel: ChannelName, removed: RangeSet) {
        self.removed_here.insert(channel, removed);
    }

    /// Note the messages that users have deleted with an earlier topic of this name.
    pub fn note_deleted(&mut self, deleted: RangeSet) {
        self.deleted_here = deleted;
    }

    /// The messages of a channel that were replayed here without the other node hearing of it. Its word on them is out of date.
    pub(super) fn missed_there(&self, ours: &ByChannel, channel: &ChannelName) -> RangeSet {
        self.replayed(channel, |name, theirs| ours.get(name).unwrap_or(KnownReplays::NONE).missed_by(theirs))
    }

    /// The opposite: those of the replays that only the other node has heard of.
    pub(super) fn missed_here(&self, ours: &ByChannel, channel: &ChannelName) -> RangeSet {
        self.replayed(channel, |name, theirs| theirs.missed_by(ours.get(name).unwrap_or(KnownReplays::NONE)))
    }

    /// The messages that `pick` finds in the replays of a channel. For dead letters, those of their source count too: a replayed
    /// message may have died again.
    pub(super) fn replayed(
        &self,
        channel: &ChannelName,
        pick: impl Fn(&str, &KnownReplays) -> RangeSet,
    ) -> RangeSet {
        let source = is_dead_letter_channel(channel).then(|| source_channel(channel, self.channels.keys()));
        let names = source.flatten().into_iter().chain([channel.as_str()]);
        let picked = names.filter_map(|name| Some(pick(name, &self.channels.get(name)?.replays)));
        picked.fold(RangeSet::default(), RangeSet::union)
    }

    /// The messages that a channel would not deliver there, except those that were replayed here since.
    pub(super) fn finished_since(&self, ours: &ByChannel, name: &ChannelName) -> RangeSet {
        match self.channels.get(name) {
            None => RangeSet::default(),
            // That is all that it does not hold, and a replay makes no dead letters.
            Some(channel) if is_dead_letter_channel(name) => channel.finished.clone(),
            Some(channel) => {
                channel.finished.difference(&self.missed_there(ours, name).difference(&self.finished_here))
            }
        }
    }

    /// The dead letters of a channel.
    pub(crate) fn dead_letters(&self, topic: &TopicName, channel: &ChannelName) -> DeadLetters {
        let dead_channel = dead_letter_channel(topic, channel).and_then(|name| self.channels.get(&name));
        dead_channel.map(|channel| channel.dead.clone()).unwrap_or_default()
    }

    /// The messages that have left a dead-letter channel and are unfinished in its source: they were redriven. Each may have
    /// become a dead letter again without the other node hearing of it.
    pub(crate) fn redriven(&self, dead_channel: &ChannelName) -> RangeSet {
        let source =
            source_channel(dead_channel, self.channels.keys()).and_then(|name| self.channels.get(name));
        let both = self.channels.get(dead_channel).zip(source);
        both.map(|(dead, source)| dead.removed.difference(&source.finished)).unwrap_or_default()
    }

    /// The messages that it has, except those that every channel has finished.
    pub(crate) fn backlog(&self) -> RangeSet {
        let finished = self.channels.values().map(|channel| channel.finished.clone());
        self.present.difference(&finished.reduce(|all, one| all.intersection(&one)).unwrap_or_default())
    }

    /// The messages that any channel has to redeliver.
    pub(crate) fn redeliveries(&self) -> RangeSet {
        self.channels.values().flat_map(|channel| channel.redeliveries.iter()).collect()
    }
}

impl ChannelDescription {
    fn add(&mut self, record: &Record<'_>, holds_dead: bool) {
        match *record {
            Record::Control { op: Op::ChannelCreated { first, follows }, .. } => {
                self.finished.insert(0, if follows { first } else { u64::MAX });
            }
            Record::Control { op: Op::ChannelPaused { paused }, .. } => self.is_paused = paused,
            Record::Finished { spans, .. } => {
                let set = if holds_dead { &mut self.removed } else { &mut self.finished };
                set.extend(spans.iter().map(|span| (span.first, span.end())));
            }
            Record::Redelivered { redeliveries, .. } => {
                self.replays.read(redeliveries.iter());
                for one in redeliveries.iter() {
                    self.hold(one.span.first, one.span.end(), one.due, holds_dead);
                    if !holds_dead && !QueuedAt::decode(one.due).in_failover {
                        self.inherited.set(one.span.first, one.span.end(), one.due);
                    }
                }
            }
            Record::Requeued { held, .. } => {
                self.delivered.extend(held.iter());
                held.iter().for_each(|one| {
                    self.hold(one.sequence, one.sequence.saturating_add(1), one.due, holds_dead)
                });
            }
            _ => {}
        }
    }

    fn hold(&mut self, first: u64, end: u64, due: u64, holds_dead: bool) {
        let queued = QueuedAt::decode(due);
        self.finished.remove(first, end);
        if holds_dead {
            self.dead.entry(queued.cause.unwrap_or(Cause::Requeued)).or_default().insert(first, end);
        }
        if queued.in_failover {
            self.redeliveries.set(first, end, due);
        }
    }
}

impl Outgoing<'_> {
    /// Describe the state of a topic in records with `stamp`. `None` if it is gone, or not to be copied.
    ///
    /// Take `changes` by [`reserve_changes`](Self::reserve_changes) before anything that the state may contain.
    pub fn describe(&self, topic: &Topic, changes: u64, stamp: u64) -> Option<Chunk> {
        // Before the state, which has to contain all that they have queued.
        let replays = topic.replication().known_replays();
        let mut state = topic.replication().state_to_replicate()?;
        leave_out_schedules(topic, &mut state, self.broker.clock().wall());
        let mut earlier = Some(state.message_count);
        if topic.key().is_replica() {
            self.complete_from_copy(topic, &mut state);
            earlier = self.broker.replicas().published_below(topic.key(), state.next);
        }
        let mut records = AlignedBuf::default();
        replicas::describe(&state, earlier, changes, stamp, &mut records);
        known_replays::describe(&state.name, &replays, stamp, &mut records);
        Some(Chunk { stamp, records: records.freeze() })
    }

    /// A served topic knows only the messages whose bodies are here. Add what the copy says of all others.
    ///
    /// The copy alone would not do. It lacks the changes that are still being committed, and the other node would skip those,
    /// since their numbers are below the description's.
    fn complete_from_copy(&self, topic: &Topic, state: &mut TopicState) {
        let copy = self.broker.replicas().state(topic.key()).unwrap_or_default();
        let mut absent = topic.with_tail(|tail| tail.gaps(0..state.next));
        let present = RangeSet::from_iter(absent.missing(0, state.next));
        absent.insert(state.next, copy.next);

        let mut copied = BTreeMap::from_iter(copy.channels.into_iter().map(|it| (it.name.clone(), it)));
        for channel in &mut state.channels {
            let copied = copied.remove(&channel.name).unwrap_or_default();
            channel.held =
                held_among(&channel.held, &present).chain(held_among(&copied.held, &absent)).collect();

            let finished = RangeSet::from_iter(copied.finished).intersection(&absent);
            channel.finished.extend(finished.iter());
            if channel.next < u64::MAX {
                // The cursor has passed over these without delivering them.
                hold(channel, &absent.difference(&finished));
            }
        }
    }

    /// Say that a topic is gone, or one of its channels.
    pub fn describe_deleted(&self, topic: &str, channel: &str, stamp: u64) -> Chunk {
        let op =
            if channel.is_empty() { Op::TopicDeleted { end: 0 } } else { Op::ChannelDeleted { mark: 0 } };
        let number = self.broker.commits().next_change();
        let mut records = AlignedBuf::default();
        NewRecord::Control { topic, channel, op, number }.encode(stamp, &mut records);
        Chunk { stamp, records: records.freeze() }
    }

    /// What each channel of a replica would not deliver.
    pub(crate) fn finished_in_replica(&self, key: &TopicKey) -> BTreeMap<ChannelName, RangeSet> {
        let chunk = self.broker.replicas().describe(key);
        let described = chunk.iter().flat_map(Description::parse).flat_map(|(_, topic)| topic.channels);
        described.map(|(name, channel)| (name, channel.finished)).collect()
    }

    /// Reserve numbers for the changes of one topic's description.
    pub fn reserve_changes(&self) -> u64 {
        self.broker.commits().next_changes(replicas::CHANGES_MAX)
    }

    /// Number changes above `number` from now on.
    pub fn pass_change(&self, number: u64) {
        self.broker.commits().pass_change(number);
    }
}

impl ReplicaStore<'_> {
    /// Describe a replica to its owner: its state, and which messages this node has.
    pub fn describe(&self, name: &TopicKey) -> Option<Chunk> {
        let (stamp, mut records) = (1, AlignedBuf::default());
        let replays = self.broker.replicas.lock().known_replays(name);
        let state = self.state(name)?;
        let earlier = self.published_below(name, state.next);
        replicas::describe(&state, earlier, state.control, stamp, &mut records);
        if self.broker.shared().store.doubts().contains(name) {
            // The copy may have lost the messages of a replay, so it names none. Nor does it claim any change, by the first
            // record here. The second keeps the highest number for readers that begin counting anew.
            let (topic, channel) = (name.as_str(), "");
            let op = Op::TopicCreated { first: state.next, unused: 0 };
            NewRecord::Control { topic, channel, op, number: 0 }.encode(stamp, &mut records);
            let op = Op::TopicPaused { mark: state.mark, paused: state.paused };
            NewRecord::Control { topic, channel, op, number: state.control }.encode(stamp, &mut records);
        } else {
            known_replays::describe(&state.name, &replays, stamp, &mut records);
        }
        replicas::describe_given_back(&state, stamp, &mut records);
        inventory::put(name, &self.broker.replicas.lock().present(name), stamp, &mut records);
        Some(Chunk { stamp, records: records.freeze() })
    }
}

/// A scheduled message carries its due time, so a replica need not be told. It would keep an entry for each.
fn leave_out_schedules(topic: &Topic, state: &mut TopicState, wall: u64) {
    let held = following(state).flat_map(|channel| &mut channel.held);
    for held in held.filter(|held| held.attempts == 0 && held.due > wall) {
        if topic.with_tail(|tail| tail.due(held.first)) == held.due {
            held.due = 0;
        }
    }
}

/// The channels that get what is published.
fn following(state: &mut TopicState) -> impl Iterator<Item = &mut ChannelState> {
    state.channels.iter_mut().filter(|channel| channel.next < u64::MAX)
}

/// The parts of `held` that are among `numbers`.
fn held_among(held: &[HeldRange], numbers: &RangeSet) -> impl Iterator<Item = HeldRange> {
    held.iter().flat_map(|held| {
        let parts = numbers.overlapping(held.first, held.first + held.count);
        parts.map(|(first, end, ())| HeldRange { first, count: end - first, ..*held })
    })
}

/// Describe these messages as unfinished in a channel.
fn hold(channel: &mut ChannelState, messages: &RangeSet) {
    let held = |(first, end)| HeldRange { first, count: end - first, due: 0, attempts: 0, length: 0 };
    channel.held.extend(messages.iter().map(held));
}
