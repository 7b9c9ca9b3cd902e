//! The clients of a plan's `[bindings]`. Each node has a publisher to the exchange, and queues are bound to it at any node and time.
//!
//! | client | what it does |
//! |---|---|
//! | of a lasting queue | It binds the queue, and consumes it wherever it can. Later it may unbind it, bind it again, or delete it |
//! | of an exclusive queue | It binds one and consumes it. When its connection has ended, it makes another at any node |
//!
//! Their choices follow from the seed and their names alone, so leaving out a fault changes few of them.

use std::{future::pending, sync::Arc, time::Duration};

use amq_protocol::protocol::{AMQPClass, basic};
use anyhow::{Result, ensure};
use bruit_plans::{
    exchanges::{BoundQueue, Confirmed, Exchange},
    fault::Queue,
};
use tokio::{
    select,
    time::{Instant, sleep, sleep_until, timeout},
};

use crate::{
    amqp_client::{Connection, Life},
    amqp_consuming::HEARTBEAT_S,
    board::Board,
    ledger::fingerprint,
    operations::{Operation, Verb},
    plan::{Bindings, ExchangeKind, TIMEOUT},
};

/// How many routing keys there are.
const KEYS: u64 = 2;
const PREFETCH: u16 = 20;
/// An exclusive queue outlasts the stalls and delays of its node.
const PATIENT_HEARTBEAT_S: u16 = 10;
/// A confirm may wait until a node has given up on the node of an exclusive queue.
const CONFIRM_TIMEOUT: Duration = TIMEOUT.saturating_mul(3);
const RETRY: Duration = Duration::from_millis(500);

/// Start all clients of the plan's `[bindings]`.
pub(crate) fn start(board: &Arc<Board>, seed: u64) {
    for bindings in &board.plan.bindings {
        let client = |role: &str, number: u64| Client {
            board: Arc::clone(board),
            bindings: bindings.clone(),
            name: format!("{}.{role}{}", bindings.exchange, number + 1),
            seed,
            began: Instant::now(),
        };
        for node in 0..board.plan.nodes.len() {
            board.spawn(client("publisher", node as u64).publish_at(node));
        }
        (0..bindings.queues).for_each(|number| board.spawn(client("queue", number).keep_lasting(number)));
        (0..bindings.exclusive)
            .for_each(|number| board.spawn(client("exclusive", number).keep_exclusive(number)));
    }
}

struct Client {
    board: Arc<Board>,
    bindings: Bindings,
    name: String,
    seed: u64,
    began: Instant,
}

#[derive(Clone, Copy)]
enum Request {
    Bind,
    Unbind,
    Delete,
}

/// What the client of an exclusive queue does after a while.
#[derive(Clone, Copy)]
enum Fate<'a> {
    Stays,
    /// It goes on consuming.
    Unbinds {
        key: &'a str,
        node: usize,
    },
    Leaves,
}

impl Client {
    /// A number below `bound`, which is the same whenever the same `question` is asked.
    fn choose(&self, question: &str, bound: u64) -> u64 {
        fingerprint(format!("{} {} {question}", self.seed, self.name).as_bytes()) % bound.max(1)
    }

    /// The nodes in turn, from any.
    fn nodes(&self, question: &str) -> impl Iterator<Item = usize> + use<> {
        let count = self.board.plan.nodes.len();
        (0..count).cycle().skip(self.choose(question, count as u64) as usize)
    }

    /// Wait for up to this many percent of the plan.
    async fn pause(&self, question: &str, percent: u64) {
        let longest_ms = self.board.plan.length.as_millis() as u64 * percent / 100;
        sleep(Duration::from_millis(self.choose(question, longest_ms))).await;
    }

    fn is_over(&self) -> bool {
        self.began.elapsed() >= self.board.plan.length || self.board.ledger.lock().ended.is_some()
    }

    fn record<T>(&self, change: impl FnOnce(&mut Exchange, u64) -> T) -> Option<T> {
        let (now, mut ledger) = (self.board.clock(), self.board.ledger.lock());
        Some(change(
            ledger.evidence.as_mut()?.exchanges.entry(self.bindings.exchange.clone()).or_default(),
            now,
        ))
    }

    fn record_of(&self, queue: &str, change: impl FnOnce(&mut BoundQueue, u64)) {
        self.record(|exchange, now| change(exchange.queues.entry(queue.to_owned()).or_default(), now));
    }

    /// Each connection declares the exchange, since its node may never have heard of it.
    async fn connect(&self, node: usize, heartbeat_s: u16) -> Result<Connection> {
        let mut connection = Connection::to(&self.board, node, &self.name, heartbeat_s).await?;
        connection.declare_exchange(&self.bindings.exchange, self.bindings.kind.name()).await?;
        Ok(connection)
    }

    async fn publish_at(self, node: usize) {
        let interval = Duration::from_secs_f64(self.board.plan.nodes.len() as f64 / self.bindings.per_second);
        let mut link = None;
        sleep(Duration::from_millis(self.choose("phase", interval.as_millis() as u64))).await;
        for number in (0..).take_while(|_| !self.is_over()) {
            let next = Instant::now() + interval;
            link = self.publish(link, node, number).await.ok();
            sleep_until(next).await;
        }
    }

    async fn publish(&self, mut link: Option<Connection>, node: usize, number: u64) -> Result<Connection> {
        link.take_if(Connection::has_news);
        let mut connection = if let Some(connection) = link {
            connection
        } else {
            let mut connection = self.connect(node, 0).await?;
            connection.select_confirms().await?;
            connection
        };
        let (body, key) = (format!("{} {number}", self.name), (number + node as u64) % KEYS);
        let routing_key = match self.bindings.kind {
            ExchangeKind::Topic => format!("key{key}.{number}"),
            ExchangeKind::Fanout | ExchangeKind::Direct => format!("key{key}"),
        };
        connection.publish(&self.bindings.exchange, &routing_key, body.as_bytes())?;

        let (body, sent) = (fingerprint(body.as_bytes()), self.board.clock());
        let answer = timeout(CONFIRM_TIMEOUT, connection.next()).await??.method;
        ensure!(matches!(answer, AMQPClass::Basic(basic::AMQPMethod::Ack(_))), "the publish is refused");
        self.record(|exchange, answered| {
            exchange.confirmed.push(Confirmed { body, key, node, sent, answered })
        });
        Ok(connection)
    }

    /// Choose what a new queue is bound to, and return the key of its binding.
    fn introduce(&self, queue: &str, owner: Option<usize>) -> String {
        let key = self.choose(queue, KEYS);
        let (key, text) = match self.bindings.kind {
            ExchangeKind::Fanout => (None, String::new()),
            ExchangeKind::Direct => (Some(key), format!("key{key}")),
            ExchangeKind::Topic if self.choose(&format!("{queue} all"), 3) == 0 => (None, "#".to_owned()),
            ExchangeKind::Topic => (Some(key), format!("key{key}.*")),
        };
        self.record_of(queue, |it, _| (it.key, it.owner) = (key, owner));
        text
    }

    /// The first queue is there from the start.
    async fn keep_lasting(self, number: u64) {
        self.pause("start", if number == 0 { 0 } else { 85 }).await;
        let key = self.introduce(&self.name, None);
        let consume = async {
            for node in self.nodes("consumer") {
                // Every error means the same: try the next node.
                let _ = self.consume_lasting(node).await;
                sleep(RETRY).await;
            }
        };
        let change = async {
            self.insist(Request::Bind, &key, "first").await;
            self.pause("bound", 50).await;
            match self.choose("fate", 8) {
                0 => self.insist(Request::Unbind, &key, "unbind").await,
                1 | 2 => {
                    self.insist(Request::Unbind, &key, "unbind").await;
                    self.pause("unbound", 10).await;
                    self.insist(Request::Bind, &key, "again").await;
                }
                3 if !self.is_over() => return,
                _ => {}
            }
            pending().await
        };
        select! {
            biased;
            () = change => {}
            () = consume => {}
        }
        self.record_of(&self.name, |it, now| it.ended = Some(now));
        self.insist(Request::Delete, &key, "delete").await;
    }

    /// Make a request about its lasting queue at one node after the other, until one has succeeded or the plan is over.
    async fn insist(&self, request: Request, key: &str, question: &str) {
        for node in self.nodes(question) {
            // A queue that stayed without its consumer would hold up the run.
            let is_due = !self.is_over() || matches!(request, Request::Delete);
            if !is_due || self.ask(request, key, node).await.is_ok() {
                return;
            }
            sleep(RETRY).await;
        }
    }

    async fn ask(&self, request: Request, key: &str, node: usize) -> Result<()> {
        let mut connection = self.connect(node, HEARTBEAT_S).await?;
        match request {
            Request::Bind => {
                connection.declare_queue(&self.name, Life::Lasting).await?;
                self.change_binding(&mut connection, true, &self.name, key, node).await
            }
            Request::Unbind => self.change_binding(&mut connection, false, &self.name, key, node).await,
            Request::Delete => connection.delete_queue(&self.name).await,
        }
    }

    async fn change_binding(
        &self,
        connection: &mut Connection,
        is_bind: bool,
        queue: &str,
        key: &str,
        node: usize,
    ) -> Result<()> {
        let change = |change: &dyn Fn(&mut Vec<Operation>, u64)| {
            self.record_of(queue, |it, now| {
                change(if is_bind { &mut it.binds } else { &mut it.unbinds }, now)
            });
        };
        change(&|all, now| all.push(Operation::new(Verb::Set, Queue::named(queue), node, now)));
        if is_bind {
            connection.bind(queue, &self.bindings.exchange, key).await?;
        } else {
            connection.unbind(queue, &self.bindings.exchange, key).await?;
        }
        change(&|all, now| all.last_mut().into_iter().for_each(|last| last.answered = Some(now)));
        Ok(())
    }

    async fn consume_lasting(&self, node: usize) -> Result<()> {
        let mut connection = Connection::to(&self.board, node, &self.name, HEARTBEAT_S).await?;
        connection.declare_queue(&self.name, Life::Lasting).await?;
        connection.consume(&self.name, Some(PREFETCH)).await?;
        loop {
            let tag = self.receive(&mut connection, &self.name).await?;
            connection.ack(tag)?;
        }
    }

    /// Record the next message, and return its delivery tag.
    async fn receive(&self, connection: &mut Connection, queue: &str) -> Result<u64> {
        let (deliver, event) = connection.delivery().await?;
        self.record_of(queue, |it, _| it.received.extend([fingerprint(&event.body)]));
        Ok(deliver.delivery_tag)
    }

    /// Record messages until the connection fails, and return why it has.
    async fn receive_all(&self, connection: &mut Connection, queue: &str) -> String {
        loop {
            if let Err(error) = self.receive(connection, queue).await {
                return format!("{error:#}");
            }
        }
    }

    /// The first client is there from the start. After a while, every third closes its connections, and every third unbinds.
    async fn keep_exclusive(self, number: u64) {
        self.pause("start", if number == 0 { 0 } else { 70 }).await;
        for turn in (1..).take_while(|_| !self.is_over()) {
            let queue = format!("{}-{turn}", self.name);
            let node = self.choose(&format!("node {turn}"), self.board.plan.nodes.len() as u64) as usize;
            if let Ok((connection, key)) = self.bind_exclusive(&queue, node).await {
                let fate =
                    [Fate::Stays, Fate::Unbinds { key: &key, node }, Fate::Leaves][number as usize % 3];
                self.consume_exclusive(connection, &queue, fate).await;
            }
            sleep(RETRY).await;
        }
    }

    async fn bind_exclusive(&self, queue: &str, node: usize) -> Result<(Connection, String)> {
        let mut connection = self.connect(node, PATIENT_HEARTBEAT_S).await?;
        connection.declare_queue(queue, Life::Exclusive(&[])).await?;
        connection.consume(queue, None).await?;
        let key = self.introduce(queue, Some(node));
        self.change_binding(&mut connection, true, queue, &key, node).await?;
        Ok((connection, key))
    }

    async fn consume_exclusive(&self, mut connection: Connection, queue: &str, fate: Fate<'_>) {
        let stay = async {
            sleep(TIMEOUT).await;
            self.pause(&format!("{queue} stays"), 40).await;
            if matches!(fate, Fate::Stays) || self.is_over() {
                pending::<()>().await;
            }
        };
        let mut error = select! {
            biased;
            error = self.receive_all(&mut connection, queue) => Some(error),
            () = stay => None,
        };
        if let (None, Fate::Unbinds { key, node }) = (&error, fate) {
            error = Some(match self.change_binding(&mut connection, false, queue, key, node).await {
                Ok(()) => self.receive_all(&mut connection, queue).await,
                Err(error) => format!("{error:#}"),
            });
        }
        let is_open = error.is_none();
        self.record_of(queue, |it, now| (it.ended, it.error) = (Some(now), error));
        if is_open {
            // The queue goes with the connection, however that ends.
            let _ = connection.close().await;
        }
    }
}
