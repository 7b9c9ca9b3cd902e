//! Records what SQS clients ask and are told. Pure.

use std::sync::Arc;

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bruit_plans::{
    fault::Queue,
    json::{list, text},
};
use bruit_policy::Policy;
use bruit_wire::nsq::{Content, HeaderBlock, Headers, MessageView};
use http::Response;
use serde_json::Value;

use super::call::{self, Call, attributes, count};
use crate::{
    attempts::{DedupeKey, FifoKeys},
    id::short_id,
    ledger::{Id, Ledger, Party, Publish, fingerprint},
    lost_ack::LostAck,
    operations::{Operation, PolicyChange, Verb},
    outside::{Redelivery, Via},
    plan::{Plan, is_fifo, topic_of},
};

/// For how long a FIFO queue recognises a repeated send.
const DEDUPE_MS: u64 = 5 * 60_000;

/// One moment of a connection.
pub(crate) struct Recorder<'a> {
    pub(crate) plan: &'a Plan,
    pub(crate) ledger: &'a mut Ledger,
    pub(crate) party: &'a Arc<Party>,
    pub(crate) node: usize,
    pub(crate) now: u64,
    pub(crate) is_of_program: bool,
}

/// What a request does.
pub(crate) enum Asked {
    /// Each message comes with its id in the batch, if it is in one.
    Send {
        topic: String,
        messages: Vec<(Option<String>, Publish)>,
    },
    Receive {
        queue: String,
    },
    Finish {
        queue: String,
        lost: Option<LostAck>,
    },
    /// The position of an operation in the ledger.
    Operate(usize),
}

impl Recorder<'_> {
    pub(crate) fn request(&mut self, call: &Call) -> Option<Asked> {
        let queue = call.queue.clone();
        if matches!(call.action.as_str(), "CreateQueue" | "SetQueueAttributes") {
            self.configure(call);
        }
        let verb = match call.action.trim_end_matches("Batch") {
            "SendMessage" => {
                let topic = topic_of(&queue).to_owned();
                let messages = call.entries().into_iter().map(|entry| self.send(&topic, entry)).collect();
                return Some(Asked::Send { topic, messages });
            }
            "ReceiveMessage" => {
                if self.is_of_program {
                    self.note_receive(&queue);
                }
                return Some(Asked::Receive { queue });
            }
            "DeleteMessage" => {
                let lost = self.lose_delete(call);
                for receipt in call.receipts() {
                    self.ledger.acked(&queue, receipt, self.party, self.now);
                }
                return Some(Asked::Finish { queue, lost });
            }
            "CreateQueue" => Verb::Create,
            "PurgeQueue" => Verb::Empty,
            "DeleteQueue" => Verb::Delete,
            _ => return None,
        };
        Some(Asked::Operate(self.ledger.ask(Operation::new(verb, Queue::named(&queue), self.node, self.now))))
    }

    fn note_receive(&mut self, queue: &str) {
        let outside = &mut self.ledger.outside;
        let via = if is_fifo(topic_of(queue)) { Via::Fifo } else { Via::Http };
        outside.note_consumer(queue, via, self.node);
        // After SIGTERM, a framework's poller may run on while its last job is awaited.
        if outside.leases.is_empty() {
            outside.last_pull = Some(self.now);
        }
    }

    /// Lose a delete if a fault waits for one, or has lost it before. A batch is lost whole, since it may be signed.
    fn lose_delete(&mut self, call: &Call) -> Option<LostAck> {
        let (queue, receipts) = (&call.queue, call.receipts());
        let is_lost = |ledger: &Ledger| receipts.iter().any(|it| ledger.outside.lost.contains(*it));
        let is_fifo = is_fifo(topic_of(queue));

        let outside = &self.ledger.outside;
        let has_new =
            receipts.iter().any(|it| outside.leases.contains_key(*it) && !outside.lost.contains(*it));
        if has_new && is_lost(self.ledger) {
            let redelivery = if is_fifo { Redelivery::AfterKill } else { Redelivery::AtOnce };
            self.ledger.outside.acks_to_lose.entry(queue.clone()).or_insert(redelivery);
        }
        self.ledger.follow_acks(queue, receipts.iter().copied(), self.now);
        is_lost(self.ledger).then(|| if is_fifo { LostAck::Withhold } else { call.confirm() })
    }

    fn send(&mut self, topic: &str, entry: &Value) -> (Option<String>, Publish) {
        let body = text(&entry["MessageBody"]);
        let mut headers = HeaderBlock::default();
        for (name, value) in attributes(entry, "MessageAttribute") {
            // No policy can name a header that is not allowed.
            let _ = headers.add(name, text(&value["StringValue"]).as_bytes());
        }
        let id = entry["MessageDeduplicationId"].as_str().unwrap_or(body);
        let fifo = is_fifo(topic).then(|| FifoKeys {
            group: fingerprint(text(&entry["MessageGroupId"]).as_bytes()),
            dedupe: DedupeKey { hash: fingerprint(id.as_bytes()), within_ms: DEDUPE_MS },
        });

        let content = Content { headers: headers.headers(), body: body.as_bytes() };
        let defer = count(&entry["DelaySeconds"]).unwrap_or(0).saturating_mul(1000);
        let publish = Publish {
            party: Arc::clone(self.party),
            sent: self.now,
            answered: 0,
            defer,
            bodies: vec![self.ledger.attempts_at(self.plan, topic).add(content, fifo, self.now, defer)],
        };
        (entry["Id"].as_str().map(str::to_owned), publish)
    }

    /// Record the attributes that take messages out of a queue.
    fn configure(&mut self, call: &Call) {
        for (name, value) in attributes(&call.parameters, "Attribute") {
            let (key, value) = match name {
                "MessageRetentionPeriod" => ("expire", format!("{}s", count(value).unwrap_or(0))),
                "RedrivePolicy" => ("sqs-redrive", text(value).to_owned()),
                _ => continue,
            };
            let policy = Policy { pattern: call.queue.clone(), key: key.to_owned(), value };
            self.ledger.policies.push(PolicyChange::new(policy, self.now));
        }
    }

    pub(crate) fn answer(&mut self, asked: Asked, answer: &Response<Vec<u8>>) {
        let status = answer.status();
        let said = call::answer(answer.body());
        match asked {
            Asked::Send { topic, messages } if status.is_success() => {
                let is_taken = |id: &String| list(&said["Successful"]).iter().any(|it| it["Id"] == **id);
                for (_, publish) in messages.into_iter().filter(|(id, _)| id.as_ref().is_none_or(is_taken)) {
                    let publish = Publish { answered: self.now, ..publish };
                    self.ledger.acknowledge_over_http(&topic, publish, answer.headers());
                }
            }
            Asked::Send { topic, .. } if status.is_server_error() => {
                self.ledger.refuse(&self.party.node, Some(topic), text(&said["message"]), self.now);
            }
            Asked::Receive { queue } if status.is_success() => {
                self.ledger.uses.note_sign(&queue, self.node, self.now);
                list(&said["Messages"]).iter().for_each(|message| self.deliver(&queue, message));
            }
            Asked::Operate(index) => {
                self.ledger.operations[index].answer(self.plan, status, &Value::Null, self.now);
            }
            Asked::Send { .. } | Asked::Receive { .. } | Asked::Finish { .. } => {}
        }
    }

    fn deliver(&mut self, queue: &str, message: &Value) {
        let Some(received) = Received::of(message) else { return };

        // Unless a worker asks, it is told neither when a message was sent nor that a binary body comes as base64.
        let attempts = self.ledger.attempts_at(self.plan, topic_of(queue));
        let known = |body: Vec<u8>| attempts.last_sent(fingerprint(&body)).map(|sent| (body, sent));
        let (body, sent) = known(received.body.into())
            .or_else(|| known(BASE64.decode(received.body).ok()?))
            .unwrap_or_else(|| (received.body.into(), self.now));
        let sent_ms =
            count(&message["Attributes"]["SentTimestamp"]).unwrap_or(self.ledger.began.unwrap_or(0) + sent);

        let timestamp = (sent_ms as i64).saturating_mul(1_000_000);
        // Nor is it told the attempt.
        let earlier = self.ledger.message(queue, &received.id).map_or(0, |it| it.attempts);
        let attempts = received.attempts.unwrap_or(earlier.saturating_add(1));
        let view = MessageView { timestamp, attempts, body: &body, ..received.view() };
        self.ledger.delivered(queue, &view, self.party, self.now);
        self.ledger.receipts.insert(received.receipt.to_owned(), received.id);
        if self.is_of_program {
            self.ledger.outside.note_lease(queue, received.receipt, self.now);
        }
    }
}

/// A message in the answer to a receive.
pub(crate) struct Received<'a> {
    id: Id,
    attempts: Option<u16>,
    body: &'a str,
    pub(crate) receipt: &'a str,
}

impl<'a> Received<'a> {
    pub(crate) fn of(message: &'a Value) -> Option<Self> {
        Some(Self {
            id: short_id(text(&message["MessageId"])).as_bytes().try_into().ok()?,
            attempts: count(&message["Attributes"]["ApproximateReceiveCount"]).map(|it| it as u16),
            body: text(&message["Body"]),
            receipt: text(&message["ReceiptHandle"]),
        })
    }

    pub(crate) fn view(&self) -> MessageView<'_> {
        let (attempts, body) = (self.attempts.unwrap_or(1), self.body.as_bytes());
        MessageView { timestamp: 0, attempts, id: &self.id, headers: Headers::default(), body }
    }
}
