//! The actions that read and change a queue's attributes.

use std::collections::BTreeMap;

use bruit_http::reply::hinted;
use bruit_queues::Counts;
use bruit_wire::MeshMs;
use serde_json::json;

use crate::{
    access::Right,
    api::Api,
    call::{Answer, Call, Nothing},
    catalogue,
    error::{Error, Result},
    name::QueueName,
    requests::QueueRequest,
    settings::{Settings, unknown_attribute},
};

const COUNTS: [&str; 3] = [
    "ApproximateNumberOfMessages",
    "ApproximateNumberOfMessagesNotVisible",
    "ApproximateNumberOfMessagesDelayed",
];
/// Attributes that may be asked for, although a queue may not have them.
const OPTIONAL: [&str; 10] = [
    "All",
    "ContentBasedDeduplication",
    "DeduplicationScope",
    "FifoQueue",
    "FifoThroughputLimit",
    "KmsDataKeyReusePeriodSeconds",
    "KmsMasterKeyId",
    "Policy",
    "RedriveAllowPolicy",
    "RedrivePolicy",
];

/// GetQueueAttributes
pub(crate) async fn read(mut call: Call) -> Answer {
    let request: QueueRequest = call.read()?;
    let name = catalogue::named(&call, request.queue_url.as_deref(), |name| Right::Look(name)).await?;
    let asked = request.attribute_names.all("attribute names")?;
    let is_asked = |attribute: &str| asked.iter().any(|it| it == attribute || it == "All");

    let settings = Settings::of(&call.api.node().broker.policies(), &name);
    let mut all = BTreeMap::from_iter(settings.attributes(&name, &call.region()));
    let times = ["CreatedTimestamp", "LastModifiedTimestamp"].into_iter().zip(times_ms(&call.api, &name));
    all.extend(times.map(|(attribute, ms)| (attribute, (ms / 1000).to_string())));

    let is_known = |it: &str| all.contains_key(it) || OPTIONAL.contains(&it) || COUNTS.contains(&it);
    if let Some(unknown) = asked.iter().find(|it| !is_known(it)) {
        return Err(unknown_attribute(unknown));
    }
    let counts =
        if COUNTS.into_iter().any(is_asked) { count(&call, &name).await? } else { Counts::default() };
    all.extend(
        COUNTS.into_iter().zip([counts.waiting, counts.in_flight, counts.deferred].map(|it| it.to_string())),
    );
    all.retain(|attribute, _| is_asked(attribute));

    let answer =
        if all.is_empty() { call.reply(&Nothing {}) } else { call.reply(&json!({ "Attributes": all })) };
    let hint = "some nodes did not respond: their messages are counted as they were last known";
    Ok(hinted(answer?, counts.is_partial.then(|| hint.to_owned())))
}

/// When a queue was made, and when it was last changed.
fn times_ms(api: &Api, name: &QueueName) -> [u64; 2] {
    let (mesh, pattern) = (&api.node().mesh, name.queue.to_string());
    let view = mesh.view();
    let own = view
        .policies_naming(name.topic())
        .filter(|it| it.pattern == pattern && it.key != bruit_policy::SQS_HOME);
    let set_ms = Vec::from_iter(own.map(|policy| policy.set_ms));
    // A crash right after CreateQueue leaves the channel without a time, but its policies were saved before.
    let made_ms = mesh.names().made_ms(&name.in_mesh());
    let made_ms =
        made_ms.filter(|ms| *ms > MeshMs::ZERO).or(set_ms.iter().copied().min()).unwrap_or(MeshMs::ZERO);
    [made_ms.0, set_ms.into_iter().fold(made_ms, MeshMs::max).0]
}

/// Ask all nodes anew. Autoscalers poll these figures, and those of the web UI may be seconds old.
pub(crate) async fn count(call: &Call, name: &QueueName) -> Result<Counts> {
    Ok(call.api.queues().count(name.queue.clone()).await?)
}

/// SetQueueAttributes
pub(crate) async fn write(mut call: Call) -> Answer {
    let request: QueueRequest = call.read()?;
    let name = catalogue::named(&call, request.queue_url.as_deref(), |name| Right::Manage(name)).await?;
    let attributes = request.attributes.0.all("attributes")?;
    if attributes.is_empty() {
        return Err(Error::missing("Attribute.Name"));
    }
    let before = Settings::of(&call.api.node().broker.policies(), &name);
    let after = before.with(&name, &attributes)?;
    if after.redrive != before.redrive {
        check_target(&call, &name, &after).await?;
    }

    let policies = after.policies(&before, &name);
    let did = catalogue::listing(&name, &policies);
    let missing = catalogue::change(&call, &name, policies, &did).await?;
    call.reply_naming(missing, &Nothing {})
}

/// Fail if the settings name a dead-letter queue that cannot be one.
pub(crate) async fn check_target(call: &Call, name: &QueueName, settings: &Settings) -> Result<()> {
    let Some(target) = settings.redrive.as_ref().map(|redrive| &redrive.target) else { return Ok(()) };
    call.require(Right::PassOn(name, target))?;
    let reason = if target.topic() == name.topic() {
        "A queue cannot be its own dead-letter queue"
    } else if target.is_fifo() != name.is_fifo() {
        "Dead-letter queue must be same type of queue as the source"
    } else if !catalogue::exists(&call.api, target).await? {
        "Dead letter target does not exist"
    } else {
        return Ok(());
    };
    Err(Error::invalid("RedrivePolicy", target, reason))
}
