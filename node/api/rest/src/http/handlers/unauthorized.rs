//! `/mesh/unauthorized`: the clients that each node would refuse if tokens were not optional.

use axum::response::Response;
use bruit_access::auth::{HttpGuard, Optional, Tolerated};
use bruit_broker::millis;
use bruit_cluster::ask::NORMAL;
use bruit_config::Role;
use serde::{Deserialize, Serialize};

use crate::http::call::Call;

/// How a node deals with tokens on one way in.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Checking {
    /// It does not look at them, so it cannot say who has none.
    Off,
    Optional,
    Required,
}

/// One node's part of the answer.
#[derive(Debug, Serialize, Deserialize)]
pub struct Unauthorized {
    /// `None` for a node that only answers lookups.
    pub tcp: Option<Checking>,
    pub http: Checking,
    /// For how long the node has been taking notes.
    pub uptime_ms: u64,
    #[serde(flatten)]
    pub tolerated: Tolerated,
}

/// `GET /mesh/unauthorized`
pub(crate) async fn unauthorized(call: Call) -> Response {
    let (state, auth) = (&call.state, &call.state.config.auth);
    let checking = |is_on, is_optional| match (is_on, is_optional) {
        (false, _) => Checking::Off,
        (true, true) => Checking::Optional,
        (true, false) => Checking::Required,
    };
    let tcp = checking(auth.is_enabled(), auth.optional == Optional::All);
    let mine = Unauthorized {
        tcp: (state.config.role == Role::Node).then_some(tcp),
        http: checking(auth.http != HttpGuard::Off, auth.optional != Optional::Off),
        uptime_ms: millis(state.started_at.elapsed()),
        tolerated: state.auth.as_ref().map(|auth| auth.tolerated()).unwrap_or_default(),
    };
    call.reply_per_node(NORMAL, mine).await
}
