//! What a program needs to know of a refusal. The sentence beside it is for people.
//!
//! Over HTTP the fields are headers, since bodies have to be nsqd's or Amazon's. Where only a sentence arrives, [`sentences`]
//! recovers them.

mod sentences;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub const CODE_HEADER: &str = "x-bruit-error";
pub const INDEX_HEADER: &str = "x-bruit-error-index";
pub const LIMIT_HEADER: &str = "x-bruit-error-limit";
/// How the sentence of [`Code::Untrusted`] begins, by which it is known where there are no headers.
pub const UNTRUSTED: &str = "untrusted client";
/// Sent with [`Code::Full`] only, and always with the value `full`.
pub const FULL_HEADER: &str = "x-bruit-refused";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    pub code: Code,
    /// The message of a batch that is at fault, counted from 0.
    pub index: Option<usize>,
    /// In the unit that the code names.
    pub limit: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Code {
    /// The request is wrong.
    Invalid,
    /// The token is missing, unknown or revoked.
    Unauthorized,
    /// The request is not allowed.
    Forbidden,
    /// A server without tokens does not serve the address that the client comes from.
    Untrusted,
    /// This port takes no such request without TLS.
    TlsRequired,
    /// The endpoint, or what the request names, does not exist.
    NotFound,
    /// A sidecar does not pass this request on.
    NodeRequired,
    /// One message is too large. The limit is in bytes.
    MessageTooLarge,
    /// The request is too large as a whole. The limit is in bytes.
    BodyTooLarge,
    /// Routes would make too many copies. The limit is in bytes, and absent if there are too many topics.
    TooManyCopies,
    /// The limit is in milliseconds.
    DelayTooLong,
    /// A FIFO queue needs one for each message.
    DeduplicationIdMissing,
    /// The request has not arrived whole in time.
    Timeout,
    /// A channel, a quota or a buffer is full.
    Full,
    /// The disk that would store the message is full.
    DiskFull,
    /// The limit is the number of nodes that have to keep a message.
    TooFewNodes,
    /// The node lacks connections or memory that another one may have.
    Busy,
    /// The node is stopping, or is being drained.
    Leaving,
    /// The node cannot decide on the token, for lack of its authorisation server or the issuer's keys. Another one may.
    AuthUnavailable,
    /// Any other reason for which the same may succeed later.
    Unavailable,
    /// Anything else, including the codes of later releases.
    Other,
}

impl Code {
    /// Programs compare the names, so those never change.
    pub const NAMES: [(Self, &str); 21] = [
        (Self::Invalid, "invalid"),
        (Self::Unauthorized, "unauthorized"),
        (Self::Forbidden, "forbidden"),
        (Self::Untrusted, "untrusted"),
        (Self::TlsRequired, "tls_required"),
        (Self::NotFound, "not_found"),
        (Self::NodeRequired, "node_required"),
        (Self::MessageTooLarge, "message_too_large"),
        (Self::BodyTooLarge, "body_too_large"),
        (Self::TooManyCopies, "too_many_copies"),
        (Self::DelayTooLong, "delay_too_long"),
        (Self::DeduplicationIdMissing, "deduplication_id_missing"),
        (Self::Timeout, "timeout"),
        (Self::Full, "full"),
        (Self::DiskFull, "disk_full"),
        (Self::TooFewNodes, "too_few_nodes"),
        (Self::Busy, "busy"),
        (Self::Leaving, "leaving"),
        (Self::AuthUnavailable, "auth_unavailable"),
        (Self::Unavailable, "unavailable"),
        (Self::Other, "other"),
    ];

    pub fn name(self) -> &'static str {
        Self::NAMES.iter().find(|(code, _)| *code == self).map_or("other", |(_, name)| name)
    }

    pub fn named(name: &str) -> Self {
        Self::NAMES.iter().find(|(_, known)| *known == name).map_or(Self::Other, |(code, _)| *code)
    }

    /// The code of a refusal over HTTP that has no more exact one.
    pub const fn of_status(status: u16) -> Self {
        match status {
            400 | 405 | 413 | 415 => Self::Invalid,
            401 => Self::Unauthorized,
            403 => Self::Forbidden,
            404 => Self::NotFound,
            408 => Self::Timeout,
            429 | 502..=504 => Self::Unavailable,
            _ => Self::Other,
        }
    }

    /// What one of NSQ's codes means, if it says more than a status. Those of its HTTP API are the whole `message`.
    pub(crate) fn of_nsq(code: &str) -> Option<Self> {
        Some(match code {
            "MSG_TOO_BIG" => Self::MessageTooLarge,
            "BODY_TOO_BIG" => Self::BodyTooLarge,
            "TOO_BUSY" => Self::Busy,
            "EXITING" => Self::Leaving,
            "TLS_REQUIRED" => Self::TlsRequired,
            "E_INVALID" | "E_BAD_BODY" | "E_BAD_MESSAGE" | "E_BAD_TOPIC" | "E_BAD_CHANNEL" => Self::Invalid,
            "E_AUTH_FIRST" => Self::Unauthorized,
            "E_UNAUTHORIZED" => Self::Forbidden,
            "AUTH_FAILED" | "E_AUTH_FAILED" => Self::AuthUnavailable,
            "E_PUB_FAILED" | "E_MPUB_FAILED" | "E_DPUB_FAILED" | "E_SUB_FAILED" => Self::Unavailable,
            _ => return None,
        })
    }

    /// The same for one of SQS's codes.
    pub fn of_sqs(code: &str) -> Option<Self> {
        Some(match code {
            "InvalidClientTokenId" | "MissingAuthenticationToken" => Self::Unauthorized,
            "AWS.SimpleQueueService.NonExistentQueue" => Self::NotFound,
            "OverLimit" => Self::Other,
            _ => return None,
        })
    }

    pub const fn with_limit(self, limit: u64) -> Refusal {
        Refusal { code: self, index: None, limit: Some(limit) }
    }
}

impl Refusal {
    /// Blame one message of a batch.
    #[must_use]
    pub const fn at(self, index: usize) -> Self {
        Self { index: Some(index), ..self }
    }
}

impl From<Code> for Refusal {
    fn from(code: Code) -> Self {
        Self { code, index: None, limit: None }
    }
}

/// By name, so that a node can read the refusals of a later release.
impl Serialize for Code {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

impl<'de> Deserialize<'de> for Code {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer).map(|name| Self::named(&name))
    }
}
