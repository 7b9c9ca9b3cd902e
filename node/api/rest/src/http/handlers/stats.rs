//! `/stats` and `/metrics`: what every topic, channel and client is doing.

use axum::{Extension, response::IntoResponse};
use bruit_http::{
    expensive::Holds,
    reply::{self, Answer},
};
use bruit_monitor::figures::{json, prometheus, text};
use bruit_parts::stats::Wanted;

use crate::http::{call::Call, document::in_pieces};

/// `GET /stats?format=&topic=&channel=&include_clients=&include_mem=`
pub(crate) async fn stats(Call { state, query, .. }: Call) -> Answer {
    let named = |key| query.text(key);
    let (topic, channel) = (named("topic"), named("channel"));
    let clients = query.flag("include_clients", true);
    let figures = state.gather(&Wanted { topic, channel, clients, ..Wanted::default() });
    let memory = query.flag("include_mem", true);
    let holds = Extension(Holds::topics(state.broker.topic_count()));
    let broker = std::sync::Arc::clone(&state.broker);
    let unclaimed = move |topic: &str| broker.topic(topic).map_or(0, |topic| topic.unclaimed().count());
    let answer = match query.first("format").as_deref() {
        Some("json") => reply::json_bytes(in_pieces(json::render(figures, memory, unclaimed)).await),
        _ => reply::text(in_pieces(text::render(figures, memory)).await),
    };
    Ok((holds, answer).into_response())
}

/// `GET /metrics?topic=`: all figures for Prometheus, for all topics or for one.
pub(crate) async fn metrics(call: Call) -> Answer {
    let topic = call.query.first("topic");
    Ok(reply::metrics(match call.watching_team() {
        Some(team) => prometheus::render_for(&team, &call.state, topic),
        None => prometheus::render(&call.state, topic),
    }))
}
