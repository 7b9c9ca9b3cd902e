//! `/pull`: messages for workers that speak only HTTP. `leases` takes their answers.

use std::{collections::BTreeMap, pin::pin, time::Duration};

use bruit_access::places::Holder;
use bruit_broker::millis;
use bruit_gossip::Name;
use bruit_http::{
    query::Query,
    reply::{self, Answer, ApiError},
    sidecar::{PUSHES, Terms, WAITS},
};
use bruit_pull::{HeadStart, Leased, Progress, Pull, Queue, Resumed, Settled};
use bruit_queues::Error;
use bruit_queues::messages::message::{JSON_OVERHEAD, Message};
use bruit_wire::nsq::MessageView;
use serde::Serialize;
use tokio::time::Instant;

use super::leases::{self, BATCH_MAX, lease, queue};
use crate::http::{HttpState, call::Call};

/// How long a pull waits by default, and at most. Proxies give up after a minute.
pub(super) const WAIT: Duration = Duration::from_secs(10);
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(60);
/// The header with which a worker asks for its channel's defaults.
const DEFAULTS: &str = "bruit-defaults";
/// The header with the last deletion of its queue that a worker knows of. After a later one, it has to declare the queue again.
const LAST_DELETION: &str = "bruit-last-deletion";
/// The header with which the worker of an ephemeral channel says how far it has got.
const BOOKMARK: &str = "bruit-bookmark";

#[derive(Default, Serialize)]
struct Pulled {
    messages: Vec<PulledMessage>,
    #[serde(skip_serializing_if = "Option::is_none")]
    terms: Option<Terms>,
    #[serde(skip_serializing_if = "Option::is_none")]
    acked: Option<Settled>,
    #[serde(skip_serializing_if = "Option::is_none")]
    defaults: Option<BTreeMap<String, String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    last_deletion: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    bookmark: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    missed: Option<u64>,
}

#[derive(Serialize)]
struct PulledMessage {
    #[serde(flatten)]
    message: Message,
    /// Whether its last attempt has ended without an answer.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    unanswered: bool,
}

/// `POST /pull?topic=&channel=&n=&wait=&lease=&ack=`
pub(crate) async fn pull(call: Call) -> Answer {
    let (state, query) = (&call.state, &call.query);
    let queue = queue(query)?;
    let mut pull = Pull {
        messages: count(query)?,
        bytes: usize::MAX,
        whole_keys: false,
        wait: query.duration("wait", Duration::ZERO..=WAIT_MAX)?.unwrap_or(WAIT),
        lease: lease(query, Duration::from_millis(1))?.unwrap_or_else(|| state.pulls.lease(&queue)),
    };
    let acks = query.get("ack").map(|_| leases::receipts(query, "ack", 0, &queue)).transpose()?;
    // The server notices that a client has hung up only once it has read the whole request.
    call.refuse_body().await?;
    if call.request.headers.contains_key(WAITS) {
        return stay(&call, &queue);
    }
    let terms = call.request.headers.contains_key(PUSHES).then(|| terms(state, &queue));
    let name = || Name::channel(queue.topic.clone(), queue.channel.clone());
    let defaults =
        call.request.headers.contains_key(DEFAULTS).then(|| call.queues().defaults_in_force(&name()));
    let known_deletion = call.request.headers.get(LAST_DELETION).and_then(|it| rank(it.to_str().ok()?));
    // Before the acks, which may be for a channel that has to come back first.
    let resumed = resume(&call, &queue)?;
    if resumed.as_ref().is_some_and(Resumed::is_new) {
        pull.wait = Duration::ZERO;
    }
    let holder = Holder::of(call.grant());
    // The request's head would keep a read buffer alive for as long as the pull waits.
    let (caller, state) = (call.caller(), call.into_state());
    state.watch.callers.note_pull(&caller, &queue, &[]);

    // First these: under `order` or `concurrency`, the next message waits for them.
    let (mut acked, mut head_start) = (None, HeadStart::default());
    if let Some(receipts) = acks {
        let began = Instant::now();
        let answered;
        (answered, head_start) = state.pulls.finish_before_pull(&queue, &receipts, pull.messages).await;
        acked = Some(leases::for_worker(&queue, &receipts, &answered.whole().map_err(Error::from)?));
        pull.wait = pull.wait.saturating_sub(began.elapsed());
    }
    let last_deletion = known_deletion.and_then(|known| deletion_after(&state, &name(), known));
    let mut pulled = Pulled { terms, acked, defaults, last_deletion, ..Pulled::default() };
    if pulled.last_deletion.is_some() {
        // Pulling would create the channel without its defaults.
        return Ok(reply::json(&pulled));
    }
    let pulling = pin!(state.front.queues.pull(&holder, &queue, pull));
    let leased = match head_start.pass_to(pulling).await {
        Err(error @ Error::TooManyPulls) => return Ok(reply::turned_away(error.into())),
        leased => leased?,
    };
    state.watch.callers.note_leases(&caller, &queue, &leased, pull.lease);

    if let Some(resumed) = resumed {
        let deletion = deletion_after(&state, &Name::topic(queue.topic.clone()), 0).and_then(|it| rank(&it));
        let (progress, missed) = resumed.advance(deletion).map_err(Error::from)?;
        (pulled.bookmark, pulled.missed) = (Some(progress.to_string()), (missed > 0).then_some(missed));
    }
    pulled.messages = leased.iter().filter_map(|leased| message(&state, &queue, leased)).collect();
    let mut json = Vec::with_capacity(leased.iter().map(|leased| leased.frame.len() + JSON_OVERHEAD).sum());
    serde_json::to_writer(&mut json, &pulled).map_err(|_| ApiError::internal())?;
    Ok(reply::json_bytes(state.front.output(json)))
}

/// Keep the consumer of a sidecar whose application is down, so that the policy `unused` spares its channel. This creates none.
fn stay(call: &Call, queue: &Queue) -> Answer {
    if call.state.mesh.names().admit_consumer(&Name::channel(queue.topic.clone(), queue.channel.clone())) {
        call.state.pulls.renew(queue).map_err(Error::from)?;
    }
    Ok(reply::json(&Pulled::default()))
}

/// `POST /unsubscribe?topic=&channel=`
pub(crate) async fn unsubscribe(call: Call) -> Answer {
    let queue = queue(&call.query)?;
    call.refuse_body().await?;
    Ok(reply::json(&serde_json::json!({ "unsubscribed": call.state.pulls.unsubscribe(&queue) })))
}

/// Subscribe from the request's bookmark, if it has one. Other channels keep their place themselves.
fn resume(call: &Call, queue: &Queue) -> Result<Option<Resumed>, ApiError> {
    let Some(header) = call.request.headers.get(BOOKMARK).filter(|_| queue.channel.is_ephemeral()) else {
        return Ok(None);
    };
    let progress = header.to_str().unwrap_or_default().parse::<Progress>();
    let progress = progress.map_err(|why| ApiError::invalid(why.to_string()))?;
    Ok(Some(call.state.pulls.resume(queue, progress).map_err(Error::from)?))
}

fn deletion_after(state: &HttpState, name: &Name, known: u64) -> Option<String> {
    let last = state.mesh.view().last_deletion(name).to_string();
    (rank(&last)? > known).then_some(last)
}

/// Orders deletions by their text, so that a node that has yet to hear of the latest reports no earlier one.
fn rank(deletion: &str) -> Option<u64> {
    u64::from_str_radix(deletion, 16).ok()
}

fn terms(state: &HttpState, queue: &Queue) -> Terms {
    let policies = state.broker.policies();
    let (topic, channel) = (queue.topic.as_str(), queue.channel.as_str());
    let backoff = policies.backoff(topic, channel);
    Terms {
        lease: state.pulls.lease(queue),
        backoff: backoff.map(|it| (it.first, it.longest)),
        longest_delay: millis(state.config.limits.max_req_timeout),
        is_ordered: policies.order(topic, channel).is_some(),
        has_concurrency: policies.throttle(topic, channel).is_some_and(|it| it.concurrency.is_some()),
    }
}

fn message(state: &HttpState, queue: &Queue, Leased { frame, receipt }: &Leased) -> Option<PulledMessage> {
    let mut message = Message::new(&MessageView::parse_frame(frame)?, usize::MAX);
    // Workers need not test for it.
    message.headers.get_or_insert_default();
    Some(PulledMessage {
        message: Message { attempts: receipt.attempts, receipt: Some(receipt.to_text(queue)), ..message },
        unanswered: state.pulls.follows_unanswered(queue, receipt),
    })
}

fn count(query: &Query) -> Result<u64, ApiError> {
    match query.number("n").unwrap_or(1) {
        count @ 1..=BATCH_MAX => Ok(count),
        count => Err(ApiError::invalid(format!("n={count} is out of range: write 1 to {BATCH_MAX}"))),
    }
}
