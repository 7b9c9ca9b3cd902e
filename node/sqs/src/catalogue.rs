//! Whether a queue exists, and how a change to it reaches all nodes.
//!
//! Gossip takes a moment, and a client's next request may go to any node. So a change is answered once the others have heard of it.

use std::{collections::BTreeSet, time::Duration};

use bruit_admin::http::Endpoints;
use bruit_broker::{Policy, named_topic};
use bruit_gossip::{POLICIES_MAX, POLICY_MAX};
use bruit_wire::human::grouped;
use serde::{Deserialize, Serialize};

use crate::{
    access::Right,
    api::Api,
    call::Call,
    error::{Error, Kind, Result},
    name::QueueName,
    peers::{self, Question, Reply},
    settings::REDRIVE,
};

/// How long a node waits for gossip.
const PATIENCE: Duration = Duration::from_secs(3);
/// Most policies that the mesh may have when this API adds one. The rest is left to operators.
pub(crate) const QUEUE_POLICIES_MAX: usize = POLICIES_MAX / 4 * 3;
/// The same beside a node of 0.1.0, which drops the oldest of 16,384.
const OLDER_POLICIES_MAX: usize = 12_288;

/// Whether a node sees a queue as described.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Sees {
    name: String,
    exists: bool,
    /// Patterns, keys and values. An empty value stands for a policy that is unset.
    policies: Vec<[String; 3]>,
    /// Whether to wait for gossip.
    waits: bool,
}

impl Question for Sees {
    type Answer = bool;
    const PATH: &str = "/sqs/sees";
    const TIMEOUT: Duration = PATIENCE.saturating_add(Duration::from_millis(500));

    async fn answer(self, api: &Api) -> Result<bool> {
        let name = QueueName::parse(&self.name).ok_or_else(Error::no_queue)?;
        let holds = || {
            let followed = api.node().broker.policies();
            let is_followed = |[pattern, key, value]: &[String; 3]| {
                let found = followed.naming(name.topic()).find(|it| it.pattern == *pattern && it.key == *key);
                found.map_or("", |it| &it.value) == value
            };
            api.knows(&name) == self.exists && self.policies.iter().all(is_followed)
        };
        Ok(api.until(if self.waits { PATIENCE } else { Duration::ZERO }, holds).await)
    }
}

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
    let mesh = &api.node().mesh;
    let has_settled = api.until(PATIENCE, || mesh.has_settled() || api.knows(name)).await;
    let view = mesh.current_view().await;
    if view.knows_channel(name.topic(), name.channel()) {
        return Ok(true);
    }
    if !has_settled {
        return Err(Kind::ServiceUnavailable
            .because("This node has not reached its mesh yet, and does not know its queues."));
    }
    // Others may not have heard of the deletion yet.
    if view.channel_was_deleted(name.topic(), name.channel()) {
        return Ok(false);
    }

    let question = Sees { name: name.to_string(), exists: true, policies: Vec::new(), waits: false };
    let replies = peers::ask_all(api, peers::responsive(api), &question).await;
    if !replies.values().any(|reply| matches!(reply, Reply::Answered(Ok(true)))) {
        return Ok(false);
    }
    match api.until(PATIENCE, || api.knows(name)).await {
        true => Ok(true),
        false => Err(Kind::ServiceUnavailable
            .because("Another node has this queue, and this one has yet to hear of it.")),
    }
}

/// Set a queue's policies in the client's name, and wait until they are on disk. An empty value unsets one.
pub(crate) async fn set_policies(call: &Call, name: &QueueName, policies: &[Policy]) -> Result<()> {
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

    let longest =
        policies.iter().map(|it| it.pattern.len() + it.key.len() + it.value.len()).max().unwrap_or(0);
    let Some(room) = POLICY_MAX.checked_sub(longest) else {
        return Err(Kind::InvalidAttributeValue
            .because("The names of the queue and of its dead-letter queue are too long together."));
    };
    let author = Endpoints::author(&call.request);
    let fitting = author.char_indices().take_while(|(at, c)| at + c.len_utf8() <= room).map(|(_, c)| c);
    match mesh.set_policies(policies.to_vec(), &String::from_iter(fitting)).await {
        true => Ok(()),
        false => Err(Kind::ServiceUnavailable
            .because("The change is not saved on this node yet. Check its disk, and try again.")),
    }
}

/// Wait until all nodes that answer see whether a queue `exists`, and follow its `policies`.
pub(crate) async fn announce(api: &Api, name: &QueueName, exists: bool, policies: Vec<Policy>) {
    let policies = policies.into_iter().map(|it| [it.pattern, it.key, it.value]).collect();
    let question = Sees { name: name.to_string(), exists, policies, waits: true };
    // One that is late catches up by gossip.
    let _ = tokio::join!(biased; peers::ask_all(api, peers::responsive(api), &question), question.clone().answer(api));
}

/// Change the policies of a queue that exists, and audit that as what the client `did`.
pub(crate) async fn change(call: &Call, name: &QueueName, policies: Vec<Policy>, did: &str) -> Result<()> {
    if !policies.is_empty() {
        set_policies(call, name, &policies).await?;
        call.api.endpoints.record(&call.request, &name.queue, "policies set", did);
        announce(&call.api, name, true, policies).await;
    }
    Ok(())
}
