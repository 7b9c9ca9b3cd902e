//! Rebuild the journal's state from a checkpoint and the records after it. Pure.
//!
//! Replay may meet a record twice, or one whose effect the checkpoint already contains, so every step is
//! idempotent. Finished wins over held, and a change to a topic or channel is applied once, by its number. What was
//! redelivered is unfinished again, until a later record finishes it: for each message the last record counts.

use std::collections::{BTreeMap, BTreeSet};

use bruit_wire::{TopicKey, nsq::MESSAGE_OVERHEAD};
use serde::{Deserialize, Serialize};

use super::{
    checkpoint::{ChannelState, Checkpoint, HeldRange, TopicState},
    index::{Run, RunList},
    ranges::{RangeMap, RangeSet},
    record::{IndexRun, Op, Record, Redelivery, Span},
};

/// Ranges of finished messages to remember beside those that a channel holds. Forgotten ones may be delivered again.
const ENDED_MAX: usize = 4096;

/// The state of topics and channels while records are applied.
#[derive(Debug, Default)]
pub(crate) struct Replay {
    control: u64,
    sequence_floor: u64,
    pub(crate) topics: BTreeMap<String, TopicReplay>,
    /// The last deleted topic of each name, so that a copy of an old record does not bring it back.
    pub(crate) deleted: BTreeMap<String, Deleted>,
    dropped: BTreeSet<u64>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Deleted {
    /// The number of the control record that deleted the topic.
    number: u64,
    /// The sequence number after the topic's last.
    end: u64,
}

#[derive(Debug, Default, Clone, Serialize, Deserialize)]
pub(crate) struct TopicReplay {
    pub(crate) state: TopicState,
    pub(crate) runs: RunList,
    /// Boxed, since a map has room for eleven values, and most topics have few channels.
    pub(crate) channels: BTreeMap<String, Box<ChannelReplay>>,
}

#[derive(Debug, Default, Clone, Serialize, Deserialize)]
pub(crate) struct ChannelReplay {
    pub(crate) paused: bool,
    pub(crate) finished: RangeSet,
    /// Finished messages that the cursor may not have reached: emptied, or delivered when due.
    skipped: RangeSet,
    /// What a channel has finished that gets only redeliveries: it seems to be done with all that it does not hold.
    ended: RangeSet,
    /// Due time and attempts of unfinished messages.
    known: RangeMap<(u64, u16)>,
    /// Messages that had reached the channel when the topic's mark was at `counted_to`.
    message_count: u64,
    counted_to: u64,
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
        let Checkpoint { control, sequence_floor, topics, .. } = checkpoint;
        let topics = topics.into_iter().map(|mut state| {
            let channels = std::mem::take(&mut state.channels).into_iter();
            let channels = channels.map(|channel| ChannelReplay::new(channel, state.mark)).collect();
            (state.name.clone(), TopicReplay { state, runs: RunList::default(), channels })
        });
        Self { control, sequence_floor, topics: topics.collect(), ..Self::default() }
    }

    /// Add the index of a segment that precedes the replayed ones.
    pub(crate) fn index(&mut self, segment: u64, topic: &str, runs: impl Iterator<Item = IndexRun>) {
        let Some(topic) = self.topics.get_mut(topic) else { return };
        let mut here = RunList::default();
        for IndexRun { span, offset, len, due } in runs {
            // Messages at or above the checkpoint's next number belong to a failed write. They may share an entry
            // with acknowledged ones.
            let known = topic.state.next.saturating_sub(span.first);
            let count = u32::try_from(known).unwrap_or(u32::MAX).min(span.count);
            if count > 0 {
                let span = Span { count, ..span };
                here.push(Run { span, segment, offset, len, own: len, due });
            }
        }
        let TopicState { message_bytes, message_count, .. } = topic.state;
        let mean = (message_bytes / message_count.max(1)).saturating_add(MESSAGE_OVERHEAD as u64);
        here.merge_below(u64::MAX, mean);
        here.iter().for_each(|run| topic.runs.push(*run));
    }

    /// Add a record of a segment that precedes the replayed ones and has no usable index.
    pub(crate) fn old_record(&mut self, segment: u64, offset: u32, len: u32, record: &Record<'_>) {
        if let Record::Messages { topic, span, due, .. } = *record {
            self.index(segment, topic, std::iter::once(IndexRun { span, offset, len, due }));
        }
    }

    /// Apply a record of a replayed segment.
    pub(crate) fn record(&mut self, segment: u64, offset: u32, len: u32, record: &Record<'_>) {
        match *record {
            Record::Messages { topic, span, due, frames } => {
                let gone = self.deleted.get(topic).is_some_and(|deleted| span.end() <= deleted.end);
                if gone && !self.topics.contains_key(topic) {
                    return;
                }
                let topic = self.topic(topic, span.first);
                let fresh = span.first >= topic.state.next;
                topic.state.next = topic.state.next.max(span.end());
                topic.runs.push(Run { span, segment, offset, len, own: len, due });
                if fresh {
                    let overhead = MESSAGE_OVERHEAD * span.count as usize;
                    let bytes = frames.len().saturating_sub(overhead) as u64;
                    topic.state.message_count = topic.state.message_count.saturating_add(span.count.into());
                    topic.state.message_bytes = topic.state.message_bytes.saturating_add(bytes);
                }
            }
            Record::Finished { topic, channel, spans } => {
                self.pass_over(topic, spans.iter().map(|span| span.end()).max());
                let Some(channel) = self.channel(topic, channel) else { return };
                for span in spans.iter() {
                    channel.finish(span.first, span.end());
                    if !channel.follows() {
                        channel.ended.insert(span.first, span.end());
                    }
                }
                channel.ended.shrink(ENDED_MAX);
            }
            Record::Requeued { topic, channel, held } => {
                self.pass_over(topic, held.iter().map(|held| held.sequence.saturating_add(1)).max());
                let Some(channel) = self.channel(topic, channel) else { return };
                for held in held.iter().filter(|held| !channel.finished.contains(held.sequence)) {
                    let end = held.sequence.saturating_add(1);
                    channel.known.set(held.sequence, end, (held.due, held.attempts));
                }
            }
            Record::Redelivered { topic, channel, redeliveries } => {
                let Some(channel) = self.channel(topic, channel) else { return };
                for Redelivery { span, due } in redeliveries.iter() {
                    if !channel.follows() {
                        let again = channel.finished.missing(span.first, span.end());
                        let again: u64 = again.map(|(first, end)| end - first).sum();
                        channel.message_count += u64::from(span.count).saturating_sub(again);
                    }
                    channel.finished.remove(span.first, span.end());
                    channel.ended.remove(span.first, span.end());
                    channel.known.set(span.first, span.end(), (due, 0));
                }
            }
            Record::Control { topic, channel, op, number } => {
                self.control = self.control.max(number);
                self.change(topic, channel, op, number);
            }
            Record::Index { .. } | Record::Unknown { .. } => {}
        }
    }

    fn change(&mut self, name: &str, channel: &str, op: Op, number: u64) {
        match op {
            Op::SegmentDropped { segment } => drop(self.dropped.insert(segment)),
            Op::TopicDeleted { end } => {
                if TopicKey::parse_replica(name).is_none() {
                    self.sequence_floor = self.sequence_floor.max(end);
                }
                if self.topics.get(name).is_none_or(|topic| topic.state.control < number) {
                    self.topics.remove(name);
                    self.deleted.insert(name.to_owned(), Deleted { number, end });
                }
            }
            _ => match self.changed(name, op, number) {
                Some(topic) if topic.state.control >= number => topic.finish_again(channel, op),
                Some(topic) => topic.change(channel, op, number),
                None => {}
            },
        }
    }

    /// The topic that a change is about. `None` if the topic was deleted and the change is a copy of an old one,
    /// or crossed with the deletion.
    fn changed(&mut self, name: &str, op: Op, number: u64) -> Option<&mut TopicReplay> {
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

impl ChannelReplay {
    fn new(state: ChannelState, mark: u64) -> (String, Box<Self>) {
        let mut finished = RangeSet::default();
        finished.insert(0, state.next);
        let mut known = RangeMap::default();
        for HeldRange { first, count, due, attempts } in state.held {
            let end = first.saturating_add(count);
            finished.remove(first, end);
            known.set(first, end, (due, attempts));
        }
        let (mut skipped, mut ended) = (RangeSet::default(), RangeSet::default());
        for (first, end) in state.finished {
            finished.insert(first, end);
            let beside = if state.next < u64::MAX { &mut skipped } else { &mut ended };
            beside.insert(first, end);
        }
        let message_count = state.message_count;
        let counted_to = if state.next < u64::MAX { mark } else { u64::MAX };
        (
            state.name,
            Box::new(Self {
                paused: state.paused,
                finished,
                skipped,
                ended,
                known,
                message_count,
                counted_to,
            }),
        )
    }

    fn finish(&mut self, first: u64, end: u64) {
        self.finished.insert(first, end);
        self.known.remove(first, end);
    }

    /// Whether the channel receives what is published, and not only redeliveries.
    pub(crate) fn follows(&self) -> bool {
        self.finished.end() < u64::MAX
    }

    fn state(self, name: String, runs: &RunList, mark: u64) -> ChannelState {
        // The cursor has passed every finished or requeued message: all of them were delivered.
        let mut by_cursor = self.finished.clone();
        self.known.iter().for_each(|(first, end)| by_cursor.insert(first, end));
        // Deferred messages are delivered when due, not by the cursor, so they say nothing about its position.
        for run in runs.iter().filter(|run| run.due > 0) {
            by_cursor.remove(run.span.first, run.span.end());
        }
        // Neither do messages that were dropped before the cursor reached them.
        self.skipped.iter().for_each(|(first, end)| by_cursor.remove(first, end));
        let next = by_cursor.end();
        let mut held = Vec::new();
        for run in runs.iter().take_while(|run| run.span.first < mark) {
            let end = if run.due > 0 { run.span.end().min(mark) } else { run.span.end().min(next) };
            for (first, end) in self.finished.missing(run.span.first, end) {
                // An unfinished message below the cursor was delivered at least once.
                let fallback = if run.due > 0 { (run.due, 0) } else { (0, 1) };
                for (first, end, known) in self.known.parts(first, end) {
                    let (due, attempts) = known.unwrap_or(fallback);
                    push_held(&mut held, HeldRange { first, count: end - first, due, attempts });
                }
            }
        }
        let message_count = self.message_count(runs, mark);
        ChannelState { name, next, paused: self.paused, held, finished: Vec::new(), message_count }
    }

    /// Messages that have reached the channel when the topic's mark is at `mark`.
    pub(crate) fn message_count(&self, runs: &RunList, mark: u64) -> u64 {
        let since = mark.saturating_sub(self.counted_to).saturating_sub(runs.left_out(self.counted_to, mark));
        self.message_count.saturating_add(since)
    }

    /// The redeliveries that the channel has finished, if it gets nothing else. The latest ones, if they are many.
    pub(crate) const fn ended(&self) -> &RangeSet {
        &self.ended
    }

    /// Due time and attempts of unfinished messages.
    pub(crate) fn known(&self) -> impl Iterator<Item = HeldRange> + '_ {
        let known = self.known.iter().flat_map(|(first, end)| self.known.parts(first, end));
        known.filter_map(|(first, end, known)| {
            known.map(|(due, attempts)| HeldRange { first, count: end - first, due, attempts })
        })
    }
}

impl TopicReplay {
    /// Reapply a change that the state already contains. Replay has just requeued the redeliveries that it dropped.
    fn finish_again(&mut self, channel: &str, op: Op) {
        if let Op::ChannelCreated { first: end, .. } | Op::ChannelEmptied { end } = op
            && let Some(channel) = self.channels.get_mut(channel)
        {
            channel.finish(0, end);
        }
    }

    fn change(&mut self, name: &str, op: Op, number: u64) {
        self.state.control = number;
        match (op, self.channels.get_mut(name)) {
            (Op::TopicPaused { mark, paused }, _) => (self.state.mark, self.state.paused) = (mark, paused),
            (Op::TopicEmptied { from, to }, _) => {
                self.state.mark = self.state.mark.max(to);
                for channel in self.channels.values_mut() {
                    channel.finish(from, to);
                    channel.skipped.insert(from, to);
                }
            }
            (Op::ChannelCreated { first, follows }, _) => {
                // A channel that gets only redeliveries has its cursor past everything.
                let start = if follows { first } else { u64::MAX };
                let mut created = ChannelReplay { counted_to: start, ..ChannelReplay::default() };
                created.finish(0, start);
                self.channels.insert(name.to_owned(), Box::new(created));
            }
            (Op::ChannelDeleted { mark }, _) => {
                self.channels.remove(name);
                self.state.mark = mark;
            }
            (Op::ChannelPaused { paused } | Op::ChannelReplayed { paused }, Some(channel)) => {
                channel.paused = paused
            }
            (Op::ChannelEmptied { end }, Some(channel)) => channel.finish(0, end),
            _ => {}
        }
    }

    /// Roughly how many runs and ranges the topic consists of.
    pub(crate) fn entries(&self) -> usize {
        let channels = self.channels.values();
        self.runs.len()
            + channels
                .map(|one| one.finished.entries() + one.known.entries() + one.ended.entries())
                .sum::<usize>()
    }

    fn finish(self) -> RecoveredTopic {
        let Self { mut state, mut runs, channels } = self;
        let (dead, lost) = (emptied(&channels), lost(&state, &runs, &channels));
        if channels.values().any(|channel| channel.follows()) && !state.paused {
            state.mark = state.next;
        }
        let channels = channels.into_iter();
        state.channels = channels.map(|(name, channel)| channel.state(name, &runs, state.mark)).collect();
        // Only now: the channels had to see which of these messages were deferred.
        dead.iter().for_each(|(first, end)| runs.remove(first, end));
        RecoveredTopic { state, runs, lost }
    }

    /// The topic as [`finish`](Self::finish) returns it, so that every unfinished message is delivered.
    pub(crate) fn for_failover(&self) -> RecoveredTopic {
        let mut topic = self.clone();
        // Every finished number counts for the cursor then, and what lies below it unfinished is held.
        topic.channels.values_mut().for_each(|channel| channel.skipped = RangeSet::default());
        topic.finish()
    }
}

/// Messages that some channel skips and no other channel needs. A cursor must not meet them again.
fn emptied(channels: &BTreeMap<String, Box<ChannelReplay>>) -> RangeSet {
    let mut dead = RangeSet::default();
    for (first, end) in channels.values().flat_map(|channel| channel.skipped.iter()) {
        dead.insert(first, end);
    }
    for channel in channels.values() {
        let needed: Vec<(u64, u64)> =
            dead.iter().flat_map(|(first, end)| channel.finished.missing(first, end)).collect();
        needed.into_iter().for_each(|(first, end)| dead.remove(first, end));
    }
    dead
}

/// Numbers without a message that some channel has not finished, or that none has seen.
fn lost(state: &TopicState, runs: &RunList, channels: &BTreeMap<String, Box<ChannelReplay>>) -> RangeSet {
    let gaps = runs.missing(0, state.next);
    let unfinished = |gap: &(u64, u64)| -> Vec<(u64, u64)> {
        channels.values().flat_map(|channel| channel.finished.missing(gap.0, gap.1)).collect()
    };
    let mut lost: RangeSet = gaps.iter().flat_map(unfinished).collect();
    if !channels.values().any(|channel| channel.follows()) {
        lost.extend(runs.missing(state.mark, state.next));
    }
    lost
}

/// Append `entry`, or extend the last entry if `entry` continues it.
pub fn push_held(list: &mut Vec<HeldRange>, entry: HeldRange) {
    if let Some(last) = list.last_mut() {
        let follows = last.first + last.count == entry.first;
        if follows && last.due == entry.due && last.attempts == entry.attempts {
            last.count += entry.count;
            return;
        }
    }
    list.push(entry);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{record::Found, record::NewRecord, record::Walk};
    use bruit_env::AlignedBuf;

    const STAMP: u64 = 7;

    fn replayed(records: &[NewRecord<'_>]) -> Recovered {
        let mut bytes = AlignedBuf::default();
        records.iter().for_each(|record| record.encode(STAMP, &mut bytes));
        let mut replay = Replay::new(Checkpoint::default());
        for found in Walk::new(bytes.as_slice(), STAMP, 0) {
            let Found::Record { offset, len, record } = found else { panic!("damaged") };
            replay.record(1, offset as u32, len as u32, &record);
        }
        replay.finish()
    }

    fn control(channel: &str, op: Op, number: u64) -> NewRecord<'_> {
        NewRecord::Control { topic: "t", channel, op, number }
    }

    #[test]
    fn numbers_of_finished_messages_are_not_used_again_although_their_record_is_lost() {
        let recovered = replayed(&[
            control("", Op::TopicCreated { first: 1 }, 1),
            control("c", Op::ChannelCreated { first: 1, follows: true }, 2),
            NewRecord::Finished { topic: "t", channel: "c", spans: &[Span { first: 1, count: 3 }] },
        ]);
        let topic = &recovered.topics[0].state;
        assert_eq!(topic.next, 4);
        assert!(topic.channels[0].next <= topic.next, "the cursor is beyond what will be published");
    }

    #[test]
    fn the_cursor_had_passed_what_was_given_back() {
        let mut runs = RunList::default();
        let run = |first, count, due| Run {
            span: Span { first, count },
            segment: 1,
            offset: 0,
            len: 100,
            own: 100,
            due,
        };
        runs.push(run(1, 5, 0));
        runs.push(run(6, 1, 99));
        let mut channel = ChannelReplay::default();
        channel.known.set(3, 4, (0, 2));
        channel.known.set(6, 7, (99, 0));
        let state = channel.state("c".to_owned(), &runs, 7);
        assert_eq!(state.next, 4, "what follows it was not delivered");
        let held = |first, count, due, attempts| HeldRange { first, count, due, attempts };
        assert_eq!(state.held, [held(1, 2, 0, 1), held(3, 1, 0, 2), held(6, 1, 99, 0)]);
    }
}
