//! A client of the simulated node: the NSQ protocol and single HTTP requests, over turmoil's sockets.

use std::{fmt, io, time::Duration};

use bruit_turmoil::world::{HTTP_PORT, TCP_PORT};
use bruit_wire::{
    MessageId,
    nsq::{self, FrameDecoder, FrameType, MessageView},
};
use bytes::{Buf, BytesMut};
use serde_json::Value;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::timeout,
};
use turmoil::net::TcpStream;

/// Largest frame or HTTP answer that a client takes, bytes.
const ANSWER_LEN_MAX: usize = 1 << 20;

/// How long one request may take.
pub const TIMEOUT: Duration = Duration::from_secs(2);

/// A connection without even a heartbeat for this long is lost.
const SILENCE: Duration = Duration::from_secs(4);

/// One connection. Its time limit bounds every wait for an answer.
#[derive(Debug)]
pub struct Client {
    stream: TcpStream,
    input: BytesMut,
    time_limit: Duration,
    granted_msg_timeout: Duration,
}

/// What a client asks for in IDENTIFY.
#[derive(Debug, Clone, Copy)]
pub struct Identify {
    /// How long a message may stay unanswered, at least 1 s.
    pub msg_timeout: Duration,
    /// How often the node sends a heartbeat, at least 1 s.
    pub heartbeat: Duration,
}

/// A message as a consumer receives it.
#[derive(Debug)]
pub struct Message {
    /// Its id.
    pub id: MessageId,
    /// Its delivery count.
    pub attempts: u16,
    /// Its time stamp, nanoseconds since 1970.
    pub timestamp: i64,
    /// Its body.
    pub body: Vec<u8>,
}

impl Message {
    /// Read the payload of a frame.
    ///
    /// # Errors
    /// When it is not a message.
    pub fn read(payload: &[u8]) -> io::Result<Self> {
        let view = MessageView::parse_payload(payload).ok_or(io::ErrorKind::InvalidData)?;
        let id = MessageId::from_hex(view.id).ok_or(io::ErrorKind::InvalidData)?;
        Ok(Self { id, attempts: view.attempts, timestamp: view.timestamp, body: view.body.to_vec() })
    }
}

impl Client {
    /// Connect to `host` and send IDENTIFY.
    ///
    /// # Errors
    /// When the node is not there, does not answer within `time_limit`, or refuses.
    pub async fn connect(host: &str, time_limit: Duration, identify: Identify) -> io::Result<Self> {
        let stream = bounded(time_limit, TcpStream::connect((host, TCP_PORT))).await?;
        let mut client =
            Self { stream, input: BytesMut::new(), time_limit, granted_msg_timeout: identify.msg_timeout };
        let identify = serde_json::json!({
            "client_id": "sim",
            "feature_negotiation": true,
            "msg_timeout": identify.msg_timeout.as_millis(),
            "heartbeat_interval": identify.heartbeat.as_millis(),
        });
        let mut out = nsq::MAGIC_V2.to_vec();
        nsq::put_identify(&mut out, identify.to_string().as_bytes());
        client.send(&out).await?;
        let (kind, body) = client.answer().await?;
        let granted: Value = serde_json::from_slice(&body).map_err(|_| refused(kind, &body))?;
        if let Some(millis) = granted["msg_timeout"].as_u64() {
            client.granted_msg_timeout = Duration::from_millis(millis);
        }
        Ok(client)
    }

    /// Return the message timeout that the node granted.
    pub fn granted_msg_timeout(&self) -> Duration {
        self.granted_msg_timeout
    }

    /// Return how long the client waits for an answer.
    pub fn time_limit(&self) -> Duration {
        self.time_limit
    }

    /// Send whole commands.
    ///
    /// # Errors
    /// When the connection is lost, or the node takes nothing within the client's time limit.
    pub async fn send(&mut self, commands: &[u8]) -> io::Result<()> {
        bounded(self.time_limit, self.stream.write_all(commands)).await
    }

    /// Send the commands that `put` writes.
    pub(crate) async fn tell(&mut self, put: impl FnOnce(&mut Vec<u8>)) -> io::Result<()> {
        let mut out = Vec::new();
        put(&mut out);
        self.send(&out).await
    }

    /// Send the command that `put` writes. Fails unless the answer is `OK`.
    pub(crate) async fn ask(&mut self, put: impl FnOnce(&mut Vec<u8>)) -> io::Result<()> {
        self.tell(put).await?;
        match self.answer().await? {
            (FrameType::Response, body) if body == b"OK" => Ok(()),
            (kind, body) => Err(refused(kind, &body)),
        }
    }

    /// Wait for the next frame, and return it if it is a message. Any other frame is answered like a heartbeat.
    pub(crate) async fn message(&mut self) -> io::Result<Option<Message>> {
        match bounded(SILENCE, self.frame()).await? {
            (FrameType::Message, payload) => Message::read(&payload).map(Some),
            _ => self.tell(nsq::put_nop).await.map(|()| None),
        }
    }

    /// Wait for the next frame. If it is a message, finish it and return its body.
    pub(crate) async fn take(&mut self) -> io::Result<Option<Vec<u8>>> {
        let Some(message) = self.message().await? else { return Ok(None) };
        self.tell(|out| nsq::put_finish(out, &message.id.to_hex())).await?;
        Ok(Some(message.body))
    }

    /// Wait for the next frame that is not a heartbeat. Heartbeats are answered.
    ///
    /// # Errors
    /// When the connection is lost, or no other frame comes within the client's time limit.
    pub async fn answer(&mut self) -> io::Result<(FrameType, Vec<u8>)> {
        bounded(self.time_limit, async {
            loop {
                let (kind, body) = self.frame().await?;
                if kind != FrameType::Response || body != b"_heartbeat_" {
                    return Ok((kind, body));
                }
                self.stream.write_all(b"NOP\n").await?;
            }
        })
        .await
    }

    /// Wait for the next frame of any kind, without a time limit. Cancelling the wait loses nothing.
    ///
    /// # Errors
    /// When the connection is lost, or the input is not NSQ.
    pub async fn frame(&mut self) -> io::Result<(FrameType, Vec<u8>)> {
        loop {
            let decoded = FrameDecoder::new(ANSWER_LEN_MAX).decode(&self.input);
            if let Some((frame, consumed)) = decoded.map_err(io::Error::other)? {
                let (kind, body) = (frame.kind, frame.body.to_vec());
                self.input.advance(consumed);
                return Ok((kind, body));
            }
            if self.stream.read_buf(&mut self.input).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }
}

/// Return the JSON that `host` answers to `GET path`.
///
/// # Errors
/// When the node is not there, does not answer in time, or answers anything but JSON.
pub async fn get_json(host: &str, path: &str) -> io::Result<Value> {
    match http("GET", host, path).await? {
        (200, body) => serde_json::from_slice(&body).map_err(io::Error::from),
        (status, body) => Err(refused(status, &body)),
    }
}

/// Return the status and the body that `host` answers to a request without a body.
///
/// # Errors
/// When the node is not there, does not answer in time, or answers anything but HTTP.
pub async fn http(method: &str, host: &str, path: &str) -> io::Result<(u16, Vec<u8>)> {
    let answer = bounded(TIMEOUT, async {
        let mut stream = TcpStream::connect((host, HTTP_PORT)).await?;
        let request = format!("{method} {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        let mut answer = Vec::new();
        while stream.read_buf(&mut answer).await? > 0 && answer.len() <= ANSWER_LEN_MAX {}
        Ok(answer)
    });
    let answer = answer.await?;
    let head_len = memchr_blank_line(&answer).ok_or(io::ErrorKind::InvalidData)?;
    let (head, body) = answer.split_at(head_len);
    let status = head.get(9..12).and_then(|status| std::str::from_utf8(status).ok());
    let status = status.and_then(|status| status.parse().ok()).ok_or(io::ErrorKind::InvalidData)?;
    Ok((status, body.to_vec()))
}

fn memchr_blank_line(answer: &[u8]) -> Option<usize> {
    answer.windows(4).position(|four| four == b"\r\n\r\n").map(|at| at + 4)
}

async fn bounded<T>(time_limit: Duration, wait: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(time_limit, wait).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

/// Describe an answer by its status or frame type, and its body.
pub(crate) fn refused(kind: impl fmt::Debug, body: &[u8]) -> io::Error {
    io::Error::other(format!("{kind:?} {}", String::from_utf8_lossy(body)))
}
