//! Whether a queue exists, and changes to its policies. Those return the nodes that do not follow yet.

use std::collections::BTreeSet;

use bruit_broker::{Policy, named_topic};
use bruit_cluster::ask::Missing;
use bruit_gossip::POLICIES_MAX;
use bruit_queues::Existence;
use bruit_wire::human::grouped;

use crate::{
    access::Right,
    api::Api,
    call::Call,
    error::{Error, Kind, Result},
    name::QueueName,
    peers,
    sees::{PATIENCE, announce, is_seen_elsewhere},
    settings::REDRIVE,
};

/// Most policies that the mesh may have when this API adds one. The rest is left to operators.
pub(crate) const QUEUE_POLICIES_MAX: usize = POLICIES_MAX / 4 * 3;
/// The same beside a node of 0.1.0, which drops the oldest of 16,384.
const OLDER_POLICIES_MAX: usize = 12_288;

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

/// Set a queue's policies in the client's name, and wait until they are on disk. An empty value unsets one.
pub(crate) async fn set_policies(call: &Call, name: &QueueName, policies: &[Policy]) -> Result<Vec<Missing>> {
    let mesh = &call.api.node().mesh;
    let view = mesh.view();
    let is_new = |policy: &&Policy| {
        !policy.value.is_empty()
            && !view
                .policies_naming(name.topic())
                .any(|it| it.pattern == policy.pattern && it.key == policy.key)
    };
    let added = policies.iter().filter(is_new).count();
    let has_older = view.members().iter().any(|member| peers::is_older(&view, member));
    let (most, advice) =
        if has_older { (OLDER_POLICIES_MAX, ", or upgrade all nodes") } else { (QUEUE_POLICIES_MAX, "") };
    if added > 0 && view.policies().len() + added > most {
        let why = format!(
            "The mesh has room for {} policies of queues. Delete some queues or tags{advice}.",
            grouped(most as f64)
        );
        return Err(Kind::OverLimit.because(why));
    }

    let change = call.api.queues().set_policies(policies, &call.author()).await?;
    match change.is_saved {
        true => Ok(change.missing),
        false => Err(Kind::ServiceUnavailable
            .because("The change is not saved on this node yet. Check its disk, and try again.")),
    }
}

/// Change the policies of a queue that exists, and audit that as what the client `did`.
pub(crate) async fn change(
    call: &Call,
    name: &QueueName,
    policies: Vec<Policy>,
    did: &str,
) -> Result<Vec<Missing>> {
    if policies.is_empty() {
        return Ok(Vec::new());
    }
    let missing = set_policies(call, name, &policies).await?;
    call.record(name, "policies set", did);
    announce(&call.api, name, true, policies).await;
    Ok(missing)
}
