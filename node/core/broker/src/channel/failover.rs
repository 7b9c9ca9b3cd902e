//! Carries a replay or redrive that began during a failover over to the next node that serves the topic.

use std::{collections::BTreeMap, sync::Arc};

use bruit_delivery::{
    queue::schedule::Schedule,
    queued_at::{GRAIN, QueuedAt},
};
use bruit_journal::{
    Held,
    checkpoint::HeldRange,
    known_replays::KnownReplays,
    ranges::{RangeMap, RangeSet},
};

use super::Channel;

impl Channel {
    /// The unfinished messages that were replayed or redriven while their owner was away.
    pub(crate) fn failover_redeliveries(&self) -> RangeSet {
        if !self.topic.is_replica() {
            return RangeSet::default();
        }
        let state = self.state.lock();
        let marked = state
            .queue
            .since()
            .overlapping(0, u64::MAX)
            .filter(|(.., due)| QueuedAt::decode(*due).in_failover);
        marked.map(|(first, end, _)| (first, end)).collect()
    }

    /// Redeliver what another node had left to redeliver, at the same due times. It has `delivered` some already. Return
    /// whether any of it was new. What the `adopted` replays do not cover counts as a new one.
    pub(crate) fn resume_redeliveries(
        self: &Arc<Self>,
        theirs: &RangeMap<u64>,
        delivered: &[Held],
        adopted: &KnownReplays,
    ) -> bool {
        let lengths = BTreeMap::from_iter(delivered.iter().map(|held| (held.sequence, held.length)));
        let clock = &self.shared.clock;
        let mut state = self.change();
        if state.deleted {
            return false;
        }
        state.damaged.reopen(&theirs.iter().collect());
        let mut tail = self.tail.lock();
        let finished: RangeSet =
            state.queue.redeliverable(&theirs.iter().collect(), &tail).into_iter().collect();
        // Those that were delivered since may have been put off for as long as it says. The others only keep their pace.
        let held = |((first, end), due): ((u64, u64), u64)| HeldRange {
            first,
            count: end - first,
            due,
            attempts: lengths.range(first..end).next().is_some().into(),
            length: 0,
        };
        let schedule = Schedule::of(
            theirs.iter().zip(theirs.values()).map(held),
            !self.follows,
            &tail,
            clock.wall(),
            self.shared.lead_of(&self.topic),
        );
        let (mut news, mut parts) = (RangeSet::default(), Vec::new());
        for ((first, end), due) in theirs.iter().zip(theirs.values()) {
            // A replica that is behind still lists messages that were redelivered and finished here.
            for (first, end, _) in state
                .resumed
                .parts(first, end)
                .into_iter()
                .filter(|part| part.2.is_none_or(|it| it / GRAIN != due / GRAIN))
            {
                news.insert(first, end);
                let length = lengths.range(first..end).map(|(_, length)| *length).max().unwrap_or(0);
                let at = schedule.due(due, length).map(|due| clock.monotonic(due));
                let due = QueuedAt { in_failover: self.topic.is_replica(), ..QueuedAt::decode(due) }.encode();
                parts.extend(finished.within(first, end).map(|(first, end)| (first, end, due, at)));
            }
            state.resumed.set(first, end, due);
        }
        tail.redeliveries += 1;
        drop(tail);
        state.queue.redeliver_at(&parts);
        self.adopt_replays(&mut state, adopted);
        self.note_replay(&mut state, &news.difference(&adopted.messages()));
        self.dispatch_pending(&mut state);
        self.schedule(&mut state);
        state.waiters.wake_next();
        !news.is_empty()
    }
}
