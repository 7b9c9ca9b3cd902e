//! The messages that a sidecar pushes. It pulls them like any worker, so their receipts work at every node.
//!
//! Its leases are short, and it extends them for as long as it has a message. So what a killed sidecar had comes again within seconds,
//! and nobody has to notice its death.
//!
//! A node that crashes or freezes ends leases while their jobs run. If such a message comes back here, the running job gets the new
//! receipt as well, and the application does not get the message twice.
//!
//! **Invariant:** a message that was pulled reaches a pusher or is given back unseen, wherever the pusher stops waiting.

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    sync::Arc,
    time::Duration,
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bruit_client::{Declared, Error, nodes::Nodes};
use bruit_config::PushDeclaration;
use bruit_delivery::queue::leases::Outcome;
use bruit_env::{BoxFut, Env};
use bruit_fetch::escaped;
use bruit_gossip::NodeId;
use bruit_http::{front::CLIENT_NAME, sidecar};
use bruit_policy::Backoff;
use bruit_pull::{Leased, Queue, Receipt, Settled};
use bruit_push::{Declare, LastDeletion, Pulled, Source, SourceError, Terms, Wanted};
use bruit_wire::{
    ChannelName, MessageId, TopicName,
    nsq::{Content, HeaderBlock, put_message_with_headers},
};
use bytes::{Bytes, BytesMut};
use futures_util::future::join_all;
use http::{HeaderValue, Method, Request, StatusCode, request};
use parking_lot::Mutex;
use serde::{Deserialize, de::DeserializeOwned};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep},
};

/// The lease in ms, and how often it is extended. The difference is time enough to leave a node that has fallen silent.
const LEASE: u32 = 7_000;
const EXTEND_EVERY: Duration = Duration::from_millis(1_500);
/// Most messages or receipts in one request.
const BATCH_MAX: usize = 100;
/// A pull that waits at all waits this long. A node answers it at once when it has a message.
const WAIT: Duration = Duration::from_secs(5);
/// For how long it may send no pull. A node keeps its consumer twice as long.
const QUIET_MAX: Duration = Duration::from_secs(30);
/// How often the topics are listed for a pattern.
const LIST_EVERY: Duration = Duration::from_secs(2);
/// With this header, a pull does not bring a deleted channel back.
const LAST_DELETION: &str = "bruit-last-deletion";
/// What applies to a channel until a node has named its terms.
const USUAL_TERMS: sidecar::Terms = sidecar::Terms {
    lease: 60_000,
    backoff: None,
    longest_delay: 3_600_000,
    is_ordered: false,
    has_concurrency: false,
};

#[derive(Clone)]
pub(crate) struct Remote(Arc<Shared>);

struct Shared {
    env: Env,
    nodes: Nodes,
    /// By which the nodes list it among their workers.
    name: Option<HeaderValue>,
    channels: Mutex<BTreeMap<Queue, Channel>>,
}

struct Channel {
    terms: sidecar::Terms,
    /// The messages that have no answer yet.
    held: BTreeMap<(NodeId, MessageId), Held>,
    is_extending: bool,
    /// When a node last responded to a pull.
    pulled_at: Option<Instant>,
}

struct Held {
    /// The receipt that its pusher has.
    first: Receipt,
    /// Those whose leases hold, as far as is known.
    live: BTreeSet<Receipt>,
}

impl Channel {
    /// Note a delivery, and return whether a pusher is to get it.
    fn hold(&mut self, receipt: Receipt) -> bool {
        let held =
            self.held.entry(message_of(&receipt)).or_insert(Held { first: receipt, live: BTreeSet::new() });
        held.live.insert(receipt);
        held.first == receipt
    }

    /// Cease to extend a message's leases, and return all receipts that its answer has to name.
    fn release(&mut self, receipt: &Receipt) -> BTreeSet<Receipt> {
        let is_its = self.held.get(&message_of(receipt)).is_some_and(|held| held.first == *receipt);
        let held = is_its.then(|| self.held.remove(&message_of(receipt))).flatten();
        held.into_iter().flat_map(|held| held.live).chain([*receipt]).collect()
    }
}

/// The same for all deliveries of a message.
fn message_of(receipt: &Receipt) -> (NodeId, MessageId) {
    (receipt.owner, receipt.owners_id())
}

/// Messages on their way to a pusher. If they are dropped instead, they go back.
struct Unclaimed {
    remote: Remote,
    queue: Queue,
    leased: Vec<Leased>,
}

#[derive(Deserialize)]
struct PullAnswer {
    messages: Vec<Message>,
    terms: Option<sidecar::Terms>,
    last_deletion: Option<String>,
}

#[derive(Deserialize)]
struct Message {
    id: String,
    timestamp: i64,
    #[serde(default)]
    headers: BTreeMap<String, String>,
    #[serde(default)]
    headers_base64: BTreeMap<String, String>,
    body: Option<String>,
    body_base64: Option<String>,
    receipt: String,
}

#[derive(Deserialize)]
struct Topics {
    topics: Vec<TopicName>,
}

/// Why a request has failed.
struct Failure {
    why: String,
    /// Whether a node has refused it for good.
    is_final: bool,
    /// Whether a node has refused it, and waiting alone will not help.
    is_refusal: bool,
}

impl From<Failure> for SourceError {
    fn from(Failure { why, is_refusal, .. }: Failure) -> Self {
        if is_refusal { Self::Refused(why) } else { Self::Failed(why) }
    }
}

impl Remote {
    pub(crate) fn new(env: &Env, nodes: &Nodes, name: &str) -> Self {
        let name = HeaderValue::from_bytes(name.as_bytes()).ok();
        Self(Arc::new(Shared { env: env.clone(), nodes: nodes.clone(), name, channels: Mutex::default() }))
    }

    /// Keep the leases of all messages that have no answer yet, for good. A channel whose owner is away holds up no other.
    pub(crate) async fn extend_leases(self) {
        loop {
            sleep(EXTEND_EVERY).await;
            for (queue, channel) in &mut *self.0.channels.lock() {
                if !channel.held.is_empty() && !std::mem::replace(&mut channel.is_extending, true) {
                    let extending = self.clone().extend(
                        queue.clone(),
                        channel.held.values().flat_map(|it| &it.live).copied().collect(),
                    );
                    self.0.env.spawn.spawn(Box::pin(extending));
                }
            }
        }
    }

    async fn extend(self, queue: Queue, receipts: Vec<Receipt>) {
        let more = format!("&lease={LEASE}ms");
        let answers = join_all(
            receipts.chunks(BATCH_MAX).map(|receipts| self.settle(&queue, "/extend", receipts, &more)),
        )
        .await;
        let expired = answers.into_iter().flatten().flat_map(|settled| settled.expired);
        self.with_channel(&queue, |channel| {
            channel.is_extending = false;
            for receipt in expired.filter_map(|text| Receipt::parse(&text, &queue).ok()) {
                channel.held.entry(message_of(&receipt)).and_modify(|held| _ = held.live.remove(&receipt));
            }
        });
    }

    fn with_channel<T>(&self, queue: &Queue, action: impl FnOnce(&mut Channel) -> T) -> T {
        let new =
            || Channel { terms: USUAL_TERMS, held: BTreeMap::new(), is_extending: false, pulled_at: None };
        action(self.0.channels.lock().entry(queue.clone()).or_insert_with(new))
    }

    async fn ask<T: DeserializeOwned>(&self, method: Method, target: String) -> Result<T, Failure> {
        self.send(Request::builder().method(method).uri(target)).await
    }

    async fn send<T: DeserializeOwned>(&self, request: request::Builder) -> Result<T, Failure> {
        let failed = |why: &dyn std::fmt::Display, is_final| Failure {
            why: why.to_string(),
            is_final,
            is_refusal: false,
        };
        let request = request.header(sidecar::PUSHES, "true");
        let request = self.0.name.iter().fold(request, |request, name| request.header(CLIENT_NAME, name));
        let request = request.body(Bytes::new());
        let answer = self
            .0
            .nodes
            .ask(&request.map_err(|why| failed(&why, true))?)
            .await
            .map_err(|why| failed(&why, false))?;
        if !answer.status().is_success() {
            // A new token may be on its way, and a job whose ack is given up runs again.
            let is_final = answer.status().is_client_error() && answer.status() != StatusCode::UNAUTHORIZED;
            let error = Error::of_answer(&answer);
            return Err(Failure { is_refusal: !error.is_transient(), ..failed(&error, is_final) });
        }
        serde_json::from_slice(answer.body()).map_err(|why| failed(&why, true))
    }

    async fn settle(
        &self,
        queue: &Queue,
        path: &str,
        receipts: &[Receipt],
        more: &str,
    ) -> Result<Settled, Failure> {
        let receipts = Vec::from_iter(receipts.iter().map(|receipt| receipt.to_text(queue))).join(",");
        self.ask(Method::POST, format!("{path}?{}&receipt={receipts}{more}", query(queue))).await
    }

    async fn fetch(
        self,
        queue: Queue,
        Wanted { messages, wait }: Wanted,
        known: Option<LastDeletion>,
    ) -> Result<Unclaimed, SourceError> {
        let (count, wait) =
            (messages.clamp(1, BATCH_MAX as u64), if wait.is_zero() { 0 } else { WAIT.as_millis() });
        let target = format!("/pull?{}&n={count}&wait={wait}ms&lease={LEASE}ms", query(&queue));
        let mut request = Request::post(target);
        if let Some(known) = known {
            request = request.header(LAST_DELETION, known.to_string());
        }
        if messages == 0 {
            request = request.header(sidecar::WAITS, "true");
        }
        let PullAnswer { messages, terms, last_deletion } = self.send(request).await?;
        if let Some(last) = last_deletion.as_deref().and_then(LastDeletion::parse) {
            return Err(SourceError::Deleted(last));
        }

        let mut leased = Vec::from_iter(messages.into_iter().filter_map(|message| message.leased(&queue)));
        self.with_channel(&queue, |channel| {
            channel.pulled_at = Some(Instant::now());
            channel.terms = terms.unwrap_or(channel.terms);
            leased.retain(|it| channel.hold(it.receipt));
        });
        Ok(Unclaimed { remote: self, queue, leased })
    }

    /// The path and the further parameters of an answer. `None` if nothing has to be sent.
    fn wording(
        &self,
        queue: &Queue,
        outcome: Outcome,
        error: Option<&str>,
    ) -> Option<(&'static str, String)> {
        let longest = self.with_channel(queue, |channel| channel.terms.longest_delay);
        // Nodes keep 500 bytes of it.
        let error = error
            .map(|text| format!("&error={}", escaped(String::from_iter(text.chars().take(500)))))
            .unwrap_or_default();
        Some(match outcome {
            Outcome::Finish => ("/ack", String::new()),
            Outcome::Unseen => ("/nack", "&unseen=true".to_owned()),
            Outcome::Postpone { delay } => {
                ("/nack", format!("&unseen=true&delay={}ms", longest.min(delay.into())))
            }
            Outcome::Requeue { delay } => ("/nack", format!("&delay={}ms{error}", delay.min(longest))),
            Outcome::Reject { or_delay } => {
                ("/nack", format!("&dead=true&delay={}ms{error}", or_delay.min(longest)))
            }
            Outcome::Extend { .. } => return None,
        })
    }

    async fn list(&self, channel: &ChannelName) -> Result<Vec<TopicName>, Failure> {
        let listed: Topics =
            self.ask(Method::GET, format!("/topics?channel={}", escaped(channel.as_str()))).await?;
        Ok(listed.topics)
    }
}

impl Declare for Remote {
    fn declare<'a>(
        &'a self,
        queue: &'a Queue,
        declaration: &'a PushDeclaration,
    ) -> BoxFut<'a, Result<(), SourceError>> {
        Box::pin(async move {
            let mut target = format!("/declare?{}", query(queue));
            target
                .extend(declaration.policies.iter().map(|(key, value)| format!("&{key}={}", escaped(value))));
            target.extend(declaration.is_forced.then_some("&force=true"));
            Declared::parse(&self.ask(Method::POST, target).await?).log(&queue.to_string());
            Ok(())
        })
    }
}

impl Source for Remote {
    fn pull<'a>(&'a self, queue: &'a Queue, wanted: Wanted) -> BoxFut<'a, Result<Pulled, String>> {
        Box::pin(async move { self.take(queue, wanted, None).await.map_err(|why| why.to_string()) })
    }

    fn take<'a>(
        &'a self,
        queue: &'a Queue,
        wanted: Wanted,
        known: Option<LastDeletion>,
    ) -> BoxFut<'a, Result<Pulled, SourceError>> {
        Box::pin(async move {
            // In a task of its own: hanging up could cost the messages that are on their way an attempt.
            let ((done, fetched), fetching) =
                (oneshot::channel(), self.clone().fetch(queue.clone(), wanted, known));
            self.0.env.spawn.spawn(Box::pin(async move { drop(done.send(fetching.await)) }));
            let mut unclaimed =
                fetched.await.map_err(|_| SourceError::Failed("the sidecar is stopping".to_owned()))??;
            Ok(Pulled {
                leased: std::mem::take(&mut unclaimed.leased),
                time_limit: self.terms(queue).time_limit,
            })
        })
    }

    fn answer<'a>(
        &'a self,
        queue: &'a Queue,
        receipts: &'a [Receipt],
        outcome: Outcome,
        error: Option<&'a str>,
    ) -> BoxFut<'a, Vec<Receipt>> {
        Box::pin(async move {
            let Some((path, more)) = self.wording(queue, outcome, error) else { return Vec::new() };
            // From here on the lease runs out, so a message whose answer is given up comes again.
            let receipts = self.with_channel(queue, |channel| {
                Vec::from_iter(receipts.iter().flat_map(|it| channel.release(it)))
            });
            let mut left = Vec::new();
            for receipts in receipts.chunks(BATCH_MAX) {
                match self.settle(queue, path, receipts, &more).await {
                    Ok(_) => {}
                    Err(Failure { why, is_final: true, .. }) => {
                        tracing::debug!("an ack for {queue} is refused: {why}")
                    }
                    Err(_) => left.extend(receipts),
                }
            }
            if !left.is_empty() {
                sleep(EXTEND_EVERY).await;
            }
            left
        })
    }

    fn attend<'a>(&'a self, queue: &'a Queue) -> BoxFut<'a, Infallible> {
        Box::pin(async move {
            loop {
                sleep(WAIT).await;
                // Before the first pull, the channel may still have to be declared.
                if self
                    .with_channel(queue, |channel| channel.pulled_at)
                    .is_some_and(|at| at.elapsed() >= QUIET_MAX)
                {
                    // If this fails, the next round tries again.
                    drop(
                        self.clone()
                            .fetch(queue.clone(), Wanted { messages: 0, wait: Duration::ZERO }, None)
                            .await,
                    );
                }
            }
        })
    }

    fn holds(&self, queue: &Queue, receipt: &Receipt) -> bool {
        self.with_channel(queue, |channel| {
            channel.held.get(&message_of(receipt)).is_some_and(|held| !held.live.is_empty())
        })
    }

    fn terms(&self, queue: &Queue) -> Terms {
        let sidecar::Terms { lease, backoff, longest_delay, is_ordered, has_concurrency } =
            self.with_channel(queue, |channel| channel.terms);
        let backoff = backoff.map(|(first, longest)| Backoff { first, longest });
        Terms {
            time_limit: lease,
            backoff,
            longest_delay: Duration::from_millis(longest_delay),
            is_ordered,
            has_concurrency,
        }
    }

    fn knows<'a>(&'a self, topic: &'a TopicName) -> BoxFut<'a, bool> {
        Box::pin(async move {
            let found = self.ask::<serde::de::IgnoredAny>(
                Method::GET,
                format!("/lookup?topic={}", escaped(topic.as_str())),
            );
            found.await.is_ok()
        })
    }

    fn topics<'a>(
        &'a self,
        channels: &'a [ChannelName],
        seen: Option<u64>,
    ) -> BoxFut<'a, (u64, Vec<TopicName>)> {
        Box::pin(async move {
            let mut pause = seen.map(|_| LIST_EVERY).unwrap_or_default();
            loop {
                sleep(std::mem::replace(&mut pause, LIST_EVERY)).await;
                // A list that could not be had says nothing about any topic.
                match join_all(channels.iter().map(|channel| self.list(channel)))
                    .await
                    .into_iter()
                    .collect::<Result<Vec<_>, _>>()
                {
                    Ok(lists) => return (0, lists.concat()),
                    Err(Failure { why, .. }) => tracing::debug!("cannot list the topics to push: {why}"),
                }
            }
        })
    }
}

impl Drop for Unclaimed {
    fn drop(&mut self) {
        let receipts = Vec::from_iter(self.leased.iter().map(|leased| leased.receipt));
        if !receipts.is_empty() {
            let (remote, queue) = (self.remote.clone(), self.queue.clone());
            self.remote.0.env.spawn.spawn(Box::pin(async move {
                drop(remote.answer(&queue, &receipts, Outcome::Unseen, None).await)
            }));
        }
    }
}

impl Message {
    /// The message as a node stores it. `None` if it is malformed.
    fn leased(self, queue: &Queue) -> Option<Leased> {
        let receipt = Receipt::parse(&self.receipt, queue).ok()?;
        let body =
            self.body.map(String::into_bytes).or_else(|| BASE64_STANDARD.decode(self.body_base64?).ok())?;
        let mut block = HeaderBlock::default();
        self.headers.iter().for_each(|(name, value)| block.add_unchecked(name, value.as_bytes()));
        for (name, value) in &self.headers_base64 {
            block.add_unchecked(name, &BASE64_STANDARD.decode(value).ok()?);
        }

        let (id, mut frame) = (MessageId::from_hex(self.id.as_bytes().try_into().ok()?)?, BytesMut::new());
        put_message_with_headers(
            &mut frame,
            self.timestamp,
            receipt.attempts,
            id,
            Content { headers: block.headers(), body: &body },
        );
        Some(Leased { frame: frame.freeze(), receipt })
    }
}

fn query(queue: &Queue) -> String {
    format!("topic={}&channel={}", escaped(queue.topic.as_str()), escaped(queue.channel.as_str()))
}
