//! `/stats`: what every topic, channel and client is doing.

use axum::extract::State;

use super::{
    HttpState,
    query::Query,
    reply::{self, Answer},
};
use crate::figures::{Wanted, json, text};

/// `GET /stats?format=&topic=&channel=&include_clients=&include_mem=`
pub(super) async fn stats(State(state): State<HttpState>, query: Query) -> Answer {
    let named = |key| query.text(key);
    let (topic, channel) = (named("topic"), named("channel"));
    let clients = query.flag("include_clients", true);
    let figures = state.gather(&Wanted { topic, channel, clients, ..Wanted::default() });
    let memory = query.flag("include_mem", true);
    match query.first("format").as_deref() {
        Some("json") => Ok(reply::json(&json::Stats::of(&figures, memory))),
        _ => Ok(reply::text(text::render(&figures, memory))),
    }
}
