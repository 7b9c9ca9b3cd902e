//! `/health/...`: probes for supervisors and load balancers. They need neither a token nor TLS.

use axum::response::{IntoResponse, Response};
use http::StatusCode;
use serde_json::json;

use super::{call::Call, reply};
use crate::health::{self, Reason};

/// `GET /health/live`: succeeds whatever the disk and the mesh do, since a restart repairs neither.
pub(super) async fn live(_: Call) -> Response {
    verdict(&[])
}

/// `GET /health/startup`
pub(super) async fn startup(Call { state, .. }: Call) -> Response {
    verdict(&health::starting(&state))
}

/// `GET /health/ready`
pub(super) async fn ready(Call { state, .. }: Call) -> Response {
    verdict(&health::unready(&state))
}

pub(super) fn is_probe(path: &str) -> bool {
    matches!(path, "/health/live" | "/health/ready" | "/health/startup")
}

fn verdict(reasons: &[Reason]) -> Response {
    let status = if reasons.is_empty() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, reply::json(&json!({ "ok": reasons.is_empty(), "reasons": reasons }))).into_response()
}
