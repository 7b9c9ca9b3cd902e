//! What replication does to a topic.

use std::{collections::BTreeMap, sync::Arc};

use bruit_delivery::{
    dead_letters::{DeadLetters, without},
    tail::{Committed, Returned},
};
use bruit_journal::{
    LEFT_OUT, Run,
    admission::Refused,
    checkpoint::TopicState,
    known_replays::{ByChannel, KnownReplays},
    ranges::RangeSet,
    store::ReadBack,
};
use bruit_wire::ChannelName;

use super::Topic;
use crate::topic::parts::Replicated;

/// A higher number from another node is not believed: ids have 48 bits, and the topic needs room to go on.
const NEXT_MAX: u64 = (1 << 47) + (1 << 46);

/// Most deferred and requeued messages that are listed only to count them.
const LISTED_MAX: usize = 10_000;

impl Replicated<'_> {
    /// The replays that its channels have heard of.
    pub(crate) fn known_replays(&self) -> ByChannel {
        let all = self.topic.channels().into_iter().map(|it| (it.known_replays(), it));
        all.filter(|(known, _)| !known.is_empty()).map(|(known, it)| (it.name().to_string(), known)).collect()
    }

    /// The number of the topic's latest change.
    pub(crate) fn last_change(&self) -> u64 {
        self.topic.core.lock().change
    }

    /// Finish what consumers of a channel have finished at another node, which has heard of `their_replays`, and
    /// dead-letter what is `dead` there. If there is no such channel, that counts once there is: only the mesh knows if it was deleted.
    pub(crate) fn finish_elsewhere(
        &self,
        name: &ChannelName,
        finished: &RangeSet,
        dead: &DeadLetters,
        their_replays: &KnownReplays,
    ) {
        let mut core = self.topic.core.lock();
        let finished = &finished.difference(&core.reissued).difference(&core.left_behind);
        if let Some(channel) = core.channels.get(name) {
            channel.finish_elsewhere(finished, dead, their_replays);
        } else if core.finished_elsewhere.len() < self.topic.shared.limits.max_channels {
            let known = core.finished_elsewhere.entry(name.clone()).or_default();
            without(finished, dead).iter().for_each(|(first, end)| known.insert(first, end));
        }
    }

    /// Go on above the numbers that a replica knows, of which `next` is the first unused one. They are higher than this node's
    /// only if its disk was set back, or a clone has run in its place.
    ///
    /// # Errors
    /// The journal cannot be written.
    pub(crate) async fn number_above(&self, next: u64) -> Result<(), Refused> {
        if self.topic.key.is_replica() || next <= self.topic.messages().end() || next > NEXT_MAX {
            return Ok(());
        }
        let (before, staged_to) = {
            let mut stage = self.topic.stage.lock();
            let before = stage.next();
            // Another replica may have a few more messages of the same life. And a clone of this node may be told the same number.
            stage.skip_to(if next > before { next + LEFT_OUT + before % LEFT_OUT } else { before });
            (before, stage.next())
        };
        if staged_to > before {
            let mut core = self.topic.core.lock();
            let first = std::mem::replace(&mut core.first, staged_to);
            core.reissued.insert(first, before);
            core.left_behind = self.topic.positions().stored(first);
            self.topic.tail.lock().lost.insert(before, staged_to);
        }

        // Cursors would pass over the messages that are staged.
        self.topic.shared.commits.wait(self.topic.shared.commits.barrier()).await?;
        let core = self.topic.core.lock();
        self.topic.tail.lock().skip_to(staged_to);
        self.topic.advance(&core);
        Ok(())
    }

    /// Have messages fetched from the replicas although their commit has failed here, if their topic has a home.
    ///
    /// Its next home takes every copy for an accepted message, and answers a publish that is tried again with `OK`. Unless these
    /// numbers count as lost, as they would after a crash, the channels here would pass over them.
    pub(super) fn take_back_refused(&self, parts: &[Committed]) {
        let Some(last) = parts.last() else { return };
        if !self.topic.is_replicated() || !self.topic.has_home() {
            return;
        }

        let core = self.topic.core.lock();
        let mut tail = self.topic.tail.lock();
        tail.lost.extend(parts.iter().map(|part| (part.span.first, part.span.end())));
        tail.skip_to(last.span.end());
        drop(tail);
        self.topic.advance(&core);
        self.topic.shared.request_resync(&self.topic.key);
    }

    /// Stop looking for the messages of earlier lives. Those of this one are still wanted, whether they are damaged or
    /// [refused](Self::take_back_refused).
    pub(crate) fn give_up_earlier_lives(&self) {
        let core = self.topic.core.lock();
        let mut tail = self.topic.tail.lock();
        let wanted =
            tail.damaged.iter().chain(core.reissued.iter()).chain([(core.first, u64::MAX)]).collect();
        tail.lost = tail.lost.intersection(&wanted);
    }

    /// The numbers that are neither present nor finished, and those that this life gives to new messages. Damage is left out:
    /// it is reported by itself.
    pub(crate) fn unknown_of_earlier_lives(&self) -> RangeSet {
        let core = self.topic.core.lock();
        let mut unknown = self.topic.with_tail(|tail| tail.lost.difference(&tail.damaged));
        unknown.extend(core.reissued.iter().chain([(core.first, u64::MAX)]));
        unknown
    }

    /// Stop looking for unknown messages that every channel has `finished` at a replica. Return what they have all finished.
    pub(crate) fn close_gaps(&self, finished: impl Fn(&ChannelName) -> RangeSet) -> RangeSet {
        let core = self.topic.core.lock();
        let following =
            core.channels.values().filter(|channel| channel.follows() && !channel.name().is_ephemeral());
        let everywhere =
            following.map(|channel| finished(channel.name())).reduce(|all, one| all.intersection(&one));
        let everywhere = everywhere.unwrap_or_default();
        let mut tail = self.topic.tail.lock();
        tail.lost = tail.lost.difference(&everywhere.difference(&tail.damaged));
        everywhere
    }

    /// Forget the messages of `run` that are missing from `records`, and have the replicas asked for them.
    pub(crate) fn note_unread(&self, run: &Run, records: &[ReadBack]) {
        if self.forget_unread(run, records) {
            self.topic.shared.request_resync(&self.topic.key);
        }
    }

    /// Forget those messages, but not which channels are done with them. Return whether there are any.
    pub(crate) fn forget_unread(&self, run: &Run, records: &[ReadBack]) -> bool {
        let damaged = RangeSet::from_iter(self.topic.with_tail(|tail| tail.damaged_in(run, records)));
        if damaged.is_empty() {
            return false;
        }
        // No checkpoint, description or new channel comes in between.
        let core = self.topic.core.lock();
        // Once the body of a dead letter is gone, only its source keeps it wanted.
        let of_dead_letters = core.channels.values().filter(|channel| !channel.follows());
        let damaged = of_dead_letters.fold(damaged, |damaged, it| it.finished_among(&damaged));
        for channel in core.channels.values() {
            channel.note_damaged(&damaged, &channel.finished_among(&damaged));
        }
        self.topic.tail.lock().forget_unread(run, records)
    }

    /// The messages that a replica has to have, because a lasting channel has not finished them or none has seen them.
    pub fn backlog(&self) -> RangeSet {
        let mut unfinished = self.topic.retention_by(|channel| !channel.name().is_ephemeral()).backlog();
        let lowest = unfinished.iter().next().map_or(0, |(first, _)| first);
        for (first, end) in self.topic.with_tail(|tail| tail.gaps(lowest..u64::MAX)).iter() {
            unfinished.remove(first, end);
        }
        unfinished
    }

    /// For how long no timer should list the [backlog](Self::backlog) again, if nothing changes.
    pub fn rest_after_listing(&self) -> std::time::Duration {
        let held: usize = self.topic.channels().iter().map(|channel| channel.held_entries()).sum();
        crate::log::rest::after(held + self.topic.with_tail(|tail| tail.run_count()))
    }

    /// How many messages the [backlog](Self::backlog) has. Channels may be waiting for different ones.
    pub fn backlog_count(&self) -> u64 {
        let channels = self.topic.unfinished_channels();
        let set_aside: usize = channels.iter().map(|channel| channel.held_entries()).sum();
        // Clients would wait while so many are listed. The deepest channel is then close to the truth.
        if channels.len() < 2 || set_aside > LISTED_MAX {
            self.topic.unfinished()
        } else {
            self.backlog().count()
        }
    }

    /// Take back messages that the journal had lost. Each channel gets those that it has not finished elsewhere.
    pub(crate) fn restore(&self, run: Run, finished: &BTreeMap<ChannelName, RangeSet>) {
        // Reclaim asks the channels, one by one, what they need: it has to wait until each has been told.
        let mut core = self.topic.core.lock();
        // Another replica may just have sent some of them, in records with other bounds.
        let wanted = self.topic.tail.lock().wanted_back(run.span);
        for span in wanted.spans() {
            let run = Run { span, own: run.bytes_of(span.count.into()), ..run };
            let was_damaged = self.topic.tail.lock().is_damaged(span);
            let was_unknown = !was_damaged && self.topic.tail.lock().lost.contains(span.first);
            let returned = self.topic.tail.lock().restore(run);
            if returned == Returned::Shown {
                // Nobody knows whether a listener was there when these were published.
                if was_unknown
                    && !core.has_lasting_channel()
                    && finished.keys().all(ChannelName::is_ephemeral)
                {
                    self.topic
                        .unclaimed()
                        .keep_waiting(&mut core, &RangeSet::from_iter([(span.first, span.end())]));
                }
                for channel in core.channels.values() {
                    channel.restore(&run, finished.get(channel.name()), was_damaged);
                }
            }
        }
    }

    /// The topic's state for other nodes that keep copies; `None` if they should keep none.
    pub(crate) fn state_to_replicate(&self) -> Option<TopicState> {
        self.topic.is_replicated().then(|| self.topic.snapshot(|_| {})).flatten()
    }

    /// End a topic that was taken over: its owner has its messages again.
    pub(crate) fn stop_serving(&self) {
        self.topic.stage.lock().closed = true;
        self.topic.core.lock().deleted = true;
        let channels = std::mem::take(&mut self.topic.core.lock().channels);
        channels.into_values().for_each(|channel| channel.delete());
    }
}

impl Topic {
    /// Create a channel that another node remembers, unless it exists. This does not undo a deletion in the mesh.
    pub fn restore_channel(self: &Arc<Self>, name: &ChannelName) {
        let mut core = self.core.lock();
        if core.channels.contains_key(name) {
            return;
        }
        core.restored.push(name.clone());
        drop(core);
        if self.channel_or_create(name).is_err() {
            self.core.lock().restored.retain(|restored| restored != name);
        }
    }

    /// The channels that were made because another node remembered them. They must not outlive an earlier delete.
    pub fn restored_channels(&self) -> Vec<ChannelName> {
        self.core.lock().restored.clone()
    }
}
