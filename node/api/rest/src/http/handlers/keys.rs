//! `/mesh/keys`: the cluster's keys, for clients that prove they know one. `bruit_cluster::keys` describes how.

use bruit_cluster::keys::Refusal;
use bruit_http::reply::{self, Answer, ApiError};
use http::StatusCode;

use crate::http::call::Call;

/// Longest request, bytes.
const REQUEST_MAX: usize = 4096;

/// `GET /mesh/keys`: a challenge.
pub(crate) async fn offer(Call { state, .. }: Call) -> Answer {
    state.mesh.keys().keys_offer().map(|offer| reply::json(&offer)).map_err(refused)
}

/// `POST /mesh/keys`: a sealed request, and a sealed answer.
pub(crate) async fn change(call: Call) -> Answer {
    let body = call.body(REQUEST_MAX, &reply::BODY_TOO_BIG).await?;
    call.state.mesh.keys().keys_request(&body).await.map(|answer| reply::json(&answer)).map_err(refused)
}

const fn refused(refusal: Refusal) -> ApiError {
    match refusal {
        Refusal::Malformed => ApiError::new(StatusCode::BAD_REQUEST, "INVALID_REQUEST"),
        Refusal::Stale => ApiError::new(StatusCode::FORBIDDEN, "CHALLENGE_EXPIRED"),
        Refusal::WrongSecret => ApiError::new(StatusCode::FORBIDDEN, "WRONG_SECRET"),
        Refusal::NoSecret => ApiError::new(StatusCode::CONFLICT, "NO_CLUSTER_SECRET"),
        Refusal::Busy => reply::TOO_BUSY,
        Refusal::Exiting => reply::EXITING,
    }
}
