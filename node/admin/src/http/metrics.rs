//! `/metrics`: figures for Prometheus.

use axum::extract::State;

use super::{
    HttpState,
    query::Query,
    reply::{self, Answer},
};
use crate::figures::prometheus;

/// `GET /metrics?topic=`: all figures, for all topics or for one.
pub(super) async fn metrics(State(state): State<HttpState>, query: Query) -> Answer {
    let topic = query.first("topic");
    Ok(reply::metrics(prometheus::render(&state, topic)))
}
