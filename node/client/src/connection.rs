//! One connection in NSQ's protocol, driven by one task. It works with any nsqd. Most programs want a [`Client`](crate::Client).
//!
//! The caller puts commands into [`Connection::out`], waits in [`Connection::progress`], which moves bytes both ways, and
//! takes replies with [`Connection::take`]. A caller with much to write therefore still reads, and neither side can
//! block the other. Heartbeats are answered on the way.

mod introduction;

use std::{
    future::poll_fn,
    io,
    pin::{Pin, pin},
    task::{Context, Poll},
    time::Duration,
};

use bruit_env::Conn;
use bruit_fetch::Dialer;
use bruit_wire::{
    Endpoint,
    nsq::{self, FrameDecoder, FrameType, MessageView},
};
use bytes::{Bytes, BytesMut};
use serde_json::Value;
use tokio::{
    io::{AsyncReadExt, AsyncWrite},
    time::{Instant, Sleep, sleep},
};

pub use self::introduction::{DEFLATE_LEVEL, Introduction, Tls};
use crate::error::{Error, Result};

/// Longest silence to accept from a node: twice the longest heartbeat interval that nodes grant by default.
const SILENCE: Duration = Duration::from_secs(120);
/// How long to listen once nothing can be written any more.
const LINGER: Duration = Duration::from_secs(1);
/// Largest frame to accept, bytes: somewhat above the largest message that a node can be configured to take.
const FRAME_MAX: usize = 64 << 20;
/// Space to reserve for a read, bytes.
const READ_SIZE: usize = 64 << 10;

/// A connection that has introduced itself.
#[derive(Debug)]
pub struct Connection {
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
    pub msg_timeout: Duration,
    /// Whether the node has granted headers. Every published body must then begin with a header block.
    pub has_headers: bool,
    /// The node's answer to IDENTIFY.
    pub granted: Value,
    token: Token,
    heard: Instant,
    /// Fires no later than the silence becomes too long.
    silence: Pin<Box<Sleep>>,
}

/// The token that the node has got last.
#[derive(derive_more::Debug)]
// It must not appear in logs.
#[debug("Token")]
struct Token(Option<String>);

/// Anything that a node sends, except heartbeats.
#[derive(Debug, PartialEq, Eq)]
pub enum Reply {
    /// The oldest command that expects an answer succeeded.
    Ok,
    /// The node will deliver nothing more.
    CloseWait,
    /// A command was refused, with this code and text.
    Error(String),
    /// A message was delivered.
    Message(Received),
}

/// A delivered message.
#[derive(Debug, PartialEq, Eq)]
pub struct Received {
    /// Identifies the message to the node.
    pub id: [u8; 16],
    /// Its deliveries, this one included.
    pub attempts: u16,
    /// When it was published, in nanoseconds since 1970.
    pub timestamp: i64,
    /// Its header block; empty unless headers were granted.
    pub headers: Bytes,
    pub body: Bytes,
}

impl Connection {
    /// Connect to the node at `address` and introduce the client.
    ///
    /// # Errors
    /// Nothing answers there, the answer is not NSQ's protocol, or the node refuses.
    #[bruit_env::compiled_once]
    pub async fn open(dialer: &Dialer, address: &Endpoint, introduction: &Introduction) -> Result<Self> {
        let (conn, granted) = introduction::introduce(dialer, address, introduction).await?;
        Ok(Self { token: Token(introduction.token.clone()), ..Self::over(conn, address, granted) })
    }

    fn over(conn: Conn, address: &Endpoint, granted: Value) -> Self {
        Self {
            conn,
            address: address.clone(),
            received: BytesMut::new(),
            out: Vec::new(),
            sent: 0,
            unflushed: false,
            broken: None,
            // A server that names none has nsqd's default.
            msg_timeout: Duration::from_millis(granted["msg_timeout"].as_u64().unwrap_or(60_000)),
            has_headers: granted["headers"] == true,
            granted,
            token: Token(None),
            heard: Instant::now(),
            silence: Box::pin(sleep(SILENCE)),
        }
    }

    /// The bare stream of a connection that has just been opened, for a caller that passes bytes on.
    pub fn into_stream(self) -> Conn {
        debug_assert!(self.received.is_empty() && self.out.is_empty(), "they would be lost");
        self.conn
    }

    /// Whether the node takes another token on this connection.
    pub fn has_reauth(&self) -> bool {
        self.granted["reauth"] == true
    }

    /// Send the `current` token if it is new, so that the connection outlasts the old one.
    pub fn renew_token(&mut self, current: Option<String>) {
        let is_new = |token: &String| !token.is_empty() && self.token.0.as_ref() != Some(token);
        if let Some(token) = current.filter(is_new).filter(|_| self.has_reauth()) {
            nsq::put_reauth(&mut self.out, token.as_bytes());
            self.token = Token(Some(token));
        }
    }

    /// The buffer for commands, which [`Connection::progress`] sends.
    pub fn out(&mut self) -> &mut Vec<u8> {
        &mut self.out
    }

    /// When something has last come from the node. Writing proves nothing: the kernel takes bytes for a host that is gone.
    pub(crate) const fn heard(&self) -> Instant {
        self.heard
    }

    /// Bytes of commands that are not sent yet.
    pub fn unsent(&self) -> usize {
        self.out.len() - self.sent
    }

    /// Wait until bytes can be read or written, and move them. Dropping the future loses nothing.
    ///
    /// # Errors
    /// The connection is lost, and everything that the node has sent was read.
    pub async fn progress(&mut self) -> Result<()> {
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
    pub fn take(&mut self) -> Result<Option<Reply>> {
        let Some((kind, frame)) = self.take_frame()? else { return Ok(None) };
        Ok(Some(match (kind, payload(&frame)) {
            (FrameType::Response, b"OK") => Reply::Ok,
            (FrameType::Response, b"CLOSE_WAIT") => Reply::CloseWait,
            (FrameType::Response, other) => {
                return Err(self.not_nsq(&format!("it has sent the response {other:?}")));
            }
            (FrameType::Error, text) => Reply::Error(String::from_utf8_lossy(text).into_owned()),
            (FrameType::Message, _) => {
                let message = MessageView::parse_frame(&frame);
                let message = message.ok_or_else(|| self.not_nsq("a message is too short"))?;
                Reply::Message(Received {
                    id: *message.id,
                    attempts: message.attempts,
                    timestamp: message.timestamp,
                    headers: frame.slice_ref(message.headers.as_bytes()),
                    body: frame.slice_ref(message.body),
                })
            }
        }))
    }

    /// Wait for the next reply.
    ///
    /// # Errors
    /// As [`Connection::take`] and [`Connection::progress`].
    pub async fn next(&mut self) -> Result<Reply> {
        loop {
            if let Some(reply) = self.take()? {
                return Ok(reply);
            }
            self.progress().await?;
        }
    }

    /// End a subscription, and wait until the node has seen everything that was sent.
    ///
    /// # Errors
    /// As [`Connection::next`].
    pub async fn close(&mut self) -> Result<()> {
        nsq::put_close(&mut self.out);
        loop {
            match self.next().await? {
                Reply::CloseWait => break,
                // It was on its way.
                Reply::Message(message) if self.has_headers => nsq::put_unseen(&mut self.out, &message.id),
                _ => {}
            }
        }
        while self.unsent() > 0 {
            self.progress().await?;
        }
        Ok(())
    }

    /// Take the next frame that is not a heartbeat, if it has arrived.
    fn take_frame(&mut self) -> Result<Option<(FrameType, Bytes)>> {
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

    fn lost(&self, why: &str) -> Error {
        Error::lost(&self.address, why)
    }

    fn not_nsq(&self, why: &str) -> Error {
        Error::not_nsq(&self.address, why)
    }
}

/// A frame without its size and type.
fn payload(frame: &[u8]) -> &[u8] {
    frame.get(8..).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use bruit_wire::{MessageId, nsq::HEARTBEAT_FRAME, nsq::OK_FRAME};
    use tokio::io::{AsyncWriteExt, DuplexStream, duplex, split};

    use super::*;

    /// A client, and the node's end of its connection.
    fn pair() -> (Connection, DuplexStream) {
        let (client, node) = duplex(4096);
        let (reader, writer) = split(client);
        let conn = Conn { reader: Box::new(reader), writer: Box::new(writer) };
        (Connection::over(conn, &Endpoint::new("node", 1).unwrap(), Value::Null), node)
    }

    #[tokio::test]
    async fn replies_arrive_in_order_and_heartbeats_are_answered_on_the_way() {
        let (mut client, mut node) = pair();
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
        let (mut client, node) = pair();
        drop(node);
        let error = client.next().await.unwrap_err().to_string();
        assert!(error.contains("is lost: the node closed it"), "{error}");

        let (mut client, mut node) = pair();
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
        let (mut client, mut node) = pair();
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
        let (mut client, mut node) = pair();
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
}
