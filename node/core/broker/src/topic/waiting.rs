//! The messages below the fan-out mark that still wait for a topic's first lasting channel.
//!
//! ```text
//!  published while there was   no channel   a listener   no channel   a listener
//!                              ##########   ..........   ##########   ..........| mark
//! ```
//!
//! A *listener* is an `#ephemeral` channel. It moves the mark like any other, so it reads the backlog once, and pins nothing that
//! comes later. But it does not take the backlog, which is noted here. So is what a late deletion leaves of the last channel.
//!
//! In the journal, these messages are held by [`HOLDER`]. That is checkpointed, copied and retained as a channel of dead
//! letters. No running topic has such a channel.

use std::sync::{Arc, atomic::Ordering};

use bruit_journal::{
    Op,
    checkpoint::{ChannelState, HeldRange},
    ranges::RangeSet,
};

use super::Core;
use crate::{channel::Channel, log::commits::Change, topic::parts::Unclaimed};

/// The channel that stands for the waiting messages on disk, and between nodes.
pub(crate) const HOLDER: &str = "bruit.awaiting-first-channel.dead";

#[derive(Debug, Default)]
pub(super) struct Waiting {
    /// Only numbers that stand for messages. After a restart or in a pause, some may be above the mark.
    pub(super) numbers: RangeSet,
    /// The numbers of the channels that have got them.
    taken_by: Vec<u64>,
}

impl Waiting {
    pub(super) fn recovered(holder: &ChannelState) -> Self {
        let numbers = holder.held.iter().map(|held| (held.first, held.first.saturating_add(held.count)));
        Self { numbers: numbers.collect(), taken_by: Vec::new() }
    }

    /// The holder for a checkpoint or a replica, unless nothing waits.
    pub(super) fn snapshot(&self) -> Option<ChannelState> {
        let held = |(first, end)| HeldRange { first, count: end - first, ..HeldRange::default() };
        (!self.numbers.is_empty()).then(|| ChannelState {
            name: HOLDER.to_owned(),
            next: u64::MAX,
            held: self.numbers.iter().map(held).collect(),
            ..ChannelState::default()
        })
    }

    pub(super) fn first(&self) -> Option<u64> {
        self.numbers.iter().next().map(|(first, _)| first)
    }
}

impl Core {
    /// The channels that get what is published, without listeners.
    fn lasting(&self) -> impl Iterator<Item = &Arc<Channel>> {
        self.channels.values().filter(|channel| channel.follows() && !channel.name().is_ephemeral())
    }

    pub(super) fn has_lasting_channel(&self) -> bool {
        self.lasting().next().is_some()
    }
}

impl Unclaimed<'_> {
    /// The messages that wait for a first lasting channel, although the mark may have passed them.
    pub fn numbers(&self) -> RangeSet {
        self.topic.core.lock().waiting.numbers.clone()
    }

    /// The lowest number that no lasting channel has got yet.
    pub fn waiting_from(&self) -> u64 {
        let first = self.topic.core.lock().waiting.first();
        self.topic.messages().unseen_from().min(first.unwrap_or(u64::MAX))
    }

    /// Whether a first lasting channel would get any messages.
    pub fn has_any(&self) -> bool {
        !self.topic.core.lock().has_lasting_channel() && self.topic.stats().depth > 0
    }

    /// Give a new channel the messages that were `waiting` when it was asked for, unless it has got them. Several channels that are
    /// created together are all the first.
    pub fn give_waiting(&self, channel: &Arc<Channel>, waiting: &RangeSet) {
        if waiting.is_empty() || !channel.follows() || channel.name().is_ephemeral() {
            return;
        }
        let mut core = self.topic.core.lock();
        if core.waiting.taken_by.contains(&channel.number()) {
            return;
        }
        core.waiting.taken_by.push(channel.number());
        drop(core);
        self.extend_by(channel, waiting);
    }

    /// Delete a channel whose deletion has come late. What it has not finished may have been published since, and is left for the
    /// next first channel, except what is known to be `removed`.
    pub fn delete_channel_late(&self, channel: &Channel, removed: &RangeSet) {
        let unwanted = self.topic.cancelled().union(removed.clone());
        let mut core = self.topic.core.lock();
        if channel.follows() && core.channels.values().any(|it| it.number() == channel.number()) {
            let unfinished = channel.holding().ranges(None, u64::MAX);
            let later = unfinished
                .intersection(&self.topic.positions().stored(self.topic.messages().unseen_from()))
                .difference(&unwanted);
            self.keep_waiting(&mut core, &later);
        }
        self.topic.remove_channel(&mut core, channel.name().as_str(), channel.number());
    }

    /// If messages wait although a lasting channel has come, give them to those that began first.
    pub(crate) async fn hand_over_waiting(&self) {
        let (waiting, first) = {
            let core = self.topic.core.lock();
            if core.waiting.numbers.is_empty() {
                return;
            }
            let Some(began) = core.lasting().map(|channel| channel.began()).min() else { return };
            let first = core.lasting().filter(|channel| channel.began() == began);
            (core.waiting.numbers.clone(), Vec::from_iter(first.cloned()))
        };
        first.iter().for_each(|channel| self.extend_by(channel, &waiting));
        // Within one commit, the holder's record would be written before those of the channels.
        if self.topic.shared.commits.wait(self.topic.shared.commits.barrier()).await.is_ok() {
            self.stop_waiting(&mut self.topic.core.lock(), &waiting);
        }
    }

    /// Give a channel those of `numbers` that lie before its beginning.
    fn extend_by(&self, channel: &Arc<Channel>, numbers: &RangeSet) {
        let Some(((first, _), (_, end))) = numbers.iter().next().zip(numbers.iter().last()) else { return };
        self.topic.extend_channel(
            channel,
            first..end.min(channel.began()),
            &numbers.missing(first, end).collect(),
        );
    }

    /// Note that a listener is about to be created, and that the mesh has had it since the message `since`.
    pub(super) fn keep_from_listener(&self, core: &mut Core, since: u64) {
        if !core.channels.values().any(|channel| channel.follows()) {
            let backlog = self.topic.with_tail(|tail| tail.existing(tail.mark()..since.max(tail.mark())));
            self.keep_waiting(core, &backlog.into_iter().collect());
        }
    }

    /// Note that a listener is older than the one that came here first. Across a restart, a clock is not trusted with that.
    pub(super) fn note_listener_since(&self, since: u64) {
        let mut core = self.topic.core.lock();
        let heard = RangeSet::from_iter([(since.max(core.first), u64::MAX)]);
        self.stop_waiting(&mut core, &heard);
    }

    /// Note that a new `channel` has begun with all that was waiting.
    pub(super) fn note_taken(&self, core: &mut Core, channel: &Channel) {
        core.waiting.taken_by.push(channel.number());
        self.stop_waiting_below(core, u64::MAX);
    }

    /// Have these stored messages wait for the first lasting channel.
    pub(super) fn keep_waiting(&self, core: &mut Core, numbers: &RangeSet) {
        let added = numbers.difference(&core.waiting.numbers);
        // The node's own events never wait.
        let is_of_node = self.topic.is_reserved() || self.topic.is_claimed.load(Ordering::Relaxed);
        if added.is_empty() || core.deleted || !self.topic.is_journalled() || is_of_node {
            return;
        }
        let mut op = Op::ChannelPaused { paused: false };
        if core.waiting.numbers.is_empty() {
            op = Op::ChannelCreated { first: 0, follows: false };
            core.waiting.taken_by.clear();
        }
        core.waiting.numbers.extend(added.iter());
        // Reclaim must not act on what it has found out before.
        self.topic.tail.lock().redeliveries += 1;
        self.topic.shared.commits.change(Change { held: added, ..self.topic.next_change(core, HOLDER, op) });
    }

    pub(super) fn stop_waiting_below(&self, core: &mut Core, end: u64) -> u64 {
        self.stop_waiting(core, &RangeSet::from_iter([(0, end)]))
    }

    /// Have these messages wait no longer. They stay, like finished ones. Return how many of them the mark had passed.
    pub(super) fn stop_waiting(&self, core: &mut Core, numbers: &RangeSet) -> u64 {
        let finished = core.waiting.numbers.intersection(numbers);
        if finished.is_empty() || core.deleted {
            return 0;
        }
        core.waiting.numbers = core.waiting.numbers.difference(&finished);
        let mark = self.topic.messages().unseen_from();
        let op = match core.waiting.numbers.is_empty() {
            true => Op::ChannelDeleted { mark },
            false => Op::ChannelPaused { paused: false },
        };
        let count = finished.count_within(0, mark);
        self.topic.shared.commits.change(Change { finished, ..self.topic.next_change(core, HOLDER, op) });
        count
    }
}
