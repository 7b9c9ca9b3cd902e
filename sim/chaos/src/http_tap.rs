//! Reads HTTP as it passes a fault proxy: publishes, pulls and their acks, requests about queues, and what nodes push to an application.

use std::sync::Arc;

use bruit_fetch::message_headers::{
    self,
    batch::{self, Entry},
};
use bruit_plans::fault::Queue;
use bruit_policy::{DECLARABLE, Policy};
use bruit_wire::parse_duration;
use http::{Method, Request, Response, StatusCode};
use percent_encoding::percent_decode_str;

use crate::{
    board::{Board, Client},
    conduct::OUTSIDER,
    evidence::Unanswered,
    exchange::Exchange,
    leased::Leased,
    ledger::{Id, Ledger, Party, Publish, Setback},
    lost_ack::LostAck,
    operations::{Operation, Subscription, Verb},
    outside::{KEY_HEADER, Phase, Redelivery, Via},
    sqs::{
        Call, partial,
        tap::{Asked, Recorder},
    },
    tap::{HELD_MAX, Tap},
};

/// The characters of a handler's error that are kept.
const ERROR_MAX: usize = 120;

/// The tap of one HTTP connection, whichever side asks.
pub(crate) struct HttpTap {
    board: Arc<Board>,
    connection: u64,
    party: Arc<Party>,
    /// Whether the node asks, and an application answers.
    is_push: bool,
    exchange: Exchange,
    awaited: Option<Awaited>,
    /// The topic and the key of each message that the user's program is publishing.
    keys: Vec<(String, String)>,
    lost_ack: Option<LostAck>,
    /// Whether the node has got the beginning of a request, and whether the rest is awaited before it gets any.
    has_passed_part: bool,
    holds_request: bool,
    spoiled: Option<Spoiled>,
}

/// How far a batch has come of which one entry is to fail.
enum Spoiled {
    Request(Vec<u8>),
    Sent,
    Response(Vec<u8>),
}

/// A request whose answer matters.
enum Awaited {
    Publish {
        topic: String,
        /// One for each message.
        publishes: Vec<Publish>,
    },
    Pull {
        queue: String,
        sent: u64,
    },
    /// A buffer asks whether its topic is still refused.
    Check,
    /// The position of an operation in the ledger.
    Operation(usize),
    Sqs(Asked),
    Push {
        queue: String,
        id: Id,
    },
}

impl HttpTap {
    pub(crate) fn new(board: Arc<Board>, connection: u64, party: Party, is_push: bool) -> Self {
        Self {
            board,
            connection,
            party: Arc::new(party),
            is_push,
            exchange: Exchange::default(),
            awaited: None,
            keys: Vec::new(),
            lost_ack: None,
            has_passed_part: false,
            holds_request: false,
            spoiled: None,
        }
    }

    /// Follow a client's request. Return whether it finishes a message.
    fn request(&mut self, request: &Request<Vec<u8>>) -> bool {
        self.awaited = None;
        self.keys.clear();
        let Some(topic) = parameter(request, "topic").filter(|_| request.method() == Method::POST) else {
            self.set_policy(request);
            let Some(call) = Call::of(request) else { return false };
            if self.is_of_program() && !self.has_passed_part {
                let batches = &mut self.board.ledger.lock().outside.partial_batches;
                self.spoiled = partial::spoil(batches, &call, request).map(Spoiled::Request);
            }
            return self.call(&call);
        };
        let queue = parameter(request, "channel").map(|channel| format!("{topic}/{channel}"));
        match (request.uri().path(), queue) {
            ("/pub" | "/publish", _) => self.publish(&topic, &[only_entry(request)]),
            ("/publish/batch", _) => self.publish(&topic, &batch::parse(request.body()).unwrap_or_default()),
            ("/publish/check", _) => self.awaited = Some(Awaited::Check),
            ("/mpub", _) => {
                self.note_publish();
                self.board.ledger.lock().attempts_at(&self.board.plan, &topic).note_unread();
            }
            ("/nack", Some(queue)) if self.is_of_program() => self.nack(&queue, request),
            ("/declare", queue) => self.declare(&topic, queue, request),
            ("/pull", Some(queue)) => {
                self.consumes(&queue);
                self.note_pull(&queue);
                let receipts = parameter(request, "ack").filter(|receipts| !receipts.is_empty());
                let finishes = receipts.inspect(|receipts| self.ack(&queue, receipts)).is_some();
                self.awaited = Some(Awaited::Pull { queue, sent: self.board.clock() });
                return finishes;
            }
            ("/ack", Some(queue)) => {
                self.consumes(&queue);
                self.ack(&queue, &parameter(request, "receipt").unwrap_or_default());
                return true;
            }
            ("/topic/empty", _) => self.operate(Verb::Empty, &topic),
            ("/topic/delete", _) => self.operate(Verb::Delete, &topic),
            ("/channel/create", Some(queue)) => self.operate(Verb::Create, &queue),
            ("/channel/empty", Some(queue)) => self.operate(Verb::Empty, &queue),
            ("/channel/delete", Some(queue)) => self.operate(Verb::Delete, &queue),
            ("/messages/finish", Some(queue)) => self.operate(Verb::Skip, &queue),
            ("/messages/give", Some(queue)) => {
                match parameter(request, "out_of").map(|it| format!("{topic}/{it}")) {
                    Some(source) if source == format!("{queue}.dead") => self.operate(Verb::Redrive, &queue),
                    Some(source) => self.operate(Verb::Skip, &source),
                    None => self.operate(Verb::Replay, &queue),
                }
            }
            _ => {}
        }
        false
    }

    fn is_of_program(&self) -> bool {
        self.party.client == OUTSIDER && self.board.plan.tests_program()
    }

    fn note_pull(&self, queue: &str) {
        if self.is_of_program() {
            let now = self.board.clock();
            let outside = &mut self.board.ledger.lock().outside;
            outside.note_consumer(queue, Via::Http, self.party.position(&self.board.plan));
            outside.last_pull = Some(now);
        }
    }

    fn note_publish(&self) {
        if self.is_of_program() {
            self.board.ledger.lock().outside.note_publish(self.connection);
        }
    }

    fn await_ok(&self, topic: &str, publish: &Publish) {
        for body in publish.bodies.iter().filter(|_| self.is_of_program()) {
            self.board.ledger.lock().outside.await_ok(self.connection, topic, *body, publish.sent);
        }
    }

    /// Record the keys under which the user's program publishes.
    fn note_keys(&mut self, topic: &str, entries: &[Entry]) {
        let (plan, now) = (&self.board.plan, self.board.clock());
        let mut ledger = self.board.ledger.lock();
        for entry in entries {
            if let Some(key) = entry.content().headers.get(KEY_HEADER) {
                let name = (topic.to_owned(), String::from_utf8_lossy(key).into_owned());
                ledger.outside.try_publish(name.clone(), now);
                self.keys.push(name);
            }
            // Such a message is not owed, but `dedupe` may drop another as its repeat.
            if deferral(entry, 0).is_none() || entry.body.is_empty() {
                ledger.attempts_at(plan, plan.destination(topic)).add(entry.content(), None, now, 0);
            }
        }
    }

    fn publish(&mut self, topic: &str, entries: &[Entry]) {
        self.note_publish();
        if self.is_of_program() {
            self.note_keys(topic, entries);
        }
        let topic = self.board.plan.destination(topic).to_owned();
        let sent = self.board.clock();
        let record = |entry: &Entry| {
            // Another message is counted once it is delivered, as those of `/mpub` are.
            let defer = deferral(entry, self.board.env.wall_ms()).filter(|_| !entry.body.is_empty())?;
            let body = self.board.ledger.lock().attempts_at(&self.board.plan, &topic).add(
                entry.content(),
                None,
                sent,
                defer,
            );
            Some(Publish { party: Arc::clone(&self.party), sent, answered: 0, defer, bodies: vec![body] })
        };
        let publishes = Vec::from_iter(entries.iter().filter_map(record));
        publishes.iter().for_each(|publish| self.await_ok(&topic, publish));
        // A chunked batch looks empty.
        if entries.is_empty() || publishes.len() < entries.len() {
            self.board.ledger.lock().attempts_at(&self.board.plan, &topic).note_uncounted();
        }
        if !publishes.is_empty() {
            self.describe(|client| client.publishes.extend([topic.clone()]));
            self.awaited = Some(Awaited::Publish { topic, publishes });
        }
    }

    fn declare(&mut self, topic: &str, queue: Option<String>, request: &Request<Vec<u8>>) {
        for key in DECLARABLE {
            if let Some(value) = parameter(request, key) {
                let pattern = queue.as_deref().unwrap_or(topic).to_owned();
                self.note_policy(Policy { pattern, key: key.to_owned(), value });
            }
        }
        queue.inspect(|queue| self.operate(Verb::Create, queue));
    }

    fn ack(&self, queue: &str, receipts: &str) {
        let now = self.board.clock();
        let mut ledger = self.board.ledger.lock();
        let receipts = receipts.split(',').map(str::trim);
        ledger.follow_acks(queue, receipts.clone(), now);
        receipts.for_each(|receipt| ledger.acked(queue, receipt, &self.party, now));
    }

    fn nack(&self, queue: &str, request: &Request<Vec<u8>>) {
        let value = |key| parameter(request, key).unwrap_or_default();
        let error =
            String::from_iter(value("error").chars().take_while(|it| !it.is_control()).take(ERROR_MAX));
        let delay_ms = parse_duration(&value("delay")).unwrap_or_default().as_millis() as u64;

        let now = self.board.clock();
        let mut ledger = self.board.ledger.lock();
        for receipt in value("receipt").split(',').map(str::trim) {
            // A nack that is sent again is no further failure.
            let is_first = ledger.outside.leases.remove(receipt).is_some();
            let Some(id) = ledger.receipts.get(receipt).copied().filter(|_| is_first) else { continue };
            let setback = if value("dead") == "true" {
                Setback::Rejected(error.clone())
            } else if value("unseen") == "true" {
                Setback::Returned { delay_ms }
            } else {
                Setback::Failed { error: error.clone(), delay_ms }
            };
            ledger.note_setback(queue, &id, setback, now);
        }
    }

    fn operate(&mut self, verb: Verb, queue: &str) {
        let node = self.party.position(&self.board.plan);
        let operation = Operation::new(verb, Queue::named(queue), node, self.board.clock());
        self.awaited = Some(Awaited::Operation(self.board.ledger.lock().ask(operation)));
    }

    /// Record a request if it sets a policy.
    fn set_policy(&self, request: &Request<Vec<u8>>) {
        if request.uri().path() == "/policies/set"
            && let [Some(pattern), Some(key), Some(value)] =
                ["pattern", "key", "value"].map(|it| parameter(request, it))
        {
            self.note_policy(Policy { pattern, key, value });
        }
    }

    fn note_policy(&self, typed: Policy) {
        if let Ok(policy) = typed.typed() {
            let sent = self.board.clock();
            self.board.ledger.lock().note_policy(policy, sent);
        }
    }

    /// Follow a request of SQS's API. Return whether it finishes a message.
    fn call(&mut self, call: &Call) -> bool {
        let now = self.board.clock();
        let mut asked = self.recorder(&mut self.board.ledger.lock(), now).request(call);
        match &mut asked {
            Some(Asked::Send { topic, messages }) => {
                self.note_publish();
                messages.iter().for_each(|(_, publish)| self.await_ok(topic, publish));
                self.describe(|client| client.publishes.extend([topic.clone()]));
            }
            Some(Asked::Receive { queue }) => self.consumes(queue),
            Some(Asked::Finish { queue, lost }) => {
                self.consumes(queue);
                self.lost_ack = lost.take();
            }
            Some(Asked::Operate(_)) | None => {}
        }
        self.awaited = asked.map(Awaited::Sqs);
        matches!(self.awaited, Some(Awaited::Sqs(Asked::Finish { .. })))
    }

    fn recorder<'a>(&'a self, ledger: &'a mut Ledger, now: u64) -> Recorder<'a> {
        let plan = &self.board.plan;
        Recorder {
            plan,
            ledger,
            party: &self.party,
            node: self.party.position(plan),
            now,
            is_of_program: self.is_of_program(),
        }
    }

    /// Follow a node's request to an application.
    fn push(&mut self, request: Request<Vec<u8>>) {
        self.awaited = None;
        let Some((leased, queue)) = Leased::pushed(request) else { return };
        self.consumes(&queue);
        let now = self.board.clock();
        leased.record(&mut self.board.ledger.lock(), &queue, &self.party, now);
        if self.is_of_program() {
            self.board.ledger.lock().outside.note_delivery();
        }
        self.awaited = Some(Awaited::Push { queue, id: leased.id });
    }

    /// Follow an answer. Return whether it finishes a message.
    fn answer(&mut self, answer: &Response<Vec<u8>>) -> bool {
        let (now, status) = (self.board.clock(), answer.status());
        let json = || serde_json::from_slice::<serde_json::Value>(answer.body()).unwrap_or_default();
        let mut ledger = self.board.ledger.lock();
        if self.spoiled.is_some() {
            let response = partial::respond(&mut ledger.outside.partial_batches, answer);
            self.spoiled = Some(Spoiled::Response(response));
        }
        for name in self.keys.drain(..) {
            ledger
                .outside
                .publishes
                .entry(name)
                .and_modify(|tries| tries.oks += u64::from(status.is_success()));
        }
        match self.awaited.take() {
            Some(Awaited::Publish { topic, publishes }) if status.is_success() => {
                for publish in publishes {
                    ledger.acknowledge_over_http(
                        &topic,
                        Publish { answered: now, ..publish },
                        answer.headers(),
                    );
                }
            }
            Some(Awaited::Publish { topic, .. }) if status.is_server_error() => {
                ledger.refuse(
                    &self.party.node,
                    Some(topic),
                    json()["message"].as_str().unwrap_or_default(),
                    now,
                );
            }
            Some(Awaited::Check) if json()["refusal"].is_string() => {
                ledger.buffers.entry(self.party.client.clone()).and_modify(|it| it.warned.push(now));
            }
            Some(Awaited::Operation(index)) => {
                ledger.operations[index].answer(&self.board.plan, status, &json(), now)
            }
            Some(Awaited::Sqs(asked)) => self.recorder(&mut ledger, now).answer(asked, answer),
            Some(Awaited::Pull { queue, sent }) if status.is_success() => {
                let node = self.party.position(&self.board.plan);
                ledger.subscribed(&self.board.plan, &queue, Subscription { node, sent, answered: now });
                for leased in Leased::pulled(&json()).unwrap_or_default() {
                    leased.record(&mut ledger, &queue, &self.party, now);
                    if self.is_of_program() {
                        ledger.outside.note_lease(&queue, &leased.receipt, now);
                    }
                    ledger.receipts.insert(leased.receipt, leased.id);
                }
            }
            Some(Awaited::Push { queue, id }) => {
                drop(ledger);
                return self.answer_to_push(&queue, &id, status, &json());
            }
            _ => {}
        }
        false
    }

    /// Follow an application's response. Return whether it finishes its message.
    fn answer_to_push(&mut self, queue: &str, id: &Id, status: StatusCode, body: &serde_json::Value) -> bool {
        let now = self.board.clock();
        let mut ledger = self.board.ledger.lock();
        // Handlers for Dapr report a failure in the body.
        let finishes = status.is_success() && !matches!(body["status"].as_str(), Some("RETRY" | "DROP"));
        if finishes {
            ledger.finished(queue, id, &self.party, now);
        }
        if !self.is_of_program() {
            return finishes;
        }

        // These come from a server whose application is not up yet.
        if !matches!(status, StatusCode::BAD_GATEWAY | StatusCode::SERVICE_UNAVAILABLE) {
            ledger.outside.note_consumer(queue, Via::Http, self.party.position(&self.board.plan));
        }
        if finishes {
            self.lost_ack = ledger.loses_ack(queue, id, now).map(LostAck::of_push);
        } else if status.is_server_error() {
            ledger.note_setback(queue, id, Setback::Failed { error: status.to_string(), delay_ms: 0 }, now);
        }
        finishes
    }

    fn consumes(&self, queue: &str) {
        self.describe(|client| client.consumes = Some(queue.to_owned()));
        let mut ledger = self.board.ledger.lock();
        ledger.channel(queue);
        ledger.conduct.of(queue).speak_http = true;
    }

    fn describe(&self, change: impl FnOnce(&mut Client)) {
        self.board.now.lock().clients.entry(self.connection).and_modify(change);
    }
}

impl Tap for HttpTap {
    fn read_from_client(&mut self, bytes: &[u8]) -> bool {
        // The next process gets the push that a kill has cut off at once, as it gets what was leased.
        if bytes.is_empty()
            && self.is_push
            && self.awaits_program()
            && self.board.ledger.lock().outside.phase == Phase::Down
        {
            self.lost_ack = Some(LostAck::of_push(Redelivery::AtOnce));
        }
        if self.is_push {
            return self.exchange.answered(bytes).is_some_and(|answer| self.answer(&answer));
        }
        let Some(request) = self.exchange.asked(bytes) else {
            let may_spoil = self.is_of_program()
                && !self.has_passed_part
                && self.board.ledger.lock().outside.partial_batches.are_wanted;
            self.holds_request =
                may_spoil && self.exchange.partial_request().is_some_and(|len| len < HELD_MAX);
            self.has_passed_part = !self.holds_request;
            return false;
        };
        let finishes = self.request(&request);
        (self.has_passed_part, self.holds_request) = (false, false);
        finishes
    }

    fn take_lost_ack(&mut self) -> Option<LostAck> {
        self.lost_ack.take()
    }

    fn awaits_program(&self) -> bool {
        self.holds_request || (matches!(self.awaited, Some(Awaited::Push { .. })) && self.is_of_program())
    }

    fn asked_queue(&self) -> Option<String> {
        match self.awaited.as_ref()? {
            Awaited::Pull { queue, .. } | Awaited::Sqs(Asked::Receive { queue }) => Some(queue.clone()),
            _ => None,
        }
    }

    fn rewrite_request(&mut self, unsent: &mut Vec<u8>) {
        if let Some(Spoiled::Request(request)) = self.spoiled.take_if(|it| matches!(it, Spoiled::Request(_)))
        {
            (*unsent, self.spoiled) = (request, Some(Spoiled::Sent));
        }
    }

    fn rewrite_response(&mut self, bytes: &mut Vec<u8>) {
        match self.spoiled.take_if(|it| matches!(it, Spoiled::Response(_))) {
            Some(Spoiled::Response(response)) => *bytes = response,
            // The response is not whole yet.
            _ if self.spoiled.is_some() => bytes.clear(),
            _ => {}
        }
    }

    fn read_from_node(&mut self, bytes: &[u8]) {
        if self.is_push {
            self.exchange.asked(bytes).into_iter().for_each(|request| self.push(request));
        } else if let Some(answer) = self.exchange.answered(bytes) {
            self.answer(&answer);
        }
    }

    fn accepted_topic(&self, bytes: &[u8]) -> Option<String> {
        match self.awaited.as_ref().filter(|_| bytes.starts_with(b"HTTP/1.1 200"))? {
            Awaited::Publish { topic, .. } | Awaited::Sqs(Asked::Send { topic, .. }) => Some(topic.clone()),
            _ => None,
        }
    }

    fn is_between_frames(&self) -> bool {
        false
    }
}

impl Drop for HttpTap {
    fn drop(&mut self) {
        let bodies = match self.awaited.take() {
            Some(Awaited::Publish { publishes, .. }) => {
                publishes.into_iter().flat_map(|it| it.bodies).collect()
            }
            Some(Awaited::Sqs(Asked::Send { messages, .. })) => {
                messages.into_iter().flat_map(|(_, publish)| publish.bodies).collect()
            }
            _ => return,
        };
        let unanswered = Unanswered { node: self.party.node.clone(), at: self.board.clock(), bodies };
        if let Some(evidence) = &mut self.board.ledger.lock().evidence {
            evidence.unanswered.push(unanswered);
        }
    }
}

/// For how long a publish is deferred, in milliseconds. `None` if that is not understood.
fn deferral(entry: &Entry, wall_ms: u64) -> Option<u64> {
    if let Some(at) = &entry.at {
        // Nodes know milliseconds by their 13 digits.
        let due_ms =
            if at.len() == 13 { at.parse().ok()? } else { u64::from(at.parse::<u32>().ok()?) * 1000 };
        return Some(due_ms.saturating_sub(wall_ms));
    }
    entry.delay.as_ref().map_or(Some(0), |delay| Some(parse_duration(delay).ok()?.as_millis() as u64))
}

/// The message of a `/pub` or `/publish`.
fn only_entry(request: &Request<Vec<u8>>) -> Entry {
    let headers =
        message_headers::from_http(request.headers()).ok().filter(|_| request.uri().path() == "/publish");
    let delay = parameter(request, "delay").or_else(|| Some(parameter(request, "defer")? + "ms"));
    Entry {
        headers: headers.unwrap_or_default(),
        body: request.body().clone(),
        delay,
        at: parameter(request, "at"),
    }
}

/// The first value of a parameter in the request's query.
fn parameter(request: &Request<Vec<u8>>, key: &str) -> Option<String> {
    let mut pairs = request.uri().query()?.split('&').filter_map(|pair| pair.split_once('='));
    let (_, value) = pairs.find(|(name, _)| *name == key)?;
    Some(percent_decode_str(&value.replace('+', " ")).decode_utf8_lossy().into_owned())
}
