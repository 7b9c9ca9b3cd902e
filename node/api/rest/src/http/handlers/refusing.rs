//! Who may set the policies that refuse publishes. A team may stop only its own topics.
//!
//! A full channel refuses for its whole topic, and for every topic from which routes lead there.

use bruit_access::auth::lacks;
use bruit_broker::{Policies, Policy, QUOTA, Route, is_route};
use bruit_cluster::policies;
use bruit_gossip::View;
use bruit_http::reply::ApiError;
use bruit_wire::{
    TopicName,
    auth::{Grant, Scope},
};
use http::StatusCode;

use crate::http::call::Call;

/// Check a change of a policy, as it was typed. One that is unset has no value.
pub(super) fn check(call: &Call, pattern: &str, key: &str, value: Option<&str>) -> Result<(), ApiError> {
    let Some(team) = call.grant().filter(|grant| !call.state.is_open() && !grant.may(Scope::Admin)) else {
        return Ok(());
    };
    let written =
        |value: &str| Policy { pattern: pattern.into(), key: key.into(), value: value.into() }.written().ok();
    let why = match key {
        QUOTA => Some("only a token with the scope admin may change a quota".to_owned()),
        _ => value
            .and_then(written)
            .and_then(|policy| evasion(call, &policy).or_else(|| objection(call, team, &policy))),
    };
    why.map_or(Ok(()), |why| Err(ApiError::new(StatusCode::FORBIDDEN, "FORBIDDEN").because(why)))
}

/// A quota refuses nothing that a route brings from outside it, so a team must not lay such a route.
fn evasion(call: &Call, policy: &Policy) -> Option<String> {
    let quota = bypassed_quota(&call.state.broker.policies(), policy)?;
    Some(format!("this route would lead around the quota {quota}, and needs a token with the scope admin"))
}

/// If the `policy` is a route: a quota of its target that does not cover all its sources.
pub(super) fn bypassed_quota(policies: &Policies, policy: &Policy) -> Option<String> {
    let route = Route::of(Some(policy).filter(|it| is_route(&it.key))?).ok()?;
    // A `*` in the source is matched only by one in the quota.
    let of_source = Vec::from_iter(policies.quotas_of(&route.source));
    let bypassed = policies.quotas_of(route.target.as_str()).find(|quota| !of_source.contains(quota));
    bypassed.map(|quota| quota.pattern.to_owned())
}

fn objection(call: &Call, team: &Grant, policy: &Policy) -> Option<String> {
    if !policy.refuses_publishes() && refusing_behind(call, policy).is_none() {
        return None;
    }
    let view = call.state.mesh.view();
    let all = || policies::of(&view, &call.state.config.policies);
    // Workers declare the same at each start.
    if all().any(|known| known == *policy) {
        return None;
    }
    let topics = policy.pattern.split('/').next()?;
    if !team.manages(topics, None) {
        return Some(format!(
            "refuse stops the whole topic, and {}: use drop or dead",
            lacks("manage", topics, None)
        ));
    }

    let followed = call.state.broker.policies();
    let routes = all().filter(|it| is_route(&it.key)).filter_map(|it| Route::of(&it).ok());
    let mut of_others = routes.filter(|route| !team.manages(&route.source, None));
    let stopped = of_others
        .find(|route| reached(&followed, route).any(|topic| policy.matches_topic(topic.as_str())))?;
    Some(format!(
        "a full channel would then stop the source of the route to {}, and {}: use max-depth with drop or dead",
        stopped.target,
        lacks("manage", &stopped.source, None)
    ))
}

/// If the `policy` is a route: a topic that it leads to, and that refuses publishes when one of its channels is full.
pub(super) fn refusing_behind(call: &Call, policy: &Policy) -> Option<TopicName> {
    let followed = call.state.broker.policies();
    let route = Route::of(Some(policy).filter(|it| is_route(&it.key))?).ok()?;
    reached(&followed, &route).find(|topic| followed.may_be_full(topic.as_str())).cloned()
}

fn reached<'a>(policies: &'a Policies, route: &'a Route) -> impl Iterator<Item = &'a TopicName> {
    [&route.target].into_iter().chain(policies.downstream_of(&route.target))
}

/// What to know before a quota is set.
pub(super) fn notes_on_quota(policy: &Policy, view: &View, after: &Policies) -> Vec<String> {
    let mut notes = Vec::new();
    if policy.key != QUOTA {
        return notes;
    }
    let is_covered = |topic: &str| after.quotas_of(topic).any(|it| it.pattern == policy.pattern);
    if view.topics().iter().any(|topic| is_covered(topic.as_str()) && after.keep(topic.as_str()).is_some()) {
        notes.push("history that does not fit into the quota is deleted, whatever keep says".to_owned());
    }
    if policies::of(view, &[]).any(|route| bypassed_quota(after, &route).as_ref() == Some(&policy.pattern)) {
        notes.push(
            "routes lead into the quota from outside, and are never refused: see bruit route ls".to_owned(),
        );
    }
    notes
}
