//! Who may set the policies that refuse publishes, give a topic a home, or are AMQP's. A team may stop only its own topics.
//!
//! A full channel refuses for its whole topic, and for every topic from which routes lead there.

use bruit_access::auth::lacks;
use bruit_cluster::policies;
use bruit_http::reply::ApiError;
use bruit_policy::{Policy, QUOTA, Route, is_route, named_topic, plain_key};
use bruit_queues::{bypassed_quota, refusing_behind, topics_behind};
use bruit_wire::{
    TopicName,
    auth::{Grant, Scope},
};
use http::StatusCode;

use crate::http::call::Call;

/// Check a change of a policy, as it was typed. One that is unset has no value.
pub(super) fn check(call: &Call, pattern: &str, key: &str, value: Option<&str>) -> Result<(), ApiError> {
    let Some(team) = call.grant().filter(|grant| !call.is_open() && !grant.may(Scope::Admin)) else {
        return Ok(());
    };
    let written =
        |value: &str| Policy { pattern: pattern.into(), key: key.into(), value: value.into() }.written().ok();
    let why = match key {
        QUOTA => Some("only a token with the scope admin may change a quota".to_owned()),
        _ if is_of_amqp(call, pattern, key, value) => Some(
            "only a token with the scope admin may change what AMQP has declared: use an AMQP client"
                .to_owned(),
        ),
        _ => value.and_then(written).and_then(|policy| {
            evasion(call, &policy)
                .or_else(|| objection(call, team, &policy))
                .or_else(|| new_home(call, team, &policy))
        }),
    };
    why.map_or(Ok(()), |why| Err(ApiError::new(StatusCode::FORBIDDEN, "FORBIDDEN").because(why)))
}

/// AMQP checks rights of its own as it declares, and then relies on what it finds: who may delete a queue, where dead letters go.
fn is_of_amqp(call: &Call, pattern: &str, key: &str, value: Option<&str>) -> bool {
    let view = call.state.mesh.view();
    let before = view.policy(pattern, key).map(|it| it.value.as_str());
    [value, before].into_iter().any(|value| {
        Policy { pattern: pattern.into(), key: key.into(), value: value.unwrap_or_default().into() }
            .is_of_amqp()
    })
}

/// A quota refuses nothing that a route brings from outside it, so a team must not lay such a route.
fn evasion(call: &Call, policy: &Policy) -> Option<String> {
    let quota = bypassed_quota(&call.state.broker.policies(), policy)?;
    Some(format!("this route would lead around the quota {quota}, and needs a token with the scope admin"))
}

/// A home costs all publishers of its topic a hop, and has them wait in a partition. So a guest's `order` must not bring one.
fn new_home(call: &Call, team: &Grant, policy: &Policy) -> Option<String> {
    let (topics, channels) = policy.pattern.split_once('/')?;
    if plain_key(&policy.key) != "order" || team.manages(topics, None) || channels.ends_with("#ephemeral") {
        return None;
    }
    let (followed, view) = (call.state.broker.policies(), call.state.mesh.view());
    // Workers declare the same at each start.
    if policies::of(&view, &call.state.config.policies).any(|known| known == *policy) {
        return None;
    }

    let known = if named_topic(topics).is_some() { Vec::new() } else { view.topics() };
    let matching = known.iter().map(TopicName::as_str).filter(|topic| policy.matches_topic(topic));
    // A pattern stands for the topics that are yet to come.
    matching.chain([topics]).any(|it| followed.may_imply_home(it) && !followed.needs_home(it)).then(|| {
        format!(
            "order gives the whole topic a home, and {}: have its owner set home=one, or home=any",
            lacks("manage", topics, None)
        )
    })
}

fn objection(call: &Call, team: &Grant, policy: &Policy) -> Option<String> {
    let followed = call.state.broker.policies();
    if !policy.refuses_publishes() && refusing_behind(&followed, policy).is_none() {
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

    let routes = all().filter(|it| is_route(&it.key)).filter_map(|it| Route::of(&it).ok());
    let mut of_others = routes.filter(|route| !team.manages(&route.source, None));
    let stopped = of_others
        .find(|route| topics_behind(&followed, route).any(|topic| policy.matches_topic(topic.as_str())))?;
    Some(format!(
        "a full channel would then stop the source of the route to {}, and {}: use max-depth with drop or dead",
        stopped.target,
        lacks("manage", &stopped.source, None)
    ))
}
