//! How commands reach nodes. This file is a small NSQ client: one connection, driven by one task. [`http`] asks nodes over HTTP.
//!
//! The caller puts commands into [`Client::out`], waits in [`Client::progress`], which moves bytes both ways, and
//! takes replies with [`Client::take`]. A caller with much to write therefore still reads, and neither side can
//! block the other. Heartbeats are answered on the way.

mod access;
pub(crate) mod copies;
pub(crate) mod headers;
pub(crate) mod http;
mod introduction;
pub(crate) mod node;
mod options;
pub(crate) mod queue_name;
pub(crate) mod queues;
pub(crate) mod show;
mod token;

use std::{
    future::poll_fn,
    io,
    pin::{Pin, pin},
    task::{Context, Poll},
    time::Duration,
};

use anyhow::{anyhow, bail};
use bruit_env::{Conn, real};
use bruit_wire::{
    Endpoint, InvalidEndpoint,
    nsq::{self, FrameDecoder, FrameType, MAGIC_V2, MessageView},
};
use bytes::{Bytes, BytesMut};
use tokio::{
    io::{AsyncReadExt, AsyncWrite},
    runtime::Handle,
    time::{Instant, Sleep, sleep, timeout},
};

pub(super) use self::{
    access::{Access, AccessArgs},
    introduction::Introduction,
    options::Options,
};

/// How long to wait for a connection, and then for the answer to IDENTIFY.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Longest silence to accept from a node: twice the longest heartbeat interval that nodes grant by default.
const SILENCE: Duration = Duration::from_secs(120);
/// How long to listen once nothing can be written any more.
const LINGER: Duration = Duration::from_secs(1);
/// Largest frame to accept, bytes: somewhat above the largest message that a node can be configured to take.
const FRAME_MAX: usize = 64 << 20;
/// Space to reserve for a read, bytes.
const READ_SIZE: usize = 64 << 10;

/// Parse the address where clients connect to a node.
///
/// # Errors
/// The text is not `host:port`.
pub(super) fn address(text: &str) -> Result<Endpoint, InvalidEndpoint> {
    Endpoint::unix(text).map_or_else(|| Endpoint::parse(text, None), Ok)
}

/// A connection that has introduced itself.
#[derive(Debug)]
pub(super) struct Client {
    conn: Conn,
    address: Endpoint,
    received: BytesMut,
    out: Vec<u8>,
    /// Bytes of `out` that are written.
    sent: usize,
    /// Whether a layer may still hold written bytes.
    unflushed: bool,
    /// Why nothing can be written any more.
    broken: Option<io::Error>,
    /// How long the node waits for the answer to a message.
    pub(super) msg_timeout: Duration,
    /// Whether the node has granted headers. Every published body must then begin with a header block.
    pub(super) has_headers: bool,
    heard: Instant,
    /// Fires no later than the silence becomes too long.
    silence: Pin<Box<Sleep>>,
}

/// Anything that a node sends, except heartbeats.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Reply {
    /// The oldest command that expects an answer succeeded.
    Ok,
    /// The node will deliver nothing more.
    CloseWait,
    /// A command was refused, with this code and text.
    Error(String),
    /// A message was delivered.
    Message(Delivery),
}

/// A delivered message.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Delivery {
    /// Identifies the message to the node.
    pub(super) id: [u8; 16],
    /// Its deliveries, this one included.
    pub(super) attempts: u16,
    /// Its header block; empty unless headers were granted.
    pub(super) headers: Bytes,
    pub(super) body: Bytes,
}

impl Client {
    /// Connect to the node at `address` and introduce the client.
    ///
    /// # Errors
    /// A sentence for the user, if nothing answers there, the answer is not NSQ's protocol, or the node refuses.
    pub(super) async fn connect(address: &Endpoint, introduction: &Introduction) -> anyhow::Result<Self> {
        let connected = match timeout(TIMEOUT, connect(address)).await {
            Ok(Ok(conn)) => conn,
            Ok(Err(error)) => return Err(unreachable(address, &error)),
            Err(_) => bail!("cannot reach a node at {address} (no answer within {} s)", TIMEOUT.as_secs()),
        };
        let mut client = Self {
            conn: connected,
            address: address.clone(),
            received: BytesMut::new(),
            out: MAGIC_V2.to_vec(),
            sent: 0,
            unflushed: false,
            broken: None,
            // nsqd's default, until the node has named its own.
            msg_timeout: Duration::from_secs(60),
            has_headers: false,
            heard: Instant::now(),
            silence: Box::pin(sleep(SILENCE)),
        };
        client.introduce(introduction).await?;
        Ok(client)
    }

    /// The buffer for commands, which [`Client::progress`] sends.
    pub(super) fn out(&mut self) -> &mut Vec<u8> {
        &mut self.out
    }

    /// Bytes of commands that are not sent yet.
    pub(super) fn unsent(&self) -> usize {
        self.out.len() - self.sent
    }

    /// Wait until bytes can be read or written, and move them. Dropping the future loses nothing.
    ///
    /// # Errors
    /// The connection is lost, and everything that the node has sent was read.
    pub(super) async fn progress(&mut self) -> anyhow::Result<()> {
        let moved = poll_fn(|cx| {
            let written = self.poll_write(cx);
            // Reading takes precedence: the node's last reply before it closes the connection says why.
            match (self.poll_read(cx), written) {
                (Poll::Ready(read), _) => Poll::Ready(read),
                (Poll::Pending, Poll::Pending) => self.poll_silence(cx),
                (Poll::Pending, written) => written,
            }
        });
        let moved = moved.await;
        moved.map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => self.lost("the node closed it"),
            _ => self.lost(&error.to_string()),
        })
    }

    /// Pending unless bytes were written. An error ends the connection only if the node says nothing more: its last
    /// reply may still be on the way.
    fn poll_write(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.broken.is_some() {
            return Poll::Pending;
        }
        match self.poll_send(cx) {
            Poll::Ready(Err(error)) => {
                self.broken = Some(error);
                self.silence.as_mut().reset(Instant::now() + LINGER);
                Poll::Pending
            }
            sent => sent,
        }
    }

    /// Pending unless bytes were written.
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut moved = false;
        while self.unsent() > 0 {
            let Poll::Ready(written) =
                Pin::new(&mut self.conn.writer).poll_write(cx, &self.out[self.sent..])?
            else {
                break;
            };
            self.sent += written;
            (moved, self.unflushed) = (true, true);
        }
        if self.unsent() == 0 {
            self.out.clear();
            self.sent = 0;
        }
        if self.unflushed && Pin::new(&mut self.conn.writer).poll_flush(cx)?.is_ready() {
            self.unflushed = false;
        }
        if moved { Poll::Ready(Ok(())) } else { Poll::Pending }
    }

    fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.received.reserve(READ_SIZE);
        let read = pin!(self.conn.reader.read_buf(&mut self.received));
        match read.poll(cx)? {
            Poll::Ready(0) => Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into())),
            Poll::Ready(_) => {
                self.heard = Instant::now();
                Poll::Ready(Ok(()))
            }
            Poll::Pending => Poll::Pending,
        }
    }

    /// Fail once the node has been silent for too long: its host is gone without closing the connection.
    fn poll_silence(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.silence.as_mut().poll(cx).is_ready() {
            if let Some(error) = self.broken.take() {
                return Poll::Ready(Err(error));
            }
            let end = self.heard + SILENCE;
            if end <= Instant::now() {
                let seconds = SILENCE.as_secs();
                return Poll::Ready(Err(io::Error::other(format!("nothing has come for {seconds} s"))));
            }
            self.silence.as_mut().reset(end);
        }
        Poll::Pending
    }

    /// Take the next reply, if it has arrived.
    ///
    /// # Errors
    /// The received bytes are not NSQ's protocol.
    pub(super) fn take(&mut self) -> anyhow::Result<Option<Reply>> {
        let Some((kind, frame)) = self.take_frame()? else { return Ok(None) };
        Ok(Some(match (kind, payload(&frame)) {
            (FrameType::Response, b"OK") => Reply::Ok,
            (FrameType::Response, b"CLOSE_WAIT") => Reply::CloseWait,
            (FrameType::Response, other) => {
                bail!("the node at {} sent an unexpected response: {other:?}", self.address)
            }
            (FrameType::Error, text) => Reply::Error(String::from_utf8_lossy(text).into_owned()),
            (FrameType::Message, _) => {
                let message = MessageView::parse_frame(&frame);
                let message = message.ok_or_else(|| self.not_nsq("a message is too short"))?;
                Reply::Message(Delivery {
                    id: *message.id,
                    attempts: message.attempts,
                    headers: frame.slice_ref(message.headers.as_bytes()),
                    body: frame.slice_ref(message.body),
                })
            }
        }))
    }

    /// Wait for the next reply.
    ///
    /// # Errors
    /// As [`Client::take`] and [`Client::progress`].
    pub(super) async fn next(&mut self) -> anyhow::Result<Reply> {
        self.wait_for(Self::take).await
    }

    /// End a subscription, and wait until the node has seen everything that was sent.
    pub(super) async fn close(&mut self) -> anyhow::Result<()> {
        nsq::put_close(&mut self.out);
        while self.next().await? != Reply::CloseWait {}
        Ok(())
    }

    async fn wait_for<T>(&mut self, take: fn(&mut Self) -> anyhow::Result<Option<T>>) -> anyhow::Result<T> {
        loop {
            if let Some(reply) = take(self)? {
                return Ok(reply);
            }
            self.progress().await?;
        }
    }

    /// Take the next frame that is not a heartbeat, if it has arrived.
    fn take_frame(&mut self) -> anyhow::Result<Option<(FrameType, Bytes)>> {
        let decoder = FrameDecoder::new(FRAME_MAX).with_headers();
        while let Some((frame, consumed)) =
            decoder.decode(&self.received).map_err(|error| self.not_nsq(&error.to_string()))?
        {
            let kind = frame.kind;
            let bytes = self.received.split_to(consumed).freeze();
            if bytes != nsq::HEARTBEAT_FRAME[..] {
                return Ok(Some((kind, bytes)));
            }
            nsq::put_nop(&mut self.out);
        }
        Ok(None)
    }

    fn lost(&self, why: &str) -> anyhow::Error {
        anyhow!("the connection to {} is lost: {why}", self.address)
    }

    fn not_nsq(&self, why: &str) -> anyhow::Error {
        anyhow!("what answers at {} does not speak NSQ ({why}): is it the TCP port of a node?", self.address)
    }
}

/// A frame without its size and type.
fn payload(frame: &[u8]) -> &[u8] {
    frame.get(8..).unwrap_or_default()
}

async fn connect(address: &Endpoint) -> io::Result<Conn> {
    let env = real::env(Handle::current(), Handle::current());
    match address.path() {
        Some(path) => env.net.connect_unix(path).await,
        None => env.connect(address.host(), address.port()).await,
    }
}

fn unreachable(address: &Endpoint, error: &io::Error) -> anyhow::Error {
    match error.kind() {
        io::ErrorKind::ConnectionRefused => anyhow!(
            "cannot reach a node at {address} (connection refused): is one running? start it with `bruit serve`"
        ),
        _ => anyhow!("cannot reach a node at {address} ({error})"),
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_types, reason = "the tests play the node")]
mod tests {
    use bruit_wire::{MessageId, nsq::HEARTBEAT_FRAME, nsq::OK_FRAME};
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::{TcpListener, TcpStream},
    };

    use super::{super::fake_node::FakeNode, *};

    /// A client, and the node's end of its connection.
    async fn pair() -> (Client, TcpStream) {
        let (node, introduction) = (FakeNode::start().await, Introduction::new("test/1"));
        let (client, stream) = tokio::join!(Client::connect(&node.address, &introduction), node.accept());
        (client.unwrap(), stream)
    }

    #[tokio::test]
    async fn replies_arrive_in_order_and_heartbeats_are_answered_on_the_way() {
        let (mut client, mut node) = pair().await;
        let mut bytes = BytesMut::new();
        bytes.extend_from_slice(&OK_FRAME);
        bytes.extend_from_slice(&HEARTBEAT_FRAME);
        nsq::put_message(&mut bytes, 7, 1, MessageId::new(1, 2), b"body");
        let mut error = Vec::new();
        nsq::put_frame(&mut error, FrameType::Error, b"E_BAD_TOPIC no");
        bytes.extend_from_slice(&error);
        for byte in bytes.chunks(5) {
            node.write_all(byte).await.unwrap();
        }
        assert_eq!(client.next().await.unwrap(), Reply::Ok);
        let Reply::Message(delivery) = client.next().await.unwrap() else { panic!("a message") };
        assert_eq!((delivery.id, &delivery.body[..]), (MessageId::new(1, 2).to_hex(), b"body".as_slice()));
        assert_eq!(client.next().await.unwrap(), Reply::Error("E_BAD_TOPIC no".to_owned()));

        nsq::put_ready(client.out(), 3);
        while client.unsent() > 0 {
            client.progress().await.unwrap();
        }
        let mut sent = [0; 10];
        node.read_exact(&mut sent).await.unwrap();
        assert_eq!(&sent, b"NOP\nRDY 3\n");
    }

    #[tokio::test]
    async fn a_lost_connection_and_a_foreign_protocol_are_told_apart() {
        let (mut client, node) = pair().await;
        drop(node);
        let error = client.next().await.unwrap_err().to_string();
        assert!(error.contains("is lost: the node closed it"), "{error}");

        let (mut client, mut node) = pair().await;
        node.write_all(b"HTTP/1.1 400 Bad Request\r\n").await.unwrap();
        let error = client.next().await.unwrap_err().to_string();
        assert!(error.contains("does not speak NSQ"), "{error}");
    }

    /// Fails every write, as a connection does that the other side has closed.
    struct Deaf;

    impl AsyncWrite for Deaf {
        fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, _: &[u8]) -> Poll<io::Result<usize>> {
            Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    #[tokio::test]
    async fn the_last_reply_is_read_before_a_failed_write_is_told() {
        let (mut client, mut node) = pair().await;
        let mut refusal = Vec::new();
        nsq::put_frame(&mut refusal, FrameType::Error, b"E_BAD_MESSAGE too big");
        node.write_all(&refusal).await.unwrap();
        client.conn.writer = Box::new(Deaf);
        client.out().extend_from_slice(b"never sent");
        assert_eq!(client.next().await.unwrap(), Reply::Error("E_BAD_MESSAGE too big".to_owned()));
        let error = client.next().await.unwrap_err().to_string();
        assert!(error.ends_with("is lost: broken pipe"), "{error}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_falls_silent_is_given_up() {
        let (mut client, mut node) = pair().await;
        for _ in 0..3 {
            sleep(SILENCE / 2).await;
            node.write_all(&OK_FRAME).await.unwrap();
            assert_eq!(client.next().await.unwrap(), Reply::Ok);
        }
        let began = Instant::now();
        let error = client.next().await.unwrap_err().to_string();
        assert!(error.ends_with("nothing has come for 120 s"), "{error}");
        assert_eq!(began.elapsed(), SILENCE);
    }

    #[tokio::test]
    async fn nobody_there_is_said_with_what_to_do() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().into();
        drop(listener);
        let error = Client::connect(&address, &Introduction::new("test/1")).await.unwrap_err().to_string();
        assert_eq!(
            error,
            format!(
                "cannot reach a node at {address} (connection refused): is one running? start it with `bruit serve`"
            )
        );
    }
}
