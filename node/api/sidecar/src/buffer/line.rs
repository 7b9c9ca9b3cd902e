//! How large requests should be: large enough that round trips do not count, and small enough to arrive in time. Pure.

use std::time::Duration;

/// Bounds on the bytes of all requests under way. nginx takes 1 MiB by default.
const WINDOW_MIN: usize = 16 << 10;
const WINDOW_MAX: usize = 1_000_000;
/// A full request should take between this and twice as long.
const TARGET: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Line {
    window: usize,
}

/// One request's part of the line.
#[derive(Debug, Clone, Copy)]
pub(super) struct Share {
    pub(super) bytes: usize,
    /// Requests that ran side by side tell the same about the line, and must change the window only once.
    window: usize,
}

impl Default for Line {
    fn default() -> Self {
        Self { window: 4 * WINDOW_MIN }
    }
}

impl Line {
    pub(super) fn share(&self, requests: usize) -> Share {
        Share { bytes: self.window / requests.max(1), window: self.window }
    }

    /// A request that filled its share has succeeded.
    pub(super) fn note_time(&mut self, share: Share, took: Duration) {
        if took < TARGET {
            self.window = (share.window * 2).min(WINDOW_MAX);
        } else if took > 2 * TARGET {
            self.window = (share.window / 2).max(WINDOW_MIN);
        }
    }

    /// A request got no response, perhaps because the line has become thinner.
    pub(super) fn note_failure(&mut self, share: Share) {
        self.window = (share.window / 4).max(WINDOW_MIN);
    }
}

impl Share {
    /// Whether a request is beyond the window. Side by side, several such might all miss a node's deadline, again and again.
    pub(super) const fn needs_whole_line(self, bytes: usize) -> bool {
        bytes > self.window
    }

    /// How long sending so many bytes may take. One message may be many windows, and each failure gives it longer.
    pub(super) fn sending_time(self, bytes: usize) -> Duration {
        2 * TARGET * u32::try_from(bytes.div_ceil(self.window)).unwrap_or(u32::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_settle_at_a_second_or_two_of_the_line() {
        let mut line = Line::default();
        for per_second in [250_000, 20_000, 400_000] {
            for _ in 0..8 {
                let share = line.share(1);
                line.note_time(share, Duration::from_millis((share.bytes * 1000 / per_second) as u64));
            }
            assert!((per_second..=2 * per_second).contains(&line.share(1).bytes), "{line:?}");
        }
    }
}
