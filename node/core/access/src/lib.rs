//! Access to the node, and from it to other servers.
//!
//! [`gate`] decides who is served without a token, [`auth`] what a client's secret allows, and [`places`] shares a limit among tokens.
//! [`http_client`] sends requests to authorisation servers,
//! nsqlookupds and webhooks. The command line uses it to reach nodes.

pub mod auth;
pub mod gate;
pub mod places;
