//! The producers and consumers of a plan or a Rust test. They use the fault proxies like any client, and move to another node
//! on an error.

use std::{collections::BTreeSet, pin::pin, sync::Arc, time::Duration};

use anyhow::{Context, Result, ensure};
use bruit_fetch::escaped;
use bruit_plans::fault::{Fault, Queue};
use bruit_wire::nsq::{self, Content, FrameType, HeaderBlock, MessageView};
use futures_util::future::try_join_all;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader},
    select,
    time::{Instant, MissedTickBehavior, interval, sleep, timeout},
};

use crate::{
    amqp_consuming::subscribe_at,
    amqp_publishing::AmqpPublisher,
    application,
    board::Board,
    fault_proxy::FaultProxy,
    idle::Idling,
    ledger::fingerprint,
    link::arrival,
    message::{Message, requeue_ms},
    observer::Observer,
    outside::KEY_HEADER,
    plan::{Consumer, KEY_BYTES, Producer, Protocol, TIMEOUT, publish_timeout, topic_of},
    posting::post_all,
    pulling::pull_at,
    refusals::{Attempt, Refusals, Refused},
    sqs_client::{receive_at, send_all},
    staying::Staying,
    tap::SIZE_MAX,
};

/// How often a consumer and its node show each other that they are alive.
const HEARTBEAT: Duration = Duration::from_secs(4);
/// How often a producer publishes what has become due.
const TICK: Duration = Duration::from_millis(20);
/// How late a timer may fire without costing a consumer any of its speed.
const SLACK: Duration = Duration::from_millis(10);
/// A batch ends once it has this many bytes.
const BATCH_MAX: usize = 1 << 20;
/// The same if it begins with a message that has failed. On a slow link, ever larger retries would all time out.
const RETRIED_BATCH_MAX: usize = 64 << 10;
/// Most messages in a batch that is deferred, or sent over AMQP.
const DEFERRED_BATCH_MAX: usize = 1000;
/// The same over HTTP, where each one waits for the answer to the one before.
const POSTED_BATCH_MAX: usize = 20;

/// How many more messages `jobs` has a producer publish at once, and how many of those it publishes twice.
const CROWD: usize = 4;
const TWINS: usize = 2;

/// The numbers of a producer's messages that it has yet to publish.
#[derive(Default)]
struct Outbox {
    /// Those that have failed, or are repeated on purpose.
    again: BTreeSet<usize>,
    next: usize,
    /// The bytes that a key adds to each message.
    key_bytes: usize,
    /// The bytes of the largest MPUB that a node takes.
    largest_batch: usize,
    /// The latest message that was picked to be repeated. It waits for the next pick, so that faults can come in between.
    picked: Option<usize>,
    /// Those that were picked before it.
    repeated: BTreeSet<usize>,
    /// How many crowds it has published.
    crowds: usize,
}

impl Outbox {
    /// Take a batch from the first `due` messages: their numbers and their bodies.
    fn take(&mut self, producer: &Producer, due: usize) -> (Vec<usize>, Vec<Vec<u8>>) {
        let (mut numbers, mut bodies, mut bytes) = (Vec::new(), Vec::new(), 0);
        let due = due - due % producer.batch;
        // Each deferred message is a command of its own, and one failure has the whole batch published again.
        let most = match producer.protocol {
            Protocol::Nsq if producer.defer.is_zero() => usize::MAX,
            Protocol::Nsq | Protocol::Amqp => DEFERRED_BATCH_MAX,
            _ => POSTED_BATCH_MAX,
        };
        let largest = if self.again.is_empty() {
            self.largest_batch
        } else {
            self.largest_batch.min(RETRIED_BATCH_MAX)
        };
        while bytes < BATCH_MAX && numbers.len() < most && (self.next < due || !self.again.is_empty()) {
            let number = self.again.first().copied().unwrap_or(self.next);
            let body = body(producer, number);
            bytes += body.len() + 4 + self.key_bytes;
            // Catching up must not make a batch too large. Only the plan's own `batch` can.
            if numbers.len() >= producer.batch && 4 + bytes > largest {
                break;
            }
            self.again.remove(&number);
            self.next = self.next.max(number + 1);
            numbers.push(number);
            bodies.push(body.into_bytes());
        }
        (numbers, bodies)
    }

    /// Have the last messages of a batch twice, as far as a node takes that.
    fn add_twins(&self, numbers: &mut Vec<usize>, bodies: &mut Vec<Vec<u8>>) {
        let size = |body: &Vec<u8>| body.len() + 4 + self.key_bytes;
        for place in (0..numbers.len()).rev().take(TWINS) {
            if 4 + bodies.iter().map(size).sum::<usize>() + size(&bodies[place]) <= self.largest_batch {
                numbers.insert(place, numbers[place]);
                bodies.insert(place, bodies[place].clone());
            }
        }
    }

    /// Pick `percent` of the messages that got `OK`, to publish them once more.
    fn pick_repeats(&mut self, acknowledged: &[usize], percent: u64) {
        for &number in acknowledged {
            let is_picked = number as u64 * percent % 100 < percent && !self.repeated.contains(&number);
            if is_picked && let Some(earlier) = self.picked.replace(number) {
                self.repeated.insert(earlier);
                self.again.insert(earlier);
            }
        }
    }
}

/// Run a producer of the plan. One that a fault stops forgets what had no `OK`, and skips what falls due meanwhile.
/// It fails with the problem that it cannot get past.
pub(crate) async fn produce(
    board: Arc<Board>,
    producer: Producer,
    refusals: Arc<Mutex<Refusals>>,
) -> Result<(), String> {
    let began = Instant::now();
    let stops = |fault: &Fault| fault.kind.stops() && fault.hits_producers_of(&producer.topic);
    let mut missed = Duration::ZERO;
    loop {
        let mut outcome = Ok(());
        let life =
            async { outcome = produce_steadily(&board, producer.clone(), &refusals, began, missed).await };
        if !live(&board, stops, life).await {
            return outcome;
        }
        missed = began.elapsed();
    }
}

/// Publish at the producer's rate since it `began`, without the messages of the time that it has `missed`. The nodes
/// take turns, and one that hangs holds up only its own batch.
async fn produce_steadily(
    board: &Arc<Board>,
    mut producer: Producer,
    refusals: &Mutex<Refusals>,
    began: Instant,
    missed: Duration,
) -> Result<(), String> {
    producer.size /= board.plan.thinning() as usize;
    producer.batch = producer.batch.div_ceil(board.plan.bundle() as usize);
    let per_ms = producer.per_second / board.plan.bundle() as f64 / 1000.0;
    let next = (missed.as_millis() as f64 * per_ms) as usize;
    // A program may still have the keys of an earlier run in its database.
    let run = board.ledger.lock().began.unwrap_or(0);
    let key_prefix =
        board.plan.sends_keys(&producer).then(|| format!("{}-{run:x}-", escaped(&producer.name)));
    let key_prefix = key_prefix.as_deref();
    let key_bytes = key_prefix.map_or(0, |_| producer.name.len() + KEY_BYTES);
    let largest_batch = board.plan.largest_batch(&producer);
    let outbox = Mutex::new(Outbox { next, key_bytes, largest_batch, ..Outbox::default() });
    let mut ticks = interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    // This lock is fair, so the nodes that are ready get equal shares.
    let turn = &tokio::sync::Mutex::new(ticks);
    let (producer, outbox) = (&producer, &outbox);
    let publish_at = |node: usize| async move {
        let (mut publisher, mut is_connected) = (Publisher::new(board, &producer.name, node), false);
        publisher.has_headers = key_prefix.is_some();
        let mut over_amqp = AmqpPublisher::new(board, producer, node);
        loop {
            if producer.beside.is_some() && producer.buffer.is_none() && !is_connected {
                Observer::new(board).await_readiness(node).await;
            }
            let (mut ticks, mut numbers, mut bodies) = (turn.lock().await, Vec::new(), Vec::new());
            let mut crowds = 0;
            while numbers.is_empty() {
                ticks.tick().await;
                crowds = crowds_wanted(board, producer);
                let due = (began.elapsed().as_millis() as f64 * per_ms) as usize + crowds * CROWD;
                (numbers, bodies) =
                    outbox.lock().take(producer, due.min(board.plan.most_messages_of(producer)));
            }
            let is_crowd = numbers.len() > 1 && outbox.lock().crowds < crowds;
            if is_crowd {
                reverse(board, producer, &mut numbers, &mut bodies);
                outbox.lock().add_twins(&mut numbers, &mut bodies);
                outbox.lock().crowds = crowds;
            }
            drop(ticks);
            // A node may hang up on a message or batch that is too large before the producer can read why.
            let sizes = numbers.iter().copied().zip(bodies.iter().map(Vec::len));
            if let Some(oversized) = board.plan.find_oversized(producer, sizes) {
                return Err::<(), _>(oversized.problem);
            }

            let taken = outbox.lock().next;
            board.ledger.lock().produced.insert(producer.name.clone(), taken);
            let attempted = began.elapsed();
            let outcome = match producer.protocol {
                Protocol::Nsq => {
                    let keyed = key_prefix.map(|prefix| with_keys(prefix, &numbers, &bodies));
                    let messages = keyed.as_ref().unwrap_or(&bodies);
                    board.plan.check_batch(producer, numbers[0], messages)?;
                    let publish = publisher.publish(&producer.via, messages, producer.defer);
                    board.publishing(producer, &bodies, publish).await
                }
                Protocol::Sqs => send_all(board, producer, node, &numbers, &bodies).await,
                Protocol::Amqp => over_amqp.publish(&numbers, &bodies, key_prefix).await,
                _ => post_all(board, producer, node, &numbers, &bodies, key_prefix).await,
            };
            is_connected = outcome.is_ok();
            // A repeat is late on purpose.
            let oldest = numbers.iter().find(|number| !outbox.lock().repeated.contains(number));
            if let Some(oldest) = oldest {
                let due_ms = (oldest + 1).saturating_sub(crowds * CROWD) as f64 / per_ms;
                let took = (began.elapsed().as_millis() as f64 - due_ms) as u64;
                let mut ledger = board.ledger.lock();
                ledger.slowest_publish = ledger.slowest_publish.max(took);
            }

            if let Some(refused) = outcome.as_ref().err().and_then(|error| error.downcast_ref()) {
                let is_before_faults = board.ledger.lock().faults.is_empty();
                let attempt = Attempt { node, numbers: &numbers, bodies: &bodies, is_before_faults };
                refusals.lock().note_refused(&board.plan, producer, &attempt, refused)?;
            }
            if outcome.is_ok() {
                refusals.lock().note_accepted(&numbers);
                outbox.lock().pick_repeats(&numbers, producer.repeats);
            } else {
                outbox.lock().again.extend(numbers);
                outbox.lock().crowds -= usize::from(is_crowd);
                sleep((began.elapsed() - attempted).max(Duration::from_secs(1))).await;
            }
        }
    };
    try_join_all(board.plan.entrances_of(producer).into_iter().map(publish_at)).await.map(drop)
}

/// Only the user's worker meets them.
fn crowds_wanted(board: &Board, producer: &Producer) -> usize {
    let outside = &board.ledger.lock().outside;
    let is_consumed = outside.consumed.keys().any(|queue| topic_of(queue) == producer.topic);
    if is_consumed { outside.timing.crowds } else { 0 }
}

/// Have the later messages of a batch overtake the earlier ones, unless a channel promises order.
fn reverse(board: &Board, producer: &Producer, numbers: &mut [usize], bodies: &mut [Vec<u8>]) {
    let mut ledger = board.ledger.lock();
    if !ledger.channels_of(&producer.topic).any(|queue| ledger.is_ordered(&board.plan, queue)) {
        numbers.reverse();
        bodies.reverse();
        ledger.outside.timing.overtaken.extend(bodies.iter().skip(1).map(|body| fingerprint(body)));
    }
}

/// Put a header block with its key before each body.
fn with_keys(prefix: &str, numbers: &[usize], bodies: &[Vec<u8>]) -> Vec<Vec<u8>> {
    let keyed = numbers.iter().zip(bodies).map(|(number, body)| {
        let mut block = HeaderBlock::default();
        block.add_unchecked(KEY_HEADER, format!("{prefix}{number}").as_bytes());
        Content { headers: block.headers(), body }.to_published()
    });
    keyed.collect()
}

fn body(producer: &Producer, number: usize) -> String {
    if let Some(line) = number.checked_rem(producer.bodies.len()) {
        return producer.bodies[line].clone();
    }
    let mut body = format!(r#"{{"producer":"{}","number":{number}}}"#, producer.name);
    if !producer.keys.is_empty()
        && let Ok(mut json) = serde_json::from_str(&body)
    {
        producer.keys.iter().for_each(|key| key.add_to(&mut json, &producer.name, number));
        body = json.to_string();
    }
    let padding = " ".repeat(producer.size.saturating_sub(body.len()));
    body + &padding
}

/// Publishes at one node, and keeps the connection for as long as that works.
pub(crate) struct Publisher {
    board: Arc<Board>,
    name: String,
    node: usize,
    connection: Option<Connection>,
    /// Whether its bodies begin with a header block.
    has_headers: bool,
}

impl Publisher {
    pub(crate) fn new(board: &Arc<Board>, name: &str, node: usize) -> Self {
        Self { board: Arc::clone(board), name: name.to_owned(), node, connection: None, has_headers: false }
    }

    async fn connect(&self) -> Result<Connection> {
        let mut connection = Connection::open(&self.board, self.node, &self.name)?;
        if self.has_headers {
            nsq::put_identify(&mut connection.out, br#"{"feature_negotiation":true,"headers":true}"#);
            let granted: serde_json::Value = serde_json::from_slice(&connection.next(TIMEOUT).await?.1)?;
            ensure!(granted["headers"] == true, "the node takes no headers");
        }
        Ok(connection)
    }

    pub(crate) async fn publish(&mut self, topic: &str, bodies: &[Vec<u8>], defer: Duration) -> Result<()> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.connect().await?,
        };
        let commands = if defer.is_zero() {
            nsq::put_multi_publish(&mut connection.out, topic, bodies.iter().map(Vec::as_slice));
            1
        } else {
            for body in bodies {
                nsq::put_deferred_publish(&mut connection.out, topic, defer.as_millis() as u64, body);
            }
            bodies.len()
        };
        let patience = publish_timeout(&self.board.plan, topic);
        for _ in 0..commands {
            let (_, answer) = connection.next(patience).await?;
            ensure!(answer == b"OK", Refused::of_frame(&answer));
        }
        self.connection = Some(connection);
        Ok(())
    }

    /// Try one node after the other until the message is accepted, or is refused as invalid.
    pub(crate) async fn insist(&mut self, topic: &str, body: Vec<u8>) -> Result<()> {
        let bodies = [body];
        while let Err(error) = self.publish(topic, &bodies, Duration::ZERO).await {
            ensure!(!error.to_string().starts_with("E_BAD_"), error);
            self.node = (self.node + 1) % self.board.plan.nodes.len();
            sleep(TICK * 5).await;
        }
        Ok(())
    }
}

/// Run a consumer of the plan, which only spends time on its messages.
pub(crate) async fn consume_steadily(board: Arc<Board>, mut consumer: Consumer, number: usize) {
    // Otherwise it would make the channel itself, and not the fault that is meant to.
    if let Some(created) = board.plan.created_at(&consumer.queue) {
        sleep(created + consumer.reconnect).await;
    }
    let bundle = board.plan.bundle();
    // With RDY 1 it would idle for a round trip after each bundle.
    consumer.ready = consumer.ready.div_ceil(bundle).max(consumer.ready.min(2));
    let (takes, mut done) = (consumer.takes.mul_f64(bundle as f64), Instant::now());
    let work = |_| {
        done = if done.elapsed() < SLACK { done } else { Instant::now() } + takes;
        arrival(done)
    };
    consume(&board, &consumer, number, work).await;
}

/// Do the `work` of one message at a time, and then finish it. `number` decides where the consumer runs.
pub(crate) async fn consume<F: Future<Output = ()>>(
    board: &Arc<Board>,
    consumer: &Consumer,
    number: usize,
    mut work: impl FnMut(Message) -> F,
) {
    let mut nearest = board.plan.nearest(number);
    nearest.sort_by_key(|node| !consumer.preferred.contains(node));
    let zone = &board.plan.nodes[nearest[0]].1;
    let stops = |fault: &Fault| match fault.kind {
        _ if fault.cuts_power() => {
            fault.name == *zone || fault.name == "all" || board.plan.is_in_region(nearest[0], &fault.name)
        }
        kind => kind.stops() && fault.hits_consumers_of(&consumer.queue),
    };
    for starts in 1..=u64::MAX {
        let consumer = &consumer.process(number, starts);
        let life = async {
            // A worker that pulls keeps its place from one node to the next.
            let mut staying = None;
            for node in nearest.iter().cycle() {
                // Every error means the same: try the next node.
                let _ = match consumer.protocol {
                    Protocol::Nsq => consume_at(board, consumer, *node, &mut work).await,
                    Protocol::Http => pull_at(board, consumer, *node, &mut staying, &mut work).await,
                    Protocol::Sqs => receive_at(board, consumer, *node, &mut work).await,
                    Protocol::Amqp => subscribe_at(board, consumer, *node, &mut work).await,
                    Protocol::Push => application::serve(board, consumer, &mut work).await,
                };
                sleep(consumer.reconnect.max(TICK)).await;
            }
        };
        live(board, stops, life).await;
    }
}

/// Run a client until a fault `stops` it, and then wait until the fault is over. Return false if it ended by itself.
pub(crate) async fn live(board: &Board, stops: impl Fn(&Fault) -> bool, life: impl Future) -> bool {
    select! {
        biased;
        () = board.until(|now| now.faults.values().any(&stops)) => {}
        _ = life => return false,
    }
    board.until(|now| !now.faults.values().any(&stops)).await;
    // Programs take a moment to start, and so does the node beside them.
    sleep(TICK * 10).await;
    true
}

async fn consume_at<F: Future<Output = ()>>(
    board: &Arc<Board>,
    consumer: &Consumer,
    node: usize,
    work: &mut impl FnMut(Message) -> F,
) -> Result<()> {
    let limits = &board.plan.config.limits;
    let heartbeat = HEARTBEAT.min(limits.max_heartbeat_interval);
    let ready = consumer.ready.min(limits.max_rdy_count);
    let mut connection = Connection::subscribing(board, node, consumer, heartbeat)?;
    nsq::put_ready(&mut connection.out, ready);
    let staying = Staying::begin(board, consumer);
    if let Some(staying) = &staying {
        for command in ["IDENTIFY", "SUB"] {
            ensure!(connection.next(TIMEOUT).await?.1 == b"OK", "{command} is refused");
        }
        staying.confirm(node);
    }

    let mut handled = 0_u64;
    // A bundle waits for the whole bundle before it, where a message would have waited for one message.
    let blur_ms = consumer.takes.mul_f64((board.plan.bundle() - 1) as f64).as_millis() as u64;
    loop {
        let idling = Idling::begin(board, consumer, Some(node));
        let (kind, payload) = connection.next(TIMEOUT).await?;
        drop(idling);
        if kind != FrameType::Message as u32 {
            continue;
        }
        let message = Message::of(&MessageView::parse_payload(&payload).context("a short message")?);
        let (id, fails) = (message.id, message.fails(consumer));
        let begun = board.clock().saturating_sub(blur_ms);
        board.ledger.lock().begun(&consumer.queue, &id, begun);
        connection.keep_alive(heartbeat, work(message)).await;

        handled += 1;
        let is_last = consumer.replaced_after.is_some_and(|most| handled.is_multiple_of(most));
        if is_last {
            nsq::put_ready(&mut connection.out, 0);
        }
        if fails {
            nsq::put_requeue(&mut connection.out, &id, requeue_ms(&board.plan, consumer));
        } else {
            nsq::put_finish(&mut connection.out, &id);
        }

        // Its successor subscribes at once, and asks for messages when it has started up.
        if is_last {
            connection.flush().await?;
            // The old one only closes its own direction. A heartbeat that met a closed socket would take the last FIN with it.
            connection.writer.shutdown().await?;
            let successor = Connection::subscribing(board, node, consumer, heartbeat)?;
            let _closing = std::mem::replace(&mut connection, successor);
            connection.flush().await?;
            connection.keep_alive(heartbeat, sleep(consumer.reconnect)).await;
            nsq::put_ready(&mut connection.out, ready);
        }
    }
}

/// Subscribe to a channel at a node, and leave without taking a message.
pub(crate) async fn subscribe(board: &Arc<Board>, node: usize, name: &str, queue: &Queue) -> Result<()> {
    let mut connection = Connection::open(board, node, name)?;
    nsq::put_subscribe(&mut connection.out, &queue.topic, queue.channel.as_deref().unwrap_or_default());
    let (_, answer) = connection.next(TIMEOUT).await?;
    ensure!(answer == b"OK", "{}", String::from_utf8_lossy(&answer));
    Ok(())
}

struct Connection {
    reader: BufReader<Box<dyn AsyncRead + Send + Sync + Unpin>>,
    writer: Box<dyn AsyncWrite + Send + Sync + Unpin>,
    out: Vec<u8>,
}

impl Connection {
    fn open(board: &Arc<Board>, node: usize, name: &str) -> Result<Self> {
        let conn = FaultProxy::connect_reading_ahead(board, node, name)?;
        Ok(Self { reader: BufReader::new(conn.reader), writer: conn.writer, out: nsq::MAGIC_V2.to_vec() })
    }

    fn subscribing(
        board: &Arc<Board>,
        node: usize,
        consumer: &Consumer,
        heartbeat: Duration,
    ) -> Result<Self> {
        let mut connection = Self::open(board, node, &consumer.name)?;
        let (topic, channel) = consumer.queue.split_once('/').unwrap_or_default();
        let settings = format!(r#"{{"heartbeat_interval":{}}}"#, heartbeat.as_millis());
        nsq::put_identify(&mut connection.out, settings.as_bytes());
        nsq::put_subscribe(&mut connection.out, topic, channel);
        Ok(connection)
    }

    /// Send a NOP at each `heartbeat` until the `work` is done.
    async fn keep_alive(&mut self, heartbeat: Duration, work: impl Future<Output = ()>) {
        let mut work = pin!(work);
        while timeout(heartbeat, &mut work).await.is_err() {
            // The work goes on without a connection, as it does with real libraries.
            let _ = self.writer.write_all(b"NOP\n").await;
        }
    }

    async fn flush(&mut self) -> Result<()> {
        self.writer.write_all(&self.out).await?;
        self.out.clear();
        Ok(())
    }

    /// Send `out`, and return the type and payload of the next frame that is not a heartbeat.
    async fn next(&mut self, patience: Duration) -> Result<(u32, Vec<u8>)> {
        loop {
            let frame = timeout(patience, self.exchange()).await??;
            if frame.1 != b"_heartbeat_" {
                return Ok(frame);
            }
            nsq::put_nop(&mut self.out);
        }
    }

    async fn exchange(&mut self) -> Result<(u32, Vec<u8>)> {
        self.flush().await?;
        let (size, kind) = (self.reader.read_u32().await? as usize, self.reader.read_u32().await?);
        ensure!((4..SIZE_MAX).contains(&size));
        let mut payload = vec![0; size - 4];
        self.reader.read_exact(&mut payload).await?;
        Ok((kind, payload))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_of_the_messages_is_repeated_once_each() {
        let again = |percent| {
            let mut outbox = Outbox::default();
            outbox.pick_repeats(&Vec::from_iter(0..=12), percent);
            let again = Vec::from_iter(std::mem::take(&mut outbox.again));
            outbox.pick_repeats(&again, percent);
            assert!(outbox.again.is_empty());
            again
        };
        assert_eq!([again(0), again(25)], [vec![], vec![0, 4, 8]]);
    }
}
