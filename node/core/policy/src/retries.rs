//! How long a delivery may take, and how long a message waits after one that has failed. Pure.

use super::{Policies, TIME_MAX, Value, span};

/// Longest lease, in ms: twelve hours, as in Amazon SQS.
pub const LEASE_MAX: u64 = 12 * 3_600_000;

/// Delays that double with each attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backoff {
    /// The delay after the first attempt, in ms.
    pub first: u64,
    /// The longest delay, in ms.
    pub longest: u64,
}

impl Backoff {
    /// For push, and for workers that ask for it, where no policy names another.
    pub const DEFAULT: Self = Self { first: 1_000, longest: 600_000 };

    /// The delay in ms after the message `sequence` has failed for the `attempts`th time.
    ///
    /// Up to a fifth is taken off, so that messages which failed together do not all return together. That part follows
    /// from the arguments and not from chance, so a simulation repeats.
    pub fn delay(self, sequence: u64, attempts: u16) -> u64 {
        let doublings = u32::from(attempts.saturating_sub(1));
        let full = self.first.saturating_mul(2_u64.saturating_pow(doublings)).min(self.longest);
        // Fibonacci hashing: neighbouring numbers land far apart.
        let scattered = (sequence ^ u64::from(attempts) << 48).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        full - ((u128::from(full / 5) * u128::from(scattered)) >> 64) as u64
    }
}

impl Policies {
    /// How long a channel's messages wait after a failed delivery, if a policy says so.
    pub fn backoff(&self, topic: &str, channel: &str) -> Option<Backoff> {
        self.decided(topic, Some(channel), |it| {
            if let Value::Backoff(backoff) = it { Some(*backoff) } else { None }
        })
    }

    /// How long an HTTP worker has for a message of a channel, in ms, if a policy says so.
    pub fn lease(&self, topic: &str, channel: &str) -> Option<u32> {
        self.decided(
            topic,
            Some(channel),
            |it| if let Value::Lease(lease) = it { Some(*lease) } else { None },
        )
    }
}

pub(super) fn lease(value: &str) -> Option<Value> {
    span(value).filter(|lease| (1..=LEASE_MAX).contains(lease)).map(|lease| Value::Lease(lease as u32))
}

/// Parse `1s 10m`, or `30s` for a delay that does not grow.
pub(super) fn backoff(value: &str) -> Option<Value> {
    let (first, longest) = value.split_once(' ').unwrap_or((value, value));
    let (first, longest) = (span(first)?, span(longest)?);
    (0 < first && first <= longest && longest <= TIME_MAX)
        .then_some(Value::Backoff(Backoff { first, longest }))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::Policy;

    fn typed(value: &str) -> Result<String, String> {
        Policy { pattern: "t/*".into(), key: "backoff".into(), value: value.into() }
            .typed()
            .map(|it| it.value)
    }

    #[test]
    fn delays_double_up_to_the_longest_and_lose_at_most_a_fifth() {
        let backoff = Backoff { first: 1000, longest: 10_000 };
        for (attempts, full) in [(1, 1000), (2, 2000), (3, 4000), (4, 8000), (5, 10_000), (u16::MAX, 10_000)]
        {
            let delays: BTreeSet<u64> = (0..100).map(|sequence| backoff.delay(sequence, attempts)).collect();
            assert!(
                delays.iter().all(|delay| (full * 4 / 5..=full).contains(delay)),
                "{attempts}: {delays:?}"
            );
            assert!(delays.len() > 80, "neighbours return together: {delays:?}");
        }
        assert_eq!(Backoff { first: 1, longest: 1 }.delay(7, 1), 1);
    }

    #[test]
    fn a_backoff_is_understood_as_people_write_it() {
        for value in ["1s 10m", "1s..10m", "1s-10m", "1s, 10m", "1s to 10m", " 1 s  10 min "] {
            assert_eq!(typed(value).as_deref(), Ok("1s 10m"), "{value}");
        }
        assert_eq!(typed("1.5s 1h30m").as_deref(), Ok("1500ms 90m"));
        assert_eq!(typed("30s").as_deref(), Ok("30s"));
        for value in ["", "5", "0s", "-1s", "10m 1s", "1s 2s 4s", "1s 11000d", "true"] {
            assert!(typed(value).is_err_and(|why| why.contains("\"1s 10m\"")), "{value}");
        }
    }
}
