//! Frees disk space: drops segments that no channel needs, and copies the survivors of mostly dead segments
//! forward.
//!
//! Most messages are short-lived. Each of the others would pin a whole segment. Copied forward, they end up
//! together, and disk use stays within a small factor of the live bytes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bruit_env::exit::Exiting;
use bruit_journal::{Op, Run, Span, checkpoint::SealedSegment, ranges::RangeSet, store::ReadBack};
use bruit_policy::Keep;
use bruit_wire::TopicKey;

use crate::{
    log::{
        commits::{Change, Move, Stored},
        retention::Retention,
    },
    registry::Broker,
    topic::Topic,
};

/// Pause between two checks for unneeded segments. Each checkpoint triggers a check as well.
const INTERVAL: Duration = Duration::from_secs(5);
/// A segment is cleaned when less than one part in this many of it is needed.
const LIVE_PART: u64 = 2;
/// No segment is cleaned until the sealed segments take more than this many times their needed bytes...
const SLACK_FACTOR: u64 = 2;
/// ...plus this many segments.
const SLACK_SEGMENTS: u64 = 2;
/// Segments for which there is to be room, beside what has to stay free, before topics keep anything.
const ROOM: u64 = 4;
/// Bytes copied forward in one commit.
const MOVE_MAX: usize = 1024 * 1024;

/// Drop and clean segments until the node exits, from the time on at which the policies are known.
pub(crate) async fn run(broker: Arc<Broker>, exit: Exiting) {
    // Until then, nobody knows what topics should keep.
    tokio::select! {
        biased;
        () = exit.told() => return,
        () = broker.shared().have_policies.notified() => {}
    }
    loop {
        tokio::select! {
            biased;
            () = exit.told() => return,
            () = next_pass(&broker) => {}
        }
    }
}

async fn next_pass(broker: &Arc<Broker>) {
    tokio::select! {
        biased;
        () = broker.checkpoint_written() => {}
        () = tokio::time::sleep(INTERVAL) => {}
    }
    pass(broker).await;
}

/// What a topic's channels need, and what its policy keeps.
pub(crate) async fn retention_of(broker: &Broker, topic: &Topic) -> Retention {
    let mut retention = topic.retention();
    let awaited = match topic.key().is_replica() {
        true => Vec::from_iter(broker.kept_for_unheard(topic.key())),
        // Finding a time takes reads, which a backlog that nobody has touched can do without.
        false if topic.stored(retention.mark).difference(&retention.backlog()).is_empty() => Vec::new(),
        false => broker.shared().kept_for_channels.lock().clone(),
    };
    let dropped = topic.channels().iter().filter_map(|channel| channel.lowest_dropped()).min();
    let mut starts = Vec::from_iter(dropped.filter(|_| broker.has_room_to_spare()));
    for keep in awaited {
        starts.push(awaited_from(broker, topic, keep).await);
    }
    if let Some(keep) = broker.policies().keep(topic.name().as_str()) {
        starts.push(topic.kept_from(broker.shared().enforceable(keep)).await);
    }
    let from = starts.into_iter().min();
    retention.kept = from.map(|from| (from, broker.history_from.load(Ordering::Relaxed)));
    retention
}

/// The lowest number that is kept for channels of which this node has yet to hear. Keeping a few seconds more does no harm.
async fn awaited_from(broker: &Broker, topic: &Topic, keep: Keep) -> u64 {
    let now = broker.shared().clock.now();
    match keep.age.and_then(|age| topic.with_tail(|tail| tail.progress.end_before(age, now))) {
        Some(young) => young.max(topic.kept_from(Keep { age: None, ..keep }).await),
        None => topic.kept_from(keep).await,
    }
}

/// What a replica retains besides its unfinished messages.
async fn replica_retention(broker: &Broker, key: &TopicKey) -> Retention {
    if let Some(topic) = broker.served.get(key.as_str()) {
        return retention_of(broker, &topic).await;
    }
    let mut retention = Retention { redeliveries: 0, mark: u64::MAX, channels: Vec::new(), kept: None };
    let history = broker.policies().history(key.name().as_str());
    let keeps = Vec::from_iter(history.into_iter().chain(broker.kept_for_unheard(key)));
    let Some(topic) = keeps.first().and_then(|_| broker.replica_reader(key)) else { return retention };

    let mut from = u64::MAX;
    for keep in keeps {
        let keep = broker.shared().enforceable(keep);
        // Sizes are estimates, and differ between nodes. The replica must not drop what the owner still has.
        let keep = Keep { bytes: keep.bytes.map(|bytes| bytes.saturating_add(bytes / 10)), ..keep };
        from = from.min(topic.kept_from(keep).await);
    }
    retention.kept = Some((from, broker.replica_history_from.load(Ordering::Relaxed)));
    retention
}

/// Forget what a replica no longer needs. Add the rest to `live`, and the segments with evictable history to `history`.
async fn reclaim_replica(
    broker: &Broker,
    key: &TopicKey,
    live: &mut BTreeMap<u64, u64>,
    history: &mut BTreeSet<u64>,
) {
    let before = broker.served.get(key.as_str()).map(|topic| topic.number());
    let retention = replica_retention(broker, key).await;
    let served = broker.served.get(key.as_str());
    // A user can replay whatever the served topic still lists, so the replica has to keep all of that.
    let mut listed = RangeSet::default();
    if let Some(topic) = &served {
        topic.with_tail(|tail| {
            if before == Some(topic.number()) && tail.redeliveries == retention.redeliveries {
                tail.retain_runs(0, |run| retention.needs(run));
            }
            for run in tail.runs() {
                live.entry(run.segment).or_default();
            }
            listed.extend(tail.existing(0..u64::MAX));
        });
    }
    let mut dropped_below = 0;
    broker.replicas.lock().retain(key, |run, mut needed| {
        let unfinished = needed.count();
        needed.extend(retention.within(run).iter());
        if needed.count() > unfinished && served.is_none() {
            history.insert(run.segment);
        }
        let stays = !needed.is_empty() || listed.within(run.span.first, run.span.end()).next().is_some();
        if stays {
            *live.entry(run.segment).or_default() += u64::from(run.bytes_of(needed.count()));
        } else {
            dropped_below = dropped_below.max(run.span.end());
        }
        stays
    });

    let mut given_up = broker.history_given_up.lock();
    if served.is_none() || !broker.copies_finished(key) {
        given_up.remove(key);
    } else if dropped_below > 0 {
        let below = given_up.entry(key.clone()).or_default();
        *below = dropped_below.max(*below);
    }
}

impl Broker {
    /// Keep the finished messages that any of `keeps` names, for channels that this node has yet to hear of. Like history,
    /// they give way before the disk is full.
    pub fn await_channels(&self, keeps: Vec<Keep>) {
        *self.shared().kept_for_channels.lock() = keeps;
    }

    /// Whether all messages are [kept for channels](Self::await_channels).
    pub fn awaits_channels(&self) -> bool {
        self.shared().kept_for_channels.lock().contains(&Keep::default())
    }

    /// Whether the needed messages took less space than was still free, at the last pass. What is kept just in case has to go
    /// long before any history that a user has asked for.
    pub fn has_room_to_spare(&self) -> bool {
        self.has_room_to_spare.load(Ordering::Relaxed)
    }

    /// Bytes left for other nodes' history. They run out before this node declines replicas, gives up its own history or
    /// refuses publishes.
    pub async fn room_for_history(&self) -> u64 {
        let shared = self.shared();
        let free = shared.env.disk.free_bytes(shared.store.dir()).await.unwrap_or(u64::MAX);
        free.saturating_sub(
            shared.journal.min_free_bytes.saturating_add(ROOM * shared.store.segment_size).saturating_mul(2),
        )
    }
}

/// If space is short, give up other nodes' history in the oldest of these segments.
async fn evict_replica_history(broker: &Broker, segments: &BTreeSet<u64>) {
    if let Some(last) = segments.iter().take(ROOM as usize).next_back()
        && broker.room_for_history().await == 0
    {
        broker.replica_history_from.fetch_max(last + 1, Ordering::Relaxed);
        tracing::warn!("the disk is filling up: dropping other nodes' history up to segment {last}");
    }
}

/// While space is short: some segments whose history was evicted, and that a few other messages keep on disk.
async fn pinned(broker: &Broker, used: &[SealedSegment], live: &BTreeMap<u64, u64>) -> Vec<u64> {
    let evicted_below = broker.replica_history_from.load(Ordering::Relaxed);
    if evicted_below == 0 || broker.room_for_history().await > 0 {
        return Vec::new();
    }
    let is_sparse = |segment: &&SealedSegment| {
        live.get(&segment.number).is_some_and(|bytes| bytes * LIVE_PART < segment.end)
    };
    let numbers = used.iter().filter(is_sparse).map(|segment| segment.number);
    numbers.filter(|number| *number < evicted_below).take(ROOM as usize).collect()
}

/// Give up the oldest history before the disk is so full that publishes are refused.
async fn make_room(broker: &Broker, sealed: &[SealedSegment]) {
    let shared = broker.shared();
    let free = shared.env.disk.free_bytes(shared.store.dir()).await.unwrap_or(u64::MAX);
    let wanted = shared.journal.min_free_bytes + ROOM * shared.store.segment_size;
    let from = broker.history_from.load(Ordering::Relaxed);
    if let Some(oldest) = history_after_eviction(sealed, from).filter(|_| free < wanted) {
        broker.history_from.store(oldest, Ordering::Relaxed);
        tracing::warn!("the disk is nearly full: what topics keep in segments before {oldest} goes");
    }
}

/// The segment in which history begins once a few more have given up theirs. Those before `from` have done so already,
/// and may stay for their unfinished messages.
fn history_after_eviction(sealed: &[SealedSegment], from: u64) -> Option<u64> {
    sealed.iter().map(|segment| segment.number).filter(|number| *number > from).take(ROOM as usize).last()
}

pub(crate) async fn pass(broker: &Arc<Broker>) {
    let shared = broker.shared();
    if broker.segment_to_end().is_some() {
        shared.commits.changed.notify_one();
    }
    let sealed = shared.store.sealed_below(broker.replay_from());
    if sealed.is_empty() {
        // Drops become final all the same.
        for channel in broker.topics().flat_map(|topic| topic.channels()) {
            channel.lowest_dropped();
        }
        return;
    }
    make_room(broker, &sealed).await;
    let room = broker.room_for_history().await;
    let mut live: BTreeMap<u64, u64> = BTreeMap::new();
    for topic in broker.topics().filter(|topic| topic.is_journalled()) {
        let retention = retention_of(broker, &topic).await;
        topic.with_tail(|tail| {
            tail.progress.note(tail.end(), shared.clock.now());
            // A channel may have queued redeliveries since it was asked.
            if tail.redeliveries == retention.redeliveries {
                tail.retain_runs(retention.lowest(), |run| retention.needs(run));
            }
            for run in tail.runs() {
                *live.entry(run.segment).or_default() += retention.live_bytes(run);
            }
        });
    }
    let mut replica_history = BTreeSet::new();
    for key in broker.replica_keys() {
        reclaim_replica(broker, &key, &mut live, &mut replica_history).await;
    }
    let live_bytes = live.values().sum();
    broker.live_bytes.store(live_bytes, Ordering::Relaxed);
    broker.has_room_to_spare.store(live_bytes < room, Ordering::Relaxed);
    let (dead, used): (Vec<_>, Vec<_>) =
        sealed.into_iter().partition(|sealed| !live.contains_key(&sealed.number));
    tracing::debug!(
        "reclaim: {} segments are dead, and of the others these bytes are needed: {live:?}",
        dead.len()
    );
    for segment in dead {
        drop_segment(broker, segment.number).await;
    }
    evict_replica_history(broker, &replica_history).await;
    for number in pinned(broker, &used, &live).await {
        clean(broker, number).await;
    }
    if let Some(number) =
        worst(&used, &live, |number| shared.store.size_of(number), shared.store.segment_size)
    {
        clean(broker, number).await;
    }
}

/// Journal that a segment is gone, then release its file. The next start then does not report the segment as
/// missing.
async fn drop_segment(broker: &Arc<Broker>, number: u64) {
    let shared = broker.shared();
    // From here on no checkpoint lists the segment. If the node dies now, the next start removes the file.
    let Some(retired) = shared.store.retire(number) else { return };
    let change = Change {
        topic: String::new(),
        channel: String::new(),
        op: Op::SegmentDropped { segment: number },
        number: shared.commits.next_change(),
    };
    let ticket = shared.commits.change(change);
    if broker.settled(ticket).await.is_err() {
        shared.store.restore(retired);
        return;
    }
    if let Err(error) = shared.store.release(&retired).await {
        tracing::warn!("cannot remove segment {number}: {error}; the next start will");
    }
}

/// The sparsest segment, if any is worth cleaning.
fn worst(
    sealed: &[SealedSegment],
    live: &BTreeMap<u64, u64>,
    size_of: impl Fn(u64) -> u64,
    segment_size: u64,
) -> Option<u64> {
    let size = |segment: &SealedSegment| segment.end.max(size_of(segment.number));
    let needed = |segment: &SealedSegment| live.get(&segment.number).copied().unwrap_or(0);
    let taken: u64 = sealed.iter().map(size).sum();
    let needed_in_all: u64 = sealed.iter().map(needed).sum();
    if taken <= SLACK_FACTOR * needed_in_all + SLACK_SEGMENTS * segment_size {
        return None;
    }
    let sparse = sealed.iter().filter(|segment| needed(segment) * LIVE_PART < size(segment));
    sparse.min_by_key(|segment| (needed(segment), segment.number)).map(|segment| segment.number)
}

/// Copy the needed messages of a segment forward, so that the next pass can drop the segment.
async fn clean(broker: &Arc<Broker>, number: u64) {
    let here = |run: &&Run| run.segment == number;
    for topic in broker.topics() {
        let retention = retention_of(broker, &topic).await;
        let runs: Vec<Run> = topic.with_tail(|tail| tail.runs().filter(here).copied().collect());
        if !move_forward(broker, topic, &runs, |run, record| retention.needed(run, record)).await {
            return;
        }
    }
    for name in broker.replica_keys() {
        let runs: Vec<Run> = broker.replicas.lock().runs(&name).iter().filter(here).copied().collect();
        if runs.is_empty() {
            continue;
        }
        let retention = replica_retention(broker, &name).await;
        let replica = Arc::new(Replica { broker: Arc::clone(broker), name });
        let needed = |run: &Run, record: &ReadBack| {
            let (first, end) = (record.span.first, record.span.end());
            let mut needed = broker.replicas.lock().unfinished(&replica.name, first, end);
            needed.extend(retention.within(run).within(first, end));
            needed.spans().collect()
        };
        if !move_forward(broker, Arc::clone(&replica) as _, &runs, needed).await {
            return;
        }
    }
}

/// Copy what is `needed` of the messages in `runs` forward. Return false if that failed.
async fn move_forward(
    broker: &Arc<Broker>,
    topic: Arc<dyn Stored>,
    runs: &[Run],
    needed: impl Fn(&Run, &ReadBack) -> Vec<Span>,
) -> bool {
    let mut moves = Moves { broker, topic, moves: Vec::new(), bytes: 0 };
    for run in runs {
        let Ok(records) = broker.shared().store.read(moves.topic.key(), run).await else { return false };
        for record in &records {
            for span in needed(run, record) {
                if !moves.add(run.segment, record, span).await {
                    return false;
                }
            }
        }
    }
    moves.flush().await
}

/// A copy of another node's topic.
#[derive(Debug)]
struct Replica {
    broker: Arc<Broker>,
    name: TopicKey,
}

impl Stored for Replica {
    fn key(&self) -> &TopicKey {
        &self.name
    }

    fn is_closed(&self) -> bool {
        !self.broker.replicas.lock().contains(&self.name)
    }

    fn moved(&self, from: u64, run: Run) {
        self.broker.replica_moved(&self.name, from, run);
    }
}

struct Moves<'a> {
    broker: &'a Arc<Broker>,
    topic: Arc<dyn Stored>,
    moves: Vec<Move>,
    bytes: usize,
}

impl Moves<'_> {
    /// Add part of a record. Return false if a commit failed.
    async fn add(&mut self, from: u64, record: &ReadBack, span: Span) -> bool {
        let Some(ReadBack { span, due, frames }) = record.part(span.first, span.end()) else { return true };
        self.bytes += frames.len();
        self.moves.push(Move { topic: Arc::clone(&self.topic), from, span, due, frames });
        self.bytes < MOVE_MAX || self.flush().await
    }

    async fn flush(&mut self) -> bool {
        if self.moves.is_empty() {
            return true;
        }
        self.bytes = 0;
        let ticket = self.broker.shared().commits.relocate(std::mem::take(&mut self.moves));
        self.broker.settled(ticket).await.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_emptiest_segment_is_cleaned_once_there_is_slack() {
        let sealed = |number| SealedSegment { number, stamp: 1, end: 1000, index: 0, has_headers: false };
        let live = |bytes: &[u64]| (1..).zip(bytes.iter().copied()).collect();
        let segments: Vec<_> = (1..=5).map(sealed).collect();
        assert_eq!(worst(&segments, &live(&[900, 100, 50, 900, 900]), |_| 1000, 1000), None);
        assert_eq!(worst(&segments, &live(&[100, 100, 50, 100, 100]), |_| 1000, 1000), Some(3));
        assert_eq!(worst(&segments[..1], &live(&[1]), |_| 1000, 1000), None);
        assert_eq!(worst(&segments, &live(&[1000; 5]), |_| 1000, 64_000), None, "small ones that are full");
    }

    #[test]
    fn history_goes_on_giving_way_behind_segments_that_unfinished_messages_keep() {
        let sealed = Vec::from_iter((1..=12).map(|number| SealedSegment {
            number,
            stamp: 1,
            end: 1000,
            index: 0,
            has_headers: false,
        }));
        let steps = [0, 4, 8, 12].map(|from| history_after_eviction(&sealed, from));
        assert_eq!(steps, [Some(4), Some(8), Some(12), None]);
    }
}
