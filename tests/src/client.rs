//! A send/expect script over one TCP connection.

#![expect(clippy::disallowed_types, reason = "a client is outside of the node: its sockets are real")]

use std::{
    collections::BTreeSet,
    fmt,
    io::{ErrorKind, Read, Write},
    net::{Shutdown, SocketAddr, TcpStream},
    sync::Arc,
    time::Duration,
};

use rustls::ClientConfig;

use crate::{
    layers::{Layers, Packing},
    wait::{QUIET, Stopwatch, TIMEOUT},
};

/// The type of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FrameKind {
    /// An answer or a heartbeat.
    Response = 0,
    /// An error.
    Error = 1,
    /// A message.
    Message = 2,
}

/// One frame from the node.
#[derive(Clone, PartialEq, Eq)]
pub struct Frame {
    /// The frame's type.
    pub kind: FrameKind,
    /// The bytes after the frame type.
    pub body: Vec<u8>,
}

impl fmt::Debug for Frame {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = &self.body[..self.body.len().min(200)];
        write!(f, "{:?} {:?}", self.kind, String::from_utf8_lossy(shown))
    }
}

/// One delivery of a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// Time of publishing, in nanoseconds since the epoch.
    pub timestamp: i64,
    /// 1 on the first delivery.
    pub attempts: u16,
    /// 16 lower-case hexadecimal digits.
    pub id: String,
    /// The published bytes.
    pub body: Vec<u8>,
}

impl Message {
    /// The body as text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }
}

/// A TCP connection to a node, and its unread input.
#[derive(Debug)]
pub struct Client {
    stream: TcpStream,
    layers: Layers,
    input: Vec<u8>,
}

/// A larger frame means that the stream is out of step.
const FRAME_MAX: usize = 64 << 20;

impl Client {
    /// Connect without sending anything.
    pub fn connect(address: SocketAddr) -> Self {
        let stream = TcpStream::connect(address).unwrap_or_else(|error| panic!("{address}: {error}"));
        stream.set_nodelay(true).expect("a socket option");
        stream.set_write_timeout(Some(TIMEOUT)).expect("a socket option");
        Self { stream, layers: Layers::default(), input: Vec::new() }
    }

    /// Send bytes as they are.
    pub fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.try_send(bytes).expect("the node takes what is sent");
    }

    /// Send bytes to a node that may be gone.
    ///
    /// # Errors
    /// When the connection is gone.
    pub fn try_send(&mut self, bytes: impl AsRef<[u8]>) -> std::io::Result<()> {
        let bytes = self.layers.wrap(bytes.as_ref());
        self.stream.write_all(&bytes)
    }

    /// Send bytes without compressing them; TLS still applies. The node goes on only if they are a valid
    /// compressed stream.
    ///
    /// # Errors
    /// When the connection is gone.
    pub fn try_send_packed(&mut self, bytes: &[u8]) -> std::io::Result<()> {
        let bytes = self.layers.seal(bytes);
        self.stream.write_all(&bytes)
    }

    /// Negotiate layers with IDENTIFY and start them: first TLS, trusting what `tls` trusts, then compression. The
    /// node must confirm each with `OK`.
    pub fn negotiate(&mut self, tls: Option<&Arc<ClientConfig>>, packing: Packing) {
        let (snappy, deflate) = (packing == Packing::Snappy, packing == Packing::Deflate);
        let granted = self.identify(&format!(
            r#"{{"feature_negotiation":true,"tls_v1":{},"snappy":{snappy},"deflate":{deflate}}}"#,
            tls.is_some()
        ));
        for (layer, wanted) in [("tls_v1", tls.is_some()), ("snappy", snappy), ("deflate", deflate)] {
            assert!(granted.contains(&format!("\"{layer}\":{wanted}")), "{layer} {wanted}: {granted}");
        }
        if let Some(config) = tls {
            self.handshake(config).expect("the handshake goes well");
            self.expect_ok();
        }
        if packing != Packing::None {
            self.pack(packing);
            self.expect_ok();
        }
    }

    /// Do the TLS handshake that the answer to IDENTIFY has granted.
    ///
    /// # Errors
    /// When the handshake fails, or the node closes the connection.
    pub fn handshake(&mut self, config: &Arc<ClientConfig>) -> Result<(), String> {
        assert!(self.input.is_empty(), "bytes came before the handshake: {:?}", self.input);
        self.layers.encrypt(Arc::clone(config));
        self.stream.set_read_timeout(Some(TIMEOUT)).expect("a socket option");
        let mut chunk = [0; 64 << 10];
        loop {
            let said = self.layers.seal(b"");
            self.stream.write_all(&said).map_err(|error| error.to_string())?;
            if !self.layers.is_handshaking() {
                return Ok(());
            }
            let read = self.stream.read(&mut chunk).map_err(|error| error.to_string())?;
            if read == 0 {
                return Err("closed".to_owned());
            }
            let plain = self.layers.unwrap(&chunk[..read])?;
            self.input.extend_from_slice(&plain);
        }
    }

    /// Compress from now on, and treat unread input as compressed.
    pub fn pack(&mut self, packing: Packing) {
        self.layers.pack(packing);
        let packed = std::mem::take(&mut self.input);
        self.input = self.layers.unpack(&packed);
    }

    /// The node's certificate, if there was a handshake.
    pub fn certificate(&self) -> Option<Vec<u8>> {
        self.layers.certificate()
    }

    /// Return the unread input, at least `count` bytes, as it came over the socket.
    pub fn raw_bytes(&mut self, count: usize) -> Vec<u8> {
        self.stream.set_read_timeout(Some(TIMEOUT)).expect("a socket option");
        let (mut bytes, mut chunk) = (std::mem::take(&mut self.input), [0; 64 << 10]);
        while bytes.len() < count {
            let read = self.stream.read(&mut chunk).expect("the node sends something");
            assert!(read > 0, "the node closed after {bytes:?}");
            bytes.extend_from_slice(&chunk[..read]);
        }
        bytes
    }

    /// Return everything that comes until the node closes, as it comes over the socket.
    pub fn raw_rest(&mut self) -> Vec<u8> {
        self.stream.set_read_timeout(Some(TIMEOUT)).expect("a socket option");
        let (mut bytes, mut chunk) = (std::mem::take(&mut self.input), [0; 64 << 10]);
        loop {
            match self.stream.read(&mut chunk) {
                Ok(0) => return bytes,
                Ok(read) => bytes.extend_from_slice(&chunk[..read]),
                Err(error) if error.kind() == ErrorKind::ConnectionReset => return bytes,
                Err(error) => panic!("the node does not close: {error}"),
            }
        }
    }

    /// Close the sending half of the connection.
    pub fn finish_sending(&self) {
        self.stream.shutdown(Shutdown::Write).expect("an open socket can be half-closed");
    }

    /// Send up to `limit` bytes, but stop when the node takes none for `stall`. Return how many were sent.
    pub fn flood(&mut self, bytes: &[u8], limit: usize, stall: Duration) -> usize {
        self.stream.set_write_timeout(Some(stall)).expect("a socket option");
        let mut sent = 0;
        while sent < limit {
            match self.stream.write(&bytes[sent % bytes.len()..]) {
                Ok(n) => sent += n,
                Err(_) => break,
            }
        }
        self.stream.set_write_timeout(Some(TIMEOUT)).expect("a socket option");
        sent
    }

    /// Return the next frame, heartbeats included.
    pub fn raw_frame(&mut self) -> Frame {
        match self.next(TIMEOUT) {
            Next::Frame(frame) => frame,
            Next::Nothing => panic!("no frame within {TIMEOUT:?}"),
            Next::Closed => panic!("the node closed the connection instead of sending a frame"),
        }
    }

    /// Return the next frame that is not a heartbeat, and answer heartbeats before it.
    pub fn frame(&mut self) -> Frame {
        let started = Stopwatch::start();
        loop {
            let frame = self.raw_frame();
            if !is_heartbeat(&frame) {
                return frame;
            }
            assert!(started.elapsed() < TIMEOUT, "nothing but heartbeats for {TIMEOUT:?}");
            self.send(b"NOP\n");
        }
    }

    /// Return the next frame that is not a heartbeat, or `None` when the node has closed the connection.
    pub fn frame_or_end(&mut self) -> Option<Frame> {
        loop {
            match self.next(TIMEOUT) {
                Next::Frame(frame) if is_heartbeat(&frame) => {}
                Next::Frame(frame) => return Some(frame),
                Next::Closed => return None,
                Next::Nothing => panic!("neither a frame nor an end within {TIMEOUT:?}"),
            }
        }
    }

    /// Return the next message if one comes within `time`, and answer heartbeats before it.
    pub fn message_within(&mut self, time: Duration) -> Option<Message> {
        loop {
            match self.next(time) {
                Next::Frame(frame) if is_heartbeat(&frame) => self.send(b"NOP\n"),
                Next::Frame(frame) => return Some(parse_message(&frame)),
                Next::Nothing | Next::Closed => return None,
            }
        }
    }

    /// Expect a response with this text as the next frame.
    pub fn expect_response(&mut self, text: &str) {
        let frame = self.frame();
        let expected = Frame { kind: FrameKind::Response, body: text.as_bytes().to_vec() };
        assert_eq!(frame, expected);
    }

    /// Expect `OK` as the next frame.
    pub fn expect_ok(&mut self) {
        self.expect_response("OK");
    }

    /// Expect an error with exactly this text as the next frame.
    pub fn expect_error(&mut self, text: &str) {
        let frame = self.frame();
        let expected = Frame { kind: FrameKind::Error, body: text.as_bytes().to_vec() };
        assert_eq!(frame, expected);
    }

    /// Expect an error with exactly this text as the last frame before the node closes.
    pub fn expect_fatal(&mut self, text: &str) {
        self.expect_error(text);
        self.expect_end();
    }

    /// Expect nsqd's `text` for a client without a valid token, then what to do, and the end.
    #[track_caller]
    pub fn expect_no_token(&mut self, text: &str) {
        let remedy = "127.0.0.1 needs a token, unless this node is started with --trust localhost: bruit help security";
        self.expect_fatal(&format!("{text}. {remedy}"));
    }

    /// Expect the node to close without sending another frame.
    pub fn expect_end(&mut self) {
        match self.next(TIMEOUT) {
            Next::Closed => {}
            Next::Frame(frame) => panic!("{frame:?} came instead of the end"),
            Next::Nothing => panic!("the node did not close within {TIMEOUT:?}"),
        }
    }

    /// Expect nothing but heartbeats for [`QUIET`], on a connection that stays open.
    pub fn expect_silence(&mut self) {
        loop {
            match self.next(QUIET) {
                Next::Frame(frame) if is_heartbeat(&frame) => self.send(b"NOP\n"),
                Next::Frame(frame) => panic!("{frame:?} came although nothing should"),
                Next::Closed => panic!("the node has closed a connection that should only be silent"),
                Next::Nothing => return,
            }
        }
    }

    /// Return the next frame, which must be a message.
    pub fn message(&mut self) -> Message {
        let frame = self.frame();
        parse_message(&frame)
    }

    /// Like [`message`](Self::message), but skip `E_FIN_FAILED`.
    pub fn message_despite_late_fins(&mut self) -> Message {
        loop {
            let frame = self.frame();
            if frame.kind != FrameKind::Error || !frame.body.starts_with(b"E_FIN_FAILED") {
                return parse_message(&frame);
            }
        }
    }

    /// Return the next `count` messages, finishing each at once.
    pub fn finish_messages(&mut self, count: usize) -> Vec<Message> {
        let mut messages = Vec::with_capacity(count);
        for _ in 0..count {
            let message = self.message();
            self.finish(&message.id);
            messages.push(message);
        }
        messages
    }

    /// Receive and finish messages until all of `expected` have come, each exactly once and nothing else.
    pub fn collect<B: ToString>(&mut self, expected: impl IntoIterator<Item = B>) {
        let mut missing: BTreeSet<String> = expected.into_iter().map(|body| body.to_string()).collect();
        while !missing.is_empty() {
            let message = self.message();
            let text = message.text();
            assert!(missing.remove(&text), "{text} came, and is not one of the missing {missing:?}");
            self.finish(&message.id);
        }
    }

    /// Send IDENTIFY and return the answer.
    pub fn identify(&mut self, json: &str) -> String {
        self.send(command("IDENTIFY", json.as_bytes()));
        let frame = self.frame();
        assert_eq!(frame.kind, FrameKind::Response, "{frame:?}");
        String::from_utf8(frame.body).expect("the answer is text")
    }

    /// Subscribe to a channel.
    pub fn subscribe(&mut self, topic: &str, channel: &str) {
        self.send(format!("SUB {topic} {channel}\n"));
        self.expect_ok();
    }

    /// Publish one message and wait for the acknowledgement.
    pub fn publish(&mut self, topic: &str, body: impl AsRef<[u8]>) {
        self.send(command(&format!("PUB {topic}"), body.as_ref()));
        self.expect_ok();
    }

    /// Publish a batch and wait for the acknowledgement.
    pub fn publish_all<B: AsRef<[u8]>>(&mut self, topic: &str, bodies: &[B]) {
        self.send(multi_publish(topic, bodies));
        self.expect_ok();
    }

    /// Publish one message that is due in `delay_ms`, and wait for the acknowledgement.
    pub fn publish_deferred(&mut self, topic: &str, delay_ms: u64, body: impl AsRef<[u8]>) {
        self.send(command(&format!("DPUB {topic} {delay_ms}"), body.as_ref()));
        self.expect_ok();
    }

    /// Send RDY.
    pub fn ready(&mut self, count: u64) {
        self.send(format!("RDY {count}\n"));
    }

    /// Send FIN.
    pub fn finish(&mut self, id: &str) {
        self.send(format!("FIN {id}\n"));
    }

    /// Send REQ.
    pub fn requeue(&mut self, id: &str, delay_ms: u64) {
        self.send(format!("REQ {id} {delay_ms}\n"));
    }

    /// Send TOUCH.
    pub fn touch(&mut self, id: &str) {
        self.send(format!("TOUCH {id}\n"));
    }

    /// Wait until the node has processed everything sent on this connection so far, by publishing to an unused
    /// topic. Messages that come meanwhile are dropped.
    pub fn settle(&mut self) {
        self.send(command("PUB settle", b"x"));
        loop {
            match self.frame() {
                Frame { kind: FrameKind::Message, .. } => {}
                Frame { kind: FrameKind::Response, body } if body == b"OK" => return,
                other => panic!("{other:?} instead of OK"),
            }
        }
    }

    /// Wait at most `time` for a frame or the end of the connection.
    fn next(&mut self, time: Duration) -> Next {
        self.stream.set_read_timeout(Some(time)).expect("a socket option");
        let mut chunk = [0; 64 << 10];
        loop {
            if let Some(frame) = take_frame(&mut self.input) {
                return Next::Frame(frame);
            }
            match self.stream.read(&mut chunk) {
                Ok(0) => return self.ended(),
                Ok(n) => match self.layers.unwrap(&chunk[..n]) {
                    Ok(plain) => self.input.extend_from_slice(&plain),
                    // The node broke off the handshake: nothing readable will come.
                    Err(_) => return self.ended(),
                },
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                    return Next::Nothing;
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(_) => return self.ended(),
            }
        }
    }

    fn ended(&self) -> Next {
        assert!(self.input.is_empty(), "the connection ended inside a frame: {:?}", self.input);
        Next::Closed
    }
}

enum Next {
    Frame(Frame),
    Nothing,
    Closed,
}

/// Bodies of messages, sorted because their order is not guaranteed.
pub fn texts(messages: &[Message]) -> Vec<String> {
    let mut texts: Vec<String> = messages.iter().map(Message::text).collect();
    texts.sort();
    texts
}

/// A frame as sent over the socket: size, type, body.
pub fn frame_bytes(kind: FrameKind, body: &str) -> Vec<u8> {
    let mut bytes = length(body.len() + 4).to_vec();
    bytes.extend_from_slice(&[0, 0, 0, kind as u8]);
    bytes.extend_from_slice(body.as_bytes());
    bytes
}

/// A command with a body: its line, the body's length, the body.
pub fn command(line: &str, body: &[u8]) -> Vec<u8> {
    let mut bytes = format!("{line}\n").into_bytes();
    bytes.extend_from_slice(&length(body.len()));
    bytes.extend_from_slice(body);
    bytes
}

/// An MPUB command.
pub fn multi_publish<B: AsRef<[u8]>>(topic: &str, bodies: &[B]) -> Vec<u8> {
    let mut body = length(bodies.len()).to_vec();
    for message in bodies {
        body.extend_from_slice(&length(message.as_ref().len()));
        body.extend_from_slice(message.as_ref());
    }
    command(&format!("MPUB {topic}"), &body)
}

/// A length as encoded on the wire.
fn length(bytes: usize) -> [u8; 4] {
    u32::try_from(bytes).expect("tests send less than 4 GiB").to_be_bytes()
}

fn is_heartbeat(frame: &Frame) -> bool {
    frame.kind == FrameKind::Response && frame.body == b"_heartbeat_"
}

fn take_frame(input: &mut Vec<u8>) -> Option<Frame> {
    let size = u32::from_be_bytes(input.get(..4)?.try_into().ok()?) as usize;
    assert!((4..FRAME_MAX).contains(&size), "a frame of {size} bytes: the stream is out of step");
    let kind = match input.get(4..8)? {
        [0, 0, 0, 0] => FrameKind::Response,
        [0, 0, 0, 1] => FrameKind::Error,
        [0, 0, 0, 2] => FrameKind::Message,
        other => panic!("unknown frame type {other:?}"),
    };
    let body = input.get(8..4 + size)?.to_vec();
    input.drain(..4 + size);
    Some(Frame { kind, body })
}

fn parse_message(frame: &Frame) -> Message {
    assert_eq!(frame.kind, FrameKind::Message, "{frame:?}");
    assert!(frame.body.len() > 26, "a message without a body: {frame:?}");
    let (head, body) = frame.body.split_at(26);
    let id = String::from_utf8(head[10..].to_vec()).expect("an id is ASCII");
    assert!(id.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f')), "id {id:?} is not lower-case hex");
    Message {
        timestamp: i64::from_be_bytes(head[..8].try_into().expect("8 bytes")),
        attempts: u16::from_be_bytes(head[8..10].try_into().expect("2 bytes")),
        id,
        body: body.to_vec(),
    }
}
