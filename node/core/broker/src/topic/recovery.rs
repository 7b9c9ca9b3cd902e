//! Rebuilds a topic and its channels from what the journal has of them.
//!
//! The journal has numbers and wall times. A channel gets its queue from those, and then all that the queue does not say: its
//! replays, leases, damaged messages and beginning.

use std::{ops::Range, sync::Arc};

use bruit_delivery::{
    queue::{Queue, schedule::Schedule},
    queued_at::QueuedAt,
    tail::Tail,
};
use bruit_journal::{
    beginnings::Beginnings,
    checkpoint::{ChannelState, HeldRange, TopicState},
    known_replays::{ByChannel, KnownReplays},
    ranges::RangeSet,
    replay::RecoveredTopic,
};
use bruit_wire::{ChannelName, TopicKey};

use super::{
    Topic, boundaries,
    waiting::{HOLDER, Waiting},
};
use crate::{
    channel::{Channel, boundaries::Reentries},
    shared::Shared,
};

/// All that the journal has of one channel.
struct StoredChannel<'a> {
    name: ChannelName,
    state: &'a ChannelState,
    replays: KnownReplays,
    /// The number of its first message, if the journal says.
    beginning: Option<u64>,
    /// The messages that it had finished before their bodies were damaged.
    finished_damaged: Option<&'a RangeSet>,
}

impl Topic {
    /// Restore one of the node's own topics, or a copy. The journal knows `beginnings` only for the former.
    pub(crate) fn recovered(
        key: TopicKey,
        shared: &Arc<Shared>,
        recovered: RecoveredTopic,
        mut replays: ByChannel,
        beginnings: &Beginnings,
    ) -> Arc<Self> {
        debug_assert!(
            !key.is_replica() || *beginnings == Beginnings::default(),
            "{key} is a copy, and has beginnings"
        );
        let RecoveredTopic { state, runs, lost, finished_damaged } = recovered;

        // The messages come first, since every channel is a cursor over them.
        let mut tail = Tail::new(runs, state.next, state.mark);
        tail.lost = lost;
        tail.message_count = state.message_count;
        tail.message_bytes = state.message_bytes;
        let hidden_at_start = hidden(&state, &tail);
        let topic = Self::build(key, Arc::clone(shared), state.next, tail, false);

        let mut core = topic.core.lock();
        core.paused = state.paused;
        core.change = state.control;
        core.hidden_at_start = hidden_at_start;

        for channel_state in &state.channels {
            // The backlog that waits for a first channel is stored like a channel, and is none.
            if channel_state.name == HOLDER {
                core.waiting = Waiting::recovered(channel_state);
                continue;
            }
            // The journal does not check names, and no file may stop a start.
            let Ok(name) = ChannelName::new(&channel_state.name) else { continue };

            let channel = topic.recover_channel(StoredChannel {
                name: name.clone(),
                state: channel_state,
                replays: replays.remove(name.as_str()).unwrap_or_default(),
                beginning: beginnings.get(&state.name, name.as_str()),
                finished_damaged: finished_damaged.get(name.as_str()),
            });
            let namesake = core.channels.insert(name, channel);
            debug_assert!(namesake.is_none(), "the journal has named a channel of {} twice", topic.key);
        }

        drop(core);
        topic
    }

    fn recover_channel(&self, stored: StoredChannel<'_>) -> Arc<Channel> {
        let StoredChannel { name, state, replays, beginning, finished_damaged } = stored;
        let clock = &self.shared.clock;
        let storage = self.storage(&name);
        let follows = storage.follows;
        let tail = self.tail.lock();

        // Another clock has written the due times: that of an earlier start, or of the owner.
        let lead = self.shared.lead_of(&self.key);
        let schedule = Schedule::of(state.held.iter().copied(), !follows, &tail, clock.wall(), lead);
        let node_time = |due, length| schedule.due(due, length).map(|due| clock.monotonic(due));
        let queue = Queue::recovered(state, &tail, storage, node_time);

        // A deferred publish has a due time too, but has entered the channel only once.
        let is_deferred_publish = |held: &HeldRange| tail.due(held.first) == held.due;
        let reentries = Reentries::among(state.held.iter().filter(|held| !is_deferred_publish(held)));

        // From here on the channel locks the tail itself, after its own state.
        drop(tail);
        let channel = self.make_channel(name, queue);
        channel.recover_replays(replays, &state.held);

        // The queue has taken leases for delayed retries. Their workers may still answer, so they go back in flight.
        let is_lease = |held: &&HeldRange| held.attempts > 0 && QueuedAt::is_lease(held.due, follows);
        let leases = state.held.iter().filter(is_lease).flat_map(HeldRange::each);
        channel.learn(leases, node_time, true);
        channel.recover_reentries(reentries);

        // Otherwise it would deliver these again once a replica has sent their bodies back.
        if let Some(finished) = finished_damaged {
            channel.note_damaged(finished, finished);
        }

        channel.follow_policies(&self.shared.policies());
        channel.recover_beginning(beginning);
        // No consumer may come for a long time, and delays have to end all the same.
        channel.start();
        channel
    }
}

/// From the fan-out mark to behind the last stored message: what no channel had seen when the topic was left.
fn hidden(state: &TopicState, tail: &Tail) -> Range<u64> {
    // A copy may know of later numbers than it has messages for.
    let end = tail.runs().last().map_or(0, |run| run.span.end());
    boundaries::mark_of(state).min(end)..end
}
