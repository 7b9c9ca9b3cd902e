//! Bounds what a topic without durable channels keeps, here and on its replicas.
//!
//! All above the fan-out mark waits for a first channel, and so do [some below it](super::waiting). The policy `unclaimed` ends
//! that for old messages, which are then like finished ones:
//! `keep` retains them, and so does the node for [channels that it has not heard of](crate::unheard).
//!
//! Ephemeral channels move the mark too, but the journal has nothing of them. So their progress is recorded as that of the mark.
//! Otherwise every message would wait for a first channel on the replicas, and after a restart.

use std::ops::Range;

use bruit_journal::{Op, ranges::RangeSet};
use bruit_policy::{bounds::Then, standing::Ruling};

use super::Core;
use crate::{channel::bounds::ROUNDING, topic::parts::Unclaimed};

#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// The mark that this module has last journalled.
    recorded: u64,
    /// Messages that have stopped waiting since the start.
    expired: u64,
    /// Whether the log has said that a scheduled message holds up the others.
    has_warned: bool,
}

/// Messages that have waited too long for a first channel, and by which measure.
pub(crate) struct Overdue {
    pub(crate) numbers: Range<u64>,
    below_stamp: u64,
}

impl Core {
    /// Whether messages wait only because there is no lasting channel. A pause keeps them on purpose.
    fn only_lacks_channel(&self) -> bool {
        !(self.deleted || self.paused || self.waits || self.has_lasting_channel())
    }
}

impl Unclaimed<'_> {
    /// How many messages the policy `unclaimed` has taken from the backlog since the node started.
    pub fn count(&self) -> u64 {
        self.topic.core.lock().backlog.expired
    }

    /// How long messages may wait for a first channel, in ms. `None` also while none may expire.
    pub(crate) fn backlog_age_limit(&self) -> Option<u64> {
        let age = self.topic.shared.policies().unclaimed(self.topic.name().as_str())?;
        let ruling = self.topic.shared.standing.lock().on_expiry(self.topic.shared.clock.now(), Then::Drop);
        (ruling == Ruling::Act).then_some(age)
    }

    /// Find the messages at the front of the backlog that were published, and due, more than `age` ms ago.
    pub(crate) async fn overdue(&self, age: u64) -> Option<Overdue> {
        if !self.topic.core.lock().only_lacks_channel() {
            return None;
        }
        let lowest = self.topic.shared.lowest_within(self.topic.key(), age);
        let mark = self.waiting_from();
        // A topic in memory has no runs, and limits of its own.
        let front = self.topic.with_tail(|tail| tail.run_from(mark)).filter(|run| run.due < lowest.due)?;

        // Mostly nothing is too old, which costs one look.
        let first = front.span.first.max(mark);
        let young = lowest.stamp..=self.topic.shared.clock.wall();
        if self.topic.messages().published_ms(first).await.is_some_and(|published| young.contains(&published))
        {
            return None;
        }

        let end = self.topic.positions().came_before(first, lowest.stamp).await;
        let waiting = self.unclaimed_among(first..end);
        let scheduled =
            self.topic.with_tail(|tail| waiting.ranges().find_map(|it| tail.due_from(lowest.due, it).next()));
        let end = scheduled.map_or(end, |numbers| numbers.start);
        (first < end).then_some(Overdue { numbers: mark..end, below_stamp: lowest.stamp })
    }

    /// Those of `numbers` that no lasting channel has got.
    pub(crate) fn unclaimed_among(&self, numbers: Range<u64>) -> RangeSet {
        let all =
            RangeSet::from_iter([(self.topic.messages().unseen_from(), u64::MAX)]).union(self.numbers());
        all.within(numbers.start, numbers.end).collect()
    }

    /// Have these messages wait no longer, unless the topic, the policy or the clock has changed since they were judged.
    pub(crate) fn expire_backlog(&self, overdue: &Overdue) {
        let limit =
            self.backlog_age_limit().map(|age| self.topic.shared.lowest_within(self.topic.key(), age).stamp);
        let still_holds = limit.is_some_and(|limit| overdue.below_stamp <= limit + ROUNDING);
        let mut core = self.topic.core.lock();
        let front = self.topic.messages().unseen_from().min(core.waiting.first().unwrap_or(u64::MAX));
        if !still_holds || !core.only_lacks_channel() || front != overdue.numbers.start {
            return;
        }

        core.backlog.expired += self.stop_waiting_below(&mut core, overdue.numbers.end);
        let count = self.topic.with_tail(|tail| tail.advance_to(overdue.numbers.end));
        if count > 0 {
            core.backlog.expired += count;
            self.record_mark(&mut core, self.topic.messages().unseen_from());
        }
    }

    /// Say once that the backlog will outgrow its limit of `age` ms, if it begins with a message for much later.
    pub(crate) fn warn_of_scheduled_front(&self, age: u64) {
        let mut core = self.topic.core.lock();
        let front = self.topic.messages().unseen_from().min(core.waiting.first().unwrap_or(u64::MAX));
        let due = self.topic.with_tail(|tail| tail.run_from(front)).map_or(0, |run| run.due);
        if due > self.topic.shared.clock.wall() + age && core.only_lacks_channel() && !core.backlog.has_warned
        {
            core.backlog.has_warned = true;
            tracing::warn!(
                "despite the policy unclaimed, {} keeps all that follows a scheduled message until that is due. Give it a \
                 channel, or empty it",
                self.topic.name()
            );
        }
    }

    /// How far ephemeral channels have got, if the topic has no others and the journal has yet to be told.
    pub(crate) fn unrecorded_progress(&self) -> Option<u64> {
        self.progress_beyond_journal(&self.topic.core.lock())
    }

    /// Tell it.
    pub(crate) fn record_progress(&self) {
        let mut core = self.topic.core.lock();
        if let Some(mark) = self.progress_beyond_journal(&core) {
            self.record_mark(&mut core, mark);
        }
    }

    fn progress_beyond_journal(&self, core: &Core) -> Option<u64> {
        let followers = || core.channels.values().filter(|channel| channel.follows());
        if core.deleted || !self.topic.is_journalled() || followers().any(|it| !it.name().is_ephemeral()) {
            return None;
        }
        let recorded = core.backlog.recorded.max(core.hidden_at_start.start);
        let mark = self
            .topic
            .with_tail(|tail| (tail.message_count > 0 || self.topic.key.is_replica()).then_some(tail.mark()));
        let mark = mark.filter(|mark| *mark > recorded)?;

        let unfinished = followers().map(|channel| {
            let (cursor, held) = channel.cursor_and_held();
            held.iter().next().map_or(cursor, |(first, _)| first.min(cursor))
        });
        let Some(unfinished) = unfinished.min() else {
            // The last one may have gone since. The events topic records its mark at each publish.
            let has_passed =
                self.topic.with_tail(|tail| tail.run_from(recorded)).is_some_and(|run| run.span.first < mark);
            return (has_passed && !self.topic.is_reserved()).then_some(mark);
        };
        // A failover delivers what is unfinished. But one message that keeps failing must not pin all behind it.
        let newest =
            self.topic.with_tail(|tail| tail.last_messages(self.topic.shared.limits.mem_queue_size as u64));
        Some(unfinished.max(newest).min(mark)).filter(|progress| *progress > recorded)
    }

    fn record_mark(&self, core: &mut Core, mark: u64) {
        core.backlog.recorded = mark;
        // An empty range moves the mark and drops nothing.
        self.topic.change(core, None, Op::TopicEmptied { from: mark, to: mark });
    }
}
