//! How commands reach nodes. The client itself is [`bruit_client`]: this adds the flags, and errors that name them.
//!
//! An [`Introduction`] opens a connection in NSQ's protocol, and [`http`] asks nodes over HTTP.

mod access;
pub(crate) mod buffer;
pub(crate) mod copies;
pub(crate) mod headers;
pub mod http;
mod introduction;
pub mod node;
mod options;
pub mod queue_name;
pub(crate) mod queues;
pub mod reload;
pub(crate) mod show;
mod token;

pub use bruit_client::connection::{Connection, Received, Reply};
use bruit_wire::{Endpoint, InvalidEndpoint};

pub use self::{
    access::{Access, AccessArgs},
    introduction::{Introduction, Renewal},
    options::Options,
};

/// Parse the address where clients connect to a node.
///
/// # Errors
/// The text is not `host:port`.
pub(super) fn address(text: &str) -> Result<Endpoint, InvalidEndpoint> {
    Endpoint::unix(text).map_or_else(|| Endpoint::parse(text, None), Ok)
}
