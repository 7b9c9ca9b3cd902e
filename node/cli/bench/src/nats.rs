//! The protocol of NATS, and publishing to a JetStream stream with an acknowledgement for each message.

use std::{
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    clock,
    dialect::{Command, Dialect, Replies},
    socket::{Received, Socket},
};

/// Longest line, bytes.
const LINE_MAX: usize = 64 * 1024;

/// Largest message to accept from a server, bytes.
const MESSAGE_MAX: usize = 64 * 1024 * 1024;

/// How long to wait for JetStream's API, which may not answer at all while a cluster has no leader.
const API_TIMEOUT: Duration = Duration::from_secs(30);

/// Publishing with an inbox, to which the server sends the stream's sequence number once it has stored a message.
#[derive(Debug)]
pub(super) struct Nats {
    stream: String,
    /// Where this connection's answers go. In a shared inbox, it would count those of other connections.
    inbox: String,
    latest: u64,
}

impl Nats {
    /// Prepare one connection to publish to `stream`, which is created if it does not exist.
    pub(super) fn new(stream: &str) -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let inbox = format!("_INBOX.{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        Self { stream: stream.to_owned(), inbox, latest: 0 }
    }

    /// The subject that this connection subscribes to, with the id 1.
    pub(super) fn inbox(&self) -> &str {
        &self.inbox
    }

    /// Create the stream, unless it exists.
    ///
    /// # Errors
    /// The server has no JetStream, or refuses.
    pub(super) fn create_stream(&self, socket: &mut Socket, retention: &str) -> Result<()> {
        let name = &self.stream;
        let config = json!({"name": name, "subjects": [name], "storage": "file", "retention": retention});
        self.create_if_missing(socket, "STREAM", name, &config)
    }

    /// Create a `STREAM` or a `CONSUMER`. One that exists keeps its settings, such as its replicas.
    ///
    /// # Errors
    /// The server has no JetStream, or refuses.
    pub(super) fn create_if_missing(
        &self,
        socket: &mut Socket,
        kind: &str,
        name: &str,
        config: &Value,
    ) -> Result<()> {
        let info = self.request(socket, &format!("{kind}.INFO.{name}"), "");
        if info.context("cannot ask JetStream: does the server run it?")?.error.is_none() {
            return Ok(());
        }
        match self.request(socket, &format!("{kind}.CREATE.{name}"), &config.to_string())?.error {
            Some(error) => bail!("NATS refused to create the {} {name}: {error}", kind.to_lowercase()),
            None => Ok(()),
        }
    }

    /// Send a request of the JetStream API, and return its reply.
    fn request(&self, socket: &mut Socket, subject: &str, payload: &str) -> Result<Info> {
        let request = format!("PUB $JS.API.{subject} {} {}\r\n{payload}\r\n", self.inbox, payload.len());
        socket.send(request.as_bytes())?;
        let deadline = clock::now() + API_TIMEOUT;
        loop {
            while let Some((event, len)) = parse(socket.unread())? {
                let reply = match event {
                    Event::Message { body, .. } => Some(serde_json::from_slice(body)),
                    Event::Ping | Event::Pong | Event::Other => None,
                };
                let ping = matches!(event, Event::Ping);
                socket.consume(len);
                if ping {
                    socket.send(b"PONG\r\n")?;
                }
                if let Some(reply) = reply {
                    return reply.context("NATS responded with no JSON");
                }
            }
            ensure!(clock::now() < deadline, "NATS did not respond to {subject}");
            ensure!(socket.receive()? != Received::Closed, "NATS closed the connection");
        }
    }
}

/// The server's answer about a stored message or a refused request.
#[derive(Debug, Deserialize)]
struct Stored {
    seq: Option<u64>,
    error: Option<Value>,
}

/// The server's answer about a stream or a consumer.
#[derive(Debug, Deserialize)]
struct Info {
    state: Option<StreamState>,
    error: Option<Value>,
}

#[derive(Debug, Deserialize)]
struct StreamState {
    messages: u64,
}

impl Dialect for Nats {
    fn open(&mut self, socket: &mut Socket) -> Result<()> {
        check_name(&self.stream)?;
        // Only a client that takes headers is told why a request has failed.
        let options = json!({"verbose": false, "pedantic": false, "headers": true, "no_responders": true});
        Ok(socket.send(format!("CONNECT {options}\r\nSUB {} 1\r\n", self.inbox).as_bytes())?)
    }

    fn create(&mut self, socket: &mut Socket) -> Result<()> {
        self.create_stream(socket, "limits")
    }

    fn command(&self, body: &[u8], batch: usize) -> Result<Command> {
        ensure!(batch == 1, "NATS has no command for several messages: use --pipeline instead of --batch");
        let mut bytes = format!("PUB {} {} {}\r\n", self.stream, self.inbox, body.len()).into_bytes();
        let at = bytes.len();
        bytes.extend_from_slice(body);
        bytes.extend_from_slice(b"\r\n");
        Ok(Command { bytes, bodies: vec![at], size: body.len() })
    }

    fn replies(&mut self, input: &[u8], owed: &mut Vec<u8>) -> Result<Replies> {
        let mut replies = Replies::default();
        while let Some((event, len)) = parse(&input[replies.consumed..])? {
            match event {
                Event::Message { body, .. } => {
                    let stored: Stored =
                        serde_json::from_slice(body).context("NATS responded with no JSON")?;
                    let Some(sequence) = stored.seq else {
                        bail!("NATS refused a message: {:?}", stored.error)
                    };
                    ensure!(sequence > self.latest, "NATS stored {sequence} after {}", self.latest);
                    self.latest = sequence;
                    replies.acknowledged += 1;
                }
                Event::Ping => owed.extend_from_slice(b"PONG\r\n"),
                Event::Pong | Event::Other => {}
            }
            replies.consumed += len;
        }
        Ok(replies)
    }

    fn held(&mut self, socket: &mut Socket) -> Result<Option<u64>> {
        let info = self.request(socket, &format!("STREAM.INFO.{}", self.stream), "")?;
        Ok(info.state.map(|state| state.messages))
    }
}

/// Check the name of a stream or a consumer.
///
/// # Errors
/// It is not one token of a subject.
pub(super) fn check_name(name: &str) -> Result<()> {
    let is_token = !name.is_empty() && !name.contains(|c: char| c.is_whitespace() || ".*>".contains(c));
    ensure!(is_token, "NATS does not take the name {name:?}: choose one without spaces, '.', '*' and '>'");
    Ok(())
}

/// What a server sends.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Event<'a> {
    /// A message to an inbox of this client.
    Message {
        reply_to: Option<&'a str>,
        body: &'a [u8],
    },
    Ping,
    Pong,
    /// Anything else, such as the server's greeting.
    Other,
}

/// Return the first event of `input` and its length, or `None` if it is incomplete.
///
/// # Errors
/// The server reports an error, or does not speak NATS.
pub(super) fn parse(input: &[u8]) -> Result<Option<(Event<'_>, usize)>> {
    let Some(line_len) = memchr::memchr(b'\n', &input[..input.len().min(LINE_MAX)]) else {
        ensure!(input.len() < LINE_MAX, "NATS sent a line without an end");
        return Ok(None);
    };
    let line = std::str::from_utf8(&input[..line_len]).context("NATS sent a line that is not text")?;
    let after = line_len + 1;
    let mut words = line.split_ascii_whitespace();
    match words.next() {
        Some(verb @ ("MSG" | "HMSG")) => {
            let mut length =
                || words.next_back().and_then(|word| word.parse().ok()).context("NATS sent a bad MSG line");
            let len: usize = length()?;
            let headers_len = if verb == "HMSG" { length()? } else { 0 };
            ensure!(
                len <= MESSAGE_MAX && headers_len <= len,
                "NATS sent a bad length: {:?}",
                line.trim_end()
            );
            let Some(payload) = input.get(after..after + len + 2) else { return Ok(None) };
            let (headers, body) = payload[..len].split_at(headers_len);
            // The subject and the id of the subscription come first.
            let reply_to = words.nth(2);
            if let (None, Some(status)) = (reply_to, headers.strip_prefix(b"NATS/1.0 ")) {
                bail!("NATS responded with the status {:?}", String::from_utf8_lossy(status).trim_end());
            }
            Ok(Some((Event::Message { reply_to, body }, after + payload.len())))
        }
        Some("PONG") => Ok(Some((Event::Pong, after))),
        Some("PING") => Ok(Some((Event::Ping, after))),
        Some("INFO" | "+OK") => Ok(Some((Event::Other, after))),
        _ => bail!("NATS responded with {:?}", line.trim_end()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acknowledgements_are_counted_and_must_rise() {
        let ack = |sequence| {
            let json = format!("{{\"stream\":\"s\",\"seq\":{sequence}}}");
            format!("MSG i.p 1 {}\r\n{json}\r\n", json.len())
        };
        let mut nats = Nats::new("s");
        let input = format!("INFO {{}}\r\nPING\r\n{}{}MSG i", ack(1), ack(2));
        let mut owed = Vec::new();
        let replies = nats.replies(input.as_bytes(), &mut owed).unwrap();
        assert_eq!(replies, Replies { consumed: input.len() - 5, acknowledged: 2 });
        assert_eq!(owed, b"PONG\r\n");
        assert!(nats.replies(ack(2).as_bytes(), &mut owed).is_err());
    }

    #[test]
    fn headers_are_no_part_of_the_body() {
        let input = b"HMSG s 1 back 18 20\r\nNATS/1.0\r\na: b\r\n\r\nhi\r\n";
        let message = Event::Message { reply_to: Some("back"), body: b"hi" };
        assert_eq!(parse(input).unwrap(), Some((message, input.len())));
    }

    #[test]
    fn a_name_is_one_token() {
        assert!(check_name("bench-0").is_ok());
        assert!(["", "a.b", "a b", "a\r\n", ">"].iter().all(|name| check_name(name).is_err()));
    }

    #[test]
    fn errors_and_noise_are_refused() {
        let refused = b"MSG i.p 1 22\r\n{\"error\":{\"code\":503}}\r\n";
        for input in [
            &refused[..],
            b"-ERR 'x'\r\n",
            b"MSG a 1 x\r\n",
            b"MSG a 1 99999999\r\n",
            b"HMSG a 1 3 2\r\n",
            b"\xff\n",
            b"\n",
        ] {
            assert!(Nats::new("s").replies(input, &mut Vec::new()).is_err(), "{input:?}");
        }
    }
}
