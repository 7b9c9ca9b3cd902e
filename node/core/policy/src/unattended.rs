//! How long a channel lasts without a consumer, and a message without a channel. Pure.

use std::time::Duration;

use bruit_wire::amqp::Kind;

use super::{
    Policies, TIME_MAX, Value,
    carried::{SQS_NAME, SQS_REDRIVE, queue_of},
    named_topic, span,
};

pub const UNCLAIMED: &str = "unclaimed";
pub const UNUSED: &str = "unused";

impl Policies {
    /// After how long without a consumer a channel is deleted. Ephemeral queues have limits of their own.
    pub fn unused(&self, topic: &str, channel: &str) -> Option<Duration> {
        let limit = self.decided(topic, Some(channel), |it| {
            if let Value::Unused(limit) = it { Some(*limit) } else { None }
        });
        let is_ephemeral = [topic, channel].iter().any(|name| name.ends_with("#ephemeral"));
        limit?.filter(|_| !is_ephemeral).map(Duration::from_millis)
    }

    /// Whether any channel may have that limit.
    pub const fn have_unused(&self) -> bool {
        self.index.unused > 0
    }

    /// How long messages wait for the first channel of a topic, in ms. What an exchange has is kept for late bindings instead.
    pub fn unclaimed(&self, topic: &str) -> Option<u64> {
        let limit = self
            .decided(topic, None, |it| if let Value::Unclaimed(limit) = it { Some(*limit) } else { None });
        limit?.filter(|_| Kind::of(topic) != Some(Kind::Exchange))
    }

    /// Whether any topic may have that limit.
    pub const fn have_unclaimed(&self) -> bool {
        self.index.unclaimed > 0
    }

    /// Whether a channel's `unused`, or else the topic's `unclaimed`, comes from a pattern that does not name the topic.
    pub fn has_wide_limit(&self, topic: &str, channel: Option<&str>) -> bool {
        let key = if channel.is_some() { UNUSED } else { UNCLAIMED };
        let mut candidates = self.index.candidates(topic, channel.into()).map(|(policy, _)| policy);
        let deciding = candidates.find(|policy| policy.key == key && policy.is_about(topic, channel));
        deciding.is_some_and(|policy| named_topic(&policy.pattern).is_none())
    }

    /// The patterns of the channels whose dead letters may move to a topic, by `dead-to`, by SQS's redrive policy or by
    /// AMQP's dead-letter exchange.
    pub fn dead_letter_sources<'a>(&'a self, topic: &'a str) -> impl Iterator<Item = &'a str> {
        let exchanges = self.dead_letter_exchanges(topic).iter().map(|it| it.as_str());
        [topic].into_iter().chain(self.long_name(topic)).chain(exchanges).flat_map(|name| {
            let moves = self.index.moves.starting_at(&(name.into(), "".into())).map(|(key, _)| key);
            moves.take_while(move |(target, _)| **target == *name).map(|(_, pattern)| &**pattern)
        })
    }

    /// Whether the dead letters of a channel do move to a topic.
    pub fn moves_dead_letters(&self, (source, channel): (&str, &str), topic: &str) -> bool {
        let redriven = || self.text(source, channel, SQS_REDRIVE).map(queue_of);
        let target = self.dead_to(source, channel).map(|it| it.as_str()).or_else(redriven);
        target.is_some_and(|target| target == topic || Some(target) == self.long_name(topic))
            || self.publishes_dead_letters((source, channel), topic)
    }

    pub(super) fn long_name(&self, topic: &str) -> Option<&str> {
        self.text(topic, "sqs", SQS_NAME)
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

        let changed = policies.with_groups([("t", vec![policy("t/audit unused off")])].into_iter());
        assert!(policies.have_unused() && !changed.have_unused() && changed.have_unclaimed());
    }

    #[test]
    fn the_targets_of_dead_letters_are_found_by_any_of_their_names() {
        let all =
            ["a/* dead-to failed", "a/c dead-to other", "b/sqs sqs-redrive long/c", "cut/sqs sqs-name long"];
        let policies = Policies::new(all.into_iter().map(policy));
        let sources = |topic| Vec::from_iter(policies.dead_letter_sources(topic));
        assert_eq!(["failed", "cut", "fail"].map(sources), [vec!["a/*"], vec!["b/sqs"], vec![]]);

        let moves = |(source, channel, topic)| policies.moves_dead_letters((source, channel), topic);
        assert_eq!(
            [("a", "d", "failed"), ("a", "c", "failed"), ("b", "sqs", "cut")].map(moves),
            [true, false, true]
        );
        assert_eq!(
            policies.with_groups([("a", vec![])].into_iter()).dead_letter_sources("failed").count(),
            0
        );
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
