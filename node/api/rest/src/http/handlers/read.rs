//! `/read`: the messages of a topic from a position that the client keeps. The nodes remember nothing of a reader.
//!
//! In each [`round`] every node with the topic makes an [`offer`] of what the [`position`] calls unread. The node that was asked merges that,
//! and moves the position behind what it hands out. While there is nothing, it asks again.

mod offer;
mod position;
mod round;

use std::time::Duration;

use bruit_cluster::ask::NORMAL;
use bruit_http::reply::{self, Answer, ApiError};
use bruit_queues::Error;
use bruit_wire::TopicName;
use jiff::tz::TimeZone;
use tokio::time::{Instant, sleep, timeout, timeout_at};

pub use self::round::{POSITION_IN_URL_MAX, Reading};
use self::{
    offer::{Search, Wanted},
    position::Position,
};
use super::{
    message::MESSAGES_MAX,
    pull::{WAIT, WAIT_MAX},
};
use crate::{http::call::Call, time};

/// How many messages an answer has at most, by default.
const COUNT: usize = 100;
/// The pause between two rounds doubles from the first of these to the second.
const PAUSES: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(250));
/// How far `from` may lie ahead of this node's clock, in ms.
const AHEAD_MAX: u64 = 60_000;
/// Longest position, in bytes.
const POSITION_MAX: usize = 1 << 20;
/// How long even a request that does not wait gives other readers to make room.
const ROOM_WAIT: Duration = Duration::from_secs(10);

/// `POST /read?topic=&from=&n=&wait=`. Without `from`, the body takes its place.
pub(crate) async fn read(mut call: Call) -> Answer {
    let wait = call.query.duration("wait", Duration::ZERO..=WAIT_MAX)?.unwrap_or(WAIT);
    // The body stays until the end, so that long positions count against the budget of bodies.
    let body = match call.query.text("from") {
        Some(_) => call.refuse_body().await.map(|()| None)?,
        None => Some(call.body(POSITION_MAX, "BODY_TOO_BIG").await?),
    };
    let mut wanted = Wanted::parse(&call, body.as_deref().unwrap_or_default())?;
    let state = call.state.clone();
    let answers = &state.front.queues.answers;
    if call.is_from_peer() {
        let _room =
            timeout(NORMAL, answers.room_to_read_for_peer()).await.map_err(|_| Error::AnswersUnread)?;
        let search = if wait.is_zero() { Search::Quick } else { Search::Thorough };
        return Ok(reply::json(&offer::offer(&state, &wanted, search).await));
    }
    let _place = match state.front.queues.place_to_wait() {
        Err(error) => return Ok(reply::turned_away(error.into())),
        Ok(place) => place,
    };

    let deadline = Instant::now() + wait;
    let mut pause = PAUSES.0;
    loop {
        let room = timeout_at(deadline.max(Instant::now() + ROOM_WAIT), answers.room_to_read()).await;
        let room = room.map_err(|_| Error::AnswersUnread)?;
        let reading = round::round(&mut call, &mut wanted).await?;
        let has_news = !reading.messages.is_empty() || !reading.gone.is_empty();
        if has_news || Instant::now() >= deadline || state.broker.is_handing_over() {
            let json = serde_json::to_vec(&reading).map_err(|_| ApiError::internal())?;
            return Ok(reply::json_bytes(state.front.output(json)));
        }

        drop(room);
        sleep(pause.min(deadline.saturating_duration_since(Instant::now()))).await;
        pause = PAUSES.1.min(2 * pause);
    }
}

impl Wanted {
    fn parse(Call { state, query, .. }: &Call, body: &[u8]) -> Result<Self, ApiError> {
        let topic: TopicName = query.name("topic")?;
        if topic.is_ephemeral() {
            return Err(ApiError::bad("an #ephemeral topic has no history: consume it with /pull"));
        }
        let count = query.number("n").unwrap_or(COUNT);
        if !(1..=MESSAGES_MAX).contains(&count) {
            return Err(ApiError::invalid(format!("n={count} is out of range: write 1 to {MESSAGES_MAX}")));
        }

        let in_body = || {
            let text =
                str::from_utf8(body.trim_ascii()).ok().filter(|text| !["", "{}", "null"].contains(text));
            text.map(str::to_owned)
        };
        // There is no default: a position that a script has lost must not have it apply everything again.
        let from = query.text("from").or_else(in_body).ok_or(ApiError::bad(
            "from is missing: write first, a time such as -1h, or the position of the last answer",
        ))?;
        let now_ms = state.broker.clock().wall();
        let at_time = || match time::parse(&from, now_ms, &TimeZone::UTC) {
            Ok(time) if time.ms > now_ms + AHEAD_MAX => {
                Err(format!("from={from} lies in the future: write now, or an earlier time"))
            }
            Ok(time) => Ok(Position::at(&topic, time.ms)),
            Err(why) => Err(format!("from is no position, and {why}")),
        };
        let position = Position::parse(&from, &topic).unwrap_or_else(at_time).map_err(ApiError::invalid)?;
        Ok(Self { topic, position, count })
    }
}
