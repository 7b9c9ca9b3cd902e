//! Frames between a forwarder and a home, or an asker and another node. Each has its length in front (u32 LE).

use std::{io, sync::Arc, time::Duration};

use bruit_cluster::{BulkStream, RecvHalf, SendHalf};
use bruit_gossip::NodeId;
use bruit_wire::peer::Purpose;
use bytes::{Bytes, BytesMut};
use serde::{Serialize, de::DeserializeOwned};
use tokio::{sync::mpsc, time::timeout};

use crate::{messages::Request, node::Node};

const LENGTH_LEN: usize = 4;

pub(crate) struct Link {
    pub(crate) output: Output,
    pub(crate) input: Input,
}

pub(crate) enum Output {
    Stream(SendHalf),
    /// To this node itself. The forwarder's budget bounds it.
    Memory(mpsc::UnboundedSender<Bytes>),
}

pub(crate) enum Input {
    Stream { recv: RecvHalf, read: BytesMut, frame_max: usize },
    Memory(mpsc::UnboundedReceiver<Bytes>),
}

impl Link {
    pub(crate) fn over(stream: BulkStream, frame_max: usize) -> Self {
        let input = Input::Stream { recv: stream.recv, read: BytesMut::new(), frame_max };
        Self { output: Output::Stream(stream.send), input }
    }

    /// Both ends of a link within this node.
    pub(crate) fn pair() -> (Self, Self) {
        let ((there, from_here), (here, from_there)) = (mpsc::unbounded_channel(), mpsc::unbounded_channel());
        (
            Self { output: Output::Memory(there), input: Input::Memory(from_there) },
            Self { output: Output::Memory(here), input: Input::Memory(from_here) },
        )
    }
}

impl Output {
    pub(crate) async fn send(&mut self, frames: Vec<Bytes>) -> io::Result<()> {
        match self {
            Self::Stream(send) => send.write_pieces(frames).await,
            Self::Memory(send) => frames
                .into_iter()
                .try_for_each(|frame| send.send(frame))
                .map_err(|_| io::ErrorKind::BrokenPipe.into()),
        }
    }
}

impl Input {
    /// The next frame, with its length. Safe to cancel.
    ///
    /// # Errors
    /// The link has ended, or with [`io::ErrorKind::FileTooLarge`] the frame is too long.
    pub(crate) async fn frame(&mut self) -> io::Result<Bytes> {
        let (recv, read, frame_max) = match self {
            Self::Memory(recv) => {
                return recv.recv().await.ok_or_else(|| io::ErrorKind::UnexpectedEof.into());
            }
            Self::Stream { recv, read, frame_max } => (recv, read, *frame_max),
        };
        loop {
            if let Some(len) = read.first_chunk().map(|len| u32::from_le_bytes(*len) as usize) {
                if len > frame_max {
                    return Err(io::ErrorKind::FileTooLarge.into());
                }
                if read.len() >= LENGTH_LEN + len {
                    return Ok(read.split_to(LENGTH_LEN + len).freeze());
                }
            }
            recv.read_more(read).await?;
        }
    }

    /// The same for a frame that has one of the [`messages`](crate::messages).
    pub(crate) async fn message<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        postcard::from_bytes(&self.frame().await?[LENGTH_LEN..]).map_err(io::Error::other)
    }
}

pub(crate) fn frame_of(message: &impl Serialize) -> Bytes {
    let mut frame = postcard::to_extend(message, vec![0; LENGTH_LEN]).expect("writing to memory cannot fail");
    let len = (frame.len() - LENGTH_LEN) as u32;
    frame[..LENGTH_LEN].copy_from_slice(&len.to_le_bytes());
    frame.into()
}

/// Ask another node a question.
///
/// # Errors
/// It has given no answer within `patience`.
pub(crate) async fn ask<T: DeserializeOwned>(
    node: &Node,
    other: NodeId,
    question: &Request,
    patience: Duration,
) -> io::Result<T> {
    let peer = node.mesh.view().member(other).ok_or(io::ErrorKind::NotFound)?.peer;
    let asking = async {
        let mut link = Link::over(node.mesh.open_over_quic(&peer, Purpose::Home).await?, node.frame_max);
        link.output.send(vec![frame_of(question)]).await?;
        link.input.message().await
    };
    timeout(patience, asking).await?
}

/// Run `work` for all these nodes at once, and return the results in the order in which they come.
pub(crate) async fn for_each<T: Send + 'static, Work: Future<Output = T> + Send + 'static>(
    node: &Arc<Node>,
    others: impl Iterator<Item = NodeId>,
    work: impl Fn(Arc<Node>, NodeId) -> Work,
) -> Vec<(NodeId, T)> {
    let (done, mut results) = mpsc::unbounded_channel();
    for other in others {
        let (done, work) = (done.clone(), work(Arc::clone(node), other));
        node.env.spawn_until(&node.exit, async move { drop(done.send((other, work.await))) });
    }
    drop(done);

    let mut all = Vec::new();
    while let Some(result) = results.recv().await {
        all.push(result);
    }
    all
}
