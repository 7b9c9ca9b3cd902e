//! What a request is for, and what a refusal says about the node. Pure.

use bytes::Bytes;
use http::{Request, Response, StatusCode};

use crate::error::Error;

/// A node may be full for one of these and have room for the others. Above all, too many pulls must not move a publisher.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Traffic {
    Publish,
    /// Pulls, acks and all other requests.
    Request,
    /// A connection in NSQ's protocol.
    Connection,
}

impl Traffic {
    pub(super) fn of(request: &Request<Bytes>) -> Self {
        let publishes = match request.uri().path() {
            "/pub" | "/mpub" | "/publish" | "/publish/batch" => true,
            // SQS names the action in a header, in the query or in a form.
            _ => match request.headers().get("x-amz-target") {
                Some(target) => contains(target.as_bytes(), ".SendMessage"),
                None => [request.uri().query().unwrap_or_default().as_bytes(), request.body()]
                    .iter()
                    .any(|form| contains(form, "Action=SendMessage")),
            },
        };
        if publishes { Self::Publish } else { Self::Request }
    }
}

/// Whether a proxy answers in place of a node that it cannot reach.
pub(super) fn is_from_proxy(answer: &Response<Bytes>) -> bool {
    match answer.status() {
        StatusCode::BAD_GATEWAY | StatusCode::GATEWAY_TIMEOUT => {
            !answer.headers().contains_key("x-nsq-content-type")
        }
        // A node gives its reason, in JSON or in SQS's XML.
        StatusCode::SERVICE_UNAVAILABLE => !is_unavailable_with(answer, &["\"message\"", "<Message>"]),
        _ => false,
    }
}

/// Whether the node lacks connections or memory that another one may have. Only the texts are alike in all protocols and releases.
pub(super) fn is_node_full(answer: &Response<Bytes>) -> bool {
    is_unavailable_with(answer, &["--max-http-connections", "--max-waiting-output", "TOO_BUSY"])
}

/// Whether the node has refused a connection in NSQ's protocol because the token has its share of them.
pub(super) fn is_share_used(error: &Error) -> bool {
    error.answer().is_some_and(|it| it.contains("too many connections"))
}

/// Whether the node says that it is going away. Behind a load balancer, a probe may reach another one.
pub(super) fn is_node_leaving(answer: &Response<Bytes>) -> bool {
    is_unavailable_with(answer, &["\"EXITING\"", "is being drained"])
}

fn is_unavailable_with(answer: &Response<Bytes>, texts: &[&str]) -> bool {
    answer.status() == StatusCode::SERVICE_UNAVAILABLE
        && texts.iter().any(|text| contains(answer.body(), text))
}

fn contains(bytes: &[u8], text: &str) -> bool {
    bytes.windows(text.len()).any(|window| window == text.as_bytes())
}
