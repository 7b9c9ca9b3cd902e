//! `/stats`: what every topic, channel and client is doing.

use axum::{extract::State, http::Uri, response::Response};

use super::{
    HttpState,
    query::Query,
    reply::{self, ApiError},
};
use crate::figures::{Wanted, json, text};

/// `GET /stats?format=&topic=&channel=&include_clients=&include_mem=`
pub(super) async fn stats(State(state): State<HttpState>, uri: Uri) -> Result<Response, ApiError> {
    let query = Query::of(&uri)?;
    let named = |key| query.text(key);
    let (topic, channel) = (named("topic"), named("channel"));
    let clients = query.flag("include_clients", true);
    let figures = state.figures.gather(&Wanted { topic, channel, clients, ..Wanted::default() });
    let memory = query.flag("include_mem", true);
    match query.first("format").as_deref() {
        Some("json") => Ok(reply::json(&json::Stats::of(&figures, memory))),
        _ => Ok(reply::text(text::render(&figures, memory))),
    }
}
