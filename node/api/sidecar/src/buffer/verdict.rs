//! What a response to a batch means, and what it concerns. Pure.
//!
//! **Invariant:** whatever is not understood holds messages. It neither finishes them nor makes dead letters.

use bruit_client::{Error, response};
use bruit_wire::refusal::{Code, Refusal};
use bytes::Bytes;
use http::{Response, StatusCode};
use serde::{Deserialize, Serialize, de::IgnoredAny};

/// A proxy that finds a smaller request too large is broken, and would make dead letters of everything.
const PROXY_LIMIT_MIN: usize = 16 << 10;
/// Most characters that are kept of a refusal.
const TEXT_MAX: usize = 300;

/// Why messages are not forwarded now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Hold {
    pub cause: Cause,
    pub message: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Cause {
    /// No node responds. This holds all topics.
    Unreachable,
    /// The token is unknown or has expired. This holds all topics.
    Token,
    /// The token may not publish to the topic.
    Permission,
    /// A quota or a channel of the topic is full.
    Full,
    /// The buffer's own disk fails.
    Disk,
    /// The queue of an SQS send does not exist. It is shown as any other refusal.
    #[serde(rename = "other")]
    NoQueue,
    /// Any other refusal, such as for a home that is away.
    Other,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The mesh has all messages.
    Stored,
    /// It has all but those at these indexes, which cannot pass.
    StoredExcept(Vec<(usize, String)>),
    /// Fewer at a time may pass.
    TooLarge,
    /// The message at this index cannot pass, and none was stored.
    Rejected {
        index: usize,
        why: String,
    },
    Held(Hold),
}

#[derive(Deserialize)]
struct Published {
    messages: Vec<IgnoredAny>,
}

impl Cause {
    pub(super) const fn of(code: Code) -> Self {
        match code {
            Code::TlsRequired | Code::Untrusted => Self::Unreachable,
            Code::Unauthorized => Self::Token,
            Code::Forbidden => Self::Permission,
            Code::Full => Self::Full,
            _ => Self::Other,
        }
    }

    pub const fn name(self) -> &'static str {
        match self {
            Self::Unreachable => "unreachable",
            Self::Token => "token",
            Self::Permission => "permission",
            Self::Full => "full",
            Self::Disk => "disk",
            Self::NoQueue | Self::Other => "other",
        }
    }

    pub(crate) const fn holds_all(self) -> bool {
        matches!(self, Self::Unreachable | Self::Token)
    }
}

impl Hold {
    pub(super) fn new(cause: Cause, why: &dyn std::fmt::Display) -> Self {
        Self { cause, message: why.to_string().chars().take(TEXT_MAX).collect() }
    }
}

impl Verdict {
    /// Judge the response to a request with `count` messages in so many `bytes`.
    pub(super) fn of(answer: &Response<Bytes>, count: usize, bytes: usize) -> Self {
        let status = answer.status();
        let Some(Refusal { code, index, .. }) = response::refusal(answer) else {
            let is_stored = status == StatusCode::OK
                && response::is_from_node("/publish/batch", answer)
                && serde_json::from_slice(answer.body())
                    .is_ok_and(|it: Published| it.messages.len() == count);
            return if is_stored { Self::Stored } else { Self::of_proxy(status, count, bytes) };
        };

        let rejected = |index| Self::Rejected {
            index,
            why: Refusal::without_number(&response::message(answer)).to_owned(),
        };
        match (code, index.filter(|index| *index < count)) {
            (Code::Invalid | Code::MessageTooLarge | Code::DelayTooLong, Some(index)) => rejected(index),
            (Code::BodyTooLarge | Code::TooManyCopies, _) if count > 1 => Self::TooLarge,
            // A home with a lower limit gives 503, since the next one may take the message.
            (Code::BodyTooLarge, _) if status == StatusCode::PAYLOAD_TOO_LARGE => rejected(0),
            // A gateway's JSON can look like a node's.
            _ if status == StatusCode::PAYLOAD_TOO_LARGE => Self::of_proxy(status, count, bytes),
            _ => Self::Held(Hold::new(Cause::of(code), &Error::of_answer(answer))),
        }
    }

    fn of_proxy(status: StatusCode, count: usize, bytes: usize) -> Self {
        let why = format!("something that is no node responds with {status}: check --node, and any proxy");
        let cause = match status {
            StatusCode::PAYLOAD_TOO_LARGE if count > 1 => return Self::TooLarge,
            StatusCode::PAYLOAD_TOO_LARGE if bytes > PROXY_LIMIT_MIN => {
                return Self::Rejected { index: 0, why: "a proxy finds the message too large".to_owned() };
            }
            // A firewall may dislike one topic's content, and one topic's message may take too long.
            StatusCode::BAD_REQUEST
            | StatusCode::FORBIDDEN
            | StatusCode::REQUEST_TIMEOUT
            | StatusCode::PAYLOAD_TOO_LARGE => Cause::Other,
            _ => Cause::Unreachable,
        };
        Self::Held(Hold::new(cause, &why))
    }
}

/// The mesh's `--max-msg-size`, if the response to a batch names it.
pub(super) fn message_limit(answer: &Response<Bytes>) -> Option<usize> {
    response::refusal(answer).filter(|it| it.code == Code::MessageTooLarge)?.limit?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(status: u16, is_from_node: bool, body: &'static str) -> Response<Bytes> {
        let header = if is_from_node { "x-nsq-content-type" } else { "server" };
        Response::builder().status(status).header(header, "x").body(body.into()).unwrap()
    }

    #[test]
    fn what_is_not_clearly_about_a_message_holds_it() {
        for (status, is_from_node, body) in [
            (200, false, "<html>Log in to this network</html>"),
            (200, false, r#"{"messages":[{"body":"an echo"}]}"#),
            (200, true, r#"{"messages":[]}"#),
            (400, false, r#"{"message":"message 1: no"}"#),
            (400, true, r#"{"message":"EOF while parsing"}"#),
            (400, true, r#"{"message":"message 2: no"}"#),
            (400, true, r#"{"message":"message 0: no"}"#),
            (404, true, r#"{"message":"NOT_FOUND"}"#),
            (413, false, ""),
        ] {
            let verdict = Verdict::of(&answer(status, is_from_node, body), 1, 100);
            assert!(matches!(verdict, Verdict::Held(_)), "{status} {body}: {verdict:?}");
        }
    }

    #[test]
    fn a_proxys_limit_splits_a_batch_down_to_one_message() {
        let refusal = answer(413, false, "<html>");
        assert_eq!(Verdict::of(&refusal, 2, 2 << 20), Verdict::TooLarge);
        assert!(matches!(Verdict::of(&refusal, 1, 2 << 20), Verdict::Rejected { index: 0, .. }));
    }
}
