//! How a route bears on quotas and full channels, for warnings and for the rights of teams. Pure.

use bruit_policy::{Policies, Policy, Route, is_route};
use bruit_wire::TopicName;

/// If the `policy` is a route: a quota of its target that does not cover all its sources.
pub fn bypassed_quota(policies: &Policies, policy: &Policy) -> Option<String> {
    let route = Route::of(Some(policy).filter(|it| is_route(&it.key))?).ok()?;
    // A `*` in the source is matched only by one in the quota.
    let of_source = Vec::from_iter(policies.quotas_of(&route.source));
    let bypassed = policies.quotas_of(route.target.as_str()).find(|quota| !of_source.contains(quota));
    bypassed.map(|quota| quota.pattern.to_owned())
}

/// If the `policy` is a route: a topic that it leads to, and that refuses publishes when one of its channels is full.
pub fn refusing_behind(policies: &Policies, policy: &Policy) -> Option<TopicName> {
    let route = Route::of(Some(policy).filter(|it| is_route(&it.key))?).ok()?;
    topics_behind(policies, &route).find(|topic| policies.may_be_full(topic.as_str())).cloned()
}

/// The target of a route, and the topics to which further routes lead from there.
pub fn topics_behind<'a>(policies: &'a Policies, route: &'a Route) -> impl Iterator<Item = &'a TopicName> {
    [&route.target].into_iter().chain(policies.downstream_of(&route.target))
}
