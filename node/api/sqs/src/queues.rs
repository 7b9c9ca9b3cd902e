//! The actions that create, find, list, purge and delete queues.

use std::collections::BTreeSet;

use bruit_cluster::{ask::Missing, policies::Unset};
use bruit_delivery::dead_letters::dead_letter_channel;
use bruit_gossip::{Member, Name};
use bruit_policy::{Policies, Policy};
use bruit_queues::{Action, Asker};
use serde::Serialize;
use serde_json::json;

use crate::{
    access::Right,
    attributes::check_target,
    call::{Answer, Call, Nothing},
    catalogue,
    content::{DEDUPE, GROUP},
    error::{Error, Kind, Result},
    name::{CHANNEL, FULL_NAME, QUEUE_NAME_MAX, QueueName},
    requests::{QueueRequest, required, within},
    settings::{Settings, USUAL_RETENTION, channel_policy},
    tags,
};

/// Most queues in one answer.
const LISTED_MAX: u64 = 1000;
/// For how long a FIFO queue recognises a repeated send.
const DEDUPE_WINDOW: &str = "5m";

/// CreateQueue
pub(crate) async fn create(mut call: Call) -> Answer {
    let request: QueueRequest = call.read()?;
    let given = required(&request.queue_name, "QueueName")?;
    let attributes = request.attributes.0.all("attributes")?;
    let is_fifo = attributes.iter().any(|(attribute, _)| attribute == "FifoQueue");
    let name = QueueName::new(given).filter(|name| is_fifo || !name.is_fifo()).ok_or_else(|| {
        let reason = format!(
            "A name has 1 to {QUEUE_NAME_MAX} letters, digits, hyphens and underscores. That of a queue with the attribute FifoQueue ends in .fifo"
        );
        Error::invalid("QueueName", given, reason)
    })?;
    // Some clients create their queues at every start, with a token that may only use them.
    if !call.may(Right::Look(&name)) {
        call.require(Right::Manage(&name))?;
    }

    let exists = catalogue::exists(&call.api, &name).await?;
    let followed = call.api.node().broker.policies();
    let before = Settings::of(&followed, &name);
    let mut after = before.with(&name, &attributes)?;
    let mut policies = essential_policies(&call, &followed, &name);
    if exists {
        check_same(&before, &after, &name)?;
        let mut missing = Vec::new();
        // The channel may have been made in another way, or its first CreateQueue was cut short.
        if !policies.is_empty() {
            call.require(Right::Manage(&name))?;
            missing =
                catalogue::change(&call, &name, policies, &format!("completed the queue {name}")).await?;
        }
        // It may have been deleted beyond a partition. Only a client that could make the channel again may overrule that.
        if call.may(Right::Manage(&name)) || call.may(Right::Receive(&name)) {
            missing.extend(call.api.queues().confirm(&name.in_mesh()).await);
            if !has_reached_all(&call, &missing) {
                let own = own_policies(&call, &name);
                let names = Vec::from_iter(own.iter().map(|it| (it.pattern.as_str(), it.key.as_str())));
                call.api.node().mesh.policies().renew_policies(&names).await;
            }
        }
        return call.reply_naming(missing, &json!({ "QueueUrl": call.url_of(&name) }));
    }

    call.require(Right::Manage(&name))?;
    check_target(&call, &name, &after).await?;
    // Without it, an abandoned queue would fill the disk.
    after.retention.get_or_insert(USUAL_RETENTION);
    policies.extend(after.policies(&before, &name));
    // What tags say stays out of the audit log.
    let did = if policies.is_empty() {
        format!("tagged the queue {name}")
    } else {
        catalogue::listing(&name, &policies)
    };
    policies.extend(tags::policies_to_add(&followed, &name, request.tags)?);

    // The policies come first, so that they hold for the first message.
    let mut missing = catalogue::set_policies(&call, &name, &policies, Unset::Forgotten, &did).await?;
    for part in [Name::topic(name.queue.topic.clone()), name.in_mesh()] {
        missing.extend(call.api.queues().create(&part, &call.author()).await?);
    }
    call.reply_naming(missing, &json!({ "QueueUrl": call.url_of(&name) }))
}

/// Before a send: give a FIFO queue its policies if it has come about without a CreateQueue, and the client could call that.
pub(crate) async fn complete_fifo(call: &Call, name: &QueueName) -> Result<()> {
    if !name.is_fifo() {
        return Ok(());
    }
    let followed = call.api.node().broker.policies();
    // A node that has not met its mesh may only lack the news.
    if followed.asks_for_home(name.topic())
        || !call.api.node().mesh.members().has_settled()
        || !call.may(Right::Manage(name))
    {
        return Ok(());
    }

    // DeleteQueue unsets the policies after it has deleted the channel.
    call.api.check_still_there(name)?;
    let policies = essential_policies(call, &followed, name);
    Box::pin(catalogue::change(call, name, policies, &format!("completed the queue {name}"))).await.map(drop)
}

/// The policies without which a queue is not what its name says, as far as it lacks them.
fn essential_policies(call: &Call, followed: &Policies, name: &QueueName) -> Vec<Policy> {
    let (topic, mut policies) = (name.topic(), Vec::new());
    if name.name != topic {
        policies.push(channel_policy(name, FULL_NAME, name.name.clone()));
    }
    if name.is_fifo() {
        policies.push(channel_policy(name, "order", format!("by header:{GROUP}")));
        // Replicas have to keep finished messages too, or a new home would not recognise their repeats.
        let keeps_more = followed.about(topic, None).iter().any(|policy| policy.key == "keep");
        policies.extend(
            fifo_topic_policies(name).into_iter().filter(|policy| policy.key != "keep" || !keeps_more),
        );
        policies.push(call.api.node().homes.policy_of_fifo(&name.queue.topic));
    }
    policies.retain(|policy| {
        !followed.naming(topic).any(|it| it.pattern == policy.pattern && it.key == policy.key)
    });
    policies
}

fn fifo_topic_policies(name: &QueueName) -> [Policy; 2] {
    [("dedupe", format!("{DEDUPE_WINDOW} by header:{DEDUPE}")), ("keep", DEDUPE_WINDOW.to_owned())]
        .map(|(key, value)| Policy { pattern: name.topic().to_owned(), key: key.to_owned(), value })
}

/// Fail if a repeated CreateQueue gives an attribute that the queue does not have.
fn check_same(before: &Settings, after: &Settings, name: &QueueName) -> Result<()> {
    let [before, after] =
        [before, after].map(|settings| BTreeSet::from_iter(settings.in_effect().attributes(name, "")));
    let Some((attribute, _)) = before.symmetric_difference(&after).next() else { return Ok(()) };
    let why =
        format!("A queue already exists with the same name and a different value for attribute {attribute}");
    Err(Kind::QueueAlreadyExists.because(why))
}

/// GetQueueUrl
pub(crate) async fn url(mut call: Call) -> Answer {
    let request: QueueRequest = call.read()?;
    let name = QueueName::parse(required(&request.queue_name, "QueueName")?).ok_or_else(Error::no_queue)?;
    call.require(Right::Look(&name))?;
    catalogue::find(&call.api, &name).await?;
    call.reply(&json!({ "QueueUrl": call.url_of(&name) }))
}

/// PurgeQueue
pub(crate) async fn purge(mut call: Call) -> Answer {
    let request: QueueRequest = call.read()?;
    let name = catalogue::named(&call, request.queue_url.as_deref(), |name| Right::Manage(name)).await?;
    let missing = call
        .api
        .queues()
        .change(&name.in_mesh(), Action::Empty, &Asker::client(call.author()))
        .await?
        .report
        .missing;
    call.reply_naming(missing, &Nothing {})
}

/// DeleteQueue
pub(crate) async fn delete(mut call: Call) -> Answer {
    let request: QueueRequest = call.read()?;
    let name = catalogue::named(&call, request.queue_url.as_deref(), |name| Right::Manage(name)).await?;
    let view = call.api.node().mesh.current_view().await;
    let dead = dead_letter_channel(&name.queue.topic, &name.queue.channel);
    // In the order of their names, so the queue goes before its dead letters and adds none to them.
    let mut own = view.channels(name.topic());
    own.retain(|it| *it == name.queue.channel || Some(it) == dead.as_ref());
    let mut missing = call.api.queues().delete_channels(&name.queue.topic, &own, &call.author()).await?;

    let unset = |it| Policy { value: String::new(), ..it };
    let policies = Vec::from_iter(own_policies(&call, &name).into_iter().map(unset));
    let how = if has_reached_all(&call, &missing) { Unset::Forgotten } else { Unset::Retracted };
    let did = format!("unset the policies of the queue {name}");
    missing.extend(catalogue::set_policies(&call, &name, &policies, how, &did).await?);
    call.reply_naming(missing, &Nothing {})
}

/// The policies that DeleteQueue unsets. Defaults go with any deletion, so those that are left are of a later declaration.
fn own_policies(call: &Call, name: &QueueName) -> Vec<Policy> {
    let (pattern, of_fifo) = (name.queue.to_string(), fifo_topic_policies(name));
    let is_its = |it: &Policy| {
        it.pattern == pattern || (of_fifo.contains(it) && name.is_fifo() && name.channel() == CHANNEL)
    };
    let view = call.api.node().mesh.view();
    let all = view.policies_naming(name.topic()).cloned();
    let all = all.map(|bruit_gossip::Policy { pattern, key, value, .. }| Policy { pattern, key, value });
    all.filter(|it| is_its(it) && !it.is_default()).collect()
}

/// Whether every member has followed a change. One that is away is `missing` only if it had the topic.
fn has_reached_all(call: &Call, missing: &[Missing]) -> bool {
    let mesh = &call.api.node().mesh;
    missing.is_empty() && mesh.members().has_settled() && mesh.view().members().iter().all(Member::is_live)
}

#[derive(Serialize)]
struct Page {
    #[serde(rename = "QueueUrls", skip_serializing_if = "Vec::is_empty")]
    urls: Vec<String>,
    #[serde(rename = "NextToken", skip_serializing_if = "Option::is_none")]
    next_token: Option<String>,
}

/// ListQueues. It answers before the node has reached its mesh, since health checks wait for it.
pub(crate) async fn list(mut call: Call) -> Answer {
    let request: QueueRequest = call.read()?;
    call.require(Right::Token)?;
    let view = call.api.node().mesh.current_view().await;
    let prefix = request.queue_name_prefix.as_deref().unwrap_or_default();
    let topics = view.topics();
    let queues = topics.iter().filter(|topic| view.knows_channel(topic.as_str(), CHANNEL));
    let names = queues.filter_map(|topic| call.api.name_of(topic.as_str(), CHANNEL));
    let names = names.filter(|name| name.name.starts_with(prefix) && call.may(Right::Look(name)));
    call.reply(&page(&call, &request, names)?)
}

/// ListDeadLetterSourceQueues
pub(crate) async fn list_sources(mut call: Call) -> Answer {
    let request: QueueRequest = call.read()?;
    let name = catalogue::named(&call, request.queue_url.as_deref(), |name| Right::Inspect(name)).await?;
    let Page { urls, next_token } =
        page(&call, &request, catalogue::sources_of(&call.api, &name).into_iter())?;
    let mut answer = json!({ "queueUrls": urls });
    next_token.into_iter().for_each(|token| answer["NextToken"] = token.into());
    call.reply(&answer)
}

/// The token is the last name, so queues that come and go between two pages do no harm.
fn page(call: &Call, request: &QueueRequest, names: impl Iterator<Item = QueueName>) -> Result<Page> {
    let most = within(request.max_results, "MaxResults", 1..=LISTED_MAX)?;
    let after = request.next_token.as_deref().unwrap_or_default();
    let mut names =
        Vec::from_iter(names.map(|name| (name.to_string(), name)).filter(|(text, _)| text.as_str() > after));
    names.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));

    let has_more = most.is_some_and(|most| names.len() as u64 > most);
    names.truncate(most.unwrap_or(LISTED_MAX) as usize);
    let next_token = names.last().filter(|_| has_more).map(|(text, _)| text.clone());
    Ok(Page { urls: names.iter().map(|(_, name)| call.url_of(name)).collect(), next_token })
}
