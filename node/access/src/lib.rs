//! Access to the node, and from it to other servers.
//!
//! [`auth`] decides what a client's secret allows. [`http_client`] sends requests to authorisation servers,
//! nsqlookupds and webhooks. The command line uses it to reach nodes.

pub mod auth;
pub mod http_client;
pub mod message_headers;
