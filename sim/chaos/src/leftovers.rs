//! Lists the messages that the nodes still have in a channel, a page at a time, without consuming them.

use std::collections::BTreeMap;

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bruit_fetch::escaped;
use bruit_plans::json::{list, number, text};
use serde_json::Value;

use crate::ledger::{Held, Id, fingerprint};

/// The most messages that `/messages` returns.
const PAGE_MAX: usize = 1000;
/// A node ends its share of a page at about twice as many bytes, and does not say so. Smaller pages are whole.
const PAGE_BYTES_MAX: usize = 1 << 20;
/// A channel with more than this is not listed: that would take longer than the run.
const PAGES_MAX: usize = 200;

/// List a `topic/channel` and its dead letters. `get` fetches a target, and returns `Null` for a queue that does not exist.
/// If a paused topic `is_held_back`, the messages of the topic count too. The result is `None` unless the list is known to be whole.
pub(crate) async fn held(
    queue: &str,
    is_held_back: bool,
    get: impl AsyncFn(String) -> Option<Value>,
) -> Option<Held> {
    let (topic, channel) = queue.split_once('/')?;
    let of = |channel: &str| format!("/messages?topic={}&channel={}", escaped(topic), escaped(channel));
    // Messages move from the first to the second, so in this order none is missed.
    let mut waiting = unfinished(&of(channel), &get).await?;
    let dead = unfinished(&of(&format!("{channel}.dead")), &get).await?;
    if is_held_back {
        waiting.extend(unfinished(&format!("/messages?topic={}", escaped(topic)), &get).await?);
    }
    Some(Held { waiting, dead })
}

/// The fingerprints of the unfinished messages on one page.
pub(crate) fn bodies(page: &Value) -> Vec<u64> {
    let unfinished = list(&page["messages"]).iter().filter(|it| it["state"] != "done");
    unfinished.filter_map(body).map(|body| fingerprint(&body)).collect()
}

/// An unfinished message. Times are milliseconds since 1970.
pub(crate) struct Leftover {
    pub(crate) id: Id,
    body: u64,
    pub(crate) published: u64,
    /// `None` unless it is deferred.
    pub(crate) due: Option<u64>,
}

async fn unfinished(target: &str, get: &impl AsyncFn(String) -> Option<Value>) -> Option<Vec<(Id, u64)>> {
    Some(all(target, get).await?.iter().map(|it| (it.id, it.body)).collect())
}

/// The unfinished messages on all pages of a `target`.
pub(crate) async fn all(target: &str, get: &impl AsyncFn(String) -> Option<Value>) -> Option<Vec<Leftover>> {
    let (mut found, mut from_ms, mut size) = (BTreeMap::new(), None, PAGE_MAX);
    for _ in 0..PAGES_MAX {
        let from = from_ms.map(|ms| format!("&from={ms}")).unwrap_or_default();
        let page = get(format!("{target}&n={size}{from}")).await?;
        if !list(&page["missing"]).is_empty() {
            return None;
        }
        let messages = list(&page["messages"]);
        let bodies: Vec<Vec<u8>> = messages.iter().map(body).collect::<Option<_>>()?;
        if bodies.iter().map(Vec::len).sum::<usize>() > PAGE_BYTES_MAX && messages.len() > 2 {
            size = messages.len() / 2;
            continue;
        }

        for (message, body) in messages.iter().zip(&bodies).filter(|(it, _)| it["state"] != "done") {
            let leftover = Leftover {
                id: text(&message["id"]).as_bytes().try_into().ok()?,
                body: fingerprint(body),
                published: number(&message["timestamp"]) / 1_000_000,
                due: message["due_ms"].as_u64(),
            };
            found.insert((leftover.id, leftover.body), leftover);
        }
        if messages.len() < size {
            return Some(found.into_values().collect());
        }

        // The next page begins with the last millisecond of this one. A page of one millisecond leads nowhere.
        let last_ms = number(&messages.last()?["timestamp"]) / 1_000_000;
        if from_ms.replace(last_ms) == Some(last_ms) {
            return None;
        }
    }
    None
}

fn body(message: &Value) -> Option<Vec<u8>> {
    match message["body"].as_str() {
        Some(body) => Some(body.into()),
        None => BASE64.decode(message["body_base64"].as_str()?).ok(),
    }
}
