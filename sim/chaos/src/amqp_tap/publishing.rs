//! Follows publishes and their confirms. A confirm is an `OK` in each queue that the message had to reach.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use amq_protocol::protocol::{AMQPClass, basic};
use bruit_wire::{
    amqp::{CHANNEL, EXCHANGE, ROUTING_KEY},
    nsq::{Content, HeaderBlock, Headers},
};

use super::{AmqpTap, frames::Command, tables, take_tagged};
use crate::{
    attempts::Attempt,
    evidence::Unanswered,
    ledger::{Publish, fingerprint},
    operations::Verb,
    outside::key_of,
};

/// A publish that has to reach a queue which is followed.
pub(super) struct Unconfirmed {
    headers: HeaderBlock,
    attempt: Attempt,
    is_mandatory: bool,
    /// Those of its queues.
    topics: BTreeSet<String>,
}

impl Unconfirmed {
    fn key(&self) -> Option<String> {
        key_of(self.headers.headers()).map(|key| String::from_utf8_lossy(key).into_owned())
    }
}

impl AmqpTap {
    pub(super) fn publish(&mut self, publish: &basic::Publish, command: &Command) {
        let number = self.channel(command.channel).published.as_mut().map(|count| {
            *count += 1;
            *count
        });
        let headers =
            tables::headers(publish.exchange.as_str(), publish.routing_key.as_str(), &command.properties);
        let topics = self.targets(headers.headers());
        if topics.is_empty() {
            return;
        }
        self.describe(|client| client.publishes.extend(topics.iter().cloned()));

        let attempt = Attempt { body: fingerprint(&command.body), sent: self.board.clock() };
        let open = Unconfirmed { headers, attempt, is_mandatory: publish.mandatory, topics };
        self.record_attempt(&open, command, number.is_some());
        self.channel(command.channel).unconfirmed.extend(number.map(|number| (number, open)));
    }

    fn record_attempt(&self, open: &Unconfirmed, command: &Command, awaits_confirm: bool) {
        let content = Content { headers: open.headers.headers(), body: &command.body };
        let lives_ms = command.properties.expiration().as_ref().and_then(|it| it.as_str().parse().ok());
        let sent = open.attempt.sent;
        let mut ledger = self.board.ledger.lock();
        for topic in &open.topics {
            let attempts = ledger.attempts_at(&self.board.plan, topic);
            attempts.add(content, None, sent, 0);
            lives_ms.inspect(|ms| attempts.note_expiration(open.attempt, *ms));
            if !awaits_confirm {
                *ledger.amqp.unconfirmed.entry(topic.clone()).or_default() += 1;
            } else if self.is_of_program() {
                ledger.outside.await_ok(self.connection, topic, open.attempt.body, sent);
            }
            if let Some(key) = open.key().filter(|_| self.is_of_program()) {
                ledger.outside.try_publish((topic.clone(), key), sent);
            }
        }
        if self.is_of_program() {
            ledger.outside.note_publish(self.connection);
        }
    }

    /// The topics of the queues that a message has to reach now.
    fn targets(&self, message: Headers<'_>) -> BTreeSet<String> {
        if message.get(EXCHANGE).is_none() {
            let name = String::from_utf8_lossy(message.get(ROUTING_KEY).unwrap_or_default());
            let exists = |queue: &String| {
                self.topology(|it| it.has_queue(&name))
                    || self.board.plan.channels.contains(queue)
                    || self.board.ledger.lock().channels.contains_key(queue)
            };
            return self.followed(&name).filter(exists).map(|_| self.topic_of(&name)).into_iter().collect();
        }

        let bound = self.topology(|topology| topology.route(message));
        let ledger = self.board.ledger.lock();
        // A queue that a fault or another protocol deletes loses its bindings too.
        let is_deleted_since = |topic: &str, bound_at: u64| {
            let deletions =
                ledger.operations.iter().filter(|it| it.verb == Verb::Delete && it.topic == topic);
            let mut own = deletions.filter(|it| it.channel.as_ref().is_none_or(|channel| channel == CHANNEL));
            own.any(|it| it.answered.or(it.refused).is_none_or(|over| over > bound_at))
        };
        let topics = bound.into_iter().map(|(queue, at)| (self.topic_of(&queue), at));
        topics.filter(|(topic, at)| !is_deleted_since(topic, *at)).map(|(topic, _)| topic).collect()
    }

    pub(super) fn confirm(&mut self, number: u16, tag: u64, multiple: bool) {
        let answered = self.board.clock();
        for open in take_tagged(&mut self.channel(number).unconfirmed, tag, multiple) {
            // A binding that was removed meanwhile may have gone first.
            let targets = self.targets(open.headers.headers());
            let mut ledger = self.board.ledger.lock();
            for topic in open.topics.intersection(&targets) {
                let Attempt { body, sent } = open.attempt;
                let party = Arc::clone(&self.party);
                ledger.acknowledge(
                    topic.clone(),
                    Publish { party, sent, answered, defer: 0, bodies: vec![body] },
                );
                if let Some(key) = open.key() {
                    ledger.outside.publishes.entry((topic.clone(), key)).and_modify(|tries| tries.oks += 1);
                }
            }
        }
    }

    /// Follow a `basic.nack` of the node, which gives no reason.
    pub(super) fn fail(&mut self, number: u16, tag: u64, multiple: bool) {
        let now = self.board.clock();
        for open in take_tagged(&mut self.channel(number).unconfirmed, tag, multiple) {
            let mut ledger = self.board.ledger.lock();
            ledger.refuse(&self.party.node, open.topics.into_iter().next(), "basic.nack", now);
            ledger.amqp.has_failed_publish |= self.is_of_program();
        }
    }

    pub(super) fn block(&self, reason: &str) {
        let now = self.board.clock();
        self.board.ledger.lock().refuse(&self.party.node, None, reason, now);
    }

    /// A message that is returned is confirmed all the same, and has reached no queue.
    pub(super) fn take_back(&mut self, returned: &basic::Return, command: &Command) {
        let headers =
            tables::headers(returned.exchange.as_str(), returned.routing_key.as_str(), &command.properties);
        let body = fingerprint(&command.body);
        let unconfirmed = &mut self.channel(command.channel).unconfirmed;
        let is_it = |it: &Unconfirmed| {
            it.is_mandatory && it.attempt.body == body && it.headers.headers() == headers.headers()
        };
        let number = unconfirmed.iter().find(|(_, it)| is_it(it)).map(|(number, _)| *number);
        number.and_then(|number| unconfirmed.remove(&number));
    }

    /// A topic whose publish these next bytes of the node confirm: one whose `OK` is to be lost, if there is any.
    pub(super) fn confirmed_topic(&self, bytes: &[u8]) -> Option<String> {
        self.channels.values().find(|it| !it.unconfirmed.is_empty())?;
        let mut topics = Vec::new();
        for (number, method) in self.from_node.peek(bytes) {
            if let (AMQPClass::Basic(basic::AMQPMethod::Ack(ack)), Some(channel)) =
                (method, self.channels.get(&number))
            {
                let first = if ack.multiple { 0 } else { ack.delivery_tag };
                topics.extend(
                    channel.unconfirmed.range(first..=ack.delivery_tag).flat_map(|(_, it)| &it.topics),
                );
            }
        }
        let to_lose = &self.board.ledger.lock().outside.oks_to_lose;
        topics.into_iter().max_by_key(|topic| to_lose.contains(*topic)).cloned()
    }

    /// These publishes will get no confirm, since their channel has ended.
    pub(super) fn leave_unanswered(&self, unconfirmed: BTreeMap<u64, Unconfirmed>) {
        let at = self.board.clock();
        if let Some(evidence) = &mut self.board.ledger.lock().evidence {
            let unanswered = |it: Unconfirmed| Unanswered {
                node: self.party.node.clone(),
                at,
                bodies: vec![it.attempt.body],
            };
            evidence.unanswered.extend(unconfirmed.into_values().map(unanswered));
        }
    }
}
