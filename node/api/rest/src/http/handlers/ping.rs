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
    /// How long its latest syncs have taken. Other nodes choose their replicas by this.
    sync_us: Option<u64>,
}

/// `GET /mesh/ping`
pub(crate) async fn ping(call: Call) -> Response {
    let why = call.state.broker.intake().health().err();
    let sync_us = call.state.broker.commits().sync_time().and_then(|time| time.as_micros().try_into().ok());
    call.reply_per_node(INTERACTIVE, Ping { healthy: why.is_none(), why, sync_us }).await
}
