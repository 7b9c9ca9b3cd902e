//! Finds the messages that came after a subscription, of which only the age is known.
//!
//! Stamps are exact, but a clock that was fast makes old messages seem young. So the monotonic clock says where the search begins.

use std::time::Duration;

use bruit_wire::nsq::MessageView;

use super::{browse::split, times::came_before_in_memory};
use crate::{
    clock::{Clock, millis},
    topic::parts::Positions,
};

/// If two ways to date a moment differ by more than this, the wall clock has been set since.
const CLOCK_STEP_MS: u64 = 110;
const NANOS_PER_MS: u64 = 1_000_000;

/// When a topic has got its messages, in ms of node time.
#[derive(Debug, Default)]
pub(super) struct CommitTimes {
    last: u64,
    /// How far the wall clock was ahead of node time then.
    ahead: u64,
    /// The last commit before the wall clock was set back, and the number behind it.
    before_step: (u64, u64),
}

impl CommitTimes {
    /// Note a commit that adds to a topic with this `end`.
    pub(super) fn note(&mut self, clock: &Clock, end: u64) {
        let now = clock.now();
        let ahead = clock.wall().saturating_sub(now);
        if ahead + CLOCK_STEP_MS < self.ahead {
            self.before_step = (self.last, end);
        }
        (self.last, self.ahead) = (now, ahead);
    }
}

impl Positions<'_> {
    /// Where the messages begin that are younger than `age`. A publish and a subscription can follow each other within a
    /// millisecond, so this is more exact than [`first_within`](Self::first_within).
    pub async fn first_younger_than(&self, age: Duration) -> u64 {
        let clock = &self.topic.shared.clock;
        if self.topic.key.is_replica() {
            return match self.noted_end(millis(age)) {
                Some(end) => end,
                None => self.first_since(clock.mesh_ms().0.saturating_sub(millis(age))).await,
            };
        }

        let age_ns = u64::try_from(age.as_nanos()).unwrap_or(u64::MAX);
        let mut since_ns = clock.timestamp().unsigned_abs().saturating_sub(age_ns);
        let lowest_ms = clock.stamp_before(millis(age));
        if lowest_ms + CLOCK_STEP_MS < since_ns / NANOS_PER_MS {
            since_ns = lowest_ms * NANOS_PER_MS;
        }
        let first = self.first_since_exactly(self.surely_older(age), since_ns).await;
        if millis(age) > clock.now() { first.min(self.topic.core.lock().first) } else { first }
    }

    async fn first_since_exactly(&self, floor: u64, since_ns: u64) -> u64 {
        let since_ms = since_ns / NANOS_PER_MS;
        let (first, records) = if self.topic.is_journalled() {
            let first = self.came_before(floor, since_ms).await;
            let Some(run) = self.topic.with_tail(|tail| tail.run_from(first)) else { return first };
            (first, self.topic.messages().read_run(&run).await.unwrap_or_default())
        } else {
            self.topic.with_tail(|tail| {
                let first = came_before_in_memory(tail, floor, since_ms, self.topic.shared.clock.wall());
                let later = tail.in_memory().filter(|(span, _)| span.end() > first);
                (first, later.map(|(span, frames)| (span, frames.clone())).collect())
            })
        };

        let is_older = |frame: &[u8]| {
            MessageView::parse_frame(frame).is_some_and(|it| it.timestamp.unsigned_abs() < since_ns)
        };
        let messages = records.iter().flat_map(|(span, frames)| (span.first..).zip(split(frames)));
        let older =
            messages.skip_while(|(number, _)| *number < first).take_while(|(_, frame)| is_older(frame));
        older.last().map_or(first, |(number, _)| number + 1)
    }

    /// A number below which all messages are older than `age`, whatever their stamps.
    fn surely_older(&self, age: Duration) -> u64 {
        let (core, now, age_ms) =
            (self.topic.core.lock(), self.topic.shared.clock.now(), millis(age).saturating_add(2));
        let tail = self.topic.tail.lock();
        let CommitTimes { last, before_step, .. } = core.commit_times;
        let ends = [(0, core.first), before_step, (last, tail.end())];
        let older = ends.into_iter().filter(|(at, _)| at.saturating_add(age_ms) <= now).map(|(_, end)| end);
        older.chain(tail.progress.end_before(age_ms, now)).max().unwrap_or(0)
    }
}
