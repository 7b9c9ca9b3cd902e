//! One topic while records are applied. Pure.
//!
//! Each number below the topic's next one is in one of three states:
//!
//! | | has a message on this disk | some channel has not finished it |
//! |---|---|---|
//! | present | yes | yes or no |
//! | finished | no | no |
//! | unknown | no | yes: another node may have it |

use std::collections::BTreeMap;

use bruit_wire::nsq::MESSAGE_OVERHEAD;
use serde::{Deserialize, Serialize};

use super::{ChannelReplay, RecoveredTopic};
use crate::{
    checkpoint::TopicState,
    index::{LEFT_OUT, Run, RunList},
    known_replays::ByChannel,
    ranges::RangeSet,
    record::Op,
};

/// Small copies of other nodes' topics are kept serialised, but only in memory.
#[derive(Debug, Default, Clone, Serialize, Deserialize)]
pub(crate) struct TopicReplay {
    /// Its list of channels is empty until the end.
    pub(crate) state: TopicState,
    pub(crate) runs: RunList,
    /// Boxed, since a map has room for eleven values, and most topics have few channels.
    pub(crate) channels: BTreeMap<String, Box<ChannelReplay>>,
    /// The first and the unused numbers of the latest [`Op::TopicCreated`]. No checkpoint has them: each stream says them anew.
    pub(super) told: (u64, u64),
}

impl TopicReplay {
    /// Add messages whose frames take `len` bytes.
    pub(super) fn add(&mut self, run: Run, len: usize) {
        // Others were moved by the cleaner or fetched from another node, and are counted already.
        if run.span.first >= self.state.next {
            let bytes = len.saturating_sub(MESSAGE_OVERHEAD * run.span.count as usize) as u64;
            self.state.message_count = self.state.message_count.saturating_add(run.span.count.into());
            self.state.message_bytes = self.state.message_bytes.saturating_add(bytes);
        }
        self.state.next = self.state.next.max(run.span.end());
        self.runs.push(run);
    }

    /// How many messages the owner has had below `end`, if that is known. It leaves numbers out when it starts, and then
    /// describes the topic again.
    pub(crate) fn published_below(&self, end: u64) -> Option<u64> {
        let (first, unused) = self.told;
        (unused > 0).then(|| end.max(first).saturating_sub(unused))
    }

    /// Reapply a change that the state already contains. Replay has just requeued the redeliveries that it dropped.
    pub(super) fn finish_again(&mut self, channel: &str, op: Op) {
        if let Op::ChannelCreated { first: end, .. } | Op::ChannelEmptied { end } = op
            && let Some(channel) = self.channels.get_mut(channel)
        {
            channel.finish(0..end);
        }
    }

    /// Apply a new change to the topic, or to its channel `name`.
    pub(super) fn change(&mut self, name: &str, op: Op, number: u64) {
        debug_assert!(self.state.control < number, "change {number} is applied twice");
        self.state.control = number;

        // The topic may have skipped to numbers that no message has reached. New ones must not begin below a cursor.
        if let Op::ChannelCreated { first: cursor, .. } | Op::ChannelEmptied { end: cursor } = op {
            self.state.next = self.state.next.max(cursor);
        }

        match (op, self.channels.get_mut(name)) {
            (Op::TopicCreated { first, unused }, _) => self.told = (first, unused),
            (Op::TopicPaused { mark, paused }, _) => {
                self.state.mark = mark;
                self.state.paused = paused;
            }
            (Op::TopicEmptied { from, to }, _) => {
                self.state.mark = self.state.mark.max(to);
                self.channels.values_mut().for_each(|channel| channel.skip(from..to));
            }
            (Op::ChannelCreated { first, follows }, _) => {
                self.channels.insert(name.to_owned(), Box::new(ChannelReplay::created(first, follows)));
            }
            (Op::ChannelDeleted { mark }, _) => {
                self.channels.remove(name);
                // If that was the last channel, the mark stops here.
                self.state.mark = mark;
            }
            (Op::ChannelPaused { paused } | Op::ChannelReplayed { paused }, Some(channel)) => {
                channel.paused = paused;
            }
            (Op::ChannelEmptied { end }, Some(channel)) => channel.finish(0..end),
            _ => {}
        }
    }

    pub(crate) fn known_replays(&self) -> ByChannel {
        let replayed = self.channels.iter().filter(|(_, channel)| !channel.known_replays.is_empty());
        replayed.map(|(name, channel)| (name.clone(), channel.known_replays.clone())).collect()
    }

    /// Roughly how many runs and ranges the topic consists of.
    pub(crate) fn entries(&self) -> usize {
        self.runs.len() + self.channels.values().map(|channel| channel.entries()).sum::<usize>()
    }

    /// The state from which a running topic goes on.
    pub(super) fn finish(mut self) -> RecoveredTopic {
        // The mark may have stopped at numbers that no message has reached. The first channel will begin there.
        self.state.next = self.state.next.max(self.state.mark);

        let emptied = self.emptied();
        let lost = self.unknown();
        let finished_damaged = self.finished_damaged(&lost);
        let flows = self.has_followers() && !self.state.paused;
        let Self { mut state, mut runs, channels, .. } = self;

        // The mark is journalled only when it stops.
        if flows {
            state.mark = state.next;
        }
        let channels = channels.into_iter();
        state.channels = channels.map(|(name, channel)| channel.state(name, &runs, state.mark)).collect();

        emptied.ranges().for_each(|numbers| runs.remove(numbers.start, numbers.end));
        debug_assert!(
            runs.iter().is_sorted_by(|one, next| one.span.end() <= next.span.first),
            "the index of {} is out of order",
            state.name
        );
        debug_assert!(
            runs.at_or_after(state.next).is_none(),
            "{} would use the number of a stored message again",
            state.name
        );
        RecoveredTopic { state, runs, lost, finished_damaged }
    }

    /// The topic as [`finish`](Self::finish) returns it, so that every unfinished message is delivered.
    pub(crate) fn finish_for_failover(mut self) -> RecoveredTopic {
        self.channels.values_mut().for_each(|channel| channel.forget_skipped());
        self.finish()
    }

    fn has_followers(&self) -> bool {
        self.channels.values().any(|channel| channel.follows())
    }

    /// Messages that some channel skips and no other channel needs. A cursor must not meet them again.
    ///
    /// Deferred ones stay. No cursor delivers those, and they may have been finished when they were due, and so be history.
    fn emptied(&self) -> RangeSet {
        let mut skipped: RangeSet =
            self.channels.values().flat_map(|channel| channel.skipped().ranges()).collect();
        self.runs
            .iter()
            .filter(|run| run.due > 0)
            .for_each(|run| skipped.remove(run.span.first, run.span.end()));
        self.channels.values().fold(skipped, |emptied, channel| emptied.intersection(&channel.finished))
    }

    /// By channel: the damaged messages among the `lost` ones that it has finished, or that lie before its beginning.
    ///
    /// The wide gap of a start is no damage. A channel behind it may have been lost with the messages in it, and made again. Dead
    /// letters are left out too: once their body is gone, only their source keeps them wanted.
    fn finished_damaged(&self, lost: &RangeSet) -> BTreeMap<String, RangeSet> {
        let of_dead_letters = self.channels.values().filter(|channel| !channel.follows());
        let lost = of_dead_letters.fold(lost.clone(), |lost, it| lost.intersection(&it.finished));
        let finished = |channel: &ChannelReplay| -> RangeSet {
            lost.intersection(&channel.finished)
                .iter()
                .filter(|(first, end)| end - first < LEFT_OUT)
                .collect()
        };
        let followers = self.channels.iter().filter(|(_, channel)| channel.follows());
        let all = followers.map(|(name, channel)| (name, finished(channel)));
        all.filter(|(_, numbers)| !numbers.is_empty())
            .map(|(name, numbers)| (name.clone(), numbers))
            .collect()
    }

    /// Numbers without a message that some channel has not finished, or that none has seen.
    fn unknown(&self) -> RangeSet {
        let absent: RangeSet = self.runs.missing(0, self.state.next).into_iter().collect();
        let mut unknown = RangeSet::default();
        for channel in self.channels.values() {
            unknown.extend(absent.difference(&channel.finished).ranges());
        }
        if !self.has_followers() {
            unknown.extend(absent.within(self.state.mark, self.state.next));
        }
        unknown
    }
}
