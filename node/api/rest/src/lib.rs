//! The HTTP API and the web UI.
//!
//! [`http`] serves the endpoints. [`selection`] parses which messages a request means.

pub mod http;
pub mod selection;
mod time;

// Releases have offered these here.
pub use bruit_http::listen;
pub use bruit_monitor::{events, figures, health, statsd, watch};
