//! What another node lacks of a topic that it should keep: the topic's state, and the messages that some channel still
//! needs, read back from the journal.

use std::{io, sync::Arc};

use bruit_env::AlignedBuf;
use bruit_journal::{
    NewRecord, Op, Run, Span, ranges::RangeSet, record::IndexRun, replicas, store::ReadBack,
};
use bruit_wire::TopicKey;
use bytes::{Bytes, BytesMut};

use crate::{
    log::{outbox::Chunk, retention::Retention},
    registry::Broker,
    tasks::reclaim::part,
    topic::Topic,
};

/// Bytes of messages in one piece, and the size from which a record takes no more.
const PIECE: usize = 256 * 1024;
/// Entries of one record.
const ENTRIES_MAX: usize = 4096;

/// The messages of one topic that another node lacks.
pub struct CatchUp {
    topic: Arc<Topic>,
    needs: Retention,
    /// The numbers that the other node has.
    has: RangeSet,
    next: u64,
    end: u64,
    /// The last place whose segment was gone.
    gone: Option<Run>,
}

/// Messages that become one record.
struct Part {
    span: Span,
    due: u64,
    frames: BytesMut,
}

impl Broker {
    /// Describe the state of a topic in records with `stamp`. `None` if it is gone, or not to be copied.
    ///
    /// Take `changes` by [`reserve_changes`](Self::reserve_changes) before anything that the state may contain.
    pub fn describe(&self, topic: &Topic, changes: u64, stamp: u64) -> Option<Chunk> {
        let state = topic.state_to_replicate()?;
        let mut records = AlignedBuf::default();
        replicas::describe(&state, changes, stamp, &mut records);
        Some(Chunk { stamp, records: records.freeze() })
    }

    /// Say that a topic is gone, or one of its channels.
    pub fn describe_deleted(&self, topic: &str, channel: &str, stamp: u64) -> Chunk {
        let op =
            if channel.is_empty() { Op::TopicDeleted { end: 0 } } else { Op::ChannelDeleted { mark: 0 } };
        let number = self.commits().next_change();
        let mut records = AlignedBuf::default();
        NewRecord::Control { topic, channel, op, number }.encode(stamp, &mut records);
        Chunk { stamp, records: records.freeze() }
    }

    /// Describe a replica to its owner: its state, and which messages this node has.
    pub fn describe_replica(&self, name: &TopicKey) -> Option<Chunk> {
        let (stamp, mut records) = (1, AlignedBuf::default());
        let state = self.replica_state(name)?;
        replicas::describe(&state, state.control, stamp, &mut records);
        put_numbers(name, &self.present(name), stamp, &mut records);
        Some(Chunk { stamp, records: records.freeze() })
    }

    /// Ask for those of the messages in `present` that some channel of a replica needs and this node lacks. `None` if there
    /// are none. Consumers may have finished all that this node has of the replica.
    pub fn ask_for_replica(&self, name: &TopicKey, present: &RangeSet) -> Option<Chunk> {
        let here = self.present(name);
        let lacking = present.iter().flat_map(|(first, end)| here.missing(first, end).collect::<Vec<_>>());
        let needed = lacking.flat_map(|(first, end)| self.replicas.lock().needed(name, first, end));
        ask(name, &needed.collect())
    }

    /// The messages of a replica that this node has.
    fn present(&self, name: &TopicKey) -> RangeSet {
        self.replica_runs(name).iter().map(|run| (run.span.first, run.span.end())).collect()
    }

    /// Read the `wanted` messages of a replica.
    pub fn read_replica(&self, name: &TopicKey, wanted: &RangeSet) -> Option<CatchUp> {
        let recovered = self.replicas.lock().recovered(name)?;
        let topic = Topic::recovered(name.clone(), self.shared(), recovered);
        let others = wanted.missing(0, topic.end()).collect();
        Some(CatchUp::new(topic, others))
    }

    /// Reserve numbers for the changes of one topic's description.
    pub fn reserve_changes(&self) -> u64 {
        self.commits().next_changes(replicas::CHANGES_MAX)
    }

    /// Number changes above `number` from now on.
    pub fn pass_change(&self, number: u64) {
        self.commits().pass_change(number);
    }
}

/// Ask for messages of a replica, if there are any to ask for.
pub(crate) fn ask(name: &TopicKey, wanted: &RangeSet) -> Option<Chunk> {
    let (stamp, mut records) = (1, AlignedBuf::default());
    put_numbers(name, wanted, stamp, &mut records);
    (!records.as_slice().is_empty()).then(|| Chunk { stamp, records: records.freeze() })
}

/// Write which messages of a replica are meant, as an index without places.
fn put_numbers(name: &TopicKey, numbers: &RangeSet, stamp: u64, out: &mut AlignedBuf) {
    let spans = numbers.iter().flat_map(|(first, end)| Span::over(first, end));
    let runs: Vec<IndexRun> = spans.map(|span| IndexRun { span, offset: 0, len: 0, due: 0 }).collect();
    for runs in runs.chunks(ENTRIES_MAX) {
        NewRecord::Index { topic: name.as_str(), runs }.encode(stamp, out);
    }
}

impl CatchUp {
    /// Begin with the topic's first message. The other node has the numbers in `has`.
    pub fn new(topic: Arc<Topic>, has: RangeSet) -> Self {
        let (needs, end) = (topic.needs(), topic.end());
        Self { topic, needs, has, next: 0, end, gone: None }
    }

    /// Read the next messages that are lacking, as records with `stamp`. `None` when there are no more.
    ///
    /// # Errors
    /// The disk cannot be read.
    pub async fn read(&mut self, stamp: u64) -> io::Result<Option<Chunk>> {
        let mut parts: Vec<Part> = Vec::new();
        let mut size = 0;
        while size < PIECE {
            let run = self.topic.with_tail(|tail| tail.run_from(self.next));
            let Some(run) = run.filter(|run| run.span.first < self.end) else { break };
            let (first, end) = (run.span.first.max(self.next), run.span.end());
            self.next = end;
            if !self.needs.needs(&run) || self.has.missing(first, end).next().is_none() {
                continue;
            }
            let records = match self.topic.store().read(self.topic.key(), &run).await {
                Ok(records) => records,
                // The cleaner has moved the messages meanwhile. The index says where to, unless it is an old copy.
                Err(error) if error.kind() == io::ErrorKind::NotFound && self.gone != Some(run) => {
                    (self.next, self.gone) = (first, Some(run));
                    continue;
                }
                Err(error) => return Err(error),
            };
            for record in &records {
                for span in self.needs.needed(&run, record) {
                    for (first, end) in self.has.missing(span.first, span.end()) {
                        size += add(&mut parts, record, first, end);
                    }
                }
            }
        }
        if parts.is_empty() {
            return Ok(None);
        }
        let (topic, mut records) = (self.topic.key().as_str(), AlignedBuf::with_capacity(size));
        for Part { span, due, frames } in &parts {
            NewRecord::Messages { topic, span: *span, due: *due, frames }.encode(stamp, &mut records);
        }
        Ok(Some(Chunk { stamp, records: records.freeze() }))
    }
}

/// Add the messages `first..end` of a record, and return their size.
fn add(parts: &mut Vec<Part>, record: &ReadBack, first: u64, end: u64) -> usize {
    let Ok(count) = u32::try_from(end - first) else { return 0 };
    let span = Span { first, count };
    let frames: Option<Bytes> = part(record, span);
    // What is malformed cannot be delivered either.
    let Some(frames) = frames else { return 0 };
    match parts.last_mut() {
        Some(last) if last.span.end() == first && last.due == record.due && last.frames.len() < PIECE => {
            last.span.count += count;
            last.frames.extend_from_slice(&frames);
        }
        _ => parts.push(Part { span, due: record.due, frames: BytesMut::from(&frames[..]) }),
    }
    frames.len()
}
