//! Makes a request to `/publish/batch` of stored messages. Pure.

use std::{borrow::Cow, collections::BTreeMap};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bruit_broker::{Seen, millis};
use bruit_fetch::escaped;
use bruit_http::local::Due;
use bruit_policy::Dedupe;
use bruit_wire::{TopicName, nsq::MessageView};
use bytes::Bytes;
use http::{Request, header::CONTENT_TYPE};
use serde::Serialize;

use super::{
    published::Times,
    stamp::{STAMP, Stamp},
};

/// The header by which `dedupe` knows a message that was forwarded twice.
pub(super) const KEY: &str = "idempotency-key";
/// When the sidecar took the message, in milliseconds since 1970. It cannot be the timestamp: nodes decide by that what has
/// expired, and what came before a channel was created or emptied.
pub(super) const TIME: &str = Dedupe::TIME;
/// Marks a send of SQS, and has its parameters. No publisher can forge it, since their headers have no colon.
pub(super) const SEND: &str = "sqs:send";
/// Most messages that a node takes in one request.
pub(super) const MESSAGES_MAX: usize = 1000;

const END: &[u8] = b"]}";

pub(super) struct Batch {
    pub(super) request: Request<Bytes>,
    /// The numbers of its messages in the buffer. There is at least one.
    pub(super) sequences: Vec<u64>,
}

#[derive(Default, Serialize)]
struct Entry<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    body: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    body_base64: Option<String>,
    headers: BTreeMap<&'a str, Cow<'a, str>>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    headers_base64: BTreeMap<&'a str, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    delay: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    at: Option<String>,
}

impl Batch {
    /// The first of the `waiting` messages, and as many more as fit into `bytes`.
    pub(super) fn of(topic: &TopicName, waiting: &[Seen], bytes: usize, times: &Times) -> Option<Self> {
        let mut json = br#"{"messages":["#.to_vec();
        let mut sequences = Vec::new();
        for Seen { sequence, frame, .. } in waiting {
            let (before, is_first) = (json.len(), sequences.is_empty());
            let message = MessageView::parse_frame(frame)?;
            if !is_first {
                if message.headers.get(SEND).is_some() {
                    break;
                }
                json.push(b',');
            }
            serde_json::to_writer(&mut json, &Entry::of(&message, times)).ok()?;
            if json.len() + END.len() > bytes && !is_first {
                json.truncate(before);
                break;
            }
            sequences.push(*sequence);
        }
        json.extend_from_slice(END);

        let request = Request::post(format!("/publish/batch?topic={}", escaped(topic.as_str())));
        let request = request.header(CONTENT_TYPE, "application/json").body(json.into()).ok()?;
        (!sequences.is_empty()).then_some(Self { request, sequences })
    }
}

impl<'a> Entry<'a> {
    fn of(message: &MessageView<'a>, times: &Times) -> Self {
        let mut entry = Self { body: as_text(message.body), ..Self::default() };
        entry.body_base64 = entry.body.is_none().then(|| BASE64_STANDARD.encode(message.body));
        for (name, value) in message.headers.iter().filter(|(name, _)| *name != STAMP) {
            if let Some(text) = as_text(value) {
                entry.headers.insert(name, text.into());
            } else {
                entry.headers_base64.insert(name, BASE64_STANDARD.encode(value));
            }
        }

        let Some(stamp) = message.headers.get(STAMP).and_then(Stamp::decode) else { return entry };
        let age_ms = times.age_ms(stamp);
        if message.headers.get(TIME).is_none() {
            entry.headers.insert(TIME, times.published_ms(stamp).to_string().into());
        }
        match stamp.due {
            Due::After(delay) if millis(delay) > age_ms => {
                entry.delay = Some(format!("{}ms", millis(delay) - age_ms))
            }
            Due::After(_) => {}
            // Nodes know milliseconds by their 13 digits. An earlier time is long past in any case.
            Due::At(time_ms) => entry.at = Some(time_ms.max(1_000_000_000_000).to_string()),
        }
        entry
    }
}

/// The bytes as text, unless JSON's escapes would make that longer than base64.
fn as_text(bytes: &[u8]) -> Option<&str> {
    let escape = |byte: &u8| match byte {
        b'"' | b'\\' | b'\n' | b'\r' | b'\t' => 1,
        _ if *byte < b' ' => 5,
        _ => 0,
    };
    str::from_utf8(bytes).ok().filter(|_| bytes.iter().map(escape).sum::<usize>() <= bytes.len() / 3)
}
