//! `/mesh/messages`: the newest messages of a topic, with a cursor to follow it. Nothing is consumed or created.

use std::collections::BTreeMap;

use bruit_broker::Topic;
use bruit_cluster::ask::{Answers, At, INTERACTIVE, Missing, Who};
use bruit_gossip::{Capability, NodeId};
use bruit_http::reply::{self, Answer, ApiError, TOPIC_NOT_FOUND};
use bruit_wire::nsq::MessageView;
use serde::{Deserialize, Serialize};

use super::{
    filter::Filter,
    history::name_earlier_releases,
    message::{BYTES_MAX, MESSAGES_MAX, Message},
};
use crate::http::call::Call;

/// One node's messages.
#[derive(Debug, Default, Serialize, Deserialize)]
struct NodePage {
    messages: Vec<At<Message>>,
    next: u64,
    /// The next sequence number of each absent owner that the node serves.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    served: Vec<(NodeId, u64)>,
    skipped: u64,
}

#[derive(Serialize, Deserialize)]
pub struct Page {
    pub messages: Vec<At<Message>>,
    pub after: String,
    #[serde(default)]
    pub skipped: u64,
    #[serde(default)]
    pub missing: Vec<Missing>,
    /// The filter, if it was read as conditions. An earlier release reads them as a text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub only: Option<String>,
}

/// The next sequence number on each node. Opaque to clients.
#[derive(Debug, Default)]
struct Cursor(BTreeMap<NodeId, u64>);

/// `GET /mesh/messages?topic=&last=&after=&filter=&cut=`
pub(crate) async fn tail(call: Call) -> Answer {
    let Call { state, query, .. } = &call;
    let topic = query.required("topic")?;
    let filter =
        Filter::parse(&query.first("filter").unwrap_or_default()).checked().map_err(ApiError::invalid)?;
    let after = query.first("after").map(|after| Cursor::parse(&after).ok_or(ApiError::bad("INVALID_AFTER")));
    let (follows, mut cursor) = (after.is_some(), after.transpose()?.unwrap_or_default());
    let last = query.number("last").unwrap_or(0).min(MESSAGES_MAX);
    let limit = if follows && last == 0 { MESSAGES_MAX } else { last };
    // A node that is not in the cursor got the topic after the last call.
    let since = follows.then(|| cursor.0.get(&state.mesh.node_id()).copied().unwrap_or(0));
    let mut mine = match state.broker.topic(&topic) {
        Some(topic) => Some(newest(&call, &topic, &filter, limit, since).await),
        None if call.is_local() || !state.mesh.current_view().await.knows(&topic) => {
            return Err(TOPIC_NOT_FOUND);
        }
        None => None,
    };
    for served in
        state.broker.topics_named(&topic).iter().filter(|topic| state.replication.answers_for(topic))
    {
        let (Some(owner), Some(mine)) = (served.key().owner().map(NodeId::new), &mut mine) else { continue };
        // An owner that is not in the cursor was already away at the last call.
        let since = follows.then(|| cursor.0.get(&owner).copied().unwrap_or(served.end()));
        let page = newest(&call, served, &filter, limit, since).await;
        mine.messages.extend(page.messages);
        mine.skipped += page.skipped;
        mine.served.push((owner, page.next));
    }
    if call.is_local() {
        return Ok(reply::json(&mine));
    }
    let Answers { mut nodes, mut missing } = call.ask(Who::Messages(&topic, None), INTERACTIVE, mine).await;
    let only = if let Filter::Only(conditions) = &filter { Some(conditions.to_string()) } else { None };
    if only.is_some() {
        let view = state.mesh.view();
        let earlier = nodes.extract_if(.., |node| view.lacks(node.at.node, Capability::Search));
        missing.extend(earlier.map(|node| Missing { at: node.at, why: String::new() }));
        name_earlier_releases(state, &mut missing);
    }
    let (mut messages, mut skipped) = (Vec::new(), 0);
    for At { at, value: page } in nodes {
        skipped += page.skipped;
        messages.extend(page.messages);
        cursor.0.insert(at.node, page.next);
        cursor.0.extend(page.served);
    }
    messages.sort_by_key(|message| message.value.timestamp);
    let surplus = messages.drain(..messages.len().saturating_sub(limit)).len();
    skipped += if follows { surplus as u64 } else { 0 };
    Ok(reply::json(&Page { messages, after: cursor.to_text(), skipped, missing, only }))
}

/// Up to `limit` of this node's newest messages, none of them before sequence number `since`.
async fn newest(call: &Call, topic: &Topic, filter: &Filter, limit: usize, since: Option<u64>) -> NodePage {
    // The last matches of a filter may lie far back.
    let span = if *filter == Filter::All { limit } else { MESSAGES_MAX } as u64;
    let from = topic.last(span).max(since.unwrap_or(0));
    let browsed = match topic.browse(from, MESSAGES_MAX, BYTES_MAX).await {
        Ok(browsed) => browsed,
        Err(error) => {
            tracing::warn!("cannot show the messages of topic {}: {error}", topic.name());
            return NodePage { next: from.max(1), ..NodePage::default() };
        }
    };
    let read = browsed.messages.iter().filter_map(|(_, frame)| MessageView::parse_frame(frame));
    let mut wanted: Vec<MessageView<'_>> = read.filter(|message| filter.accepts(message.content())).collect();
    // Who names conditions does not miss the messages that fail them.
    let meant = if matches!(filter, Filter::Only(_)) { wanted.len() } else { browsed.messages.len() };
    wanted.drain(..wanted.len().saturating_sub(limit));
    let left_out = (meant - wanted.len()) as u64;
    let skipped =
        since.map_or(0, |since| left_out + if since == 0 { 0 } else { topic.published_between(since, from) });
    let cut = call.query.number("cut").unwrap_or(usize::MAX);
    let messages = wanted.iter().map(|message| call.here(Message::new(message, cut))).collect();
    NodePage { messages, next: browsed.next.max(1), skipped, served: Vec::new() }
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
        self.0.iter().map(|(node, next)| format!(".{node}-{next:x}")).collect()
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
