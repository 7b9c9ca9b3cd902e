//! The commit loop: writes everything that waits to the journal, with one write and one sync.
//!
//! While one batch is written, the next one fills. Publishes wait for no minimum size, and
//! [briefly](crate::log::gathering) for each other. Only this loop holds the journal's writer.

use std::{
    collections::BTreeMap,
    io,
    pin::Pin,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bruit_delivery::pending::Pending;
use bruit_env::{ALIGNMENT, Backoff, LogThrottle, exit::Exiting};
use bruit_journal::{
    Durability, NewRecord, Redelivery, Run, Span, Writer,
    admission::Refused,
    known_replays,
    record::{Found, Record, Walk},
    upkeep,
    writer::Full,
};
use bruit_policy::EVENTS;
use bruit_wire::{TopicKey, amqp::is_exclusive};
use bytes::Bytes;
use tokio::time::{Instant, Sleep};

use super::checkpoints;
use crate::{
    log::{
        chunk::RecordBuffer,
        commits::{Batch, Change, ChannelProgress, CommitSource, Move, ReplicaRecords, Stored},
        gathering::Gathering,
        outbox::Posting,
        recent::Recent,
        stage::Staged,
    },
    registry::Broker,
};

/// How often a node that is not busy gives back the memory of a burst.
const SHRINK: Duration = Duration::from_secs(10);
/// Shortest and longest delay before a failed disk is tried again.
const RETRY: Backoff = Backoff::millis(100, 5_000);
/// How long records of finished messages may stay written but not synced. After a power cut, a few more messages
/// are delivered again, but a slow consumer does not cost one sync per message.
const FINISHED_SYNC: Duration = Duration::from_secs(1);
/// What a record takes beside its frames, bytes; an estimate.
const RECORD_OVERHEAD: usize = 128;
/// Entries of one record of finished or requeued messages.
const ENTRIES_MAX: usize = 4096;

pub(crate) struct Committer {
    broker: Arc<Broker>,
    writer: Writer,
    exit: Exiting,
    recent: Recent,
    /// It lasts from one commit to the next, so that none has to set a timer.
    shrinking: Pin<Box<Sleep>>,
    retry: Option<(Instant, Duration)>,
    /// When to sync records of finished messages, unless a publish does so earlier.
    sync_at: Option<Instant>,
    /// What other nodes should keep of the batch, if any keeps something.
    outgoing: Option<Outgoing>,
    /// Whether the last write has failed, and not for lack of space.
    is_failing: bool,
    trimmed: LogThrottle,
    gathering: Gathering,
}

/// The records of a batch that other nodes should keep.
#[derive(Default)]
struct Outgoing {
    own: RecordBuffer,
    /// By the absent owners that this node serves.
    served: BTreeMap<u64, RecordBuffer>,
}

/// A batch on its way to disk.
#[derive(Default)]
struct Written {
    topics: Vec<Publishes>,
    moved: Vec<(Arc<dyn Stored>, u64, Run)>,
    /// Changes and progress of replicas that this node serves, as the journal has them.
    served: RecordBuffer,
    pending: Vec<(Arc<dyn ChannelProgress>, Pending)>,
    changes: Vec<Change>,
    /// Whether anything goes to disk.
    writes: bool,
    /// Whether the batch must be synced before its waiters are answered.
    syncs: bool,
}

/// A record of another node: the name of the replica, and where it is: segment, offset and length.
pub(crate) type Appended<'a> = (TopicKey, (u64, u32, u32), Record<'a>);

/// A topic's staged messages.
struct Publishes {
    topic: Arc<dyn CommitSource>,
    staged: Staged,
}

impl Written {
    /// How many messages of clients other nodes are to keep.
    fn messages_to_copy(&self, are_events_reserved: bool) -> u64 {
        let is_copied = |one: &&Publishes| {
            one.topic.is_replicated() && !(are_events_reserved && one.topic.key().as_str() == EVENTS)
        };
        let parts = self.topics.iter().filter(is_copied).flat_map(|one| &one.staged.parts);
        parts.map(|part| u64::from(part.span.count)).sum()
    }
}

impl Committer {
    pub(crate) fn new(broker: Arc<Broker>, writer: Writer, exit: Exiting) -> Self {
        Self {
            shrinking: Box::pin(broker.shared().env.tick(SHRINK)),
            broker,
            writer,
            exit,
            recent: Recent::default(),
            retry: None,
            sync_at: None,
            outgoing: None,
            is_failing: false,
            trimmed: LogThrottle::default(),
            gathering: Gathering::default(),
        }
    }

    /// Commit until the node exits, then write the rest and a last checkpoint.
    pub(crate) async fn run(mut self) {
        self.reopen().await;
        while self.wait().await {
            // Let every ready connection stage its messages first.
            tokio::task::yield_now().await;
            if !self.broker.commits().has_incoming() {
                self.gathering.wait(&self.broker.commits().awaited).await;
            }
            self.commit_batch().await;
        }
        self.commit_batch().await;
        if self.broker.commits().waiting() != (false, None) {
            self.commit_batch().await;
        }
        if let Err(error) = self.writer.seal().await {
            tracing::error!("cannot seal the journal: {error}");
        }
        let checkpoint = checkpoints::build(&self.broker, self.writer.segment()).await;
        if let Err(error) = upkeep::write_checkpoint(&self.broker.shared().store, &checkpoint).await {
            tracing::error!("cannot write the last checkpoint: {error}; the next start replays more");
        }
    }

    /// Wait until there is something to write. Return false when the node exits.
    async fn wait(&mut self) -> bool {
        let shared = Arc::clone(self.broker.shared());
        loop {
            if self.exit.is_told() {
                return false;
            }
            if let Some((at, _)) = self.retry.filter(|(at, _)| Instant::now() < *at) {
                tokio::select! {
                    biased;
                    () = self.exit.told() => return false,
                    () = tokio::time::sleep_until(at) => {}
                }
                continue;
            }
            let (urgent, finished_since) = shared.commits.waiting();
            // Even without an open segment: the batch then begins one, or fails and tells its waiters.
            if urgent {
                return true;
            }
            let is_in_the_way =
                self.retry.is_none() && self.broker.segment_to_end() == Some(self.writer.segment());
            if !self.writer.is_open() || is_in_the_way {
                self.reopen().await;
                continue;
            }
            // What failed may have been the next segment. Nobody publishes to a node that says it is ill.
            if self.retry.is_some() && self.writer.is_ready() {
                self.recovered();
            }
            let delay = u64::try_from(shared.journal.finish_delay.as_millis()).unwrap_or(u64::MAX);
            let finish_at = finished_since.map(|since| shared.clock.instant(since.saturating_add(delay)));
            let commit_at = finish_at.into_iter().chain(self.sync_at).min();
            tokio::select! {
                biased;
                () = self.exit.told() => return false,
                () = shared.commits.changed.notified() => {}
                () = tokio::time::sleep_until(commit_at.unwrap_or_else(Instant::now)), if commit_at.is_some() => {
                    return true;
                }
                () = &mut self.shrinking => {
                    self.shrinking.set(shared.env.tick(SHRINK));
                    self.recent.trim(shared.journal.cache_bytes, shared.clock.now());
                    self.writer.shrink();
                }
            }
        }
    }

    async fn commit_batch(&mut self) {
        let shared = Arc::clone(self.broker.shared());
        let mut batch = shared.commits.take();
        let (number, waiters) = (batch.number, batch.waiters.clone());
        let incoming = std::mem::take(&mut batch.incoming);
        shared.commits.unstaged(incoming.iter().map(|incoming| incoming.chunk.records.len()).sum());
        let mut kept = Vec::new();
        self.await_write(number);
        let began = Instant::now();
        let (mut written, outcome) = self.write(batch, &incoming, &mut kept).await;
        if written.syncs {
            shared.commits.note_sync(began.elapsed());
            let staged = || written.topics.iter().map(|publishes| &publishes.staged);
            let (bytes, publishers) =
                (staged().map(Staged::bytes).sum(), staged().flat_map(|it| &it.waiters));
            self.gathering.answered(&shared.commits.awaited, (began, bytes), publishers);
        }
        match &outcome {
            Ok(()) => {
                self.publish(&mut written);
                self.broker.replicas().apply_to_replicas(&kept, std::mem::take(&mut written.served));
            }
            Err(_) => self.give_back(&mut written),
        }
        shared.commits.settle(number, outcome);
        for publishes in written.topics {
            if publishes.topic.is_replicated() {
                shared.commits.outbox.wake_once_replicated(number, publishes.staged.waiters);
            } else {
                publishes.staged.waiters.iter().for_each(|signal| signal.wake());
            }
        }
        waiters.iter().for_each(|signal| signal.wake());
        self.await_write(0);
        self.tell_segment();
    }

    /// Show whether the disk owes a write. While it fails, all of them count as one.
    fn await_write(&self, write: u64) {
        self.broker.commits().await_write(if self.is_failing { u64::MAX } else { write });
    }

    /// Append a batch and commit it.
    async fn write<'a>(
        &mut self,
        batch: Batch,
        incoming: &'a [ReplicaRecords],
        kept: &mut Vec<Appended<'a>>,
    ) -> (Written, Result<(), Refused>) {
        let Batch { number, topics, channels, changes, moves, throttled, syncs_finished, .. } = batch;
        let take = |topic: Arc<dyn CommitSource>| Publishes { staged: topic.take_staged(), topic };
        // Take everything before anything can fail, so that all waiters of this batch learn of a failure.
        let mut written = Written {
            topics: topics.into_iter().map(take).collect(),
            pending: channels
                .into_iter()
                .map(|channel| (Arc::clone(&channel), channel.take_pending()))
                .collect(),
            changes,
            ..Written::default()
        };
        // There is room again. Those who found none come first, before answers wake the publishers of earlier batches.
        throttled.iter().for_each(|signal| signal.wake());
        let shared = Arc::clone(self.broker.shared());
        let outbox = &shared.commits.outbox;
        self.outgoing = outbox.is_on().then(Outgoing::default);
        let own = written.topics.iter().map(|publishes| publishes.staged.bytes());
        let others = incoming.iter().map(|incoming| incoming.chunk.records.len());
        let bytes: usize = own.chain(others).map(|bytes| bytes + bytes / 512 + RECORD_OVERHEAD).sum();
        // Room for whole blocks too.
        self.writer.expect(bytes + 2 * ALIGNMENT);
        let mut result = self.append(&mut written, moves).await;
        if result.is_ok() {
            result = self.append_incoming(&mut written, incoming, kept).await;
        }
        // Before the write, so that others write at the same time. Of a batch that fails, they keep nothing.
        let Outgoing { own, served } = self.outgoing.take().filter(|_| result.is_ok()).unwrap_or_default();
        let posting = Posting {
            own: own.chunks(),
            served: served.into_iter().map(|(owner, records)| (owner, records.chunks())).collect(),
            messages: if result.is_ok() {
                written.messages_to_copy(self.broker.is_reserved(EVENTS))
            } else {
                0
            },
        };
        let is_sent = !posting.own.is_empty();
        outbox.post(number, posting);
        if is_sent {
            // The streams to replicas share this thread, which may be about to wait for the disk.
            tokio::task::yield_now().await;
        }
        let overdue = self.sync_at.is_some_and(|at| syncs_finished || at <= Instant::now());
        let result = match result {
            Ok(()) if written.writes || overdue => self.commit(written.syncs || overdue).await,
            other => other,
        };
        (written, result.map_err(|error| self.failed(&error)))
    }

    async fn append(&mut self, written: &mut Written, moves: Vec<Move>) -> io::Result<()> {
        // The order matters: a change precedes the messages that rely on it.
        let served = &mut written.served;
        let shared = Arc::clone(self.broker.shared());
        for change in &written.changes {
            let Change { topic, channel, op, number, finished, held } = change;
            let copied =
                TopicKey::parse(topic).is_some_and(|key| shared.replicates(&key, &shared.policies()));
            for spans in Vec::from_iter(finished.spans()).chunks(ENTRIES_MAX) {
                self.append_record(&NewRecord::Finished { topic, channel, spans }, copied, served).await?;
            }
            let record = NewRecord::Control { topic, channel, op: *op, number: *number };
            self.append_record(&record, copied, served).await?;
            let held = Vec::from_iter(held.spans().map(|span| Redelivery { span, due: 0 }));
            for redeliveries in held.chunks(ENTRIES_MAX) {
                let record = NewRecord::Redelivered { topic, channel, redeliveries };
                self.append_record(&record, copied, served).await?;
            }
            written.writes = true;
            written.syncs |= !is_exclusive(topic);
        }
        // Messages of a topic that was deleted meanwhile are dropped.
        for Publishes { topic, staged } in &mut written.topics {
            if topic.is_closed() {
                staged.parts.clear();
                continue;
            }
            self.append_topic(&**topic, staged).await?;
            written.writes |= topic.durability() != Durability::Memory;
            written.syncs |= topic.durability() == Durability::Fsync;
        }
        for Move { topic, from, span, due, frames } in
            moves.into_iter().filter(|moved| !moved.topic.is_closed())
        {
            // Beside their old records they would lie out of order, in a stretch that holds them twice.
            if from == self.writer.segment() {
                self.writer.roll().await?;
            }
            let run = self.append_messages(&*topic, span, due, &frames).await?;
            debug_assert!(run.segment > from, "segment {from} is copied into segment {}", run.segment);
            if from == 0 {
                self.gather(None, run.offset.into(), Some(&frames));
            }
            written.moved.push((topic, from, run));
            (written.writes, written.syncs) = (true, true);
        }
        let policies = shared.policies();
        for (channel, pending) in &written.pending {
            let served = &mut written.served;
            let copied = shared.replicates(channel.topic(), &policies);
            let (topic, name) = (channel.topic().as_str(), channel.name().as_str());
            for redeliveries in known_replays::in_records(&pending.redeliveries, ENTRIES_MAX) {
                let record = NewRecord::Redelivered { topic, channel: name, redeliveries };
                self.append_record(&record, copied, served).await?;
                // Elsewhere the same messages may be finished as soon as this is settled.
                written.syncs |= !is_exclusive(topic);
            }
            for spans in pending.finished.chunks(ENTRIES_MAX) {
                let record = NewRecord::Finished { topic, channel: name, spans };
                self.append_record(&record, copied, served).await?;
            }
            for held in pending.held.chunks(ENTRIES_MAX) {
                let record = NewRecord::Requeued { topic, channel: name, held };
                self.append_record(&record, copied, served).await?;
            }
            written.writes |= !pending.is_empty();
            if !pending.is_empty() && shared.journal.durability == Durability::Fsync && !is_exclusive(topic) {
                self.sync_at.get_or_insert_with(|| Instant::now() + FINISHED_SYNC);
            }
        }
        Ok(())
    }

    async fn append_topic(&mut self, topic: &dyn CommitSource, staged: &mut Staged) -> io::Result<()> {
        for part in staged.parts.iter_mut().filter(|_| topic.durability() != Durability::Memory) {
            let run = self.append_messages(topic, part.span, part.due, &part.frames).await?;
            if topic.is_replicated() {
                self.gather(None, run.offset.into(), Some(&part.frames));
            }
            part.run = Some(run);
        }
        Ok(())
    }

    async fn append_messages(
        &mut self,
        topic: &dyn Stored,
        span: Span,
        due: u64,
        frames: &Bytes,
    ) -> io::Result<Run> {
        loop {
            match self.writer.append_messages(topic.key(), span, due, frames) {
                Ok(run) => return Ok(run),
                Err(Full::Roll) => self.writer.roll().await?,
            }
        }
    }

    /// Append a record, and have other nodes keep it if it is `copied`. A record of a replica goes to `served` too.
    async fn append_record(
        &mut self,
        record: &NewRecord<'_>,
        copied: bool,
        served: &mut RecordBuffer,
    ) -> io::Result<()> {
        let offset = loop {
            match self.writer.append(record) {
                Ok((offset, _)) => break offset,
                Err(Full::Roll) => self.writer.roll().await?,
            }
        };
        let owner = TopicKey::parse_replica(record.topic()).and_then(|key| key.owner());
        if copied {
            self.gather(owner, offset, None);
        }
        if owner.is_some()
            && let Some((stamp, record)) = self.writer.appended(offset)
        {
            served.add(stamp, record, None);
        }
        Ok(())
    }

    /// Note the record at `offset`, the last one appended, for the replicas of its `owner`; `None` is this node.
    fn gather(&mut self, owner: Option<u64>, offset: u64, frames: Option<&Bytes>) {
        let Some(Outgoing { own, served }) = &mut self.outgoing else { return };
        if let Some((stamp, record)) = self.writer.appended(offset) {
            owner.map_or(own, |owner| served.entry(owner).or_default()).add(stamp, record, frames);
        }
    }

    /// Append records of other nodes, each under the name of its copy.
    async fn append_incoming<'a>(
        &mut self,
        written: &mut Written,
        incoming: &'a [ReplicaRecords],
        kept: &mut Vec<Appended<'a>>,
    ) -> io::Result<()> {
        for ReplicaRecords { owner, chunk, left_out } in incoming {
            for found in Walk::checked(&chunk.records, chunk.stamp) {
                let Found::Record { offset, record, .. } = found else { continue };
                let name = TopicKey::parse_replica(record.topic());
                let Some(name) = name.or_else(|| TopicKey::replica(*owner, &record.topic().parse().ok()?))
                else {
                    continue;
                };
                if name.owner().is_some_and(|owner| left_out.contains(&owner)) {
                    continue;
                }
                let bytes = &chunk.records[offset..];
                let place = loop {
                    match self.writer.append_replica(&name, &record, bytes) {
                        Ok(place) => break place,
                        Err(Full::Roll) => self.writer.roll().await?,
                    }
                };
                written.writes = true;
                written.syncs |= matches!(
                    record,
                    Record::Messages { .. } | Record::Control { .. } | Record::Redelivered { .. }
                );
                kept.push((name, place, record));
            }
        }
        Ok(())
    }

    async fn commit(&mut self, sync: bool) -> io::Result<()> {
        self.writer.commit(sync).await?;
        self.sync_at = self.sync_at.filter(|_| !sync);
        self.broker.commit_count.fetch_add(1, Ordering::Relaxed);
        self.broker.sync_count.fetch_add(u64::from(sync), Ordering::Relaxed);
        Ok(())
    }

    /// Show the written messages to channels, and drop messages from memory beyond the budget.
    fn publish(&mut self, written: &mut Written) {
        let now = self.broker.clock().now();
        for Publishes { topic, staged: Staged { parts, .. } } in &mut written.topics {
            if topic.durability() != Durability::Memory {
                parts.iter().for_each(|part| self.recent.add(topic, part.frames.len(), now));
            }
            topic.committed(std::mem::take(parts));
        }
        for (topic, from, run) in written.moved.drain(..) {
            topic.moved(from, run);
        }
        self.recent.trim(self.broker.shared().journal.cache_bytes, now);
        if let Some(topic) = self.broker.trim_ephemeral_topics()
            && self.trimmed.due().is_some()
        {
            tracing::warn!(
                "#ephemeral topics exceed --mem-queue-bytes: the oldest messages of {} are dropped",
                topic.name()
            );
        }
        if written.writes {
            self.recovered();
        }
    }

    /// Keep the changes and the channels' progress of a failed batch for the next one. Its publishes are lost, and
    /// their publishers are told.
    fn give_back(&mut self, written: &mut Written) {
        if self.broker.commits().outbox.is_on() {
            written.topics.iter().for_each(|Publishes { topic, staged }| topic.refused(&staged.parts));
        }
        for (channel, pending) in written.pending.drain(..) {
            channel.restore_pending(pending);
        }
        self.broker.commits().restore(std::mem::take(&mut written.changes));
    }

    /// Record a failure, and return what to tell publishers.
    fn failed(&mut self, error: &io::Error) -> Refused {
        self.writer.rollback();
        // Records that were written but not synced are in doubt. The checkpoint of the next segment contains them.
        self.sync_at = None;
        let admission = &self.broker.shared().admission;
        let is_full = error.kind() == io::ErrorKind::StorageFull;
        let why: Arc<str> = match error.get_ref() {
            None if is_full => {
                let dir = self.broker.shared().store.dir().display();
                format!("disk full: no space left in {dir}; free some space").into()
            }
            _ => error.to_string().into(),
        };
        self.broker.set_last_error(Some(Arc::clone(&why)));
        self.is_failing = !is_full;
        self.await_write(0);
        if is_full {
            // Small writes may still fit, so try again soon. Upkeep reports when there is more room.
            admission.set_disk_full(Some(Arc::clone(&why)));
            self.retry = Some((Instant::now() + RETRY.first, RETRY.first));
            return Refused::DiskFull(why);
        }
        tracing::error!("cannot write to the journal: {error}");
        let delay = self.retry.map_or(RETRY.first, |(_, delay)| RETRY.after(delay));
        self.retry = Some((Instant::now() + delay, delay));
        // If sealing the last segment failed, the next one is already open. Publishes must not be refused then,
        // because no write would follow that accepts them again.
        if !self.writer.is_open() {
            admission.set_failed(Some(Arc::clone(&why)));
        }
        Refused::Failed(why)
    }

    /// Accept publishes again, because the disk works.
    fn recovered(&mut self) {
        if self.retry.take().is_some() {
            self.is_failing = false;
            self.await_write(0);
            self.broker.shared().admission.set_failed(None);
            self.broker.set_last_error(None);
        }
    }

    /// Try to begin a new segment.
    async fn reopen(&mut self) {
        self.await_write(u64::MAX);
        match self.writer.roll().await {
            Ok(()) => {
                self.recovered();
                self.await_write(0);
                self.tell_segment();
            }
            Err(error) => {
                self.failed(&error);
            }
        }
    }

    /// Announce the segment that is being written, now that the topics contain everything before it. A new segment
    /// costs this loop no more than that, however many topics there are.
    fn tell_segment(&self) {
        if self.writer.is_open() {
            self.broker.segment_begun.raise(self.writer.segment());
        }
    }
}
