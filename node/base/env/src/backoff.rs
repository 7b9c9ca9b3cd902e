//! Exponential backoff.

use std::time::Duration;

/// A delay between retries that doubles up to a limit.
#[derive(Debug, Clone, Copy)]
pub struct Backoff {
    /// The delay after the first failure.
    pub first: Duration,
    /// The longest delay.
    pub max: Duration,
}

impl Backoff {
    /// Start at `first` milliseconds, and stop growing at `max`.
    #[must_use]
    pub const fn millis(first: u64, max: u64) -> Self {
        Self { first: Duration::from_millis(first), max: Duration::from_millis(max) }
    }

    /// The delay that follows `delay`.
    #[must_use]
    pub fn after(self, delay: Duration) -> Duration {
        delay.saturating_mul(2).min(self.max)
    }
}
