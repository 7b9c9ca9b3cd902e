//! `/health/...`: probes for supervisors and load balancers. They need neither a token nor TLS.

use axum::{extract::State, http::StatusCode, response::Response};
use serde_json::json;

use super::{HttpState, reply};
use crate::health::{self, Reason};

/// `GET /health/live`: succeeds whatever the disk and the mesh do, since a restart repairs neither.
pub(super) async fn live() -> Response {
    verdict(&[])
}

/// `GET /health/startup`
pub(super) async fn startup(State(state): State<HttpState>) -> Response {
    verdict(&health::starting(&state.figures))
}

/// `GET /health/ready`
pub(super) async fn ready(State(state): State<HttpState>) -> Response {
    verdict(&health::unready(&state.figures))
}

pub(super) fn is_probe(path: &str) -> bool {
    matches!(path, "/health/live" | "/health/ready" | "/health/startup")
}

fn verdict(reasons: &[Reason]) -> Response {
    let mut response = reply::json(&json!({ "ok": reasons.is_empty(), "reasons": reasons }));
    if !reasons.is_empty() {
        *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    }
    response
}
