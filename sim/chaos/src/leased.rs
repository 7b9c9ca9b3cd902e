//! A message that a worker gets over HTTP, by pull or by push. Pure.

use std::{collections::BTreeMap, sync::Arc};

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bruit_wire::nsq::{Headers, MessageView};
use http::Request;
use serde::Deserialize;

use crate::{
    ledger::{Id, Ledger, Party, fingerprint},
    outside::KEY_HEADER,
};

/// The header that a plan's producers over HTTP give each message. Its value follows from the body.
pub(crate) const CHECK_HEADER: &str = "check";

/// The value of that header.
pub(crate) fn check_value(body: &[u8]) -> String {
    format!("{:016x}", fingerprint(body))
}

pub(crate) struct Leased {
    pub(crate) id: Id,
    timestamp: i64,
    attempts: u16,
    check: Option<String>,
    key: Option<String>,
    body: Vec<u8>,
    /// Empty if it was pushed.
    pub(crate) receipt: String,
}

impl Leased {
    /// The messages in an answer of `/pull`. `None` if it is no such answer.
    pub(crate) fn pulled(answer: &serde_json::Value) -> Option<Vec<Self>> {
        #[derive(Deserialize)]
        struct Pulled {
            id: String,
            timestamp: i64,
            attempts: u16,
            headers: BTreeMap<String, String>,
            body: Option<String>,
            body_base64: Option<String>,
            receipt: String,
        }
        let leased = |mut pulled: Pulled| {
            Some(Self {
                id: Id::try_from(pulled.id.as_bytes()).ok()?,
                timestamp: pulled.timestamp,
                attempts: pulled.attempts,
                check: pulled.headers.remove(CHECK_HEADER),
                key: pulled.headers.remove(KEY_HEADER),
                body: pulled
                    .body
                    .map(String::into_bytes)
                    .or_else(|| BASE64.decode(pulled.body_base64?).ok())?,
                receipt: pulled.receipt,
            })
        };
        Vec::deserialize(&answer["messages"]).ok()?.into_iter().map(leased).collect()
    }

    /// The message that a node posts, and its `topic/channel`.
    pub(crate) fn pushed(request: Request<Vec<u8>>) -> Option<(Self, String)> {
        let (head, body) = request.into_parts();
        let header = |name: &str| head.headers.get(format!("bruit-{name}"))?.to_str().ok();
        let leased = Self {
            id: Id::try_from(header("id")?.as_bytes()).ok()?,
            timestamp: header("timestamp")?.parse().ok()?,
            attempts: header("attempts")?.parse().ok()?,
            check: header(&format!("header-{CHECK_HEADER}")).map(str::to_owned),
            key: header(&format!("header-{KEY_HEADER}")).map(str::to_owned),
            body,
            receipt: String::new(),
        };
        Some((leased, format!("{}/{}", header("topic")?, header("channel")?)))
    }

    pub(crate) fn view(&self) -> MessageView<'_> {
        let Self { id, timestamp, attempts, body, .. } = self;
        MessageView { timestamp: *timestamp, attempts: *attempts, id, headers: Headers::default(), body }
    }

    /// Record its delivery, and whether it still has the header with which it was published.
    pub(crate) fn record(&self, ledger: &mut Ledger, queue: &str, party: &Arc<Party>, now: u64) {
        ledger.delivered(queue, &self.view(), party, now);
        if let Some(key) = &self.key {
            ledger.note_key(queue, &self.id, key.as_bytes());
        }
        if ledger.with_header.contains(&fingerprint(&self.body))
            && self.check != Some(check_value(&self.body))
        {
            ledger.stripped.entry(queue.to_owned()).or_default().insert(self.id);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_message_counts_as_stripped_only_if_it_had_the_header_and_has_lost_it() {
        let message = |id: u8, body: &str, headers| {
            let id = format!("{id:016}");
            json!({ "id": id, "timestamp": 0, "attempts": 1, "headers": headers, "body": body, "receipt": "r" })
        };
        let messages = [
            message(1, "whole", json!({ CHECK_HEADER: check_value(b"whole") })),
            message(2, "plain", json!({})),
            message(3, "bare", json!({})),
            message(4, "mixed up", json!({ CHECK_HEADER: check_value(b"whole") })),
        ];
        let mut ledger = Ledger::default();
        ledger.with_header.extend(["whole", "bare", "mixed up"].map(|body| fingerprint(body.as_bytes())));
        let party = Arc::new(Party { client: String::new(), node: String::new() });
        for leased in Leased::pulled(&json!({ "messages": messages })).unwrap() {
            leased.record(&mut ledger, "t/c", &party, 0);
        }
        assert_eq!(Vec::from_iter(ledger.stripped["t/c"].iter().map(|id| id[15])), b"34");
    }
}
