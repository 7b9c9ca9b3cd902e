//! Clocks that leave out this node's own pauses. A node that was stopped for a second must blame neither its replicas nor
//! its disk for that.

use std::time::Duration;

use bruit_control::Time;
use parking_lot::Mutex;
use tokio::time::Instant;

/// How much later than planned a tick may come before the rest counts as a pause.
const GRACE: Duration = Duration::from_millis(50);
/// Pauses of this length in all are a stall. Up to a tick of each goes unnoticed.
const STALL: Duration = Duration::from_millis(500);
/// How long the disk may fail, or hang in one write, before the node hands its messages over.
const DISK_PATIENCE: Duration = Duration::from_secs(10);
/// Most time between two looks at the disk that counts.
const LOOK_MAX: Duration = Duration::from_millis(1500);

/// The time for which the data plane has been running. It stands still when its ticks stay out.
pub(super) struct AwakeClock(Mutex<Tick>);

struct Tick {
    awake: Time,
    at: Instant,
    next_in: Duration,
}

/// A moment by both clocks.
#[derive(Clone, Copy)]
pub(super) struct Moment {
    awake: Time,
    at: Instant,
}

impl AwakeClock {
    pub(super) fn start() -> Self {
        Self(Mutex::new(Tick { awake: Time::ZERO, at: Instant::now(), next_in: Duration::ZERO }))
    }

    pub(super) fn now(&self) -> Time {
        let tick = self.0.lock();
        tick.awake + tick.at.elapsed().min(tick.next_in + GRACE)
    }

    pub(super) fn moment(&self) -> Moment {
        Moment { awake: self.now(), at: Instant::now() }
    }

    /// Whether the node has stood still since then, for long enough that others may have marked it down.
    pub(super) fn has_stalled_since(&self, then: Moment) -> bool {
        then.at.elapsed() >= self.now().saturating_sub(then.awake) + STALL
    }

    /// Say that the data plane runs, and when it will say so next.
    pub(super) fn tick(&self, next_in: Duration) -> Time {
        let awake = self.now();
        *self.0.lock() = Tick { awake, at: Instant::now(), next_in };
        awake
    }
}

/// Notices a disk that has stopped working. It has its own clock, since a write that hangs may stop the data plane.
#[derive(Default)]
pub(super) struct DiskWatch {
    /// The write that was awaited at the last look, and when that was.
    last: Option<(u64, Instant)>,
    waited: Duration,
}

impl DiskWatch {
    /// Whether the disk has failed, given the write that it owes now; 0 for none.
    pub(super) fn has_failed(&mut self, awaited_write: u64) -> bool {
        let same = self.last.filter(|(write, _)| *write == awaited_write && awaited_write != 0);
        self.waited = same.map_or(Duration::ZERO, |(_, at)| self.waited + at.elapsed().min(LOOK_MAX));
        self.last = Some((awaited_write, Instant::now()));
        self.waited >= DISK_PATIENCE
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_pause_counts_for_one_tick() {
        let (clock, step) = (AwakeClock::start(), Duration::from_millis(100));
        clock.tick(step);
        advance(step).await;
        assert_eq!(clock.tick(step), step);
        advance(Duration::from_secs(30)).await;
        assert_eq!(clock.tick(step), 2 * step + GRACE);
    }

    #[tokio::test(start_paused = true)]
    async fn a_disk_has_failed_once_it_owes_the_same_write_for_long() {
        let mut watch = DiskWatch::default();
        let mut look = async |seconds, write| {
            advance(Duration::from_secs(seconds)).await;
            watch.has_failed(write)
        };
        assert!(!look(0, 7).await && !look(60, 7).await, "the node itself was paused");
        for write in 8..30 {
            assert!(!look(1, write).await, "a slow disk gets on");
        }
        for _ in 0..9 {
            assert!(!look(1, 29).await);
        }
        assert!(look(1, 29).await && !look(1, 0).await);
    }
}
