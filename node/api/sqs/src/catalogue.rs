//! Whether a queue exists, and changes to its policies. Those return the nodes that do not follow yet.

use std::collections::BTreeSet;

use bruit_cluster::{
    ask::Missing,
    policies::{Setting, Unset},
};
use bruit_policy::{Policy, named_topic};
use bruit_queues::{Existence, QUEUE_POLICIES_MAX, Source};
use bruit_wire::human::grouped;

use crate::{
    access::Right,
    api::Api,
    call::Call,
    error::{Error, Kind, Result},
    name::QueueName,
    sees::{PATIENCE, is_seen_elsewhere},
    settings::REDRIVE,
};

/// The queue that a request names, if the client has the right and the queue exists.
pub(crate) async fn named(
    call: &Call,
    url: Option<&str>,
    right: fn(&QueueName) -> Right<'_>,
) -> Result<QueueName> {
    let name = call.queue(url)?;
    call.require(right(&name))?;
    find(&call.api, &name).await?;
    Ok(name)
}

/// The queues whose dead letters go to this one. Looks at every policy, and at every topic if one has a pattern.
pub(crate) fn sources_of(api: &Api, target: &QueueName) -> Vec<QueueName> {
    let (view, followed, wanted) = (api.node().mesh.view(), api.node().broker.policies(), target.to_string());
    let mut topics = BTreeSet::new();
    for policy in view.policies().filter(|policy| policy.key == REDRIVE && policy.value == wanted) {
        match named_topic(&policy.pattern) {
            Some(topic) => drop(topics.insert(topic.to_owned())),
            None => topics.extend(view.topics().iter().map(ToString::to_string)),
        }
    }
    let mut sources = Vec::new();
    for topic in &topics {
        let channels = view.channels(topic).into_iter();
        let channels =
            channels.filter(|channel| followed.text(topic, channel.as_str(), REDRIVE) == Some(&wanted));
        sources.extend(channels.filter_map(|channel| api.name_of(topic, channel.as_str())));
    }
    sources
}

/// Fail unless a queue exists.
pub(crate) async fn find(api: &Api, name: &QueueName) -> Result<()> {
    if api.knows(name) || Box::pin(exists(api, name)).await? { Ok(()) } else { Err(Error::no_queue()) }
}

/// Whether a queue exists. Before saying no, ask the other nodes.
pub(crate) async fn exists(api: &Api, name: &QueueName) -> Result<bool> {
    let why = match api.queues().exists(&name.queue, PATIENCE).await {
        Existence::Known => return Ok(true),
        // Others may not have heard of the deletion yet.
        Existence::Deleted => return Ok(false),
        Existence::CannotTell => "This node has not reached its mesh yet, and does not know its queues.",
        Existence::UnheardOf => {
            if !is_seen_elsewhere(api, name).await {
                return Ok(false);
            }
            if api.queues().until(PATIENCE, || api.knows(name)).await {
                return Ok(true);
            }
            // What the other node had yet to hear of may have been the queue's deletion.
            if !is_seen_elsewhere(api, name).await {
                return Ok(false);
            }
            "Another node has this queue, and this one has yet to hear of it."
        }
    };
    Err(Kind::ServiceUnavailable.because(why))
}

/// Set a queue's policies, and wait until they are on disk. An empty value unsets one. The audit log says what the client `did`.
pub(crate) async fn set_policies(
    call: &Call,
    name: &QueueName,
    policies: &[Policy],
    unset: Unset,
    did: &str,
) -> Result<Vec<Missing>> {
    let settings = Vec::from_iter(policies.iter().map(Setting::of));
    let source = Source::Attributes { queue: &name.queue, did, unset };
    let change = match call.api.queues().change_policies(&settings, source, &call.author()).await {
        Err(bruit_queues::Error::TooManyPolicies) => return Err(no_room()),
        other => other?,
    };
    match change.is_saved {
        true => Ok(change.missing),
        false => Err(Kind::ServiceUnavailable
            .because("The change is not saved on this node yet. Check its disk, and try again.")),
    }
}

fn no_room() -> Error {
    let most = grouped(QUEUE_POLICIES_MAX as f64);
    Kind::OverLimit
        .because(format!("The mesh has room for {most} policies of queues. Delete some queues or tags."))
}

/// What a client did that has set these policies.
pub(crate) fn listing(name: &QueueName, policies: &[Policy]) -> String {
    let listed = Vec::from_iter(policies.iter().map(|it| format!("{}={}", it.key, it.value))).join(", ");
    format!("set the policies of the queue {name}: {listed}")
}

/// Change the policies of a queue that exists.
pub(crate) async fn change(
    call: &Call,
    name: &QueueName,
    policies: Vec<Policy>,
    did: &str,
) -> Result<Vec<Missing>> {
    if policies.is_empty() {
        return Ok(Vec::new());
    }
    set_policies(call, name, &policies, Unset::Forgotten, did).await
}
