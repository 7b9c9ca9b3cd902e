//! `/health/...`: probes for supervisors and load balancers. Those about one node need neither a token nor TLS.

use std::time::Duration;

use axum::response::{IntoResponse, Response};
use bruit_http::reply::{self, ApiError};
use bruit_monitor::health::{self, Reason};
use http::StatusCode;
use serde_json::json;

use crate::http::{call::Call, ui};

/// `GET /health/live`: always succeeds, since a restart would fix neither a bad disk nor a broken mesh.
pub(crate) async fn live(_: Call) -> Response {
    verdict(&[])
}

/// `GET /health/startup`
pub(crate) async fn startup(Call { state, .. }: Call) -> Response {
    verdict(&health::why_not_started(&state))
}

/// `GET /health/ready?consumers=`
pub(crate) async fn ready(Call { state, query, .. }: Call) -> Response {
    match query.flag("consumers", false) {
        true => verdict(&health::why_not_ready_for_consumers(&state)),
        false => verdict(&health::why_not_ready(&state)),
    }
}

/// `GET /health/safe`: whether a rollout may stop the next node. It asks all nodes and names them, so it needs the right to read.
pub(crate) async fn safe(call: Call) -> Result<Response, ApiError> {
    let ignore_away = call.query.duration("ignore_away", Duration::ZERO..=Duration::MAX)?;
    let mut unheard_of = call.state.mesh.members().unheard_of();
    unheard_of.retain(|(_, away)| ignore_away.is_none_or(|limit| *away < limit));

    let mut hazards = ui::hazards(&call, ignore_away).await;
    hazards.extend(unheard_of.iter().map(|(peer, _)| {
        (
            "unanswered",
            format!("{} at {} has not been heard of since this node started.", peer.id, peer.gossip),
        )
    }));
    Ok(verdict(&Vec::from_iter(hazards.into_iter().map(|(code, message)| Reason { code, message }))))
}

pub(crate) fn is_probe(path: &str) -> bool {
    matches!(path, "/health/live" | "/health/ready" | "/health/startup")
}

fn verdict(reasons: &[Reason]) -> Response {
    let status = if reasons.is_empty() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, reply::json(&json!({ "ok": reasons.is_empty(), "reasons": reasons }))).into_response()
}
