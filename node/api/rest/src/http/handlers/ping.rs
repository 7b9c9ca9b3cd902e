//! `/mesh/ping`: what `/ping` says on every node.

use axum::response::Response;
use bruit_cluster::ask::INTERACTIVE;
use serde::{Deserialize, Serialize};

use crate::http::call::Call;

#[derive(Serialize, Deserialize)]
struct Ping {
    healthy: bool,
    /// Why the node refuses publishes, if it does.
    why: Option<String>,
}

/// `GET /mesh/ping`
pub(crate) async fn ping(call: Call) -> Response {
    let why = call.state.broker.health().err();
    call.reply_per_node(INTERACTIVE, Ping { healthy: why.is_none(), why }).await
}
