//! Reads and writes what two nodes say on a stream of copies.

use std::{collections::BTreeMap, io};

use bruit_broker::Chunk;
use bruit_cluster::read_more;
use bruit_journal::{
    ranges::RangeSet,
    record::{Found, Record, Walk},
};
use bruit_wire::replication::Frame;
use bytes::{Buf, Bytes, BytesMut};
use quinn::{RecvStream, SendStream};

/// Longest stretch of records that is accepted, bytes. Servers send about a megabyte at once, unless one publish is
/// larger.
const RECORDS_MAX: u32 = 512 * 1024 * 1024;

/// What has come.
#[derive(Debug)]
pub(super) enum Received {
    Records(Chunk),
    Frame(Frame),
}

/// The incoming half of a stream.
pub(super) struct Frames {
    recv: RecvStream,
    input: BytesMut,
}

impl Frames {
    pub(super) fn new(recv: RecvStream) -> Self {
        Self { recv, input: BytesMut::new() }
    }

    /// Read the next frame, whole.
    ///
    /// # Errors
    /// The stream has ended, or the bytes are no frame.
    pub(super) async fn next(&mut self) -> io::Result<Received> {
        loop {
            if let Some((frame, head)) = Frame::decode(&self.input, RECORDS_MAX).map_err(io::Error::other)? {
                let Frame::Records { stamp, len } = frame else {
                    self.input.advance(head);
                    return Ok(Received::Frame(frame));
                };
                if self.input.len() >= head + len as usize {
                    self.input.advance(head);
                    let records = self.input.split_to(len as usize).freeze();
                    return Ok(Received::Records(Chunk { stamp, records }));
                }
            }
            read_more(&mut self.recv, &mut self.input).await?;
        }
    }
}

/// The messages that index records in `chunk` name, by topic.
pub(super) fn present(chunk: &Chunk) -> BTreeMap<String, RangeSet> {
    let mut topics: BTreeMap<String, RangeSet> = BTreeMap::new();
    for found in Walk::new(&chunk.records, chunk.stamp, 0) {
        if let Found::Record { record: Record::Index { topic, runs }, .. } = found {
            let ranges = topics.entry(topic.to_owned()).or_default();
            runs.iter().for_each(|run| ranges.insert(run.span.first, run.span.end()));
        }
    }
    topics
}

/// Send frames that have no content behind them.
///
/// # Errors
/// The stream has ended.
pub(super) async fn put(send: &mut SendStream, frames: &[Frame]) -> io::Result<()> {
    let mut bytes = Vec::new();
    frames.iter().for_each(|frame| frame.put(&mut bytes));
    send.write_all(&bytes).await.map_err(io::Error::other)
}

/// Send records, and a mark behind them.
///
/// # Errors
/// The stream has ended.
pub(super) async fn put_records(
    send: &mut SendStream,
    chunks: impl IntoIterator<Item = Chunk>,
    mark: Option<u64>,
) -> io::Result<()> {
    let mut pieces: Vec<Bytes> = Vec::new();
    for Chunk { stamp, records } in chunks {
        let len = u32::try_from(records.len()).map_err(|_| io::ErrorKind::InvalidData)?;
        let mut head = Vec::new();
        Frame::Records { stamp, len }.put(&mut head);
        pieces.extend([head.into(), records]);
    }
    if let Some(number) = mark {
        let mut bytes = Vec::new();
        Frame::Mark(number).put(&mut bytes);
        pieces.push(bytes.into());
    }
    send.write_all_chunks(&mut pieces).await.map_err(io::Error::other)
}
