//! The buffer over HTTP. The node inside it checks publishes, and serves the commands for dead letters.

use std::sync::Arc;

use axum::{
    body::Body,
    extract::Request,
    response::{IntoResponse, Response},
};
use bruit_http::{
    front::FORWARDED,
    local::Intake,
    query::Query,
    reply::{self, Answer, ApiError},
};
use bruit_wire::TopicName;
use http::{HeaderValue, Method, StatusCode, request::Parts};
use serde_json::json;

use super::{Buffer, CHANNEL, DEAD_CHANNEL, store::Refusal};

const PUBLISHES: [&str; 4] = ["/pub", "/mpub", "/publish", "/publish/batch"];

impl Buffer {
    /// Refuse what is meant for a node, probes included. One behind a proxy may name `127.0.0.1:4151` as its address, and the
    /// buffer would forward to itself.
    pub(crate) fn refuse_stray(request: &Parts) -> Option<Response> {
        const WHY: &str = "this is a sidecar with a buffer: name a node of the mesh";
        if request.headers.contains_key("bruit-mesh-of") {
            // As a proxy without a node would, so that clients never count this address as one that has responded.
            return Some(reply::bare_text(StatusCode::BAD_GATEWAY, WHY));
        }
        request.headers.contains_key(FORWARDED).then(|| reply::message(StatusCode::SERVICE_UNAVAILABLE, WHY))
    }

    /// Whether a request is a publish for the buffer. One without a valid topic is, so that it is refused without the mesh.
    pub(crate) fn takes_request(request: &Parts) -> bool {
        let topic = || TopicName::new(&Query::lenient(&request.uri).get("topic")?).ok();
        PUBLISHES.contains(&request.uri.path()) && topic().is_none_or(|topic| Self::takes(&topic))
    }

    pub(crate) async fn publish(self: &Arc<Self>, request: Parts, body: Body) -> Response {
        let (synced, success) = match self.local.read_publish(Request::from_parts(request, body)).await {
            Intake::Publish { checked, success } => {
                (self.store(&checked.topic, &checked.messages()), success)
            }
            Intake::Answered(response) => return response,
        };
        match async { synced?.await }.await {
            Ok(()) => as_buffered(success),
            Err(refusal) => refusal.into_response(),
        }
    }

    /// `POST /mesh/dismiss?node=buffer`, as a node responds to it.
    pub(crate) async fn dismiss(&self) -> Answer {
        match self.dismiss_damage().await {
            Ok(true) => Ok(reply::json(&json!({ "dismissed": 1, "missing": [] }))),
            Ok(false) => Err(ApiError::absent("FINDING_NOT_FOUND")),
            Err(why) => Err(ApiError::sentence(
                StatusCode::SERVICE_UNAVAILABLE,
                format!("the buffer's disk fails: {why}"),
            )),
        }
    }

    pub(crate) fn is_dismissal(request: &Parts) -> bool {
        request.method == Method::POST
            && request.uri.path() == "/mesh/dismiss"
            && Query::lenient(&request.uri).is("node", "buffer")
    }

    /// Answer `/buffer`, and below it those of a node's endpoints that show, redrive and drop messages.
    pub(crate) async fn inspect(&self, mut request: Parts, body: Body) -> Answer {
        match (&request.method, request.uri.path()) {
            (&Method::GET, "/buffer") => return Ok(reply::json(&self.status())),
            (&Method::GET, "/buffer/mesh/queues" | "/buffer/messages" | "/buffer/messages/errors")
            | (&Method::POST, "/buffer/messages/finish") => {}
            (&Method::POST, "/buffer/messages/give") => {
                // In any other channel they would stay for good, and uncounted.
                let query = Query::of(&request.uri)?;
                if !query.is("channel", CHANNEL) || !query.is("out_of", DEAD_CHANNEL) {
                    return Err(ApiError::invalid(format!(
                        "a buffer redrives only from {DEAD_CHANNEL} to {CHANNEL}"
                    )));
                }
            }
            _ => return Ok(reply::not_found()),
        }
        let target =
            request.uri.path_and_query().and_then(|it| it.as_str().strip_prefix("/buffer")?.parse().ok());
        request.uri = target.ok_or_else(ApiError::internal)?;
        Ok((self.local.service)(Request::from_parts(request, body)).await)
    }
}

/// Say that the messages are only on this disk.
pub(super) fn as_buffered(mut success: Response) -> Response {
    success.headers_mut().insert("x-bruit-buffered", HeaderValue::from_static("true"));
    reply::with_copies(success, Some(1))
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        let error = match &self {
            Self::Forbidden(why) => ApiError::new(StatusCode::FORBIDDEN, "FORBIDDEN").because(why.clone()),
            Self::TooLarge(why, _) => reply::MSG_TOO_BIG.clone().because(why.clone()),
            other => ApiError::sentence(StatusCode::SERVICE_UNAVAILABLE, other.to_string()),
        };
        error.with_refusal(self.fields()).into_response()
    }
}
