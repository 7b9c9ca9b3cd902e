//! How commands reach nodes. The client itself is [`bruit_client`]: this adds the flags, and errors that name them.
//!
//! An [`Introduction`] opens a connection in NSQ's protocol, and [`http`] asks nodes over HTTP.

mod access;
pub mod amqp_names;
pub(crate) mod buffer;
pub(crate) mod consumers;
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

use bruit_fetch::TokenRule;
use bruit_wire::{
    Endpoint, InvalidEndpoint,
    refusal::{Code, Refusal},
};

pub use self::{
    access::{Access, AccessArgs},
    introduction::{Introduction, Renewal},
    options::Options,
};

/// Where a node takes clients that speak NSQ's protocol.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
#[display("{endpoint}")]
pub struct TcpAddress {
    pub endpoint: Endpoint,
    pub token_rule: TokenRule,
}

impl From<Endpoint> for TcpAddress {
    fn from(endpoint: Endpoint) -> Self {
        Self { endpoint, token_rule: TokenRule::default() }
    }
}

/// Parse the address where clients connect to a node. `tcp://` lets a token go there in clear text, as `http://` does for HTTP.
///
/// # Errors
/// The text is not `host:port`.
pub(super) fn address(text: &str) -> Result<TcpAddress, InvalidEndpoint> {
    if let Some(bare) = text.strip_prefix("tcp://") {
        return Ok(TcpAddress { endpoint: Endpoint::parse(bare, None)?, token_rule: TokenRule::ClearText });
    }
    Endpoint::unix(text).map_or_else(|| Endpoint::parse(text, None), Ok).map(TcpAddress::from)
}

/// Why a node that is well cannot be used from here. No retry helps, so at the first node that the user has named, this ends
/// even a command that runs as a service.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unusable {
    /// It does not serve this host.
    #[error("{0}")]
    Host(String),
    /// It wants a token, which may not go there.
    #[error("{0}")]
    Token(String),
}

impl Unusable {
    /// The error for a refusal with this `text`. It is [`Unusable`] if the node refuses this host.
    pub(crate) fn or_refusal(text: String) -> anyhow::Error {
        if code_in(&text) == Some(Code::Untrusted) {
            Self::Host(text).into()
        } else {
            anyhow::Error::msg(text)
        }
    }
}

/// The code of the refusal in a `text` that quotes an `E_UNAUTHORIZED`.
pub(crate) fn code_in(text: &str) -> Option<Code> {
    text.find("E_UNAUTHORIZED ").map(|frame| Refusal::of_frame(&text[frame..]).code)
}
