//! A small AMQP client: one connection with one channel.
//!
//! **Invariant:** a future of [`Connection::next`] may be dropped at any time, and nothing that was read or written is lost.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use amq_protocol::{
    frame::{AMQPContentHeader, AMQPFrame, FRAME_OVERHEAD, WriteContext, frame_len, gen_frame, parse_frame},
    protocol::{AMQPClass, basic, channel, confirm, connection, exchange, queue},
    types::{AMQPValue, FieldTable, ShortString},
};
use anyhow::{Context, Result, anyhow, bail, ensure};
use bruit_env::Conn;
use futures_util::FutureExt;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::{Instant, timeout, timeout_at},
};

use crate::{
    board::Board, fault_proxy::FaultProxy, link::CHUNK, operations::ANSWER_TIMEOUT_MS, plan::TIMEOUT,
};

const CHANNEL: u16 = 1;
const FRAME_MAX: usize = 128 << 10;

/// A connection to a node. Every method fails if that ends, or if the node closes the channel.
pub struct Connection {
    conn: Conn,
    input: Vec<u8>,
    output: Vec<u8>,
    /// Zero if there are no heartbeats.
    heartbeat: Duration,
    last_read: Instant,
    last_written: Instant,
    /// The message that is arriving, and the size of its body.
    partial: Option<(Event, u64)>,
    /// What has arrived while a method waited for its response.
    events: VecDeque<Event>,
}

/// A method of the node, with its message if it has one.
pub struct Event {
    pub method: AMQPClass,
    pub properties: basic::AMQPProperties,
    pub body: Vec<u8>,
}

/// How long a queue lives.
#[derive(Clone, Copy)]
pub enum Life {
    Lasting,
    /// Exclusive and auto-delete, with these arguments.
    Exclusive(&'static [(&'static str, i32)]),
}

/// Texts are cut to the 255 bytes that AMQP allows.
pub(crate) fn short(text: &str) -> ShortString {
    ShortString::truncated(text)
}

pub(crate) fn table<'a>(fields: impl IntoIterator<Item = (&'a str, AMQPValue)>) -> FieldTable {
    BTreeMap::from_iter(fields.into_iter().map(|(name, value)| (short(name), value))).into()
}

impl Connection {
    /// Connect through a node's fault proxy, as a client that faults do not aim at.
    pub(crate) async fn to(board: &Arc<Board>, node: usize, name: &str, heartbeat_s: u16) -> Result<Self> {
        Self::open(FaultProxy::connect_amqp(board, node, name, |_| {})?, heartbeat_s).await
    }

    pub(crate) async fn open(conn: Conn, heartbeat_s: u16) -> Result<Self> {
        let mut this = Self {
            conn,
            input: Vec::new(),
            output: b"AMQP\0\0\x09\x01".to_vec(),
            heartbeat: Duration::ZERO,
            last_read: Instant::now(),
            last_written: Instant::now(),
            partial: None,
            events: VecDeque::new(),
        };
        timeout(TIMEOUT, this.greet(heartbeat_s)).await.context("the node does not greet")??;
        Ok(this)
    }

    async fn greet(&mut self, heartbeat: u16) -> Result<()> {
        use connection::AMQPMethod as Method;
        self.response().await?;
        let capabilities =
            ["consumer_cancel_notify", "connection.blocked", "basic.nack", "publisher_confirms"];
        let capabilities = table(capabilities.map(|name| (name, AMQPValue::Boolean(true))));
        self.call(AMQPClass::Connection(Method::StartOk(connection::StartOk {
            client_properties: table([("capabilities", AMQPValue::FieldTable(capabilities))]),
            mechanism: short("PLAIN"),
            response: "\0guest\0guest".into(),
            locale: short("en_US"),
        })))
        .await?;

        let tuned = connection::TuneOk { channel_max: CHANNEL, frame_max: FRAME_MAX as u32, heartbeat };
        self.send(AMQPClass::Connection(Method::TuneOk(tuned)))?;
        self.call(AMQPClass::Connection(Method::Open(connection::Open { virtual_host: short("/") }))).await?;
        self.heartbeat = Duration::from_secs(heartbeat.into());
        self.call(AMQPClass::Channel(channel::AMQPMethod::Open(channel::Open {}))).await
    }

    /// Declare a durable exchange.
    pub async fn declare_exchange(&mut self, name: &str, kind: &str) -> Result<()> {
        let declare = exchange::Declare {
            exchange: short(name),
            kind: short(kind),
            durable: true,
            ..Default::default()
        };
        self.call(AMQPClass::Exchange(exchange::AMQPMethod::Declare(declare))).await
    }

    pub async fn declare_queue(&mut self, name: &str, life: Life) -> Result<()> {
        let named = queue::Declare { queue: short(name), ..Default::default() };
        let declare = match life {
            Life::Lasting => queue::Declare { durable: true, ..named },
            Life::Exclusive(arguments) => {
                let arguments =
                    table(arguments.iter().map(|(name, value)| (*name, AMQPValue::LongInt(*value))));
                queue::Declare { exclusive: true, auto_delete: true, arguments, ..named }
            }
        };
        self.call(AMQPClass::Queue(queue::AMQPMethod::Declare(declare))).await
    }

    pub(crate) async fn delete_queue(&mut self, name: &str) -> Result<()> {
        let delete = queue::Delete { queue: short(name), ..Default::default() };
        self.call(AMQPClass::Queue(queue::AMQPMethod::Delete(delete))).await
    }

    pub async fn bind(&mut self, queue: &str, exchange: &str, key: &str) -> Result<()> {
        let [queue, exchange, routing_key] = [queue, exchange, key].map(short);
        let bind = queue::Bind { queue, exchange, routing_key, ..Default::default() };
        self.call(AMQPClass::Queue(queue::AMQPMethod::Bind(bind))).await
    }

    pub(crate) async fn unbind(&mut self, queue: &str, exchange: &str, key: &str) -> Result<()> {
        let [queue, exchange, routing_key] = [queue, exchange, key].map(short);
        let unbind = queue::Unbind { queue, exchange, routing_key, ..Default::default() };
        self.call(AMQPClass::Queue(queue::AMQPMethod::Unbind(unbind))).await
    }

    /// Without a `prefetch`, messages need no ack.
    pub async fn consume(&mut self, queue: &str, prefetch: Option<u16>) -> Result<()> {
        if let Some(prefetch_count) = prefetch {
            self.call(AMQPClass::Basic(basic::AMQPMethod::Qos(basic::Qos { prefetch_count, global: false })))
                .await?;
        }
        let (queue, consumer_tag) = (short(queue), short(queue));
        let consume =
            basic::Consume { queue, consumer_tag, no_ack: prefetch.is_none(), ..Default::default() };
        self.call(AMQPClass::Basic(basic::AMQPMethod::Consume(consume))).await
    }

    pub async fn cancel(&mut self, queue: &str) -> Result<()> {
        let cancel = basic::Cancel { consumer_tag: short(queue), nowait: false };
        self.call(AMQPClass::Basic(basic::AMQPMethod::Cancel(cancel))).await
    }

    pub(crate) async fn select_confirms(&mut self) -> Result<()> {
        self.call(AMQPClass::Confirm(confirm::AMQPMethod::Select(confirm::Select { nowait: false }))).await
    }

    pub async fn close(mut self) -> Result<()> {
        let close = connection::Close { reply_code: 200, ..Default::default() };
        self.call(AMQPClass::Connection(connection::AMQPMethod::Close(close))).await
    }

    /// Publish a message without properties. It leaves with the next wait for the node.
    pub fn publish(&mut self, exchange: &str, key: &str, body: &[u8]) -> Result<()> {
        let publish =
            basic::Publish { exchange: short(exchange), routing_key: short(key), ..Default::default() };
        self.publish_with(publish, basic::AMQPProperties::default(), body)
    }

    pub(crate) fn publish_with(
        &mut self,
        publish: basic::Publish,
        properties: basic::AMQPProperties,
        body: &[u8],
    ) -> Result<()> {
        self.send(AMQPClass::Basic(basic::AMQPMethod::Publish(publish)))?;
        let header =
            AMQPContentHeader { class_id: basic::CLASS_ID, body_size: body.len() as u64, properties };
        self.put(&AMQPFrame::Header(CHANNEL, header))?;
        body.chunks(FRAME_MAX - FRAME_OVERHEAD)
            .try_for_each(|part| self.put(&AMQPFrame::Body(CHANNEL, part.to_vec())))
    }

    pub(crate) fn ack(&mut self, delivery_tag: u64) -> Result<()> {
        self.send(AMQPClass::Basic(basic::AMQPMethod::Ack(basic::Ack { delivery_tag, multiple: false })))
    }

    pub(crate) fn requeue(&mut self, delivery_tag: u64) -> Result<()> {
        let nack = basic::Nack { delivery_tag, multiple: false, requeue: true };
        self.send(AMQPClass::Basic(basic::AMQPMethod::Nack(nack)))
    }

    /// Wait for the next delivery. A consumer that the node cancels is an error.
    pub async fn delivery(&mut self) -> Result<(basic::Deliver, Event)> {
        loop {
            let event = self.next().await?;
            match &event.method {
                AMQPClass::Basic(basic::AMQPMethod::Deliver(deliver)) => return Ok((deliver.clone(), event)),
                AMQPClass::Basic(basic::AMQPMethod::Cancel(_)) => {
                    bail!("the node has cancelled the consumer")
                }
                _ => {}
            }
        }
    }

    /// Whether the node has said anything that nobody has asked for, such as that it closes the connection.
    pub(crate) fn has_news(&mut self) -> bool {
        self.next().now_or_never().is_some()
    }

    /// When the node last sent something.
    pub(crate) const fn last_read(&self) -> Instant {
        self.last_read
    }

    /// Send what is due, and wait for the next method that is no response.
    pub(crate) async fn next(&mut self) -> Result<Event> {
        self.flush().await?;
        match self.events.pop_front() {
            Some(event) => Ok(event),
            None => self.read().await,
        }
    }

    async fn call(&mut self, method: AMQPClass) -> Result<()> {
        self.send(method)?;
        let patience = Duration::from_millis(ANSWER_TIMEOUT_MS);
        timeout(patience, self.response()).await.context("the node does not respond")?
    }

    async fn response(&mut self) -> Result<()> {
        use basic::AMQPMethod::{Ack, Cancel, Deliver, Nack, Return};
        use connection::AMQPMethod::{Blocked, Unblocked};
        loop {
            let event = self.read().await?;
            match event.method {
                AMQPClass::Basic(Ack(_) | Cancel(_) | Deliver(_) | Nack(_) | Return(_))
                | AMQPClass::Connection(Blocked(_) | Unblocked(_)) => self.events.push_back(event),
                _ => return Ok(()),
            }
        }
    }

    async fn read(&mut self) -> Result<Event> {
        loop {
            if let Some((event, _)) = self.partial.take_if(|(event, size)| event.body.len() as u64 == *size) {
                return Ok(event);
            }
            match (self.frame().await?, &mut self.partial) {
                (AMQPFrame::Method(_, method), None) => {
                    self.heed_close(&method)?;
                    let has_message = matches!(
                        method,
                        AMQPClass::Basic(basic::AMQPMethod::Deliver(_) | basic::AMQPMethod::Return(_))
                    );
                    let event = Event { method, properties: Default::default(), body: Vec::new() };
                    self.partial = Some((event, if has_message { u64::MAX } else { 0 }));
                }
                (AMQPFrame::Header(_, header), Some((event, size))) => {
                    (event.properties, *size) = (header.properties, header.body_size);
                }
                (AMQPFrame::Body(_, part), Some((event, _))) => event.body.extend(part),
                (AMQPFrame::Heartbeat, _) => {}
                (frame, _) => bail!("the node sends a frame out of place: {frame}"),
            }
        }
    }

    fn heed_close(&mut self, method: &AMQPClass) -> Result<()> {
        match method {
            AMQPClass::Channel(channel::AMQPMethod::Close(close)) => {
                Err(Closed { code: close.reply_code, text: close.reply_text.to_string() }.into())
            }
            AMQPClass::Connection(connection::AMQPMethod::Close(close)) => {
                self.send(AMQPClass::Connection(connection::AMQPMethod::CloseOk(connection::CloseOk {})))?;
                // The node need not wait for that, and nothing here may wait and so forget why it has closed.
                let _ = self.flush().now_or_never();
                Err(Closed { code: close.reply_code, text: close.reply_text.to_string() }.into())
            }
            _ => Ok(()),
        }
    }

    async fn frame(&mut self) -> Result<AMQPFrame> {
        loop {
            let length = frame_len(&self.input[..]).map_or(usize::MAX, |length| length as usize);
            if let Some(bytes) = self.input.get(..length) {
                ensure!(length <= FRAME_MAX, "the node sends a frame of {length} bytes");
                let frame =
                    parse_frame(bytes).map_err(|error| anyhow!("the node sends a bad frame: {error}"))?.1;
                self.input.drain(..length);
                return Ok(frame);
            }
            self.flush().await?;
            self.fill().await?;
        }
    }

    /// Read more, or else put a heartbeat out when one is due.
    async fn fill(&mut self) -> Result<()> {
        self.input.reserve(CHUNK);
        let reading = self.conn.reader.read_buf(&mut self.input);
        let read = match self.heartbeat.is_zero() {
            true => Ok(reading.await),
            false => timeout_at(self.last_written + self.heartbeat / 2, reading).await,
        };
        let Ok(read) = read else {
            ensure!(self.last_read.elapsed() < self.heartbeat * 5 / 2, "the node is silent");
            return self.put(&AMQPFrame::Heartbeat);
        };
        ensure!(read? > 0, "the node has hung up");
        self.last_read = Instant::now();
        Ok(())
    }

    async fn flush(&mut self) -> Result<()> {
        while !self.output.is_empty() {
            let written = self.conn.writer.write(&self.output).await?;
            ensure!(written > 0, "the node has hung up");
            self.output.drain(..written);
            self.last_written = Instant::now();
        }
        Ok(())
    }

    fn send(&mut self, method: AMQPClass) -> Result<()> {
        let channel = if matches!(method, AMQPClass::Connection(_)) { 0 } else { CHANNEL };
        self.put(&AMQPFrame::Method(channel, method))
    }

    fn put(&mut self, frame: &AMQPFrame) -> Result<()> {
        let written = gen_frame(frame)(WriteContext::from(Vec::new()));
        self.output.extend(written.map_err(|error| anyhow!("cannot write {frame}: {error}"))?.write);
        Ok(())
    }
}

/// The node has closed the channel or the connection.
#[derive(Debug, thiserror::Error)]
#[error("{code} {text}")]
pub(crate) struct Closed {
    pub(crate) code: u16,
    pub(crate) text: String,
}
