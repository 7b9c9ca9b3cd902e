//! `/messages/find`: where some messages are, and what has become of them in each channel.

use bruit_http::reply::{self, Answer, ApiError};
use bruit_queues::messages::{
    find::{Cursor, Find, Story, locate, search_here},
    selection::{Selection, may_be_in_body},
};
use bruit_wire::{
    TopicName,
    auth::{Grant, Scope},
};

use super::history::{Echoed, selected};
use crate::http::call::Call;

/// How many messages an answer has by default, and at most.
const SHOWN: (usize, usize) = (20, 100);
const NO_CURSOR: ApiError =
    ApiError::bad("after is no cursor: pass that of the last response as it is, or none to begin");

/// `GET /messages/find?pattern=&q=&from=&to=&zone=&id=&contains=&only=&n=&after=`
pub(crate) async fn find(call: Call) -> Answer {
    if let Some(about) = call.query.first("about").filter(|_| call.is_from_peer()) {
        return Ok(reply::json(&locate(&call.state, &about)));
    }
    let now_ms = call.state.broker.clock().wall();
    let (selection, period) =
        selected(&call.query, now_ms, (call.is_from_peer(), true)).map_err(ApiError::invalid)?;
    let count = call.query.number("n").unwrap_or(SHOWN.0).clamp(1, SHOWN.1);
    let cursor = call.query.text("after").map(|after| Cursor::parse(&after).ok_or(NO_CURSOR));
    let is_alone = ["id", "contains", "only"].iter().all(|part| call.query.text(part).is_none());
    let text = call.query.text("q").filter(|sought| is_alone && may_be_in_body(sought));
    let fallback =
        text.map(|it| Selection { ids: None, only: None, contains: Some(it.trim().to_owned()), ..selection });
    let find = Find { selection, fallback, count, cursor: cursor.transpose()?.unwrap_or_default() };
    if call.is_from_peer() {
        let topics = call.query.required("topics")?;
        let topics = Vec::from_iter(topics.split(',').filter_map(|name| TopicName::new(name).ok()));
        return Ok(reply::json(&search_here(&call.state, &topics, &find).await?));
    }

    let pattern = call
        .query
        .text("pattern")
        .ok_or(ApiError::bad("write pattern=TOPIC into the URL, with * for any characters"))?;
    let mut result = call.queues().find(call.reach(), &pattern, find, rights(&call)).await?;
    hide_channels(&call, &mut result.messages);
    Ok(reply::json(&Echoed { result, period }))
}

/// What the client's token allows, if that limits it.
fn rights(call: &Call) -> Option<&Grant> {
    call.grant().filter(|_| !call.state.is_open())
}

/// Leave out the channels of which the client may know nothing.
fn hide_channels(call: &Call, stories: &mut [Story]) {
    let guards_reading = call.state.front.guard().is_some_and(|guard| guard.guards_reading());
    let Some(grant) = rights(call).filter(|grant| guards_reading && !grant.may(Scope::Read)) else { return };
    for Story { topic, channels, has_hidden_channels, .. } in stories {
        let all = channels.len();
        channels
            .retain(|it| grant.may_subscribe(topic, &it.channel) || grant.manages(topic, Some(&it.channel)));
        *has_hidden_channels = channels.len() < all;
    }
}
