//! What operators see of a node and do to it: the HTTP API, the web UI and the metrics.
//!
//! [`http`] serves the endpoints. [`figures`] collects this node's numbers, which [`statsd`] also sends. [`watch`]
//! measures rates and decides what is wrong. [`selection`] parses which messages a request means.
//! [`events`] records what happens.

pub mod events;
pub mod figures;
pub mod health;
pub mod http;
mod json_parts;
pub mod listen;
pub mod selection;
pub mod statsd;
mod time;
pub mod watch;
