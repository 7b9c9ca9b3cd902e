//! What waits for the next commit, and the outcomes of earlier ones. All that publish or change something share
//! it; the commit loop empties it.

use std::{
    collections::{BTreeSet, VecDeque},
    fmt::Debug,
    future::poll_fn,
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    task::Poll,
    time::Duration,
};

use bruit_delivery::{Signal, pending::Pending, tail::Committed};
use bruit_journal::{Durability, Op, Run, Span, admission::Refused, ranges::RangeSet};
use bruit_wire::{ChannelName, TopicKey};
use parking_lot::Mutex;
use tokio::{sync::Notify, time::Instant};

use super::{chunk::Chunk, gathering::Awaited, hold::Hold, outbox::Outbox, stage::Staged};
use crate::config::{Limits, ReplicationConfig};

/// A node whose disk owes one write for this long is not healthy.
pub(crate) const STALLED: Duration = Duration::from_secs(5);
/// Ranges of failed batches to remember. Any batch older than these is reported as failed.
const FAILURES_MAX: usize = 1024;

/// The batch in which a change is committed. Batches are settled in order.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket {
    pub(crate) batch: u64,
    /// Whether other nodes have to keep the batch too.
    pub(crate) copied: bool,
}

impl Ticket {
    pub(crate) const fn here(batch: u64) -> Self {
        Self { batch, copied: false }
    }
}

/// The latest batches that are settled.
#[derive(Debug, Clone, Copy)]
pub struct Settled {
    written: u64,
    copied: u64,
}

impl Settled {
    /// Whether the batch of `ticket` is settled.
    #[must_use]
    pub const fn covers(self, ticket: Ticket) -> bool {
        ticket.batch <= self.written && (!ticket.copied || ticket.batch <= self.copied)
    }
}

/// What the commit loop needs of messages that the cleaner moves.
pub(crate) trait Stored: Debug + Send + Sync {
    /// The name under which the journal has them.
    fn key(&self) -> &TopicKey;
    /// Whether the topic was deleted.
    fn is_closed(&self) -> bool;
    /// Point the index to where the cleaner has moved messages.
    fn moved(&self, from: u64, run: Run);
}

/// What the commit loop needs of a topic.
pub(crate) trait CommitSource: Stored {
    fn durability(&self) -> Durability;
    /// Whether other nodes should keep the topic's messages.
    fn is_replicated(&self) -> bool;
    /// Take the staged messages.
    fn take_staged(&self) -> Staged;
    /// Add committed messages, and show them to the channels.
    fn committed(&self, parts: Vec<Committed>);
    /// Note messages whose commit has failed. Replicas may have got them.
    fn refused(&self, parts: &[Committed]);
    /// Drop the oldest messages from memory.
    fn evict_oldest(&self);
}

/// What the commit loop needs of a channel.
pub(crate) trait ChannelProgress: Debug + Send + Sync {
    fn topic(&self) -> &TopicKey;
    fn name(&self) -> &ChannelName;
    /// Take the messages that were finished or requeued since the last commit.
    fn take_pending(&self) -> Pending;
    /// Put back what a failed commit should have written, for the next one.
    fn restore_pending(self: Arc<Self>, pending: Pending);
}

/// A change to a topic or channel, as the journal will record it.
#[derive(Debug, Clone)]
pub(crate) struct Change {
    pub(crate) topic: String,
    pub(crate) channel: String,
    pub(crate) op: Op,
    pub(crate) number: u64,
    /// What the channel finishes just before the change, and what it holds from then on.
    pub(crate) finished: RangeSet,
    pub(crate) held: RangeSet,
}

impl Change {
    pub(crate) fn new(topic: String, channel: String, op: Op, number: u64) -> Self {
        Self { topic, channel, op, number, finished: RangeSet::default(), held: RangeSet::default() }
    }
}

/// Messages that the cleaner copies forward, or that another node had.
#[derive(Debug)]
pub(crate) struct Move {
    pub(crate) topic: Arc<dyn Stored>,
    /// The segment from which they are copied; 0 if another node had them.
    pub(crate) from: u64,
    pub(crate) span: Span,
    pub(crate) due: u64,
    pub(crate) frames: bytes::Bytes,
}

/// Records of another node, which this one keeps for it. They were checked.
#[derive(Debug)]
pub struct ReplicaRecords {
    /// The other node's id.
    pub owner: u64,
    /// Its records.
    pub chunk: Chunk,
    /// Owners whose records among them are not kept.
    pub left_out: Arc<BTreeSet<u64>>,
}

/// Everything that one commit handles.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    pub(crate) number: u64,
    pub(crate) topics: Vec<Arc<dyn CommitSource>>,
    pub(crate) channels: Vec<Arc<dyn ChannelProgress>>,
    pub(crate) changes: Vec<Change>,
    pub(crate) moves: Vec<Move>,
    pub(crate) incoming: Vec<ReplicaRecords>,
    pub(crate) waiters: Vec<Arc<Signal>>,
    /// Those who found no room in it.
    pub(crate) throttled: Vec<Arc<Signal>>,
    /// Whether somebody waits for the FINs up to this batch to be synced.
    pub(crate) syncs_finished: bool,
}

#[derive(Debug, Default)]
struct Dirty {
    batch: Batch,
    /// When the first waiting FIN came, node time in ms.
    finished_since: Option<u64>,
    /// Whether anything but FINs waits.
    urgent: bool,
}

/// Where publishers and the commit loop exchange batches and outcomes.
#[derive(Debug)]
pub struct Commits {
    dirty: Mutex<Dirty>,
    pub(crate) changed: Arc<Notify>,
    settled: AtomicU64,
    staged: AtomicUsize,
    staged_max: usize,
    failed: AtomicU64,
    failures: Mutex<VecDeque<Failure>>,
    changes: AtomicU64,
    /// The write that the disk owes, and since when.
    awaited_write: Mutex<Option<(u64, Instant)>>,
    /// How long the latest two commits with a sync have taken.
    sync_times: Mutex<[Option<Duration>; 2]>,
    pub(crate) awaited: Awaited,
    /// What other nodes keep of the batches.
    pub outbox: Outbox,
    /// On while a new node lacks the policies of its mesh. No publish may be staged then.
    pub for_policies: Hold,
}

#[derive(Debug, Clone)]
struct Failure {
    first: u64,
    last: u64,
    why: Refused,
}

impl Commits {
    /// `changes` is the highest change number in the journal.
    pub(crate) fn new(changes: u64, copies: ReplicationConfig, limits: &Limits) -> Self {
        let dirty = Dirty { batch: Batch { number: 1, ..Batch::default() }, ..Dirty::default() };
        Self {
            dirty: Mutex::new(dirty),
            changed: Arc::default(),
            settled: AtomicU64::new(0),
            staged: AtomicUsize::new(0),
            staged_max: limits.max_staged,
            failed: AtomicU64::new(0),
            failures: Mutex::default(),
            changes: AtomicU64::new(changes),
            outbox: Outbox::new(copies, limits),
            for_policies: Hold::default(),
            awaited_write: Mutex::default(),
            sync_times: Mutex::default(),
            awaited: Awaited::default(),
        }
    }

    /// Add a topic that has begun to stage messages, and return the number of the batch that will take them.
    /// Called under the topic's stage lock.
    pub(crate) fn note_topic(&self, topic: Arc<dyn CommitSource>) -> u64 {
        let mut dirty = self.dirty.lock();
        dirty.batch.topics.push(topic);
        self.urge(&mut dirty)
    }

    /// Add a channel that has finished or requeued messages.
    pub(crate) fn note_channel(&self, channel: Arc<dyn ChannelProgress>, now: u64) {
        let mut dirty = self.dirty.lock();
        dirty.batch.channels.push(channel);
        if dirty.finished_since.is_none() {
            dirty.finished_since = Some(now);
            if !dirty.urgent {
                self.changed.notify_one();
            }
        }
    }

    /// Assign the number of the next change.
    pub(crate) fn next_change(&self) -> u64 {
        self.next_changes(1)
    }

    /// Assign the numbers of the next `count` changes, and return the first.
    pub(crate) fn next_changes(&self, count: u64) -> u64 {
        self.changes.fetch_add(count, Ordering::Relaxed) + 1
    }

    /// Number changes above `number` from now on, because another node has a change with that number.
    pub(crate) fn pass_change(&self, number: u64) {
        self.changes.fetch_max(number, Ordering::Relaxed);
    }

    /// The number of the latest change.
    pub(crate) fn last_change(&self) -> u64 {
        self.changes.load(Ordering::Relaxed)
    }

    /// Add a change to the next commit.
    pub(crate) fn change(&self, change: Change) -> Ticket {
        let mut dirty = self.dirty.lock();
        dirty.batch.changes.push(change);
        Ticket::here(self.urge(&mut dirty))
    }

    /// Add messages to copy forward.
    pub(crate) fn relocate(&self, moves: Vec<Move>) -> Ticket {
        let mut dirty = self.dirty.lock();
        dirty.batch.moves.extend(moves);
        Ticket::here(self.urge(&mut dirty))
    }

    /// Keep records of another node.
    pub(crate) fn keep(&self, incoming: ReplicaRecords, signal: &Arc<Signal>) -> Ticket {
        self.staged(incoming.chunk.records.len());
        let mut dirty = self.dirty.lock();
        dirty.batch.incoming.push(incoming);
        dirty.batch.waiters.push(Arc::clone(signal));
        Ticket::here(self.urge(&mut dirty))
    }

    /// A ticket for everything that was staged or changed so far.
    pub(crate) fn barrier(&self) -> Ticket {
        let mut dirty = self.dirty.lock();
        Ticket::here(self.urge(&mut dirty))
    }

    /// A ticket for all FINs and requeues so far, which then wait no longer for others. With `sync`, it covers their sync too.
    /// `None` if they are written already, or the disk takes no writes.
    pub(crate) fn hurry_finished(&self, sync: bool) -> Option<Ticket> {
        let settled = self.settled.load(Ordering::Acquire);
        let is_failing = settled > 0 && self.failed.load(Ordering::Acquire) >= settled;
        if is_failing || self.stalled().is_some() {
            return None;
        }
        let mut dirty = self.dirty.lock();
        dirty.batch.syncs_finished |= sync;
        let is_next = sync || dirty.finished_since.is_some();
        let batch = if is_next { self.urge(&mut dirty) } else { dirty.batch.number - 1 };
        (batch > settled).then_some(Ticket::here(batch))
    }

    /// Put the changes of a failed commit back in front.
    pub(crate) fn restore(&self, mut changes: Vec<Change>) {
        if changes.is_empty() {
            return;
        }
        let mut dirty = self.dirty.lock();
        changes.append(&mut dirty.batch.changes);
        dirty.batch.changes = changes;
        self.urge(&mut dirty);
    }

    fn urge(&self, dirty: &mut Dirty) -> u64 {
        if !std::mem::replace(&mut dirty.urgent, true) {
            self.changed.notify_one();
        }
        dirty.batch.number
    }

    /// Whether a commit should begin at once, and since when FINs have been waiting.
    pub(crate) fn waiting(&self) -> (bool, Option<u64>) {
        let dirty = self.dirty.lock();
        (dirty.urgent, dirty.finished_since)
    }

    /// Whether the next batch has records of other nodes, whose publishers must not wait for those of this one.
    pub(crate) fn has_incoming(&self) -> bool {
        !self.dirty.lock().batch.incoming.is_empty()
    }

    /// Take everything that waits. Later additions belong to the next batch.
    pub(crate) fn take(&self) -> Batch {
        let mut dirty = self.dirty.lock();
        dirty.urgent = false;
        dirty.finished_since = None;
        let number = dirty.batch.number;
        std::mem::replace(&mut dirty.batch, Batch { number: number + 1, ..Batch::default() })
    }

    /// Count `bytes` as waiting for a commit.
    pub(crate) fn staged(&self, bytes: usize) {
        self.staged.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Count `bytes` as taken by a commit.
    pub(crate) fn unstaged(&self, bytes: usize) {
        self.staged.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Whether so many bytes wait that connections should stop reading publishes. If so, `signal` is woken when
    /// the next batch is taken.
    pub fn throttle(&self, signal: &Arc<Signal>) -> bool {
        if self.staged.load(Ordering::Relaxed) < self.staged_max {
            return false;
        }
        let mut dirty = self.dirty.lock();
        dirty.batch.throttled.push(Arc::clone(signal));
        self.urge(&mut dirty);
        true
    }

    /// The same, or whether so much waits for replicas. That must not hold up the copies of other nodes, which may be waiting
    /// for this one in turn.
    pub fn throttle_publisher(&self, signal: &Arc<Signal>) -> bool {
        self.throttle(signal) || self.outbox.for_room.holds(signal)
    }

    /// Record the outcome of batch `number`.
    pub(crate) fn settle(&self, number: u64, outcome: Result<(), Refused>) {
        debug_assert!(
            self.settled.load(Ordering::Relaxed) < number,
            "batch {number} is settled out of order"
        );
        if let Err(why) = outcome {
            let mut failures = self.failures.lock();
            match failures.back_mut() {
                Some(last) if last.last + 1 == number && last.why == why => last.last = number,
                _ => failures.push_back(Failure { first: number, last: number, why }),
            }
            if failures.len() > FAILURES_MAX {
                failures.pop_front();
            }
            self.failed.store(number, Ordering::Release);
        }
        self.settled.store(number, Ordering::Release);
        if self.failed.load(Ordering::Relaxed) == number {
            self.outbox.fail(number);
        }
    }

    /// The latest batches that are settled.
    pub fn settled(&self) -> Settled {
        // In this order: a batch that is written was posted to the replicas before.
        let written = self.settled.load(Ordering::Acquire);
        Settled { written, copied: self.outbox.copied() }
    }

    /// How many nodes have the messages of a settled batch, this one included, if that is fewer than were to sync them.
    pub fn too_few_copies(&self, ticket: Ticket) -> Option<usize> {
        ticket.copied.then(|| self.outbox.shortfall(ticket.batch)).flatten().map(|replicas| replicas + 1)
    }

    /// Whether publishers wait for replicas to confirm this batch, or an earlier one.
    pub fn awaits_replicas(&self, batch: u64) -> bool {
        self.outbox.copied() < batch
    }

    pub(crate) fn note_sync(&self, time: Duration) {
        let mut times = self.sync_times.lock();
        *times = [times[1], Some(time)];
    }

    /// How long a commit with a sync takes, if there has been one. A single slow one does not show.
    pub fn sync_time(&self) -> Option<Duration> {
        self.sync_times.lock().iter().flatten().min().copied()
    }

    /// Say what the commit loop waits for: see [`Self::awaited_write`].
    pub(crate) fn await_write(&self, write: u64) {
        let mut awaited = self.awaited_write.lock();
        if awaited.is_none_or(|(known, _)| known != write) {
            *awaited = (write != 0).then(|| (write, Instant::now()));
        }
    }

    /// A number for the write that the disk has yet to carry out; 0 if there is none. It stays the same while a write hangs,
    /// and while one after the other fails. A full disk does not count.
    pub fn awaited_write(&self) -> u64 {
        self.awaited_write.lock().map_or(0, |(write, _)| write)
    }

    /// For how long the disk has owed that write, if that is longer than a working disk takes.
    pub fn stalled(&self) -> Option<Duration> {
        self.awaited_write.lock().map(|(_, since)| since.elapsed()).filter(|waited| *waited >= STALLED)
    }

    /// The outcome of a settled batch. The default ticket stands for no batch, which cannot fail.
    ///
    /// # Errors
    /// The batch was not written.
    pub fn outcome(&self, ticket: Ticket) -> Result<(), Refused> {
        if ticket.copied && self.outbox.is_refused(ticket.batch) {
            let config = self.outbox.config();
            let nodes = config.synced.min(config.copies);
            return Err(if config.refuses_alone() {
                Refused::Alone(config.synced)
            } else {
                Refused::Unconfirmed(nodes)
            });
        }
        if ticket == Ticket::default() || ticket.batch > self.failed.load(Ordering::Acquire) {
            return Ok(());
        }
        let failures = self.failures.lock();
        let unknown = failures.len() >= FAILURES_MAX
            && failures.front().is_some_and(|oldest| ticket.batch < oldest.first);
        if unknown {
            return Err(Refused::Failed("the outcome is no longer known".into()));
        }
        let failure =
            failures.iter().rev().find(|failure| (failure.first..=failure.last).contains(&ticket.batch));
        failure.map_or(Ok(()), |failure| Err(failure.why.clone()))
    }

    /// Wait until a batch is settled.
    ///
    /// # Errors
    /// The batch was not written.
    pub(crate) async fn wait(&self, ticket: Ticket) -> Result<(), Refused> {
        let signal = Arc::new(Signal::default());
        let mut entered = false;
        poll_fn(|cx| {
            signal.register(cx);
            if !entered {
                entered = true;
                self.wake_after(ticket, &signal);
            }
            if self.settled().covers(ticket) { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
        self.outcome(ticket)
    }

    /// Wake `signal` once the batch is settled. If the batch is already being written, `signal` is woken after the
    /// next one.
    pub fn wake_after(&self, ticket: Ticket, signal: &Arc<Signal>) {
        if ticket.copied {
            self.outbox.wake_once_replicated(ticket.batch, [Arc::clone(signal)]);
        }
        let mut dirty = self.dirty.lock();
        if ticket.batch < dirty.batch.number {
            // The waiters of that batch are already taken. Make sure that a next batch comes, which wakes
            // `signal`.
            self.urge(&mut dirty);
        }
        dirty.batch.waiters.push(Arc::clone(signal));
    }
}
