//! Reads and writes what two nodes say on a replication stream.

use std::{io, time::Duration};

use bruit_broker::{Chunk, Scattered};
use bruit_cluster::{RecvHalf, SendHalf};
use bruit_control::End;
use bruit_journal::admission::Refused;
use bruit_wire::{replication::Frame, trunk::DATA_MAX};
use bytes::{Buf, Bytes, BytesMut};
use tokio::time::Instant;

/// Longest stretch of records that is accepted, bytes. Servers send about a megabyte at once, unless one publish is
/// larger.
const RECORDS_MAX: u32 = 512 * 1024 * 1024;

/// How long a frame has to be on its way before that is worth telling.
const ARRIVING: Duration = Duration::from_millis(50);
/// The mark by which a replica says that bytes are arriving. Servers count from 1, so it confirms nothing.
pub(super) const RECEIVING: u64 = 0;

/// What has come.
#[derive(Debug)]
pub(super) enum Received {
    Records(Chunk),
    Frame(Frame),
}

/// The incoming half of a stream.
pub(super) struct Frames {
    recv: RecvHalf,
    input: BytesMut,
}

impl Frames {
    pub(super) fn new(recv: RecvHalf) -> Self {
        Self { recv, input: BytesMut::new() }
    }

    /// Read the next frame, whole.
    ///
    /// # Errors
    /// The stream has ended, or the bytes are no frame.
    pub(super) async fn next(&mut self) -> io::Result<Received> {
        loop {
            if let Some(received) = self.next_or_part().await? {
                return Ok(received);
            }
        }
    }

    /// The same, but return `None` now and then while the bytes of a frame are arriving slowly.
    ///
    /// # Errors
    /// As [`Self::next`].
    pub(super) async fn next_or_part(&mut self) -> io::Result<Option<Received>> {
        let mut began = None;
        loop {
            if let Some((frame, head)) = Frame::decode(&self.input, RECORDS_MAX).map_err(io::Error::other)? {
                let Frame::Records { stamp, len } = frame else {
                    self.input.advance(head);
                    return Ok(Some(Received::Frame(frame)));
                };
                if self.input.len() >= head + len as usize {
                    self.input.advance(head);
                    let records = self.input.split_to(len as usize).freeze();
                    return Ok(Some(Received::Records(Chunk { stamp, records })));
                }
            }

            let before = self.input.len();
            if before > 0 && began.get_or_insert_with(Instant::now).elapsed() >= ARRIVING {
                return Ok(None);
            }
            self.recv.read_more(&mut self.input).await?;
            if self.input.len() == before {
                return Ok(None);
            }
        }
    }
}

/// Send frames that have no content behind them.
///
/// # Errors
/// The stream has ended.
pub(super) async fn put(send: &mut SendHalf, frames: &[Frame]) -> io::Result<()> {
    send.write(encode(frames)).await
}

/// Send records, and a mark behind them.
///
/// # Errors
/// The stream has ended.
pub(super) async fn put_records(
    send: &mut SendHalf,
    chunks: impl IntoIterator<Item = impl Into<Scattered>>,
    mark: Option<u64>,
) -> io::Result<()> {
    let (mut pieces, mut waiting) = (Vec::<Bytes>::new(), 0);
    for chunk in chunks {
        let chunk: Scattered = chunk.into();
        // A large chunk ends its write, so that the next one arrives in one piece too.
        if waiting >= DATA_MAX as usize {
            send.write_pieces(std::mem::take(&mut pieces)).await?;
            waiting = 0;
        }
        waiting += chunk.bytes();
        let len = u32::try_from(chunk.bytes()).map_err(|_| io::ErrorKind::InvalidData)?;
        pieces.push(encode(&[Frame::Records { stamp: chunk.stamp, len }]).into());
        pieces.extend(chunk.pieces);
    }
    pieces.extend(mark.map(|number| encode(&[Frame::Mark(number)]).into()));
    send.write_pieces(pieces).await
}

fn encode(frames: &[Frame]) -> Vec<u8> {
    let mut bytes = Vec::new();
    frames.iter().for_each(|frame| frame.put(&mut bytes));
    bytes
}

/// Descriptions that are collected to be sent together.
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

/// Why a stream has ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum Ended {
    /// The node keeps no copies, for this reason.
    #[error("{0}")]
    Refused(String),
    /// The node takes the owner's messages from another server, or is one.
    #[error("it follows a server that comes first")]
    Declined,
    /// The node has failed to keep them, for this reason. It may have some.
    #[error("{0}")]
    Failed(String),
    /// The stream broke off.
    #[error(transparent)]
    Lost(#[from] io::Error),
    /// This node's own journal has refused what the other one had for it.
    #[error("this node cannot store what it has: {0}")]
    Unstored(Refused),
}

impl From<Refused> for Ended {
    fn from(refused: Refused) -> Self {
        match refused {
            Refused::DiskFull(_) | Refused::Failed(_) => Self::Unstored(refused),
            _ => Self::Lost(io::Error::other(refused)),
        }
    }
}

impl Ended {
    pub(super) const fn kind(&self) -> End {
        match self {
            Self::Refused(_) => End::Refused,
            Self::Declined => End::Declined,
            Self::Failed(_) => End::Failed,
            Self::Lost(_) => End::Lost,
            Self::Unstored(_) => End::Unstored,
        }
    }
}

/// Bytes of descriptions that are sent at once.
pub(super) const STATE_PIECE: usize = 256 * 1024;
