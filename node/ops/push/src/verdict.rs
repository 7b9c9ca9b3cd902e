//! What an application's answer says, taken by itself. Pure. The [`breaker`](crate::breaker) weighs it against the others.

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime},
};

use bruit_fetch::RequestError;
use bytes::Bytes;
use http::{Response, StatusCode, header::RETRY_AFTER};

use crate::{
    breaker::{Answer, Symptom},
    page,
};

/// How a request has ended, as figures name it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
pub enum Status {
    Http(u16),
    /// There was no connection, or no TLS session.
    #[display("unreachable")]
    Unreachable,
    #[display("timeout")]
    Timeout,
    /// The connection has ended without an answer, or with one that is not HTTP.
    #[display("broken")]
    Broken,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Verdict {
    pub(crate) answer: Answer,
    pub(crate) status: Status,
    /// Whether the application wants the message to be a dead letter at once.
    pub(crate) rejects: bool,
    pub(crate) retry_after: Option<Duration>,
    /// What went wrong; empty if nothing did.
    pub(crate) error: String,
    /// The same without the text of the answer, which may quote a message. Anybody may read this.
    pub(crate) summary: String,
}

/// How a handler that was written for Dapr reports a failure in a 2xx.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DaprStatus {
    Retry,
    Drop,
}

impl Verdict {
    pub(crate) fn of(answer: Result<Response<Bytes>, RequestError>, now: SystemTime) -> Self {
        answer.map_or_else(|error| Self::of_error(&error), |response| Self::of_response(&response, now))
    }

    fn of_error(error: &RequestError) -> Self {
        let (answer, status) = match error {
            _ if error.is_unsent() => (Answer::Unreachable, Status::Unreachable),
            RequestError::AnswerTimeout(_) => (Answer::Failed(Symptom::Timeout), Status::Timeout),
            _ => (Answer::Failed(Symptom::HangUp), Status::Broken),
        };
        let error = error.to_string();
        Self { answer, status, rejects: false, retry_after: None, summary: error.clone(), error }
    }

    fn of_response(response: &Response<Bytes>, now: SystemTime) -> Self {
        let (code, retry_after) = (response.status(), retry_after(response, now));
        let dapr = code.is_success().then(|| dapr_status(response.body())).flatten();
        let rejects = code == StatusCode::UNPROCESSABLE_ENTITY || dapr == Some(DaprStatus::Drop);
        let answer = match code {
            _ if rejects || (code.is_success() && dapr.is_none()) => Answer::Handled,
            StatusCode::TOO_MANY_REQUESTS => Answer::Busy,
            StatusCode::SERVICE_UNAVAILABLE if retry_after.is_some() => Answer::Busy,
            StatusCode::SERVICE_UNAVAILABLE | StatusCode::BAD_GATEWAY => Answer::Failed(Symptom::Unavailable),
            StatusCode::GATEWAY_TIMEOUT => Answer::Failed(Symptom::Timeout),
            // Also 404: a missing route is a mistake of the deployment, and fails every message alike.
            _ => Answer::Failed(Symptom::Error),
        };

        let (error, summary) = match dapr {
            _ if answer == Answer::Handled && !rejects => Default::default(),
            Some(DaprStatus::Retry) => (error_text(response), format!("{} with RETRY", code.as_u16())),
            Some(DaprStatus::Drop) => (error_text(response), format!("{} with DROP", code.as_u16())),
            None => (error_text(response), named(code)),
        };
        Self { answer, status: Status::Http(code.as_u16()), rejects, retry_after, error, summary }
    }
}

/// A status with its usual name, such as `404 Not Found`.
pub(crate) fn named(code: StatusCode) -> String {
    format!("{} {}", code.as_u16(), code.canonical_reason().unwrap_or_default()).trim_end().to_owned()
}

/// The status and the beginning of the body. Dead letters are grouped by its first line.
fn error_text(response: &Response<Bytes>) -> String {
    /// More than is kept beside a dead letter.
    const CHARS_MAX: usize = 600;
    let (code, body) = (response.status(), String::from_utf8_lossy(response.body()));
    let page = page::text(&body);
    let text = page.as_deref().map_or(&*body, |text| text.strip_prefix(code.as_str()).unwrap_or(text));
    format!("{} {}", code.as_u16(), String::from_iter(text.trim().chars().take(CHARS_MAX)))
}

/// Dapr reads both the key and the word in any case.
fn dapr_status(body: &[u8]) -> Option<DaprStatus> {
    let object = Some(body).filter(|body| body.trim_ascii_start().starts_with(b"{"))?;
    let object: BTreeMap<String, serde_json::Value> = serde_json::from_slice(object).ok()?;
    let (_, word) = object.iter().find(|(key, _)| key.eq_ignore_ascii_case("status"))?;
    match word.as_str()?.to_ascii_uppercase().as_str() {
        "RETRY" => Some(DaprStatus::Retry),
        "DROP" => Some(DaprStatus::Drop),
        _ => None,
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
    fn each_answer_has_its_meaning() {
        let error = Answer::Failed(Symptom::Error);
        for (status, body, answer, rejects) in [
            (204, "", Answer::Handled, false),
            (200, r#"{"status":"SUCCESS"}"#, Answer::Handled, false),
            (200, r#"{"status":"ERROR"}"#, Answer::Handled, false),
            (200, r#"["DROP"]"#, Answer::Handled, false),
            (200, r#"{"status":"RETRY"}"#, error, false),
            (200, r#"{"Status":"retry"}"#, error, false),
            (200, r#"{"status":"Drop"}"#, Answer::Handled, true),
            (422, "", Answer::Handled, true),
            (429, "", Answer::Busy, false),
            (502, "", Answer::Failed(Symptom::Unavailable), false),
            (503, "", Answer::Failed(Symptom::Unavailable), false),
            (504, "", Answer::Failed(Symptom::Timeout), false),
            (307, "", error, false),
            (404, "", error, false),
        ] {
            let verdict = verdict(status, "", body);
            assert_eq!((verdict.answer, verdict.rejects), (answer, rejects), "{status} {body}");
        }
        assert_eq!(verdict(503, "1", "").answer, Answer::Busy);
    }

    #[test]
    fn an_error_has_the_text_of_the_answer_and_its_summary_has_none() {
        let Verdict { error, summary, .. } = verdict(500, "", " KeyError\n");
        assert_eq!((&*error, &*summary), ("500 KeyError", "500 Internal Server Error"));
        assert_eq!(verdict(502, "", "<html><title>502 Bad Gateway</title></html>").error, "502 Bad Gateway");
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
