//! The clause `with` of `set` and `declare`, such as `with only=json:/kind = a,b and lease=20s`. Pure.

use bruit_policy::{Policy, default_key, is_route, plain_key};

use super::Kind;

/// The policies whose changes the checks can follow, besides routes.
const OF_CHANNELS: [&str; 3] = ["backoff", "lease", "only"];
const OF_TOPICS: [&str; 1] = ["dedupe"];

/// Read the policies of a `queue`, with their keys as nodes store them. An empty value removes one.
pub(super) fn parse(kind: Kind, queue: &str, text: &str) -> Result<Vec<Policy>, String> {
    text.split(" and ").map(|assignment| parse_one(kind, queue, assignment)).collect()
}

fn parse_one(kind: Kind, queue: &str, assignment: &str) -> Result<Policy, String> {
    let (key, value) = assignment.split_once('=').ok_or("write a policy as NAME=VALUE")?;
    let (key, value) = (key.trim(), value.trim());

    let is_channel = queue.contains('/');
    let known = if is_channel { &OF_CHANNELS[..] } else { &OF_TOPICS };
    if is_route(key) && kind == Kind::Set && !is_channel {
        if !["all", ""].contains(&value) {
            return Err(format!("write {key}=all to add the route, or {key}= to remove it"));
        }
    } else if !known.contains(&key) {
        return Err(format!("a plan cannot change {key} of {queue}; it can change {}", known.join(", ")));
    }

    let key = if kind == Kind::Declare { default_key(key) } else { key.to_owned() };
    let policy = Policy { pattern: queue.to_owned(), key, value: value.to_owned() };
    if value.is_empty() { Ok(policy) } else { policy.typed() }
}

/// The words after `with`.
pub(super) fn show(policies: &[Policy]) -> String {
    Vec::from_iter(policies.iter().map(|it| format!("{}={}", plain_key(&it.key), it.value))).join(" and ")
}
