//! The request that carries a message. Pure.

use bruit_config::PushTarget;
use bruit_fetch::message_headers;
use bruit_pull::Queue;
use bruit_wire::nsq::MessageView;
use bytes::Bytes;
use http::{HeaderValue, Request, header::CONTENT_TYPE};
use serde::de::IgnoredAny;

const JSON: HeaderValue = HeaderValue::from_static("application/json");

/// `None` if the message is malformed.
pub(crate) fn of(frame: &Bytes, attempts: u16, queue: &Queue, target: &PushTarget) -> Option<Request<Bytes>> {
    let message = MessageView::parse_frame(frame)?;
    let request = Request::post(target.url.target())
        .header("bruit-id", &message.id[..])
        .header("bruit-topic", queue.topic.as_str())
        .header("bruit-channel", queue.channel.as_str())
        .header("bruit-attempts", attempts)
        .header("bruit-timestamp", message.timestamp)
        // Proxies refuse a POST without a length, and hyper names none for an empty body.
        .header("content-length", message.body.len());
    let mut request = request.body(frame.slice_ref(message.body)).ok()?;

    let headers = request.headers_mut();
    message_headers::to_http(message.headers, headers);
    if !headers.contains_key(CONTENT_TYPE) {
        let of_entry =
            target.content_type.as_ref().and_then(|text| HeaderValue::from_bytes(text.as_bytes()).ok());
        headers
            .extend(of_entry.or_else(|| is_json(message.body).then_some(JSON)).map(|it| (CONTENT_TYPE, it)));
    }
    Some(request)
}

/// Whether a body is a JSON object or array. `17` is JSON too, but Express refuses it as such.
fn is_json(body: &[u8]) -> bool {
    matches!(body.trim_ascii_start().first(), Some(b'{' | b'['))
        && str::from_utf8(body).is_ok_and(|text| serde_json::from_str::<IgnoredAny>(text).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_objects_and_arrays_are_json() {
        assert!([&b" {\"a\": [1]}\n"[..], b"[]"].into_iter().all(is_json));
        assert!(
            ![&b"17"[..], b"", b"{a}", b"[1] x", b"[\"\xff\"]", &[b'['; 100_000]].into_iter().any(is_json)
        );
    }
}
