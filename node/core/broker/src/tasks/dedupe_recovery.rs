//! Learns at the start of a node what was published before, so that publishes that repeat it are found.

use std::{collections::BTreeMap, io, sync::Arc};

use bruit_delivery::queue::Moment;
use bruit_journal::{
    Run,
    store::{Placed, ReadBack},
};
use bruit_policy::{Dedupe, Gate};
use bruit_wire::nsq::{self, MessageView};

use crate::{log::dedupe::Mark, parts::DedupeKeys, shared::Shared, topic::Topic};

/// Bytes of the journal to read at once.
const READ: usize = 4 * 1024 * 1024;

/// A node that has been out of touch for so many ms is not just starting.
const CUT_OFF_AFTER: u64 = 1_000;

/// What has been read of one topic.
struct Recovery {
    topic: Arc<Topic>,
    /// By sequence number: a message's mark, when it arrived, and by how much it says that this is too late.
    keys: Vec<(u64, Mark, u64, u64)>,
    /// The highest number so far, and what [`Topic::last_ahead_ms`] makes of it.
    newest: (u64, u64),
}

impl Shared {
    /// See [`DedupeKeys::doubt`](crate::DedupeKeys::doubt).
    pub(crate) fn key_doubt(&self, within: u64) -> u64 {
        let (ahead, unsure_for) = {
            let trust = self.standing.lock();
            (trust.clock_ahead, trust.unsure_for(self.clock.now()))
        };
        let behind = ahead.map_or(0, |ahead| ahead.min(0).unsigned_abs());
        let is_unchecked = !self.clock.is_compared() && unsure_for >= Some(CUT_OFF_AFTER);
        behind.saturating_add(self.clock.set_forward_within(within)).max(if is_unchecked {
            within / 2
        } else {
            0
        })
    }
}

impl DedupeKeys<'_> {
    /// By how many ms keys end early whose ages were read from timestamps, under a window of `within` ms.
    ///
    /// To a clock that was behind then, they seemed too young. That shows later, when peers disagree or the clock is set forward.
    /// While no peer can tell, half of the window counts: retries come early in it, and new messages with an old key after it.
    pub fn doubt(&self, within: u64) -> u64 {
        self.broker.shared().key_doubt(within)
    }

    /// Learn from the journal what was published before this start, so that repeats of it are found. Call this before publishes
    /// are taken.
    #[bruit_env::compiled_once]
    pub async fn recover(&self) {
        let _still = self.broker.cleaning.lock().await;
        let mut topics = BTreeMap::new();
        let mut segments = BTreeMap::<u64, BTreeMap<String, Vec<Run>>>::new();
        for topic in self.broker.topics() {
            let Some(policy) = self.broker.policies().dedupe(topic.name().as_str()) else { continue };
            let name = topic.key().to_string();
            for run in topic.recent_runs(policy.within).await {
                segments.entry(run.segment).or_default().entry(name.clone()).or_default().push(run);
            }
            topics.insert(name, Recovery { topic, keys: Vec::new(), newest: (0, 0) });
        }

        // Each segment is read once, for all topics together.
        for (segment, runs) in segments {
            let mut scan = self.broker.shared().store.scan(segment, runs.values().flatten().collect());
            let mut note = |placed: Placed<'_>| {
                if let Some((runs, recovery)) = runs.get(placed.topic).zip(topics.get_mut(placed.topic)) {
                    placed.within(runs).for_each(|record| recovery.add(&record));
                }
            };
            while let Some(read) = scan.step(&mut note).await.transpose() {
                if let Err(error) = read {
                    tracing::warn!(
                        "a part of segment {segment} cannot be read: publishes that repeat it count as new: {error}"
                    );
                }
            }
        }
        topics.into_values().for_each(Recovery::finish);
    }
}

impl Recovery {
    fn add(&mut self, record: &ReadBack) {
        let frames = (record.span.first..).zip(nsq::message_frames(&record.frames));
        let mut last = None;
        self.topic.with_dedupe(|dedupe| {
            for (sequence, message) in
                frames.filter_map(|(it, frame)| Some((it, MessageView::parse_frame(frame)?)))
            {
                let published = u64::try_from(message.timestamp / 1_000_000).unwrap_or(0);
                let mark = dedupe.mark(message.content());
                self.keys
                    .extend(mark.map(|mark| (sequence, mark, published, Gate::ahead_ms(message.headers))));
                last = Some((sequence, message));
            }
        });
        if let Some((sequence, message)) = last {
            self.newest = self.newest.max((sequence, self.topic.ahead_ms(&message)));
        }
        if self.keys.len() / 2 > self.topic.shared().limits.max_dedupe_keys {
            self.keep_newest();
        }
    }

    /// Sort the keys, and leave out those beyond the node's limit, as after it was lowered. No repeat of them gets through: the
    /// topic refuses publishes until the oldest of the others has expired.
    fn keep_newest(&mut self) {
        // The cleaner may have moved older messages behind newer ones.
        self.keys.sort_unstable_by_key(|(sequence, ..)| *sequence);
        self.keys.drain(..self.keys.len().saturating_sub(self.topic.shared().limits.max_dedupe_keys));
    }

    fn finish(mut self) {
        self.keep_newest();
        let clock = &self.topic.shared().clock;
        let now = Moment { node: clock.now(), wall: clock.wall() };
        let mut ages = KeyAges::at(now.wall);
        let newest_first = self.keys.into_iter().rev().filter_map(|(sequence, mark, published, ahead_ms)| {
            let age_ms = ages.of_previous(published.saturating_sub(ahead_ms.max(self.newest.1)))?;
            Some((sequence, mark, age_ms))
        });
        let newest_first = Vec::from_iter(newest_first);
        self.topic.with_dedupe(|dedupe| {
            for (sequence, mark, age_ms) in newest_first.into_iter().rev() {
                dedupe.add_earlier(now, mark, age_ms + Dedupe::CLOCK_TOLERANCE, sequence);
            }
        });
    }
}

/// Tells the ages of a log's messages from their timestamps, going from the newest to the oldest.
///
/// A timestamp that is later than that of a later message, or than the present, shows that a clock was wrong. It does not show
/// by how much. Such a message has no age, and its key is forgotten: one that is kept for too long would drop a new message.
pub struct KeyAges {
    now_ms: u64,
    earliest_ms: u64,
}

impl KeyAges {
    pub const fn at(now_ms: u64) -> Self {
        Self { now_ms, earliest_ms: now_ms }
    }

    pub fn of_previous(&mut self, published_ms: u64) -> Option<u64> {
        self.earliest_ms = self.earliest_ms.min(published_ms);
        (published_ms - self.earliest_ms <= Dedupe::CLOCK_TOLERANCE).then_some(self.now_ms - self.earliest_ms)
    }
}

impl Topic {
    /// The runs with [recent messages](Self::first_recent). The first may begin with older ones, since only the heads of a few
    /// are read.
    async fn recent_runs(&self, within: u64) -> Vec<Run> {
        let since_ms = self.shared().clock.wall().saturating_sub(within);
        let mut runs: Vec<Run> = self.with_tail(|tail| tail.runs().copied().collect());

        let mut old = 0;
        let mut young = runs.len();
        while young > old + 1 {
            let middle = old.midpoint(young);
            // A run that has lost its beginning has the head of an earlier one, and says nothing of those in between.
            let head = self.store().published(&runs[middle]).await;
            match head.is_ok_and(|(first, ns)| {
                first == runs[middle].span.first && ns.unsigned_abs() / 1_000_000 < since_ms
            }) {
                true => old = middle,
                false => young = middle,
            }
        }
        runs.split_off(old)
    }

    /// By how much the newest message's timestamp is too late at least: it [says so](Gate::AHEAD), or lies in the future. Either is
    /// noticed late, so it holds for earlier messages too.
    ///
    /// # Errors
    /// The disk cannot be read.
    pub async fn last_ahead_ms(&self) -> io::Result<u64> {
        let newest = self.messages().browse(self.messages().last(1), 1, READ).await?.messages.pop();
        let newest = newest.as_ref().and_then(|(_, frame)| MessageView::parse_frame(frame));
        Ok(newest.map_or(0, |newest| self.ahead_ms(&newest)))
    }

    fn ahead_ms(&self, newest: &MessageView<'_>) -> u64 {
        // To a clock that is behind the mesh's, right timestamps lie in the future too.
        let behind_ms =
            self.shared().standing.lock().clock_ahead.map_or(0, |ahead| ahead.min(0).unsigned_abs());
        let now_ms = self.shared().clock.wall().saturating_add(behind_ms);
        let future_ms = (newest.timestamp.unsigned_abs() / 1_000_000).saturating_sub(now_ms);
        Gate::ahead_ms(newest.headers).max(future_ms)
    }

    /// The number at which the messages of the last `within` ms begin.
    pub async fn first_recent(&self, within: u64) -> u64 {
        self.positions().sequence_at(self.shared().clock.wall().saturating_sub(within)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timestamp_after_that_of_a_later_message_gives_no_age() {
        let mut ages = KeyAges::at(100_000);
        let found = [230_000, 90_000, 99_000, 91_000, 80_000].map(|stamp| ages.of_previous(stamp));
        assert_eq!(found, [None, Some(10_000), None, Some(10_000), Some(20_000)]);
    }
}
