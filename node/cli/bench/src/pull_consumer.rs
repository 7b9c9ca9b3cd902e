//! Consuming a JetStream stream through a durable pull consumer, with an acknowledgement for each message.

use anyhow::{Context, Result, bail};
use serde_json::json;

use super::{
    dialect::Dialect,
    nats::{self, Event, Nats},
    socket::Socket,
    subscription::{Delivery, Subscription},
};

/// One connection to a pull consumer.
#[derive(Debug)]
pub(super) struct PullConsumer {
    /// The beginning of a pull request, up to its length.
    request: String,
    /// The most messages to have asked for at a time.
    window: u64,
    /// Messages that were asked for and have not arrived.
    credit: u64,
    state: State,
}

#[derive(Debug, PartialEq, Eq)]
enum State {
    Pulling,
    Stopping,
    Stopped,
}

impl PullConsumer {
    /// Create `stream` as a work queue, and `consumer`. Those that exist keep their settings.
    ///
    /// # Errors
    /// The server is of another kind, or refuses.
    pub(super) fn open(socket: &mut Socket, stream: &str, consumer: &str, window: u64) -> Result<Self> {
        nats::check_name(consumer)?;
        let mut nats = Nats::new(stream);
        nats.open(socket)?;
        nats.create_stream(socket, "workqueue")?;
        // The windows of the connections limit what is in flight, as RDY does.
        let config = json!({"durable_name": consumer, "ack_policy": "explicit", "max_ack_pending": -1});
        let request = json!({"stream_name": stream, "config": config});
        nats.create_if_missing(socket, "CONSUMER", &format!("{stream}.{consumer}"), &request)?;
        Ok(Self::new(stream, consumer, nats.inbox(), window))
    }

    fn new(stream: &str, consumer: &str, inbox: &str, window: u64) -> Self {
        let request = format!("PUB $JS.API.CONSUMER.MSG.NEXT.{stream}.{consumer} {inbox}");
        Self { request, window, credit: 0, state: State::Pulling }
    }

    /// Refill the window once half of it has arrived. So the server has credit left while the request travels, and
    /// does not pay for a request with each message.
    fn pull(&mut self, out: &mut Vec<u8>) {
        if self.state == State::Pulling && self.credit <= self.window / 2 {
            let batch = json!({"batch": self.window - self.credit}).to_string();
            out.extend_from_slice(format!("{} {}\r\n{batch}\r\n", self.request, batch.len()).as_bytes());
            self.credit = self.window;
        }
    }
}

impl Subscription for PullConsumer {
    fn start(&mut self, out: &mut Vec<u8>) {
        self.pull(out);
    }

    fn take(
        &mut self,
        input: &[u8],
        out: &mut Vec<u8>,
        deliver: &mut dyn FnMut(Delivery<'_>),
    ) -> Result<usize> {
        let mut consumed = 0;
        while let Some((event, len)) = nats::parse(&input[consumed..])? {
            consumed += len;
            match event {
                Event::Message { reply_to: Some(subject), body } => {
                    deliver(
                        delivery(subject, body)
                            .with_context(|| format!("NATS wants an ack at {subject:?}"))?,
                    );
                    for part in ["PUB ", subject, " 0\r\n\r\n"] {
                        out.extend_from_slice(part.as_bytes());
                    }
                    self.credit = self.credit.saturating_sub(1);
                }
                Event::Message { reply_to: None, .. } => bail!("NATS sent a message that takes no ack"),
                Event::Ping => out.extend_from_slice(b"PONG\r\n"),
                Event::Pong if self.state == State::Stopping => self.state = State::Stopped,
                Event::Pong | Event::Other => {}
            }
        }
        self.pull(out);
        Ok(consumed)
    }

    fn stop(&mut self, out: &mut Vec<u8>) {
        self.state = State::Stopping;
        out.extend_from_slice(b"UNSUB 1\r\nPING\r\n");
    }

    fn has_stopped(&self) -> bool {
        self.state == State::Stopped
    }
}

/// Read the subject `$JS.ACK.[DOMAIN.ACCOUNT.]STREAM.CONSUMER.ATTEMPTS.SEQUENCE`, after which come three or more numbers.
fn delivery<'a>(subject: &str, body: &'a [u8]) -> Option<Delivery<'a>> {
    let mut tokens = subject.strip_prefix("$JS.ACK.")?.split('.');
    let names = match tokens.clone().count() {
        7 => 2,
        9.. => 4,
        _ => return None,
    };
    let attempts: u64 = tokens.nth(names)?.parse().ok()?;
    Some(Delivery {
        id: tokens.next()?.parse().ok()?,
        attempts: attempts.try_into().unwrap_or(u16::MAX),
        body,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const MESSAGE: &str = "MSG s 1 $JS.ACK.s.c.2.77.5.1700.0 4\r\na\r\nb\r\n";
    const ACK: &str = "PUB $JS.ACK.s.c.2.77.5.1700.0 0\r\n\r\n";

    fn pull(batch: u64) -> String {
        format!("PUB $JS.API.CONSUMER.MSG.NEXT.s.c in 11\r\n{{\"batch\":{batch}}}\r\n")
    }

    fn started(window: u64) -> PullConsumer {
        let (mut consumer, mut out) = (PullConsumer::new("s", "c", "in", window), Vec::new());
        consumer.start(&mut out);
        assert_eq!(out, pull(window).as_bytes());
        consumer
    }

    fn answer(consumer: &mut PullConsumer, input: &str) -> Result<String> {
        let mut out = Vec::new();
        assert_eq!(consumer.take(input.as_bytes(), &mut out, &mut |_| ())?, input.len());
        Ok(String::from_utf8(out)?)
    }

    #[test]
    fn only_whole_messages_are_delivered() {
        for cut in 0..MESSAGE.len() {
            let (input, mut seen) = ([MESSAGE, &MESSAGE[..cut]].concat(), Vec::new());
            let mut deliver = |it: Delivery<'_>| seen.push((it.id, it.attempts, it.body.to_vec()));
            let consumed = started(4).take(input.as_bytes(), &mut Vec::new(), &mut deliver).unwrap();
            assert_eq!((consumed, seen), (MESSAGE.len(), vec![(77, 2, b"a\r\nb".to_vec())]));
        }
    }

    #[test]
    fn each_message_is_acknowledged_and_the_window_is_refilled_at_half() {
        let mut consumer = started(4);
        assert_eq!(answer(&mut consumer, MESSAGE).unwrap(), ACK);
        assert_eq!(answer(&mut consumer, MESSAGE).unwrap(), ACK.to_owned() + &pull(2));
        assert_eq!(answer(&mut consumer, &MESSAGE.repeat(3)).unwrap(), ACK.repeat(3) + &pull(3));
    }

    #[test]
    fn a_window_of_one_pulls_only_after_an_ack() {
        let mut consumer = started(1);
        assert_eq!(answer(&mut consumer, "PING\r\n").unwrap(), "PONG\r\n");
        assert_eq!(answer(&mut consumer, MESSAGE).unwrap(), ACK.to_owned() + &pull(1));
    }

    #[test]
    fn a_consumer_that_stops_acknowledges_but_pulls_no_more() {
        let mut consumer = started(1);
        consumer.stop(&mut Vec::new());
        assert_eq!(answer(&mut consumer, MESSAGE).unwrap(), ACK);
        assert!(!consumer.has_stopped());
        answer(&mut consumer, "PONG\r\n").unwrap();
        assert!(consumer.has_stopped());
    }

    #[test]
    fn a_refused_pull_is_an_error_that_tells_the_servers_words() {
        let status = "HMSG in 1 33 33\r\nNATS/1.0 409 Consumer Deleted\r\n\r\n\r\n";
        let error = answer(&mut started(1), status).unwrap_err();
        assert!(error.to_string().contains("409 Consumer Deleted"), "{error}");
        assert!(answer(&mut started(1), "MSG in 1 0\r\n\r\n").is_err());
    }

    #[test]
    fn subjects_are_read_with_and_without_a_domain() {
        let read = |subject| delivery(subject, b"").map(|it| (it.id, it.attempts));
        assert_eq!(read("$JS.ACK._.hash.s.c.2.77.5.1700.0"), Some((77, 2)));
        assert_eq!(read("$JS.ACK.s.c.70000.77.5.1700.0"), Some((77, u16::MAX)));
        assert_eq!(["other", "$JS.ACK.s.c.2.77", "$JS.ACK.s.c.2.x.5.1700.0"].map(read), [None; 3]);
    }
}
