//! `/ack`, `/nack` and `/extend`: a worker's answers for pulled messages, at any node.

use std::time::Duration;

use axum::response::IntoResponse;
use bruit_broker::millis;
use bruit_delivery::queue::leases::Outcome;
use bruit_http::{
    query::Query,
    reply::{self, Answer, ApiError},
};
use bruit_policy::{Backoff, LEASE_MAX};
use bruit_pull::{Fate, Queue, Receipt, Settled, Via};
use bruit_queues::Error;
use bruit_wire::refusal::Code;

use crate::http::call::Call;

/// Most messages in one answer, and receipts in one request.
pub(crate) const BATCH_MAX: u64 = 100;

/// `POST /ack?topic=&channel=&receipt=`
pub(crate) async fn ack(call: Call) -> Answer {
    settle(call, Outcome::Finish).await
}

/// `POST /nack?topic=&channel=&receipt=&delay=&backoff=&dead=&error=&unseen=`
pub(crate) async fn nack(call: Call) -> Answer {
    // The node that the worker has asked has applied its own limit.
    let limits = &call.state.config.limits;
    let (longest, hint) = match call.query.flag("unseen", false) {
        _ if call.is_from_peer() => (Duration::MAX, ""),
        true => (limits.max_req_timeout, "--max-req-timeout sets the longest delay with unseen"),
        false => (limits.max_retry_delay(), "--max-schedule sets the longest delay"),
    };
    let delay = match call.query.duration("delay", Duration::ZERO..=longest) {
        Err(error) if call.query.duration("delay", longest..=Duration::MAX).is_ok() => {
            return Ok(error
                .because(hint)
                .with_refusal(Code::DelayTooLong.with_limit(millis(longest)))
                .into_response());
        }
        delay => delay.map_err(|error| error.because(hint))?,
    };
    // A delay of 0 wins over the backoff, like any other that a worker names.
    let delay = delay.map_or(0, |delay| millis(delay).max(1));
    if call.query.flag("unseen", false) {
        let delay = u32::try_from(delay).unwrap_or(u32::MAX);
        return settle(call, if delay > 1 { Outcome::Postpone { delay } } else { Outcome::Unseen }).await;
    }
    let delay = if delay == 0 && call.query.flag("backoff", false) { default_backoff(&call)? } else { delay };
    let is_dead = call.query.flag("dead", false);
    settle(call, if is_dead { Outcome::Reject { or_delay: delay } } else { Outcome::Requeue { delay } }).await
}

/// The delay for a channel without the policy `backoff`, by the message that has failed least often. 0 leaves it to that policy.
fn default_backoff(call: &Call) -> Result<u64, ApiError> {
    let queue = queue(&call.query)?;
    if call.state.broker.policies().backoff(queue.topic.as_str(), queue.channel.as_str()).is_some() {
        return Ok(0);
    }
    let delay = |it: &Receipt| Backoff::DEFAULT.delay(it.owners_id().sequence(), it.attempts);
    Ok(receipts(&call.query, "receipt", 1, &queue)?.iter().map(delay).min().unwrap_or(0))
}

/// `POST /extend?topic=&channel=&receipt=&lease=`
pub(crate) async fn extend(call: Call) -> Answer {
    let queue = queue(&call.query)?;
    let lease = lease(&call.query, Duration::ZERO)?.unwrap_or_else(|| call.state.pulls.lease(&queue));
    settle(call, Outcome::Extend { lease }).await
}

async fn settle(call: Call, outcome: Outcome) -> Answer {
    let queue = queue(&call.query)?;
    let receipts = receipts(&call.query, "receipt", 1, &queue)?;
    call.refuse_body().await?;
    let (pulls, mut answer) = (&call.state.pulls, bruit_pull::Answer::new(&queue, Via::Pull, outcome));
    if call.is_from_peer() {
        answer.takes_late = call.query.flag("late", answer.takes_late);
        return Ok(reply::json(&Settled::of(&queue, &receipts, &pulls.answer_here(answer, &receipts).await)));
    }

    let fates = match call.is_local() {
        true => pulls.answer_here(answer, &receipts).await,
        false => pulls.answer(answer, &receipts).await.whole().map_err(Error::from)?,
    };
    if let Some(error) = call.query.text("error") {
        let rejects = matches!(outcome, Outcome::Reject { .. });
        for (receipt, _) in receipts.iter().zip(&fates).filter(|(_, fate)| **fate == Fate::Done) {
            match outcome {
                Outcome::Unseen | Outcome::Postpone { .. } => {
                    pulls.errors.record_unseen(&queue, receipt, &error)
                }
                _ => pulls.errors.record(&queue, receipt, rejects, &error),
            }
        }
    }
    Ok(reply::json(&for_worker(&queue, &receipts, &fates)))
}

pub(super) fn for_worker(queue: &Queue, receipts: &[Receipt], fates: &[Fate]) -> Settled {
    Settled { fates: Vec::new(), ..Settled::of(queue, receipts, fates) }
}

/// The receipts in a parameter, of which it needs at `least` so many. Each comes once, in an order in which neighbouring messages
/// are finished together.
pub(super) fn receipts(
    query: &Query,
    key: &str,
    least: u64,
    queue: &Queue,
) -> Result<Vec<Receipt>, ApiError> {
    let listed = query.get(key).unwrap_or_default();
    let texts = Vec::from_iter(listed.split(',').map(str::trim).filter(|text| !text.is_empty()));
    if !(least..=BATCH_MAX).contains(&(texts.len() as u64)) {
        let why = format!(
            "write {key}= into the URL, with {least} to {BATCH_MAX} receipts of /pull, separated by commas"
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

/// The channel that a request names. It need not exist.
pub(super) fn queue(query: &Query) -> Result<Queue, ApiError> {
    Ok(Queue { topic: query.name("topic")?, channel: query.name("channel")? })
}

/// The lease that a request names, in ms.
pub(super) fn lease(query: &Query, shortest: Duration) -> Result<Option<u32>, ApiError> {
    let lease = query.duration("lease", shortest..=Duration::from_millis(LEASE_MAX))?;
    Ok(lease.map(|lease| millis(lease) as u32))
}
