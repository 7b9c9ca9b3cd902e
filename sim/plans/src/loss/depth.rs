//! Whether a channel can have reached its `max-depth`. Pure.
//!
//! No client is told how deep a channel is at each node and moment, and a FIN may be lost or undone by a replay. But a channel
//! never has more messages than its topic was sent.

use bruit_policy::{Policy, is_route};

use crate::{
    attempts::Attempts,
    ledger::Ledger,
    plan::{Plan, topic_of},
};

/// How many messages a policy `max-depth` allows.
pub(crate) fn limit_of(policy: &Policy) -> u64 {
    policy.value.split(' ').next().and_then(|limit| limit.parse().ok()).unwrap_or(0)
}

/// Whether a channel of `topic` can have had as many messages as its `limit`.
pub(crate) fn may_reach(plan: &Plan, ledger: &Ledger, topic: &str, limit: u64) -> bool {
    // What nodes publish by themselves passes no fault proxy.
    let feeds_topic = |it: &Policy| match it.key.as_str() {
        "dead-to" => it.value == topic,
        "sqs-redrive" => true,
        key => key.strip_prefix("route:") == Some(topic),
    };
    let sent = ledger.attempts.get(topic).and_then(Attempts::count);
    let may_get_letters = ledger.amqp.dead_lettering.iter().any(|queue| topic_of(queue) != topic);
    may_get_letters || sent.is_none_or(|sent| sent >= limit) || ledger.all_policies(plan).any(feeds_topic)
}

/// Whether a full channel can have refused a publish to `topic`, or to any if that is not known.
pub(crate) fn may_refuse(plan: &Plan, ledger: &Ledger, topic: Option<&str>) -> bool {
    let stops = |limit: &Policy, topic: &str| {
        // The target of a route stops its source too.
        ledger.all_policies(plan).any(|it| is_route(&it.key) && it.matches_topic(topic))
            || plan.sources(topic).next().is_some()
            || (limit.matches_topic(topic) && may_reach(plan, ledger, topic, limit_of(limit)))
    };
    let mut limits = ledger.all_policies(plan).filter(|it| it.refuses_publishes());
    // Real nodes may have a backlog and policies from before the run.
    !plan.is_simulated()
        || limits.any(|limit| match topic {
            Some(topic) => stops(limit, topic),
            None => ledger.attempts.keys().any(|topic| stops(limit, topic)),
        })
}
