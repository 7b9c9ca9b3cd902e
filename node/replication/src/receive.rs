//! The other end of a stream: keep what a server sends, and confirm it once it is synced.
//!
//! Records and confirmations are handled on the data plane. Whatever walks over all topics stays in the background.

use std::{
    collections::{BTreeSet, VecDeque},
    future::poll_fn,
    io,
    sync::Arc,
    task::Poll,
    time::Duration,
};

use bruit_broker::{Inventory, ReplicaRecords, Signal, Ticket};
use bruit_cluster::{BulkStream, SendHalf};
use bruit_env::exit::{self, Exiting};
use bruit_gossip::{NodeId, rank};
use bruit_wire::replication::Frame;
use parking_lot::Mutex;
use tokio::{select, time::timeout};

use super::{
    Inbound, Replication, Streams,
    check::check,
    frames::{CUT, Frames, Pieces, Received, STATE_PIECE, put, put_records},
};

/// How long the server may take to say whom it sends on behalf of.
const STEP: Duration = Duration::from_secs(5);

/// Most servers whose messages a node keeps.
const INBOUND_MAX: usize = 256;

struct Receiver {
    replication: Arc<Replication>,
    /// The sender, and the absent owners whose messages this node takes from it.
    owners: Vec<NodeId>,
    /// The other owners on whose behalf it sends.
    left_out: Arc<BTreeSet<u64>>,
    send: tokio::sync::Mutex<SendHalf>,
    owed: Mutex<Owed>,
    signal: Arc<Signal>,
    stop: Exiting,
}

/// What is to be confirmed.
#[derive(Default)]
struct Owed {
    /// The latest records, and the marks behind the batches that have them.
    latest: Ticket,
    marks: VecDeque<(Ticket, Option<u64>)>,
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
    let opened = timeout(STEP, frames.next()).await.map_err(|_| io::ErrorKind::TimedOut)??;
    let Received::Frame(Frame::Open { generation, owners }) = opened else {
        return Err(io::ErrorKind::InvalidData.into());
    };
    let owners: Vec<NodeId> = owners.into_iter().map(NodeId::new).collect();
    if owners.first() != Some(&from) {
        return Err(io::Error::other("it speaks for another node"));
    }
    if let Some(why) = replication.refusal(from).await {
        return put(&mut send, &[Frame::Refuse(why)]).await;
    }
    let (taken, left_out) = replication.divide(from, owners);
    let (number, stop) = replication.begin_inbound(from, generation, &taken, Arc::clone(&left_out));
    let receiver = Arc::new(Receiver {
        replication: Arc::clone(replication),
        owners: taken,
        left_out,
        send: send.into(),
        owed: Mutex::default(),
        signal: Arc::default(),
        stop: stop.clone(),
    });
    let mut has_greeted = false;
    let serving = async {
        receiver.greet(from).await?;
        has_greeted = true;
        receiver.keep(frames).await
    };
    let outcome = select! {
        biased;
        () = stop.told() => Err(io::Error::other(CUT)),
        outcome = serving => outcome,
    };
    // The server passes over a node that refuses: after the greeting for seconds, and in its place for a minute.
    let has_failed = has_greeted && !stop.is_told();
    replication.end_inbound(from, number);
    if has_failed && let Err(error) = &outcome {
        // The server may still be there, and then tells its operator.
        let mut send = receiver.send.lock().await;
        let _ = timeout(STEP, put(&mut send, &[Frame::Refuse(error.to_string())])).await;
    }
    outcome
}

/// Say what this node has of the owners' messages.
async fn describe(replication: &Replication, owners: &[NodeId], send: &mut SendHalf) -> io::Result<()> {
    put(send, &[Frame::Room(replication.broker.room_for_history().await)]).await?;
    let mut pieces = Pieces::default();
    for owner in owners {
        for name in replication.broker.replicas_of(owner.bits()) {
            if let Some(chunk) = replication.broker.describe_replica(&name) {
                pieces.add(chunk);
            }
            if pieces.size > STATE_PIECE {
                put_records(send, std::mem::take(&mut pieces).chunks, None).await?;
            }
        }
    }
    put_records(send, pieces.chunks, Some(0)).await
}

/// Send the messages that the server asks for: it serves what an absent owner has left, and lacks them.
async fn send_requested(
    replication: &Replication,
    send: &mut SendHalf,
    frames: &mut Frames,
) -> io::Result<()> {
    let mut wanted = Inventory::default();
    loop {
        match timeout(STEP, frames.next()).await.map_err(|_| io::ErrorKind::TimedOut)?? {
            Received::Records(chunk) => wanted.read(&chunk),
            Received::Frame(Frame::Mark(_)) => break,
            Received::Frame(_) => {}
        }
    }
    if wanted.0.is_empty() {
        return Ok(());
    }
    for (name, ranges) in wanted.0 {
        let Some(mut lacking) = replication.broker.read_replica(&name, &ranges) else { continue };
        while let Some(chunk) = lacking.read(1).await? {
            put_records(send, [chunk], None).await?;
        }
    }
    put(send, &[Frame::Mark(0)]).await
}

impl Receiver {
    /// Stop serving the owners' messages, and say what this node has of them.
    async fn greet(&self, from: NodeId) -> io::Result<()> {
        let Self { replication, owners, send, .. } = self;
        for owner in owners {
            replication.yield_to(*owner, from).await;
        }
        // An earlier stream may have staged a release or a deletion. The server would not send what the greeting lists.
        replication.broker.settled(replication.broker.barrier()).await.map_err(io::Error::other)?;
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
        replication.env.spawn.run(following).await?
    }

    /// Hand what comes to the commit loop.
    async fn receive(self: &Arc<Self>, mut frames: Frames) -> io::Result<()> {
        let Self { replication, owners, left_out, owed, signal, .. } = &**self;
        let background = &replication.env.background;
        let me = replication.mesh.node_id();
        let owner = owners.first().copied().unwrap_or(me);
        let mut is_first = true;
        loop {
            let received = frames.next().await?;
            if std::mem::take(&mut is_first) {
                replication.state.lock().inbound.entry(owner).and_modify(|stream| stream.has_merged = true);
            }
            match received {
                Received::Records(chunk) => {
                    check(&chunk, owners, left_out).map_err(io::Error::other)?;
                    replication.broker.wait_for_room().await;
                    self.check_current()?;
                    let ticket = replication.broker.keep(
                        ReplicaRecords { owner: owner.bits(), chunk, left_out: Arc::clone(left_out) },
                        signal,
                    );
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
                Received::Frame(Frame::Audit) => background.run(Arc::clone(self).answer_audit()).await??,
                Received::Frame(Frame::Release(released)) if owners.contains(&NodeId::new(released)) => {
                    background.run(Arc::clone(self).release(released)).await??;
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

    async fn answer_audit(self: Arc<Self>) -> io::Result<()> {
        self.written().await?;
        let broker = &self.replication.broker;
        let room = broker.room_for_history().await;
        let inventory = broker.history_inventory(self.owners.iter().map(|owner| owner.bits()));
        let mut send = self.send.lock().await;
        put_records(&mut send, [inventory.encode()], None).await?;
        put(&mut send, &[Frame::Room(room)]).await
    }

    /// Delete the copies of an owner's topics.
    async fn release(self: Arc<Self>, owner: u64) -> io::Result<()> {
        // Records that are still on their way to the journal would create the copies again.
        self.written().await?;
        self.check_current()?;
        let broker = &self.replication.broker;
        broker.settled(broker.release_replicas(owner)).await.map_err(io::Error::other)?;
        tracing::info!("{} needs no copies here any more", NodeId::new(owner));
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
                put(&mut *send.lock().await, &[Frame::Mark(*mark)]).await?;
            }
        }
    }
}

impl Streams {
    /// End the streams of nodes that come before `me` in serving `owner`, and were turned down because the owner's own
    /// stream was still open. They offer its messages again, and this node steps down. Otherwise both would serve for good.
    pub(super) fn reconsider(&mut self, owner: NodeId, me: NodeId) {
        self.inbound.retain(|server, stream| {
            !stream.left_out.contains(&owner.bits()) || rank(owner, *server) < rank(owner, me)
        });
    }

    fn has_room_for(&self, server: NodeId) -> bool {
        self.inbound.len() < INBOUND_MAX || self.inbound.contains_key(&server)
    }
}

impl Replication {
    /// Why this node keeps no copies for a server, if it does not.
    async fn refusal(&self, server: NodeId) -> Option<String> {
        if !self.broker.commits().outbox.config().hold {
            return Some("it keeps no copies (--hold-copies=false)".to_owned());
        }
        if !self.state.lock().has_room_for(server) {
            return Some(format!("it keeps copies for {INBOUND_MAX} nodes already"));
        }
        let free = self.env.disk.free_bytes(&self.dir).await.unwrap_or(u64::MAX);
        (free < self.min_free.saturating_mul(2)).then(|| {
            let free = free >> 20;
            format!("its disk has {free} MiB free, and it keeps copies only above twice --min-free-disk")
        })
    }

    /// Divide the owners that a stream carries into those whose messages this node takes from it, and the others.
    ///
    /// Several nodes may serve the same absent owner. This node follows the one that comes first by
    /// rank, and nobody else: what only another one has would otherwise seem to be served already.
    fn divide(&self, from: NodeId, owners: Vec<NodeId>) -> (Vec<NodeId>, Arc<BTreeSet<u64>>) {
        let me = self.mesh.node_id();
        let known: BTreeSet<u64> = self.broker.replica_owners().into_iter().collect();
        let mut state = self.state.lock();
        let (taken, left_out): (Vec<NodeId>, Vec<NodeId>) = owners.into_iter().partition(|owner| {
            let is_new = !known.contains(&owner.bits()) || state.last_sender.get(owner) == Some(&from);
            let comes_first = |other: NodeId| other != *owner && rank(*owner, from) > rank(*owner, other);
            let mut others = state.inbound.iter().filter(|(server, _)| **server != from);
            let is_first =
                others.all(|(server, stream)| !stream.owners.contains(owner) || comes_first(*server));
            *owner != me && (*owner == from || (is_first && (is_new || comes_first(me))))
        });
        // Whoever else was sending them has to restart, and is told that this node does not take them from it.
        state.inbound.retain(|server, stream| {
            *server == from || !taken.iter().any(|owner| owner != server && stream.owners.contains(owner))
        });
        state.last_sender.extend(taken.iter().map(|owner| (*owner, from)));
        (taken, Arc::new(left_out.into_iter().map(NodeId::bits).collect()))
    }

    /// Note that a server feeds this node. An earlier stream of the same server ends.
    fn begin_inbound(
        &self,
        from: NodeId,
        generation: u64,
        owners: &[NodeId],
        left_out: Arc<BTreeSet<u64>>,
    ) -> (u64, Exiting) {
        let (stop, stopped) = exit::channel();
        let mut state = self.state.lock();
        let number = state.inbound.get(&from).map_or(0, |stream| stream.number + 1);
        // Nobody may look while a short stream is open. It would then seem as if the owner had been silent all along.
        state.failover.heard_of(owners);
        state.inbound.insert(
            from,
            Inbound {
                peer_generation: generation,
                owners: owners.to_vec(),
                left_out,
                has_merged: false,
                number,
                _stop: stop,
            },
        );
        (number, stopped)
    }

    fn end_inbound(&self, from: NodeId, number: u64) {
        let mut state = self.state.lock();
        if state.inbound.get(&from).is_some_and(|stream| stream.number == number) {
            state.inbound.remove(&from);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stream() -> Inbound {
        Inbound {
            peer_generation: 1,
            owners: Vec::new(),
            left_out: Arc::default(),
            has_merged: false,
            number: 0,
            _stop: exit::channel().0,
        }
    }

    #[test]
    fn a_preferred_server_that_was_turned_down_is_heard_again() {
        let (owner, mut nodes) = (NodeId::new(9), [1, 2, 3, 4].map(NodeId::new));
        nodes.sort_by_key(|node| rank(owner, *node));
        let [after, me, before, unrelated] = nodes;
        let turned_down = || Inbound { left_out: Arc::new([owner.bits()].into()), ..stream() };
        let mut state = Streams::default();
        state.inbound.extend([(after, turned_down()), (before, turned_down()), (unrelated, stream())]);
        state.reconsider(owner, me);
        assert_eq!(state.inbound.into_keys().collect::<BTreeSet<_>>(), BTreeSet::from([after, unrelated]));
    }

    #[test]
    fn a_server_too_many_finds_room_once_another_has_gone() {
        let mut state = Streams::default();
        state.inbound.extend((0..INBOUND_MAX as u64).map(|server| (NodeId::new(server), stream())));
        let more = NodeId::new(INBOUND_MAX as u64);
        assert!(state.has_room_for(NodeId::new(7)), "it opens its stream again");
        assert!(!state.has_room_for(more));
        state.inbound.remove(&NodeId::new(7));
        assert!(state.has_room_for(more));
    }
}
