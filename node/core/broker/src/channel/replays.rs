//! Protects replayed messages from the FINs of nodes that have missed their replay: see [`KnownReplays`].

use std::sync::Arc;

use bruit_delivery::{
    dead_letters::{DeadLetters, without},
    queued_at::QueuedAt,
};
use bruit_journal::{
    Redelivery,
    checkpoint::HeldRange,
    known_replays::{KnownReplays, Origin},
    ranges::RangeSet,
};

use super::{Channel, ChannelCore};

impl Channel {
    pub(crate) fn known_replays(&self) -> KnownReplays {
        self.state.lock().known_replays.clone()
    }

    /// Finish what another node has `finished`, and make dead letters of what is `dead` there. It has heard of `their_replays`.
    pub(crate) fn finish_elsewhere(
        self: &Arc<Self>,
        finished: &RangeSet,
        dead: &DeadLetters,
        their_replays: &KnownReplays,
    ) {
        let mut state = self.change();
        let finished = finished.difference(&state.known_replays.missed_by(their_replays));
        // A message can be in both channels there. It leaves this one only if it has left that one.
        for (cause, ranges) in dead {
            let dead = ranges.intersection(&finished);
            self.remove_locked(&mut state, &dead, Some(*cause));
            state.queue.failed.note_dead_elsewhere(&dead);
        }
        state.finished_elsewhere += self.remove_locked(&mut state, &without(&finished, dead), None);
    }

    /// The part of its `finish_count` that another node has finished in a failover, and counted there.
    pub fn finished_elsewhere(&self) -> u64 {
        self.state.lock().finished_elsewhere
    }

    /// Note a replay, under the same lock as its messages are queued. A copy then never has the id without the messages.
    pub(super) fn note_replay(&self, state: &mut ChannelCore, numbers: &RangeSet) {
        let origin = if self.topic.is_replica() { Origin::Failover } else { Origin::Owner };
        self.note_replay_from(origin, state, numbers);
    }

    /// Note that the channel has got messages from before its creation. A node that has begun it later calls those finished.
    pub(crate) fn note_earlier_messages(self: &Arc<Self>, numbers: &RangeSet) {
        let mut state = self.change();
        self.note_replay_from(Origin::Owner, &mut state, numbers);
        self.dispatch_pending(&mut state);
    }

    /// Note that the channel is new, and has begun in front of `end`. A node that has begun it later calls those messages finished.
    pub(crate) fn note_backlog(self: &Arc<Self>, end: u64) {
        let mut state = self.change();
        self.journal_replays(&mut state, |known| known.begin_channel(self.began()..end));
        self.dispatch_pending(&mut state);
    }

    /// Take the ids of the replays that another node names, under the same lock as their messages are queued.
    pub(super) fn adopt_replays(&self, state: &mut ChannelCore, replays: &KnownReplays) {
        self.journal_replays(state, |known| known.adopt(replays, self.random()));
    }

    fn note_replay_from(&self, origin: Origin, state: &mut ChannelCore, numbers: &RangeSet) {
        if !numbers.is_empty() {
            self.journal_replays(state, |known| known.begin(numbers, origin, self.random()));
        }
    }

    fn journal_replays(
        &self,
        state: &mut ChannelCore,
        add: impl FnOnce(&mut KnownReplays) -> Vec<Redelivery>,
    ) {
        if !self.name.is_ephemeral() && !self.topic.name().is_ephemeral() && !state.deleted {
            state.queue.pending.redeliveries.extend(add(&mut state.known_replays));
        }
    }

    fn random(&self) -> u32 {
        u32::from_le_bytes(self.shared.env.random())
    }

    /// Go on with the replays that the journal names. Releases up to 0.5.0 named none, so what is still `held` of theirs counts
    /// as a new one.
    pub(crate) fn recover_replays(self: &Arc<Self>, known: KnownReplays, held: &[HeldRange]) {
        let mut state = self.state.lock();
        let tail = self.tail.lock();
        let is_replayed = |held: &&HeldRange| {
            let is_marked = self.topic.is_replica() && QueuedAt::decode(held.due).in_failover;
            self.follows && (tail.is_redelivery(held) || (held.attempts > 0 && is_marked))
        };
        let replayed: RangeSet =
            held.iter().filter(is_replayed).map(|it| it.first..it.first + it.count).collect();
        drop(tail);

        let unnamed = replayed.difference(&known.messages());
        state.known_replays = known;
        if !unnamed.is_empty() {
            self.note_replay(&mut state, &unnamed);
            self.dispatch_pending(&mut state);
        }
    }
}
