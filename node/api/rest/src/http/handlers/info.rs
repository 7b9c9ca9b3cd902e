//! Information about the node: `/ping`, `/info`, and the debugging endpoints that scripts call.

use axum::response::Response;
use bruit_config::{BRUIT_VERSION, NSQ_VERSION};
use bruit_http::{query::Query, reply};
use bruit_monitor::figures::unix_seconds;
use http::StatusCode;
use serde::Serialize;

use crate::http::call::Call;

/// `GET /ping`: `OK`, or 500 with the last disk error until a write succeeds again.
pub(crate) async fn ping(Call { state, .. }: Call) -> Response {
    match state.broker.intake().health() {
        Ok(()) => reply::bare_text(StatusCode::OK, "OK"),
        Err(error) => reply::bare_text(StatusCode::INTERNAL_SERVER_ERROR, format!("NOK - {error}")),
    }
}

/// `GET /info`
pub(crate) async fn info(Call { state, .. }: Call) -> Response {
    let config = &state.config;
    let limits = &config.limits;
    reply::json(&Info {
        version: NSQ_VERSION,
        broadcast_address: config.broadcast_address(),
        hostname: &config.hostname,
        http_port: if config.sockets.http.is_some() { -1 } else { state.ports.http.into() },
        tcp_port: if config.sockets.tcp.is_some() { -1 } else { state.ports.tcp.into() },
        tcp_socket: config.sockets.tcp.as_ref().and_then(|path| path.to_str()),
        start_time: unix_seconds(state.started),
        max_heartbeat_interval: limits.max_heartbeat_interval.as_nanos(),
        max_output_buffer_size: limits.max_output_buffer_size,
        max_output_buffer_timeout: limits.max_output_buffer_timeout.as_nanos(),
        max_deflate_level: limits.max_deflate_level,
        topology_zone: &config.topology_zone,
        topology_region: &config.topology_region,
        bruit_version: BRUIT_VERSION,
        node_id: state.mesh.view().me().to_string(),
    })
}

/// `PUT /debug/setblockrate?rate=`: meant for Go's profiler; answered for scripts that call it.
pub(crate) async fn set_block_rate(call: Call) -> Response {
    let rate = Query::of(&call.request.uri).ok().and_then(|query| query.first("rate"));
    match rate.is_some_and(|rate| rate.parse::<i64>().is_ok()) {
        true => reply::bare_text(StatusCode::OK, ""),
        false => reply::bare_text(StatusCode::BAD_REQUEST, "invalid block rate"),
    }
}

/// `POST /debug/freememory`: meant for Go's garbage collector; answered for scripts that call it.
pub(crate) async fn free_memory(_: Call) -> Response {
    reply::bare_text(StatusCode::OK, "")
}

/// Durations are nanoseconds.
#[derive(Serialize)]
struct Info<'a> {
    version: &'a str,
    broadcast_address: &'a str,
    hostname: &'a str,
    /// -1 for a Unix socket.
    http_port: i32,
    tcp_port: i32,
    #[serde(skip_serializing_if = "Option::is_none")]
    tcp_socket: Option<&'a str>,
    start_time: u64,
    max_heartbeat_interval: u128,
    max_output_buffer_size: usize,
    max_output_buffer_timeout: u128,
    max_deflate_level: u32,
    topology_zone: &'a str,
    topology_region: &'a str,
    bruit_version: &'a str,
    node_id: String,
}
