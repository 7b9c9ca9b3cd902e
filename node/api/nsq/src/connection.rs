//! A connection and its one task. The task reads commands, stages publishes, applies answers, takes messages and
//! writes, as long as any of these makes progress. Then it sleeps on one waker for all of them.
//!
//! `commands` executes the commands, `authorize` checks them, and `upgrade` adds TLS and compression.
//!
//! Reading and writing are polled together. Otherwise, a client that writes FINs without reading and a node that
//! only writes would block each other.

mod authorize;
mod commands;
mod establish;
mod upgrade;

use std::{
    cell::RefCell,
    io,
    pin::Pin,
    sync::{Arc, atomic::Ordering},
    task::{Context, Poll},
    time::Duration,
};

use bruit_access::places::Place;
use bruit_broker::{Broker, Topic, millis};
use bruit_cluster::MeshHandle;
use bruit_delivery::{client::Client, queue::delivery::Want};
use bruit_env::{AlignedBuf, BoxFut, Conn, Ends, exit::Exit};
use bruit_layers::Layered;
use bruit_queues::{Pipeline, PublishRouter};
use bruit_relay::{Relays, Subscription};
use bruit_wire::{
    nsq::{self, ClientError, Decoder, FrameType, Need},
    trunk,
    trust::ClientAddress,
};
use bytes::{Buf, Bytes, BytesMut};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWriteExt, ReadBuf},
    time::{Instant, Sleep},
};

use self::{
    authorize::Authorization,
    establish::Establishing,
    upgrade::{FirstDelivery, Upgrade},
};
use super::{
    deadlines::{Deadlines, Due},
    outbox::Outbox,
    session::{ServerFacts, Session},
};

/// Size of the read buffer shared by all connections of a thread, bytes.
const SCRATCH: usize = 256 * 1024;
/// Most bytes of an incomplete command that are moved into that buffer.
const BEGUN_MAX: usize = 64 * 1024;
/// Reads per turn, before other connections get theirs.
const READS_PER_TURN: usize = 4;
/// No messages are taken while this many bytes wait for the socket.
const OUTPUT_MAX: usize = 512 * 1024;
/// The limit on a client's output while all clients together have too much output waiting. At least one message is taken when
/// nothing waits.
const OUTPUT_TIGHT: usize = 16 * 1024;
/// No commands are read while this many bytes wait for the socket: the client does not read its answers.
const OUTPUT_BACKED_UP: usize = 2 * OUTPUT_MAX;
/// No commands are read while this many answers are owed.
const OWED_MAX: usize = 64 * 1024;
/// No commands are read while this many bytes of a client's publishes are on their way to homes.
const FORWARDED_MAX: usize = 8 * 1024 * 1024;
/// After a fatal error: how long the client may go on sending, and how much of that is read. Closing at once could
/// reset the connection before the client has read the error.
const LINGER: Duration = Duration::from_secs(1);
const LINGER_MAX: usize = 1024 * 1024;

thread_local! {
    static READ: RefCell<AlignedBuf> = RefCell::new(AlignedBuf::on_demand(SCRATCH));
}

/// Why the task ends.
#[derive(Debug, PartialEq, Eq)]
enum End {
    /// Close at once.
    Close,
    /// An error frame was sent: give the client time to read it.
    Linger,
    /// The caller speaks something else.
    Other(Other),
}

/// What else comes on the clients' port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Other {
    /// Another node opens a trunk.
    Trunk,
    Amqp,
    /// NSQ's clients begin without TLS, so this is `amqps://`.
    AmqpOverTls,
}

/// The parts of a node that clients use.
#[derive(Clone)]
pub struct Parts {
    pub broker: Arc<Broker>,
    pub relays: Arc<Relays>,
    pub mesh: MeshHandle,
    pub homes: Arc<bruit_homes::Homes>,
    pub amqp: ServeAmqp,
}

/// Serves a connection that speaks AMQP, over TLS if the flag says so. It keeps the place until it has ended.
pub type ServeAmqp = Arc<dyn Fn((Conn, Ends), bool, Arc<Place>) -> BoxFut<'static, ()> + Send + Sync>;

#[derive(derive_more::Debug)]
#[debug("Connection {{ client: {client:?}, .. }}")]
struct Connection {
    broker: Arc<Broker>,
    relays: Arc<Relays>,
    mesh: MeshHandle,
    router: Arc<PublishRouter>,
    client: Arc<Client>,
    place: Arc<Place>,
    facts: Arc<ServerFacts>,
    session: Session,
    authorization: Authorization,
    conn: Conn,
    upgrade: Upgrade,
    /// The layers between this connection and the socket.
    layers: Option<Layered>,
    /// Set instead once other threads run the layers. They stop when it is dropped.
    offloaded: Option<Exit>,
    decoder: Decoder,
    opened: bool,
    /// The incomplete command received so far, or commands that wait for room.
    input: BytesMut,
    /// Bytes of `input` already reported to the broker.
    input_counted: usize,
    /// Bytes of output already reported to the broker.
    output_counted: usize,
    need: Option<Need>,
    /// `input` may hold whole commands, for which there was no room.
    blocked: bool,
    outbox: Outbox,
    deadlines: Deadlines,
    timer: Pin<Box<Sleep>>,
    topic: Option<Arc<Topic>>,
    published: u64,
    /// `None` until it publishes to a topic that has a home or routes.
    pipeline: Option<Box<Pipeline>>,
    subscription: Option<Subscription>,
    establishing: Establishing,
    first_delivery: FirstDelivery,
    sampler: u64,
    /// Nothing more is read, and the connection ends once everything owed is written.
    ending: bool,
}

/// Serve a connection until it ends. If the caller turns out to speak something else, return the connection instead.
pub(super) async fn run(
    Parts { broker, relays, mesh, .. }: Parts,
    router: Arc<PublishRouter>,
    client: Arc<Client>,
    place: Arc<Place>,
    facts: Arc<ServerFacts>,
    seed: u64,
    (conn, address): (Conn, ClientAddress),
) -> Option<(Other, Conn)> {
    let authorization = Authorization::new(&facts, address);
    let session = Session::new(Arc::clone(&facts), authorization.is_trusted());
    client.msg_timeout.store(clamp(session.msg_timeout), Ordering::Relaxed);
    client.locate(&facts.location, "", "", false);
    let deadlines = Deadlines::new(Instant::now(), session.heartbeat.unwrap_or_default(), &facts.limits);
    let timer = Box::pin(tokio::time::sleep_until(deadlines.next().unwrap_or_else(Instant::now)));
    let mut connection = Connection {
        broker,
        relays,
        mesh,
        router,
        client,
        place,
        facts,
        session,
        authorization,
        conn,
        upgrade: Upgrade::None,
        layers: None,
        offloaded: None,
        decoder: Decoder::new(),
        opened: false,
        input: BytesMut::new(),
        input_counted: 0,
        output_counted: 0,
        need: None,
        blocked: false,
        outbox: Outbox::default(),
        deadlines,
        timer,
        topic: None,
        published: 0,
        pipeline: None,
        subscription: None,
        establishing: Establishing::Not,
        first_delivery: FirstDelivery::Now,
        sampler: seed.max(1),
        ending: false,
    };
    let end = std::future::poll_fn(|cx| connection.poll(cx)).await;
    let other =
        if let Ok(End::Other(other)) = end { Some((other, connection.take_socket(other))) } else { None };
    connection.leave();
    if end == Ok(End::Linger) {
        connection.linger().await;
    }
    other
}

impl Connection {
    /// Do everything that can be done now. An error means that the socket has failed and the connection is gone.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<End, ()>> {
        self.client.signal.register(cx);
        if self.client.is_closing() {
            if self.is_answered() {
                return Poll::Ready(Ok(End::Linger));
            }
            self.ending = true;
        }
        if self.facts.gate.is_closed() && self.opened && !self.ending {
            self.refuse_stranger();
        }
        let mut reads = 0;
        loop {
            self.offload_layers();
            let mut progressed = self.hear(cx);
            if !self.ending {
                let Ok(read) = self.read(cx) else { return Poll::Ready(Err(())) };
                if !self.opened
                    && let Some(other) = self.input.first_chunk().and_then(|it| self.other_protocol(it))
                {
                    return Poll::Ready(Ok(End::Other(other)));
                }
                progressed |= read;
                reads += usize::from(read);
            }
            progressed |= self.poll_establishing(cx);
            progressed |= self.settle(cx);
            progressed |= !self.ending && self.deliver(cx);
            let Ok(wrote) = self.write(cx) else { return Poll::Ready(Err(())) };
            progressed |= wrote;
            progressed |= self.upgrade.is_some() && self.advance_upgrade();
            if !progressed {
                break;
            }
            if reads >= READS_PER_TURN {
                // Let other connections have their turn before this one continues.
                cx.waker().wake_by_ref();
                break;
            }
        }
        self.count_published();
        self.count_output();
        if self.ending && !self.outbox.waits() && self.outbox.owed() == 0 {
            return Poll::Ready(Ok(End::Linger));
        }
        self.check_time(cx)
    }

    /// What a connection that begins with these bytes is, unless it is left to NSQ.
    fn other_protocol(&self, magic: &[u8; 4]) -> Option<Other> {
        match magic {
            &trunk::MAGIC => Some(Other::Trunk),
            b"AMQP" => Some(Other::Amqp),
            // A TLS record with a handshake.
            [0x16, 0x03, ..] if self.facts.acceptor.is_some() => Some(Other::AmqpOverTls),
            _ => None,
        }
    }

    /// Take the socket, with whatever was read. A trunk begins after its magic.
    fn take_socket(&mut self, other: Other) -> Conn {
        let Conn { reader, writer } = std::mem::take(&mut self.conn);
        let from = if other == Other::Trunk { trunk::MAGIC.len() } else { 0 };
        let read_ahead = io::Cursor::new(self.input.split_off(from));
        Conn { reader: Box::new(AsyncReadExt::chain(read_ahead, reader)), writer }
    }

    /// Whether the client has the answers to everything that it published.
    fn is_answered(&self) -> bool {
        // Do not wait for a consumer that does not read its messages.
        self.outbox.owed() == 0 && (self.subscription.is_some() || !self.outbox.waits())
    }

    /// Read once, and take the received commands. Return whether anything happened.
    fn read(&mut self, cx: &mut Context<'_>) -> Result<bool, ()> {
        if self.is_backed_up() || self.upgrade.holds_reading() {
            if self.outbox.forwarded() > 0 {
                // The client is not silent: it waits for a home.
                self.deadlines.command(Instant::now());
            }
            return Ok(false);
        }
        // Leave further publishes in the socket. What is read counts as unfinished input, and too much of that ends connections.
        if self.topic.is_some() && self.broker.commits().throttle_publisher(&self.client.signal) {
            self.blocked = !self.input.is_empty();
            self.deadlines.command(Instant::now());
            self.count_input();
            return Ok(self.ending);
        }
        if std::mem::take(&mut self.blocked) {
            self.take_input();
            if self.blocked || self.ending {
                // The client is not silent: the node makes it wait.
                self.deadlines.command(Instant::now());
                self.count_input();
                return Ok(self.ending);
            }
        }
        // All connections of a thread share the read buffer, so that idle connections hold none.
        READ.with_borrow_mut(|scratch| {
            let scratch = scratch.as_mut_slice();
            // Leave room for the start of an incomplete command: it is cheaper to move than everything that follows.
            let begun = if self.input.len() <= BEGUN_MAX { self.input.len() } else { 0 };
            let mut buffer = ReadBuf::new(&mut scratch[begun..]);
            match Pin::new(&mut self.conn.reader).poll_read(cx, &mut buffer) {
                Poll::Pending => {
                    // Commands that waited for room have been taken in the meantime.
                    if self.input_counted != self.input.len() {
                        self.count_input();
                    }
                    return Ok(self.ending);
                }
                Poll::Ready(Err(_)) => return self.broken(),
                Poll::Ready(Ok(())) if buffer.filled().is_empty() => return self.hung_up(),
                Poll::Ready(Ok(())) => {}
            }
            if self.upgrade.is_some() {
                // Readable data shows that the handshake has ended.
                self.advance_upgrade();
            }
            if self.input.len() == begun && buffer.filled().len() >= begun {
                let end = begun + buffer.filled().len();
                scratch[..begun].copy_from_slice(&std::mem::take(&mut self.input));
                let taken = self.take_commands(&scratch[..end]);
                self.input.extend_from_slice(&scratch[taken..end]);
            } else {
                self.input.extend_from_slice(buffer.filled());
                self.take_input();
            }
            self.count_input();
            Ok(true)
        })
    }

    /// Report unfinished input to the broker. Fail if all connections together hold too much of it.
    fn count_input(&mut self) {
        let now = self.input.len();
        let before = std::mem::replace(&mut self.input_counted, now);
        self.deadlines.begun(Instant::now(), now > 0 && !self.blocked);
        if before != now && self.broker.connections().track_unfinished_input(before, now) {
            let text = "too many unfinished commands on this node, try again later".into();
            self.fail(&ClientError { code: "E_INVALID", text, fatal: true });
        }
    }

    /// Report waiting output to the broker.
    fn count_output(&mut self) {
        let now = self.output();
        let before = std::mem::replace(&mut self.output_counted, now);
        if before != now {
            self.broker.connections().track_output(before, now);
        }
    }

    /// Bytes waiting for the client to read them.
    fn output(&self) -> usize {
        self.outbox.bytes() + self.layers.as_ref().map_or(0, Layered::waiting)
    }

    fn is_backed_up(&self) -> bool {
        let forwarded = self.outbox.forwarded();
        let has_forwarded_enough = forwarded >= FORWARDED_MAX || (forwarded > 0 && self.router.is_crowded());
        self.output() >= OUTPUT_BACKED_UP || self.outbox.owed() >= OWED_MAX || has_forwarded_enough
    }

    /// Take the commands in [`Self::input`].
    fn take_input(&mut self) {
        let mut input = std::mem::take(&mut self.input);
        let taken = self.take_commands(&input);
        input.advance(taken);
        if !input.is_empty() {
            // A small rest must not keep the memory of a large command, which no budget counts any more.
            self.input = if input.len() < taken / 4 { input[..].into() } else { input };
        }
    }

    /// Handle the end of the client's input. The client may still read what it is owed.
    fn hung_up(&mut self) -> Result<bool, ()> {
        let interrupted = self.need.and_then(|need| need.interrupted()).filter(|_| !self.input.is_empty());
        if interrupted.is_none() && (self.outbox.owed() == 0 || self.subscription.is_some()) {
            return Err(());
        }
        if let Some(error) = interrupted {
            self.fail(&error);
        }
        self.ending = true;
        Ok(true)
    }

    /// Send an error to the client. A fatal one ends the connection once it is written.
    fn fail(&mut self, error: &ClientError) {
        if !error.is_silent() {
            self.reply(FrameType::Error, error.to_string().as_bytes());
        }
        self.ending |= error.fatal;
    }

    fn reply(&mut self, kind: FrameType, body: &[u8]) {
        let mut frame = Vec::new();
        nsq::put_frame(&mut frame, kind, body);
        self.outbox.reply(frame.into());
    }

    /// Answer publishes that are now durable.
    fn settle(&mut self, cx: &mut Context<'_>) -> bool {
        let commits = self.broker.commits();
        match self.outbox.settle(cx, commits.settled(), |ticket| commits.outcome(ticket)) {
            Ok(progressed) => progressed,
            Err(error) => {
                self.outbox.forget_owed();
                self.fail(&error);
                true
            }
        }
    }

    /// Take messages while the client is ready for them.
    fn deliver(&mut self, cx: &mut Context<'_>) -> bool {
        let output = self.output();
        let subscribed = self.subscription.as_ref().filter(|_| self.outbox.takes_messages());
        let Some(subscription) = subscribed else { return false };
        if !self.first_delivery.poll_due(cx) {
            return false;
        }
        let room = if self.broker.connections().is_output_tight() { OUTPUT_TIGHT } else { OUTPUT_MAX };
        let rate = self.session.sample_rate;
        let sampler = &mut self.sampler;
        // Off by one as in nsqd: rate r passes r + 1 of a hundred (protocol.md, "Delivery").
        let mut sample = || next_random(sampler) % 100 <= u64::from(rate);
        let want = Want {
            whole_keys: false,
            client: self.client.id,
            messages: self.session.ready.saturating_sub(self.client.in_flight()),
            bytes: room.saturating_sub(output),
            timeout: clamp(self.session.msg_timeout),
            sample: if rate > 0 { Some(&mut sample) } else { None },
        };
        let before = self.outbox.frames.len();
        let taken = subscription.take(want, &mut self.outbox.frames);
        for slice in self.outbox.frames.range_mut(before..).filter(|slice| nsq::has_headers(slice)) {
            if !(self.session.has_headers && nsq::are_headers_intact(slice)) {
                *slice = nsq::without_headers(slice).freeze();
            }
        }
        self.outbox.count_from(before);
        taken > 0
    }

    fn write(&mut self, cx: &mut Context<'_>) -> Result<bool, ()> {
        if !self.outbox.waits() {
            return Ok(false);
        }
        let wrote = match self.outbox.poll_write(cx, &mut *self.conn.writer) {
            Poll::Ready(Ok(wrote)) => wrote,
            Poll::Ready(Err(_)) => return Err(()),
            Poll::Pending => false,
        };
        let waits = self.outbox.waits();
        if waits || wrote {
            self.deadlines.output(Instant::now(), waits, wrote);
        }
        Ok(wrote)
    }

    /// Send heartbeats, and give up clients that are silent or stuck.
    fn check_time(&mut self, cx: &mut Context<'_>) -> Poll<Result<End, ()>> {
        while let Some(next) = self.deadlines.next() {
            if self.timer.deadline() != next && (next < self.timer.deadline() || self.timer.is_elapsed()) {
                self.timer.as_mut().reset(next);
            }
            if self.timer.as_mut().poll(cx).is_pending() {
                return Poll::Pending;
            }
            match self.deadlines.due(Instant::now()) {
                None => self.timer.as_mut().reset(next),
                Some(Due::Heartbeat) => {
                    if self.outbox.owed() > 0 {
                        // The client is not silent: it waits for a response, perhaps for hours.
                        self.deadlines.command(Instant::now());
                    }
                    if !self.ending && self.review_subscription() {
                        if self.ending {
                            return Poll::Ready(self.write(cx).map(|_| End::Linger));
                        }
                        // The next turn waits for a server's answer.
                        cx.waker().wake_by_ref();
                    }
                    self.outbox.send(Bytes::from_static(&nsq::HEARTBEAT_FRAME));
                    if self.write(cx).is_err() {
                        return Poll::Ready(Err(()));
                    }
                }
                Some(Due::Stuck) => return Poll::Ready(Ok(End::Close)),
                Some(Due::Silent) => {
                    let error = self.need.and_then(|need| need.interrupted()).filter(|_| self.opened);
                    let Some(error) = error else { return Poll::Ready(Ok(End::Close)) };
                    return self.give_up(&error, cx);
                }
            }
        }
        Poll::Pending
    }

    /// Send the error, as far as the socket accepts it now, and end.
    fn give_up(&mut self, error: &ClientError, cx: &mut Context<'_>) -> Poll<Result<End, ()>> {
        self.fail(error);
        Poll::Ready(self.write(cx).map(|_| End::Linger))
    }

    /// Take the connection off its channel. Messages that it had in flight are delivered again at once.
    fn leave(&mut self) {
        self.count_published();
        self.input = BytesMut::new();
        self.count_input();
        let counted = std::mem::take(&mut self.output_counted);
        self.broker.connections().track_output(counted, 0);
        if let Some(subscription) = self.subscription.take() {
            subscription.leave();
        }
        self.broker.connections().disconnect(&self.client);
    }

    /// Close the sending side, and read for a moment what the client still sends.
    async fn linger(mut self) {
        let drain = async {
            // An error means that the client is gone, so there is nothing to wait for.
            if self.conn.writer.shutdown().await.is_err() {
                return;
            }
            let mut sink = [0; 4096];
            let mut left = LINGER_MAX;
            while left > 0 {
                match self.conn.reader.read(&mut sink).await {
                    Ok(0) | Err(_) => return,
                    Ok(read) => left = left.saturating_sub(read),
                }
            }
        };
        // A time-out is as good an end as any.
        drop(tokio::time::timeout(LINGER, drain).await);
    }
}

fn clamp(duration: Duration) -> u32 {
    u32::try_from(millis(duration)).unwrap_or(u32::MAX)
}

/// A step of xorshift: sampling needs spread, not secrecy.
const fn next_random(state: &mut u64) -> u64 {
    *state ^= *state << 13;
    *state ^= *state >> 7;
    *state ^= *state << 17;
    *state
}

/// Whether accepting failed because the node is out of some resource; used by the listener.
pub(super) fn is_shortage(error: &io::Error) -> bool {
    !matches!(error.kind(), io::ErrorKind::ConnectionAborted | io::ErrorKind::ConnectionReset)
}
