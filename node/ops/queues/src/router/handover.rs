//! Takes messages to the nodes whose [exclusive queues](super::exclusive) may want them.
//!
//! Each such node has an outbox, of which one request at a time is under way. A publisher waits for the response, but not for long:
//! a node that is gone must not stop publishes to an exchange. Its messages stay in memory then, in case it was only cut off. If they
//! become too many, the node is told which targets have missed some, and ends those queues. It also learns if they [go with
//! this node](super::kept).

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use bruit_broker::millis;
use bruit_gossip::{MemberState, NodeId, Peer};
use bruit_journal::admission::Refused;
use bruit_wire::{MeshMs, TopicName, refusal::Code};
use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep},
};

use super::{
    Message, Pending, PublishRouter,
    exclusive::{Age, Targets},
    owned::Owned,
};

/// Where a node takes [deliveries](PublishRouter::take_handover).
pub const HANDOVER_PATH: &str = "/amqp/handover";

/// How long a request may take beside a second for each MB, and the pause after one that has failed.
const TIMEOUT: Duration = Duration::from_secs(2);
const RETRY: Duration = Duration::from_millis(200);
/// The pause while the node is down. Nothing is sent then.
const LOOK: Duration = Duration::from_millis(500);
/// For how long publishers wait for a live node that does not respond.
const PATIENCE: Duration = Duration::from_secs(5);
/// For how long messages wait for a node that is no member. Its route may have come before the news that it has joined.
const UNKNOWN_FOR: Duration = Duration::from_secs(30);
/// For how many nodes that are no members the messages to a queue's own name wait. Clients can make such nodes up.
const UNKNOWN_MAX: usize = 4;
/// No further publish joins a request of this many bytes.
const REQUEST_BYTES: usize = 1 << 20;
/// With those before it, a larger publish might not fit into a request.
const PUBLISH_MAX: usize = 14 << 20;
/// Most bytes that are kept for a node after their publishers were answered.
const KEPT_MAX: usize = 8 << 20;
/// What a publish takes in an outbox beside its messages, in bytes.
const OVERHEAD: usize = 256;

/// The places of the messages that a node's queues have taken, or why one has refused them.
pub(super) type Outcome = Result<BTreeSet<usize>, Refused>;

#[derive(Default)]
pub(super) struct Handovers {
    sending: Mutex<Sending>,
    /// The last publish that has come from each node.
    received: Mutex<BTreeMap<NodeId, Serial>>,
}

#[derive(Default)]
struct Sending {
    /// Each has a task, which removes it once it is empty.
    outboxes: BTreeMap<NodeId, Outbox>,
    count: u64,
}

#[derive(Default)]
struct Outbox {
    waiting: VecDeque<Waiting>,
    bytes: usize,
    /// The targets for which publishes were dropped, each with the time of the latest.
    missed: BTreeMap<TopicName, Instant>,
    /// Whether publishers are answered without the node.
    is_given_up: bool,
}

struct Waiting {
    number: u64,
    published_at: Instant,
    /// By how much earlier that may have been.
    doubt: Duration,
    targets: Targets,
    messages: Arc<Owned>,
    respond: Option<oneshot::Sender<Outcome>>,
}

/// Tells a publish from all others of its node, so that a repeated request stores nothing twice.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Serial {
    start: u64,
    number: u64,
}

#[derive(Serialize, Deserialize)]
struct Request {
    from: NodeId,
    /// Times are ages in ms, since the two clocks may differ.
    missed: Vec<(TopicName, u64)>,
    publishes: Vec<Publish>,
    /// When the ages were taken. It tells roughly how long the request was under way.
    made_ms: MeshMs,
}

#[derive(Serialize, Deserialize)]
struct Publish {
    serial: Serial,
    age: u64,
    doubt: u64,
    targets: Targets,
    messages: Arc<Owned>,
}

/// For each publish, the places that were taken, or the sentence of a queue that is full.
type Response = Vec<Result<BTreeSet<usize>, String>>;

impl Waiting {
    fn bytes(&self) -> usize {
        self.messages.bytes() + OVERHEAD
    }

    fn answer(&mut self, outcome: Outcome) {
        // The publisher may have hung up.
        let _ = self.respond.take().map(|respond| respond.send(outcome));
    }
}

impl Outbox {
    fn pop(&mut self) -> Option<Waiting> {
        self.waiting.pop_front().inspect(|it| self.bytes -= it.bytes())
    }

    fn drop_oldest(&mut self) {
        let Some(Waiting { targets, published_at, .. }) = self.pop() else { return };
        self.missed.extend(targets.into_iter().map(|(target, _)| (target, published_at)));
    }

    /// Answer the publishers that still wait, and keep as much as there is room for.
    fn give_up(&mut self) {
        self.is_given_up = true;
        let unanswered = self.waiting.iter_mut().rev().take_while(|it| it.respond.is_some());
        unanswered.for_each(|it| it.answer(Ok(BTreeSet::new())));
        while self.bytes > KEPT_MAX {
            self.drop_oldest();
        }
    }

    fn request(&self, from: NodeId, start: u64, made_ms: MeshMs) -> Request {
        let mut bytes = 0;
        let fitting = self.waiting.iter().take_while(|it| {
            bytes += it.bytes();
            bytes - it.bytes() < REQUEST_BYTES
        });
        let publishes = fitting.map(|it| Publish {
            serial: Serial { start, number: it.number },
            age: millis(it.published_at.elapsed()),
            // One that is confirmed already counts as held up, however young it is.
            doubt: millis(if it.respond.is_none() { it.doubt.max(Age::PROMPT) } else { it.doubt }),
            targets: it.targets.clone(),
            messages: Arc::clone(&it.messages),
        });
        let missed = self.missed.iter().map(|(target, at)| (target.clone(), millis(at.elapsed())));
        Request { from, missed: missed.collect(), publishes: publishes.collect(), made_ms }
    }

    /// Take off what the node has confirmed. `missed` is what the request was made from.
    fn confirm(&mut self, request: &Request, response: Response, missed: &BTreeMap<TopicName, Instant>) {
        self.is_given_up = false;
        self.missed.retain(|target, at| missed.get(target) != Some(at));
        for (sent, outcome) in request.publishes.iter().zip(response) {
            // It may have been dropped meanwhile.
            if self.waiting.front().is_some_and(|it| it.number == sent.serial.number)
                && let Some(mut done) = self.pop()
            {
                done.answer(outcome.map_err(|why| Refused::coded(Code::Full.into(), &why)));
            }
        }
    }
}

impl PublishRouter {
    /// Whether confirmed messages are still on their way to a node's exclusive queues.
    pub fn holds_messages_for(&self, node: NodeId) -> bool {
        let outboxes = &self.handovers.sending.lock().outboxes;
        outboxes.get(&node).and_then(|it| it.waiting.front()).is_some_and(|it| it.respond.is_none())
    }

    /// Whether a node that a client has named can have an outbox.
    pub(super) fn has_room_for(&self, node: NodeId) -> bool {
        let view = self.mesh.view();
        let is_unknown = |it: &NodeId| *it != view.me() && view.member(*it).is_none();
        !is_unknown(&node) || {
            let outboxes = &self.handovers.sending.lock().outboxes;
            outboxes.contains_key(&node) || outboxes.keys().filter(|it| is_unknown(it)).count() < UNKNOWN_MAX
        }
    }

    /// Give each node its part of a publish that was made `age` ago, and add what to wait for to `pending`.
    pub(super) fn hand_over(
        self: &Arc<Self>,
        mut parts: BTreeMap<NodeId, Targets>,
        (messages, age): (&[Message<'_>], Age),
        signal: Option<&Arc<bruit_delivery::Signal>>,
        pending: &mut Pending,
    ) {
        if let Some(targets) = parts.remove(&self.mesh.node_id()) {
            let received = self.receive(&targets, messages, age, signal);
            pending.tickets.extend(received.tickets);
            pending.note_taken(received.refused.map_or(Ok(received.taken), Err));
        }
        if parts.is_empty() {
            return;
        }

        let messages = Arc::new(Owned::of(messages));
        if messages.bytes() > PUBLISH_MAX {
            let why =
                format!("an exclusive queue at another node takes at most {} MiB at once", PUBLISH_MAX >> 20);
            return pending.note_taken(Err(Refused::Failed(why.into())));
        }
        let (view, now) = (self.mesh.view(), Instant::now());
        let published_at = now.checked_sub(age.least).unwrap_or(now);
        pending.handed_bytes = messages.bytes();
        let mut sending = self.handovers.sending.lock();
        sending.count += 1;
        let number = sending.count;
        for (node, targets) in parts {
            let outbox = sending.outboxes.entry(node).or_insert_with(|| {
                self.env.background.spawn(Box::pin(Arc::clone(self).send_to(node)));
                Outbox::default()
            });
            let (respond, response) = oneshot::channel();
            let waiting = Waiting {
                number,
                published_at,
                doubt: age.greatest.saturating_sub(age.least),
                targets,
                messages: Arc::clone(&messages),
                respond: Some(respond),
            };
            outbox.bytes += waiting.bytes();
            outbox.waiting.push_back(waiting);
            if outbox.is_given_up || view.member(node).is_some_and(|it| it.state == MemberState::Left) {
                outbox.give_up();
            }
            pending.handed.push(response);
        }
    }

    /// Work on a node's outbox until that is empty.
    async fn send_to(self: Arc<Self>, node: NodeId) {
        let (mut progress_at, mut is_noted) = (Instant::now(), false);
        while !self.broker.intake().has_exited() {
            let view = self.mesh.view();
            let member = view.member(node).map(|it| (it.peer, it.state, it.is_live()));
            drop(view);
            let has_progressed = match member {
                Some((peer, _, true)) => self.send_once(peer).await,
                _ => false,
            };
            if has_progressed {
                progress_at = Instant::now();
            }

            let is_live = matches!(member, Some((.., true)));
            let has_settled = self.mesh.members().has_settled();
            let is_awaited = (is_live || !has_settled) && progress_at.elapsed() < PATIENCE;
            // A node that leaves in order has closed its connections.
            let is_gone = has_settled && matches!(member, None | Some((_, MemberState::Left, _)));
            if !(has_progressed || is_awaited || is_gone || is_noted) {
                self.note_kept(node, true).await;
                is_noted = true;
            }
            if self.tend(node, has_progressed || is_awaited, is_gone) {
                if is_noted {
                    self.note_kept(node, false).await;
                }
                return;
            }
            if !has_progressed {
                sleep(if is_live { RETRY } else { LOOK }).await;
            }
        }
        self.handovers.sending.lock().outboxes.remove(&node);
    }

    /// Let go of what is not to wait any longer. Return whether the outbox has gone.
    fn tend(&self, node: NodeId, is_awaited: bool, is_gone: bool) -> bool {
        let outboxes = &mut self.handovers.sending.lock().outboxes;
        let Some(outbox) = outboxes.get_mut(&node) else { return true };
        if !is_awaited {
            outbox.give_up();
        }
        if is_gone {
            while outbox.waiting.front().is_some_and(|it| it.published_at.elapsed() >= UNKNOWN_FOR) {
                outbox.pop();
            }
            outbox.missed.clear();
        }
        let is_empty = outbox.waiting.is_empty() && outbox.missed.is_empty();
        is_empty && outboxes.remove(&node).is_some()
    }

    /// Return whether the peer has responded.
    async fn send_once(&self, peer: Peer) -> bool {
        let made = self.handovers.sending.lock().outboxes.get(&peer.id).map(|outbox| {
            (
                outbox.request(self.mesh.node_id(), self.start, self.broker.clock().mesh_ms()),
                outbox.missed.clone(),
            )
        });
        let Some((request, missed)) = made else { return false };
        let bytes = request.publishes.iter().map(|it| it.messages.bytes()).sum::<usize>();
        let (questions, timeout) = (self.mesh.questions(), TIMEOUT + Duration::from_micros(bytes as u64));
        let mut responses = questions.call::<Response>(vec![peer], (HANDOVER_PATH, &request), timeout).await;
        let Some(Ok(response)) = responses.remove(&peer.id) else { return false };

        let is_whole = response.len() == request.publishes.len();
        if let Some(outbox) = self.handovers.sending.lock().outboxes.get_mut(&peer.id) {
            outbox.confirm(&request, response, &missed);
        }
        is_whole
    }

    /// Store what another node has sent to [`HANDOVER_PATH`], and return the response. `None` if the request is malformed.
    pub async fn take_handover(&self, request: &[u8]) -> Option<Bytes> {
        let Request { from, missed, publishes, made_ms } = postcard::from_bytes(request).ok()?;
        if !publishes.iter().all(|it| it.messages.is_whole()) {
            return None;
        }
        self.broker.intake().wait_for_room().await;
        let under_way = Duration::from_millis(self.broker.clock().mesh_ms().since(made_ms));
        for (target, age) in missed {
            let why = "it has missed messages while its node was cut off";
            self.note_gap(&target, Duration::from_millis(age), why);
        }

        let (mut tickets, mut response) = (BTreeSet::new(), Response::new());
        for Publish { serial, age, doubt, targets, messages } in &publishes {
            let [least, greatest] = [*age, age.saturating_add(*doubt)].map(Duration::from_millis);
            let (messages, age) = (messages.messages(), Age { least, greatest }.after(under_way));
            let received = match self.is_new(from, *serial) {
                true => self.receive(targets, &messages, age, None),
                false => self.receive_again(targets, &messages, age),
            };
            tickets.extend(received.tickets);
            response.push(received.refused.map_or(Ok(received.taken), |why| Err(why.to_string())));
        }
        for ticket in tickets {
            if let Err(why) = self.broker.settled(ticket).await {
                let why = format!("its node cannot store a message: {why}");
                let targets = publishes.iter().flat_map(|it| &it.targets);
                targets.for_each(|(target, _)| self.note_gap(target, Duration::ZERO, &why));
            }
        }
        postcard::to_vec(&response).ok().map(Bytes::from)
    }

    fn is_new(&self, from: NodeId, serial: Serial) -> bool {
        let mut received = self.handovers.received.lock();
        match received.get(&from) {
            Some(last) if last.start == serial.start && last.number >= serial.number => return false,
            Some(_) => {}
            None => {
                let view = self.mesh.view();
                received.retain(|node, _| view.member(*node).is_some());
            }
        }
        received.insert(from, serial);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(name: &str) -> TopicName {
        TopicName::new(name).unwrap()
    }

    fn push(outbox: &mut Outbox, number: u64, name: &str, bytes: usize) -> oneshot::Receiver<Outcome> {
        let (respond, response) = oneshot::channel();
        let messages = Arc::new(Owned::of(&[(vec![0; bytes][..].into(), Duration::ZERO)]));
        let targets = vec![(target(name), vec![0])];
        let waiting = Waiting {
            number,
            published_at: Instant::now(),
            doubt: Duration::ZERO,
            targets,
            messages,
            respond: Some(respond),
        };
        outbox.bytes += waiting.bytes();
        outbox.waiting.push_back(waiting);
        response
    }

    #[test]
    fn what_does_not_fit_is_named_to_the_node_until_it_confirms_that() {
        let mut outbox = Outbox::default();
        let mut first = push(&mut outbox, 1, "old", KEPT_MAX);
        push(&mut outbox, 2, "new", 10);
        outbox.give_up();
        assert_eq!(first.try_recv(), Ok(Ok(BTreeSet::new())));

        let (request, missed) = (outbox.request(NodeId::new(1), 0, MeshMs(0)), outbox.missed.clone());
        assert_eq!((request.missed[0].0.as_str(), request.publishes.len()), ("old", 1));
        outbox.confirm(&request, vec![Ok([0].into())], &missed);
        assert_eq!((outbox.missed.len(), outbox.waiting.len(), outbox.bytes), (0, 0, 0));
    }

    #[test]
    fn a_response_confirms_nothing_that_came_or_went_since_its_request() {
        let mut outbox = Outbox::default();
        push(&mut outbox, 1, "sent", KEPT_MAX);
        let (request, missed) = (outbox.request(NodeId::new(1), 0, MeshMs(0)), outbox.missed.clone());
        push(&mut outbox, 2, "later", 10);
        outbox.give_up();
        outbox.confirm(&request, vec![Ok([0].into())], &missed);
        assert_eq!((outbox.missed.len(), outbox.waiting[0].number), (1, 2));
    }
}
