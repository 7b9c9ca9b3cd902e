//! Reads the messages that another node lacks back from the journal.

use std::{collections::VecDeque, io, sync::Arc};

use bruit_env::AlignedBuf;
use bruit_journal::{
    NewRecord, Run,
    ranges::RangeSet,
    store::{Joined, ReadBack},
};
use bruit_wire::TopicKey;

use crate::{log::chunk::Chunk, parts::ReplicaStore, regrouping::BULK_WAIT, topic::Topic};

/// Bytes of messages from which a piece takes no more.
const PIECE: usize = 256 * 1024;
/// Each range of retries or dead letters becomes a record at the replica, and an entry of its index. From so many in one read
/// on, the finished messages between them are sent too, unless that makes more than so many times as much.
const RANGES_MAX: usize = 64;
const FILLED_MAX: u64 = 3;

/// The messages of one topic that another node lacks.
pub struct CatchUp {
    topic: Arc<Topic>,
    /// The numbers that are still to be read.
    wanted: RangeSet,
    /// Messages that were read with their run, and did not fit into the last piece.
    read_ahead: VecDeque<ReadBack>,
    /// Whether this node serves the topic, and has to ask its replicas for what is damaged.
    is_served: bool,
    /// The last place whose segment was gone.
    gone: Option<Run>,
}

impl ReplicaStore<'_> {
    /// Read those of the `wanted` messages of a replica that are unfinished or may be history.
    pub fn read(&self, key: &TopicKey, wanted: &RangeSet) -> Option<CatchUp> {
        Some(CatchUp::of(self.replica_reader(key)?, wanted.intersection(&self.worth_having(key)), false))
    }
}

impl CatchUp {
    /// Read messages of a topic that this node serves.
    pub fn new(topic: Arc<Topic>, wanted: RangeSet) -> Self {
        Self::of(topic, wanted, true)
    }

    fn of(topic: Arc<Topic>, mut wanted: RangeSet, is_served: bool) -> Self {
        wanted.remove(topic.messages().end(), u64::MAX);
        Self { topic, wanted, read_ahead: VecDeque::new(), is_served, gone: None }
    }

    /// The topic that is being read.
    pub const fn topic(&self) -> &Arc<Topic> {
        &self.topic
    }

    /// The numbers that are still to be read.
    pub const fn wanted(&self) -> &RangeSet {
        &self.wanted
    }

    /// Leave out the messages that are no longer `needed`.
    pub fn narrow(&mut self, needed: &RangeSet) {
        self.wanted = self.wanted.intersection(needed);
        self.read_ahead.retain(|messages| needed.count_within(messages.span.first, messages.span.end()) > 0);
    }

    /// Estimate how many bytes are left to read.
    pub fn bytes(&self) -> u64 {
        self.topic.with_tail(|tail| {
            // A run that was recovered from an index includes other topics' bytes, so the mean size is the better guess.
            let mean = if tail.message_count > 0 { tail.mean_size() } else { u64::MAX };
            let bytes = tail.runs().map(|run| {
                let count = self.wanted.count_within(run.span.first, run.span.end());
                u64::from(run.bytes_of(count)).min(mean.saturating_mul(count))
            });
            bytes.sum()
        })
    }

    /// Read the next messages that are lacking, as records with `stamp`. `None` when there are no more.
    ///
    /// # Errors
    /// The disk cannot be read.
    pub async fn read(&mut self, stamp: u64) -> io::Result<Option<Chunk>> {
        self.read_until(stamp, u64::MAX).await
    }

    /// Like [`Self::read`], but take no further message once there are `enough` bytes.
    ///
    /// # Errors
    /// The disk cannot be read.
    pub async fn read_until(&mut self, stamp: u64, enough: u64) -> io::Result<Option<Chunk>> {
        let mut joined = Joined::new(2 * PIECE);
        let mut size = 0;
        while size < PIECE && (size as u64) < enough {
            match self.read_ahead.pop_front() {
                Some(messages) => {
                    let room = usize::try_from(enough - size as u64).unwrap_or(usize::MAX);
                    let piece =
                        (messages.frames.len() > room).then(|| messages.pieces(room).next()).flatten();
                    let piece = piece.as_ref().unwrap_or(&messages);
                    joined.add(piece);
                    size += piece.frames.len();
                    if let Some(rest) = messages.part(piece.span.end(), u64::MAX) {
                        self.read_ahead.push_front(rest);
                    }
                }
                None if self.read_run().await? => {}
                None => break,
            }
        }
        let parts = joined.take();
        if parts.is_empty() {
            return Ok(None);
        }
        let (topic, mut records) = (self.topic.key().as_str(), AlignedBuf::with_capacity(size));
        for ReadBack { span, due, frames } in &parts {
            NewRecord::Messages { topic, span: *span, due: *due, frames }.encode(stamp, &mut records);
        }
        Ok(Some(Chunk { stamp, records: records.freeze() }))
    }

    /// Read ahead what is wanted of the next few runs, which may be nothing. Return false if no run is left.
    async fn read_run(&mut self) -> io::Result<bool> {
        let Some((next, _)) = self.wanted.iter().next() else { return Ok(false) };
        let runs = self.topic.with_tail(|tail| tail.runs_near(next, PIECE as u32));
        let Some((&run, end)) = runs.first().zip(runs.last().map(|last| last.span.end())) else {
            return Ok(false);
        };
        let mut wanted: RangeSet = self.wanted.within(run.span.first, end).collect();
        if self.is_served
            && wanted.entries() >= RANGES_MAX
            && wanted.count() * FILLED_MAX >= end - run.span.first
        {
            let last = wanted.iter().last().map_or(next, |(_, end)| end);
            wanted.insert(next, last);
        }
        if wanted.is_empty() {
            self.wanted.remove(0, end);
            return Ok(true);
        }
        // The index of a replica that is not served is a snapshot, and would not follow.
        if self.is_served && self.topic.shared().regrouping.await_for(&run, BULK_WAIT).await {
            return Ok(true);
        }
        let records = match self.topic.store().read_runs(self.topic.key(), &runs).await {
            Ok(records) => records,
            // The cleaner has moved the messages meanwhile. The index says where to, unless it is an old copy.
            Err(error) if error.kind() == io::ErrorKind::NotFound && self.gone != Some(run) => {
                self.gone = Some(run);
                return Ok(true);
            }
            Err(error) => return Err(error),
        };
        self.wanted.remove(0, end);
        if self.is_served {
            self.topic.shared().report_unread(self.topic.key(), &runs, &records).await;
            // Otherwise the reader would count as complete, and a replica with an intact copy could be released.
            runs.iter().for_each(|run| self.topic.replication().note_unread(run, &records));
        }
        for record in records {
            // What is malformed cannot be delivered either.
            let ranges = wanted.within(record.span.first, record.span.end());
            self.read_ahead.extend(record.parts(ranges));
        }
        Ok(true)
    }
}
