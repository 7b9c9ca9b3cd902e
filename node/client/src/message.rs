//! A message to publish.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bruit_fetch::{escaped, message_headers};
use bruit_wire::{
    TopicName,
    nsq::{Content, HeaderBlock, InvalidHeaders},
};
use bytes::Bytes;
use http::Request;

use crate::{
    api::post,
    error::{Error, ErrorKind, Result},
};

/// The protocol's lengths have 31 bits. Nodes take much less unless they are told otherwise.
const BODY_MAX: usize = 1 << 30;
pub(crate) const KEY: &str = "idempotency-key";

/// A body, perhaps with headers and a time. Strings and bytes convert into one.
///
/// ```
/// use std::time::Duration;
///
/// let reminder = bruit_client::Message::new(r#"{"order":4711}"#)
///     .header("content-type", "application/json")
///     .delay(Duration::from_secs(90));
/// ```
#[derive(Debug, Clone)]
#[must_use]
pub struct Message {
    body: Bytes,
    /// Few messages have more than a body.
    extras: Option<Box<Extras>>,
}

#[derive(Debug, Clone, Default)]
struct Extras {
    headers: HeaderBlock,
    /// Why a header was not added. The publish reports it.
    flaw: Option<InvalidHeaders>,
    /// As a parameter of `/publish`.
    schedule: Option<String>,
}

impl Message {
    pub fn new(body: impl Into<Bytes>) -> Self {
        Self { body: body.into(), extras: None }
    }

    /// Add a header. Its name is stored in lower case. An invalid one makes the publish fail.
    pub fn header(mut self, name: &str, value: impl AsRef<[u8]>) -> Self {
        let extras = self.extras.get_or_insert_default();
        let flaw = extras.headers.add(&name.to_ascii_lowercase(), value.as_ref()).err();
        extras.flaw = extras.flaw.take().or(flaw);
        self
    }

    /// Name it, so that a worker or the policy `dedupe` can tell a repeat. This is the header `idempotency-key`.
    pub fn key(self, key: impl AsRef<[u8]>) -> Self {
        self.header(KEY, key)
    }

    /// Have it delivered after a time, of up to the nodes' `--max-schedule`.
    pub fn delay(mut self, delay: Duration) -> Self {
        self.extras.get_or_insert_default().schedule = Some(format!("delay={}ms", delay.as_millis()));
        self
    }

    /// Have it delivered at a time, up to the nodes' `--max-schedule` ahead. One in the past means now.
    pub fn at(mut self, time: SystemTime) -> Self {
        // A node tells a number's unit by its length, and milliseconds have 13 digits.
        let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
        let ms = since.as_millis().clamp(1_000_000_000_000, 9_999_999_999_999);
        self.extras.get_or_insert_default().schedule = Some(format!("at={ms}"));
        self
    }

    pub(crate) fn content(&self) -> Content<'_> {
        Content {
            headers: self.extras.as_ref().map(|it| it.headers.headers()).unwrap_or_default(),
            body: &self.body,
        }
    }

    /// Its bytes in a command.
    pub(crate) fn size(&self) -> usize {
        8 + self.content().headers.as_bytes().len() + self.body.len()
    }

    pub(crate) fn check(&self) -> Result<()> {
        let why = match self.extras.as_ref().and_then(|extras| extras.flaw.as_ref()) {
            Some(flaw) => flaw.to_string(),
            None if self.content().is_void() => "a message needs a body".to_owned(),
            None if self.body.len() > BODY_MAX => format!("a message may not have {} bytes", self.body.len()),
            None => return Ok(()),
        };
        Err(Error::new(ErrorKind::Invalid, why))
    }

    /// Whether it has a time. NSQ's protocol has only short delays, so it then takes a [request](Self::request).
    pub(crate) fn is_scheduled(&self) -> bool {
        self.extras.as_ref().is_some_and(|extras| extras.schedule.is_some())
    }

    pub(crate) fn request(&self, topic: &TopicName) -> Result<Request<Bytes>> {
        let mut target = format!("/publish?topic={}", escaped(topic.as_str()));
        target.extend(self.extras.iter().flat_map(|it| &it.schedule).map(|schedule| format!("&{schedule}")));
        let mut request = post(&target, self.body.clone())?;
        message_headers::to_http(self.content().headers, request.headers_mut());
        Ok(request)
    }
}

impl From<Bytes> for Message {
    fn from(body: Bytes) -> Self {
        Self::new(body)
    }
}

impl From<Vec<u8>> for Message {
    fn from(body: Vec<u8>) -> Self {
        Self::new(body)
    }
}

impl From<String> for Message {
    fn from(body: String) -> Self {
        Self::new(body)
    }
}

impl From<&[u8]> for Message {
    fn from(body: &[u8]) -> Self {
        Self::new(Bytes::copy_from_slice(body))
    }
}

impl From<&str> for Message {
    fn from(body: &str) -> Self {
        body.as_bytes().into()
    }
}

impl From<&String> for Message {
    fn from(body: &String) -> Self {
        body.as_bytes().into()
    }
}

impl<const N: usize> From<&[u8; N]> for Message {
    fn from(body: &[u8; N]) -> Self {
        body.as_slice().into()
    }
}
