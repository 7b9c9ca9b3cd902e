//! Carries out what the mesh did to a topic's names while this node did not hear of it.
//!
//! The node has gone on accepting messages. They are treated as if the news had come in time: a deletion takes only what was
//! published before it, and a channel gets what was published after it was made.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
};

use bruit_journal::{Op, Run, Span, ranges::RangeSet};
use bruit_wire::ChannelName;

use super::Topic;
use crate::{channel::Channel, dead_letters::dead_letter_channel};

impl Topic {
    /// The number behind the last message that was published until `time_ms`, and whether later ones follow.
    pub(crate) async fn published_until(&self, time_ms: u64) -> (u64, bool) {
        let next = self.stage.lock().next();
        // Staged messages have to be on disk, where their times are looked up.
        drop(self.shared.commits.wait(self.shared.commits.barrier()).await);
        let end = self.sequence_at(time_ms).await;

        let has_grown = self.stage.lock().next() != next;
        // Numbers without a message may stand for later ones that a replica has.
        self.with_tail(|tail| {
            (
                tail.existing(0..end).last().map_or(0, |range| range.end),
                has_grown || tail.run_from(end).is_some(),
            )
        })
    }

    /// Drop what a channel had at `time_ms`, when the messages below `end` had been published. A dead letter that has died since
    /// was in another channel then, so it stays.
    pub(crate) fn empty_channel_as_of(self: &Arc<Self>, channel: &Arc<Channel>, end: u64, time_ms: u64) {
        let later = channel.died_after(time_ms);
        if later.is_empty() {
            self.empty_channel_below(channel, end);
        } else {
            channel.finish_ranges(&RangeSet::from_iter([(0, end)]).difference(&later));
        }
    }

    /// Drop the messages below `end` and all channels but the `lasting` ones, as if the topic had been deleted there.
    pub(crate) fn renew(self: &Arc<Self>, end: u64, lasting: &[ChannelName]) {
        self.empty_below(end);
        for channel in self.channels() {
            self.empty_channel_below(&channel, end);
        }
        let unfinished = self.retention().lowest();

        let stays = |name: &ChannelName| {
            lasting
                .iter()
                .any(|one| one == name || dead_letter_channel(self.name(), one).as_ref() == Some(name))
        };
        let mut core = self.core.lock();
        let (staying, going): (_, BTreeMap<_, _>) =
            std::mem::take(&mut core.channels).into_iter().partition(|(name, _)| stays(name));
        core.channels = staying;
        going.values().for_each(|channel| channel.delete());

        // As in any topic without channels, what is left waits for the first one.
        if !core.channels.values().any(|channel| channel.follows()) {
            self.tail.lock().rewind(unfinished.max(end));
        }
        let mark = self.tail.lock().mark();
        for name in going.keys() {
            self.change(&mut core, Some(name), Op::ChannelDeleted { mark });
        }
        core.restored.clear();
        core.renewals += 1;
        if !self.key.is_replica() {
            self.shared.changes.note(self.name(), None);
        }
    }

    /// How often the topic has outlived a deletion. Each time, it is a new instance for the mesh.
    pub fn renewals(&self) -> u64 {
        self.core.lock().renewals
    }

    /// Give a channel that was created lately the messages that it has missed since `since_ms`. A crash at this moment may lose
    /// that.
    pub async fn backdate(&self, channel: &Arc<Channel>, since_ms: u64) {
        let began = channel.began();
        let has_earlier = self.with_tail(|tail| tail.run_from(0).is_some_and(|run| run.span.first < began));
        if !has_earlier || !channel.follows() || !self.is_journalled() {
            return;
        }
        let first = self.came_before(0, since_ms).await;
        if first >= channel.began() {
            return;
        }
        // A replica that knows only where the channel began would call these messages finished.
        self.note_redeliveries(channel);

        // Reclaim asks the channels what they need, and must not act on an answer from before this.
        let _core = self.core.lock();
        let began = channel.begin_at(first);
        let runs: Vec<Run> = self.with_tail(|tail| {
            tail.redeliveries += 1;
            tail.runs().filter(|run| first < run.span.end() && run.span.first < began).copied().collect()
        });
        // Messages that were fetched from a replica meanwhile have reached the channel already.
        let mut missed = RangeSet::from_iter([(first, began)]);
        channel
            .cursor_and_held()
            .1
            .iter()
            .for_each(|held| missed.remove(held.first, held.first + held.count));
        for run in runs {
            let parts = missed.within(run.span.first, run.span.end());
            for span in parts.flat_map(|(first, end)| Span::over(first, end)) {
                channel.restore(&Run { span, ..run }, Some(&RangeSet::default()), false);
            }
        }
        self.shared.has_backdated.store(true, Ordering::Relaxed);
    }
}
