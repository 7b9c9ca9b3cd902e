//! The newest messages of a topic, with a cursor to follow it. Nothing is consumed or created.

use std::collections::BTreeMap;

use bruit_broker::{Topic, Turns};
use bruit_cluster::ask::{Answers, At, INTERACTIVE, Missing, Request, Who};
use bruit_fetch::escaped;
use bruit_gossip::NodeId;
use bruit_parts::NodeParts;
use bruit_wire::nsq::MessageView;
use serde::{Deserialize, Serialize};

use super::{
    filter::Filter,
    message::{BYTES_MAX, MESSAGES_MAX, Message},
    reach::{MessagesError, Reach, here},
};
use crate::{error::Error, queues::Queues};

/// How many messages of one owner a follower can be behind without missing any, as after a partition.
const BEHIND_MAX: u64 = 10_000;
/// In a cursor: the owner was out of reach at the first page, so nobody knows which of its messages are new.
const UNKNOWN: u64 = 0;
/// For an owner that is not in the cursor. It got the topic later, so all its messages are new.
const BEGINNING: u64 = 1;

/// One node's messages.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct NodePage {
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
    /// The filter, if it was read as conditions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub only: Option<String>,
    /// What to write if it was meant otherwise than it is read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
}

/// The next sequence number on each node. Opaque to clients.
#[derive(Debug, Clone, Default)]
pub struct Cursor(BTreeMap<NodeId, u64>);

pub struct Tail {
    pub topic: String,
    /// As it was typed.
    pub filter: String,
    /// Where the last page has ended, to follow the topic.
    pub after: Option<Cursor>,
    /// How many of the newest messages are wanted. With a cursor, 0 means all.
    pub last: usize,
    /// Most bytes of a body.
    pub cut: Option<usize>,
}

impl Tail {
    fn wants_all(&self) -> bool {
        self.after.is_some() && self.last == 0
    }

    fn limit(&self) -> usize {
        if self.wants_all() { MESSAGES_MAX } else { self.last.min(MESSAGES_MAX) }
    }

    fn filter(&self) -> Result<Filter, MessagesError> {
        Filter::parse(&self.filter).checked().map_err(MessagesError::Invalid)
    }
}

impl Request for Tail {
    type Response = NodePage;

    fn target(&self) -> (impl AsRef<str> + Send, String) {
        let mut query =
            format!("topic={}&last={}&filter={}", escaped(&self.topic), self.last, escaped(&self.filter));
        query.extend(self.after.as_ref().map(|cursor| format!("&after={}", cursor.to_text())));
        query.extend(self.cut.map(|cut| format!("&cut={cut}")));
        ("/mesh/messages", query)
    }
}

impl Queues {
    /// This node's part of a tail. `None` if it does not have the topic.
    ///
    /// # Errors
    /// The filter is wrong.
    pub async fn tail_here(&self, tail: &Tail) -> Result<Option<NodePage>, MessagesError> {
        let node = &self.node;
        let filter = tail.filter()?;
        let Some(own) = node.broker.topic(&tail.topic) else { return Ok(None) };
        let since = |owner| tail.after.as_ref().map(|it| it.0.get(&owner).copied().unwrap_or(BEGINNING));

        let mut mine = newest(node, tail, &own, &filter, since(node.mesh.node_id())).await;
        for served in
            node.broker.topics_named(&tail.topic).iter().filter(|it| node.replication.answers_for(it))
        {
            let Some(owner) = served.key().owner().map(NodeId::new) else { continue };
            let since = since(owner).map(|next| if next == UNKNOWN { served.messages().end() } else { next });
            let page = newest(node, tail, served, &filter, since).await;
            mine.messages.extend(page.messages);
            mine.skipped += page.skipped;
            mine.served.push((owner, page.next));
        }
        Ok(Some(mine))
    }

    /// # Errors
    /// The topic is unknown, or the filter is wrong.
    pub async fn tail(&self, tail: Tail) -> Result<Page, MessagesError> {
        let node = &self.node;
        let mine = self.tail_here(&tail).await?;
        if mine.is_none() && !node.mesh.current_view().await.knows(&tail.topic) {
            return Err(Error::NoTopic.into());
        }

        let filter = tail.filter()?;
        let only = if let Filter::Only(conditions) = &filter { Some(conditions.to_string()) } else { None };
        let who = Who::Messages(&tail.topic, None);
        let Answers { mut nodes, missing } = Reach::Mesh.ask(node, who, &tail, INTERACTIVE, mine).await;

        let mut cursor = tail.after.clone().unwrap_or_else(|| {
            let view = node.mesh.view();
            let absent = view.absent(&tail.topic, None).map(|member| member.peer.id);
            let unreached =
                absent.chain(view.failed_over(&tail.topic)).chain(missing.iter().map(|it| it.at.node));
            Cursor(unreached.map(|owner| (owner, UNKNOWN)).collect())
        });
        if tail.wants_all() {
            keep_oldest_pages(&mut nodes);
        }
        let (mut messages, mut skipped) = (Vec::new(), 0);
        for At { at, value: page } in nodes {
            skipped += page.skipped;
            messages.extend(page.messages);
            cursor.0.insert(at.node, page.next);
            cursor.0.extend(page.served);
        }
        messages.sort_by_key(|message| message.value.timestamp);
        if !tail.wants_all() {
            let surplus = messages.drain(..messages.len().saturating_sub(tail.limit())).len();
            skipped += if tail.after.is_some() { surplus as u64 } else { 0 };
        }
        Ok(Page {
            messages,
            after: cursor.to_text(),
            skipped,
            missing,
            only,
            hint: Filter::hint(&tail.filter),
        })
    }
}

/// Keep what fits into one response, and at least one page with messages. The cursor stays before the others.
fn keep_oldest_pages(pages: &mut Vec<At<NodePage>>) {
    pages.sort_by_key(|page| page.value.messages.first().map(|message| message.value.timestamp));
    let mut count = 0;
    pages.retain(|page| {
        let fits = count == 0 || count + page.value.messages.len() <= MESSAGES_MAX;
        count += if fits { page.value.messages.len() } else { 0 };
        fits
    });
}

/// The newest messages of one owner, none of them before sequence number `since`.
async fn newest(
    node: &NodeParts,
    tail: &Tail,
    topic: &Topic,
    filter: &Filter,
    since: Option<u64>,
) -> NodePage {
    let limit = tail.limit();
    let span = match filter {
        _ if tail.wants_all() && since != Some(UNKNOWN) => BEHIND_MAX,
        Filter::All => limit as u64,
        // The last matches of a filter may lie far back.
        _ => MESSAGES_MAX as u64,
    };
    let from = topic.messages().last(span).max(since.unwrap_or(0));
    let browsed = match topic.messages().browse(from, MESSAGES_MAX, BYTES_MAX).await {
        Ok(browsed) => browsed,
        Err(error) => {
            tracing::warn!("cannot show the messages of topic {}: {error}", topic.name());
            return NodePage { next: from.max(1), ..NodePage::default() };
        }
    };
    let mut wanted = Vec::new();
    let mut turns = Turns::new(filter.conditions());
    for (_, frame) in &browsed.messages {
        turns.count(frame.len()).await;
        wanted.extend(MessageView::parse_frame(frame).filter(|message| filter.accepts(message.content())));
    }
    // Who names conditions does not miss the messages that fail them.
    let meant = if matches!(filter, Filter::Only(_)) { wanted.len() } else { browsed.messages.len() };
    wanted.drain(..wanted.len().saturating_sub(limit));
    let left_out = (meant - wanted.len()) as u64;
    let skipped = since.map_or(0, |since| {
        left_out + if since == UNKNOWN { 0 } else { topic.messages().published_between(since, from) }
    });
    let cut = tail.cut.unwrap_or(usize::MAX);
    let messages = wanted.iter().map(|message| here(node, Message::new(message, cut))).collect();
    NodePage { messages, next: browsed.next.max(1), skipped, served: Vec::new() }
}

impl Cursor {
    pub fn parse(text: &str) -> Option<Self> {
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
