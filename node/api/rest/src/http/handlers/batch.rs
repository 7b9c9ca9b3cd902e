//! `/publish/batch`: many messages in one request, each with its own headers and time.

use bruit_fetch::message_headers::{
    batch::{self, Entry},
    is_deliberate,
};
use bruit_http::{
    local::Checked,
    reply::{self, Answer, ApiError},
};
use bruit_queues::PublishKind;
use bruit_wire::{
    TopicName,
    refusal::{Code, Refusal},
};
use http::HeaderName;
use serde::Serialize;

use super::publish::{Published, answer, due, key_hint, refusal, schedule, unforged};
use crate::http::call::Call;

static TOO_MANY: ApiError = ApiError::too_large("the body is beyond --max-body-size: send fewer messages");

const TRACE: &str = "traceparent";
/// The field in which a message names its time.
const AT: &[u8] = br#""at""#;

#[derive(Serialize)]
struct Response {
    messages: Vec<Published>,
}

/// `POST /publish/batch?topic=`
pub(crate) async fn publish(call: Call) -> Answer {
    let (state, limits) = (&call.state, &call.state.config.limits);
    let topic: TopicName = call.query.name("topic")?;
    let body = call.body(limits.max_body_size, &TOO_MANY).await;
    let body = body.map_err(|error| error.with_body_limit(limits.max_body_size))?;

    // A search is enough here, since a false match only waits in vain.
    if state.mesh.is_clock_unchecked() && body.windows(AT.len()).any(|it| it == AT) {
        state.mesh.until_clock_checked().await;
    }

    // Only then is the body decoded, so that no second copy of it waits outside the budget for bodies.
    let publisher = state.front.queues.publisher(&topic).await;
    let mut entries = batch::parse(&body).map_err(|batch::Invalid { why, index }| {
        ApiError::invalid(why).with_refusal(Refusal { index, ..Code::Invalid.into() })
    })?;
    let now_ms = state.broker.clock().mesh_ms().0;
    let count = entries.len();
    if call.is_check_only() {
        let dues = admit(&call, &topic, &mut entries, |delay, at| due(delay, at, limits, now_ms))?;
        let list = reply::json(&Response { messages: (0..count).map(|_| Published::default()).collect() });
        let success = reply::hinted(list, header_hint(&call).or_else(|| trace_hint(&call, &entries)));
        return Ok(Checked::new(&topic, entries.iter().map(Entry::content).zip(dues)).with_response(success));
    }

    let delays = admit(&call, &topic, &mut entries, |delay, at| schedule(delay, at, limits, now_ms))?;
    let hint = header_hint(&call).or_else(|| key_hint(state, &topic, entries.first()?.headers.headers()));
    let hint = hint.or_else(|| trace_hint(&call, &entries));
    let durable =
        publisher.publish(&topic, PublishKind::Numbered, entries.iter().map(Entry::content).zip(delays));
    drop(entries);

    let outcome = durable.await;
    if outcome.is_ok() {
        state.watch.callers.note_publish(&call.caller(), count);
    }
    let hint = hint.filter(|_| outcome.is_ok());
    let list = |accepted| {
        reply::json(&Response { messages: (0..count).map(|it| Published::of(&accepted, it)).collect() })
    };
    Ok(reply::hinted(answer(outcome, list), hint))
}

/// The request's headers belong to no message. As the key of each, its `Idempotency-Key` would make all but one a duplicate.
fn header_hint(call: &Call) -> Option<String> {
    call.request.headers.keys().map(HeaderName::as_str).find(|name| is_deliberate(name)).map(ignored)
}

/// Instrumented HTTP adds a trace to every request, which is no loss if the messages have their own.
fn trace_hint(call: &Call, entries: &[Entry]) -> Option<String> {
    let is_lost =
        call.request.headers.contains_key(TRACE) && entries.first()?.headers.headers().get(TRACE).is_none();
    is_lost.then(|| ignored(TRACE))
}

fn ignored(name: &str) -> String {
    format!("the header {name} was ignored: in a batch, each message has its own in the field headers")
}

/// Check each message as `/publish` does, and return what `when` makes of its `delay` and `at`.
fn admit<T>(
    call: &Call,
    topic: &TopicName,
    entries: &mut [Entry],
    when: impl Fn(Option<&str>, Option<&str>) -> Result<T, ApiError>,
) -> Result<Vec<T>, ApiError> {
    let check = call.state.front.queues.router.check(topic);
    let checked = entries.iter_mut().enumerate().map(|(index, entry)| {
        // For people, and for programs behind a proxy that strips the index.
        let numbered = |error: ApiError| ApiError {
            message: format!("message {}: {}", index + 1, error.message).into(),
            ..error.at(index)
        };
        entry.headers = unforged(call, std::mem::take(&mut entry.headers));
        check.messages(std::iter::once(entry.content())).map_err(|why| numbered(refusal(why)))?;
        when(entry.delay.as_deref(), entry.at.as_deref()).map_err(numbered)
    });
    checked.collect()
}
