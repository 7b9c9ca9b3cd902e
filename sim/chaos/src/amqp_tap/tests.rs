use std::collections::BTreeMap;

use amq_protocol::{
    frame::{AMQPContentHeader, AMQPFrame},
    protocol::{BasicProperties, exchange, queue},
    types::{AMQPValue, FieldTable, ShortString},
};
use basic::AMQPMethod as Basic;
use bruit_plans::{
    judge,
    loss::{self, Loss, Reason},
    plan::{Mode, Plan},
};
use tokio::runtime::Handle;

use super::{frames::encode, *};
use crate::{ledger::Backlog, outside::Redelivery};

const ORDERS: &str = "orders/amqp";

/// Both ends of one channel of the user's program, with confirms. Its bytes pass one at a time.
struct Talk {
    tap: AmqpTap,
    deliveries: u64,
    /// What has reached the program.
    received: Vec<u8>,
}

fn name(text: &str) -> ShortString {
    ShortString::truncated(text)
}

fn table(entries: &[(&str, &str)]) -> FieldTable {
    let value =
        |text: &str| text.parse().map_or_else(|_| AMQPValue::LongString(text.into()), AMQPValue::LongInt);
    BTreeMap::from_iter(entries.iter().map(|(key, text)| (name(key), value(text)))).into()
}

fn frames(method: AMQPClass, properties: BasicProperties, body: &str) -> Vec<u8> {
    let header = AMQPContentHeader { class_id: 60, body_size: body.len() as u64, properties };
    let parts = body.as_bytes().chunks(2).map(|part| AMQPFrame::Body(1, part.to_vec()));
    let content = [AMQPFrame::Header(1, header)].into_iter().chain(parts).filter(|_| method.has_content());
    [AMQPFrame::Method(1, method.clone())]
        .into_iter()
        .chain(content)
        .flat_map(|it| encode(&it).unwrap())
        .collect()
}

fn with_id(id: &str) -> BasicProperties {
    BasicProperties::default().with_message_id(name(id))
}

impl Talk {
    /// The queue `orders` exists, with these arguments.
    fn new(arguments: &[(&str, &str)]) -> Self {
        let plan = Plan::parse("", "plan.toml".as_ref(), Mode::Real { nodes: 3, has_program: true }).unwrap();
        let board = Arc::new(Board::new(plan, bruit_env::real::env(Handle::current(), Handle::current())));
        board.now.lock().clients.insert(1, Client::default());
        let mut talk = Self { tap: AmqpTap::new(board, 1, OUTSIDER), deliveries: 0, received: Vec::new() };
        talk.tap.read_from_client(b"AMQP\0\0\x09\x01");
        talk.ask(AMQPClass::Confirm(confirm::AMQPMethod::Select(Default::default())));
        talk.declare(queue::Declare {
            queue: name("orders"),
            arguments: table(arguments),
            ..Default::default()
        });
        talk
    }

    fn send(&mut self, bytes: &[u8]) {
        for byte in bytes.chunks(1) {
            self.tap.read_from_client(byte);
        }
    }

    fn receive(&mut self, bytes: &[u8]) {
        for mut byte in bytes.chunks(1).map(<[u8]>::to_vec) {
            self.tap.read_from_node(&byte);
            self.tap.rewrite_response(&mut byte);
            self.received.extend(byte);
        }
    }

    fn ask(&mut self, method: AMQPClass) {
        self.send(&frames(method, Default::default(), ""));
    }

    fn tell(&mut self, method: AMQPClass) {
        self.receive(&frames(method, Default::default(), ""));
    }

    fn declare(&mut self, declare: queue::Declare) {
        let ok = queue::DeclareOk { queue: declare.queue.clone(), ..Default::default() };
        self.ask(AMQPClass::Queue(queue::AMQPMethod::Declare(declare)));
        self.tell(AMQPClass::Queue(queue::AMQPMethod::DeclareOk(ok)));
    }

    fn exchange(&mut self, exchange: &str, kind: &str, arguments: &[(&str, &str)]) {
        let (exchange, kind, arguments) = (name(exchange), name(kind), table(arguments));
        let declare = exchange::Declare { exchange, kind, arguments, ..Default::default() };
        self.ask(AMQPClass::Exchange(exchange::AMQPMethod::Declare(declare)));
        self.tell(AMQPClass::Exchange(exchange::AMQPMethod::DeclareOk(Default::default())));
    }

    fn ask_to_bind(&mut self, queue: &str, exchange: &str, key: &str, arguments: &[(&str, &str)]) {
        let (queue, exchange, routing_key, arguments) =
            (name(queue), name(exchange), name(key), table(arguments));
        let bind = queue::Bind { queue, exchange, routing_key, arguments, nowait: false };
        self.ask(AMQPClass::Queue(queue::AMQPMethod::Bind(bind)));
    }

    fn bind(&mut self, queue: &str, exchange: &str, key: &str, arguments: &[(&str, &str)]) {
        self.ask_to_bind(queue, exchange, key, arguments);
        self.tell(AMQPClass::Queue(queue::AMQPMethod::BindOk(Default::default())));
    }

    fn offer(&mut self, exchange: &str, key: &str, properties: BasicProperties, body: &str) {
        let publish = basic::Publish {
            exchange: name(exchange),
            routing_key: name(key),
            mandatory: true,
            immediate: false,
        };
        self.send(&frames(AMQPClass::Basic(Basic::Publish(publish)), properties, body));
    }

    fn confirm_all(&mut self) {
        let delivery_tag = self.tap.channel(1).published.unwrap();
        self.tell(AMQPClass::Basic(Basic::Ack(basic::Ack { delivery_tag, multiple: true })));
    }

    fn publish(&mut self, exchange: &str, key: &str, body: &str) {
        self.offer(exchange, key, Default::default(), body);
        self.confirm_all();
    }

    fn consume(&mut self, queue: &str, no_ack: bool) {
        self.ask(AMQPClass::Basic(Basic::Consume(basic::Consume {
            queue: name(queue),
            no_ack,
            ..Default::default()
        })));
        self.tell(AMQPClass::Basic(Basic::ConsumeOk(basic::ConsumeOk { consumer_tag: name("c") })));
    }

    fn delivery(
        &self,
        redelivered: bool,
        exchange: &str,
        properties: BasicProperties,
        body: &str,
    ) -> Vec<u8> {
        let (consumer_tag, delivery_tag, exchange) = (name("c"), self.deliveries, name(exchange));
        let deliver =
            basic::Deliver { consumer_tag, delivery_tag, redelivered, exchange, routing_key: name("orders") };
        frames(AMQPClass::Basic(Basic::Deliver(deliver)), properties, body)
    }

    fn deliver(&mut self, redelivered: bool, properties: BasicProperties, body: &str) {
        self.deliveries += 1;
        self.receive(&self.delivery(redelivered, "", properties, body));
    }

    fn ack(&mut self, multiple: bool) {
        self.ask(AMQPClass::Basic(Basic::Ack(basic::Ack { delivery_tag: self.deliveries, multiple })));
    }

    fn owed(&self, topic: &str) -> usize {
        self.tap.board.ledger.lock().publishes(topic).len()
    }

    /// How many messages `orders` has lost, if it is empty after a minute.
    fn lost(&self) -> Result<u64, Reason> {
        let mut ledger = self.tap.board.ledger.lock();
        // All has happened in the plan's first millisecond, in which a creation excuses everything.
        let mut plan = self.tap.board.plan.clone();
        plan.channels.push(ORDERS.to_owned());
        (ledger.backlogs, ledger.settled) = (Some(BTreeMap::new()), 60_000);
        match loss::judge(&plan, &ledger, ORDERS) {
            Loss::NotCounted(reason) => Err(reason),
            counted => Ok(counted.count().unwrap()),
        }
    }

    fn findings(&self, log: &str) -> String {
        judge::report(&self.tap.board.plan, 1, &self.tap.board.ledger.lock(), 0, log).findings.join("\n")
    }
}

#[tokio::test]
async fn only_a_confirmed_publish_that_was_not_returned_is_owed() {
    let mut talk = Talk::new(&[]);
    for body in ["refused", "returned", "confirmed"] {
        talk.offer("", "orders", Default::default(), body);
    }
    talk.offer("", "no such queue", Default::default(), "unroutable");
    talk.tell(AMQPClass::Basic(Basic::Nack(basic::Nack { delivery_tag: 1, ..Default::default() })));
    let returned = basic::Return { routing_key: name("orders"), ..Default::default() };
    talk.receive(&frames(AMQPClass::Basic(Basic::Return(returned)), Default::default(), "returned"));
    talk.confirm_all();
    talk.offer("", "orders", Default::default(), "unanswered");
    assert_eq!(talk.lost(), Ok(1));

    talk.consume("orders", false);
    talk.deliver(false, Default::default(), "confirmed");
    assert_eq!(talk.lost(), Ok(1));
    talk.ack(false);
    assert_eq!(talk.lost(), Ok(0));
}

#[tokio::test]
async fn a_binding_is_owed_what_is_published_after_its_reply_and_confirmed_before_its_removal() {
    let mut talk = Talk::new(&[]);
    talk.ask_to_bind("orders", "amq.topic", "order.*", &[]);
    talk.offer("amq.topic", "order.paid", Default::default(), "too early");
    talk.tell(AMQPClass::Queue(queue::AMQPMethod::BindOk(Default::default())));
    talk.publish("amq.topic", "refund.paid", "another key");
    assert_eq!(talk.owed("orders"), 0);
    talk.publish("amq.topic", "order.paid", "owed");
    assert_eq!(talk.owed("orders"), 1);

    talk.offer("amq.topic", "order.paid", Default::default(), "too late");
    let unbind = queue::Unbind {
        queue: name("orders"),
        exchange: name("amq.topic"),
        routing_key: name("order.*"),
        ..Default::default()
    };
    talk.ask(AMQPClass::Queue(queue::AMQPMethod::Unbind(unbind)));
    talk.confirm_all();
    assert_eq!(talk.owed("orders"), 1);
}

#[tokio::test]
async fn an_alternate_exchange_is_owed_only_what_no_binding_can_have_taken() {
    let mut talk = Talk::new(&[]);
    talk.declare(queue::Declare { queue: name("strays"), ..Default::default() });
    talk.declare(queue::Declare { queue: name("watcher"), exclusive: true, ..Default::default() });
    talk.exchange("shop", "headers", &[("alternate-exchange", "amq.fanout")]);
    talk.bind("strays", "amq.fanout", "any", &[]);
    talk.bind("orders", "shop", "", &[("x-match", "any"), ("kind", "1"), ("rush", "yes")]);
    talk.bind("watcher", "shop", "", &[("kind", "2"), ("rush", "no")]);
    for (kind, owed) in [("1", [1, 0]), ("2", [1, 0]), ("3", [1, 1])] {
        talk.offer(
            "shop",
            "",
            BasicProperties::default().with_headers(table(&[("kind", kind), ("rush", "no")])),
            kind,
        );
        talk.confirm_all();
        assert_eq!(["orders", "strays"].map(|topic| talk.owed(topic)), owed);
    }
}

#[tokio::test]
async fn temporary_queues_and_direct_replies_are_not_followed() {
    let mut talk = Talk::new(&[]);
    talk.declare(queue::Declare { queue: name("pidbox"), exclusive: true, ..Default::default() });
    talk.declare(queue::Declare { queue: name("events"), auto_delete: true, ..Default::default() });
    for queue in ["pidbox", "events", "amq.rabbitmq.reply-to"] {
        talk.publish("", queue, "ping");
        talk.consume(queue, true);
        talk.deliver(false, Default::default(), "ping");
    }
    let ledger = talk.tap.board.ledger.lock();
    assert!(ledger.attempts.is_empty() && ledger.channels.is_empty() && !ledger.outside.has_published);
}

#[tokio::test]
async fn arguments_excuse_only_what_they_can_have_removed() {
    let not_counted = Err(Reason::Policy("max-depth".to_owned()));
    for (arguments, expiration, lost) in [
        (&[("x-message-ttl", "1000")][..], None, Ok(0)),
        (&[("x-message-ttl", "90000")], None, Ok(2)),
        (&[], Some("1000"), Ok(0)),
        (&[], Some("90000"), Ok(2)),
        (&[("x-expires", "1000")], None, Ok(0)),
        (&[("x-max-length", "1")], None, not_counted),
        (&[("x-max-length", "4")], None, Ok(2)),
        (&[("x-max-length", "1"), ("x-overflow", "reject-publish")], None, Ok(2)),
        (&[("x-delivery-limit", "0")], None, Ok(1)),
        (&[("x-dead-letter-exchange", "")], None, Ok(2)),
    ] {
        let mut talk = Talk::new(arguments);
        let properties = expiration
            .into_iter()
            .map(name)
            .fold(BasicProperties::default(), |it, ms| it.with_expiration(ms));
        talk.consume("orders", false);
        for body in ["never delivered", "rejected", "requeued"] {
            talk.offer("", "orders", properties.clone(), body);
            if body != "never delivered" {
                talk.deliver(false, properties.clone(), body);
                let reject = basic::Reject { delivery_tag: talk.deliveries, requeue: body == "requeued" };
                talk.ask(AMQPClass::Basic(Basic::Reject(reject)));
            }
        }
        talk.confirm_all();
        assert_eq!(talk.lost(), lost, "{arguments:?} {expiration:?}");
    }
}

#[tokio::test]
async fn a_queue_whose_consumer_sends_no_acks_is_not_counted() {
    let mut talk = Talk::new(&[]);
    talk.consume("orders", true);
    talk.publish("", "orders", "sent into a broken connection");
    assert_eq!(talk.lost(), Err(Reason::AutoAck));
}

#[tokio::test]
async fn equal_bodies_that_come_again_while_they_are_held_stay_two_messages() {
    let mut talk = Talk::new(&[]);
    talk.consume("orders", false);
    (0..2).for_each(|_| talk.publish("", "orders", "tick"));
    (0..2).for_each(|_| talk.deliver(false, Default::default(), "tick"));
    (0..2).for_each(|_| talk.deliver(true, Default::default(), "tick"));
    for delivery_tag in [3, 4] {
        talk.ask(AMQPClass::Basic(Basic::Ack(basic::Ack { delivery_tag, multiple: false })));
    }
    assert_eq!((talk.lost(), talk.tap.board.ledger.lock().messages(ORDERS).count()), (Ok(0), 2));
}

#[tokio::test]
async fn the_log_of_the_work_names_messages_by_their_keys() {
    let mut talk = Talk::new(&[]);
    talk.consume("orders", false);
    for key in ["a", "b"] {
        talk.offer("", "orders", with_id(key), "equal");
        talk.deliver(false, with_id(key), "equal");
    }
    talk.confirm_all();
    talk.ack(true);
    talk.deliver(true, with_id("a"), "equal");
    talk.ack(true);

    assert_eq!(talk.findings("orders/amqp a\norders/amqp b\norders a"), "");
    assert_eq!(talk.findings("orders/amqp a idempotent\norders/amqp a idempotent\norders/amqp b"), "");
    assert!(
        talk.findings("orders/amqp a\norders/amqp b\norders/amqp a")
            .contains("1 message worked on twice, such")
    );
    assert!(talk.findings("orders/amqp c").contains("has the line \"orders/amqp c\""));
}

#[tokio::test]
async fn the_copy_for_a_lost_ack_arrives_as_a_redelivery_of_the_original() {
    let mut talk = Talk::new(&[]);
    talk.consume("orders", false);
    talk.tap.board.ledger.lock().outside.acks_to_lose.insert(ORDERS.to_owned(), Redelivery::Late);
    talk.deliveries += 1;
    talk.receive(&talk.delivery(false, "shop", with_id("a"), "order"));
    talk.ack(false);

    let id = talk.tap.board.ledger.lock().messages(ORDERS).next().unwrap().id;
    talk.received.clear();
    talk.deliver(false, with_id("a").with_cluster_id(name(str::from_utf8(&id).unwrap())), "order");
    assert_eq!(talk.received, talk.delivery(true, "shop", with_id("a"), "order"));
    assert_eq!(Vec::from_iter(talk.tap.board.ledger.lock().messages(ORDERS).map(|it| it.steps.len())), [3]);
}

#[tokio::test]
async fn a_queue_of_dead_letters_needs_no_consumer_and_an_ordinary_one_does() {
    for (arguments, behind) in [
        (&[("x-dead-letter-exchange", "")][..], &["mail/amqp"][..]),
        (&[], &["failed/amqp", "mail/amqp", ORDERS]),
    ] {
        let mut talk = Talk::new(arguments);
        talk.declare(queue::Declare { queue: name("mail"), ..Default::default() });
        talk.publish("", "mail", "waits");
        let left = Backlog { left: 1, is_behind: true, ..Backlog::default() };
        let mut backlogs =
            ["amq.t.events/amqp", "failed/amqp", "mail/amqp", ORDERS].map(|it| (it.to_owned(), left)).into();
        talk.tap.board.ledger.lock().excuse_amqp_queues(&talk.tap.board.plan, &mut backlogs);
        assert_eq!(Vec::from_iter(backlogs.iter().filter(|it| it.1.is_behind).map(|it| it.0)), behind);
    }
}

#[tokio::test]
async fn a_retry_through_a_dead_letter_exchange_is_neither_a_duplicate_publish_nor_a_long_wait() {
    for is_letter in [true, false] {
        let mut talk = Talk::new(&[]);
        talk.consume("orders", false);
        talk.offer("", "orders", with_id("a"), "order");
        talk.deliver(false, with_id("a"), "order");
        talk.tap.board.ledger.lock().began = Some(talk.tap.board.env.wall_ms() - 60_000);
        let mut again = with_id("a");
        if is_letter {
            talk.ask(AMQPClass::Basic(Basic::Reject(basic::Reject { delivery_tag: 1, requeue: false })));
            again = again.with_headers(table(&[("x-first-death-queue", "orders")]));
        }
        talk.deliver(false, again, "order");

        let mut ledger = talk.tap.board.ledger.lock();
        ledger.conduct.has_check = true;
        let report = judge::report(&talk.tap.board.plan, 1, &ledger, 0, "");
        assert_eq!(
            (report.coverage().contains(&"tested: duplicate publish".to_owned()), report.longest_wait_ms > 0),
            (!is_letter, !is_letter)
        );
    }
}

#[tokio::test]
async fn bytes_that_are_not_understood_reach_the_program_all_the_same() {
    let mut talk = Talk::new(&[]);
    let delivery = talk.delivery(false, "", with_id("a"), "order");
    for (cut, garbage) in
        [(0, &[9, 0, 0, 0, 0, 0, 0, 0, 7][..]), (delivery.len() - 9, &[3, 0, 1, 255, 255, 255, 255, 7])]
    {
        let bytes = [&delivery[..cut], garbage, &delivery].concat();
        (talk.tap.from_node, talk.received) = Default::default();
        talk.receive(&bytes);
        assert_eq!(talk.received, bytes);
    }
}
