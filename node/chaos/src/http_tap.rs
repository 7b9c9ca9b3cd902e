//! Reads HTTP as it passes a valve: publishes, pulls and their acks, and what nodes push to an application.

use std::sync::Arc;

use http::{Method, Request, Response};
use percent_encoding::percent_decode_str;

use crate::{
    board::{Board, Client},
    evidence::Unanswered,
    exchange::Exchange,
    leased::Leased,
    ledger::{Id, Party, Publish, fingerprint},
    tap::Tap,
};

/// The tap of one HTTP connection, whichever side asks.
pub(crate) struct HttpTap {
    board: Arc<Board>,
    connection: u64,
    party: Arc<Party>,
    /// Whether the node asks, and an application answers.
    is_push: bool,
    exchange: Exchange,
    awaited: Option<Awaited>,
}

/// A request whose answer matters.
enum Awaited {
    Publish { topic: String, publish: Publish },
    Pull { queue: String },
    Push { queue: String, id: Id },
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
        }
    }

    /// Follow a client's request. Return whether it finishes a message.
    fn request(&mut self, request: &Request<Vec<u8>>) -> bool {
        self.awaited = None;
        let Some(topic) = parameter(request, "topic").filter(|_| request.method() == Method::POST) else {
            return false;
        };
        let queue = parameter(request, "channel").map(|channel| format!("{topic}/{channel}"));
        match (request.uri().path(), queue) {
            ("/pub" | "/publish", _) => self.publish(topic, request),
            ("/pull", Some(queue)) => {
                self.consumes(&queue);
                self.awaited = Some(Awaited::Pull { queue });
            }
            ("/ack", Some(queue)) => {
                self.consumes(&queue);
                self.ack(&queue, &parameter(request, "receipt").unwrap_or_default());
                return true;
            }
            _ => {}
        }
        false
    }

    fn publish(&mut self, topic: String, request: &Request<Vec<u8>>) {
        // Such a message is counted once it is delivered, as those of `/mpub` are.
        if request.body().is_empty() || ["delay", "at"].iter().any(|key| parameter(request, key).is_some()) {
            return;
        }
        self.describe(|client| client.publishes.extend([topic.clone()]));
        let publish = Publish {
            party: Arc::clone(&self.party),
            sent: self.board.clock(),
            answered: 0,
            defer: parameter(request, "defer").and_then(|ms| ms.parse().ok()).unwrap_or(0),
            bodies: vec![fingerprint(request.body())],
        };
        self.awaited = Some(Awaited::Publish { topic, publish });
    }

    /// Like a FIN, an ack counts once it is sent.
    fn ack(&self, queue: &str, receipts: &str) {
        let now = self.board.clock();
        let mut ledger = self.board.ledger.lock();
        for receipt in receipts.split(',') {
            if let Some(id) = ledger.receipts.remove(receipt.trim()) {
                ledger.finished(queue, &id, &self.party, now);
            }
        }
    }

    /// Follow a node's request to an application.
    fn push(&mut self, request: Request<Vec<u8>>) {
        self.awaited = None;
        let Some((leased, queue)) = Leased::pushed(request) else { return };
        self.consumes(&queue);
        let now = self.board.clock();
        leased.record(&mut self.board.ledger.lock(), &queue, &self.party, now);
        self.awaited = Some(Awaited::Push { queue, id: leased.id });
    }

    /// Follow an answer. Return whether it finishes a message.
    fn answer(&mut self, answer: &Response<Vec<u8>>) -> bool {
        let (now, status) = (self.board.clock(), answer.status());
        let json = || serde_json::from_slice::<serde_json::Value>(answer.body()).unwrap_or_default();
        let mut ledger = self.board.ledger.lock();
        match self.awaited.take() {
            Some(Awaited::Publish { topic, publish }) if status.is_success() => {
                ledger.acknowledge(topic, Publish { answered: now, ..publish });
            }
            Some(Awaited::Publish { .. }) if status.is_server_error() => {
                ledger.refuse(&self.party.node, json()["message"].as_str().unwrap_or_default(), now);
            }
            Some(Awaited::Pull { queue }) => {
                for leased in Leased::pulled(&json()).unwrap_or_default() {
                    leased.record(&mut ledger, &queue, &self.party, now);
                    ledger.receipts.insert(leased.receipt, leased.id);
                }
            }
            Some(Awaited::Push { queue, id }) if status.is_success() => {
                // Handlers for Dapr report a failure in the body.
                let has_failed = matches!(json()["status"].as_str(), Some("RETRY" | "DROP"));
                if !has_failed {
                    ledger.finished(&queue, &id, &self.party, now);
                }
                return !has_failed;
            }
            _ => {}
        }
        false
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
        match self.is_push {
            true => self.exchange.answered(bytes).is_some_and(|answer| self.answer(&answer)),
            false => self.exchange.asked(bytes).is_some_and(|request| self.request(&request)),
        }
    }

    fn read_from_node(&mut self, bytes: &[u8]) {
        if self.is_push {
            self.exchange.asked(bytes).into_iter().for_each(|request| self.push(request));
        } else if let Some(answer) = self.exchange.answered(bytes) {
            self.answer(&answer);
        }
    }

    fn is_between_frames(&self) -> bool {
        false
    }
}

impl Drop for HttpTap {
    fn drop(&mut self) {
        let Some(Awaited::Publish { publish, .. }) = self.awaited.take() else { return };
        let unanswered =
            Unanswered { node: self.party.node.clone(), at: self.board.clock(), bodies: publish.bodies };
        if let Some(evidence) = &mut self.board.ledger.lock().evidence {
            evidence.unanswered.push(unanswered);
        }
    }
}

/// The first value of a parameter in the request's query.
fn parameter(request: &Request<Vec<u8>>, key: &str) -> Option<String> {
    let mut pairs = request.uri().query()?.split('&').filter_map(|pair| pair.split_once('='));
    let (_, value) = pairs.find(|(name, _)| *name == key)?;
    Some(percent_decode_str(value).decode_utf8_lossy().into_owned())
}
