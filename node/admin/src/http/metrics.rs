//! `/metrics`: figures for Prometheus.

use axum::{extract::State, http::Uri, response::Response};

use super::{
    HttpState,
    query::Query,
    reply::{self, ApiError},
};
use crate::figures::prometheus;

/// `GET /metrics?topic=`: all figures, for all topics or for one.
pub(super) async fn metrics(State(state): State<HttpState>, uri: Uri) -> Result<Response, ApiError> {
    let topic = Query::of(&uri)?.first("topic");
    Ok(reply::metrics(prometheus::render(&state.figures, topic)))
}
