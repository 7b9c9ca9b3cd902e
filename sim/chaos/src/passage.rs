//! The bytes of one connection through a fault proxy. They are held back, delayed, split or dropped as the board says.

use std::{
    future::pending,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bruit_env::Conn;
use bruit_wire::nsq::{FrameType, HEARTBEAT_FRAME};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    select,
    task::yield_now,
    time::{Instant, sleep, timeout},
};

use crate::{
    ack_tap::AckTap,
    amqp_tap::{AmqpTap, is_amqp},
    board::{Board, Client, Cut},
    conduct::{Moment, OUTSIDER, Probe},
    http_tap::HttpTap,
    ledger::Party,
    link::CHUNK,
    lost_ack::LostAck,
    observer::Observer,
    outside::{Phase, UNTIL_KILLED},
    plan::Protocol,
    socket::ClientEnd,
    tap::{HELD_MAX, NsqTap, Tap},
    timing,
    trap::Trap,
};

/// How long a `disconnect` waits for its moment.
const CUT_WAIT: Duration = Duration::from_secs(1);
/// For how long after a power cut a consumer's packets count as having arrived before it.
const LAST_PACKETS: Duration = Duration::from_millis(250);
/// How often one message of the run is sent in two pieces, and how long the second takes. Loopback never does that to
/// a small frame, and real networks do.
const SPLIT_INTERVAL_MS: u64 = 2000;
const SPLIT_PAUSE: Duration = Duration::from_millis(50);
/// How often to look whether a trap has opened.
const TRAP_INTERVAL: Duration = Duration::from_millis(1);
/// For how long a late `OK` waits for its job, and then some more. Together that is below the timeouts of clients.
const JOB_WAIT: Duration = Duration::from_millis(1750);
const AFTER_JOB: Duration = Duration::from_millis(250);
const JOB_INTERVAL: Duration = Duration::from_millis(20);
/// How long a message whose lease has ended may take to be offered again.
const UNTIL_REQUEUED: Duration = Duration::from_millis(100);

pub(crate) struct Passage {
    board: Arc<Board>,
    /// The connection's number on the board.
    number: u64,
    /// What stories call its client.
    name: String,
    node: usize,
    protocol: Protocol,
    tap: Mutex<Box<dyn Tap>>,
    end: ClientEnd,
    /// Whether the client has only the first piece of a frame.
    is_mid_frame: AtomicBool,
    has_hung_up: AtomicBool,
}

impl Passage {
    pub(crate) fn new(
        board: Arc<Board>,
        number: u64,
        name: &str,
        protocol: Protocol,
        end: ClientEnd,
    ) -> Self {
        let node = board.now.lock().clients[&number].node;
        let party = Party { client: name.to_owned(), node: board.plan.nodes[node].0.clone() };
        let tap: Box<dyn Tap> = match protocol {
            Protocol::Nsq => Box::new(NsqTap::new(Arc::clone(&board), number, party)),
            Protocol::Amqp => Box::new(AckTap),
            _ => Box::new(HttpTap::new(Arc::clone(&board), number, party, protocol == Protocol::Push)),
        };
        Self {
            board,
            number,
            name: name.to_owned(),
            node,
            protocol,
            tap: Mutex::new(tap),
            end,
            is_mid_frame: AtomicBool::new(false),
            has_hung_up: AtomicBool::new(false),
        }
    }

    /// Carry the bytes between a client and its node, until the connection ends. The node is reached once packets pass.
    pub(crate) async fn run(self, mut client: Conn, node: impl Future<Output = io::Result<Conn>>) {
        let ended = self.pass(&mut client, node).await;
        // Errors here mean that the client has closed its end already.
        let _ = match (&self.end, ended) {
            (ClientEnd::Outside(socket), Err(error)) if error.kind() == io::ErrorKind::HostUnreachable => {
                socket.reset_on_close()
            }
            _ => client.writer.shutdown().await,
        };
        self.record_end();
        self.board.change(|now| {
            let client = now.clients.remove(&self.number).filter(|it| it.cut == Some(Cut::AtFin));
            // A worker may open a connection for each request, and its ack then comes on the next one.
            now.acks_to_drop
                .extend(client.and_then(|it| it.consumes).filter(|_| self.protocol == Protocol::Http));
        });
    }

    async fn pass(&self, client: &mut Conn, node: impl Future<Output = io::Result<Conn>>) -> io::Result<()> {
        self.unblocked().await;
        let mut node = node.await?;
        let doom = async {
            self.board.until(|now| now.clients[&self.number].cut.is_some()).await;
            sleep(CUT_WAIT).await;
        };

        let mut unsent = Vec::with_capacity(CHUNK);
        select! {
            biased;
            () = self.board.until(|now| now.is_dark(self.node)) => {}
            () = doom => return Ok(()),
            ended = self.answers(&mut node.reader, &mut client.writer) => return ended,
            ended = self.commands(&mut client.reader, &mut node.writer, &mut unsent) => {
                return client.writer.write_all(&ended?).await;
            }
        }
        // An application that is called waits for nothing, and the node connects anew.
        if self.protocol == Protocol::Push {
            return Ok(());
        }
        self.strand(&mut client.reader, !unsent.is_empty()).await
    }

    /// The host has lost power, and the connection with it. Nobody tells the client. Once the host is back, it answers
    /// the first packet with a reset, which is the error `HostUnreachable` here. Without a packet it stays silent.
    async fn strand(&self, mut from: impl AsyncRead + Unpin, mut has_written: bool) -> io::Result<()> {
        let now = self.board.clock();
        self.board.now.lock().clients.entry(self.number).and_modify(|it| it.manner.stranded = Some(now));

        // The worst moment for a consumer is when the host has just received its last FINs. Without this, a busy one
        // would nearly always be saved by a reset, and a quiet one would hang in production.
        let is_consumer = self.client(|it| it.consumes.is_some());
        let last_received = Instant::now() + if is_consumer { LAST_PACKETS } else { Duration::ZERO };
        has_written &= !is_consumer;

        let mut lost = Vec::with_capacity(CHUNK);
        loop {
            let packet_arrives = async move {
                self.unblocked().await;
                if !has_written {
                    self.keep_alive_probe().await;
                }
            };
            lost.clear();
            select! {
                biased;
                () = packet_arrives => return Err(io::ErrorKind::HostUnreachable.into()),
                read = from.read_buf(&mut lost) => if read? == 0 { return Ok(()) },
            }
            has_written |= Instant::now() >= last_received;
        }
    }

    async fn keep_alive_probe(&self) {
        match self.end.next_keep_alive() {
            Some(wait) => sleep(wait).await,
            None => pending().await,
        }
    }

    /// Carry what the client sends. `unsent` has what was read and has not reached the node. Return the last
    /// bytes for the client.
    async fn commands(
        &self,
        mut from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
        unsent: &mut Vec<u8>,
    ) -> io::Result<Vec<u8>> {
        let mut may_be_amqp = self.protocol == Protocol::Nsq;
        loop {
            let held = unsent.len();
            let read = from.read_buf(unsent).await;
            let has_hung_up = unsent.len() == held;
            if std::mem::take(&mut may_be_amqp) && is_amqp(unsent) {
                *self.tap.lock() = Box::new(AmqpTap::new(Arc::clone(&self.board), self.number, &self.name));
            }
            self.heard(has_hung_up);
            self.unblocked().await;
            let has_fin = self.tap.lock().read_from_client(&unsent[held..]);
            // A 2xx cannot be lost once the node has its first line.
            if !has_hung_up && unsent.len() < HELD_MAX && self.tap.lock().awaits_program() {
                continue;
            }

            let was_trapped =
                self.wait_in(|trap| matches!(trap, Trap::HoldsPublish(it) if *it == self.number)).await;
            // The program was killed before its publish had left the host.
            if was_trapped && self.board.ledger.lock().outside.phase == Phase::Down {
                return Ok(Vec::new());
            }
            self.tap.lock().rewrite_request(unsent);
            if !has_hung_up {
                self.hold_receive().await;
            }

            if has_fin && self.protocol == Protocol::Http {
                self.lose_acks(unsent);
            }
            let lost_ack = self.tap.lock().take_lost_ack();
            // A cut would take the delay of such a message with it.
            let is_delayed = matches!(lost_ack, Some(LostAck::Replace(..) | LostAck::Refuse(_)));
            if has_fin && !is_delayed && self.spend_cut_at_fin() {
                return Ok(Vec::new());
            }
            match lost_ack {
                None => {}
                Some(LostAck::Replace(place, bytes)) => drop(unsent.splice(place, bytes)),
                Some(LostAck::Refuse(response)) => return to.write_all(&response).await.map(|()| Vec::new()),
                Some(LostAck::Confirm(response)) => return Ok(response),
                Some(LostAck::Withhold) => {
                    let _hung_up = timeout(UNTIL_KILLED, from.read_u8()).await;
                    return Ok(Vec::new());
                }
            }

            let written = to.write_all(unsent).await;
            if read? == 0 || written.is_err() {
                // The node's last answers still go out.
                let _ = to.shutdown().await;
                return pending().await;
            }
            unsent.clear();
        }
    }

    /// Wait for as long as a trap `holds` this connection. Return whether it did.
    async fn wait_in(&self, holds: impl Fn(&Trap) -> bool) -> bool {
        let mut has_waited = false;
        while holds(&self.board.ledger.lock().outside.trap) {
            has_waited = true;
            sleep(TRAP_INTERVAL).await;
        }
        has_waited
    }

    /// Take the acks that a fault loses out of a request, and have their messages come again.
    fn lose_acks(&self, request: &mut Vec<u8>) {
        if let Some(rest) = self.board.ledger.lock().outside.without_lost_acks(request) {
            request.clear();
            request.extend(rest);
        }
        self.end_leases();
    }

    fn end_leases(&self) {
        let ending = std::mem::take(&mut self.board.ledger.lock().outside.ending);
        if !ending.is_empty() {
            self.board.spawn(Observer::new(&self.board).end_leases(ending));
        }
    }

    fn is_of_program(&self) -> bool {
        self.name == OUTSIDER && self.board.plan.tests_program()
    }

    /// The worst moment for a producer to lose its connection: its publish is stored, and it never hears so.
    fn loses_ok(&self, topic: Option<&str>) -> bool {
        let is_lost = topic.is_some_and(|topic| self.board.ledger.lock().outside.loses_ok(topic))
            || self.client(|it| it.cut.is_some() && it.consumes.is_none() && !it.publishes.is_empty());
        if is_lost && topic.is_some() && self.is_of_program() {
            self.board.ledger.lock().outside.timing.made.insert(timing::Moment::LostOk);
        }
        is_lost
    }

    /// Hold an `OK` of the user's program for a kill, or until its job is done. Return whether the program is still waiting.
    async fn hold_ok(&self, topic: &str) -> bool {
        self.board.ledger.lock().outside.note_stored(self.number);
        if self.wait_in(|trap| matches!(trap, Trap::HoldsOk(it) if *it == self.number)).await {
            return self.board.ledger.lock().outside.phase != Phase::Down;
        }

        let Some(body) = self.board.ledger.lock().delays_ok(self.number, topic) else { return true };
        let finished = async {
            while !self.board.ledger.lock().has_finished(topic, body) {
                sleep(JOB_INTERVAL).await;
            }
        };
        if timeout(JOB_WAIT, finished).await.is_ok() {
            self.board.ledger.lock().outside.timing.made.insert(timing::Moment::LateOk);
            sleep(AFTER_JOB).await;
        }
        !self.has_hung_up.load(Ordering::Relaxed)
    }

    /// Hold a pull or a receive of the user's program until the jobs that it has are back in their channel, if `jobs` wants that.
    async fn hold_receive(&self) {
        let Some(queue) = self.tap.lock().asked_queue().filter(|_| self.is_of_program()) else { return };
        let leases = self.board.ledger.lock().outlasted_leases(&queue);
        if !leases.is_empty() {
            Observer::new(&self.board).end_leases(leases).await;
            sleep(UNTIL_REQUEUED).await;
        }
    }

    /// Hold what a consumer of the user's program gets while `jobs` gathers messages for it.
    async fn hold_deliveries(&self) {
        if !self.is_of_program() || self.client(|it| it.consumes.is_none()) {
            return;
        }
        self.end_leases();
        let until = self.board.ledger.lock().outside.timing.closed_until;
        if let Some(left_ms) = until.checked_sub(self.board.clock()) {
            sleep(Duration::from_millis(left_ms)).await;
        }
    }

    /// Whether a `disconnect` waits for the FIN or ack that the client has just sent.
    fn spend_cut_at_fin(&self) -> bool {
        let now = &mut *self.board.now.lock();
        let Some(Client { cut, consumes: Some(queue), .. }) = now.clients.get_mut(&self.number) else {
            return false;
        };
        cut.take_if(|cut| *cut == Cut::AtFin).is_some()
            || (self.protocol == Protocol::Http && now.acks_to_drop.remove(queue))
    }

    /// The client has sent something, or has hung up.
    fn heard(&self, has_hung_up: bool) {
        if !self.end.is_outside() {
            return;
        }
        self.has_hung_up.store(has_hung_up, Ordering::Relaxed);
        if !has_hung_up {
            self.board.ledger.lock().outside.note_request(self.node);
        }
        if has_hung_up && self.is_mid_frame.load(Ordering::Relaxed) {
            let queue = self.client(|it| it.consumes.clone()).unwrap_or_default();
            self.board.ledger.lock().conduct.of(&queue).torn += 1;
        }
        if self.client(|it| it.manner.probe) != Probe::Idle {
            self.set_probe(Probe::Idle);
        }
    }

    /// Carry what the node sends.
    async fn answers(
        &self,
        mut from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
    ) -> io::Result<()> {
        let mut chunk = Vec::with_capacity(CHUNK);
        loop {
            chunk.clear();
            let may_interfere = self.end.is_outside() && self.tap.lock().is_between_frames();
            let probe_is_due = self.board.until(|now| now.clients[&self.number].manner.probe == Probe::Due);
            let read = select! {
                biased;
                () = probe_is_due, if may_interfere => {
                    self.set_probe(Probe::Sent);
                    to.write_all(&HEARTBEAT_FRAME).await?;
                    continue;
                }
                read = from.read_buf(&mut chunk) => read,
            };

            let delay = self.board.now.lock().delay(self.number);
            if !delay.is_zero() {
                sleep(delay).await;
            }
            self.unblocked().await;
            let accepted = self.tap.lock().accepted_topic(&chunk);
            if read? == 0 || self.loses_ok(accepted.as_deref()) {
                return Ok(());
            }
            if let Some(topic) = accepted.filter(|_| self.is_of_program())
                && !self.hold_ok(&topic).await
            {
                return Ok(());
            }

            self.tap.lock().read_from_node(&chunk);
            self.tap.lock().rewrite_response(&mut chunk);
            self.hold_deliveries().await;
            // A fault counts the time of its job from here.
            let was_trapped = self.wait_in(|trap| matches!(trap, Trap::HoldsDelivery(_))).await;
            let split = if may_interfere && !was_trapped { self.split(&chunk) } else { None };
            self.write(&mut to, &chunk, split).await?;
            if self.client(|it| it.cut) == Some(Cut::AtDelivery) {
                return Ok(());
            }
        }
    }

    /// Where to split a `chunk` that begins with a frame, if it is a message and its turn has come.
    fn split(&self, chunk: &[u8]) -> Option<usize> {
        let (size, rest) = chunk.split_first_chunk()?;
        rest.starts_with(&(FrameType::Message as u32).to_be_bytes()).then_some(())?;
        let (queue, now) = (self.client(|it| it.consumes.clone())?, self.board.clock());

        let conduct = &mut self.board.ledger.lock().conduct;
        if conduct.last_split.is_some_and(|last| now < last + SPLIT_INTERVAL_MS) {
            return None;
        }
        conduct.last_split = Some(now);
        let consumers = conduct.of(&queue);
        consumers.splits += 1;

        // In turn: within its size, its type and its id, and before its last byte.
        let places = [u32::from_be_bytes(*size) as usize + 3, 2, 6, 24];
        Some(places[consumers.splits as usize % places.len()].min(chunk.len() - 1))
    }

    async fn write(
        &self,
        mut to: impl AsyncWrite + Unpin,
        chunk: &[u8],
        split: Option<usize>,
    ) -> io::Result<()> {
        let (first, rest) = chunk.split_at(split.unwrap_or(0));
        if !first.is_empty() {
            to.write_all(first).await?;
            self.is_mid_frame.store(true, Ordering::Relaxed);
            sleep(SPLIT_PAUSE).await;
            // On a busy machine the pause may be over before the other direction has had its turn to see a hang-up.
            yield_now().await;
            self.is_mid_frame.store(false, Ordering::Relaxed);
        }
        to.write_all(rest).await
    }

    fn record_end(&self) {
        for queue in self.client(|it| Vec::from_iter(it.queues().cloned())) {
            self.record_end_for(&queue);
        }
    }

    fn record_end_for(&self, queue: &str) {
        let (stranded, probe) = self.client(|it| (it.manner.stranded, it.manner.probe));
        let (node, at) = (self.board.plan.nodes[self.node].0.clone(), self.board.clock());

        let mut ledger = self.board.ledger.lock();
        let consumers = ledger.conduct.of(queue);
        consumers.stranded_ms =
            consumers.stranded_ms.max(stranded.map_or(0, |since| at.saturating_sub(since)));
        // Had the client hung up, that would have counted as an answer.
        if probe == Probe::Sent {
            consumers.given_up_by = Some(node.clone());
        }
        if self.end.is_outside() {
            consumers.departure = Some(Moment { node, at });
        }
    }

    fn client<T>(&self, read: impl FnOnce(&Client) -> T) -> T {
        read(&self.board.now.lock().clients[&self.number])
    }

    fn set_probe(&self, probe: Probe) {
        self.board.change(|now| {
            now.clients.entry(self.number).and_modify(|it| it.manner.probe = probe);
        });
    }

    async fn unblocked(&self) {
        self.board.until(|now| !now.is_blocked(self.number)).await;
    }
}
