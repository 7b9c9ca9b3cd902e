//! How much of a backlog may be on its way to a replica. Pure.
//!
//! New messages wait behind it, in the network and on the replica's disk, and so do their publishers. A fixed rate cannot know
//! how fast those are. So the window grows while confirmations come promptly, and shrinks when they do not.

use std::time::Duration;

/// The smallest and the largest window, bytes. The smallest passes a link of 1 Mbit/s in a quarter of a second.
const SIZE_MIN: u64 = 32 * 1024;
const SIZE_MAX: u64 = 8 * 1024 * 1024;
/// How much longer than the quickest one a confirmation may take. The quickest one stands for the distance.
const QUEUEING_MAX: Duration = Duration::from_millis(100);

/// The bytes that are sent before the replica has to confirm them.
#[derive(Debug)]
pub(super) struct Window {
    size: u64,
    unconfirmed: u64,
    quickest: Duration,
}

impl Window {
    pub(super) const fn new() -> Self {
        Self { size: SIZE_MIN, unconfirmed: 0, quickest: Duration::MAX }
    }

    /// Bytes that may still be sent before the replica has to confirm them.
    pub(super) const fn room(&self) -> u64 {
        self.size.saturating_sub(self.unconfirmed)
    }

    /// Count bytes that are being sent. Return whether the replica has to confirm them before any more.
    pub(super) const fn fill(&mut self, bytes: u64) -> bool {
        self.unconfirmed += bytes;
        self.unconfirmed >= self.size
    }

    /// Note that the replica has confirmed everything, `after` some time.
    pub(super) fn confirmed(&mut self, after: Duration) {
        self.quickest = self.quickest.min(after);
        let size = if after <= self.quickest + QUEUEING_MAX { self.size * 2 } else { self.size / 2 };
        (self.size, self.unconfirmed) = (size.clamp(SIZE_MIN, SIZE_MAX), 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The longest wait for a confirmation and the largest window, with a replica at this distance and of this speed.
    fn catch_up(distance_ms: u64, bytes_per_ms: u64) -> (u64, u64) {
        let (mut window, mut longest, mut largest) = (Window::new(), 0, 0);
        for _ in 0..50 {
            let bytes = window.room();
            assert!(!window.fill(bytes - 1) && window.room() == 1 && window.fill(1));
            let after = distance_ms + bytes / bytes_per_ms;
            window.confirmed(Duration::from_millis(after));
            (longest, largest) = (longest.max(after), largest.max(bytes));
        }
        (longest, largest)
    }

    #[test]
    fn a_slow_replica_gets_little_at_a_time_and_a_distant_one_as_much_as_a_near_one() {
        assert_eq!(catch_up(0, 4096), (128, 512 * 1024));
        assert_eq!(catch_up(0, 128), (512, 64 * 1024));
        assert_eq!([1, 300].map(|distance| catch_up(distance, 1 << 20).1), [SIZE_MAX; 2]);
    }
}
