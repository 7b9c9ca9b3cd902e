//! Publishing over HTTP: NSQ's `/pub` and `/mpub`, and `/publish`, which also takes headers and a time.

use std::{fmt::Display, iter, time::Duration};

use axum::response::{IntoResponse, Response};
use bruit_broker::{Limits, millis};
use bruit_fetch::message_headers;
use bruit_http::{
    front::FORWARDED,
    local::{Checked, Due},
    query::Query,
    reply::{self, Answer, ApiError},
};
use bruit_journal::admission::Refused;
use bruit_policy::Dedupe;
use bruit_queues::messages::time;
use bruit_queues::{Accepted, PublishKind};
use bruit_watch::watch::callers::Caller;
use bruit_wire::{
    MessageId, TopicName,
    auth::Scope,
    nsq::{Content, HeaderBlock, Headers},
    parse_duration,
    refusal::Code,
    show_duration,
};
use http::{StatusCode, header::CONTENT_ENCODING};
use serde::Serialize;

use crate::http::{HttpState, call::Call};

const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];
/// A clock that shows less has not been set: 1 January 2026, in milliseconds since 1970.
const CLOCK_MIN_MS: u64 = 1_767_225_600_000;

/// The response of `/publish`.
#[derive(Default, Serialize)]
pub(super) struct Published {
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    duplicate: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    routed: Option<usize>,
}

impl Published {
    /// What has become of the message at this index of a publish.
    pub(super) fn of(accepted: &Accepted, index: usize) -> Self {
        let place = accepted.places.get(index);
        let stored = place.filter(|place| !place.is_repeat);
        Self {
            id: stored.map(|place| MessageId::new(place.owner.tag(), place.sequence).to_string()),
            duplicate: place.and_then(|place| place.is_repeat.then_some(true)),
            routed: None,
        }
    }
}

/// `POST /pub?topic=&defer=`: the body is one message.
pub(crate) async fn publish(call: Call) -> Answer {
    let limits = &call.state.config.limits;
    let limit = call.state.front.queues.router.size_limit();
    // The body of the refusal has to be nsqd's, so headers name the limit.
    let body =
        call.body(limit.bytes, &reply::MSG_TOO_BIG).await.map_err(|error| match error.refusal.code {
            Code::MessageTooLarge => {
                error.because(message_may_have(limit.bytes)).with_refusal(limit.exceeded().refusal())
            }
            _ => error,
        })?;
    if body.is_empty() {
        return Err(ApiError::bad("MSG_EMPTY"));
    }
    // Like nsqd, judge the body before the query.
    let query = &Query::of(&call.request.uri)?;
    let topic = topic_name(query)?;
    let delay = delay(query, limits)?;
    store(&call, &topic, iter::once(&*body), delay).await
}

/// `POST /mpub?topic=&binary=&defer=`: the body holds many messages, stored together or not at all.
pub(crate) async fn multi_publish(call: Call) -> Answer {
    let (state, limits) = (&call.state, &call.state.config.limits);
    let query = &call.query;
    let topic = topic_name(query)?;
    let delay = delay(query, limits)?;
    let most = limits.max_body_size;
    let body = call.body(most, &reply::BODY_TOO_BIG).await.map_err(|error| match error.refusal.code {
        Code::BodyTooLarge => {
            error.because(format!("the body may have {most} bytes (--max-body-size)")).with_body_limit(most)
        }
        _ => error,
    })?;
    if body.starts_with(&GZIP_MAGIC) && call.request.headers.contains_key(CONTENT_ENCODING) {
        let why = "a compressed body cannot be split into messages: send it uncompressed, or as one message to /publish";
        return Err(ApiError::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, why));
    }
    let check = state.front.queues.router.check(&topic).worded(message_may_have);
    if is_binary(query) {
        let messages = framed(&body, limits)?;
        let checked = check.messages(messages.clone().map(Content::from));
        checked.map_err(|why| bad_message(&why).with_refusal(why.refusal()))?;
        return store(&call, &topic, messages, delay).await;
    }
    let mut lines = lines(&body).peekable();
    let checked = check.messages(lines.clone().map(Content::from));
    checked.map_err(|why| reply::MSG_TOO_BIG.clone().because(why.to_string()).with_refusal(why.refusal()))?;
    if lines.peek().is_none() {
        // There is nothing to store, but the topic is created, as in nsqd.
        let created = state.broker.topic_or_create(&topic);
        return created.map(|_| reply::text("OK")).map_err(refusal);
    }
    store(&call, &topic, lines, delay).await
}

/// `POST /publish?topic=&delay=&at=`: the body is one message, and some of the request's headers are its headers.
pub(crate) async fn publish_with_headers(call: Call) -> Answer {
    let (state, limits) = (&call.state, &call.state.config.limits);
    let topic: TopicName = call.query.name("topic")?;
    let block = message_headers::from_http(&call.request.headers).map_err(ApiError::invalid)?;
    let block = unforged(&call, block);
    let headers = block.headers();
    let limit = state.front.queues.router.size_limit();
    let room = limit.bytes.saturating_sub(headers.as_bytes().len());
    let body = call.body(room, &reply::MSG_TOO_BIG).await;
    let body = body.map_err(|error| {
        if error.status == StatusCode::PAYLOAD_TOO_LARGE { refusal(limit.exceeded()) } else { error }
    })?;
    let content = Content { headers, body: &body };
    if content.is_void() {
        return Err(ApiError::bad("the message is empty: send it as the body of the request"));
    }

    let [delay, at] = ["delay", "at"].map(|key| call.query.get(key));
    if at.is_some() && state.mesh.is_clock_unchecked() {
        state.mesh.until_clock_checked().await;
    }
    let publisher = state.front.queues.publisher(&topic).await;
    // Only now, or the time that the body and the waits have taken would be added to `at`.
    let now_ms = state.broker.clock().mesh_ms().0;
    if call.is_check_only() {
        let due = due(delay.as_deref(), at.as_deref(), limits, now_ms)?;
        return Ok(Checked::new(&topic, [(content, due)]).with_response(reply::json(&Published::default())));
    }
    let delay = schedule(delay.as_deref(), at.as_deref(), limits, now_ms)?;
    let outcome = publisher.publish(&topic, PublishKind::Numbered, iter::once((content, delay))).await;
    if outcome.is_ok() {
        state.watch.callers.note_publish(&call.caller(), 1);
    }
    let hint = key_hint(state, &topic, headers).filter(|_| outcome.is_ok());
    let response =
        answer(outcome, |it| reply::json(&Published { routed: it.targets, ..Published::of(&it, 0) }));
    Ok(reply::hinted(response, hint))
}

/// Leave out the headers that only nodes, administrators or buffers may write.
pub(super) fn unforged(call: &Call, block: HeaderBlock) -> HeaderBlock {
    let is_trusted = call.grant().is_none_or(|grant| grant.may(Scope::Admin));
    let block = block.headers().without_vouched().filter(|_| !is_trusted).unwrap_or(block);
    Dedupe::without_time(block.headers())
        .filter(|_| !call.request.headers.contains_key(FORWARDED))
        .unwrap_or(block)
}

fn message_may_have(bytes: usize) -> String {
    format!("a message may have {bytes} bytes (--max-msg-size)")
}

fn bad_message(limit: &impl Display) -> ApiError {
    ApiError::too_large("BAD_MESSAGE")
        .because(format!("a length is 0, too large, or more than follows: {limit}"))
}

/// The hint for an idempotency key that no policy looks at.
pub(super) fn key_hint(state: &HttpState, topic: &TopicName, headers: Headers<'_>) -> Option<String> {
    headers.get("idempotency-key")?;
    let hint =
        "Idempotency-Key drops repeats only under a policy such as dedupe=\"5m by header:idempotency-key\"";
    state.broker.policies().dedupe(topic.as_str()).is_none().then(|| hint.to_owned())
}

/// How long from now a message is due that has this `delay`, or this time `at`.
pub(super) fn schedule(
    delay: Option<&str>,
    at: Option<&str>,
    limits: &Limits,
    now_ms: u64,
) -> Result<Duration, ApiError> {
    // A script's unset variable must not send next week's job now.
    if let Some((key, _)) = [("delay", delay), ("at", at)].into_iter().find(|(_, text)| *text == Some("")) {
        return Err(ApiError::invalid(format!(
            "{key} is empty: write a value, or leave it out to deliver now"
        )));
    }
    let (key, text, delay, longest) = match (delay, at) {
        (None, None) => return Ok(Duration::ZERO),
        (Some(_), Some(_)) => return Err(ApiError::bad("write either delay or at, not both")),
        (Some(text), None) => {
            let delay =
                parse_duration(text).map_err(|why| ApiError::invalid(format!("delay={text} {why}")))?;
            ("delay", text, delay, limits.max_schedule.max(limits.max_defer_timeout))
        }
        (None, Some(text)) => {
            let due_ms = time::absolute(text).map_err(|why| ApiError::invalid(format!("at: {why}")))?;
            ("at", text, Duration::from_millis(due_ms.saturating_sub(now_ms)), limits.max_schedule)
        }
    };
    if delay > longest {
        let most = show_duration(longest);
        let why = format!("{key}={text} is too far ahead: write a time within {most} (--max-schedule)");
        return Err(ApiError::invalid(why).with_refusal(Code::DelayTooLong.with_limit(millis(longest))));
    }
    Ok(delay)
}

/// The same for a buffer, which leaves `at` to the mesh's clock.
pub(super) fn due(
    delay: Option<&str>,
    at: Option<&str>,
    limits: &Limits,
    now_ms: u64,
) -> Result<Due, ApiError> {
    // To a host that has booted in 1970, every time would be too far ahead.
    let delay = schedule(delay, at, limits, if now_ms < CLOCK_MIN_MS { u64::MAX } else { now_ms })?;
    Ok(at.and_then(|text| time::absolute(text).ok()).map_or(Due::After(delay), Due::At))
}

/// Store `bodies` whose sizes were checked as one batch, and answer once they are as durable as the topic promises.
async fn store<'a>(
    call: &Call,
    topic: &TopicName,
    bodies: impl Iterator<Item = &'a [u8]> + Clone + Send,
    delay: Option<Duration>,
) -> Answer {
    let state = &call.state;
    let count = bodies.clone().count();
    // To measure them again would be another pass over the lines of a large body.
    let publisher = state.front.queues.publisher(topic).await.measured();
    if call.is_check_only() {
        let due = Due::After(delay.unwrap_or_default());
        let checked = Checked::new(topic, bodies.map(|body| (body.into(), due)));
        return Ok(checked.with_response(reply::hinted(reply::text("OK"), ignored_hint(call))));
    }
    let outcome = publisher.publish(
        topic,
        PublishKind::Batch,
        bodies.map(|body| (body.into(), delay.unwrap_or_default())),
    );
    let outcome = outcome.await;
    if outcome.is_ok() {
        state.watch.callers.note_publish(&call.caller(), count);
    }
    Ok(reply::hinted(answer(outcome, |_| reply::text("OK")), ignored_hint(call)))
}

/// The same for one message whose size was checked. `None` stands for a plain `OK`, which need not be built.
pub(crate) async fn store_bare(
    state: &HttpState,
    caller: &Caller,
    topic: &TopicName,
    body: &[u8],
) -> Option<Response> {
    let outcome = state
        .front
        .queues
        .publisher(topic)
        .await
        .publish(topic, PublishKind::Batch, iter::once((body.into(), Duration::ZERO)))
        .await;
    if outcome.is_ok() {
        state.watch.callers.note_publish(caller, 1);
    }
    match outcome {
        Ok(Accepted { too_few_copies: None, .. }) => None,
        outcome => Some(answer(outcome, |_| reply::text("OK"))),
    }
}

/// The hint for what only `/publish` takes.
fn ignored_hint(call: &Call) -> Option<String> {
    // nsqd ignores them too, so they cannot be refused.
    let ignored = ["delay", "at"].into_iter().find(|key| call.query.first(key).is_some());
    let hint = ignored.map(|key| {
        format!("{key} was ignored: it belongs to /publish, and this endpoint takes defer in milliseconds")
    });
    let dropped = call.request.headers.keys().find(|name| message_headers::is_deliberate(name.as_str()));
    hint.or(dropped
        .map(|name| format!("the header {name} was ignored: only /publish and /publish/batch store headers")))
}

pub(super) fn answer(
    outcome: Result<Accepted, Refused>,
    success: impl FnOnce(Accepted) -> Response,
) -> Response {
    match outcome {
        Ok(published @ Accepted { too_few_copies, .. }) => {
            reply::with_copies(success(published), too_few_copies)
        }
        Err(refused) => refusal(refused).into_response(),
    }
}

/// nsqd has one answer for a publish that cannot be stored, whatever the reason: a status and `EXITING`. Clients read the
/// status, so people get the reason.
pub(super) fn refusal(refused: Refused) -> ApiError {
    match (refused.refusal(), refused) {
        (_, refused @ (Refused::Exiting | Refused::Reserved)) => refused.into(),
        (fields, refused) => {
            ApiError::sentence(status_of(fields.code), refused.to_string()).with_refusal(fields)
        }
    }
}

/// Sending the same again is in vain if a message itself is at fault.
const fn status_of(code: Code) -> StatusCode {
    match code {
        Code::MessageTooLarge => StatusCode::PAYLOAD_TOO_LARGE,
        Code::Invalid => StatusCode::BAD_REQUEST,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    }
}

/// The `topic` named in the query; it need not exist.
pub(crate) fn topic_name(query: &Query) -> Result<TopicName, ApiError> {
    let name = query.required("topic")?;
    TopicName::new(&name).map_err(|_| ApiError::bad("INVALID_TOPIC"))
}

/// The delay of the messages: `defer`, in milliseconds. `None` if there is none.
fn delay(query: &Query, limits: &Limits) -> Result<Option<Duration>, ApiError> {
    let Some(text) = query.first("defer") else { return Ok(None) };
    let most = millis(limits.max_defer_timeout);
    let invalid = || {
        ApiError::bad("INVALID_DEFER")
            .because(format!("defer is in milliseconds, at most {most} (--max-defer-timeout)"))
    };
    let milliseconds: i64 = text.parse().map_err(|_| invalid())?;
    let delay = Duration::from_millis(u64::try_from(milliseconds).map_err(|_| invalid())?);
    if delay > limits.max_defer_timeout {
        return Err(invalid().with_refusal(Code::DelayTooLong.with_limit(most)));
    }
    Ok((!delay.is_zero()).then_some(delay))
}

/// Whether `binary` is set: any value means yes, unless it plainly says no.
fn is_binary(query: &Query) -> bool {
    query.first("binary").is_some() && query.flag("binary", true)
}

/// One message per line; empty lines are skipped. A `\r` belongs to its message.
fn lines(body: &[u8]) -> impl Iterator<Item = &[u8]> + Clone {
    body.split(|byte| *byte == b'\n').filter(|line| !line.is_empty())
}

/// Messages in the format `[count]([length][bytes])*`, all numbers 32 bits, big-endian.
///
/// Bytes after the last message are refused, whereas nsqd drops them. Otherwise, a client that counts wrong would
/// be told `OK` for messages that are not stored.
fn framed<'a>(body: &'a [u8], limits: &Limits) -> Result<impl Iterator<Item = &'a [u8]> + Clone, ApiError> {
    let bad_body = || {
        ApiError::too_large("BAD_BODY").because("the count in front does not fit the messages that follow")
    };
    let (count, messages) = split_number(body).ok_or_else(bad_body)?;
    // Every message takes at least five bytes, so a higher count cannot be true.
    if count == 0 || count > limits.max_body_size.saturating_sub(4) / 5 {
        return Err(bad_body());
    }
    let mut rest = messages;
    for index in 0..count {
        let unreadable = || bad_message(&message_may_have(limits.max_msg_size)).at(index);
        (_, rest) = split_message(rest).filter(|(message, _)| !message.is_empty()).ok_or_else(unreadable)?;
    }
    if !rest.is_empty() {
        return Err(bad_body());
    }
    let mut rest = messages;
    Ok(iter::from_fn(move || {
        let (message, after) = split_message(rest)?;
        rest = after;
        Some(message)
    }))
}

fn split_message(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (len, rest) = split_number(bytes)?;
    rest.split_at_checked(len)
}

fn split_number(bytes: &[u8]) -> Option<(usize, &[u8])> {
    let (number, rest) = bytes.split_first_chunk()?;
    Some((usize::try_from(u32::from_be_bytes(*number)).ok()?, rest))
}

#[cfg(test)]
mod tests {
    use http::Uri;

    use super::*;

    fn code_of(error: ApiError) -> &'static str {
        error.message.into_owned().leak()
    }

    fn query(raw: &str) -> Query {
        Query::of(&Uri::try_from(format!("/pub?{raw}")).unwrap()).unwrap()
    }

    fn limits() -> Limits {
        Limits { max_msg_size: 4, max_body_size: 24, ..Limits::default() }
    }

    fn collect<'a>(
        messages: Result<impl Iterator<Item = &'a [u8]>, ApiError>,
    ) -> Result<Vec<&'a [u8]>, &'static str> {
        messages.map(Iterator::collect).map_err(code_of)
    }

    #[test]
    fn a_topic_is_missing_or_invalid_or_named() {
        let code = |raw| topic_name(&query(raw)).map_err(code_of);
        assert_eq!(code("topic=t%23ephemeral").unwrap().as_str(), "t#ephemeral");
        assert_eq!(code("channel=c"), Err("MISSING_ARG_TOPIC"));
        assert_eq!(code("topic="), Err("INVALID_TOPIC"));
        assert_eq!(code("topic=a%20b"), Err("INVALID_TOPIC"));
    }

    #[test]
    fn defer_is_milliseconds_up_to_the_limit() {
        let code = |raw| delay(&query(raw), &limits()).map_err(code_of);
        assert_eq!(code("topic=t"), Ok(None));
        assert_eq!(code("defer=0"), Ok(None));
        assert_eq!(code("defer=1500"), Ok(Some(Duration::from_millis(1500))));
        assert_eq!(code("defer=3600000"), Ok(Some(Duration::from_secs(3600))));
        for raw in
            ["defer=", "defer=-1", "defer=1.5", "defer=3600001", "defer=99999999999999999999", "defer=1s"]
        {
            assert_eq!(code(raw), Err("INVALID_DEFER"), "{raw}");
        }
    }

    #[test]
    fn a_binary_that_is_there_means_yes_unless_it_says_no() {
        for (raw, expected) in [
            ("binary=true", true),
            ("binary=1", true),
            ("binary", true),
            ("binary=no", true),
            ("binary=false", false),
            ("binary=0", false),
            ("topic=t", false),
        ] {
            assert_eq!(is_binary(&query(raw)), expected, "{raw}");
        }
    }

    #[test]
    fn each_line_is_a_message() {
        assert_eq!(Vec::from_iter(lines(b"a\n\nbc\r\n\nlast")), [&b"a"[..], b"bc\r", b"last"]);
        assert_eq!(lines(b"").chain(lines(b"\n\n")).count(), 0);
    }

    #[test]
    fn framed_messages_are_taken_by_their_lengths() {
        let body = b"\0\0\0\x02\0\0\0\x03a\nb\0\0\0\x01c";
        assert_eq!(collect(framed(body, &limits())), Ok(vec![&b"a\nb"[..], b"c"]));
    }

    #[test]
    fn framed_messages_that_do_not_add_up_are_refused() {
        for (body, code) in [
            (&b""[..], "BAD_BODY"),
            (b"\0\0\0", "BAD_BODY"),
            (b"\0\0\0\0", "BAD_BODY"),
            (b"\xff\xff\xff\xff\0\0\0\x01a", "BAD_BODY"),
            (b"\0\0\0\x05\0\0\0\x01a", "BAD_BODY"),
            (b"\0\0\0\x01\0\0\0\x01ab", "BAD_BODY"),
            (b"\0\0\0\x01", "BAD_MESSAGE"),
            (b"\0\0\0\x01\0\0\0", "BAD_MESSAGE"),
            (b"\0\0\0\x01\0\0\0\0", "BAD_MESSAGE"),
            (b"\0\0\0\x01\0\0\0\x02a", "BAD_MESSAGE"),
            (b"\0\0\0\x01\xff\xff\xff\xffa", "BAD_MESSAGE"),
            (b"\0\0\0\x02\0\0\0\x01a", "BAD_MESSAGE"),
        ] {
            assert_eq!(collect(framed(body, &limits())), Err(code), "{body:?}");
        }
    }
}
