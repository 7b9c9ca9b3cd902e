//! `/mesh/unauthorized`: the clients that each node would refuse without its `--trust`.

use axum::response::Response;
use bruit_access::auth::Tolerated;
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
    /// It trusts some addresses, and lists who uses that.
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
    let state = &call.state;
    let checking = match (&state.auth, state.gate.trusted().is_empty()) {
        (None, _) => Checking::Off,
        (Some(_), false) => Checking::Optional,
        (Some(_), true) => Checking::Required,
    };
    let mine = Unauthorized {
        tcp: (state.config.role == Role::Node).then_some(checking),
        http: checking,
        uptime_ms: millis(state.started_at.elapsed()),
        tolerated: state.auth.as_ref().map(|auth| auth.tolerated()).unwrap_or_default(),
    };
    call.reply_per_node(NORMAL, mine).await
}
