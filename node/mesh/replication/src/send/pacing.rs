//! How many bytes of commits may be on their way to a late replica. Pure.
//!
//! Sockets buffer minutes of a thin line. Those bytes would be sent even after their stream has ended, and the next stream would
//! time out behind them. So a late replica gets only as much as it has just confirmed, and the rest waits in the outbox.

use std::{collections::VecDeque, time::Duration};

use tokio::time::Instant;

/// For how long batches may queue, beyond the time that one takes alone and half as much again.
const QUEUEING: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(super) struct Pacing {
    /// The size of each unconfirmed batch, and their sum.
    unconfirmed: VecDeque<usize>,
    bytes: usize,
    /// When the oldest of them was sent, if none was ahead of it.
    sent_alone: Option<Instant>,
    /// How long the last such batch took. It stands for the distance and a sync, which a smaller window would not shorten.
    unqueued: Duration,
    /// The recent confirmations with their bytes, and the sum of those.
    recent: VecDeque<(Instant, usize)>,
    recent_bytes: usize,
}

impl Pacing {
    pub(super) fn sent(&mut self, bytes: usize, now: Instant) {
        if self.unconfirmed.is_empty() {
            self.sent_alone = Some(now);
        }
        self.unconfirmed.push_back(bytes);
        self.bytes += bytes;
    }

    /// Note that the replica has confirmed the oldest batch.
    pub(super) fn confirmed(&mut self, now: Instant) {
        let Some(bytes) = self.unconfirmed.pop_front() else { return };
        self.bytes -= bytes;
        if let Some(sent) = self.sent_alone.take() {
            self.unqueued = now - sent;
        }

        self.recent.push_back((now, bytes));
        self.recent_bytes += bytes;
        let period = self.unqueued * 3 / 2 + QUEUEING;
        let outdated = self.recent.partition_point(|(at, _)| *at + period < now);
        self.recent_bytes -= self.recent.drain(..outdated).map(|(_, bytes)| bytes).sum::<usize>();
    }

    /// Whether the next batch has to wait for a confirmation. If so, one is owed.
    pub(super) const fn is_full(&self) -> bool {
        self.bytes > 0 && self.bytes >= self.recent_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With an endless supply of batches that take `each_ms` on the line: the longest queue in ms, and the percentage of the
    /// time for which the line was busy.
    fn overload(distance_ms: u64, each_ms: u64) -> (u64, u64) {
        let (mut pacing, start, mut due) = (Pacing::default(), Instant::now(), VecDeque::new());
        let (mut now, mut free_at, mut busy, mut longest) = (0, 0, 0, 0);
        for _ in 0..50_000 {
            while !pacing.is_full() {
                pacing.sent(2000, start + Duration::from_millis(now));
                busy += each_ms;
                free_at = now.max(free_at) + each_ms;
                longest = longest.max(free_at - now);
                due.push_back(free_at + distance_ms);
            }
            now = due.pop_front().unwrap();
            pacing.confirmed(start + Duration::from_millis(now));
        }
        (longest, 100 * busy / free_at)
    }

    #[test]
    fn the_line_stays_busy_and_its_queue_short_at_any_distance() {
        for (distance_ms, each_ms) in [(20, 125), (40, 8), (600, 4)] {
            let (queue_ms, busy) = overload(distance_ms, each_ms);
            assert!(queue_ms < 600 && busy >= 95, "{queue_ms} ms, {busy} %");
        }
    }
}
