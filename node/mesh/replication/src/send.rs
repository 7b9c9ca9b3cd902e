//! The sending end of a stream to a replica. After the handshake it sends the state of all topics, then every commit, and
//! between commits what a [comparison](compare) finds lacking.
//!
//! Commits and confirmations are handled on the data plane. Whatever walks over all topics stays in the background.

mod catch_up;
mod compare;
mod pacing;
mod relayed;
mod window;

use std::{
    collections::VecDeque,
    future::pending,
    io,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bruit_broker::{Cargo, Chunk, Parcel, Scattered, Topic};
use bruit_cluster::{BulkStream, SendHalf, pacing::Work};
use bruit_control::{Progress, Share};
use bruit_gossip::{NodeId, Peer};
use bruit_journal::record::Record;
use bruit_wire::{TopicKey, peer::Purpose, replication::Frame};
use parking_lot::Mutex;
use tokio::{
    select,
    sync::{MutexGuard, Notify, mpsc},
    time::{Instant, sleep},
};

use self::{compare::Answer, pacing::Pacing, window::Window};
use super::{
    Replication,
    extra_time::yield_after,
    frames::{Ended, Frames, Pieces, RECEIVING, Received, STATE_PIECE, put, put_records},
    handshake::Greeting,
    task::{Orders, ReadBack, Task, generation},
};

/// How much longer the time between two walks over the topics is for each of them.
const PER_TOPIC: Duration = Duration::from_millis(1);
/// Topics to look at before other background tasks get their turn.
const AT_A_TIME: usize = 256;
/// For how long commits are collected for a [sidelined](Task::is_sidelined) replica.
const COLLECTING: Duration = Duration::from_secs(2);

/// What the confirmation of a mark means.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Milestone {
    Batch(u64),
    /// The replica has answered a comparison.
    Answered,
    /// It has stored a piece of the messages that it lacked.
    Stored,
    Released,
}

/// The marks that the replica has not confirmed yet.
#[derive(Default)]
struct Marks {
    last: u64,
    open: VecDeque<(u64, Milestone)>,
}

struct Sender {
    replication: Arc<Replication>,
    task: Arc<Task>,
    /// Whether the replica has no room for messages, whatever its share.
    is_out_of_room: bool,
    /// Whether it knows [`Frame::Recheck`].
    rechecks: bool,
    stamp: u64,
    stream: tokio::sync::Mutex<SendHalf>,
    marks: Mutex<Marks>,
    window: Mutex<Window>,
    pacing: Mutex<Pacing>,
    /// Woken by [`Milestone::Batch`].
    confirmed: Notify,
    /// Woken by [`Milestone::Stored`].
    stored: Notify,
    /// Woken by [`Frame::Leaving`].
    leaving: Notify,
    /// Woken by [`Frame::Stopping`].
    stopping: Notify,
}

/// Keep a replica up to date until it is released.
///
/// # Errors
/// The node refuses to be a replica, or the stream broke.
pub(super) async fn run(replication: &Arc<Replication>, task: &Arc<Task>) -> Result<(), Ended> {
    let (route, me) = (&task.route, replication.mesh.node_id());
    let is_own = route.owner == me;
    if is_own {
        // First this, so that the replica is asked after a restart.
        let noted = replication.save_holders(Some(route.peer.id)).await;
        noted.map_err(|error| Ended::Failed(format!("cannot note who keeps copies: {error}")))?;
    }

    // Publishers must not wait in line behind failovers. The search for their replica backs off by itself.
    let is_urgent = route.has_all_of(me) && replication.time_for_overload().is_zero();
    let turn = if is_urgent {
        None
    } else {
        Some(replication.mesh.transport().turn(Work::Replica, &route.peer).await)
    };
    let opened = open(replication, task).await;
    // A refusal may concern only this owner, and must not delay the streams of others.
    if let Some(turn) = turn.filter(|_| !matches!(opened, Err(Ended::Lost(_)))) {
        turn.succeed();
    }
    let (send, frames, greeting) = opened?;

    let cargo = Cargo { own: is_own, served: Vec::from_iter((!is_own).then_some(route.owner.bits())) };
    let woken = replication.broker.commits().outbox.join(task.id.0, cargo);
    // The batch that is being written now may miss the outbox. Once it is settled, the topics have it.
    drop(replication.broker.settled(replication.broker.barrier()).await);

    let sender = Arc::new(Sender {
        replication: Arc::clone(replication),
        task: Arc::clone(task),
        is_out_of_room: greeting.is_out_of_room,
        rechecks: greeting.rechecks,
        stamp: u64::from_le_bytes(replication.env.random()).max(1),
        stream: send.into(),
        marks: Mutex::default(),
        window: Mutex::new(Window::new()),
        pacing: Mutex::default(),
        confirmed: Notify::new(),
        stored: Notify::new(),
        leaving: Notify::new(),
        stopping: Notify::new(),
    });
    let (answered, answers) = mpsc::channel(1);
    select! {
        biased;
        ended = replication.env.spawn.run(Arc::clone(&sender).listen(frames, answered)) => ended?,
        ended = sender.replicate(greeting, woken, answers) => Ok(ended?),
    }
}

/// Open the stream, and learn what the replica knows.
async fn open(replication: &Replication, task: &Task) -> Result<(SendHalf, Frames, Greeting), Ended> {
    let (route, me) = (&task.route, replication.mesh.node_id());
    let BulkStream { mut send, recv, .. } =
        replication.mesh.transport().open_bulk(&route.peer, Purpose::Copy).await?;
    put(&mut send, &[route.opening(me, generation(&replication.mesh.view()))]).await?;
    let mut frames = Frames::new(recv);
    let greeting = replication.handshake(task, &mut send, &mut frames).await?;
    Ok((send, frames, greeting))
}

impl Sender {
    /// Read the replica's confirmations, and its answers to comparisons.
    async fn listen(
        self: Arc<Self>,
        mut frames: Frames,
        answered: mpsc::Sender<Answer>,
    ) -> Result<(), Ended> {
        let mut answer = Answer::default();
        loop {
            match frames.next().await? {
                Received::Records(chunk) => answer.history.listed.read(&chunk),
                Received::Frame(Frame::Unlist(key)) => {
                    answer.history.unlisted.extend(TopicKey::parse_replica(&key))
                }
                Received::Frame(Frame::Listed) => answer.synced = std::mem::take(&mut answer.history),
                Received::Frame(Frame::Room(room)) => answer.room = room,
                Received::Frame(Frame::Leaving) => self.leaving.notify_one(),
                Received::Frame(Frame::Intact) => *self.task.read_back.lock() = ReadBack::Intact,
                Received::Frame(Frame::Mark(RECEIVING)) => {
                    self.replication.broker.commits().outbox.note_receiving(self.task.id.0);
                }
                Received::Frame(Frame::Mark(confirmed)) => {
                    self.task.stopwatch.lock().confirmed(confirmed);
                    let mut marks = self.marks.lock();
                    let until = marks.open.partition_point(|(number, _)| *number <= confirmed);
                    for (_, milestone) in marks.open.drain(..until) {
                        match milestone {
                            Milestone::Batch(number) => {
                                self.replication.broker.commits().outbox.confirm(self.task.id.0, number);
                                self.pacing.lock().confirmed(Instant::now());
                                self.confirmed.notify_one();
                            }
                            Milestone::Answered => drop(answered.try_send(std::mem::take(&mut answer))),
                            Milestone::Stored => {
                                self.window.lock().confirmed(Instant::now());
                                self.stored.notify_one();
                            }
                            Milestone::Released => return Ok(()),
                        }
                    }
                }
                Received::Frame(Frame::Refuse(why)) => return Err(Ended::Failed(why)),
                Received::Frame(Frame::Stopping) => {
                    self.replication.state.lock().control.note_stopping(self.task.route.peer);
                    self.replication.woken.notify_one();
                    self.stopping.notify_one();
                }
                Received::Frame(_) => {}
            }
        }
    }

    async fn replicate(
        self: &Arc<Self>,
        greeting: Greeting,
        woken: Arc<Notify>,
        answers: mpsc::Receiver<Answer>,
    ) -> io::Result<()> {
        self.describe(&greeting).await?;
        // It lists every retry and dead letter, and would stay for as long as the stream.
        drop(greeting);
        self.replication.progressed(self.task.id, Progress::Described);
        let Peer { id, gossip, .. } = self.task.route.peer;
        if self.share_of(None).is_some_and(|share| share != Share::Progress) {
            tracing::info!(
                "{} at {gossip} keeps copies of what this node takes",
                self.replication.mesh.members().label(id)
            );
        }
        select! {
            biased;
            ended = self.replication.env.spawn.run(Arc::clone(self).send_commits(woken)) => ended?,
            ended = self.keep_comparing(answers) => ended,
            ended = self.read_back_on_request() => ended,
            ended = self.announce_leaving() => ended,
            ended = self.relieve() => ended,
        }
    }

    /// Confirm that the replica may stop, unless this node is about to go and has counted on it.
    async fn relieve(&self) -> io::Result<()> {
        let replication = &self.replication;
        self.stopping.notified().await;
        // A drain holds this turn from its last look at the replicas until the node has left, and a home from its choice of an
        // heir until that one knows.
        drop(replication.drain_turn().await);
        if !replication.mesh.members().has_left() && replication.state.lock().control.may_relieve() {
            put(&mut *self.stream.lock().await, &[Frame::Stopping]).await?;
        }
        pending().await
    }

    /// Have the replica read its copies back whenever a drain of this node waits for that.
    async fn announce_leaving(&self) -> io::Result<()> {
        loop {
            self.task.ask_read_back.notified().await;
            put(&mut *self.flush().await?, &[Frame::Leaving]).await?;
        }
    }

    /// Before the last replica retires, make sure that the backlog can be read here.
    async fn read_back_on_request(&self) -> io::Result<()> {
        let replication = &self.replication;
        loop {
            self.leaving.notified().await;
            replication.read_back(&[self.task.route.owner]).await;
            if replication.state.lock().control.streams().contains_key(&self.task.id) {
                put(&mut *self.stream.lock().await, &[Frame::Intact]).await?;
            }
        }
    }

    async fn send_commits(self: Arc<Self>, woken: Arc<Notify>) -> io::Result<()> {
        let mut told = Orders::default();
        loop {
            let mut stream = self.flush().await?;
            let news =
                Some(self.task.orders.lock()).filter(|orders| **orders != told).map(|orders| orders.clone());
            if let Some(orders) = news {
                told = orders;
                put(&mut stream, &self.frames_for(&told)).await?;
            }
            if told.is_released {
                // Hold the stream until `listen` ends it: any further record would create a replica again.
                return pending().await;
            }
            drop(stream);
            woken.notified().await;
            if self.task.is_sidelined.load(Ordering::Relaxed) {
                sleep(COLLECTING).await;
            }
        }
    }

    fn frames_for(&self, orders: &Orders) -> Vec<Frame> {
        if !orders.is_released {
            return vec![Frame::Holders(orders.holders.iter().map(|node| node.bits()).collect())];
        }
        vec![Frame::Release(self.task.route.owner.bits()), Frame::Mark(self.mark(Milestone::Released))]
    }

    /// Lock the stream, and send the commits that are waiting. Publishers wait for those, so they always go first.
    async fn flush(&self) -> io::Result<MutexGuard<'_, SendHalf>> {
        let (outbox, id) = (&self.replication.broker.commits().outbox, self.task.id.0);
        let mut stream = self.stream.lock().await;
        while let Some(Parcel { number, mut chunks }) = outbox.take(id).map_err(io::Error::other)? {
            if self.is_out_of_room || self.task.route.share != Share::Full {
                let carried =
                    chunks.iter().filter_map(|chunk| chunk.joined().filtered(|record| self.is_sent(record)));
                chunks = carried.map(Into::into).collect();
            }

            while self.pacing.lock().is_full() && outbox.is_late(id) {
                self.confirmed.notified().await;
            }
            self.pacing.lock().sent(chunks.iter().map(Scattered::bytes).sum(), Instant::now());
            // Even without records: a confirmation speaks for all batches before it too.
            put_records(&mut stream, chunks, Some(self.mark(Milestone::Batch(number)))).await?;
        }
        Ok(stream)
    }

    /// Number the next mark. The stream must be locked.
    fn mark(&self, milestone: Milestone) -> u64 {
        let Marks { last, open } = &mut *self.marks.lock();
        *last += 1;
        open.push_back((*last, milestone));
        if let Milestone::Batch(batch) = milestone {
            self.replication.time_batch(&self.task, batch, *last);
        }
        *last
    }

    /// Send the state of every topic, and delete the topics and channels that the replica should not have.
    async fn describe(&self, greeting: &Greeting) -> io::Result<()> {
        let broker = &self.replication.broker;
        let (mut stream, mut pieces) = (self.stream.lock().await, Pieces::default());
        for (key, theirs) in &greeting.topics {
            let topic =
                broker.topic_here(key.as_str()).filter(|topic| topic.is_replicated() && self.carries(key));
            let Some(topic) = topic else {
                pieces.add(broker.outgoing().describe_deleted(key.as_str(), "", self.stamp));
                continue;
            };
            for channel in theirs.surplus_channels(&topic) {
                pieces.add(broker.outgoing().describe_deleted(key.as_str(), channel, self.stamp));
            }
        }
        // Reserve the numbers first, so that later changes get higher ones.
        let states = self.topics().filter_map(|topic| {
            broker.outgoing().describe(&topic, broker.outgoing().reserve_changes(), self.stamp)
        });
        for chunk in states.chain(self.tombstones()) {
            yield_after(&chunk).await;
            pieces.add(chunk);
            if pieces.size > STATE_PIECE {
                put_records(&mut stream, std::mem::take(&mut pieces).chunks, None).await?;
            }
        }
        put_records(&mut stream, pieces.chunks, None).await
    }

    /// What is finished in those topics of absent owners that are not served, because nothing is left of them. The replica may
    /// outlive this node, and have to tell one that returns with old copies.
    fn tombstones(&self) -> impl Iterator<Item = Chunk> + '_ {
        let broker = &self.replication.broker;
        let keys = broker.replicas().keys_of(self.task.route.owner.bits());
        let empty = keys.filter(|key| {
            self.share_of(key.owner()) == Some(Share::Full)
                && broker.topic_here(key.as_str()).is_none()
                && broker.replicas().messages(key) == 0
        });
        empty.filter_map(|key| {
            broker.replicas().describe(&key)?.filtered(|it| !matches!(it, Record::Index { .. }))
        })
    }

    /// The topics that this stream replicates.
    fn topics(&self) -> impl Iterator<Item = Arc<Topic>> + '_ {
        let broker = &self.replication.broker;
        let own = self.share_of(None).into_iter().flat_map(|_| broker.topics());
        let served = broker.failovers().served_for(self.task.route.owner.bits());
        own.filter(|topic| topic.is_replicated()).chain(served).filter(|topic| self.carries(topic.key()))
    }

    /// How much the replica gets of an owner; `None` is this node.
    fn share_of(&self, owner: Option<u64>) -> Option<Share> {
        let route = &self.task.route;
        let is_carried = owner.map_or(self.replication.mesh.node_id(), NodeId::new) == route.owner;
        is_carried.then_some(if self.is_out_of_room { Share::Progress } else { route.share })
    }

    /// Whether the replica should have a topic at all.
    fn carries(&self, key: &TopicKey) -> bool {
        let broker = &self.replication.broker;
        let usual = broker.commits().outbox.config().copies;
        match self.share_of(key.owner()) {
            Some(Share::Extra(extra)) => {
                broker.policies().copies(key.name().as_str(), usual) >= Some(usual + extra)
            }
            share => share.is_some(),
        }
    }

    fn takes_messages(&self, key: &TopicKey) -> bool {
        self.share_of(key.owner()) != Some(Share::Progress)
    }

    fn is_sent(&self, record: &Record<'_>) -> bool {
        let is_message = matches!(record, Record::Messages { .. });
        TopicKey::parse(record.topic())
            .is_some_and(|key| self.carries(&key) && (!is_message || self.takes_messages(&key)))
    }
}
