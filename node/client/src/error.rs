//! Why something has failed.

use std::{fmt, io};

use bruit_fetch::{RequestError, TokenWithheld};
use bruit_wire::{
    Endpoint,
    nsq::HEADER_LENGTH_LEN,
    refusal::{Code, Refusal},
};
use bytes::Bytes;
use http::{Response, StatusCode};
use serde_json::Value;

use crate::response;

pub(crate) type Result<T> = std::result::Result<T, Error>;

/// A failure. It prints as a sentence for people.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct Error {
    kind: ErrorKind,
    text: String,
    /// Where the node's own words begin in the text.
    answer_at: Option<usize>,
    /// The status of a response over HTTP.
    status: Option<u16>,
    refusal: Option<Refusal>,
    is_connection_refused: bool,
}

/// What a program can tell failures apart by.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// A name, an address or a message is invalid, or the token may not go to an address. Nothing was sent.
    Invalid,
    /// No node could be reached, or none could serve. A publish may have been stored all the same.
    Unreachable,
    /// A connection has ended. A publish may have been stored all the same.
    Lost,
    /// What answers is no node.
    Foreign,
    /// TLS was asked for, and the node has none.
    NoTls,
    /// A certificate is not trusted, or cannot be read.
    Certificate,
    /// The node wants a token, and there is none.
    NoToken,
    /// The node does not know the token.
    WrongToken,
    /// The node has refused, for instance a message that is too large, or one that the token does not allow.
    Refused,
}

impl Error {
    pub(crate) fn new(kind: ErrorKind, text: impl fmt::Display) -> Self {
        Self {
            kind,
            text: text.to_string(),
            answer_at: None,
            status: None,
            refusal: None,
            is_connection_refused: false,
        }
    }

    /// What has happened, followed by the node's error frame.
    pub(crate) fn of_node(kind: ErrorKind, what: &str, answer: &[u8]) -> Self {
        let answer = String::from_utf8_lossy(answer);
        let mut refusal = Refusal::of_frame(&answer);
        if refusal.code == Code::MessageTooLarge {
            // This client publishes with headers, so the frame also counts the length in front of them.
            refusal.limit = refusal.limit.map(|bytes| bytes.saturating_sub(HEADER_LENGTH_LEN as u64));
        }
        Self { refusal: Some(refusal), ..Self::quoting(kind, what, &answer) }
    }

    fn quoting(kind: ErrorKind, what: &str, answer: &str) -> Self {
        let colon = if answer.is_empty() { "" } else { ": " };
        Self {
            answer_at: Some(what.len() + colon.len()),
            ..Self::new(kind, format!("{what}{colon}{answer}"))
        }
    }

    /// A response has come that is no node's.
    pub(crate) fn of_proxy(address: &Endpoint, status: StatusCode) -> Self {
        if status.is_success() {
            return Self::new(ErrorKind::Foreign, format!("what responds at {address} is no node of bruit"));
        }
        Self::new(ErrorKind::Unreachable, format!("a proxy responds with {status} for the node at {address}"))
    }

    pub(crate) fn unreachable(address: &Endpoint, error: &io::Error) -> Self {
        let is_refused = error.kind() == io::ErrorKind::ConnectionRefused;
        let why = if is_refused { "connection refused".to_owned() } else { error.to_string() };
        Self {
            is_connection_refused: is_refused,
            ..Self::new(ErrorKind::Unreachable, format!("cannot reach a node at {address} ({why})"))
        }
    }

    pub(crate) fn withheld(address: &Endpoint, why: TokenWithheld) -> Self {
        Self::new(ErrorKind::Invalid, format!("cannot use the node at {address}: {why}"))
    }

    pub(crate) fn lost(address: &Endpoint, why: &str) -> Self {
        Self::new(ErrorKind::Lost, format!("the connection to {address} is lost: {why}"))
    }

    pub(crate) fn not_nsq(address: &Endpoint, why: &str) -> Self {
        let text =
            format!("what responds at {address} does not speak NSQ ({why}): is it the TCP port of a node?");
        Self::new(ErrorKind::Foreign, text)
    }

    /// A request over HTTP has no answer.
    pub(crate) fn of_request(address: &Endpoint, error: &RequestError) -> Self {
        let kind = match error {
            RequestError::Unreachable(error) => return Self::unreachable(address, error),
            RequestError::Tls(_) => ErrorKind::Certificate,
            // A node that stops breaks handshakes too.
            RequestError::Handshake(why) if why.to_lowercase().contains("certificate") => {
                ErrorKind::Certificate
            }
            RequestError::Handshake(why) if why.contains("InvalidContentType") => {
                let text = format!(
                    "what responds at {address} does not speak TLS: write its port for HTTPS, or leave https:// out"
                );
                return Self::new(ErrorKind::NoTls, text);
            }
            RequestError::Foreign(_) => {
                let text = format!(
                    "what responds at {address} is no node's port for HTTP, which is usually 4151: write https:// before it if that is encrypted"
                );
                return Self::new(ErrorKind::Foreign, text);
            }
            _ => ErrorKind::Unreachable,
        };
        Self::new(kind, format!("the node at {address} does not respond: {error}"))
    }

    /// The refusal in an answer over HTTP.
    #[must_use]
    pub fn of_answer(answer: &Response<Bytes>) -> Self {
        let body: Value = serde_json::from_slice(answer.body()).unwrap_or_default();
        let said = response::message(answer);
        let hint = match (body["https_port"].as_u64(), answer.headers().get("x-bruit-hint")) {
            (Some(port), _) => format!(" (write https:// before its address, and the port {port})"),
            (None, Some(hint)) => format!(" ({})", String::from_utf8_lossy(hint.as_bytes())),
            (None, None) => String::new(),
        };
        let kind = match answer.status() {
            StatusCode::UNAUTHORIZED => ErrorKind::WrongToken,
            _ => ErrorKind::Refused,
        };
        let status = answer.status().as_u16();
        let refusal = response::refusal(answer);
        let who = if refusal.is_some() { "the node" } else { "a proxy" };
        let error = Self::quoting(kind, &format!("{who} responds with {status}"), &format!("{said}{hint}"));
        Self { status: Some(status), refusal, ..error }
    }

    #[must_use]
    pub const fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// The node's own words, such as `E_BAD_TOPIC ...`, if it has answered.
    #[must_use]
    pub fn answer(&self) -> Option<&str> {
        self.text.get(self.answer_at?..)
    }

    /// Whether the same may succeed later, with nothing changed by people.
    #[must_use]
    pub const fn is_transient(&self) -> bool {
        matches!(self.kind, ErrorKind::Unreachable | ErrorKind::Lost)
            || matches!(self.status, Some(429 | 502..=504))
            || self.is_full()
    }

    pub(crate) const fn is_bad_request(&self) -> bool {
        matches!(self.status, Some(400))
    }

    /// Whether a channel has reached its `max-depth`, so that publishes have to wait for its consumers.
    #[must_use]
    pub const fn is_full(&self) -> bool {
        matches!(self.refusal, Some(Refusal { code: Code::Full, .. }))
    }

    /// Why a node has refused, such as `message_too_large`. `bruit help errors` lists the codes.
    #[must_use]
    pub fn code(&self) -> Option<&str> {
        Some(self.refusal?.code.name())
    }

    /// Which message of a batch over HTTP is at fault, counted from 0.
    #[must_use]
    pub fn index(&self) -> Option<usize> {
        self.refusal?.index
    }

    /// The limit that was exceeded, in the unit of its [code](Self::code): bytes for a size, and milliseconds for a delay.
    #[must_use]
    pub fn limit(&self) -> Option<u64> {
        self.refusal?.limit
    }

    pub(crate) fn has_code(&self, code: Code) -> bool {
        self.refusal.is_some_and(|refusal| refusal.code == code)
    }

    /// Whether a node refuses the address that this client comes from.
    pub(crate) fn is_about_host(&self) -> bool {
        self.has_code(Code::Untrusted)
    }

    /// Whether this is a response over HTTP that is no node's.
    pub(crate) const fn is_of_proxy(&self) -> bool {
        self.status.is_some() && self.refusal.is_none()
    }

    #[doc(hidden)]
    #[must_use]
    pub const fn is_connection_refused(&self) -> bool {
        self.is_connection_refused
    }
}
