//! What slow hosts add to the deadlines of a round. Pure.

use std::time::Duration;

use crate::transport::pacing::RECHECK;

/// The most that they add. Each node that misses a deadline costs entries that all have to keep.
const EXTRA_TIME_MAX: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct Extension {
    /// It only grows, or the round's second step would have no time left.
    granted: Duration,
    /// The most that the slowness has called for. That varies in an overload, and a low moment must not end the round.
    allowed: Duration,
}

impl Extension {
    pub(super) const fn granted(&self) -> Duration {
        self.granted
    }

    /// Grant another short step, unless the slowness has passed or its time is used up. Return whether it has.
    ///
    /// `extra_time` is what the slowness calls for now, and `overdue` how long ago the plain deadline was.
    pub(super) fn extend(&mut self, extra_time: Duration, overdue: Duration) -> bool {
        self.allowed = self.allowed.max(extra_time).min(EXTRA_TIME_MAX);
        if extra_time.is_zero() || self.allowed <= self.granted {
            return false;
        }
        self.granted = self.allowed.min(overdue + RECHECK);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// For how many ms a round goes on that finds these extra times, and then the last one again and again.
    fn lasts(extra_ms: &[u64]) -> u128 {
        let mut extension = Extension::default();
        for extra in extra_ms.iter().chain(extra_ms.last().into_iter().cycle()) {
            if !extension.extend(Duration::from_millis(*extra), extension.granted()) {
                break;
            }
        }
        extension.granted().as_millis()
    }

    #[test]
    fn it_outlasts_a_low_moment_of_an_overload_but_not_its_end() {
        assert_eq!(lasts(&[1_500, 200]), 1_500);
        assert_eq!(lasts(&[10_000]), 2_000);
        assert_eq!([lasts(&[10_000, 0]), lasts(&[0])], [250, 0]);
    }
}
