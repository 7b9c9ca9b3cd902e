//! `/messages/find`: where some messages are, and what has become of them in each channel.

use std::sync::Arc;

use bruit_http::reply::{self, Answer, ApiError};
use bruit_policy::Conditions;
use bruit_queues::messages::{
    find::{Cursor, Find, OR_CONTAINS, OR_ONLY, Story, locate, search_here},
    selection::{Selection, is_ambiguous, may_be_in_body},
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
    let fallback = fallback(&call, &selection).map_err(ApiError::invalid)?;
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

/// The search for `q` as a text, if `selection` has taken it for something else.
fn fallback(call: &Call, selection: &Selection) -> Result<Option<Selection>, String> {
    let names = if call.is_from_peer() { [OR_CONTAINS, OR_ONLY] } else { ["q", "only"] };
    let [sought, only] = names.map(|name| call.query.text(name));
    let Some(sought) = sought.filter(|it| selection.contains.is_none() && may_be_in_body(it)) else {
        return Ok(None);
    };
    let as_text = Selection { contains: Some(sought.trim().to_owned()), ..selection.clone() };

    if is_ambiguous(&sought) {
        let only = only.as_deref().map(Conditions::typed).transpose()?.map(Arc::new);
        return Ok(Some(Selection { only, ..as_text }));
    }
    let is_alone = only.is_none() && call.query.text("id").is_none();
    Ok(is_alone.then_some(Selection { ids: None, only: None, ..as_text }))
}

/// What the client's token allows, if that limits it.
fn rights(call: &Call) -> Option<&Grant> {
    call.grant().filter(|_| !call.is_open())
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
