//! Reads NSQ's protocol as it passes a fault proxy, so that clients need no library of ours.

use std::{collections::VecDeque, mem, ops::Range, sync::Arc, time::Duration};

use bruit_node::Config;
use bruit_wire::nsq::{
    Command, Content, Decoded, Decoder, Frame, FrameDecoder, FrameType, MAGIC_V2, MessageView, Phase, Rules,
    set_attempts,
};

use crate::{
    board::{Board, Client},
    conduct::OUTSIDER,
    evidence::Unanswered,
    holding::Holding,
    ledger::{Id, Party, Publish, Setback},
    lost_ack::LostAck,
    operations::Subscription,
    outside::Via,
    plan::Intensity,
};

/// Longest command or frame that is followed. The node enforces its own limits.
pub(crate) const SIZE_MAX: usize = 256 << 20;
/// How much of a request or response of the program is held until it is whole. A node reads no more of the response to a push.
pub(crate) const HELD_MAX: usize = 64 << 10;

/// The longest delay of a REQ under `jobs`. Its full disks have room again after that.
const RETRY_MAX_MS: u64 = 20_000;

/// Follows one connection, and records what happens to messages on it.
pub(crate) trait Tap: Send {
    /// Follow what the client sends. Return whether it has finished a message.
    fn read_from_client(&mut self, bytes: &[u8]) -> bool;

    /// What to do if a fault loses an ack in those bytes.
    fn take_lost_ack(&mut self) -> Option<LostAck>;

    /// Whether the user's program has yet to complete a request or a response that a fault may change.
    fn awaits_program(&self) -> bool {
        false
    }

    /// The `topic/channel` from which a pull or a receive is asking for messages now.
    fn asked_queue(&self) -> Option<String> {
        None
    }

    /// Change what the client has sent and the node has yet to get, if a fault does.
    fn rewrite_request(&mut self, _unsent: &mut Vec<u8>) {}

    /// The same for the bytes that were last read from the node.
    fn rewrite_response(&mut self, _bytes: &mut Vec<u8>) {}

    /// Follow what the node sends.
    fn read_from_node(&mut self, bytes: &[u8]);

    /// Whether the node's next byte begins a frame of NSQ's protocol.
    fn is_between_frames(&self) -> bool;

    /// The topic whose publish these next bytes of the node accept, if they do.
    fn accepted_topic(&self, bytes: &[u8]) -> Option<String>;
}

/// The tap of a connection that speaks NSQ's protocol.
pub(crate) struct NsqTap {
    board: Arc<Board>,
    connection: u64,
    party: Arc<Party>,
    /// False after bytes that the node will refuse too.
    understands: bool,
    /// Bytes of the protocol's greeting that have yet to come.
    magic: usize,
    decoder: Decoder,
    rules: Rules,
    /// Incomplete input in each direction.
    from_client: Vec<u8>,
    from_node: Vec<u8>,
    /// The commands that await a response.
    awaited: VecDeque<Awaited>,
    /// Whether the client has asked for only a sample of the messages. Its channel drops the others.
    samples: bool,
    /// Whether the client has asked for headers. Each body that it publishes then begins with a header block.
    has_headers: bool,
    /// The subscribed `topic/channel`.
    queue: String,
    /// The position of its node, once that has confirmed the subscription.
    subscribed_at: Option<usize>,
    holding: Holding,
    lost_ack: Option<LostAck>,
    /// Where the delays begin that are to be cut in the client's latest bytes.
    long_delays: Vec<usize>,
    /// The frame of a message that the user's program gets again, as it would after its timeout.
    timed_out: Vec<u8>,
}

/// A command that awaits its response.
enum Awaited {
    Publish { topic: String, publish: Publish },
    Subscribe { sent: u64 },
    Other,
}

impl NsqTap {
    pub(crate) fn new(board: Arc<Board>, connection: u64, party: Party) -> Self {
        let rules = Rules {
            phase: Phase::Init,
            heartbeats: true,
            max_msg_size: SIZE_MAX,
            max_body_size: SIZE_MAX,
            max_rdy_count: u64::MAX,
            max_req_timeout_ms: u64::MAX,
            max_defer_timeout_ms: u64::MAX,
        };
        let (from_client, from_node, awaited, queue) = Default::default();
        Self {
            board,
            connection,
            party: Arc::new(party),
            understands: true,
            magic: MAGIC_V2.len(),
            decoder: Decoder::new(),
            rules,
            from_client,
            from_node,
            awaited,
            samples: false,
            has_headers: false,
            queue,
            subscribed_at: None,
            holding: Holding::default(),
            lost_ack: None,
            long_delays: Vec::new(),
            timed_out: Vec::new(),
        }
    }

    fn command(&mut self, command: Command<'_>) {
        match command {
            Command::Publish { topic, body } => self.publish(topic, 0, [body]),
            Command::DeferredPublish { topic, body, delay_ms } => self.publish(topic, delay_ms, [body]),
            Command::MultiPublish { topic, messages } => self.publish(topic, 0, messages.iter()),
            Command::Subscribe { topic, channel } => {
                (self.rules.phase, self.queue) = (Phase::Subscribed, format!("{topic}/{channel}"));
                self.describe(|client| client.consumes = Some(self.queue.clone()));
                self.board.ledger.lock().channel(&self.queue);
                self.awaited.push_back(Awaited::Subscribe { sent: self.board.clock() });
            }
            Command::Identify { body } => {
                self.describe(|client| client.manner.heartbeat = heartbeat(body));
                let asked: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
                self.samples = asked["sample_rate"].as_u64() > Some(0);
                self.has_headers = asked["headers"] == true;
                self.awaited.push_back(Awaited::Other);
            }
            Command::Auth { .. } => self.awaited.push_back(Awaited::Other),
            Command::Close => {
                self.describe(|client| client.manner.is_ready = false);
                self.awaited.push_back(Awaited::Other);
            }
            Command::Ready { count } => {
                self.holding.allow(count);
                self.describe(|client| client.manner.is_ready = count > 0);
                if count > 0 && self.is_of_program() {
                    let node = self.party.position(&self.board.plan);
                    self.board.ledger.lock().outside.note_consumer(&self.queue, Via::Nsq, node);
                }
            }
            Command::Finish { id } => {
                let now = self.board.clock();
                let mut ledger = self.board.ledger.lock();
                ledger.finished(&self.queue, id, &self.party, now);
                self.holding.answer(&mut ledger, id, 0, now);
            }
            Command::Requeue { id, delay_ms } => {
                let (now, longest) = (self.board.clock(), self.config().limits.max_req_timeout);
                if self.party.client == OUTSIDER {
                    // Libraries name a delay for every failure, so it does not say that a job was put off.
                    let setback = Setback::Failed { error: String::new(), delay_ms: 0 };
                    self.board.ledger.lock().note_setback(&self.queue, id, setback, now);
                }
                self.holding.answer(
                    &mut self.board.ledger.lock(),
                    id,
                    delay_ms.min(longest.as_millis() as u64),
                    now,
                );
            }
            Command::Touch { .. } | Command::Nop => {}
        }
    }

    fn publish<'a>(&mut self, topic: &str, defer: u64, bodies: impl IntoIterator<Item = &'a [u8]>) {
        let topic = self.board.plan.destination(topic);
        self.describe(|client| client.publishes.extend([topic.to_owned()]));
        let sent = self.board.clock();
        let mut ledger = self.board.ledger.lock();
        if self.is_of_program() {
            ledger.outside.note_publish(self.connection);
        }
        let attempts = ledger.attempts_at(&self.board.plan, topic);
        let bodies = bodies.into_iter().map(|bytes| match Content::published(bytes) {
            Ok(content) if self.has_headers => content,
            _ => bytes.into(),
        });
        let bodies = Vec::from_iter(bodies.map(|content| attempts.add(content, None, sent, defer)));
        for body in bodies.iter().filter(|_| self.is_of_program()) {
            ledger.outside.await_ok(self.connection, topic, *body, sent);
        }
        if let Some(evidence) = ledger.evidence.as_mut().filter(|_| bodies.len() > 1) {
            evidence.batches.entry(topic.to_owned()).or_default().push(bodies.clone());
        }
        let publish = Publish { party: Arc::clone(&self.party), sent, answered: 0, defer, bodies };
        self.awaited.push_back(Awaited::Publish { topic: topic.to_owned(), publish });
    }

    fn is_of_program(&self) -> bool {
        self.party.client == OUTSIDER && self.board.plan.tests_program()
    }

    /// Lose the FIN at this `place` of the latest bytes, if a fault waits for one.
    fn follow_fin(&mut self, id: &Id, place: Range<usize>) {
        let now = self.board.clock();
        if let Some(redelivery) = self.board.ledger.lock().loses_ack(&self.queue, id, now) {
            self.lost_ack = Some(LostAck::of_fin(place, id, redelivery));
        }
    }

    /// `jobs` has jobs fail by refusing their publishes. By default, NSQ's libraries would put the retries off until after the run.
    fn follow_req(&mut self, delay_ms: u64, start: usize) {
        if delay_ms > RETRY_MAX_MS && self.board.plan.random == Some(Intensity::Jobs) {
            self.long_delays.push(start + "REQ ".len() + size_of::<Id>() + " ".len());
        }
    }

    /// The settings of its node.
    fn config(&self) -> &Config {
        self.board.plan.config_of(self.party.position(&self.board.plan))
    }

    fn describe(&self, change: impl FnOnce(&mut Client)) {
        self.board.now.lock().clients.entry(self.connection).and_modify(change);
    }

    /// Follow `frame`, which was decoded from `bytes`.
    fn frame(&mut self, frame: &Frame<'_>, bytes: &[u8], now: u64) {
        let mut ledger = self.board.ledger.lock();
        match frame.kind {
            FrameType::Message => {
                if let Some(message) = MessageView::parse_frame(bytes) {
                    ledger.delivered(&self.queue, &message, &self.party, now);
                    if self.is_of_program() {
                        ledger.outside.note_delivery();
                    }
                    if self.is_of_program() && ledger.outside.ends_lease(&self.queue, now) {
                        let again = MessageView { attempts: message.attempts.saturating_add(1), ..message };
                        ledger.delivered(&self.queue, &again, &self.party, now);
                        self.timed_out = bytes.to_vec();
                        set_attempts(&mut self.timed_out, again.attempts);
                    }
                    let timeout_ms = self.config().limits.msg_timeout.as_millis() as u64;
                    self.holding.take(&mut ledger, &self.queue, message.id, timeout_ms, now);
                }
            }
            FrameType::Response if frame.body == b"_heartbeat_" => {}
            FrameType::Response => match self.awaited.pop_front() {
                Some(Awaited::Publish { topic, publish }) => {
                    ledger.acknowledge(topic, Publish { answered: now, ..publish });
                }
                Some(Awaited::Subscribe { sent }) if !self.samples => {
                    let node = self.party.position(&self.board.plan);
                    self.subscribed_at = Some(node);
                    ledger.subscribed(
                        &self.board.plan,
                        &self.queue,
                        Subscription { node, sent, answered: now },
                    );
                }
                _ => {}
            },
            FrameType::Error => {
                let error = String::from_utf8_lossy(frame.body);
                if error.contains("PUB") {
                    let topic = match self.awaited.pop_front() {
                        Some(Awaited::Publish { topic, .. }) => Some(topic),
                        _ => None,
                    };
                    ledger.refuse(&self.party.node, topic, &error, now);
                }
            }
        }
    }
}

impl Tap for NsqTap {
    fn read_from_client(&mut self, bytes: &[u8]) -> bool {
        let skipped = self.magic.min(bytes.len());
        self.magic -= skipped;
        let mut input = mem::take(&mut self.from_client);
        let passed = input.len();
        input.extend_from_slice(&bytes[skipped..]);
        let (mut taken, mut has_fin) = (0, false);
        while self.understands {
            match self.decoder.decode(&input[taken..], &self.rules) {
                Ok(Decoded::Command { command, consumed }) => {
                    has_fin |= matches!(command, Command::Finish { .. });
                    // A command whose beginning has reached the node cannot be changed any more.
                    if taken >= passed && self.is_of_program() {
                        let start = skipped + taken - passed;
                        match command {
                            Command::Finish { id } if self.lost_ack.is_none() => {
                                self.follow_fin(id, start..start + consumed)
                            }
                            Command::Requeue { delay_ms, .. } => self.follow_req(delay_ms, start),
                            _ => {}
                        }
                    }
                    self.command(command);
                    taken += consumed;
                }
                Ok(Decoded::Need(_)) => {
                    self.from_client = input.split_off(taken);
                    break;
                }
                Err(_) => self.understands = false,
            }
        }
        has_fin
    }

    fn take_lost_ack(&mut self) -> Option<LostAck> {
        self.lost_ack.take()
    }

    fn rewrite_request(&mut self, unsent: &mut Vec<u8>) {
        // Leading zeros keep all other commands in their places.
        for start in self.long_delays.drain(..) {
            let rest = unsent.get_mut(start..).unwrap_or_default();
            let width = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
            let digits = format!("{RETRY_MAX_MS:0width$}");
            if digits.len() == width {
                rest[..width].copy_from_slice(digits.as_bytes());
            }
        }
    }

    fn rewrite_response(&mut self, bytes: &mut Vec<u8>) {
        if self.is_between_frames() {
            bytes.append(&mut self.timed_out);
        }
    }

    fn accepted_topic(&self, bytes: &[u8]) -> Option<String> {
        match self.awaited.front()? {
            Awaited::Publish { topic, .. } if bytes.ends_with(b"\0OK") => Some(topic.clone()),
            _ => None,
        }
    }

    fn is_between_frames(&self) -> bool {
        self.understands && self.from_node.is_empty()
    }

    fn read_from_node(&mut self, bytes: &[u8]) {
        if !self.understands {
            return;
        }
        let (mut input, mut taken) = (mem::take(&mut self.from_node), 0);
        input.extend_from_slice(bytes);
        let now = self.board.clock();
        let decoder = FrameDecoder::new(SIZE_MAX).with_headers();
        while let Ok(Some((frame, length))) = decoder.decode(&input[taken..]) {
            self.frame(&frame, &input[taken..taken + length], now);
            taken += length;
        }
        self.from_node = input.split_off(taken);
        if let Some(node) = self.subscribed_at {
            self.board.ledger.lock().uses.note_sign(&self.queue, node, now);
        }
    }
}

/// The heartbeat interval that the body of an IDENTIFY asks for. The node refuses one that is out of range.
fn heartbeat(identify: &[u8]) -> Option<Duration> {
    let asked: serde_json::Value = serde_json::from_slice(identify).ok()?;
    let ms = u32::try_from(asked["heartbeat_interval"].as_u64()?).ok().filter(|ms| *ms > 0)?;
    Some(Duration::from_millis(ms.into()))
}

impl Drop for NsqTap {
    fn drop(&mut self) {
        let at = self.board.clock();
        if let Some(evidence) = &mut self.board.ledger.lock().evidence {
            let publishes = self.awaited.drain(..).filter_map(|awaited| match awaited {
                Awaited::Publish { publish, .. } => Some(publish.bodies),
                Awaited::Subscribe { .. } | Awaited::Other => None,
            });
            let node = &self.party.node;
            evidence.unanswered.extend(publishes.map(|bodies| Unanswered { node: node.clone(), at, bodies }));
        }
    }
}
