//! The rates of queues and consumers, from the difference between two samples of their counters.

use std::collections::{BTreeMap, BTreeSet};

use bruit_pull::Queue;
use tokio::time::Instant;

/// What the last measurement found, by the numbers of topics and channels.
#[derive(Clone, Default)]
pub(super) struct Rates {
    measured: Option<Instant>,
    /// Time since the measurement before; `None` for the first one.
    seconds: Option<f64>,
    pub(super) samples: BTreeMap<u64, Sample>,
    /// Messages that were published to each topic, and those that have left each channel in any way.
    pub(super) counts: Counts,
    /// Of the latter, those that were finished and those that became dead letters.
    pub(super) succeeded: Counts,
    pub(super) died: Counts,
    /// Of all queues.
    pub(super) published_per_s: f64,
    pub(super) finished_per_s: f64,
    /// The part of the published ones that goes to replicas.
    pub(super) copied_per_s: f64,
    /// Messages that went to the consumers of each other node, by the bits of its id.
    pub(super) relayed: Counts,
    /// Messages that each consumer has finished, by its id.
    pub(super) finished: Counts,
    requeued: Counts,
    /// New dead letters, and messages that were requeued or timed out.
    pub(super) arrived: Counts,
    pub(super) returned: Counts,
    /// Consumers that requeue too many messages, and their channels.
    pub(super) failing: BTreeSet<u64>,
    pub(super) failed: BTreeSet<u64>,
    /// The oldest waiting message of each channel: its number, and when it was published, in milliseconds since 1970.
    pub(super) oldest: BTreeMap<u64, (u64, u64)>,
    /// Whether each channel that ever had consumers has some.
    pub(super) presence: BTreeMap<u64, Presence>,
    /// The channels that this node serves for absent owners.
    pub(super) taken_over: BTreeMap<u64, Queue>,
    /// Space left on the disk of the journal.
    pub(super) free_bytes: Option<u64>,
    /// Space that all files take there.
    pub(super) used_bytes: Option<u64>,
}

/// Whether a channel has consumers, and since when that is so.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Presence {
    pub(super) is_consumed: bool,
    pub(super) since: Instant,
}

/// When a topic was last looked at.
#[derive(Clone, Copy)]
pub(super) struct Sample {
    /// `Topic::moves` at that time.
    pub(super) moves: u64,
    /// It had not moved since the look before, so all its rates are 0.
    pub(super) is_settled: bool,
    /// It had no unfinished messages.
    pub(super) is_empty: bool,
    /// Messages that wait in its channels.
    pub(super) waiting: u64,
    /// The dead letters among them.
    pub(super) dead: u64,
}

impl Rates {
    /// Whether there are rates yet. They take two measurements.
    pub(super) const fn are_known(&self) -> bool {
        self.seconds.is_some()
    }

    /// Begin the next measurement. Unless it is a full scan, it inherits the values of unchanged queues.
    pub(super) fn next(&self, now: Instant, is_full_scan: bool) -> Self {
        let mut next = if is_full_scan { Self::default() } else { self.clone() };
        let seconds = self.measured.map(|measured| (now - measured).as_secs_f64());
        (next.measured, next.seconds) = (Some(now), seconds.filter(|seconds| *seconds > 0.0));
        (next.published_per_s, next.finished_per_s, next.copied_per_s) = (0.0, 0.0, 0.0);
        next.relayed = Counts::default();
        let Self { counts, succeeded, died, finished, requeued, arrived, returned, .. } = &mut next;
        for counts in [counts, succeeded, died, finished, requeued, arrived, returned] {
            counts.rates.clear();
        }
        next
    }

    /// Record how many messages a queue has published or finished, and return the rate. A new queue starts from 0, unless it was
    /// taken over with its owner's count.
    pub(super) fn count(&mut self, before: &Self, number: u64, total: u64, is_taken_over: bool) -> f64 {
        let seconds = self.seconds.filter(|_| !is_taken_over || before.counts.totals.contains_key(&number));
        self.counts.note(&before.counts, seconds, number, total)
    }

    /// Note how many messages a channel has finished and how many became dead letters, and return both rates.
    pub(super) fn count_outcomes(
        &mut self,
        before: &Self,
        channel: u64,
        (finished, dead): (u64, u64),
    ) -> (f64, f64) {
        let finished = self.succeeded.note(&before.succeeded, self.seconds, channel, finished);
        (finished, self.died.note(&before.died, self.seconds, channel, dead))
    }

    /// Note how many messages a channel has had back from its consumers, and return the rate.
    pub(super) fn count_failures(&mut self, before: &Self, channel: u64, total: u64) -> f64 {
        self.returned.note(&before.returned, self.seconds, channel, total)
    }

    /// Note how many messages have gone to the consumers of another node.
    pub(super) fn count_relayed(&mut self, before: &Self, node: u64, total: u64) {
        self.relayed.note(&before.relayed, self.seconds, node, total);
    }

    /// Note how many dead letters a channel was given.
    pub(super) fn count_dead_letters(&mut self, before: &Self, channel: u64, total: u64) {
        self.arrived.note(&before.arrived, self.seconds, channel, total);
    }

    /// Note how many messages each consumer of a channel has finished and requeued: `(client, finished, requeued)`. One that
    /// requeues `too_many` percent or more is failing.
    pub(super) fn answers(&mut self, before: &Self, channel: u64, counts: &[(u64, u64, u64)], too_many: u8) {
        self.failed.remove(&channel);
        for (client, finished, requeued) in counts.iter().copied() {
            let finishes = self.finished.note(&before.finished, self.seconds, client, finished);
            let requeues = self.requeued.note(&before.requeued, self.seconds, client, requeued);
            // Libraries wait longer after each failure, so nothing may have come back since the last time.
            let has_only_failed = finished == 0 && requeued > 0;
            let share = requeues * 100.0 / (requeues + finishes);
            if has_only_failed || share >= f64::from(too_many) {
                self.failing.insert(client);
                self.failed.insert(channel);
            } else {
                self.failing.remove(&client);
            }
        }
    }

    /// Note whether a channel has consumers.
    pub(super) fn consume(&mut self, before: &Self, channel: u64, is_consumed: bool) {
        let known = before.presence.get(&channel).copied();
        let Some(since) = self.measured.filter(|_| is_consumed || known.is_some()) else { return };
        let is_as_before = known.filter(|known| known.is_consumed == is_consumed);
        self.presence.insert(channel, is_as_before.unwrap_or(Presence { is_consumed, since }));
    }
}

/// Each counter with its last value, and by how much it rose per second if it did.
#[derive(Clone, Default)]
pub(super) struct Counts {
    totals: BTreeMap<u64, u64>,
    rates: BTreeMap<u64, f64>,
}

impl Counts {
    pub(super) fn rate(&self, number: u64) -> f64 {
        self.rates.get(&number).copied().unwrap_or_default()
    }

    fn total(&self, number: u64) -> u64 {
        self.totals.get(&number).copied().unwrap_or_default()
    }

    /// The counters that have risen, each with its rate.
    pub(super) fn all(&self) -> impl Iterator<Item = (u64, f64)> {
        self.rates.iter().map(|(number, rate)| (*number, *rate))
    }

    /// Note a counter's value, and return by how much it rose per second.
    fn note(&mut self, before: &Self, seconds: Option<f64>, number: u64, total: u64) -> f64 {
        let last = before.total(number);
        let rate = seconds.map_or(0.0, |seconds| total.saturating_sub(last) as f64 / seconds);
        self.totals.insert(number, total);
        if rate > 0.0 {
            self.rates.insert(number, rate);
        }
        rate
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_consumer_that_requeues_much_of_what_it_gets_is_failing() {
        let now = Instant::now();
        let mut first = Rates::default().next(now, true);
        first.answers(&Rates::default(), 1, &[(10, 500, 2), (11, 0, 3), (12, 0, 0)], 10);
        assert_eq!((first.failing.iter().collect::<Vec<_>>(), first.failed.len()), (vec![&11], 1));
        let mut next = first.next(now + Duration::from_secs(10), false);
        next.answers(&first, 1, &[(10, 500, 4), (11, 0, 3), (12, 81, 9)], 10);
        assert_eq!(next.failing.iter().collect::<Vec<_>>(), [&10, &11, &12]);
        let mut last = next.next(now + Duration::from_secs(20), false);
        last.answers(&next, 1, &[(10, 600, 6), (11, 1, 3), (12, 81, 9)], 10);
        assert!(last.failing.is_empty() && last.failed.is_empty());
    }

    #[test]
    fn a_channel_is_as_it_is_since_that_was_found() {
        let now = Instant::now();
        let mut rates = Rates::default();
        for (at, is_consumed) in [false, true, true, false, false].into_iter().enumerate() {
            let mut next = rates.next(now + Duration::from_secs(at as u64), true);
            next.consume(&rates, 1, is_consumed);
            rates = next;
            let wanted = [None, Some((true, 1)), Some((true, 1)), Some((false, 3)), Some((false, 3))];
            let wanted = wanted[at].map(|(is_consumed, at): (bool, u64)| Presence {
                is_consumed,
                since: now + Duration::from_secs(at),
            });
            assert_eq!(rates.presence.get(&1).copied(), wanted, "{at}");
        }
    }
}
