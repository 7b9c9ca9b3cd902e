//! The HTTP API and the web UI.
//!
//! [`http`] serves the endpoints.

pub mod http;
