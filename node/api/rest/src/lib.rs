//! The HTTP API and the web UI.
//!
//! [`http`] serves the endpoints.

pub mod http;

pub use bruit_http::listen;
pub use bruit_monitor::{events, figures, health, statsd, watch};
pub use bruit_queues::messages::selection;
