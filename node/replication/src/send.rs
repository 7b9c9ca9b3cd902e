//! This end of a stream to a replica: learn what it has, tell it the state of all topics, and send each commit and the
//! messages that it lacks.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    io,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bruit_broker::{
    CatchUp, Chunk, DeadLetters, Finished, ReplicaRecords, Ticket, Topic, dead_letter_channel,
    dead_letters_in, is_dead_letter_channel,
};
use bruit_env::exit::Exiting;
use bruit_gossip::{NodeId, Peer};
use bruit_journal::{
    Op,
    ranges::RangeSet,
    record::{Found, Record, Walk},
};
use bruit_wire::{ChannelName, TopicKey, TopicName, replication::Frame};
use parking_lot::Mutex;
use quinn::SendStream;
use tokio::{
    select,
    sync::Notify,
    time::{Instant, sleep_until, timeout},
};

use super::{
    Replication, StreamProgress,
    check::check,
    frames::{Frames, Received, put, put_records},
};

/// How long the replica may take for each part of what it says first. It waits for consumers before it begins.
const STEP: Duration = Duration::from_secs(10);
/// Bytes a second of messages that a replica lacks. New ones have no such limit.
const CATCH_UP_RATE: f64 = 50e6;
/// Bytes of descriptions that are sent at once.
const STATE_PIECE: usize = 256 * 1024;

/// Why a stream has ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum Ended {
    /// The node keeps no copies, for this reason.
    #[error("{0}")]
    Refused(String),
    /// The node has failed to keep them, for this reason. It may have some.
    #[error("{0}")]
    Failed(String),
    /// The stream broke off.
    #[error(transparent)]
    Lost(#[from] io::Error),
}

/// What a mark stands for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Milestone {
    Batch(u64),
    CaughtUp,
    Released,
}

/// What a replica has of this node's messages.
#[derive(Debug, Default)]
struct ReplicaState {
    present: RangeSet,
    /// The number of the latest change that the replica knows.
    change: u64,
    channels: BTreeSet<String>,
    /// Its dead letters, by the channel that holds them.
    dead: BTreeMap<ChannelName, DeadLetters>,
    /// Dead letters that its consumers have finished.
    read: Finished,
    /// What its consumers have finished, and what else it would not deliver.
    finished: Finished,
}

impl ReplicaState {
    fn finish(&mut self, channel: &str, ranges: impl IntoIterator<Item = (u64, u64)>) {
        let Ok(channel) = ChannelName::new(channel) else { return };
        let finished = self.finished.entry(channel).or_default();
        ranges.into_iter().for_each(|(first, end)| finished.insert(first, end));
    }
}

/// Keep a replica's copies up to date until it is released.
///
/// # Errors
/// The node keeps none, or the stream broke off.
pub(super) async fn run(
    replication: &Replication,
    peer: &Peer,
    owners: Vec<u64>,
    progress: &StreamProgress,
    stop: &Exiting,
) -> Result<(), Ended> {
    select! {
        biased;
        () = stop.told() => Err(io::Error::other("it does not answer").into()),
        ended = serve(replication, peer, owners, progress) => ended,
    }
}

async fn serve(
    replication: &Replication,
    peer: &Peer,
    owners: Vec<u64>,
    progress: &StreamProgress,
) -> Result<(), Ended> {
    let opened = replication.mesh.open_replication(peer).await;
    let stream = opened.map_err(|error| match error.kind() {
        io::ErrorKind::Unsupported => Ended::Refused("it runs a version that keeps no copies".to_owned()),
        _ => Ended::Lost(error),
    })?;
    let (mut send, recv, _connection) = stream.into_halves();
    let open = Frame::Open { generation: replication.generation(), owners: owners.clone() };
    put(&mut send, &[open]).await?;
    let mut frames = Frames::new(recv);
    let had = learn(replication, &owners, &mut frames).await?;
    fetch_missing(replication, &mut send, &mut frames, &had).await?;
    progress.heard.store(true, Ordering::Relaxed);
    replication.woken.notify_one();
    let outbox = &replication.broker.commits().outbox;
    let woken = outbox.join(peer.id.bits());
    // What is being written now goes to no new replica. Afterwards the topics have it.
    drop(replication.broker.settled(replication.broker.barrier()).await);
    let marks = Mutex::default();
    let server = Sender { replication, peer, owners: &owners, progress, woken: &woken, marks: &marks };
    select! {
        biased;
        ended = server.hear(frames) => ended,
        ended = server.speak(send, had) => ended,
    }
}

/// Hear what a replica has, and finish what consumers have finished there.
async fn learn(
    replication: &Replication,
    owners: &[u64],
    frames: &mut Frames,
) -> Result<BTreeMap<String, ReplicaState>, Ended> {
    let (mut had, mut new) = (BTreeMap::new(), Vec::new());
    let (me, view) = (replication.mesh.node_id().bits(), replication.mesh.view());
    let is_wanted = |owner, topic: &str, channel: &str| {
        owner != me && !view.was_deleted(topic) && !view.channel_was_deleted(topic, channel)
    };
    loop {
        let received = timeout(STEP, frames.next()).await;
        match received.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?? {
            Received::Records(chunk) => {
                learn_from(replication, &chunk, &mut had);
                new.extend(replication.broker.replica_news(&chunk, is_wanted));
            }
            Received::Frame(Frame::Mark(_)) => break,
            Received::Frame(Frame::Refuse(why)) => return Err(Ended::Refused(why)),
            Received::Frame(_) => {}
        }
    }
    for (name, had) in &had {
        let Some(topic) = replication.broker.topic_here(name) else { continue };
        let none = DeadLetters::new();
        let channels = had.finished.iter().filter(|(channel, _)| !is_dead_letter_channel(channel));
        for (channel, finished) in channels.chain(&had.read) {
            let dead = dead_letter_channel(topic.name(), channel).and_then(|letters| had.dead.get(&letters));
            topic.finish_elsewhere(channel, finished, dead.unwrap_or(&none), had.change);
        }
    }
    if new.is_empty() {
        return Ok(had);
    }
    // These copies have to be there before this node asks for their messages.
    let owners: Vec<NodeId> = owners.iter().copied().map(NodeId::new).collect();
    let mut ticket = Ticket::default();
    for chunk in new {
        check(&chunk, &owners, &BTreeSet::new()).map_err(io::Error::other)?;
        let incoming = ReplicaRecords { owner: 0, chunk, left_out: Arc::default() };
        ticket = replication.broker.keep(incoming, &Arc::default());
    }
    replication.broker.settled(ticket).await.map_err(io::Error::other)?;
    Ok(had)
}

/// Get the messages that the replica has and this node lacks: its own, and those of absent owners, since this node hands them
/// out.
async fn fetch_missing(
    replication: &Replication,
    send: &mut SendStream,
    frames: &mut Frames,
    had: &BTreeMap<String, ReplicaState>,
) -> Result<(), Ended> {
    let me = replication.mesh.node_id();
    let lacking = had.iter().filter_map(|(name, had)| match TopicKey::parse_replica(name) {
        Some(name) => replication.broker.ask_for_replica(&name, &had.present),
        None => ask_for_lost(replication, name, had),
    });
    let lacking: Vec<Chunk> = lacking.collect();
    let is_complete = lacking.is_empty();
    put_records(send, lacking, Some(0)).await?;
    if is_complete {
        return Ok(());
    }
    let (signal, mut ticket) = (Arc::default(), Ticket::default());
    let owners = replication.broker.replica_owners().into_iter().map(NodeId::new);
    let owners: Vec<NodeId> = owners.chain([me]).collect();
    loop {
        match timeout(STEP, frames.next()).await.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?? {
            Received::Records(chunk) => {
                check(&chunk, &owners, &BTreeSet::new()).map_err(io::Error::other)?;
                replication.broker.wait_for_room().await;
                ticket = match own_topic(replication, &chunk) {
                    Some(topic) => {
                        let finished = had.get(topic.name().as_str()).map(|had| &had.finished);
                        replication.broker.restore(&topic, &chunk, finished.unwrap_or(&Finished::new()))
                    }
                    None => replication
                        .broker
                        .keep(ReplicaRecords { owner: 0, chunk, left_out: Arc::default() }, &signal),
                };
            }
            Received::Frame(Frame::Mark(_)) => break,
            Received::Frame(Frame::Refuse(why)) => return Err(Ended::Failed(why)),
            Received::Frame(_) => {}
        }
    }
    replication.broker.settled(ticket).await.map_err(io::Error::other)?;
    replication.reload_served().await;
    Ok(())
}

/// Ask for the messages of one of this node's topics that it has lost. `None` if there are none.
fn ask_for_lost(replication: &Replication, name: &str, had: &ReplicaState) -> Option<Chunk> {
    let view = replication.mesh.view();
    let topic = replication.broker.topic(name).or_else(|| {
        let is_lost = had.present.iter().next().is_some() && !view.was_deleted(name);
        is_lost.then(|| replication.broker.topic_lost(&TopicName::new(name).ok()?)).flatten()
    })?;
    let wanted = replication.broker.ask_for_lost(&topic, replication.mesh.node_id().bits(), &had.present)?;
    // Channels that this node has lost should get their part.
    let known = had.finished.keys().filter(|channel| !view.channel_was_deleted(name, channel.as_str()));
    for channel in known.chain(&view.lasting_channels(name)) {
        drop(topic.channel_or_create(channel));
    }
    tracing::info!("another node may have messages of {name} that this one has lost: asking for them");
    Some(wanted)
}

/// The topic of this node whose messages another one has sent back.
fn own_topic(replication: &Replication, chunk: &Chunk) -> Option<Arc<Topic>> {
    let Some(Found::Record { record, .. }) = Walk::new(&chunk.records, chunk.stamp, 0).next() else {
        return None;
    };
    let key = TopicKey::parse_replica(record.topic())?;
    replication
        .broker
        .topic(key.name().as_str())
        .filter(|_| key.owner() == Some(replication.mesh.node_id().bits()))
}

fn learn_from(replication: &Replication, chunk: &Chunk, had: &mut BTreeMap<String, ReplicaState>) {
    let me = replication.mesh.node_id().bits();
    let local = |text| TopicKey::parse_replica(text)?.translate(me, me);
    for found in Walk::new(&chunk.records, chunk.stamp, 0) {
        let Found::Record { record, .. } = found else { continue };
        let Some(name) = local(record.topic()) else { continue };
        let had = had.entry(name.to_string()).or_default();
        match record {
            Record::Index { runs, .. } => {
                runs.iter().for_each(|run| had.present.insert(run.span.first, run.span.end()));
            }
            Record::Control { number, channel, op, .. } => {
                replication.broker.pass_change(number);
                if let Op::TopicCreated { .. } = op {
                    // A description begins with it, and numbers on from there.
                    had.change = number;
                }
                if let Op::ChannelCreated { first, follows } = op {
                    had.channels.insert(channel.to_owned());
                    // A channel that gets only redeliveries is done with everything else.
                    had.finish(channel, [(0, if follows { first } else { u64::MAX })]);
                }
            }
            Record::Redelivered { channel, redeliveries, .. } => {
                if let Some(finished) = had.finished.get_mut(channel) {
                    redeliveries
                        .iter()
                        .for_each(|redelivery| finished.remove(redelivery.span.first, redelivery.span.end()));
                }
            }
            Record::Finished { channel, spans, .. } => {
                let spans = spans.iter().map(|span| (span.first, span.end()));
                match ChannelName::new(channel) {
                    Ok(channel) if is_dead_letter_channel(&channel) => {
                        let read = had.read.entry(channel).or_default();
                        spans.for_each(|(first, end)| read.insert(first, end));
                    }
                    _ => had.finish(channel, spans),
                }
            }
            _ => {}
        }
    }
    for ((topic, channel), dead) in dead_letters_in(chunk) {
        let Some(name) = local(topic) else { continue };
        if let (Some(had), Ok(channel)) = (had.get_mut(name.as_str()), ChannelName::new(channel)) {
            had.dead.insert(channel, dead);
        }
    }
}

struct Sender<'a> {
    replication: &'a Replication,
    peer: &'a Peer,
    owners: &'a [u64],
    progress: &'a StreamProgress,
    woken: &'a Notify,
    /// What the marks stand for that are not confirmed.
    marks: &'a Mutex<VecDeque<(u64, Milestone)>>,
}

impl Sender<'_> {
    /// Take the replica's confirmations.
    async fn hear(&self, mut frames: Frames) -> Result<(), Ended> {
        let outbox = &self.replication.broker.commits().outbox;
        loop {
            let confirmed = match frames.next().await? {
                Received::Frame(Frame::Mark(confirmed)) => confirmed,
                Received::Frame(Frame::Refuse(why)) => return Err(Ended::Failed(why)),
                _ => continue,
            };
            let mut marks = self.marks.lock();
            let until = marks.partition_point(|(number, _)| *number <= confirmed);
            let reached: Vec<Milestone> = marks.drain(..until).map(|(_, mark)| mark).collect();
            drop(marks);
            for mark in reached {
                match mark {
                    Milestone::Batch(number) => outbox.confirm(self.peer.id.bits(), number),
                    Milestone::CaughtUp => {
                        self.progress.caught_up.store(true, Ordering::Relaxed);
                        self.replication.woken.notify_one();
                    }
                    Milestone::Released => return Ok(()),
                }
            }
        }
    }

    /// Send the state of all topics, then each commit, and what the replica lacks in between.
    async fn speak(
        &self,
        mut send: SendStream,
        mut had: BTreeMap<String, ReplicaState>,
    ) -> Result<(), Ended> {
        let outbox = &self.replication.broker.commits().outbox;
        let replica = self.peer.id.bits();
        let stamp = self.stamp();
        self.describe(&mut send, &had, stamp).await?;
        outbox.count(replica);
        tracing::info!("{} at {} keeps copies of what this node takes", self.peer.id, self.peer.gossip);
        let mut lacking: VecDeque<CatchUp> = self
            .topics()
            .map(|topic| {
                let present = had.remove(topic.key().as_str()).unwrap_or_default().present;
                CatchUp::new(topic, present)
            })
            .collect();
        let (mut marked, mut pace) = (0, Instant::now());
        let mut mark = |mark| {
            marked += 1;
            self.marks.lock().push_back((marked, mark));
            marked
        };
        if lacking.is_empty() {
            put(&mut send, &[Frame::Mark(mark(Milestone::CaughtUp))]).await?;
        }
        loop {
            if let Some(parcel) = outbox.take(replica).map_err(io::Error::other)? {
                put_records(&mut send, parcel.chunks, Some(mark(Milestone::Batch(parcel.number)))).await?;
            } else if self.progress.released.load(Ordering::Relaxed) {
                let released = self.owners.iter().map(|owner| Frame::Release(*owner));
                let frames: Vec<Frame> = released.chain([Frame::Mark(mark(Milestone::Released))]).collect();
                put(&mut send, &frames).await?;
                // What came behind the release would make copies again. `hear` ends the stream.
                std::future::pending::<()>().await;
            } else if let Some(topic) = lacking.front_mut().filter(|_| pace <= Instant::now()) {
                let Some(chunk) = topic.read(stamp).await? else {
                    lacking.pop_front();
                    if lacking.is_empty() {
                        put(&mut send, &[Frame::Mark(mark(Milestone::CaughtUp))]).await?;
                    }
                    continue;
                };
                pace = pace.max(Instant::now())
                    + Duration::from_secs_f64(chunk.records.len() as f64 / CATCH_UP_RATE);
                put_records(&mut send, [chunk], None).await?;
            } else {
                select! {
                    biased;
                    () = self.woken.notified() => {}
                    () = sleep_until(pace), if !lacking.is_empty() => {}
                }
            }
        }
    }

    async fn describe(
        &self,
        send: &mut SendStream,
        had: &BTreeMap<String, ReplicaState>,
        stamp: u64,
    ) -> io::Result<()> {
        let broker = &self.replication.broker;
        let mut pieces = Pieces::default();
        for (name, had) in had {
            let topic = broker.topic_here(name).filter(|topic| topic.is_replicated());
            let Some(topic) = topic else {
                pieces.add(broker.describe_deleted(name, "", stamp));
                continue;
            };
            for channel in had.channels.iter().filter(|channel| topic.channel(channel).is_none()) {
                pieces.add(broker.describe_deleted(name, channel, stamp));
            }
        }
        for topic in self.topics() {
            // Before the state is looked at: what changes later has higher numbers.
            let changes = broker.reserve_changes();
            if let Some(chunk) = broker.describe(&topic, changes, stamp) {
                pieces.add(chunk);
            }
            if pieces.size > STATE_PIECE {
                put_records(send, std::mem::take(&mut pieces).chunks, None).await?;
            }
        }
        put_records(send, pieces.chunks, None).await
    }

    /// The topics for which this node speaks.
    fn topics(&self) -> impl Iterator<Item = Arc<Topic>> + '_ {
        let served = self.owners.iter().skip(1).flat_map(|owner| self.replication.broker.served_for(*owner));
        self.replication.broker.topics().filter(|topic| topic.is_replicated()).chain(served)
    }

    fn stamp(&self) -> u64 {
        let mut bytes = [0; 8];
        self.replication.env.entropy.fill(&mut bytes);
        u64::from_le_bytes(bytes).max(1)
    }
}

#[derive(Default)]
pub(super) struct Pieces {
    pub(super) chunks: Vec<Chunk>,
    pub(super) size: usize,
}

impl Pieces {
    pub(super) fn add(&mut self, chunk: Chunk) {
        self.size += chunk.records.len();
        self.chunks.push(chunk);
    }
}
