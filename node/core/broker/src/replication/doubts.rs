//! Takes back from a replica what damaged records said about the channels of a topic that is [in doubt](bruit_journal::doubts).
//!
//! Usually a message is finished if either node says so. Here the replica wins, but only for the messages that such a record
//! can have made unfinished. The plain backlog of a replica that has been away for a day stays finished.

use std::sync::Arc;

use bruit_journal::{admission::Refused, ranges::RangeSet};
use bruit_wire::{ChannelName, TopicKey};

use super::description::{ChannelDescription, Description};
use crate::{channel::Channel, parts::ReplicaStore, topic::Topic};

impl ReplicaStore<'_> {
    /// Whether this is one of the node's own topics, and may lack what a damaged record said.
    pub fn is_in_doubt(&self, key: &TopicKey) -> bool {
        !key.is_replica() && self.broker.shared().store.doubts().contains(key)
    }

    /// Note that every node that may have copies has been [merged](crate::Outgoing::merge) since the start. `has_replicas` is false if
    /// there is none, so that nothing has been repaired.
    pub fn end_doubts(&self, has_replicas: bool) {
        self.broker.shared().store.doubts().clear_own();
        let is_only_here = |topic: Arc<Topic>| {
            topic.is_journalled() && !topic.is_private() && !topic.is_hidden() && !topic.is_replicated()
        };
        let are_repaired = has_replicas && !self.broker.topics().any(is_only_here);
        self.broker.quarantine.lock().unread.are_own_repaired = are_repaired;
    }

    /// Note that another node serves an owner, and has compared its messages with the copies here.
    pub fn note_server_heard(&self, owner: u64) {
        self.broker.quarantine.lock().unread.unrepaired_copies.retain(|key| key.owner() != Some(owner));
    }

    /// Make messages unfinished again by the word of a replica. Return the channels that have got any.
    pub(super) fn reopen(
        &self,
        topic: &Arc<Topic>,
        theirs: &Description,
        is_deleted: impl Fn(&ChannelName) -> bool,
    ) -> Result<Vec<Arc<Channel>>, Refused> {
        let mut reopened = Vec::new();
        if !self.is_in_doubt(topic.key()) {
            return Ok(reopened);
        }
        self.follow_pauses(topic, theirs);
        // First this: after a redelivery here, the replica's FINs count as outdated.
        self.broker.repairs().close_finished_gaps(topic, theirs);

        let mut stored = theirs.present.difference(&theirs.deleted_here);
        stored.remove(0, self.broker.deleted_below(topic.name()));
        for (name, described) in &theirs.channels {
            let unfinished = stored.difference(&described.finished);
            if unfinished.is_empty() || (topic.channel(name.as_str()).is_none() && is_deleted(name)) {
                continue;
            }
            topic.restore_channel(name);
            let channel = topic.channel_or_create(name)?;

            let wanted =
                unfinished.intersection(&reentered(&channel, described, theirs.removed_here.get(name)));
            channel.reopen_damaged(&wanted);
            let finished = channel.finished_among(&wanted);
            if !finished.is_empty() {
                tracing::warn!(
                    "{}/{name} takes {} messages back that a replica has not finished",
                    topic.name(),
                    finished.count()
                );
                self.queue_again(&channel, described, &finished);
                reopened.push(channel);
            }

            // Messages that looked finished may have been reclaimed. As lost ones, they are fetched next.
            topic.with_tail(|tail| {
                let absent = tail.gaps(0..tail.mark()).intersection(&wanted);
                tail.lost.extend(absent.iter());
            });
        }
        Ok(reopened)
    }

    /// Have a channel deliver finished messages that are unfinished at another node.
    fn queue_again(&self, channel: &Arc<Channel>, described: &ChannelDescription, numbers: &RangeSet) {
        if !channel.follows() {
            let by_cause = described.dead.iter().map(|(cause, dead)| (*cause, dead.intersection(numbers)));
            return channel.add_dead_letters(channel, &by_cause.collect());
        }
        let wall = self.broker.clock().wall();
        let due = described.inherited.overlapping(0, u64::MAX).filter(|(.., due)| *due <= wall);
        let due = RangeSet::from_iter(due.map(|(first, end, _)| (first, end))).union(delivered(described));
        channel.redeliver_now(&numbers.intersection(&due));
        channel.redeliver(&numbers.difference(&due), 0, false);
    }

    /// Pause and resume like a replica that knows every change of the topic.
    fn follow_pauses(&self, topic: &Arc<Topic>, theirs: &Description) {
        if topic.replication().last_change() > theirs.change.min(self.broker.shared().recovered_change) {
            return;
        }
        if topic.stats().paused != theirs.is_paused {
            topic.set_paused(theirs.is_paused);
        }
        for channel in topic.channels() {
            if let Some(described) = theirs.channels.get(channel.name())
                && channel.stats().paused != described.is_paused
            {
                topic.set_channel_paused(&channel, described.is_paused);
            }
        }
    }
}

/// The messages that may have entered a channel in another way than by being published to it as it is here.
fn reentered(channel: &Channel, described: &ChannelDescription, removed: Option<&RangeSet>) -> RangeSet {
    // A channel whose creation is lost has been made again, and begins too late.
    let earlier = RangeSet::from_iter(channel.beginning().map(|first| (0, first)));
    let mut numbers = removed.map(|removed| earlier.difference(removed)).unwrap_or(earlier);
    numbers.extend(described.dead.values().flat_map(RangeSet::iter));
    numbers.extend(described.inherited.iter());
    // Once a redelivery has been requeued, it looks like any retry.
    numbers.union(delivered(described))
}

fn delivered(described: &ChannelDescription) -> RangeSet {
    described.delivered.iter().map(|held| (held.sequence, held.sequence.saturating_add(1))).collect()
}
