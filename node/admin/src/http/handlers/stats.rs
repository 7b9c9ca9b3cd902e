//! `/stats` and `/metrics`: what every topic, channel and client is doing.

use crate::{
    figures::{Wanted, json, prometheus, text},
    http::{
        call::Call,
        reply::{self, Answer},
    },
};

/// `GET /stats?format=&topic=&channel=&include_clients=&include_mem=`
pub(crate) async fn stats(Call { state, query, .. }: Call) -> Answer {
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

/// `GET /metrics?topic=`: all figures for Prometheus, for all topics or for one.
pub(crate) async fn metrics(Call { state, query, .. }: Call) -> Answer {
    Ok(reply::metrics(prometheus::render(&state, query.first("topic"))))
}
