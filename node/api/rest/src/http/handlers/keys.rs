//! `/mesh/keys`: the cluster's keys, for clients that prove they know one. `bruit_cluster::keys` describes how.

use bruit_cluster::keys::Refusal;
use bruit_http::reply::{self, Answer, ApiError};
use http::StatusCode;

use crate::http::call::Call;

/// Longest request, bytes.
const REQUEST_MAX: usize = 4096;

/// `GET /mesh/keys`: a challenge.
pub(crate) async fn offer(Call { state, .. }: Call) -> Answer {
    state.mesh.keys_offer().map(|offer| reply::json(&offer)).map_err(refused)
}

/// `POST /mesh/keys`: a sealed request, and a sealed answer.
pub(crate) async fn change(call: Call) -> Answer {
    let body = call.body(REQUEST_MAX, "BODY_TOO_BIG").await?;
    call.state.mesh.keys_request(&body).await.map(|answer| reply::json(&answer)).map_err(refused)
}

const fn refused(refusal: Refusal) -> ApiError {
    let (status, code) = match refusal {
        Refusal::Malformed => (StatusCode::BAD_REQUEST, "INVALID_REQUEST"),
        Refusal::Stale => (StatusCode::FORBIDDEN, "CHALLENGE_EXPIRED"),
        Refusal::WrongSecret => (StatusCode::FORBIDDEN, "WRONG_SECRET"),
        Refusal::NoSecret => (StatusCode::CONFLICT, "NO_CLUSTER_SECRET"),
        Refusal::Busy => (StatusCode::SERVICE_UNAVAILABLE, "TOO_BUSY"),
        Refusal::Exiting => (StatusCode::SERVICE_UNAVAILABLE, "EXITING"),
    };
    ApiError::new(status, code)
}
