//! Rebuilds the journal's state from a checkpoint and the records after it. Pure. (This is not the command `bruit replay`,
//! whose messages are called *redeliveries* here.)
//!
//! A start does it once for the node's own topics. For the copies of other nodes' topics it never ends: their records are
//! applied as they arrive, and the state is turned into a topic only at a failover.
//!
//! A record may come twice, or after a checkpoint that already contains its effect. So every step is idempotent:
//!
//! - **Messages** have their numbers, and a second record only says where they lie now.
//! - **Changes** to a topic or channel are numbered, and each is applied once.
//! - **Finished** wins over requeued, in any order. Only a redelivery makes a message unfinished again.
//!
//! This file routes records to their [`topic`] and [`channel`].

mod channel;
#[cfg(test)]
mod tests;
mod topic;

use std::collections::{BTreeMap, BTreeSet};

use bruit_wire::{TopicKey, nsq::MESSAGE_OVERHEAD};

pub(crate) use self::{channel::ChannelReplay, topic::TopicReplay};
use super::{
    beginnings::Beginnings,
    checkpoint::{Checkpoint, EncodedTopics, HeldRange, TopicState},
    index::{Run, RunList},
    known_replays::ByChannel,
    ranges::RangeSet,
    record::{IndexRun, Op, RECORD_OVERHEAD_MAX, Record, Span},
};

/// Appended to a channel's name, it names the channel of its dead letters.
pub const DEAD_SUFFIX: &str = bruit_wire::auth::DEAD_SUFFIX;

/// The state of topics and channels while records are applied.
#[derive(Debug, Default)]
pub(crate) struct Replay {
    /// See [`EncodedTopics::set_floor`].
    floors: BTreeMap<String, u64>,
    /// Only for the node's own topics.
    pub(crate) beginnings: Beginnings,
    /// The highest number of a change.
    control: u64,
    /// The number after the last message of any deleted topic of this node.
    sequence_floor: u64,
    pub(crate) topics: BTreeMap<String, TopicReplay>,
    /// This node's last deleted topic of each name, so that a copy of an old record does not bring it back.
    deleted: BTreeMap<String, Deleted>,
    /// The segments that were dropped on purpose.
    dropped: BTreeSet<u64>,
    /// Whether a record before the next one could not be read.
    pub(crate) follows_damage: bool,
}

#[derive(Debug, Clone, Copy)]
struct Deleted {
    /// The number of the control record that deleted the topic.
    number: u64,
    /// The sequence number after the topic's last.
    end: u64,
}

/// A recovered topic.
#[derive(Debug)]
pub struct RecoveredTopic {
    /// The state of the topic and its channels.
    pub state: TopicState,
    /// Where its messages lie.
    pub runs: RunList,
    /// Numbers without a message that some channel has not finished: other nodes may have what the disk has lost.
    pub lost: RangeSet,
    /// By channel: the damaged messages among those that it is done with.
    pub finished_damaged: BTreeMap<String, RangeSet>,
}

/// The state from which a node continues.
#[derive(Debug)]
pub struct Recovered {
    /// The topics, ordered by name.
    pub topics: Vec<RecoveredTopic>,
    /// The highest number of a control record.
    pub control: u64,
    /// The lowest first sequence number of a new topic.
    pub sequence_floor: u64,
}

impl Replay {
    pub(crate) fn new(checkpoint: Checkpoint) -> Self {
        let Checkpoint { control, sequence_floor, topics, encoded, .. } = checkpoint;
        let topics = topics.into_iter().map(|mut state| {
            // The mark of a copy does not move while its topic flows.
            if TopicKey::parse_replica(&state.name).is_none() {
                state.channels.iter_mut().for_each(|channel| channel::cut_at_mark(channel, state.mark));
            }
            let channels = std::mem::take(&mut state.channels).into_iter();
            let channels = channels.map(|channel| ChannelReplay::new(channel, state.mark)).collect();
            (state.name.clone(), TopicReplay { state, channels, ..TopicReplay::default() })
        });
        let EncodedTopics { floors, beginnings, replays, .. } = encoded;
        let mut replay =
            Self { control, sequence_floor, topics: topics.collect(), floors, beginnings, ..Self::default() };
        for (topic, channels) in replays {
            for (name, known) in channels {
                if let Some(channel) = replay.channel(&topic, &name) {
                    channel.known_replays = known;
                }
            }
        }
        replay
    }

    /// By topic, for those that have any.
    pub(crate) fn known_replays(&self) -> BTreeMap<String, ByChannel> {
        let all = self.topics.iter().map(|(name, topic)| (name.clone(), topic.known_replays()));
        all.filter(|(_, known)| !known.is_empty()).collect()
    }

    /// Add the index of a segment that precedes the replayed ones.
    pub(crate) fn index(&mut self, segment: u64, topic: &str, runs: impl Iterator<Item = IndexRun>) {
        let floor = self.floors.get(topic).copied().unwrap_or(0);
        let Some(topic) = self.topics.get_mut(topic) else { return };
        let TopicState { message_bytes, message_count, .. } = topic.state;
        let mean = (message_bytes / message_count.max(1)).saturating_add(MESSAGE_OVERHEAD as u64);
        let mut here = RunList::default();
        let mut runs = runs.peekable();
        while let Some(IndexRun { span, offset, len, due }) = runs.next() {
            let own = match runs.next_if(|next| next.span.count == 0) {
                Some(size) => size.len,
                None if span.count == 1 || message_count == 0 => len,
                // Versions up to 0.3.0 did not say how much of the stretch belongs to other topics.
                None => {
                    let guess = mean.saturating_add(RECORD_OVERHEAD_MAX).saturating_mul(span.count.into());
                    u32::try_from(guess).unwrap_or(len)
                }
            };

            // Messages at or above the checkpoint's next number belong to a failed write. They may share an entry
            // with acknowledged ones.
            let known = topic.state.next.saturating_sub(span.first);
            let count = u32::try_from(known).unwrap_or(u32::MAX).min(span.count);
            if count > 0 {
                let span = Span { count, ..span };
                here.push(Run { span, segment, offset, len, own: own.min(len), due });
            }
        }

        here.remove(0, floor);
        // An index has an entry for each commit. Merged, they take far less memory.
        here.merge_below(u64::MAX, mean);
        here.iter().for_each(|run| topic.runs.push(*run));
    }

    /// Add a record of a segment that precedes the replayed ones and has no usable index.
    pub(crate) fn old_record(&mut self, segment: u64, offset: u32, len: u32, record: &Record<'_>) {
        if let Record::Messages { topic, span, due, .. } = *record {
            let entry = IndexRun { span, offset, len, due };
            self.index(segment, topic, [entry, entry.size_entry(len)].into_iter());
        }
    }

    /// Apply a record of a replayed segment.
    pub(crate) fn record(&mut self, segment: u64, offset: u32, len: u32, record: &Record<'_>) {
        match *record {
            Record::Messages { topic, span, due, frames } => {
                // The cleaner may have copied them forward before their topic was deleted.
                let is_deleted = self.deleted.get(topic).is_some_and(|deleted| span.end() <= deleted.end);
                if !is_deleted || self.topics.contains_key(topic) {
                    let run = Run { span, segment, offset, len, own: len, due };
                    self.topic(topic, span.first).add(run, frames.len());
                }
            }
            Record::Finished { topic, channel, spans } => {
                self.pass_over(topic, spans.iter().map(|span| span.end()).max());
                let Some(channel) = self.channel(topic, channel) else { return };
                channel.finish_delivered(spans.iter().map(|span| span.first..span.end()));
            }
            Record::Requeued { topic, channel, held } => {
                self.pass_over(topic, held.iter().map(|held| held.sequence.saturating_add(1)).max());
                let Some(channel) = self.channel(topic, channel) else { return };
                held.iter().for_each(|held| channel.requeue(held));
            }
            Record::Redelivered { topic, channel, redeliveries } => {
                self.revive_dead_letter_channel(topic, channel);
                redeliveries
                    .iter()
                    .for_each(|redelivery| self.beginnings.redeliver(topic, channel, redelivery));
                let Some(channel) = self.channel(topic, channel) else { return };
                redeliveries.iter().for_each(|redelivery| channel.redeliver(redelivery));
                channel.known_replays.read(redeliveries.iter());
            }
            Record::Control { topic, channel, op, number } => {
                self.control = self.control.max(number);
                self.change(topic, channel, op, number);
                if TopicKey::parse_replica(topic).is_none() {
                    self.beginnings.change(topic, channel, op);
                }
            }
            Record::Index { .. } | Record::Unknown { .. } => {}
        }
    }

    fn change(&mut self, name: &str, channel: &str, op: Op, number: u64) {
        match op {
            Op::SegmentDropped { segment } => drop(self.dropped.insert(segment)),
            Op::TopicDeleted { end } => {
                let is_new = self.topics.get(name).is_none_or(|topic| topic.state.control < number);
                if is_new {
                    self.topics.remove(name);
                }

                // A copy is deleted by one node and made again by another, and their changes are numbered independently.
                // Only the order of the records tells which came last.
                if TopicKey::parse_replica(name).is_none() {
                    if let Some(successor) = self.topics.get_mut(name) {
                        // It comes from the checkpoint, and has just been given the deleted topic's records.
                        successor.runs.remove(0, end);
                    }
                    self.sequence_floor = self.sequence_floor.max(end);
                    self.deleted.extend(is_new.then(|| (name.to_owned(), Deleted { number, end })));
                }
            }
            _ => match self.topic_to_change(name, op, number) {
                // The checkpoint has this change, but not what the records before it have just brought back.
                Some(topic) if topic.state.control >= number => topic.finish_again(channel, op),
                Some(topic) => topic.change(channel, op, number),
                None => {}
            },
        }
    }

    /// Find or create the topic that a change is about. `None` if the topic was deleted and the change is a copy of an old one,
    /// or crossed with the deletion.
    fn topic_to_change(&mut self, name: &str, op: Op, number: u64) -> Option<&mut TopicReplay> {
        if !self.topics.contains_key(name) {
            let deleted = self.deleted.get(name);
            // These changes create a topic, or show that it existed although its creation record was lost to
            // damage.
            let begins = match op {
                Op::TopicCreated { .. } | Op::ChannelCreated { .. } => {
                    deleted.is_none_or(|deleted| deleted.number < number)
                }
                Op::TopicPaused { .. } => deleted.is_none(),
                _ => false,
            };
            if !begins {
                return None;
            }
        }
        Some(self.topic(name, op.sequence()))
    }

    /// The topic `name`. If no record has created it, that record was lost to damage, and the topic begins at
    /// `first`.
    fn topic(&mut self, name: &str, first: u64) -> &mut TopicReplay {
        self.topics.entry(name.to_owned()).or_insert_with(|| TopicReplay {
            state: TopicState { name: name.to_owned(), next: first, mark: first, ..TopicState::default() },
            ..TopicReplay::default()
        })
    }

    /// Create a channel of dead letters whose own record may be the damaged one. Its source has finished those messages, so
    /// nothing else would bring them back.
    fn revive_dead_letter_channel(&mut self, topic: &str, channel: &str) {
        if self.follows_damage
            && channel.ends_with(DEAD_SUFFIX)
            && let Some(topic) = self.topics.get_mut(topic)
        {
            topic
                .channels
                .entry(channel.to_owned())
                .or_insert_with(|| Box::new(ChannelReplay::created(0, false)));
        }
    }

    /// Never give numbers below `end` to new messages. If the record with a topic's last messages is damaged,
    /// later records still say that those were delivered. A new message with such a number would count as
    /// finished.
    fn pass_over(&mut self, topic: &str, end: Option<u64>) {
        if let (Some(topic), Some(end)) = (self.topics.get_mut(topic), end) {
            topic.state.next = topic.state.next.max(end);
        }
    }

    fn channel(&mut self, topic: &str, channel: &str) -> Option<&mut ChannelReplay> {
        self.topics.get_mut(topic)?.channels.get_mut(channel).map(|channel| &mut **channel)
    }

    /// Whether a record says that segment `number` is no longer needed.
    pub(crate) fn is_dropped(&self, number: u64) -> bool {
        self.dropped.contains(&number)
    }

    /// How many segments of `from..to` are no longer needed, according to the records.
    pub(crate) fn dropped_in(&self, from: u64, to: u64) -> u64 {
        self.dropped.range(from..to.max(from)).count() as u64
    }

    /// Return the recovered state.
    pub(crate) fn finish(self) -> Recovered {
        let topics = self.topics.into_values().map(TopicReplay::finish).collect();
        Recovered { topics, control: self.control, sequence_floor: self.sequence_floor }
    }

    /// Take out the copies of other nodes' topics.
    pub(crate) fn take_replicas(&mut self) -> Self {
        let topics = std::mem::take(&mut self.topics).into_iter();
        let (replicas, own) = topics.partition(|(name, _)| TopicKey::parse_replica(name).is_some());
        self.topics = own;
        Self { topics: replicas, ..Self::default() }
    }
}

/// Append `entry`, or extend the last entry if `entry` continues it.
pub fn push_held(list: &mut Vec<HeldRange>, entry: HeldRange) {
    if let Some(last) = list.last_mut() {
        let follows = last.first + last.count == entry.first;
        if follows && last.due == entry.due && last.attempts == entry.attempts && last.length == entry.length
        {
            last.count += entry.count;
            return;
        }
    }
    list.push(entry);
}
