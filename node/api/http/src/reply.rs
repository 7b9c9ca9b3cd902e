//! The shape of replies: three kinds of success and one kind of error, with NSQ's headers.

use std::borrow::Cow;

use axum::{
    body::Body,
    response::{IntoResponse, Response},
};
use bruit_cluster::ask::Missing;
use bruit_journal::admission::Refused;
use bruit_queues::{Error, messages::MessagesError};
use bruit_wire::refusal::{CODE_HEADER, Code, FULL_HEADER, INDEX_HEADER, LIMIT_HEADER, Refusal};
use http::{
    HeaderName, HeaderValue, StatusCode,
    header::{CONNECTION, CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE},
};
use serde::Serialize;

/// Clients of the discovery API reject a reply that lacks exactly this header.
const NSQ_CONTENT_TYPE: HeaderName = HeaderName::from_static("x-nsq-content-type");
const NSQ_VERSION_1: HeaderValue = HeaderValue::from_static("nsq; version=1.0");

/// Says what an answer's body cannot, since that has to be NSQ's.
pub const HINT: HeaderName = HeaderName::from_static("x-bruit-hint");

const COPIES: HeaderName = HeaderName::from_static("x-bruit-copies");

const TEXT: HeaderValue = HeaderValue::from_static("text/plain; charset=utf-8");
const JSON: HeaderValue = HeaderValue::from_static("application/json; charset=utf-8");

pub const TOPIC_NOT_FOUND: ApiError = ApiError::absent("TOPIC_NOT_FOUND");
pub const CHANNEL_NOT_FOUND: ApiError = ApiError::absent("CHANNEL_NOT_FOUND");
pub(crate) const TOO_MANY_CONNECTIONS: ApiError = ApiError::new(
    StatusCode::SERVICE_UNAVAILABLE,
    "there are too many HTTP connections: try again, or raise --max-http-connections",
)
.with_code(Code::Busy);
pub const TOO_BUSY: ApiError = ApiError::unavailable("TOO_BUSY").with_code(Code::Busy);
pub const EXITING: ApiError = ApiError::unavailable("EXITING").with_code(Code::Leaving);
// Statics, so that a request that waits for its body holds only a reference.
pub static MSG_TOO_BIG: ApiError = ApiError::too_large("MSG_TOO_BIG").with_code(Code::MessageTooLarge);
pub static BODY_TOO_BIG: ApiError = ApiError::too_large("BODY_TOO_BIG").with_code(Code::BodyTooLarge);

/// What a handler returns.
pub type Answer = Result<Response, ApiError>;

/// A refusal. Its body is `{"message":"…"}`, and headers say the rest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApiError {
    pub status: StatusCode,
    /// One of NSQ's codes, or a sentence.
    pub message: Cow<'static, str>,
    pub hint: Option<String>,
    /// What programs decide by. Unless more is said, it follows from the status.
    pub refusal: Refusal,
}

impl ApiError {
    pub const fn new(status: StatusCode, message: &'static str) -> Self {
        Self::of(status, Cow::Borrowed(message))
    }

    pub const fn sentence(status: StatusCode, why: String) -> Self {
        Self::of(status, Cow::Owned(why))
    }

    const fn of(status: StatusCode, message: Cow<'static, str>) -> Self {
        let refusal = Refusal { code: Code::of_status(status.as_u16()), index: None, limit: None };
        Self { status, message, hint: None, refusal }
    }

    /// What is wrong, for people.
    pub fn why(&self) -> String {
        self.hint
            .as_ref()
            .map_or_else(|| self.message.to_string(), |hint| format!("{}: {hint}", self.message))
    }

    /// Name a more exact code than that of the status.
    #[must_use]
    pub const fn with_code(mut self, code: Code) -> Self {
        self.refusal.code = code;
        self
    }

    /// Name the code, the index and the limit.
    #[must_use]
    pub fn with_refusal(self, refusal: Refusal) -> Self {
        Self { refusal, ..self }
    }

    /// For the error of reading a body: if that was too large, name the limit.
    #[must_use]
    pub fn with_body_limit(self, limit: usize) -> Self {
        match self.status {
            StatusCode::PAYLOAD_TOO_LARGE => self.with_refusal(Code::BodyTooLarge.with_limit(limit as u64)),
            _ => self,
        }
    }

    /// Blame one message of a batch.
    #[must_use]
    pub fn at(self, index: usize) -> Self {
        Self { refusal: self.refusal.at(index), ..self }
    }

    /// Add a sentence that names the limit, the right or the cause behind a code.
    pub fn because(self, hint: impl Into<String>) -> Self {
        Self { hint: Some(hint.into()), ..self }
    }

    /// A value is invalid, and `why` says what to write instead: 400.
    pub const fn invalid(why: String) -> Self {
        Self::sentence(StatusCode::BAD_REQUEST, why)
    }

    /// The request is wrong: 400.
    pub const fn bad(message: &'static str) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    /// The request names something that does not exist: 404.
    pub const fn absent(message: &'static str) -> Self {
        Self::new(StatusCode::NOT_FOUND, message)
    }

    /// The request is too large, or NSQ answers it as if it were: 413.
    pub const fn too_large(message: &'static str) -> Self {
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, message)
    }

    /// The node cannot serve the request now: 503.
    pub const fn unavailable(message: &'static str) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, message)
    }

    /// The node failed: 500.
    pub const fn internal() -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, "INTERNAL_ERROR")
    }
}

impl From<Refused> for ApiError {
    /// The broker refused a change to topics or channels.
    fn from(refused: Refused) -> Self {
        match refused {
            Refused::Exiting => EXITING,
            Refused::Draining => {
                Self::sentence(StatusCode::SERVICE_UNAVAILABLE, refused.to_string()).with_code(Code::Leaving)
            }
            Refused::Reserved => Self::sentence(StatusCode::FORBIDDEN, refused.to_string()),
            Refused::Failed(why) => {
                tracing::warn!(error = %why, "a change to topics or channels failed");
                Self::internal().because(&*why)
            }
            // As a publish is answered.
            other => Self::sentence(StatusCode::SERVICE_UNAVAILABLE, other.to_string()),
        }
    }
}

impl From<Error> for ApiError {
    fn from(error: Error) -> Self {
        match error {
            Error::NoTopic => TOPIC_NOT_FOUND,
            Error::NoChannel => CHANNEL_NOT_FOUND,
            Error::NoPolicy => Self::absent("POLICY_NOT_FOUND"),
            Error::InvalidPolicy(_) | Error::PolicyTooLong(_) => Self::invalid(error.to_string()),
            Error::TooManyPulls | Error::AnswersUnread => {
                Self::sentence(StatusCode::SERVICE_UNAVAILABLE, error.to_string()).with_code(Code::Busy)
            }
            Error::Refused(refused) => refused.into(),
            other => Self::sentence(StatusCode::SERVICE_UNAVAILABLE, other.to_string()),
        }
    }
}

impl From<MessagesError> for ApiError {
    fn from(error: MessagesError) -> Self {
        match error {
            MessagesError::Invalid(why) => Self::invalid(why),
            MessagesError::Forbidden(why) => Self::new(StatusCode::FORBIDDEN, "FORBIDDEN").because(why),
            MessagesError::Unreadable(..) => Self::internal().because(error.to_string()),
            MessagesError::Queue(error) => error.into(),
            other => Self::sentence(StatusCode::SERVICE_UNAVAILABLE, other.to_string()),
        }
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        hinted(with_refusal(message(self.status, &self.message), self.refusal), self.hint)
    }
}

/// The answer to a request that is for no endpoint.
pub fn not_found() -> Response {
    ApiError::absent("NOT_FOUND").into_response()
}

/// A refusal for lack of connections. It ends its own, which a client's pool would keep.
pub fn turned_away(error: ApiError) -> Response {
    ([(CONNECTION, "close"), (RETRY_AFTER, "1")], error).into_response()
}

/// Add a hint to an answer, as UTF-8. One that is not fit for a header is left out.
pub fn hinted(mut response: Response, hint: Option<String>) -> Response {
    if let Some(hint) = hint.and_then(|hint| HeaderValue::from_bytes(hint.as_bytes()).ok()) {
        response.headers_mut().append(HINT, hint);
    }
    response
}

/// Say how many nodes have what was published, if that is too few. The body has to be nsqd's or Amazon's.
pub fn with_copies(mut response: Response, too_few_copies: Option<usize>) -> Response {
    if let Some(copies) = too_few_copies {
        response.headers_mut().insert(COPIES, copies.into());
    }
    response
}

/// Name the nodes that have yet to make a change, if there are any.
pub fn late_nodes(missing: &[Missing]) -> Option<String> {
    let late = missing.iter().map(|Missing { at, why }| format!("{at} ({why}) does it when it is back"));
    late.reduce(|all, one| format!("{all}; {one}"))
}

/// Name the first of those nodes in a hint. Proxies refuse long headers.
pub fn naming_late_nodes(response: Response, missing: &[Missing]) -> Response {
    const NAMED_MAX: usize = 8;
    let (named, others) = missing.split_at(missing.len().min(NAMED_MAX));
    let more = if others.is_empty() { String::new() } else { format!("; and {} more", others.len()) };
    hinted(response, late_nodes(named).map(|late| late + &more))
}

/// Success with a text.
pub fn text(body: impl Into<Body>) -> Response {
    with_headers(body.into(), Some(TEXT))
}

/// Success with a JSON document.
pub fn json(document: &impl Serialize) -> Response {
    match serde_json::to_vec(document) {
        Ok(bytes) => with_headers(Body::from(bytes), Some(JSON)),
        Err(error) => {
            tracing::error!(%error, "a reply could not be written as JSON");
            StatusCode::INTERNAL_SERVER_ERROR.into_response()
        }
    }
}

/// Success with a JSON document that is already written, or is written while it is sent.
pub fn json_bytes(body: Body) -> Response {
    with_headers(body, Some(JSON))
}

/// A refusal with a sentence for people, in the shape of an error.
pub fn message(status: StatusCode, message: &str) -> Response {
    let challenge = (status == StatusCode::UNAUTHORIZED).then_some([(WWW_AUTHENTICATE, "Bearer")]);
    let response = (status, challenge, json(&serde_json::json!({ "message": message }))).into_response();
    with_refusal(response, Code::of_status(status.as_u16()).into())
}

/// Add what programs need to know of a refusal.
pub fn with_refusal(mut response: Response, Refusal { code, index, limit }: Refusal) -> Response {
    let headers = response.headers_mut();
    headers.insert(CODE_HEADER, HeaderValue::from_static(code.name()));
    if let Some(index) = index {
        headers.insert(INDEX_HEADER, index.into());
    }
    if let Some(limit) = limit {
        headers.insert(LIMIT_HEADER, limit.into());
    }
    if code == Code::Full {
        headers.insert(FULL_HEADER, HeaderValue::from_static("full"));
    }
    response
}

/// Success with figures for Prometheus, which asks for exactly this type.
pub fn metrics(body: String) -> Response {
    with_headers(Body::from(body), Some(HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8")))
}

/// Success with no body, and therefore no content type.
pub fn empty() -> Response {
    with_headers(Body::empty(), None)
}

/// A text without NSQ's header, for the endpoints that are not part of its versioned API.
pub fn bare_text(status: StatusCode, body: impl Into<Body>) -> Response {
    (status, [(CONTENT_TYPE, TEXT)], body.into()).into_response()
}

fn with_headers(body: Body, content_type: Option<HeaderValue>) -> Response {
    let mut response = Response::new(body);
    if let Some(content_type) = content_type {
        response.headers_mut().insert(CONTENT_TYPE, content_type);
    }
    response.headers_mut().insert(NSQ_CONTENT_TYPE, NSQ_VERSION_1);
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hint_may_name_any_text_but_no_second_line() {
        let hint =
            |text: &str| hinted(Response::default(), Some(text.to_owned())).headers().get(HINT).cloned();
        assert_eq!(hint("Zoë may not publish").unwrap().as_bytes(), "Zoë may not publish".as_bytes());
        assert_eq!(hint("one\ntwo"), None);
    }
}
