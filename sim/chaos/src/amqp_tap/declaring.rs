//! Follows the methods about queues and exchanges. What adds a promise counts from its reply, and what ends one from its request.

use amq_protocol::{
    protocol::{AMQPClass, basic, exchange, queue},
    types::{FieldTable, ShortString},
};
use bruit_plans::fault::Queue;
use bruit_policy::{Policy, UNUSED};
use http::StatusCode;
use serde_json::Value;

use super::{
    AmqpTap, Asked, Reply,
    frames::Command,
    tables::argument,
    topology::{Binding, Target},
};
use crate::operations::{Operation, Verb};

impl AmqpTap {
    pub(super) fn ask(&mut self, number: u16, asked: Asked, nowait: bool) {
        self.channel(number).asked.push_back((asked, if nowait { Reply::NoWait } else { Reply::Awaited }));
    }

    /// The name of the queue that a method means.
    pub(super) fn meant(&mut self, number: u16, queue: &ShortString) -> String {
        if queue.is_empty() { self.channel(number).last_queue.clone() } else { queue.to_string() }
    }

    pub(super) fn ask_of_queue(&mut self, number: u16, method: &queue::AMQPMethod) {
        match method {
            queue::AMQPMethod::Declare(declare) => {
                if declare.nowait {
                    self.learn_of_queue(declare.queue.as_str(), declare);
                }
                if !declare.queue.is_empty() {
                    self.channel(number).last_queue = declare.queue.to_string();
                }
                self.ask(
                    number,
                    Asked::Queue { declare: declare.clone(), sent: self.board.clock() },
                    declare.nowait,
                );
            }
            queue::AMQPMethod::Bind(it) => {
                let binding = self.queue_binding(number, &it.queue, &it.routing_key, &it.arguments);
                self.bind(number, it.exchange.as_str(), binding, it.nowait);
            }
            queue::AMQPMethod::Unbind(it) => {
                let binding = self.queue_binding(number, &it.queue, &it.routing_key, &it.arguments);
                self.topology(|topology| topology.unbind(it.exchange.as_str(), binding));
            }
            queue::AMQPMethod::Purge(it) => self.remove(number, Verb::Empty, &it.queue, it.nowait),
            queue::AMQPMethod::Delete(it) => self.remove(number, Verb::Delete, &it.queue, it.nowait),
            _ => {}
        }
    }

    pub(super) fn ask_of_exchange(&mut self, number: u16, method: &exchange::AMQPMethod) {
        let to = |destination: &ShortString| Target::Exchange(destination.to_string());
        match method {
            exchange::AMQPMethod::Declare(it) => self.ask(number, Asked::Exchange(it.clone()), it.nowait),
            exchange::AMQPMethod::Bind(it) => {
                let binding = Binding::new(to(&it.destination), it.routing_key.as_str(), &it.arguments);
                self.bind(number, it.source.as_str(), binding, it.nowait);
            }
            exchange::AMQPMethod::Unbind(it) => {
                let binding = Binding::new(to(&it.destination), it.routing_key.as_str(), &it.arguments);
                self.topology(|topology| topology.unbind(it.source.as_str(), binding));
            }
            exchange::AMQPMethod::Delete(it) => self.topology(|topology| topology.delete(&to(&it.exchange))),
            _ => {}
        }
    }

    /// Without a queue and a key, both are the name of the channel's last queue.
    fn queue_binding(
        &mut self,
        number: u16,
        queue: &ShortString,
        key: &ShortString,
        arguments: &FieldTable,
    ) -> Binding {
        let name = self.meant(number, queue);
        let key = if queue.is_empty() && key.is_empty() { name.clone() } else { key.to_string() };
        Binding::new(Target::Queue(name), &key, arguments)
    }

    fn bind(&mut self, number: u16, exchange: &str, binding: Binding, nowait: bool) {
        self.topology(|topology| topology.bind(exchange, binding.clone()));
        self.ask(number, Asked::Bind { exchange: exchange.to_owned(), binding }, nowait);
    }

    fn remove(&mut self, number: u16, verb: Verb, queue: &ShortString, nowait: bool) {
        let (name, now) = (self.meant(number, queue), self.board.clock());
        let operation =
            self.followed(&name).map(|it| Operation::new(verb, Queue::named(&it), self.node, now));
        let position = operation.map(|operation| self.board.ledger.lock().ask(operation));
        if verb == Verb::Delete {
            self.topology(|topology| topology.delete(&Target::Queue(name)));
        }
        self.ask(number, Asked::Removal(position), nowait);
    }

    /// Follow a method of the node if it is the reply to an [`Asked`]. The methods with `no-wait` before that are done too.
    pub(super) fn reply(&mut self, command: &mut Command) {
        use {basic::AMQPMethod as Basic, exchange::AMQPMethod as OfExchange, queue::AMQPMethod as OfQueue};
        let name = match &command.method {
            AMQPClass::Queue(OfQueue::DeclareOk(ok)) => ok.queue.to_string(),
            AMQPClass::Basic(Basic::ConsumeOk(ok)) => ok.consumer_tag.to_string(),
            AMQPClass::Queue(OfQueue::BindOk(_) | OfQueue::PurgeOk(_) | OfQueue::DeleteOk(_))
            | AMQPClass::Exchange(OfExchange::DeclareOk(_) | OfExchange::BindOk(_))
            | AMQPClass::Basic(Basic::GetOk(_) | Basic::GetEmpty(_)) => String::new(),
            _ => return,
        };
        while let Some((asked, reply)) = self.channel(command.channel).asked.pop_front() {
            self.complete(asked, (reply == Reply::Awaited).then_some(&name), command);
            if reply == Reply::Awaited {
                return;
            }
        }
    }

    /// `name` is the queue or the consumer tag in the method's own reply.
    fn complete(&mut self, asked: Asked, name: Option<&str>, command: &mut Command) {
        let now = self.board.clock();
        match asked {
            Asked::Queue { declare, sent } => {
                if let Some(name) = name {
                    self.learn_of_queue(name, &declare);
                    if declare.queue.is_empty() {
                        name.clone_into(&mut self.channel(command.channel).last_queue);
                    }
                }
                if let Some(queue) =
                    self.followed(name.unwrap_or(declare.queue.as_str())).filter(|_| !declare.passive)
                {
                    let creation = Operation::new(Verb::Create, Queue::named(&queue), self.node, sent);
                    let position = self.board.ledger.lock().ask(creation);
                    self.answer(position, StatusCode::OK);
                }
            }
            Asked::Exchange(declare) if declare.passive => {}
            Asked::Exchange(exchange::Declare { exchange, kind, arguments, .. }) => {
                let alternate = argument(&arguments, "alternate-exchange");
                self.topology(|it| it.declare_exchange(exchange.as_str(), kind.to_string(), alternate));
            }
            Asked::Bind { exchange, binding } => self.topology(|it| it.confirm(&exchange, binding, now)),
            Asked::Removal(position) => position.into_iter().for_each(|it| self.answer(it, StatusCode::OK)),
            Asked::Consume { consumer: Some(consumer), sent } => {
                self.subscribed(&consumer, sent);
                name.inspect(|tag| self.add_consumer(command.channel, tag, consumer));
            }
            Asked::Get { consumer: Some(consumer), sent } => {
                self.subscribed(&consumer, sent);
                self.deliver(&consumer, command);
            }
            Asked::Consume { consumer: None, .. } | Asked::Get { consumer: None, .. } => {}
        }
    }

    /// The node closes a channel. If only one method was open, that has been refused, or it came too late to be read.
    pub(super) fn refuse(&mut self, number: u16) {
        let asked = &self.channel(number).asked;
        if let (1, Some(&(Asked::Removal(Some(position)), _))) = (asked.len(), asked.front()) {
            self.answer(position, StatusCode::CONFLICT);
        }
    }

    fn answer(&self, operation: usize, status: StatusCode) {
        let now = self.board.clock();
        self.board.ledger.lock().operations[operation].answer(&self.board.plan, status, &Value::Null, now);
    }

    /// Record whether a queue lasts, and the arguments that take messages out of it.
    fn learn_of_queue(&self, name: &str, declare: &queue::Declare) {
        let is_temporary = (!declare.passive).then_some(declare.exclusive || declare.auto_delete);
        self.topology(|topology| topology.declare_queue(name, is_temporary));
        let Some(queue) = self.followed(name).filter(|_| !declare.passive) else { return };

        let now = self.board.clock();
        let mut ledger = self.board.ledger.lock();
        for (key, value) in policies(&declare.arguments) {
            let policy = Policy { pattern: queue.clone(), key: key.to_owned(), value };
            // Some clients declare a queue before each use.
            if !ledger.policies.iter().any(|it| it.policy == policy) {
                ledger.note_policy(policy, now);
            }
        }
        if declare.arguments.contains_key("x-dead-letter-exchange") {
            ledger.amqp.dead_lettering.insert(queue);
        }
    }
}

/// The policies that excuse what these arguments do. A letter that goes to a dead-letter exchange has left its queue, as one
/// that is dropped has.
fn policies(arguments: &FieldTable) -> impl Iterator<Item = (&'static str, String)> {
    let number = |name| argument(arguments, name).and_then(|text| text.parse::<u64>().ok());
    let refuses = argument(arguments, "x-overflow").is_some_and(|it| it == "reject-publish");
    let all = [
        ("expire", number("x-message-ttl").map(|ms| format!("{ms}ms"))),
        (UNUSED, number("x-expires").map(|ms| format!("{ms}ms"))),
        (
            "max-depth",
            number("x-max-length").map(|it| format!("{it} {}", if refuses { "refuse" } else { "drop" })),
        ),
        ("max-attempts", number("x-delivery-limit").map(|it| format!("{} drop", it.saturating_add(1)))),
    ];
    all.into_iter().filter_map(|(key, value)| Some((key, value?)))
}
