//! Reads the messages that another node lacks back from the journal.

use std::{io, sync::Arc};

use bruit_env::AlignedBuf;
use bruit_journal::{NewRecord, Run, Span, ranges::RangeSet, store::ReadBack};
use bruit_wire::TopicKey;
use bytes::BytesMut;

use crate::{log::chunk::Chunk, registry::Broker, topic::Topic};

/// Bytes of messages in one piece, and the size from which a record takes no more.
const PIECE: usize = 256 * 1024;

/// The messages of one topic that another node lacks.
pub struct CatchUp {
    topic: Arc<Topic>,
    /// The numbers that are still to be read.
    wanted: RangeSet,
    /// Whether this node serves the topic, and has to ask its replicas for what is damaged.
    is_served: bool,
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
    /// Read those of the `wanted` messages of a replica that are unfinished or may be history.
    pub fn read_replica(&self, key: &TopicKey, wanted: &RangeSet) -> Option<CatchUp> {
        Some(CatchUp::of(self.replica_reader(key)?, wanted.intersection(&self.worth_having(key)), false))
    }
}

impl CatchUp {
    /// Read messages of a topic that this node serves.
    pub fn new(topic: Arc<Topic>, wanted: RangeSet) -> Self {
        Self::of(topic, wanted, true)
    }

    fn of(topic: Arc<Topic>, mut wanted: RangeSet, is_served: bool) -> Self {
        wanted.remove(topic.end(), u64::MAX);
        Self { topic, wanted, is_served, gone: None }
    }

    /// The topic that is being read.
    pub const fn topic(&self) -> &Arc<Topic> {
        &self.topic
    }

    /// Estimate how many bytes are left to read.
    pub fn bytes(&self) -> u64 {
        self.topic.with_tail(|tail| {
            // A run that was recovered from an index includes other topics' bytes, so the mean size is the better guess.
            let mean = if tail.message_count > 0 { tail.mean_size() } else { u64::MAX };
            let bytes = tail.runs().map(|run| {
                let count =
                    self.wanted.within(run.span.first, run.span.end()).map(|(first, end)| end - first).sum();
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
        let mut parts: Vec<Part> = Vec::new();
        let mut size = 0;
        while size < PIECE {
            let next = self
                .wanted
                .iter()
                .next()
                .and_then(|(next, _)| self.topic.with_tail(|tail| tail.run_from(next)));
            let Some(run) = next else { break };
            let wanted: RangeSet = self.wanted.within(run.span.first, run.span.end()).collect();
            if wanted.is_empty() {
                self.wanted.remove(0, run.span.end());
                continue;
            }
            let records = match self.topic.store().read(self.topic.key(), &run).await {
                Ok(records) => records,
                // The cleaner has moved the messages meanwhile. The index says where to, unless it is an old copy.
                Err(error) if error.kind() == io::ErrorKind::NotFound && self.gone != Some(run) => {
                    self.gone = Some(run);
                    continue;
                }
                Err(error) => return Err(error),
            };
            self.wanted.remove(0, run.span.end());
            if self.is_served {
                // Otherwise the reader would count as complete, and a replica with an intact copy could be released.
                self.topic.note_unread(&run, &records);
            }
            for record in &records {
                for (first, end) in wanted.within(record.span.first, record.span.end()) {
                    size += add(&mut parts, record, first, end);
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
    // What is malformed cannot be delivered either.
    let Some(ReadBack { span, frames, .. }) = record.part(first, end) else { return 0 };
    match parts.last_mut() {
        Some(last) if last.span.end() == first && last.due == record.due && last.frames.len() < PIECE => {
            last.span.count += span.count;
            last.frames.extend_from_slice(&frames);
        }
        _ => parts.push(Part { span, due: record.due, frames: BytesMut::from(&frames[..]) }),
    }
    frames.len()
}
