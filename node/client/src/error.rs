//! Why something has failed.

use std::{fmt, io};

use bruit_fetch::RequestError;
use bruit_wire::Endpoint;
use bytes::Bytes;
use http::{Response, StatusCode};
use serde_json::Value;

pub(crate) type Result<T> = std::result::Result<T, Error>;

/// A failure. It prints as a sentence for people.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Error {
    kind: ErrorKind,
    text: String,
    /// Where the node's own words begin in the text.
    answer_at: Option<usize>,
    /// The status of a response over HTTP.
    status: Option<u16>,
    is_full: bool,
}

/// What a program can tell failures apart by.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// A name, an address or a message is invalid. Nothing was sent.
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
        Self { kind, text: text.to_string(), answer_at: None, status: None, is_full: false }
    }

    /// What has happened, followed by the node's error.
    pub(crate) fn of_node(kind: ErrorKind, what: &str, answer: &[u8]) -> Self {
        let answer = String::from_utf8_lossy(answer);
        let is_full = answer
            .split_once("channel ")
            .or_else(|| answer.split_once("quota "))
            .and_then(|(_, rest)| rest.split_once(' '))
            .is_some_and(|(_, rest)| rest.starts_with("is full"));
        Self { answer_at: Some(what.len() + 2), is_full, ..Self::new(kind, format!("{what}: {answer}")) }
    }

    pub(crate) fn unreachable(address: &Endpoint, error: &io::Error) -> Self {
        let is_refused = error.kind() == io::ErrorKind::ConnectionRefused;
        let why = if is_refused { "connection refused".to_owned() } else { error.to_string() };
        Self::new(ErrorKind::Unreachable, format!("cannot reach a node at {address} ({why})"))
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
        let said = body["message"].as_str().or(body["reasons"][0]["message"].as_str()).unwrap_or_default();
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
        let error = Self::of_node(
            kind,
            &format!("the node responds with {status}"),
            format!("{said}{hint}").as_bytes(),
        );
        Self { status: Some(status), ..error }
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
            || self.is_full
    }

    pub(crate) const fn is_bad_request(&self) -> bool {
        matches!(self.status, Some(400))
    }

    /// Whether a channel has reached its `max-depth`, so that publishes have to wait for its consumers.
    #[must_use]
    pub const fn is_full(&self) -> bool {
        self.is_full
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for Error {}
