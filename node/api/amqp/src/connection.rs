//! A connection's task. It reads, hands each [`channel`] its methods, keeps the heartbeat, and writes.
//!
//! However it ends, the channels first do what was read for them, and then give back what they hold. A publisher without confirms
//! may hang up right after its last publish.

use std::{collections::BTreeMap, convert::Infallible, future::pending, sync::Arc, time::Duration};

use amq_protocol::protocol::{AMQPClass, channel as channel_class, connection};
use bruit_access::places::Place;
use bruit_env::{Conn, Ends};
use bruit_layers::{Layered, Stack, wrap};
use tokio::{
    io::AsyncWriteExt,
    select,
    sync::mpsc,
    time::{Instant, sleep, timeout},
};

use crate::{
    channel::{self, Command, Inbox, QUEUED_MAX},
    codec::{Code, Exception, Incoming, Result, frames::HEARTBEAT},
    handshake::{Failure, Handshake, first_decoder},
    outbox::Outbox,
    reader::Reader,
    server::Server,
    session::Session,
};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a connection looks at its heartbeat, its token and its exclusive queues.
const TICK: Duration = Duration::from_millis(500);
/// How long channels get to confirm what they have taken, before the client is told that the connection closes.
const SETTLING: Duration = Duration::from_secs(2);
/// How long the client then has to agree, and to read the rest.
const CLOSING: Duration = Duration::from_secs(1);

/// Who has ended a connection.
enum End {
    Client,
    /// It has hung up, or is silent.
    Nobody,
    Node(Exception),
    /// The node too, and nothing more is read.
    Abruptly(Exception),
}

struct Connection<'a> {
    session: Arc<Session>,
    reader: &'a mut Reader,
    channels: BTreeMap<u16, Inbox>,
    /// Each task of the connection has a clone.
    tasks: mpsc::Sender<Infallible>,
    /// When the node last had anything to send, and how much it had sent by then.
    sent: (Instant, u64),
    looked_at: Instant,
}

#[bruit_env::compiled_once]
pub(crate) async fn serve(server: Arc<Server>, (conn, ends): (Conn, Ends), has_tls: bool, place: Arc<Place>) {
    let Some((conn, tls)) = secured(&server, conn, has_tls) else { return };
    let Conn { reader, mut writer } = conn;
    let broker = &server.node().broker;
    let (mut reader, outbox) = (Reader::new(reader, first_decoder(), broker), Arc::new(Outbox::new(broker)));

    let talking = async {
        let handshake =
            Handshake { server: &server, outbox: &outbox, ends, tls: tls.as_ref(), place: &place };
        match timeout(HANDSHAKE_TIMEOUT, handshake.run(&mut reader)).await {
            Ok(Ok(session)) => run(Arc::new(session), &mut reader, &place).await,
            Ok(Err(Failure::With(exception))) => outbox.seal_with(exception.closing_connection()),
            Ok(Err(Failure::Silently)) | Err(_) => {}
        }
        let _ = timeout(CLOSING, outbox.has_written(outbox.appended())).await;
    };
    let writing = async {
        let Err(_) = outbox.write_to(&mut *writer).await;
        outbox.abandon();
        pending().await
    };
    select! {
        biased;
        () = talking => {}
        () = writing => {}
    }
    outbox.abandon();

    if let Some(bruit_layers::Handshake::Failed(why)) = tls.map(|it| it.handshake()) {
        server.acceptor.iter().for_each(|acceptor| acceptor.failed(ends.peer, &why));
    }
    let parting = async {
        if writer.shutdown().await.is_ok() {
            reader.drain().await;
        }
    };
    let _ = timeout(CLOSING, parting).await;
}

fn secured(server: &Server, conn: Conn, has_tls: bool) -> Option<(Conn, Option<Layered>)> {
    if !has_tls {
        return Some((conn, None));
    }
    let (conn, layered) = wrap(conn, Stack::tls(server.acceptor.as_ref()?.handshake().ok()?));
    Some((conn, Some(layered)))
}

async fn run(session: Arc<Session>, reader: &mut Reader, place: &Place) {
    let (_counted, outbox) = (session.server.connections.take(), Arc::clone(&session.outbox));
    let (tasks, mut tasks_ended) = mpsc::channel(1);
    let (sent, looked_at) = ((Instant::now(), 0), Instant::now());
    let mut connection = Connection {
        session: Arc::clone(&session),
        reader,
        channels: BTreeMap::new(),
        tasks,
        sent,
        looked_at,
    };
    let end = select! {
        biased;
        end = connection.serve() => end,
        never = tend_exclusive_queues(&session) => match never {},
        () = place.revoked() => End::Node(Code::ResourceError.because("this token has more than its share of the node's connections")),
    };

    session.end();
    match &end {
        End::Client => {}
        End::Nobody => outbox.abandon(),
        End::Node(why) => connection.close(why).await,
        End::Abruptly(why) => outbox.seal_with(why.closing_connection()),
    }
    drop(connection);
    tasks_ended.recv().await;
    for queue in session.exclusive_queues() {
        session.delete_exclusive(&queue).await;
    }
    if matches!(end, End::Client) {
        // It tells a publisher without confirms that all has gone well.
        let agreed = AMQPClass::Connection(connection::AMQPMethod::CloseOk(connection::CloseOk {}));
        outbox.seal_with(session.reason().map_or(agreed, |why| why.closing_connection()));
    }
}

/// Have the exclusive queues expire, and claim their names again when the members change.
async fn tend_exclusive_queues(session: &Arc<Session>) -> Infallible {
    let (server, mut claimed_among) = (&session.server, None);
    loop {
        server.node().env.tick(TICK).await;
        let queues = session.exclusive_queues();
        let members = (!queues.is_empty()).then(|| server.membership_hash());
        let has_changed = std::mem::replace(&mut claimed_among, members) != members;
        for queue in queues {
            if server.has_expired(&queue) {
                // This future may be dropped at any await.
                let session = Arc::clone(session);
                server
                    .node()
                    .env
                    .spawn
                    .spawn(Box::pin(async move { session.delete_exclusive(&queue).await }));
            } else if (has_changed || !queue.is_claimed())
                && queue.is_declared()
                && !server.confirm_claim(&queue).await
            {
                (queue.on_gap)("a connection at another node has declared it too");
            }
        }
    }
}

impl Connection<'_> {
    async fn serve(&mut self) -> End {
        let session = Arc::clone(&self.session);
        let (server, env) = (&session.server, &session.server.node().env);
        let mut tick = std::pin::pin!(sleep(env.until_tick(TICK)));
        let (mut ending, mut stopping) =
            (std::pin::pin!(session.ending.told()), std::pin::pin!(server.stopping.told()));
        loop {
            if session.access.is_outdated()
                && let Err(why) = self.review().await
            {
                // What it has sent since must not count.
                return End::Abruptly(why);
            }
            if let Some(end) = self.take_input() {
                return end;
            }
            if session.access.is_renewed() {
                continue;
            }

            let is_busy = session.queued() >= QUEUED_MAX;
            let is_backed_up = || session.outbox.is_backed_up(server.queues.router.size_limit().bytes);
            let reading = async {
                session.outbox.until(|| !is_backed_up()).await;
                self.reader.read().await
            };
            select! {
                biased;
                () = &mut ending => return session.reason().map_or(End::Nobody, End::Node),
                () = &mut stopping => return End::Node(Code::ConnectionForced.because(server.why_leaving().unwrap_or_default())),
                () = &mut tick => {
                    tick.as_mut().reset(Instant::now() + env.until_tick(TICK));
                    if let Some(end) = self.look(is_busy) {
                        return end;
                    }
                }
                () = session.dequeued.notified(), if is_busy => self.reader.heard_at = Instant::now(),
                has_read = reading, if !is_busy => if !has_read {
                    return End::Nobody;
                },
            }
        }
    }

    /// Judge the client's token again, which may be a new one.
    async fn review(&self) -> Result {
        let is_renewed = self.session.access.is_renewed();
        self.session.access.review().await?;
        if is_renewed {
            let renewed = connection::AMQPMethod::UpdateSecretOk(connection::UpdateSecretOk {});
            self.session.outbox.send(0, AMQPClass::Connection(renewed));
        }
        Ok(())
    }

    /// Send a heartbeat if one is due, and see whether the connection has to end.
    fn look(&mut self, is_busy: bool) -> Option<End> {
        let Session { server, outbox, terms, .. } = &*self.session;
        if let Some(why) = server.why_leaving() {
            return Some(End::Node(Code::ConnectionForced.because(why)));
        }
        let (now, interval) = (Instant::now(), Duration::from_secs(terms.heartbeat.into()));
        if is_busy {
            // The client is not silent: the node makes it wait.
            self.reader.heard_at = now;
        }
        // A node that has stood still has yet to read what came meanwhile.
        let was_awake = std::mem::replace(&mut self.looked_at, now) + 2 * TICK > now;
        let is_silent = !interval.is_zero() && now > self.reader.heard_at + 2 * interval && was_awake;
        if is_silent || outbox.is_sealed() {
            return Some(End::Nobody);
        }

        if outbox.appended() != self.sent.1 {
            self.sent = (now, outbox.appended());
        } else if !interval.is_zero() && now + TICK > self.sent.0 + interval / 2 {
            self.sent = (now, outbox.put(|out| out.extend_from_slice(&HEARTBEAT)).unwrap_or_default());
        }
        None
    }

    /// Hand on all that is whole in the input.
    fn take_input(&mut self) -> Option<End> {
        loop {
            let (number, incoming) = match self.reader.decode() {
                Ok(Some(decoded)) => decoded,
                Ok(None) => return self.reader.count(self.session.queued()).err().map(End::Abruptly),
                Err(why) => return Some(End::Abruptly(why)),
            };
            let taken = match incoming {
                Incoming::Method(method) if number == 0 => self.take_own(*method),
                incoming => self.pass_on(number, incoming).map(|()| None),
            };
            if let Some(end) = taken.unwrap_or_else(|why| Some(End::Abruptly(why))) {
                return Some(end);
            }
        }
    }

    /// Take a method of the connection itself.
    fn take_own(&self, method: AMQPClass) -> Result<Option<End>> {
        match method {
            AMQPClass::Connection(connection::AMQPMethod::Close(_) | connection::AMQPMethod::CloseOk(_)) => {
                Ok(Some(End::Client))
            }
            AMQPClass::Connection(connection::AMQPMethod::UpdateSecret(update)) => {
                self.session.access.renew(update.new_secret.as_bytes());
                Ok(None)
            }
            other => Err(Code::CommandInvalid
                .because("this method does not belong on channel 0")
                .in_method(channel::ids(&other))),
        }
    }

    fn pass_on(&mut self, number: u16, incoming: Incoming) -> Result {
        use channel_class::AMQPMethod::{Close, CloseOk, Open};

        let of_channel = match &incoming {
            Incoming::Method(method) if let AMQPClass::Channel(method) = &**method => Some(method),
            _ => None,
        };
        match (self.channels.get(&number), of_channel) {
            (None, Some(Open(_))) if number > 0 => {
                // The client has had no word of a channel that it could be told to close.
                let counted =
                    self.session.server.channels.take().map_err(|it| Code::NotAllowed.because(it.why))?;
                self.channels
                    .insert(number, channel::open(&self.session, number, counted, self.tasks.clone()));
            }
            // Both sides have closed it at the same time.
            (None, Some(CloseOk(_))) => {}
            (None, _) => return Err(Code::ChannelError.because(format!("the channel {number} is not open"))),
            (Some(_), Some(Open(_))) => {
                return Err(Code::ChannelError.because(format!("the channel {number} is open already")));
            }
            (Some(inbox), last) => {
                let is_last = matches!(last, Some(Close(_) | CloseOk(_)));
                inbox.send(Command::Client(incoming));
                if is_last {
                    self.channels.remove(&number);
                }
            }
        }
        Ok(())
    }

    /// Tell the client why the connection ends, once it has its confirms. Its acks and unconfirmed publishes count until it has heard
    /// that, or they would be repeated and lost.
    async fn close(&mut self, why: &Exception) {
        let (settling, mut settled) = mpsc::channel(1);
        self.channels.values().for_each(|inbox| inbox.send(Command::Settle(settling.clone())));
        drop(settling);
        let _ = timeout(SETTLING, settled.recv()).await;

        self.session.outbox.seal_with(why.closing_connection());
        let last_words = async {
            while self.take_input().is_none() {
                while self.session.queued() >= QUEUED_MAX {
                    self.session.dequeued.notified().await;
                }
                if !self.reader.read().await {
                    return;
                }
            }
        };
        let _ = timeout(CLOSING, last_words).await;
    }
}
