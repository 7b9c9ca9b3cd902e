//! `/read`: the messages of a topic from a position that the client keeps.

use std::time::Duration;

use bruit_access::places::Holder;
use bruit_http::reply::{self, Answer, ApiError};
use bruit_queues::{
    Error,
    messages::{
        message::MESSAGES_MAX,
        read::{Read, Reading},
    },
};
use bruit_wire::TopicName;

use super::pull::{WAIT, WAIT_MAX};
use crate::http::call::Call;

/// How many messages an answer has at most, by default.
const COUNT: usize = 100;
/// Longest position, in bytes.
const POSITION_MAX: usize = 1 << 20;

/// `POST /read?topic=&from=&n=&wait=`. Without `from`, the body takes its place.
pub(crate) async fn read(call: Call) -> Answer {
    let wait = call.query.duration("wait", Duration::ZERO..=WAIT_MAX)?.unwrap_or(WAIT);
    // The body stays until the end, so that long positions count against the budget of bodies.
    let body = match call.query.text("from") {
        Some(_) => call.refuse_body().await.map(|()| None)?,
        None => Some(call.body(POSITION_MAX, &reply::BODY_TOO_BIG).await?),
    };
    let read = parse(&call, body.as_deref().unwrap_or_default())?;
    if call.is_from_peer() {
        return Ok(call.queues().read_for_peer(&read, wait, reply::json).await?);
    }

    let topic = call.query.required("topic")?;
    let check = || call.require(|reader| reader.check_topic(&topic));
    check()?;
    let encode = |reading: &Reading| {
        // One of the token's channels may have got a filter while the request waited.
        check()?;
        let json = serde_json::to_vec(reading).map_err(|_| ApiError::internal())?;
        Ok(reply::json_bytes(call.state.front.output(json)))
    };
    match call.queues().read(&Holder::of(call.grant()), call.reach(), read, wait, encode).await {
        Err(error @ Error::TooManyPulls) => Ok(reply::turned_away(error.into())),
        response => response?,
    }
}

fn parse(Call { state, query, .. }: &Call, body: &[u8]) -> Result<Read, ApiError> {
    let topic: TopicName = query.name("topic")?;
    if topic.is_ephemeral() {
        return Err(ApiError::bad("an #ephemeral topic has no history: consume it with /pull"));
    }
    let count = query.number("n").unwrap_or(COUNT);
    if !(1..=MESSAGES_MAX).contains(&count) {
        return Err(ApiError::invalid(format!("n={count} is out of range: write 1 to {MESSAGES_MAX}")));
    }

    let in_body = || {
        let text = str::from_utf8(body.trim_ascii()).ok().filter(|text| !["", "{}", "null"].contains(text));
        text.map(str::to_owned)
    };
    // There is no default: a position that a script has lost must not have it apply everything again.
    let from = query.text("from").or_else(in_body).ok_or(ApiError::bad(
        "from is missing: write first, a time such as -1h, or the position of the last response",
    ))?;
    Read::new(topic, &from, count, state.broker.clock().wall()).map_err(ApiError::invalid)
}
