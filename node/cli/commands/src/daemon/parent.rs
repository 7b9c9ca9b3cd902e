//! What a node does for a program that has started it, such as a test.

pub(super) use std::os::unix::process::parent_id as id;
use std::time::Duration;

use bruit_node::Ready;
use serde_json::{Value, json};
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(super) fn addresses(ready: &Ready) -> Value {
    json!({
        "id": ready.node_id.to_string(),
        "tcp": ready.tcp_address,
        "http": ready.http_address,
        "https": ready.https_address,
        "gossip": ready.mesh.as_ref().map(|mesh| mesh.gossip),
    })
}

/// Wait until this process has another parent than the given one, or for ever if none is given.
///
/// Linux could send a signal instead, but does that as soon as the parent's *thread* ends.
pub(super) async fn ended(parent: Option<u32>) {
    let Some(parent) = parent else { return std::future::pending().await };
    while id() == parent {
        sleep(POLL_INTERVAL).await;
    }
    tracing::info!("stopping, since the parent process has ended");
}
