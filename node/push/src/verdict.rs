//! What an application's answer means for its message and for the channel. Pure.

use std::time::{Duration, SystemTime};

use bruit_access::http_client::RequestError;
use bytes::Bytes;
use http::{Response, StatusCode, header::RETRY_AFTER};
use serde::Deserialize;

/// What becomes of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fate {
    Finish,
    Retry,
    /// It is a dead letter at once.
    Reject,
    /// It has not reached the application, so this was no attempt.
    Unseen,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Verdict {
    pub(crate) fate: Fate,
    /// Whether the application is down or overloaded, whatever the message.
    pub(crate) pauses: bool,
    pub(crate) retry_after: Option<Duration>,
    /// What went wrong; empty if nothing did.
    pub(crate) error: String,
}

/// How a handler that was written for Dapr reports a failure.
#[derive(Deserialize)]
struct DaprAnswer {
    status: String,
}

impl Verdict {
    pub(crate) fn of(answer: Result<Response<Bytes>, RequestError>, now: SystemTime) -> Self {
        let answer = match answer {
            Ok(answer) => answer,
            Err(error) => {
                let is_down = matches!(
                    error,
                    RequestError::Unreachable(_) | RequestError::ConnectTimeout(_) | RequestError::Tls(_)
                );
                let fate = if is_down { Fate::Unseen } else { Fate::Retry };
                return Self { fate, pauses: is_down, retry_after: None, error: error.to_string() };
            }
        };
        let status = answer.status();
        let fate = match status {
            StatusCode::UNPROCESSABLE_ENTITY => Fate::Reject,
            _ if status.is_success() => fate_by_body(answer.body()),
            // Also 404: a missing route is a mistake of the deployment, and not of the message.
            _ => Fate::Retry,
        };
        let error = match fate {
            Fate::Finish => String::new(),
            _ => format!("{} {}", status.as_u16(), String::from_utf8_lossy(answer.body()).trim()),
        };
        let pauses = [StatusCode::TOO_MANY_REQUESTS, StatusCode::SERVICE_UNAVAILABLE].contains(&status);
        Self { fate, pauses, retry_after: retry_after(&answer, now), error }
    }

    /// The error without the text of the answer, which may quote a message. Anybody may read this.
    pub(crate) fn summary(&self) -> &str {
        if self.fate == Fate::Unseen { &self.error } else { self.error.split(' ').next().unwrap_or_default() }
    }
}

fn fate_by_body(body: &[u8]) -> Fate {
    // serde would also read `["DROP"]` as that answer.
    let object = Some(body).filter(|body| body.trim_ascii_start().starts_with(b"{"));
    match object.and_then(|body| serde_json::from_slice::<DaprAnswer>(body).ok()) {
        Some(answer) if answer.status == "RETRY" => Fate::Retry,
        Some(answer) if answer.status == "DROP" => Fate::Reject,
        _ => Fate::Finish,
    }
}

/// `Retry-After`, which is seconds or a date.
fn retry_after(answer: &Response<Bytes>, now: SystemTime) -> Option<Duration> {
    let text = answer.headers().get(RETRY_AFTER)?.to_str().ok()?.trim();
    let date = || Some(httpdate::parse_http_date(text).ok()?.duration_since(now).unwrap_or_default());
    text.parse().ok().map(Duration::from_secs).or_else(date)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(status: u16, retry_after: &str, body: &'static str) -> Verdict {
        let answer = Response::builder().status(status).header(RETRY_AFTER, retry_after).body(body.into());
        Verdict::of(Ok(answer.unwrap()), SystemTime::UNIX_EPOCH)
    }

    #[test]
    fn each_answer_has_its_fate() {
        for (status, body, fate, pauses) in [
            (204, "", Fate::Finish, false),
            (200, r#"{"status":"SUCCESS"}"#, Fate::Finish, false),
            (200, r#"["DROP"]"#, Fate::Finish, false),
            (200, r#"{"status":"RETRY"}"#, Fate::Retry, false),
            (200, r#"{"status":"DROP"}"#, Fate::Reject, false),
            (422, "", Fate::Reject, false),
            (429, "", Fate::Retry, true),
            (503, "", Fate::Retry, true),
            (307, "", Fate::Retry, false),
            (404, "", Fate::Retry, false),
        ] {
            let verdict = verdict(status, "", body);
            assert_eq!((verdict.fate, verdict.pauses), (fate, pauses), "{status} {body}");
        }
        assert_eq!(verdict(500, "", " KeyError\n").error, "500 KeyError");
    }

    #[test]
    fn retry_after_is_seconds_or_a_date() {
        for (text, seconds) in
            [("7", Some(7)), ("Thu, 01 Jan 1970 00:01:00 GMT", Some(60)), ("-1", None), ("soon", None)]
        {
            assert_eq!(verdict(503, text, "").retry_after, seconds.map(Duration::from_secs), "{text}");
        }
    }
}
