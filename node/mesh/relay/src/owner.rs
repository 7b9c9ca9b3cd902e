//! The task at the owner's end of a link. To the channel, the link is one more consumer, with credit instead of
//! RDY.

use std::{
    future::poll_fn,
    io,
    pin::pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    task::Poll,
    time::Duration,
};

use bruit_broker::{Channel, Consumed, SubscribeError, Topic, millis};
use bruit_cluster::{BulkStream, MeshLimit, RecvHalf, SendHalf};
use bruit_delivery::queue::{Output, delivery::Want};
use bruit_gossip::NodeId;
use bruit_policy::LEASE_MAX;
use bruit_wire::{
    ChannelName,
    relay::{Ask, FINISH_MAX, OPEN_MAX, Open, Tell},
};
use bytes::{Buf, Bytes, BytesMut};
use parking_lot::Mutex;
use tokio::{
    select,
    time::{Instant, sleep},
};

use super::{
    Relays,
    guests::{Guest, Visit},
    inbound::GRACE,
    link::STEP,
    resume::{
        admission::{first_heard, first_wanted},
        messages::{Resuming, parse_end_of_open},
        reports::Reports,
    },
    room::Kind,
    suspects,
};

/// Maximum bytes of messages taken from the channel at once.
const BATCH: usize = 256 * 1024;

/// How long to wait for the last requests of a peer that has stopped reading.
const GRACE_PERIOD: Duration = Duration::from_secs(1);
/// How long a link waits to open while the node holds its deliveries back, and how often it looks.
const HELD_BACK_MAX: Duration = Duration::from_secs(3);
const LOOK_EVERY: Duration = Duration::from_millis(10);
/// How long a peer may take to answer that messages wait, beyond two round trips. Then others are told too.
const PATIENCE: Duration = Duration::from_millis(25);

/// The link's credit, and what the peer was last told.
#[derive(Debug, Default)]
struct Account {
    limit: u64,
    sent: u64,
    serial: u32,
    timeout: u32,
    /// Whether a lower limit has yet to be confirmed.
    owes: bool,
    /// How many messages the peer was told are waiting, and whether other consumers take them.
    told: u64,
    told_served: bool,
    told_priority: Option<i64>,
    /// Whether it was told that its FINs may wait.
    may_space_acks: bool,
    /// The serial of the confirmation that the peer waits for, while the answers before it are being written.
    unwritten: Option<u32>,
    /// The same once they are.
    confirms: Option<u32>,
    /// Whether the peer has been asked to close the link.
    is_closing: bool,
    /// Whether it has said that its last consumer has gone.
    has_said_goodbye: bool,
}

/// Where the peer's ephemeral channel goes on.
struct Resumption {
    first: u64,
    consumed: Consumed,
    /// See [`first_heard`].
    since: u64,
}

/// This end of a link.
struct Host<'a> {
    relays: &'a Relays,
    visit: Arc<Visit>,
    account: Mutex<Account>,
}

/// Serve a link that another node has opened, until it ends.
///
/// # Errors
/// The link broke, or the peer sent something invalid.
pub(super) async fn serve(relays: &Relays, from: NodeId, stream: BulkStream) -> io::Result<()> {
    let BulkStream { mut send, mut recv, .. } = stream;
    let (open, resuming) =
        relays.mesh.transport().patience(from, STEP).wait_for(read_open(&mut recv)).await??;
    let opened_at = Instant::now();
    // The link may bring answers for deliveries that a replica has made, and has yet to tell this node of.
    let until = Instant::now() + HELD_BACK_MAX;
    while relays.broker.leases().holds_back() && Instant::now() < until {
        sleep(LOOK_EVERY).await;
    }
    let topic = relays.broker.topic_here(&open.topic);
    let mut resumption = None;
    if let Some((topic, Resuming { consumed, listening })) = topic.as_ref().zip(resuming) {
        let since = first_heard(topic, listening.saturating_add(opened_at.elapsed())).await;
        let first = first_wanted(topic, &consumed, &mut send, &mut recv);
        let first = relays.mesh.transport().patience(from, 3 * STEP).wait_for(first).await??;
        resumption = Some(Resumption { first, consumed, since });
    }

    let Some(host) = topic.and_then(|topic| Host::admit(relays, from, &open, topic, resumption)) else {
        send.write(bytes_of(Tell::Absent)).await?;
        // Dropping the stream ends it. What was written is still sent.
        return Ok(());
    };
    let (visit, used) = (Arc::clone(&host.visit), (0, Instant::now()));
    relays.guests.lock().add(Guest { node: from, generation: open.generation, visit, used });
    let owner = host.visit.topic.key().owner().map(|owner| NodeId::new(owner).tag());
    host.visit.report();
    let opened =
        [bytes_of(Tell::Opened { tag: owner.unwrap_or(relays.tag) }), host.visit.take_report()].concat();
    let outcome = async {
        send.write(opened).await?;
        let mut hearing = pin!(host.hear(recv));
        let spoken = select! {
            biased;
            outcome = &mut hearing => return outcome,
            outcome = host.speak(from, &mut send) => outcome,
        };
        // The peer wants no more messages. Its last answers may still be on their way.
        match spoken {
            Err(_) => {
                relays.mesh.transport().patience(from, GRACE_PERIOD).wait_for(hearing).await.unwrap_or(Ok(()))
            }
            Ok(()) => Ok(()),
        }
    };
    let outcome = outcome.await;
    host.leave(from);
    outcome
}

/// Read what the peer wants. It sends nothing more until it has an answer.
async fn read_open(recv: &mut RecvHalf) -> io::Result<(Open, Option<Resuming>)> {
    let mut input = BytesMut::new();
    loop {
        recv.read_more(&mut input).await?;
        let Some((len, body)) = input.split_first_chunk() else { continue };
        match u32::from_le_bytes(*len) as usize {
            len if len > OPEN_MAX || body.len() > len => return Err(io::ErrorKind::InvalidData.into()),
            len if body.len() == len => {
                let open = Open::parse(body).map_err(io::Error::other)?;
                let resuming = body.get(open.to_bytes().len()..).and_then(parse_end_of_open);
                return Ok((open, resuming));
            }
            _ => {}
        }
    }
}

fn bytes_of(tell: Tell) -> Vec<u8> {
    let mut bytes = Vec::new();
    tell.put(&mut bytes);
    bytes
}

impl Resumption {
    fn begin(self, topic: &Arc<Topic>, name: &ChannelName) -> Option<(Arc<Channel>, Option<Reports>)> {
        // What the channel has missed before its first link is not this peer's concern.
        let is_new = self.consumed.first_wanted().is_none();
        let missed = topic.channel(name.as_str()).filter(|_| is_new).map_or(0, |channel| channel.missed());
        let channel = topic.broadcasts().resume_channel(name, self.first, &self.consumed, self.since).ok()?;
        Some((channel, Some(Reports::beyond(missed))))
    }
}

impl<'a> Host<'a> {
    /// Make the peer a consumer of a channel, without creating a topic. `None` if there is no such channel, or no
    /// room.
    fn admit(
        relays: &'a Relays,
        from: NodeId,
        open: &Open,
        topic: Arc<Topic>,
        resumption: Option<Resumption>,
    ) -> Option<Self> {
        let name = ChannelName::new(&open.channel).ok()?;
        let (kind, most) = (Kind::of(topic.name(), &name), relays.limits.max_links);
        if !relays.guests.lock().has_room(kind, most) {
            if relays.mesh.transport().note_refusal(MeshLimit::Guests) {
                tracing::warn!(
                    "there are {most} links from other nodes: more are refused {}",
                    kind.until_room()
                );
            }
            return None;
        }
        let (channel, reports) = match resumption.filter(|_| name.is_ephemeral()) {
            // A node that stops would be left with a channel that no link deletes.
            Some(_) if relays.broker.leases().is_handing_over() => return None,
            Some(resumption) => resumption.begin(&topic, &name)?,
            None => {
                let mesh_knows = || relays.mesh.view().knows_channel(topic.name().as_str(), &open.channel);
                (topic.channel_for_relay(&name, mesh_knows)?, None)
            }
        };
        if channel.is_handing_over() {
            return None;
        }

        let view = relays.mesh.view();
        let address =
            view.member(from).map_or_else(|| from.to_string(), |member| member.peer.mesh().to_string());
        let client = relays.broker.connections().connect(address, open.host.clone(), relays.wall_now());
        client.stands_for("relay", &open.host, &open.region, &open.zone);
        client.locate(&relays.place, &open.region, &open.zone, true);
        let distance = relays.mesh.transport().distance(from);
        let round_trip = view.member(from).and_then(|member| member.rtt).unwrap_or(distance);
        client.set_patience(u32::try_from(millis(PATIENCE + 2 * round_trip)).unwrap_or(u32::MAX));
        match channel.subscribe(&client) {
            Ok(()) => {
                channel.set_far(&client, !distance.is_zero());
                let visit = Arc::new(Visit {
                    topic,
                    channel,
                    client,
                    is_dismissed: false.into(),
                    holds_trunk: false.into(),
                    reports: reports.map(|reports| Mutex::new((reports, Vec::new()))),
                });
                Some(Self { relays, visit, account: Mutex::default() })
            }
            Err(SubscribeError::Deleted | SubscribeError::TooManyConsumers) => {
                relays.broker.connections().disconnect(&client);
                None
            }
        }
    }

    fn leave(&self, node: NodeId) {
        let Visit { topic, channel, client, .. } = &*self.visit;
        self.relays.guests.lock().remove(&self.visit);
        if self.visit.reports.is_some() && !self.account.lock().has_said_goodbye && !self.is_deleted() {
            topic.broadcasts().await_link(channel.name());
        }
        self.relays.broker.leave(topic, channel, client);
        self.relays.broker.connections().disconnect(client);
        self.relays.invite_again(channel.number(), node);
    }

    fn is_deleted(&self) -> bool {
        let Visit { topic, channel, .. } = &*self.visit;
        topic.channel(channel.name().as_str()).is_none_or(|it| it.number() != channel.number())
    }

    /// Receive and carry out the peer's requests.
    async fn hear(&self, mut recv: RecvHalf) -> io::Result<()> {
        let mut input = BytesMut::new();
        let mut finished = Vec::new();
        loop {
            recv.read_more(&mut input).await?;
            while let Some((ask, len)) = Ask::decode(&input).map_err(io::Error::other)? {
                input.advance(len);
                match ask {
                    Ask::Finish { first, count } => {
                        finished.extend(first..first + u64::from(count));
                        if finished.len() >= FINISH_MAX as usize {
                            self.finish(&mut finished);
                        }
                    }
                    Ask::Confirm { .. } => {
                        self.finish(&mut finished);
                        self.apply(ask);
                    }
                    other => self.apply(other),
                }
            }
            self.finish(&mut finished);
            self.confirm().await;
            self.visit.client.signal.wake();
        }
    }

    /// Have the requests so far confirmed if the peer has asked for that, but only once a crash would not undo them.
    async fn confirm(&self) {
        let Some(serial) = self.account.lock().unwritten else { return };
        self.relays.broker.leases().write_answers(self.visit.topic.name(), self.visit.channel.name()).await;
        let mut account = self.account.lock();
        (account.unwritten, account.confirms) = (None, Some(serial));
    }

    /// Whether a confirmation is about to be due, and no earlier one has yet to be sent.
    fn is_confirming(&self) -> bool {
        let account = self.account.lock();
        account.unwritten.is_some() && account.confirms.is_none()
    }

    /// Finish messages. A refused one took too long, and has been given to another consumer.
    fn finish(&self, finished: &mut Vec<u64>) {
        let mut refused = Vec::new();
        self.visit.channel.finish(&self.visit.client, finished, |sequence, _| refused.push(sequence));
        finished.clear();

        // Or an earlier link has detached it.
        refused.retain(|sequence| self.visit.channel.adopt(&self.visit.client, *sequence));
        if !refused.is_empty() {
            self.visit.channel.finish(&self.visit.client, &refused, |_, _| {});
        }
    }

    /// Carry out a request. A late answer for a message that the peer no longer holds is not an error.
    fn apply(&self, ask: Ask) {
        let client = &self.visit.client;
        if let Ask::Requeue { sequence, .. }
        | Ask::Touch { sequence, .. }
        | Ask::GiveBack { sequence, .. }
        | Ask::Detach { sequence, .. } = ask
        {
            // An earlier link may have detached it.
            self.visit.channel.adopt(client, sequence);
        }
        match ask {
            Ask::Credit { serial, limit, timeout } => {
                let mut account = self.account.lock();
                account.owes |= limit < account.limit;
                account.limit = limit.max(account.sent);
                account.serial = serial;
                account.timeout = timeout;
            }
            Ask::Requeue { sequence, delay } => {
                let delay = delay.min(millis(self.relays.limits.max_retry_delay()));
                if self.visit.channel.requeue(client, sequence, delay).is_err() {
                    // Too many messages are deferred already: deliver this one again at once.
                    let _ = self.visit.channel.requeue(client, sequence, 0);
                }
            }
            Ask::Touch { sequence, timeout } => {
                // The consumer's node has applied its own limit, which for a lease is the higher one.
                let max = millis(self.relays.limits.max_msg_timeout).max(LEASE_MAX);
                let max = u32::try_from(max).unwrap_or(u32::MAX);
                let (timeout, max) = (timeout.saturating_add(GRACE), max.saturating_add(GRACE));
                let _ = self.visit.channel.touch(client, sequence, timeout, max);
            }
            Ask::GiveBack { sequence, how } => {
                let _ = self.visit.channel.give_back(client, sequence, how);
            }
            Ask::Detach { sequence, left } => self.visit.channel.detach(client, &[(sequence, left)]),
            Ask::Confirm { serial } => self.account.lock().unwritten = Some(serial),
            Ask::Pass => self.visit.channel.pass(client),
            Ask::Goodbye => self.account.lock().has_said_goodbye = true,
            Ask::Finish { .. } | Ask::Age(_) | Ask::Later => {}
        }
    }

    /// Send messages while there is credit. When there is none, say how many wait.
    async fn speak(&self, from: NodeId, send: &mut SendHalf) -> io::Result<()> {
        let mut frames = Output::new();
        loop {
            let next = poll_fn(|cx| {
                self.visit.client.signal.register(cx);
                if self.visit.client.is_closing() {
                    return Poll::Ready(None);
                }
                // A confirmation goes ahead of messages, which may take long on a thin line.
                if self.is_confirming() {
                    return Poll::Pending;
                }
                let (count, state) = self.step(&mut frames);
                let confirms = if count > 0 { self.account.lock().confirms.take() } else { None };
                if self.visit.channel.is_handing_over() {
                    self.visit.report();
                }
                let mut tells = self.visit.take_report();
                if count > 0
                    && let Some(is_allowed) = self.news_of_acks()
                {
                    Tell::FinishesMayWait(is_allowed).put(&mut tells);
                }
                self.priority()
                    .into_iter()
                    .chain(state)
                    .chain(self.notices())
                    .for_each(|tell| tell.put(&mut tells));
                let has_news = count > 0 || !tells.is_empty();
                if has_news { Poll::Ready(Some((confirms, count, tells))) } else { Poll::Pending }
            });
            let Some((confirms, count, tells)) = next.await else { return self.report_deletion(send).await };
            let mut chunks: Vec<Bytes> = Vec::with_capacity(frames.len() + 3);
            chunks.extend(confirms.map(|serial| bytes_of(Tell::Confirmed { serial }).into()));
            if count > 0 {
                let len = frames.iter().map(Bytes::len).sum::<usize>();
                let (count, len) = (u32::try_from(count), u32::try_from(len));
                let (Ok(count), Ok(len)) = (count, len) else {
                    return Err(io::ErrorKind::InvalidData.into());
                };
                let marks = suspects::tells(&frames, |it| self.visit.channel.follows_unanswered(it));
                chunks.extend((!marks.is_empty()).then(|| marks.into()));
                chunks.push(bytes_of(Tell::Messages { count, len }).into());
                chunks.extend(frames.drain(..));
                self.relays.count_out(from, u64::from(count));
            }
            chunks.extend((!tells.is_empty()).then(|| tells.into()));
            send.write_pieces(chunks).await?;
            self.visit.holds_trunk.store(send.has_moved(), Relaxed);
        }
    }

    /// Without this, the next link would bring back the messages of a deleted channel.
    async fn report_deletion(&self, send: &mut SendHalf) -> io::Result<()> {
        if self.visit.reports.is_none() || !self.is_deleted() {
            return Ok(());
        }
        let earlier = self.visit.take_report();
        self.visit.report();
        send.write([earlier, self.visit.take_report()].concat()).await
    }

    /// The highest priority that waits, if the peer believes that messages do and has been told another one.
    fn priority(&self) -> Option<Tell> {
        let (mut account, priority) = (self.account.lock(), self.visit.channel.priority());
        let is_news = account.told > 0 && account.told_priority.unwrap_or(i64::MIN) != priority;
        is_news.then(|| Tell::Priority(*account.told_priority.insert(priority)))
    }

    /// Whether FINs may wait at the peer, if it has been told otherwise. A broadcast resumes behind the last FIN that has come.
    fn news_of_acks(&self) -> Option<bool> {
        let is_allowed = self.visit.reports.is_none() && !self.visit.channel.waits_for_finishes();
        let was_allowed = std::mem::replace(&mut self.account.lock().may_space_acks, is_allowed);
        (is_allowed != was_allowed).then_some(is_allowed)
    }

    /// What the peer has to be told apart from messages and credit.
    fn notices(&self) -> impl Iterator<Item = Tell> {
        let mut account = self.account.lock();
        let farewell = match !account.is_closing {
            true if self.visit.channel.is_handing_over() => Some(Tell::Closing),
            true if self.visit.is_dismissed.load(Relaxed) => Some(Tell::Idle),
            _ => None,
        };
        account.is_closing |= farewell.is_some();
        let confirmed = account.confirms.take().map(|serial| Tell::Confirmed { serial });
        confirmed.into_iter().chain(farewell)
    }

    /// Take messages for which there is credit. Return how many, and the state of this end if the peer must be
    /// told.
    fn step(&self, frames: &mut Output) -> (u64, Option<Tell>) {
        let client = &self.visit.client;
        let mut account = self.account.lock();
        let account = &mut *account;
        let timeout = account.timeout.saturating_add(GRACE);
        let messages = account.limit - account.sent;
        let want =
            Want { client: client.id, messages, bytes: BATCH, timeout, sample: None, whole_keys: false };
        let taken = self.visit.channel.take(client, want, frames);
        let credit = messages - taken;
        account.sent += taken;
        // Count down as the peer does. Otherwise a new backlog of the same length would not be reported, although
        // the peer believes that the old one is gone.
        account.told = account.told.saturating_sub(taken);
        client.set_informed(account.told > 0);
        let (waiting, served) = match client.wait_state() {
            wait_state if credit == 0 && !wait_state.is_watching() => self.visit.channel.await_more(client),
            // With credit left, either nothing waits, or the next batch takes it.
            wait_state if wait_state.is_queued() => (0, account.told_served),
            _ => (account.told, account.told_served),
        };
        let in_flight = client.in_flight();
        client.set_ready(in_flight + credit);
        // Report a backlog that has more than doubled or halved, and one that appears or disappears.
        let differs =
            (waiting == 0) != (account.told == 0) || waiting / 2 > account.told || waiting < account.told / 2;
        let differs = differs || (waiting > 0 && served != account.told_served);
        let tells = std::mem::take(&mut account.owes) || differs;
        let state = tells.then(|| {
            (account.told, account.told_served) = (waiting, served);
            Tell::State { serial: account.serial, limit: account.limit, waiting, served }
        });
        (taken, state)
    }
}
