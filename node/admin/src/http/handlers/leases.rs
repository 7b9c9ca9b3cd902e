//! `/ack`, `/nack` and `/extend`: a worker's answers for pulled messages, at any node.
//!
//! Every node does for a receipt what it can. The one that a worker asks passes the rest on: first to the nodes that have
//! issued them, and then, for an ack, to those that serve the messages.

use std::{collections::BTreeSet, time::Duration};

use bruit_access::http_client::escaped;
use bruit_broker::millis;
use bruit_cluster::ask::{Missing, NORMAL, Question, Who};
use bruit_gossip::{Member, NodeId};
use bruit_http::{
    query::Query,
    reply::{self, Answer, ApiError},
};
use bruit_pull::{Outcome, Queue, Receipt, Via};
use http::StatusCode;
use serde::{Deserialize, Serialize};

use super::pull::{BATCH_MAX, lease, queue};
use crate::http::{HttpState, call::Call};

#[derive(Serialize, Deserialize)]
struct Settled {
    /// How many receipts were acted on.
    done: usize,
    /// The others. They hold no message any more.
    expired: Vec<String>,
}

/// `POST /ack?topic=&channel=&receipt=`
pub(crate) async fn ack(call: Call) -> Answer {
    settle(call, Outcome::Finish).await
}

/// `POST /nack?topic=&channel=&receipt=&delay=&dead=&error=`
pub(crate) async fn nack(call: Call) -> Answer {
    // The node that the worker has asked has applied its own limit.
    let longest = if call.is_from_peer() { Duration::MAX } else { call.state.config.limits.max_req_timeout };
    let delay = call.query.duration("delay", Duration::ZERO..=longest);
    let delay = delay.map_err(|error| error.because("--max-req-timeout sets the longest delay"))?;
    // A delay of 0 wins over the backoff, like any other that a worker names.
    let delay = delay.map_or(0, |delay| millis(delay).max(1));
    let is_dead = call.query.flag("dead", false);
    settle(call, if is_dead { Outcome::Reject { or_delay: delay } } else { Outcome::Requeue { delay } }).await
}

/// `POST /extend?topic=&channel=&receipt=&lease=`
pub(crate) async fn extend(call: Call) -> Answer {
    let queue = queue(&call.query)?;
    let lease = lease(&call.query, Duration::ZERO)?.unwrap_or_else(|| call.state.pulls.lease(&queue));
    settle(call, Outcome::Extend { lease }).await
}

async fn settle(call: Call, outcome: Outcome) -> Answer {
    let queue = queue(&call.query)?;
    let receipts = receipts(&call.query, &queue)?;
    call.refuse_body().await?;
    let left = match call.is_local() {
        true => call.state.pulls.settle(&queue, Via::Pull, &receipts, outcome),
        false => settle_in_mesh(&call.state, &queue, &receipts, outcome).await?,
    };
    // Peers do not get the text, so it is recorded once.
    if let Some(error) = call.query.text("error") {
        let rejects = matches!(outcome, Outcome::Reject { .. });
        for receipt in receipts.iter().filter(|receipt| !left.contains(receipt)) {
            call.state.pulls.errors.record(&queue, receipt, rejects, &error);
        }
    }
    let expired = left.iter().map(|receipt| receipt.to_text(&queue)).collect();
    Ok(reply::json(&Settled { done: receipts.len() - left.len(), expired }))
}

/// Answer for messages, wherever they are. Return the receipts that hold no message any more.
pub(crate) async fn settle_in_mesh(
    state: &HttpState,
    queue: &Queue,
    receipts: &[Receipt],
    outcome: Outcome,
) -> Result<Vec<Receipt>, ApiError> {
    let mut left = state.pulls.settle(queue, Via::Pull, receipts, outcome);
    if left.is_empty() {
        return Ok(left);
    }
    let issuers = left.iter().map(|receipt| receipt.issuer).collect();
    let silent = pass_on(state, (queue, outcome), issuers, &mut left).await;
    if outcome == Outcome::Finish {
        pass_on(state, (queue, outcome), servers(state, &left), &mut left).await;
    }

    // Such a lease may still hold, so it must not be called expired.
    let is_needed = |missing: &&Missing| left.iter().any(|receipt| receipt.issuer == missing.at.node);
    if let Some(Missing { at, why }) = silent.iter().find(is_needed) {
        let why = format!("{at} has handed out some of these messages, and {why}: try again");
        return Err(ApiError::sentence(StatusCode::SERVICE_UNAVAILABLE, why));
    }
    Ok(left)
}

/// The receipts of a request, each once, in an order in which neighbouring messages are finished together.
fn receipts(query: &Query, queue: &Queue) -> Result<Vec<Receipt>, ApiError> {
    let listed = query.first("receipt").unwrap_or_default();
    let texts = Vec::from_iter(listed.split(',').map(str::trim).filter(|text| !text.is_empty()));
    if !(1..=BATCH_MAX).contains(&(texts.len() as u64)) {
        let why = format!(
            "write receipt= into the URL, with 1 to {BATCH_MAX} receipts of /pull, separated by commas"
        );
        return Err(ApiError::invalid(why));
    }
    let parse = |(text, number): (&str, usize)| {
        Receipt::parse(text, queue).map_err(|why| {
            ApiError::invalid(format!(
                "receipt {number} {why} than {queue}: send it as /pull gave it. Nothing was done"
            ))
        })
    };
    let mut receipts = texts.into_iter().zip(1..).map(parse).collect::<Result<Vec<_>, _>>()?;
    receipts.sort_unstable();
    receipts.dedup();
    Ok(receipts)
}

/// The nodes that may serve these messages: their owners, and the replicas of owners that are away.
fn servers(state: &HttpState, receipts: &[Receipt]) -> BTreeSet<NodeId> {
    let view = state.mesh.view();
    let owners: BTreeSet<NodeId> = receipts.iter().map(|receipt| receipt.owner).collect();
    let replicas = owners.iter().flat_map(|owner| view.failover_nodes(*owner)).map(|member| member.peer.id);
    replicas.chain(owners.iter().copied()).collect()
}

/// Have those of `nodes` that are alive answer for the receipts that are `left`, and remove those that one of them has acted
/// on. Return the nodes that did not answer.
async fn pass_on(
    state: &HttpState,
    (queue, outcome): (&Queue, Outcome),
    nodes: BTreeSet<NodeId>,
    left: &mut Vec<Receipt>,
) -> Vec<Missing> {
    let view = state.mesh.view();
    let alive = Vec::from_iter(nodes.into_iter().filter(|id| view.member(*id).is_some_and(Member::is_live)));
    let texts = Vec::from_iter(left.iter().map(|receipt| receipt.to_text(queue)));
    let (path, more) = request_for(outcome);
    let (topic, channel) = (escaped(queue.topic.as_str()), escaped(queue.channel.as_str()));
    let query = &format!("topic={topic}&channel={channel}&receipt={}{more}", texts.join(","));
    let question = Question { method: "POST", path, query, timeout: NORMAL };
    let answers = state.mesh.ask::<Settled>(Who::Only(&alive), question).await;
    let is_left = |text: &String| answers.nodes.iter().all(|node| node.value.expired.contains(text));
    left.retain(|receipt| is_left(&receipt.to_text(queue)));
    answers.missing
}

/// The path and the further parameters with which another node is told an outcome.
fn request_for(outcome: Outcome) -> (&'static str, String) {
    let delay = |ms| if ms > 0 { format!("&delay={ms}ms") } else { String::new() };
    match outcome {
        Outcome::Finish => ("/ack", String::new()),
        Outcome::Unseen => ("/nack", String::new()),
        Outcome::Requeue { delay: ms } => ("/nack", delay(ms)),
        Outcome::Reject { or_delay } => ("/nack", format!("&dead=true{}", delay(or_delay))),
        Outcome::Extend { lease } => ("/extend", format!("&lease={lease}ms")),
    }
}
