//! Rebuilds a topic and its channels from what the journal has of them.

use std::sync::Arc;

use bruit_delivery::{
    queue::{Queue, schedule::Schedule},
    queued_at::QueuedAt,
    tail::Tail,
};
use bruit_journal::{
    beginnings::Beginnings, checkpoint::HeldRange, known_replays::ByChannel, replay::RecoveredTopic,
};
use bruit_wire::{ChannelName, TopicKey};

use super::{
    Topic, boundaries,
    waiting::{HOLDER, Waiting},
};
use crate::{channel::boundaries::Reentries, shared::Shared};

impl Topic {
    /// Restore a topic from the journal.
    pub(crate) fn recovered(
        key: TopicKey,
        shared: &Arc<Shared>,
        recovered: RecoveredTopic,
        replays: ByChannel,
    ) -> Arc<Self> {
        Self::recovered_with(key, shared, recovered, &Beginnings::default(), replays)
    }

    /// The same for one of the node's own topics, of whose channels the journal knows the `beginnings`.
    pub(crate) fn recovered_with(
        key: TopicKey,
        shared: &Arc<Shared>,
        recovered: RecoveredTopic,
        beginnings: &Beginnings,
        mut replays: ByChannel,
    ) -> Arc<Self> {
        let RecoveredTopic { state, runs, lost, finished_damaged } = recovered;
        let mut tail = Tail::new(runs, state.next, state.mark);
        tail.lost = lost;
        tail.message_count = state.message_count;
        tail.message_bytes = state.message_bytes;
        let topic = Self::build(key, Arc::clone(shared), state.next, tail, false);
        let mut core = topic.core.lock();
        core.paused = state.paused;
        core.change = state.control;
        let end = topic.tail.lock().runs().last().map_or(0, |run| run.span.end());
        core.hidden_at_start = boundaries::mark_of(&state).min(end)..end;
        for channel in &state.channels {
            if channel.name == HOLDER {
                core.waiting = Waiting::recovered(channel);
                continue;
            }
            let Ok(name) = ChannelName::new(&channel.name) else { continue };
            let is_dead_letters = !topic.storage(&name).follows;
            let schedule = Schedule::of(
                channel.held.iter().copied(),
                is_dead_letters,
                &topic.tail.lock(),
                shared.clock.wall(),
                shared.lead_of(&topic.key),
            );
            let monotonic = |due, length| schedule.due(due, length).map(|due| shared.clock.monotonic(due));
            let queue = Queue::recovered(channel, &topic.tail.lock(), topic.storage(&name), monotonic);
            // A deferred publish has a due time too.
            let reentries =
                Reentries::among(channel.held.iter().filter(|it| topic.tail.lock().due(it.first) != it.due));
            let is_lease =
                |held: &&HeldRange| held.attempts > 0 && QueuedAt::is_lease(held.due, !is_dead_letters);
            let leases = channel.held.iter().filter(is_lease).flat_map(HeldRange::each);
            let (held, channel) = (&channel.held, topic.make_channel(name.clone(), queue));
            channel.recover_replays(replays.remove(name.as_str()).unwrap_or_default(), held);
            channel.learn(leases, monotonic, true);
            channel.recover_reentries(reentries);
            finished_damaged.get(name.as_str()).inspect(|numbers| channel.note_damaged(numbers, numbers));
            channel.follow_policies(&shared.policies());
            channel.recover_beginning(beginnings.get(&state.name, name.as_str()));
            channel.start();
            core.channels.insert(name, channel);
        }
        drop(core);
        topic
    }
}
