//! The sending end of a stream to a replica. After the handshake it sends the state of all topics, then every commit, and
//! between commits the backlog and the history that the replica lacks.
//!
//! Commits and confirmations are handled on the data plane. Whatever walks over all topics stays in the background.

mod history;

use std::{
    collections::VecDeque,
    future::pending,
    io,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bruit_broker::{CatchUp, Inventory, Topic};
use bruit_cluster::{BulkStream, SendHalf};
use bruit_env::exit::Exiting;
use bruit_gossip::{NodeId, Peer};
use bruit_wire::{TopicKey, peer::Purpose, replication::Frame};
use parking_lot::Mutex;
use tokio::{
    select,
    sync::{MutexGuard, Notify, mpsc},
    time::{Instant, sleep_until},
};

use super::{
    Replication, StreamProgress,
    frames::{Ended, Frames, Pieces, Received, STATE_PIECE, put, put_records},
    handshake::Greeting,
};

/// Bytes per second at which a replica catches up. New messages have no such limit.
const CATCH_UP_RATE: f64 = 50e6;

/// What the confirmation of a mark means.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Milestone {
    Batch(u64),
    CaughtUp,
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
    peer: Peer,
    /// This node, and the absent owners on whose behalf it sends.
    owners: Vec<NodeId>,
    progress: Arc<StreamProgress>,
    stamp: u64,
    stream: tokio::sync::Mutex<SendHalf>,
    marks: Mutex<Marks>,
}

/// Keep a replica up to date until it is released.
///
/// # Errors
/// The node refuses to be a replica, or the stream broke.
pub(super) async fn run(
    replication: &Arc<Replication>,
    peer: &Peer,
    owners: &[NodeId],
    progress: &Arc<StreamProgress>,
    stop: &Exiting,
) -> Result<(), Ended> {
    select! {
        biased;
        () = stop.told() => Err(io::Error::other("it does not answer").into()),
        ended = serve(replication, peer, owners, progress) => ended,
    }
}

async fn serve(
    replication: &Arc<Replication>,
    peer: &Peer,
    owners: &[NodeId],
    progress: &Arc<StreamProgress>,
) -> Result<(), Ended> {
    let opened = replication.mesh.open_bulk(peer, Purpose::Copy).await;
    let BulkStream { mut send, recv, .. } = opened.map_err(|error| match error.kind() {
        io::ErrorKind::Unsupported => Ended::Refused("it runs a version that keeps no copies".to_owned()),
        _ => Ended::Lost(error),
    })?;
    let ids = owners.iter().map(|owner| owner.bits()).collect();
    put(&mut send, &[Frame::Open { generation: replication.generation(), owners: ids }]).await?;
    let mut frames = Frames::new(recv);
    let greeting = replication.handshake(owners, &mut send, &mut frames, progress).await?;
    replication.woken.notify_one();
    let woken = replication.broker.commits().outbox.join(peer.id.bits());
    // The batch that is being written now misses the outbox. Once it is settled, the topics have it.
    drop(replication.broker.settled(replication.broker.barrier()).await);
    let mut stamp = [0; 8];
    replication.env.entropy.fill(&mut stamp);
    let stamp = u64::from_le_bytes(stamp).max(1);
    let sender = Arc::new(Sender {
        replication: Arc::clone(replication),
        peer: *peer,
        owners: owners.to_vec(),
        progress: Arc::clone(progress),
        stamp,
        stream: send.into(),
        marks: Mutex::default(),
    });
    let (audited, audits) = mpsc::channel(1);
    select! {
        biased;
        ended = replication.env.spawn.run(Arc::clone(&sender).listen(frames, audited)) => ended?,
        ended = sender.replicate(greeting, woken, audits) => Ok(ended?),
    }
}

impl Sender {
    /// Read the replica's confirmations, and its answers to audits.
    async fn listen(
        self: Arc<Self>,
        mut frames: Frames,
        audited: mpsc::Sender<(Inventory, u64)>,
    ) -> Result<(), Ended> {
        let mut inventory = Inventory::default();
        loop {
            match frames.next().await? {
                Received::Records(chunk) => inventory.read(&chunk),
                Received::Frame(Frame::Room(room)) => {
                    drop(audited.try_send((std::mem::take(&mut inventory), room)))
                }
                Received::Frame(Frame::Mark(confirmed)) => {
                    let mut marks = self.marks.lock();
                    let until = marks.open.partition_point(|(number, _)| *number <= confirmed);
                    for (_, milestone) in marks.open.drain(..until) {
                        match milestone {
                            Milestone::Batch(number) => {
                                self.replication.broker.commits().outbox.confirm(self.peer.id.bits(), number)
                            }
                            Milestone::CaughtUp => {
                                self.progress.caught_up.store(true, Ordering::Relaxed);
                                self.replication.woken.notify_one();
                            }
                            Milestone::Released => return Ok(()),
                        }
                    }
                }
                Received::Frame(Frame::Refuse(why)) => return Err(Ended::by_refusal(why, Ended::Failed)),
                Received::Frame(_) => {}
            }
        }
    }

    async fn replicate(
        self: &Arc<Self>,
        greeting: Greeting,
        woken: Arc<Notify>,
        audits: mpsc::Receiver<(Inventory, u64)>,
    ) -> io::Result<()> {
        self.describe(&greeting).await?;
        if !self.progress.is_partial() {
            self.replication.broker.commits().outbox.count(self.peer.id.bits());
        }
        tracing::info!("{} at {} keeps copies of what this node takes", self.peer.id, self.peer.gossip);
        let Greeting { mut topics, retains_history } = greeting;
        let backlog = self.topics().map(move |topic| {
            let present = topics.remove(topic.key()).unwrap_or_default().present;
            CatchUp::backlog(topic, &present)
        });
        let backlog = backlog.collect();
        let catch_up = async {
            self.catch_up(backlog).await?;
            let mut stream = self.flush().await?;
            put(&mut stream, &[Frame::Mark(self.mark(Milestone::CaughtUp))]).await?;
            drop(stream);
            self.replicate_history(retains_history.then_some(audits)).await
        };
        select! {
            biased;
            ended = self.replication.env.spawn.run(Arc::clone(self).send_commits(woken)) => ended?,
            ended = catch_up => ended,
        }
    }

    async fn send_commits(self: Arc<Self>, woken: Arc<Notify>) -> io::Result<()> {
        loop {
            let mut stream = self.flush().await?;
            if self.progress.released.load(Ordering::Relaxed) {
                let released = self.owners.iter().map(|owner| Frame::Release(owner.bits()));
                let frames: Vec<Frame> =
                    released.chain([Frame::Mark(self.mark(Milestone::Released))]).collect();
                put(&mut stream, &frames).await?;
                // Hold the stream until `listen` ends it: any further record would create a replica again.
                return pending().await;
            }
            drop(stream);
            woken.notified().await;
        }
    }

    /// Lock the stream, and send the commits that are waiting. Publishers wait for those, so they always go first.
    async fn flush(&self) -> io::Result<MutexGuard<'_, SendHalf>> {
        let (outbox, replica) = (&self.replication.broker.commits().outbox, self.peer.id.bits());
        let mut stream = self.stream.lock().await;
        while let Some(mut parcel) = outbox.take(replica).map_err(io::Error::other)? {
            if self.progress.is_partial() {
                let is_carried = |topic: &str| TopicKey::parse(topic).is_some_and(|key| self.carries(&key));
                let carried = parcel.chunks.iter().filter_map(|chunk| chunk.joined().filtered(is_carried));
                parcel.chunks = carried.map(Into::into).collect();
            }
            if parcel.chunks.is_empty() {
                outbox.confirm(replica, parcel.number);
            } else {
                put_records(&mut stream, parcel.chunks, Some(self.mark(Milestone::Batch(parcel.number))))
                    .await?;
            }
        }
        Ok(stream)
    }

    /// Number the next mark. The stream must be locked.
    fn mark(&self, milestone: Milestone) -> u64 {
        let Marks { last, open } = &mut *self.marks.lock();
        *last += 1;
        open.push_back((*last, milestone));
        *last
    }

    /// Send messages that the replica lacks, at a limited rate.
    async fn catch_up(&self, topics: Vec<CatchUp>) -> io::Result<()> {
        let mut left: u64 = topics.iter().map(CatchUp::bytes).sum();
        let mut next = Instant::now();
        for mut lacking in topics {
            while let Some(chunk) = lacking.read(self.stamp).await? {
                self.progress.bytes_left.store(left, Ordering::Relaxed);
                if next > Instant::now() {
                    sleep_until(next).await;
                }
                let mut stream = self.flush().await?;
                if self
                    .replication
                    .broker
                    .topic_here(lacking.topic().key().as_str())
                    .is_none_or(|now| !now.key().is_replica() && !Arc::ptr_eq(&now, lacking.topic()))
                {
                    // The topic was deleted, and its messages would bring it back.
                    break;
                }
                left = left.saturating_sub(chunk.records.len() as u64);
                next = Instant::now() + Duration::from_secs_f64(chunk.records.len() as f64 / CATCH_UP_RATE);
                put_records(&mut stream, [chunk], None).await?;
            }
        }
        self.progress.bytes_left.store(0, Ordering::Relaxed);
        Ok(())
    }

    /// Send the state of every topic, and delete the topics and channels that the replica should not have.
    async fn describe(&self, greeting: &Greeting) -> io::Result<()> {
        let broker = &self.replication.broker;
        let (mut stream, mut pieces) = (self.stream.lock().await, Pieces::default());
        for (key, theirs) in &greeting.topics {
            let topic =
                broker.topic_here(key.as_str()).filter(|topic| topic.is_replicated() && self.carries(key));
            let Some(topic) = topic else {
                pieces.add(broker.describe_deleted(key.as_str(), "", self.stamp));
                continue;
            };
            for channel in theirs.channels.keys().filter(|channel| topic.channel(channel.as_str()).is_none())
            {
                pieces.add(broker.describe_deleted(key.as_str(), channel.as_str(), self.stamp));
            }
        }
        for topic in self.topics() {
            // Reserve the numbers first, so that later changes get higher ones.
            let changes = broker.reserve_changes();
            if let Some(chunk) = broker.describe(&topic, changes, self.stamp) {
                pieces.add(chunk);
            }
            if pieces.size > STATE_PIECE {
                put_records(&mut stream, std::mem::take(&mut pieces).chunks, None).await?;
            }
        }
        put_records(&mut stream, pieces.chunks, None).await
    }

    /// The topics that this stream replicates.
    fn topics(&self) -> impl Iterator<Item = Arc<Topic>> + '_ {
        let broker = &self.replication.broker;
        let served = self.owners.iter().skip(1).flat_map(|owner| broker.served_for(owner.bits()));
        broker.topics().filter(|topic| topic.is_replicated() && self.carries(topic.key())).chain(served)
    }

    /// Of this node's own topics, a partial replica gets only those with enough extra copies for its tier.
    fn carries(&self, key: &TopicKey) -> bool {
        let broker = &self.replication.broker;
        let usual = broker.commits().outbox.config().copies;
        !self.progress.is_partial()
            || key.is_replica()
            || broker.policies().copies(key.name().as_str(), usual) >= Some(usual + self.progress.tier)
    }
}
