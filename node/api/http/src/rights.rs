//! What each request needs, and what a token lacks for it. Pure.

use bruit_access::auth;
use bruit_wire::auth::{Grant, Scope};

use super::{own::Own, query::Query};

/// What a request needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Right {
    Anyone,
    /// Any valid token: producers and consumers need to find the TCP port.
    Token,
    /// The right to publish to the requested topic.
    Publish,
    /// The right to consume the requested channel, or any channel of the topic if none is named.
    Consume,
    /// The right to consume the requested topic, or the scope for reading.
    LookUp,
    Read,
    /// Like `Read`, and the handler learns who is signed in even where reading needs no token.
    Screen,
    Admin,
}

/// What `grant` lacks for `right`, unless the request is about its `own` names.
pub(crate) fn lacking_also(grant: &Grant, right: Right, own: Option<Own>, query: &Query) -> Option<String> {
    let why = lacking(grant, right, query)?;
    match own.map(|own| own.check(grant, query)) {
        Some(Ok(())) => None,
        Some(Err(names)) if grant.is_manager() => Some(names),
        Some(Err(_)) if right == Right::Admin => {
            Some(format!("{why}, or the permission manage for this queue"))
        }
        _ => Some(why),
    }
}

/// What `grant` lacks for `right`, as a sentence. A request without a topic passes: its handler only reports what is
/// missing.
pub(crate) fn lacking(grant: &Grant, right: Right, query: &Query) -> Option<String> {
    let scope = |scope, name| (!grant.may(scope)).then(|| format!("the token lacks the scope {name}"));
    let (is_allowed, permission, topic, channel) = match (right, query.first("topic")) {
        (Right::Anyone | Right::Token, _) | (Right::Publish | Right::Consume | Right::LookUp, None) => {
            return None;
        }
        (Right::Read | Right::Screen, _) => return scope(Scope::Read, "read"),
        (Right::Admin, _) => return scope(Scope::Admin, "admin"),
        (Right::Publish, Some(topic)) => (grant.may_publish(&topic), "publish", topic, None),
        (Right::LookUp, Some(topic)) => (grant.may_look_up(&topic), "subscribe", topic, None),
        (Right::Consume, Some(topic)) => match query.text("channel") {
            Some(channel) => (grant.may_subscribe(&topic, &channel), "subscribe", topic, Some(channel)),
            None => (grant.may_consume(&topic), "subscribe", topic, None),
        },
    };
    (!is_allowed).then(|| grant.explained(auth::lacks(permission, &topic, channel.as_deref())))
}
