//! Follows consumers, their deliveries and their answers.

use std::{mem, time::Duration};

use amq_protocol::{
    protocol::{AMQPClass, basic},
    types::ShortString,
};
use bruit_wire::nsq::{Content, MessageView};

use super::{AmqpTap, Asked, frames::Command, repeat, tables, take_tagged};
use crate::{
    ledger::{Id, Setback, fingerprint},
    operations::Subscription,
    outside::{Phase, Via},
};

/// A `basic.consume` or a `basic.get`.
#[derive(Clone)]
pub(super) struct Consumer {
    /// The name of its queue, and the `topic/channel` of that.
    name: String,
    pub(super) queue: String,
    no_ack: bool,
    is_cancelled: bool,
}

/// A delivery that has not been answered.
pub(super) struct Held {
    consumer: Consumer,
    id: Id,
    /// It is kept only for the user's program, whose ack may be lost.
    delivery: Option<Box<Command>>,
}

impl AmqpTap {
    fn consumer(&mut self, number: u16, queue: &ShortString, no_ack: bool) -> Option<Consumer> {
        let name = self.meant(number, queue);
        let queue = self.followed(&name)?;
        if no_ack {
            self.board.ledger.lock().amqp.auto_acked.insert(queue.clone());
        }
        Some(Consumer { name, queue, no_ack, is_cancelled: false })
    }

    pub(super) fn consume(&mut self, number: u16, consume: &basic::Consume) {
        let consumer = self.consumer(number, &consume.queue, consume.no_ack);
        if let Some(consumer) = consumer.clone().filter(|_| consume.nowait) {
            self.add_consumer(number, consume.consumer_tag.as_str(), consumer);
        }
        self.ask(number, Asked::Consume { consumer, sent: self.board.clock() }, consume.nowait);
    }

    pub(super) fn get(&mut self, number: u16, get: &basic::Get) {
        let (consumer, sent) = (self.consumer(number, &get.queue, get.no_ack), self.board.clock());
        if let Some(consumer) = &consumer {
            self.note_consumer(&consumer.queue);
            if self.is_of_program() {
                self.board.ledger.lock().outside.last_pull = Some(sent);
            }
        }
        self.ask(number, Asked::Get { consumer, sent }, false);
    }

    pub(super) fn add_consumer(&mut self, number: u16, tag: &str, consumer: Consumer) {
        self.note_consumer(&consumer.queue);
        self.channel(number).consumers.insert(tag.to_owned(), consumer);
        self.show_readiness();
    }

    fn note_consumer(&self, queue: &str) {
        self.describe(|client| client.add_queue(queue));
        let mut ledger = self.board.ledger.lock();
        ledger.channel(queue);
        if self.is_of_program() {
            ledger.outside.note_consumer(queue, Via::Amqp, self.node);
        }
    }

    /// The node has shown that the queue exists.
    pub(super) fn subscribed(&self, consumer: &Consumer, sent: u64) {
        let subscription = Subscription { node: self.node, sent, answered: self.board.clock() };
        self.board.ledger.lock().subscribed(&self.board.plan, &consumer.queue, subscription);
    }

    /// Messages may still be on their way to it.
    pub(super) fn cancel(&mut self, number: u16, tag: &str) {
        self.channel(number).consumers.entry(tag.to_owned()).and_modify(|it| it.is_cancelled = true);
        self.show_readiness();
    }

    pub(super) fn forget_consumer(&mut self, number: u16, tag: &str) {
        self.channel(number).consumers.remove(tag);
        self.show_readiness();
    }

    pub(super) fn show_readiness(&self) {
        let is_ready = self.channels.values().flat_map(|it| it.consumers.values()).any(|it| !it.is_cancelled);
        self.describe(|client| client.manner.is_ready = is_ready);
    }

    /// Follow a `deliver` or a `get-ok`.
    pub(super) fn deliver(&mut self, consumer: &Consumer, command: &mut Command) {
        let queue = &consumer.queue;
        let repeated = repeat::unmask(&self.board.amqp.lock(), queue, command);
        let (tag, is_redelivered, exchange, routing_key) = match &command.method {
            AMQPClass::Basic(basic::AMQPMethod::Deliver(it)) => {
                (it.delivery_tag, it.redelivered, &it.exchange, &it.routing_key)
            }
            AMQPClass::Basic(basic::AMQPMethod::GetOk(it)) => {
                (it.delivery_tag, it.redelivered, &it.exchange, &it.routing_key)
            }
            _ => return,
        };
        let headers = tables::headers(exchange.as_str(), routing_key.as_str(), &command.properties);
        let (headers, body) = (headers.headers(), &command.body[..]);

        let now = self.board.clock();
        let mut ledger = self.board.ledger.lock();
        let identity = match repeated {
            Some(id) => ledger.identify_as(queue, (id, fingerprint(body)), true, now),
            None => ledger.identify_by_key(queue, Content { headers, body }, is_redelivered, now),
        };
        let id = identity.id;
        let mut message = MessageView { headers, ..identity.view(body) };
        // A dead letter has not been waiting here since its body was published. No message is younger than its delivery.
        if headers.get("x-first-death-queue").is_some() {
            message.timestamp = i64::MAX;
        }
        ledger.delivered(queue, &message, &self.party, now);
        if self.is_of_program() {
            ledger.outside.note_delivery();
        }

        if consumer.no_ack {
            ledger.finished(queue, &id, &self.party, now);
            if self.is_of_program() {
                ledger.outside.note_auto_ack(queue);
            }
            return;
        }
        let loses_lease = self.is_of_program() && ledger.outside.ends_lease(queue, now);
        drop(ledger);
        if loses_lease {
            self.repeat(consumer, id, Box::new(command.clone()), Duration::ZERO);
        }
        let delivery = self.is_of_program().then(|| Box::new(command.clone()));
        self.channel(command.channel).held.insert(tag, Held { consumer: consumer.clone(), id, delivery });
    }

    /// Return whether it finishes a message.
    pub(super) fn ack(&mut self, number: u16, tag: u64, multiple: bool) -> bool {
        let (acked, now) = (take_tagged(&mut self.channel(number).held, tag, multiple), self.board.clock());
        let has_any = !acked.is_empty();
        for Held { consumer, id, delivery } in acked {
            let mut ledger = self.board.ledger.lock();
            ledger.finished(&consumer.queue, &id, &self.party, now);
            if let Some(delivery) = delivery
                && let Some(redelivery) = ledger.loses_ack(&consumer.queue, &id, now)
            {
                drop(ledger);
                self.repeat(&consumer, id, delivery, redelivery.delay());
            }
        }
        has_any
    }

    /// Have a delivery come again after a `delay`.
    fn repeat(&self, consumer: &Consumer, id: Id, delivery: Box<Command>, delay: Duration) {
        let mut shared = self.board.amqp.lock();
        repeat::schedule(&self.board, &self.login, &consumer.name, (&id, &delivery), delay);
        shared.originals.insert((consumer.queue.clone(), id), delivery);
    }

    /// Follow a `nack` or a `reject`.
    pub(super) fn nack(&mut self, number: u16, tag: u64, multiple: bool, requeue: bool) {
        let now = self.board.clock();
        let channel = self.channel(number);
        let refused = take_tagged(&mut channel.held, tag, multiple);
        let is_leaving =
            !channel.consumers.is_empty() && channel.consumers.values().all(|it| it.is_cancelled);
        for Held { consumer: Consumer { queue, .. }, id, .. } in refused {
            let mut ledger = self.board.ledger.lock();
            if !requeue {
                ledger.discard(&queue, &id, now);
                continue;
            }
            ledger.give_back(&queue, &id);
            if self.is_of_program() {
                // A worker that stops gives back what it has prefetched.
                let setback = match is_leaving || ledger.outside.phase == Phase::Down {
                    true => Setback::Returned { delay_ms: 0 },
                    false => Setback::Failed { error: String::new(), delay_ms: 0 },
                };
                ledger.note_setback(&queue, &id, setback, now);
            }
        }
    }

    /// The node requeues all that a channel holds.
    pub(super) fn release_all(&mut self, number: u16) {
        for held in mem::take(&mut self.channel(number).held).into_values() {
            self.board.ledger.lock().give_back(&held.consumer.queue, &held.id);
        }
    }
}
