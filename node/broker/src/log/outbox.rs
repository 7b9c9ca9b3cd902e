//! The records of each commit on their way to the replicas, and which commits enough replicas have confirmed.
//!
//! The commit loop posts what it writes while it writes it. Tasks of the node take it from here to the replicas, and
//! say what those have confirmed. Nothing is kept here while there is no replica.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use bruit_consumer::Signal;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::chunk::Scattered;
use crate::config::ReplicationConfig;

/// Bytes that may wait for one replica. One that falls further behind is given up, and catches up from the journal.
const WAITING_MAX: usize = 64 * 1024 * 1024;
/// Ranges of batches to remember that too few nodes have confirmed.
const MISSED_MAX: usize = 1024;

/// What one commit writes for others to keep.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Parcel {
    /// The number of the batch.
    pub number: u64,
    /// Its records.
    pub chunks: Vec<Scattered>,
}

/// The replicas, and what is on its way to them.
#[derive(Debug)]
pub struct Outbox {
    config: ReplicationConfig,
    /// Whether there is any replica.
    is_on: AtomicBool,
    /// The latest batch that enough replicas have confirmed; `u64::MAX` while there are too few to wait for.
    copied: AtomicU64,
    state: Mutex<OutboxState>,
}

#[derive(Debug, Default)]
struct OutboxState {
    /// The latest batch that was posted.
    last: u64,
    replicas: BTreeMap<u64, ReplicaQueue>,
    /// Owners that are away and whose copies go to the replicas too.
    on_behalf_of: BTreeSet<u64>,
    /// Woken once the batch is copied.
    waiters: BTreeMap<u64, Vec<Arc<Signal>>>,
    /// Batches that were written while too few nodes could keep them, although that is to be refused.
    missed: VecDeque<(u64, u64)>,
    /// What is copied up to here stays so, whoever comes and goes: publishers may look later.
    floor: u64,
}

#[derive(Debug, Default)]
struct ReplicaQueue {
    parcels: VecDeque<Parcel>,
    bytes: usize,
    /// Batches that are not confirmed, each with the time at which it was posted, node time in ms.
    unconfirmed: VecDeque<(u64, u64)>,
    /// The latest batch from before it came.
    joined: u64,
    /// Whether it has, or is about to get, everything before.
    is_ready: bool,
    /// Whether publishers wait for this replica, and the latest batch that it has confirmed.
    counts: bool,
    confirmed: u64,
    /// Whether it has fallen too far behind.
    is_lost: bool,
    woken: Arc<Notify>,
}

impl Outbox {
    pub(crate) fn new(config: ReplicationConfig) -> Self {
        Self {
            config,
            is_on: AtomicBool::new(false),
            copied: AtomicU64::new(u64::MAX),
            state: Mutex::default(),
        }
    }

    /// The settings.
    pub const fn config(&self) -> &ReplicationConfig {
        &self.config
    }

    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    pub(crate) fn copied(&self) -> u64 {
        self.copied.load(Ordering::Acquire)
    }

    /// Hand the records of a batch to all replicas.
    pub(crate) fn post(&self, number: u64, chunks: Vec<Scattered>, now: u64) {
        let parcel = Parcel { number, chunks };
        let bytes: usize = parcel.chunks.iter().map(Scattered::bytes).sum();
        let mut state = self.state.lock();
        state.last = number;
        if parcel.chunks.is_empty() {
            // Nothing to keep, so nothing to confirm: most commits of a node that only keeps copies are like that.
            for replica in state.replicas.values_mut().filter(|replica| replica.unconfirmed.is_empty()) {
                replica.confirmed = number;
            }
            return self.advance(state);
        }
        for replica in state.replicas.values_mut().filter(|replica| !replica.is_lost) {
            replica.bytes += bytes;
            replica.is_lost = replica.bytes > WAITING_MAX;
            replica.parcels.push_back(parcel.clone());
            replica.unconfirmed.push_back((number, now));
            replica.woken.notify_one();
        }
        if self.is_refusing(&state) {
            state.miss(number, number);
        }
    }

    /// Post everything to a new replica from now on. The returned notification tells of it.
    pub fn join(&self, replica: u64) -> Arc<Notify> {
        let mut state = self.state.lock();
        let woken = Arc::default();
        let joined = state.last;
        state
            .replicas
            .insert(replica, ReplicaQueue { joined, woken: Arc::clone(&woken), ..ReplicaQueue::default() });
        self.is_on.store(true, Ordering::Relaxed);
        self.advance(state);
        woken
    }

    /// Have publishers wait for a replica from now on: it has, or is about to get, everything before.
    pub fn count(&self, replica: u64) {
        let mut state = self.state.lock();
        if let Some(replica) = state.replicas.get_mut(&replica) {
            replica.is_ready = true;
        }
        self.advance(state);
    }

    /// Take what should go to a replica next. An error means that the replica has fallen too far behind.
    ///
    /// # Errors
    /// The replica has to begin again.
    pub fn take(&self, replica: u64) -> Result<Option<Parcel>, Behind> {
        let mut state = self.state.lock();
        let replica = state.replicas.get_mut(&replica).filter(|replica| !replica.is_lost).ok_or(Behind)?;
        let parcel = replica.parcels.pop_front();
        for chunk in parcel.iter().flat_map(|parcel| &parcel.chunks) {
            replica.bytes -= chunk.bytes();
        }
        Ok(parcel)
    }

    /// Note that a replica has every batch up to `number`.
    pub fn confirm(&self, replica: u64, number: u64) {
        let mut state = self.state.lock();
        let last = state.last;
        if let Some(replica) = state.replicas.get_mut(&replica) {
            replica.confirmed = replica.confirmed.max(number.min(last));
            let confirmed = replica.unconfirmed.partition_point(|(posted, _)| *posted <= number);
            replica.unconfirmed.drain(..confirmed);
            // Between this batch and the next one that is not confirmed, others may have had nothing to keep.
            let reached = replica.unconfirmed.front().map_or(last, |(next, _)| next - 1);
            replica.confirmed = replica.confirmed.max(reached);
        }
        self.advance(state);
    }

    /// Post the records of these owners' copies too. Call this while there is no replica: each has to know of whom it
    /// gets records.
    pub fn send_on_behalf_of(&self, owners: BTreeSet<u64>) {
        self.state.lock().on_behalf_of = owners;
    }

    /// Whether records of an owner's copies are posted.
    pub(crate) fn sends_on_behalf_of(&self, owner: u64) -> bool {
        self.state.lock().on_behalf_of.contains(&owner)
    }

    /// Wake the task that talks to a replica.
    pub fn wake(&self, replica: u64) {
        if let Some(replica) = self.state.lock().replicas.get(&replica) {
            replica.woken.notify_one();
        }
    }

    /// Post nothing more to a replica, and let nobody wait for it.
    pub fn leave(&self, replica: u64) {
        let mut state = self.state.lock();
        state.replicas.remove(&replica);
        self.is_on.store(!state.replicas.is_empty(), Ordering::Relaxed);
        self.advance(state);
    }

    /// The replicas that have left a batch unconfirmed since `limit`, node time in ms, and those that are lost.
    pub fn overdue(&self, limit: u64) -> Vec<u64> {
        let state = self.state.lock();
        let is_late =
            |replica: &ReplicaQueue| replica.unconfirmed.front().is_some_and(|(_, at)| *at <= limit);
        let late = state
            .replicas
            .iter()
            .filter(|(_, replica)| replica.is_lost || (replica.counts && is_late(replica)));
        late.map(|(id, _)| *id).collect()
    }

    /// Other nodes that have each new message synced before its publisher hears `OK`.
    pub fn counted(&self) -> usize {
        self.state.lock().replicas.values().filter(|replica| replica.counts).count()
    }

    /// Wake `waiters` once batch `number` is copied.
    pub(crate) fn wake_once_replicated(&self, number: u64, waiters: impl IntoIterator<Item = Arc<Signal>>) {
        // Without the lock first: most nodes copy nothing.
        if self.copied() < number {
            let mut state = self.state.lock();
            if self.copied() < number {
                state.waiters.entry(number).or_default().extend(waiters);
                return;
            }
        }
        waiters.into_iter().for_each(|signal| signal.wake());
    }

    /// Whether too few nodes have kept batch `number`, although its publishers were to be refused then.
    pub(crate) fn has_missed(&self, number: u64) -> bool {
        self.config.refuses_alone()
            && self.state.lock().missed.iter().any(|(first, last)| (*first..=*last).contains(&number))
    }

    /// Whether fewer replicas count than publishers are to wait for, and that is to be refused.
    fn is_refusing(&self, state: &OutboxState) -> bool {
        self.config.refuses_alone() && self.is_alone(state)
    }

    fn is_alone(&self, state: &OutboxState) -> bool {
        state.replicas.values().filter(|replica| replica.counts).count() < self.config.others_synced()
    }

    /// The latest batch that enough replicas have confirmed; `u64::MAX` while there are too few to wait for. This never
    /// falls below what it was.
    fn reached(&self, state: &mut OutboxState) -> u64 {
        let mut reached = u64::MAX;
        if !self.is_alone(state) {
            let counted = state.replicas.values().filter(|replica| replica.counts);
            let mut confirmed: Vec<u64> = counted.map(|replica| replica.confirmed).collect();
            confirmed.sort_unstable_by(|a, b| b.cmp(a));
            let last = self.config.others_synced().checked_sub(1).and_then(|at| confirmed.get(at));
            reached = last.map_or(u64::MAX, |last| state.floor.max(*last));
        }
        state.floor = reached.min(state.last);
        reached
    }

    /// Find out which batches are copied, and wake those who waited for them.
    fn advance(&self, mut state: parking_lot::MutexGuard<'_, OutboxState>) {
        let (before, last) = (self.copied(), state.last);
        let reached = self.reached(&mut state);
        if reached == u64::MAX && before < last && self.config.refuses_alone() {
            state.miss(before + 1, last);
        }
        // A new replica cannot confirm batches from before it came, so it counts once these are copied.
        for replica in state.replicas.values_mut().filter(|replica| replica.joined <= reached) {
            replica.counts |= replica.is_ready;
        }
        let copied = self.reached(&mut state);
        self.copied.store(copied, Ordering::Release);
        let later = copied.checked_add(1).map_or_else(BTreeMap::new, |next| state.waiters.split_off(&next));
        let woken = std::mem::replace(&mut state.waiters, later);
        drop(state);
        woken.into_values().flatten().for_each(|signal| signal.wake());
    }
}

impl OutboxState {
    fn miss(&mut self, first: u64, last: u64) {
        match self.missed.back_mut() {
            Some(range) if range.1 + 1 >= first => range.1 = last,
            _ => self.missed.push_back((first, last)),
        }
        if self.missed.len() > MISSED_MAX {
            self.missed.pop_front();
        }
    }
}

/// A replica does not keep up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("it does not keep up with the commits")]
pub struct Behind;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::WhenAlone;

    fn outbox(synced: usize, when_alone: WhenAlone) -> Outbox {
        Outbox::new(ReplicationConfig { copies: 3, synced, when_alone, ..ReplicationConfig::default() })
    }

    fn post(outbox: &Outbox, number: u64) {
        let gathered = vec![Scattered { stamp: 7, pieces: vec!["record".into()] }];
        outbox.post(number, gathered, number * 10);
    }

    #[test]
    fn publishers_wait_for_as_many_replicas_as_are_to_have_synced() {
        let outbox = outbox(2, WhenAlone::Accept);
        post(&outbox, 1);
        assert_eq!(outbox.copied(), u64::MAX, "there is nobody to wait for");
        outbox.join(8);
        post(&outbox, 2);
        assert_eq!(outbox.copied(), u64::MAX, "the replica does not count yet");
        outbox.count(8);
        post(&outbox, 3);
        assert_eq!(outbox.copied(), 2);
        outbox.join(9);
        outbox.count(9);
        post(&outbox, 4);
        outbox.confirm(9, 4);
        assert_eq!(outbox.copied(), 2, "a new replica knows nothing of batch 3");
        outbox.confirm(8, 3);
        assert_eq!(outbox.copied(), 4, "the quicker of two is enough");
        assert_eq!(outbox.overdue(40), [8]);
        outbox.leave(9);
        assert_eq!(outbox.copied(), 4, "what is copied stays so");
        outbox.leave(8);
        assert_eq!((outbox.copied(), outbox.is_on()), (u64::MAX, false));
    }

    #[test]
    fn a_batch_with_nothing_to_keep_is_not_sent_and_counts_once_those_before_it_do() {
        let outbox = outbox(2, WhenAlone::Accept);
        outbox.join(8);
        outbox.count(8);
        outbox.post(1, Vec::new(), 0);
        assert_eq!((outbox.take(8), outbox.copied()), (Ok(None), 1));
        post(&outbox, 2);
        outbox.post(3, Vec::new(), 0);
        post(&outbox, 4);
        outbox.post(5, Vec::new(), 0);
        assert_eq!(outbox.copied(), 1);
        outbox.confirm(8, 2);
        assert_eq!(outbox.copied(), 3);
        outbox.confirm(8, 4);
        assert_eq!(outbox.copied(), 5);
    }

    #[test]
    fn a_replica_that_does_not_keep_up_is_given_up() {
        let outbox = outbox(2, WhenAlone::Accept);
        outbox.join(8);
        let large = vec![0; WAITING_MAX / 2 + 1];
        for number in 1..=2 {
            let gathered = vec![Scattered { stamp: 7, pieces: vec![large.clone().into()] }];
            outbox.post(number, gathered, 0);
        }
        assert_eq!(outbox.take(8).unwrap_err(), Behind);
        assert_eq!(outbox.overdue(0), [8]);
    }

    #[test]
    fn what_too_few_nodes_have_kept_is_refused_where_that_is_wanted() {
        let outbox = outbox(2, WhenAlone::Refuse);
        outbox.join(8);
        outbox.count(8);
        post(&outbox, 1);
        outbox.confirm(8, 1);
        post(&outbox, 2);
        outbox.leave(8);
        post(&outbox, 3);
        assert_eq!([1, 2, 3].map(|number| outbox.has_missed(number)), [false, true, true]);
    }
}
