//! `/mesh/messages`: a look at the messages of a topic, beside its channels. Nothing is taken and nothing is created.

use std::{collections::BTreeMap, fmt::Write as _, time::Duration};

use axum::{extract::State, http::Uri, response::Response};
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bruit_broker::Topic;
use bruit_gossip::{Member, NodeId, Peer};
use bruit_wire::nsq::MessageView;
use serde::{Deserialize, Serialize};

use super::{
    HttpState,
    directory::Directory,
    everywhere::{Missing, NodeName},
    filter::Filter,
    lookup::{TOPIC_NOT_FOUND, named_topic},
    query::Query,
    reply::{self, ApiError},
};

/// Most messages in an answer, and about the most bytes of them that one node gives.
pub(super) const MESSAGES_MAX: usize = 1000;
pub(super) const BYTES_MAX: usize = 2 << 20;
const TIMEOUT: Duration = Duration::from_secs(1);

/// What one node shows.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Shown {
    messages: Vec<Message>,
    next: u64,
    skipped: u64,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Message {
    node: NodeId,
    id: String,
    timestamp: i64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    body: Option<String>,
    /// In place of `body` where the bytes are not UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    body_base64: Option<String>,
    /// The length of the whole body, if it was cut.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    size: Option<usize>,
}

/// What somebody wants to see.
struct Look {
    /// The last ones, or at most so many of those that came since; 0 for all of these.
    last: usize,
    /// Bytes of each body.
    cut: usize,
    filter: Filter,
}

#[derive(Serialize)]
struct Messages {
    messages: Vec<Message>,
    after: String,
    skipped: u64,
    missing: Vec<Missing>,
}

/// Where to go on at each node. Opaque to clients.
#[derive(Debug, Default)]
struct Cursor(BTreeMap<NodeId, u64>);

/// `GET /mesh/messages?topic=&last=&after=&filter=&cut=`
pub(super) async fn messages(State(state): State<HttpState>, uri: Uri) -> Result<Response, ApiError> {
    let query = Query::of(&uri)?;
    let topic = named_topic(&query)?;
    let number = |key| query.first(key).and_then(|text| text.parse().ok());
    let look = Look {
        last: number("last").unwrap_or(0).min(MESSAGES_MAX),
        cut: number("cut").unwrap_or(usize::MAX),
        filter: Filter::parse(&query.first("filter").unwrap_or_default()),
    };
    let after = query.first("after").map(|after| Cursor::parse(&after).ok_or(ApiError::bad("INVALID_AFTER")));
    let after = after.transpose()?;
    let me = state.mesh.node_id();
    let held = state.broker.topic(&topic);
    let mine = match &held {
        Some(topic) => Some(show(topic, me, &look, after.as_ref()).await),
        None => None,
    };
    if query.first("nodes").as_deref() == Some("here") {
        return mine.map(|mine| reply::json(&mine)).ok_or(TOPIC_NOT_FOUND);
    }
    let overview = Directory::now(&state).await;
    let view = overview.view();
    let others = view.producers(&topic).into_iter().map(|producer| producer.member);
    let others: Vec<&Member> = others.filter(|member| member.peer.id != me).collect();
    if held.is_none() && others.is_empty() && !view.knows(&topic) {
        return Err(TOPIC_NOT_FOUND);
    }
    let peers: Vec<Peer> = others.iter().map(|member| member.peer).collect();
    // First, because the first value counts: a client may have named `nodes` too.
    let question = format!("GET /mesh/messages?nodes=here&{}", uri.query().unwrap_or_default());
    let mut answers = state.mesh.ask(peers, &question, TIMEOUT).await;
    let mut cursor = after.unwrap_or_default();
    let mut found = Messages { messages: Vec::new(), after: String::new(), skipped: 0, missing: Vec::new() };
    found.add(&mut cursor, me, mine.unwrap_or_default());
    for member in others {
        match answers.remove(&member.peer.id) {
            Some(Ok((200, body))) => {
                found.add(&mut cursor, member.peer.id, serde_json::from_slice(&body).unwrap_or_default());
            }
            Some(Err(why)) => found.missing.push(Missing { place: NodeName::of(member), why }),
            // The topic went meanwhile.
            Some(Ok((404, _))) | None => {}
            Some(Ok((status, _))) => {
                found
                    .missing
                    .push(Missing { place: NodeName::of(member), why: format!("answered {status}") });
            }
        }
    }
    found.missing.extend(view.absent(&topic, None).map(|member| Missing::away(member, overview.now_ms())));
    found.messages.sort_by_key(|message| message.timestamp);
    let follows = query.first("after").is_some();
    let most = if follows && look.last == 0 { MESSAGES_MAX } else { look.last };
    let surplus = found.messages.len().saturating_sub(most);
    if follows {
        found.skipped += surplus as u64;
    }
    found.messages.drain(..surplus);
    found.after = cursor.to_text();
    Ok(reply::json(&found))
}

impl Messages {
    fn add(&mut self, cursor: &mut Cursor, node: NodeId, shown: Shown) {
        self.skipped += shown.skipped;
        self.messages.extend(shown.messages);
        if shown.next > 0 {
            cursor.0.insert(node, shown.next);
        }
    }
}

/// The newest messages of this node: the last ones, or those that came since.
async fn show(topic: &Topic, me: NodeId, look: &Look, after: Option<&Cursor>) -> Shown {
    let end = topic.end();
    let most = if after.is_some() && look.last == 0 { MESSAGES_MAX } else { look.last };
    // With a filter, the last ones may lie far back.
    let span = if look.filter == Filter::All { most } else { MESSAGES_MAX } as u64;
    let since = match after {
        // A node that is not in the cursor has come to hold the topic since.
        Some(cursor) => cursor.0.get(&me).copied().unwrap_or(0),
        None => end.saturating_sub(span),
    };
    let from = since.max(end.saturating_sub(span));
    let mut skipped = if since == 0 { 0 } else { from - since };
    let browsed = match topic.browse(from, MESSAGES_MAX, BYTES_MAX).await {
        Ok(browsed) => browsed,
        Err(error) => {
            tracing::warn!("cannot show the messages of topic {}: {error}", topic.name());
            return Shown { next: from.max(1), ..Shown::default() };
        }
    };
    let seen = browsed.messages.iter().filter_map(|(_, frame)| MessageView::parse_frame(frame));
    let mut wanted: Vec<MessageView<'_>> = seen.filter(|message| look.filter.accepts(message.body)).collect();
    let surplus = wanted.len().saturating_sub(most);
    wanted.drain(..surplus);
    if after.is_some() {
        skipped += (browsed.messages.len() - wanted.len()) as u64;
    }
    let messages = wanted.iter().map(|message| Message::of(message, me, look.cut)).collect();
    Shown { messages, next: browsed.next.max(1), skipped }
}

impl Message {
    fn of(message: &MessageView<'_>, node: NodeId, cut: usize) -> Self {
        let MessageView { timestamp, id, body, .. } = message;
        let shown = &body[..cut.min(body.len())];
        let text = match str::from_utf8(shown) {
            Ok(text) => Some(text),
            // A character that was cut in two.
            Err(error) if error.error_len().is_none() && shown.len() < body.len() => {
                str::from_utf8(&shown[..error.valid_up_to()]).ok()
            }
            Err(_) => None,
        };
        Self {
            node,
            id: String::from_utf8_lossy(*id).into_owned(),
            timestamp: *timestamp,
            body: text.map(str::to_owned),
            body_base64: text.is_none().then(|| BASE64.encode(shown)),
            size: (shown.len() < body.len()).then_some(body.len()),
        }
    }
}

/// A body as text, or else in base64.
pub(super) fn readable(body: &[u8]) -> (Option<String>, Option<String>) {
    match str::from_utf8(body) {
        Ok(text) => (Some(text.to_owned()), None),
        Err(_) => (None, Some(BASE64.encode(body))),
    }
}

impl Cursor {
    fn parse(text: &str) -> Option<Self> {
        let parts = text.split('.').filter(|part| !part.is_empty());
        let part = |part: &str| {
            let (node, next) = part.split_once('-')?;
            Some((node.parse().ok()?, u64::from_str_radix(next, 16).ok()?))
        };
        parts.map(part).collect::<Option<_>>().map(Self)
    }

    fn to_text(&self) -> String {
        let mut text = String::new();
        for (node, next) in &self.0 {
            // Writing to a string cannot fail.
            let _ = write!(text, ".{node}-{next:x}");
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_is_read_as_it_was_written() {
        let cursor = Cursor(BTreeMap::from([(NodeId::new(1), 5), (NodeId::new(u64::MAX), u64::MAX)]));
        assert_eq!(Cursor::parse(&cursor.to_text()).unwrap().0, cursor.0);
        assert_eq!(Cursor::parse("").unwrap().0, BTreeMap::new());
        for wrong in ["x", "1-", "0000000000000001-g", "0000000000000001"] {
            assert!(Cursor::parse(wrong).is_none(), "{wrong}");
        }
    }
}
