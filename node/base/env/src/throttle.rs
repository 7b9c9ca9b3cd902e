//! Log lines whose cause may repeat without end.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Shortest time between two lines.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Says when a line is due, and counts its causes in between.
#[derive(Debug, Default)]
pub struct LogThrottle(Mutex<(Option<Instant>, u64)>);

impl LogThrottle {
    /// Count a cause. If a line is due, return the number of causes since the last line, this one included.
    pub fn due(&self) -> Option<u64> {
        let now = Instant::now();
        let (last, count) = &mut *self.0.lock();
        *count += 1;
        if last.is_some_and(|last| now < last + LOG_INTERVAL) {
            return None;
        }
        *last = Some(now);
        Some(std::mem::take(count))
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn causes_in_quick_succession_are_counted_into_the_next_line() {
        let seldom = LogThrottle::default();
        assert_eq!((seldom.due(), seldom.due()), (Some(1), None));
        advance(LOG_INTERVAL / 2).await;
        assert_eq!(seldom.due(), None);
        advance(LOG_INTERVAL / 2).await;
        assert_eq!((seldom.due(), seldom.due()), (Some(3), None));
    }
}
