//! The plan's own producers and consumers. They use the valves like any client, and move to the next node on an error.

use std::{net::SocketAddr, time::Duration};

use anyhow::{Context, Result, ensure};
use bruit_wire::nsq::{self, FrameType, MessageView};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, BufReader},
    net::TcpStream,
    time::{Instant, sleep, timeout},
};

use crate::{
    plan::{Consumer, Producer},
    tap::SIZE_MAX,
};

/// A node that is silent for this long is given up.
const TIMEOUT: Duration = Duration::from_secs(5);
/// How often a producer publishes what has become due.
const TICK: Duration = Duration::from_millis(20);
/// A batch ends once it has this many bytes.
const BATCH_MAX: usize = 1 << 20;

/// Publish at the producer's rate. Each batch goes to the next node, and is retried until it is acknowledged.
pub(crate) async fn produce(producer: Producer, nodes: Vec<SocketAddr>) {
    let mut connections: Vec<Option<Connection>> = nodes.iter().map(|_| None).collect();
    let (began, mut sent) = (Instant::now(), 0);
    let mut avoided_until = vec![began; nodes.len()];
    for turn in (0..nodes.len()).cycle() {
        sleep(TICK).await;
        let (due, mut bytes) = ((began.elapsed().as_secs_f64() * producer.per_second as f64) as usize, 0);
        let fits = |body: &String| {
            let has_room = bytes < BATCH_MAX;
            bytes += body.len() + 4;
            has_room
        };
        let batch: Vec<String> = (sent..due).map(|number| body(&producer, number)).take_while(fits).collect();
        if batch.is_empty() || Instant::now() < avoided_until[turn] {
            continue;
        }
        let publish = async {
            let mut connection = match connections[turn].take() {
                Some(connection) => connection,
                None => Connection::open(nodes[turn]).await?,
            };
            nsq::put_multi_publish(&mut connection.out, &producer.topic, batch.iter().map(String::as_bytes));
            ensure!(connection.next().await?.1 == b"OK");
            Ok(connection)
        };
        let attempted = Instant::now();
        connections[turn] = publish.await.ok();
        match connections[turn] {
            Some(_) => sent += batch.len(),
            // A node that hangs must not stall every round.
            None => {
                avoided_until[turn] = Instant::now() + (attempted.elapsed() * 4).max(Duration::from_secs(1))
            }
        }
    }
}

fn body(producer: &Producer, number: usize) -> String {
    if let Some(line) = number.checked_rem(producer.bodies.len()) {
        return producer.bodies[line].clone();
    }
    let body = format!(r#"{{"producer":"{}","number":{number}}}"#, producer.name);
    let padding = " ".repeat(producer.size.saturating_sub(body.len()));
    body + &padding
}

/// Consume one message at a time, starting at the node `first`.
pub(crate) async fn consume(consumer: Consumer, nodes: Vec<SocketAddr>, first: usize) {
    for node in nodes.iter().cycle().skip(first) {
        // Every error means the same: try the next node.
        let _ = consume_at(&consumer, *node).await;
        sleep(consumer.reconnect.max(TICK)).await;
    }
}

async fn consume_at(consumer: &Consumer, node: SocketAddr) -> Result<()> {
    let mut connection = Connection::open(node).await?;
    let (topic, channel) = consumer.queue.split_once('/').unwrap_or_default();
    nsq::put_identify(&mut connection.out, br#"{"heartbeat_interval":4000}"#);
    nsq::put_subscribe(&mut connection.out, topic, channel);
    nsq::put_ready(&mut connection.out, consumer.ready);
    loop {
        let (kind, payload) = connection.next().await?;
        if kind == FrameType::Message as u32 {
            if !consumer.takes.is_zero() {
                sleep(consumer.takes).await;
            }
            nsq::put_finish(
                &mut connection.out,
                MessageView::parse_payload(&payload).context("a short message")?.id,
            );
        }
    }
}

struct Connection {
    stream: BufReader<TcpStream>,
    out: Vec<u8>,
}

impl Connection {
    async fn open(node: SocketAddr) -> Result<Self> {
        let stream = TcpStream::connect(node).await?;
        stream.set_nodelay(true)?;
        Ok(Self { stream: BufReader::new(stream), out: nsq::MAGIC_V2.to_vec() })
    }

    /// Send `out`, and return the type and payload of the next frame that is not a heartbeat.
    async fn next(&mut self) -> Result<(u32, Vec<u8>)> {
        loop {
            let frame = timeout(TIMEOUT, self.exchange()).await??;
            if frame.1 != b"_heartbeat_" {
                return Ok(frame);
            }
            nsq::put_nop(&mut self.out);
        }
    }

    async fn exchange(&mut self) -> Result<(u32, Vec<u8>)> {
        self.stream.write_all(&std::mem::take(&mut self.out)).await?;
        let (size, kind) = (self.stream.read_u32().await? as usize, self.stream.read_u32().await?);
        ensure!((4..SIZE_MAX).contains(&size));
        let mut payload = vec![0; size - 4];
        self.stream.read_exact(&mut payload).await?;
        Ok((kind, payload))
    }
}
