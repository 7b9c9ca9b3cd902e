//! How long a channel lasts without a consumer, and a message without a channel. Pure.

use std::time::Duration;

use super::{Policies, TIME_MAX, Value, span};

pub const UNCLAIMED: &str = "unclaimed";
pub const UNUSED: &str = "unused";

#[doc(hidden)]
impl Policies {
    /// After how long without a consumer a channel is deleted. Ephemeral queues have limits of their own.
    pub fn unused(&self, topic: &str, channel: &str) -> Option<Duration> {
        let limit = self.index.candidates(topic).find_map(|(policy, value)| match value {
            Value::Unused(limit) if policy.is_about(topic, Some(channel)) => Some(*limit),
            _ => None,
        });
        let is_ephemeral = [topic, channel].iter().any(|name| name.ends_with("#ephemeral"));
        limit?.filter(|_| !is_ephemeral).map(Duration::from_millis)
    }

    /// Whether any channel may have that limit.
    pub const fn have_unused(&self) -> bool {
        self.index.unused > 0
    }

    /// How long messages wait for the first channel of a topic, in ms.
    pub fn unclaimed(&self, topic: &str) -> Option<u64> {
        self.index.candidates(topic).find_map(|(policy, value)| match value {
            Value::Unclaimed(limit) if policy.is_about(topic, None) => Some(*limit),
            _ => None,
        })?
    }

    /// Whether any topic may have that limit.
    pub const fn have_unclaimed(&self) -> bool {
        self.index.unclaimed > 0
    }
}

/// Read a time, or `off`, which exempts some of the names that a wider pattern matches.
pub(super) fn limit(of_key: fn(Option<u64>) -> Value, value: &str) -> Option<Value> {
    if value == "off" {
        return Some(of_key(None));
    }
    // Nodes look once a second, and `10ms` is more likely a slip for `10m`.
    span(value).filter(|limit| (1000..=TIME_MAX).contains(limit)).map(|limit| of_key(Some(limit)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{is_stricter, tests::policy};

    #[test]
    fn a_narrower_pattern_switches_a_limit_off() {
        let all = ["t/* unused 1h", "t/audit unused off", "* unclaimed 2s", "t unclaimed off"];
        let policies = Policies::new(all.into_iter().map(policy));
        assert_eq!(policies.unused("t", "c"), Some(Duration::from_secs(3600)));
        assert_eq!(["audit", "c.dead", "c#ephemeral"].map(|it| policies.unused("t", it)), [None; 3]);
        assert_eq!(["t", "u"].map(|it| policies.unclaimed(it)), [None, Some(2000)]);

        let changed = policies.with_topics([("t", vec![policy("t/audit unused off")])].into_iter());
        assert!(policies.have_unused() && !changed.have_unused() && changed.have_unclaimed());
    }

    #[test]
    fn a_limit_is_a_second_or_more() {
        assert_eq!(policy("t/c unused 1h30m").typed().unwrap().value, "90m");
        for wrong in
            ["t/c unused 10ms", "t/c unused 60", "t unused 1h", "t/c unclaimed 1h", "t unclaimed 1h dead"]
        {
            assert!(policy(wrong).typed().is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_shorter_limit_is_stricter() {
        for (pattern, key) in [("t/c", "default:unused"), ("t", "default:unclaimed")] {
            for laxer in [Some("2h"), Some("off"), None] {
                assert_eq!(is_stricter(pattern, key, Some("1h"), laxer), Some(true));
                assert_eq!(is_stricter(pattern, key, laxer, Some("1h")), Some(false));
            }
        }
    }
}
