//! Keeps a request that changes stored messages from overtaking those that still wait here.

use std::{sync::Arc, time::Duration};

use bruit_broker::{Selector, Topic};
use bruit_fetch::escaped;
use bruit_http::{
    local::Due,
    query::Query,
    reply::{Answer, ApiError},
};
use bruit_policy::{Conditions, is_source};
use bruit_wire::{TopicName, nsq::MessageView};
use bytes::Bytes;
use http::{Request, StatusCode, request::Parts};
use serde_json::Value;
use tokio::{
    task::yield_now,
    time::{Instant, sleep},
};

use super::{
    Buffer, CHANNEL,
    batch::{SEND, TIME},
    stamp::Stamp,
};

const POLL: Duration = Duration::from_millis(10);
/// Most bytes that are searched for one request. Whatever lies beyond them is waited for.
const SEARCHED_MAX: usize = 64 << 20;
/// How many messages and bytes are read at once.
const READ_COUNT: usize = 1000;
const READ_BYTES: usize = 1 << 20;

/// A request that cancels, promotes or removes messages.
pub(crate) struct Change {
    pub(crate) topic: TopicName,
    /// Which scheduled messages it may mean. `None` if it takes all messages, also those that are due at once.
    pub(crate) scheduled: Option<Selector>,
}

/// A topic's messages from before a request. Later ones do not delay it.
struct Earlier {
    topic: Arc<Topic>,
    end: u64,
}

impl Change {
    pub(crate) fn of(request: &Parts) -> Option<Self> {
        if !["/messages/cancel", "/messages/promote"].contains(&request.uri.path()) {
            return None;
        }
        let query = Query::lenient(&request.uri);
        // A message that has an id is in the mesh.
        let topic = query.get("topic").filter(|_| query.get("id").is_none_or(|id| id.is_empty()))?;

        // A message gets its times only on its way to the mesh, so those rule none out.
        let only = query.get("only").filter(|it| !it.to_ascii_lowercase().contains(TIME));
        let selector = Selector {
            contains: query.first("contains").unwrap_or_default().into_bytes(),
            only: only.and_then(|it| Conditions::typed(&it).ok()).map(Arc::new),
            ..Selector::default()
        };
        Some(Self { topic: TopicName::new(&topic).ok()?, scheduled: Some(selector) })
    }
}

impl Earlier {
    fn oldest(&self) -> Option<u64> {
        self.topic.channel(CHANNEL)?.oldest().filter(|oldest| *oldest < self.end)
    }

    fn are_waiting(&self) -> bool {
        self.oldest().is_some()
    }

    /// Whether one of them is scheduled and selected, or that is still open after a `budget` of bytes.
    async fn may_include(&self, selector: &Selector, budget: &mut usize) -> bool {
        let mut next = 0;
        while let Some(from) = self.oldest().map(|oldest| oldest.max(next)).filter(|from| *from < self.end) {
            if *budget == 0 {
                return true;
            }
            let Ok(read) = self.topic.messages().browse(from, READ_COUNT, READ_BYTES).await else {
                return true;
            };
            // The rest has yet to be written, so nobody has an `OK` for it.
            if read.next == from {
                break;
            }
            for (_, frame) in read.messages.iter().take_while(|(sequence, _)| *sequence < self.end) {
                if may_select(selector, frame) {
                    return true;
                }
                *budget = budget.saturating_sub(frame.len());
            }
            next = read.next;
            yield_now().await;
        }
        false
    }
}

/// Whether a stored message may be scheduled and selected once it is in the mesh.
fn may_select(selector: &Selector, frame: &[u8]) -> bool {
    let Some(message) = MessageView::parse_frame(frame) else { return true };
    // Only a node knows the delay of an SQS queue, and makes headers of a send's attributes.
    message.headers.get(SEND).is_some()
        || (Stamp::of(frame).is_none_or(|stamp| stamp.due != Due::NOW) && selector.fits(&message))
}

impl Buffer {
    /// `pass` a request on once the messages that it may concern are forwarded. It fails if they take too long.
    pub(crate) async fn pass_in_order(&self, change: &Change, pass: impl Future<Output = Answer>) -> Answer {
        let Some(late) = self.await_earlier(change).await else { return pass.await };

        // A backlog must not make it too late to cancel what the mesh has, and a purge may be what ends a refusal.
        let is_urgent = change.scheduled.is_some() || self.recent_hold(&late).is_some();
        let mut effect = "";
        if is_urgent && self.state.lock().hold.is_none() {
            let response = pass.await?;
            // The topic may only be missing because its first messages are here.
            if !response.status().is_success() && response.status() != StatusCode::NOT_FOUND {
                return Ok(response);
            }
            effect = ", so this has reached only those in the mesh";
        }
        let why =
            format!("earlier messages of {late} still wait in this sidecar's buffer{effect}: try again");
        Err(ApiError::sentence(StatusCode::SERVICE_UNAVAILABLE, why))
    }

    /// Return a topic whose messages have not left in time.
    async fn await_earlier(&self, change: &Change) -> Option<TopicName> {
        let deadline = Instant::now() + self.nodes.patience();
        let mut earlier = self.earlier(change);
        let is_named = |it: &Earlier| *it.topic.name() == change.topic;
        if !earlier.iter().all(is_named) {
            let upstream = self.upstream_of(&change.topic).await;
            let may_lead_there = |name: &TopicName| {
                upstream.as_ref().is_none_or(|all| all.iter().any(|source| is_source(source, name.as_str())))
            };
            earlier.retain(|it| is_named(it) || may_lead_there(it.topic.name()));
        }

        let (mut concerned, mut budget) = (Vec::new(), SEARCHED_MAX);
        for messages in earlier {
            match &change.scheduled {
                Some(selector) if !messages.may_include(selector, &mut budget).await => {}
                _ => concerned.push(messages),
            }
        }
        if !concerned.is_empty() {
            self.hasten();
        }
        for messages in concerned {
            while messages.are_waiting() {
                if Instant::now() >= deadline {
                    return Some(messages.topic.name().clone());
                }
                sleep(POLL).await;
            }
        }
        None
    }

    /// What waits in all topics, unless it is not of the kind that is changed.
    fn earlier(&self, change: &Change) -> Vec<Earlier> {
        let state = self.state.lock();
        let lanes =
            state.lanes.iter().filter(|(_, lane)| lane.may_have_scheduled || change.scheduled.is_none());
        let topics = lanes.filter_map(|(name, _)| self.broker.topic(name.as_str()));
        topics
            .map(|topic| Earlier { end: topic.messages().end(), topic })
            .filter(Earlier::are_waiting)
            .collect()
    }

    /// The sources of all routes that lead to a topic. `None` if no node has told.
    ///
    /// A list of routes would not do, since it leaves out those that the token does not manage.
    async fn upstream_of(&self, topic: &TopicName) -> Option<Vec<String>> {
        let target = format!("/policies?topic={}", escaped(topic.as_str()));
        let answer = self.nodes.ask(&Request::get(target).body(Bytes::new()).ok()?).await.ok()?;
        let mut document: Value = serde_json::from_slice(answer.body()).ok()?;
        serde_json::from_value(document.get_mut("upstream")?.take()).ok()
    }
}
