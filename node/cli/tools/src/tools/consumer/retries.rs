//! How a consumer treats failed messages, by the options of NSQ's client library.

use std::time::Duration;

use anyhow::anyhow;

use crate::{client::Options, system::random_fraction};

/// See the module. Unlike that library, the default never gives up on a message.
#[derive(Debug, Clone, Copy)]
pub(super) struct Retries {
    /// The first pause of all deliveries after a failure.
    pause_first: Duration,
    /// The longest.
    pause_max: Duration,
    /// Whether a pause is a random part of its length.
    has_jitter: bool,
    /// The last delivery that is served; 0 for no end.
    attempts_max: u64,
    /// If given, the delay of a failed message grows with its attempts, up to this.
    delay_max: Option<Duration>,
}

impl Default for Retries {
    fn default() -> Self {
        let (pause_first, pause_max) = (Duration::from_secs(1), Duration::from_secs(120));
        Self { pause_first, pause_max, has_jitter: false, attempts_max: 0, delay_max: None }
    }
}

impl Retries {
    /// Read the options. A wrong value is only warned of, and leaves the default.
    pub(super) fn of(options: &Options) -> Self {
        fn usable<T>(read: anyhow::Result<Option<T>>) -> Option<T> {
            read.inspect_err(|error| remark!("bruit: {error}; it has no effect")).ok().flatten()
        }
        let has_jitter = options.text("backoff_strategy").map(|strategy| match strategy {
            "" | "exponential" => Ok(false),
            "full_jitter" => Ok(true),
            other => {
                Err(anyhow!("option backoff_strategy: {other:?} is neither exponential nor full_jitter"))
            }
        });
        let usual = Self::default();
        Self {
            pause_first: usable(options.duration("backoff_multiplier")).unwrap_or(usual.pause_first),
            pause_max: usable(options.duration("max_backoff_duration")).unwrap_or(usual.pause_max),
            has_jitter: usable(has_jitter.transpose()).unwrap_or(usual.has_jitter),
            attempts_max: usable(options.number("max_attempts")).unwrap_or(usual.attempts_max),
            delay_max: usable(options.duration("max_requeue_delay")),
        }
    }

    /// Whether a failure slows down other messages.
    pub(super) const fn backs_off(&self) -> bool {
        !self.pause_first.is_zero() && !self.pause_max.is_zero()
    }

    /// How long all deliveries pause after so many failures.
    pub(super) fn pause(&self, failures: u32) -> Duration {
        let whole =
            self.pause_first.saturating_mul(1 << failures.saturating_sub(1).min(16)).min(self.pause_max);
        if self.has_jitter { whole.mul_f64(random_fraction()) } else { whole }
    }

    /// Whether a message is finished unserved at this delivery.
    pub(super) fn gives_up(&self, attempts: u16) -> bool {
        self.attempts_max > 0 && u64::from(attempts) > self.attempts_max
    }

    /// How long a message waits that has failed at this delivery.
    pub(super) fn delay(&self, first: Duration, attempts: u16) -> Duration {
        self.delay_max.map_or(first, |max| first.saturating_mul(attempts.into()).min(max))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_and_delays_follow_the_options() {
        let of = |given: &[&str]| {
            Retries::of(&Options::parse(&given.iter().map(|&one| one.into()).collect::<Vec<_>>()).unwrap())
        };
        let second = Duration::from_secs(1);
        let set = of(&["backoff_multiplier,2s", "max_backoff_duration,5s", "max_requeue_delay,3s"]);
        assert_eq!([1, 2, 16].map(|failures| set.pause(failures).as_secs()), [2, 4, 5]);
        assert_eq!([1, 2, 9].map(|attempts| set.delay(second, attempts).as_secs()), [1, 2, 3]);
        let usual = of(&["max_attempts,many", "max_backoff_duration,5000"]);
        assert!(usual.backs_off() && !usual.gives_up(u16::MAX) && usual.delay(second, 9) == second);
    }
}
