//! The sidecar's own refusals, in the shapes that SQS's SDKs parse. Pure.

use axum::response::{IntoResponse, Response};
use bruit_http::reply::{ApiError, with_refusal};
use http::StatusCode;
use serde_json::json;

/// A request that is not in JSON is in the query protocol, which is answered in XML.
pub(crate) fn refusal(error: &ApiError, is_json: bool) -> Response {
    let (code, fault) = match error.status {
        status if status.is_server_error() => ("ServiceUnavailable", "Receiver"),
        StatusCode::FORBIDDEN => ("AccessDenied", "Sender"),
        _ => ("InvalidParameterValue", "Sender"),
    };
    let (content_type, body) = if is_json {
        let body = json!({ "__type": format!("com.amazonaws.sqs#{code}"), "message": error.why() });
        ("application/x-amz-json-1.0", body.to_string())
    } else {
        let message = error.why().replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
        let fields = format!("<Type>{fault}</Type><Code>{code}</Code><Message>{message}</Message>");
        ("text/xml", format!("<ErrorResponse><Error>{fields}</Error></ErrorResponse>"))
    };
    let headers =
        [("content-type", content_type.to_owned()), ("x-amzn-query-error", format!("{code};{fault}"))];
    with_refusal((error.status, headers, body).into_response(), error.refusal)
}
