//! Makes a request to `/publish/batch` of stored messages. Pure.

use bruit_broker::{Seen, millis};
pub(super) use bruit_fetch::message_headers::batch::MESSAGES_MAX;
use bruit_fetch::{escaped, message_headers::batch::Outgoing};
use bruit_http::local::Due;
use bruit_policy::Dedupe;
use bruit_wire::{TopicName, nsq::MessageView};
use bytes::Bytes;
use http::{Request, header::CONTENT_TYPE};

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

const END: &[u8] = b"]}";

pub(super) struct Batch {
    pub(super) request: Request<Bytes>,
    /// The numbers of its messages in the buffer. There is at least one.
    pub(super) sequences: Vec<u64>,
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
            serde_json::to_writer(&mut json, &entry(&message, times)).ok()?;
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

fn entry<'a>(message: &MessageView<'a>, times: &Times) -> Outgoing<'a> {
    let mut entry = Outgoing::new(message.headers.iter().filter(|(name, _)| *name != STAMP), message.body);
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
