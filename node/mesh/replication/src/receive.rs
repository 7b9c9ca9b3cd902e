//! The other end of a stream: keep what a server sends, and confirm it once it is synced.
//!
//! Records and confirmations are handled on the data plane. Whatever walks over many topics stays in the background.

use std::{
    collections::{BTreeSet, VecDeque},
    future::{pending, poll_fn},
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::Poll,
    time::Duration,
};

use bruit_broker::{Inventory, ReplicaRecords, Ticket};
use bruit_cluster::{BulkStream, SendHalf};
use bruit_control::{InboundId, Offer, Refusal};
use bruit_delivery::Signal;
use bruit_env::exit::{self, Exiting};
use bruit_gossip::NodeId;
use bruit_journal::admission::Refused;
use bruit_wire::{TopicKey, replication::Frame};
use parking_lot::Mutex;
use tokio::{
    select,
    sync::Notify,
    time::{sleep, timeout},
};

use super::{
    Replication,
    check::check,
    extra_time::yield_after,
    failover::Ending,
    frames::{Frames, Pieces, RECEIVING, Received, STATE_PIECE, put, put_records},
    lists::{Changes, List},
};

/// How long the server may take for each of its parts of the handshake. It may be overloaded while this node is not, and would
/// only begin again elsewhere. The connection notices a dead one sooner.
const HANDSHAKE: Duration = Duration::from_secs(20);
/// How long it may take to read a refusal.
const REFUSAL: Duration = Duration::from_secs(5);
/// Most bytes of copies that are stored between two looks at the free space.
const UNCHECKED_MAX: u64 = 64 * 1024 * 1024;
/// Most topics that one audit lists.
const ASKED_MAX: usize = 1 << 20;
/// Most topics of an audit that the data plane answers itself.
const ASKED_INLINE_MAX: usize = 500;
/// How often a replica without room looks whether there is some again.
const ROOM_LOOK: Duration = Duration::from_secs(2);
/// Why a replica cuts a stream. That is no refusal, so the server is not told.
const CUT: &str = "the server is gone, or has opened another stream";
/// Why a replica takes no more messages.
const NO_ROOM: &str = "its disk is nearly full: it keeps copies only above twice --min-free-disk";

struct Receiver {
    replication: Arc<Replication>,
    id: InboundId,
    server: NodeId,
    /// The owners whose messages this node takes from the server.
    owners: Vec<NodeId>,
    /// The others that it sends on the same stream: see [`Offer::owners`].
    left_out: Arc<BTreeSet<u64>>,
    /// Whether the server was told to send no messages.
    is_out_of_room: bool,
    send: tokio::sync::Mutex<SendHalf>,
    owed: Mutex<Owed>,
    signal: Arc<Signal>,
    /// Woken by [`Frame::Leaving`].
    server_leaves: Notify,
    /// Whether the server was told that this node stops.
    has_told_stop: AtomicBool,
    stop: Exiting,
}

/// What is to be confirmed.
#[derive(Default)]
struct Owed {
    /// The latest records, and the marks behind the batches that have them.
    latest: Ticket,
    marks: VecDeque<(Ticket, Option<u64>)>,
}

/// What the server has asked for, and what it was last told.
#[derive(Default)]
struct Audit {
    asked: BTreeSet<TopicKey>,
    synced: List,
    history: List,
}

/// Keep copies for a server until the stream ends.
///
/// # Errors
/// The stream broke, the server sent something invalid, or the disk failed.
pub(super) async fn serve(
    replication: &Arc<Replication>,
    from: NodeId,
    stream: BulkStream,
) -> io::Result<()> {
    let BulkStream { mut send, recv, .. } = stream;
    let mut frames = Frames::new(recv);
    let opened = replication.within(HANDSHAKE, frames.next()).await?;
    let offer = offer_of(from, opened)?;
    let is_out_of_room = match replication.admit(&offer).await {
        Ok(is_out_of_room) => is_out_of_room,
        Err(why) => return put(&mut send, &[Frame::Refuse(why.to_owned())]).await,
    };
    let offered = offer.owners.clone();
    let (id, owners, stop) = match replication.begin_inbound(offer) {
        Ok(accepted) => accepted,
        Err(Refusal::Outranked) => return put(&mut send, &[Frame::Decline]).await,
        Err(refusal @ Refusal::TooMany) => {
            replication.mesh.transport().note_refusal(bruit_cluster::MeshLimit::Owners);
            return put(&mut send, &[Frame::Refuse(refusal.to_string())]).await;
        }
    };
    // The control has stopped serving them, however soon the stream ends.
    let endings: Vec<Ending<'_>> = owners.iter().map(|owner| Ending { replication, owner: *owner }).collect();

    let left_out = offered.iter().filter(|owner| !owners.contains(owner)).map(|owner| owner.bits()).collect();
    let receiver = Arc::new(Receiver {
        replication: Arc::clone(replication),
        id,
        server: from,
        owners,
        left_out: Arc::new(left_out),
        is_out_of_room,
        send: send.into(),
        owed: Mutex::default(),
        signal: Arc::default(),
        server_leaves: Notify::new(),
        has_told_stop: AtomicBool::new(false),
        stop: stop.clone(),
    });
    let mut has_greeted = false;
    let serving = async {
        receiver.greet(endings).await?;
        has_greeted = true;
        receiver.keep(frames).await
    };
    let outcome = select! {
        biased;
        () = stop.told() => Err(io::Error::other(CUT)),
        // The server then opens a stream with messages.
        () = replication.room_returns(), if is_out_of_room => Ok(()),
        outcome = serving => outcome,
    };
    // The server passes over a node that refuses: after the greeting as one that has failed, and in its place as one without copies.
    let has_failed = has_greeted && !stop.is_told();
    replication.state.lock().control.inbound_ended(id);
    replication.woken.notify_one();
    if has_failed && let Err(error) = &outcome {
        // The server may still be there, and then tells its operator.
        let mut send = receiver.send.lock().await;
        let _ = timeout(REFUSAL, put(&mut send, &[Frame::Refuse(error.to_string())])).await;
    }
    outcome
}

/// Read a stream's first frame.
fn offer_of(server: NodeId, first: Received) -> io::Result<Offer> {
    match first {
        Received::Frame(Frame::Open { generation, owners, .. }) => {
            let owners: Vec<NodeId> = owners.into_iter().map(NodeId::new).collect();
            if owners.first() != Some(&server) {
                return Err(io::Error::other("it speaks for another node"));
            }
            Ok(Offer { server, generation, owners })
        }
        Received::Frame(Frame::OpenFor { generation, owner }) => {
            Ok(Offer { server, generation, owners: vec![NodeId::new(owner)] })
        }
        _ => Err(io::ErrorKind::InvalidData.into()),
    }
}

/// Say what this node has of the owners' messages.
async fn describe(replication: &Replication, owners: &[NodeId], send: &mut SendHalf) -> io::Result<()> {
    put(send, &[Frame::Room(replication.broker.room_for_history().await)]).await?;
    let mut pieces = Pieces::default();
    for owner in owners {
        for name in replication.broker.replicas().keys_of(owner.bits()) {
            if let Some(chunk) = replication.broker.replicas().describe(&name) {
                yield_after(&chunk).await;
                pieces.add(chunk);
            }
            if pieces.size > STATE_PIECE {
                put_records(send, std::mem::take(&mut pieces).chunks, None).await?;
            }
        }
    }
    put_records(send, pieces.chunks, Some(0)).await
}

async fn put_changes(
    send: &mut SendHalf,
    Changes { listed, unlisted }: Changes,
    end: Frame,
) -> io::Result<()> {
    put_records(send, [listed.encode()], None).await?;
    let unlisted = unlisted.iter().map(|key| Frame::Unlist(key.to_string()));
    put(send, &Vec::from_iter(unlisted.chain([end]))).await
}

/// Send the messages that the server asks for: it serves what an absent owner has left, and lacks them.
async fn send_requested(
    replication: &Replication,
    send: &mut SendHalf,
    frames: &mut Frames,
) -> io::Result<()> {
    let mut wanted = Inventory::default();
    loop {
        // The server first merges the whole greeting.
        match replication.within(HANDSHAKE, frames.next()).await? {
            Received::Records(chunk) => wanted.read(&chunk),
            Received::Frame(Frame::Mark(_)) => break,
            Received::Frame(_) => {}
        }
    }
    if wanted.0.is_empty() {
        return Ok(());
    }
    for (name, ranges) in wanted.0 {
        let Some(mut lacking) = replication.broker.replicas().read(&name, &ranges) else { continue };
        while let Some(chunk) = lacking.read(1).await? {
            put_records(send, [chunk], None).await?;
        }
    }
    put(send, &[Frame::Mark(0)]).await
}

impl Receiver {
    /// Stop serving the owners' messages, and say what this node has of them.
    async fn greet(&self, endings: Vec<Ending<'_>>) -> io::Result<()> {
        let Self { replication, owners, send, .. } = self;
        put(&mut *send.lock().await, &[Frame::Welcome { is_full: self.is_out_of_room, rechecks: true }])
            .await?;
        for ending in endings {
            ending.yield_to(self.server).await;
        }
        // An earlier stream may have staged a release or a deletion. The server would not send what the greeting lists.
        let written = replication.broker.settled(replication.broker.barrier()).await;
        // To a full disk it sends no messages anyway, and it has to get those that only this node has.
        if !(self.is_out_of_room && matches!(written, Err(Refused::DiskFull(_)))) {
            written.map_err(io::Error::other)?;
        }
        describe(replication, owners, &mut *send.lock().await).await
    }

    /// Fail if the stream was cut. Its tasks may run once more before they are dropped, and must not change the copies
    /// behind the greeting of the next stream.
    fn check_current(&self) -> io::Result<()> {
        if self.stop.is_told() { Err(io::Error::other(CUT)) } else { Ok(()) }
    }

    async fn keep(self: &Arc<Self>, mut frames: Frames) -> io::Result<()> {
        let Self { replication, send, .. } = &**self;
        send_requested(replication, &mut *send.lock().await, &mut frames).await?;
        let receiver = Arc::clone(self);
        let following = async move {
            select! {
                biased;
                outcome = receiver.confirm() => outcome,
                outcome = receiver.receive(frames) => outcome,
            }
        };
        select! {
            biased;
            outcome = replication.env.spawn.run(following) => outcome?,
            outcome = self.announce_leaving() => outcome,
            outcome = self.read_back_on_request() => outcome,
            outcome = self.announce_stop() => outcome,
        }
    }

    async fn announce_stop(&self) -> io::Result<()> {
        self.replication.stopping.told().await;
        self.tell_if_stopping(&mut *self.send.lock().await).await?;
        pending().await
    }

    /// Tell the server once that this node stops, if it does.
    async fn tell_if_stopping(&self, send: &mut SendHalf) -> io::Result<()> {
        if self.replication.stopping.is_told() && !self.has_told_stop.swap(true, Ordering::Relaxed) {
            put(send, &[Frame::Stopping]).await?;
        }
        Ok(())
    }

    /// Before the server retires, make sure that its messages can be read here.
    async fn read_back_on_request(&self) -> io::Result<()> {
        loop {
            self.server_leaves.notified().await;
            self.replication.read_back(&self.owners).await;
            self.check_current()?;
            put(&mut *self.send.lock().await, &[Frame::Intact]).await?;
        }
    }

    /// Have the server read its messages back whenever a drain of this node waits for that.
    async fn announce_leaving(&self) -> io::Result<()> {
        loop {
            self.replication.leaving.notified().await;
            if self.replication.state.lock().control.take_read_back_request(self.id) {
                put(&mut *self.send.lock().await, &[Frame::Leaving]).await?;
            }
        }
    }

    /// Hand what comes to the commit loop.
    async fn receive(self: &Arc<Self>, mut frames: Frames) -> io::Result<()> {
        let Self { replication, owners, left_out, owed, signal, .. } = &**self;
        let background = &replication.env.background;
        let (mut is_first, mut audit) = (true, Audit::default());
        loop {
            let Some(received) = frames.next_or_part().await? else {
                // While the disk owes something, the line is no excuse.
                if owed.lock().marks.is_empty() {
                    put(&mut *self.send.lock().await, &[Frame::Mark(RECEIVING)]).await?;
                }
                continue;
            };
            if std::mem::take(&mut is_first) {
                replication.state.lock().control.merged(self.id);
                owners.iter().for_each(|owner| replication.broker.replicas().note_server_heard(owner.bits()));
            }
            match received {
                Received::Records(chunk) => {
                    check(&chunk, owners, left_out).map_err(io::Error::other)?;
                    if !self.is_out_of_room {
                        replication.use_room(chunk.records.len()).await?;
                    }
                    replication.broker.intake().wait_for_room().await;
                    self.check_current()?;
                    // Keys without an owner are those of the stream's first one.
                    let owner = owners.first().unwrap_or(&self.server).bits();
                    let records = ReplicaRecords { owner, chunk, left_out: Arc::clone(left_out) };
                    let ticket = replication.broker.replicas().keep(records, signal);
                    let mut owed = owed.lock();
                    // A mark covers every batch since the last mark, and any of them may fail.
                    if std::mem::replace(&mut owed.latest, ticket) != ticket {
                        owed.marks.push_back((ticket, None));
                    }
                }
                Received::Frame(Frame::Mark(mark)) => {
                    let mut owed = owed.lock();
                    let latest = owed.latest;
                    owed.marks.push_back((latest, Some(mark)));
                    drop(owed);
                    signal.wake();
                }
                Received::Frame(Frame::Ask(key)) => {
                    audit.asked.extend(self.key_here(&key).filter(|_| audit.asked.len() < ASKED_MAX));
                }
                Received::Frame(Frame::Unlist(key)) => {
                    if let Some(key) = self.key_here(&key) {
                        audit.asked.remove(&key);
                    }
                }
                Received::Frame(Frame::Audit) => drop(self.audit(std::mem::take(&mut audit)).await?),
                Received::Frame(Frame::Recheck) => audit = self.audit(audit).await?,
                Received::Frame(Frame::Holders(nodes)) => {
                    replication.state.lock().control.note_peers(self.id, nodes.into_iter().map(NodeId::new));
                }
                Received::Frame(Frame::Leaving) => self.server_leaves.notify_one(),
                Received::Frame(Frame::Intact) => replication.state.lock().control.found_intact(self.id),
                Received::Frame(Frame::Release(released)) if owners.contains(&NodeId::new(released)) => {
                    background.run(Arc::clone(self).release(released)).await??;
                }
                Received::Frame(Frame::Stopping) => {
                    replication.state.lock().control.relieved(self.id);
                    replication.stepped.notify_one();
                }
                Received::Frame(_) => {}
            }
        }
    }

    /// Wait until everything received so far is in the journal.
    async fn written(&self) -> io::Result<()> {
        let latest = self.owed.lock().latest;
        self.replication.broker.settled(latest).await.map_err(io::Error::other)
    }

    /// The key under which this node has what the server calls `key`.
    fn key_here(&self, key: &str) -> Option<TopicKey> {
        let key = TopicKey::parse(key)?;
        let owner = key.owner().unwrap_or(self.server.bits());
        TopicKey::replica(owner, key.name()).filter(|_| self.owners.contains(&NodeId::new(owner)))
    }

    /// Answer an audit, and return it for the next one to build on.
    async fn audit(self: &Arc<Self>, audit: Audit) -> io::Result<Audit> {
        let Self { replication, owners, .. } = &**self;
        // The server's publishers wait behind this, and the background may be taking over a large owner.
        let is_quick = audit.asked.len() <= ASKED_INLINE_MAX
            && replication.broker.replicas().is_quick_to_list(owners.iter().map(|owner| owner.bits()));
        let answer = Arc::clone(self).answer_audit(audit);
        if is_quick { answer.await } else { replication.env.background.run(answer).await? }
    }

    /// Say which messages are synced here: of the topics that were asked for, and of those that retain history.
    async fn answer_audit(self: Arc<Self>, mut audit: Audit) -> io::Result<Audit> {
        self.written().await?;
        let broker = &self.replication.broker;
        let synced =
            audit.asked.iter().filter_map(|key| Some((key.clone(), broker.replicas().present(key)?)));
        let synced = audit.synced.update(Inventory(synced.collect()));
        put_changes(&mut *self.send.lock().await, synced, Frame::Listed).await?;

        // The stream is free meanwhile: confirmations need not wait for the disk to tell its room.
        let room = broker.room_for_history().await;
        let inventory = broker.replicas().history_inventory(self.owners.iter().map(|owner| owner.bits()));
        let history = audit.history.update(inventory);
        put_changes(&mut *self.send.lock().await, history, Frame::Room(room)).await?;
        Ok(audit)
    }

    /// Delete the copies of an owner's topics.
    async fn release(self: Arc<Self>, owner: u64) -> io::Result<()> {
        // Records that are still on their way to the journal would create the copies again.
        self.written().await?;
        self.check_current()?;
        let broker = &self.replication.broker;
        broker.settled(broker.replicas().release(owner)).await.map_err(io::Error::other)?;
        tracing::info!(
            "{} needs no copies here any more",
            self.replication.mesh.members().label(NodeId::new(owner))
        );
        Ok(())
    }

    /// Confirm marks once everything before them is synced.
    async fn confirm(&self) -> io::Result<()> {
        let Self { replication, send, owed, signal, .. } = self;
        let commits = replication.broker.commits();
        loop {
            let reached = poll_fn(|cx| {
                signal.register(cx);
                let settled = commits.settled();
                let mut owed = owed.lock();
                let until = owed.marks.partition_point(|(ticket, _)| settled.covers(*ticket));
                let reached: Vec<_> = owed.marks.drain(..until).collect();
                if reached.is_empty() { Poll::Pending } else { Poll::Ready(reached) }
            })
            .await;
            for (ticket, _) in &reached {
                commits.outcome(*ticket).map_err(io::Error::other)?;
            }
            if let Some(mark) = reached.iter().rev().find_map(|(_, mark)| mark.as_ref()) {
                let mut send = send.lock().await;
                // First this: the stop may have found nothing to wait for, and would not look after these messages.
                self.tell_if_stopping(&mut send).await?;
                put(&mut send, &[Frame::Mark(*mark)]).await?;
            }
        }
    }
}

impl Replication {
    /// Bytes of copies that still fit. Copies stop well before the node would have to refuse its own publishers.
    async fn room_for_copies(&self) -> u64 {
        let free = self.env.disk.free_bytes(&self.dir).await.unwrap_or(u64::MAX);
        free.saturating_sub(self.min_free.saturating_mul(2))
    }

    /// Count bytes that are about to be stored, and look at the disk once they could have used up much of its room.
    ///
    /// # Errors
    /// There is no more room.
    async fn use_room(&self, bytes: usize) -> io::Result<()> {
        let bytes = i64::try_from(bytes).unwrap_or(i64::MAX);
        if self.room.fetch_sub(bytes, Ordering::Relaxed) >= bytes {
            return Ok(());
        }
        let room = self.room_for_copies().await;
        self.room.store(i64::try_from((room / 4).min(UNCHECKED_MAX)).unwrap_or(0), Ordering::Relaxed);
        if room == 0 { Err(io::Error::other(NO_ROOM)) } else { Ok(()) }
    }

    /// Return once there is room for copies again, with some to spare.
    async fn room_returns(&self) {
        while self.room_for_copies().await <= self.min_free / 4 {
            sleep(ROOM_LOOK).await;
        }
    }

    /// Whether this node takes an offer although its disk is full, so as to learn what is finished and to hand back what
    /// the server lacks.
    ///
    /// # Errors
    /// Why it keeps no copies for this server.
    async fn admit(&self, offer: &Offer) -> Result<bool, &'static str> {
        if !self.broker.commits().outbox.config().hold {
            return Err("it keeps no copies (--hold-copies=false)");
        }
        let has_copies =
            || offer.owners.iter().any(|owner| self.broker.replicas().keys_of(owner.bits()).next().is_some());
        if self.stopping.is_told() && !has_copies() {
            return Err("it is stopping");
        }
        if self.room_for_copies().await > 0 {
            return Ok(false);
        }
        if has_copies() { Ok(true) } else { Err(NO_ROOM) }
    }

    /// Have the control answer an offer. If it is taken, return the stream's owners, and what tells it to end.
    fn begin_inbound(self: &Arc<Self>, offer: Offer) -> Result<(InboundId, Vec<NodeId>, Exiting), Refusal> {
        let accepted = {
            let mut state = self.state.lock();
            state.control.accept(offer).map(|(id, owners)| {
                let (stop, stopped) = exit::channel();
                state.inbound.insert(id, stop);
                (id, owners, stopped)
            })
        };
        // At once: streams that this one replaces must not change the copies behind its greeting.
        self.step();
        accepted
    }
}
