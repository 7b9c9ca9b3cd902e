//! Frames on a stream between two nodes, or the same in memory where a node would talk to itself. Each frame has its length in
//! front (u32 LE).

use std::io;

use bytes::{Bytes, BytesMut};
use serde::{Serialize, de::DeserializeOwned};
use tokio::sync::mpsc;

use super::{
    bulk::{BulkStream, RecvHalf, SendHalf},
    patience::Patience,
};

const LENGTH_LEN: usize = 4;

/// Both directions between two tasks, at two nodes or at one.
pub struct Framed {
    pub output: Output,
    pub input: Input,
}

pub enum Output {
    Stream(SendHalf),
    /// To this node itself. Its user has to bound what it sends.
    Memory(mpsc::UnboundedSender<Bytes>),
}

pub enum Input {
    Stream { recv: RecvHalf, read: BytesMut, frame_max: usize },
    Memory(mpsc::UnboundedReceiver<Bytes>),
}

impl Framed {
    pub fn over(stream: BulkStream, frame_max: usize) -> Self {
        let input = Input::Stream { recv: stream.recv, read: BytesMut::new(), frame_max };
        Self { output: Output::Stream(stream.send), input }
    }

    /// Both ends of a link within this node.
    pub fn pair() -> (Self, Self) {
        let ((there, from_here), (here, from_there)) = (mpsc::unbounded_channel(), mpsc::unbounded_channel());
        (
            Self { output: Output::Memory(there), input: Input::Memory(from_there) },
            Self { output: Output::Memory(here), input: Input::Memory(from_here) },
        )
    }
}

impl Output {
    /// # Errors
    /// The link has ended.
    pub async fn send(&mut self, frames: Vec<Bytes>) -> io::Result<()> {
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
    pub async fn frame(&mut self) -> io::Result<Bytes> {
        loop {
            if let Some(frame) = self.frame_or_part().await? {
                return Ok(frame);
            }
        }
    }

    /// The same, but return `None` whenever a part of the frame has arrived.
    pub async fn frame_or_part(&mut self) -> io::Result<Option<Bytes>> {
        match self {
            Self::Memory(recv) => Ok(Some(recv.recv().await.ok_or(io::ErrorKind::UnexpectedEof)?)),
            Self::Stream { recv, read, frame_max } => {
                if let Some(frame) = split_frame(read, *frame_max)? {
                    return Ok(Some(frame));
                }
                recv.read_more(read).await?;
                split_frame(read, *frame_max)
            }
        }
    }

    /// The next [frame](Self::frame), which has a message in postcard.
    ///
    /// # Errors
    /// The same, or the message cannot be read.
    pub async fn message<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        postcard::from_bytes(&self.frame().await?[LENGTH_LEN..]).map_err(io::Error::other)
    }

    /// The same, for as long as each part comes within the `patience`.
    pub async fn message_within<T: DeserializeOwned>(&mut self, patience: &Patience) -> io::Result<T> {
        loop {
            match patience.wait_for(self.frame_or_part()).await?? {
                Some(frame) => return postcard::from_bytes(&frame[LENGTH_LEN..]).map_err(io::Error::other),
                None => patience.renew(),
            }
        }
    }
}

fn split_frame(read: &mut BytesMut, frame_max: usize) -> io::Result<Option<Bytes>> {
    match read.first_chunk().map(|len| u32::from_le_bytes(*len) as usize) {
        Some(len) if len > frame_max => Err(io::ErrorKind::FileTooLarge.into()),
        Some(len) if read.len() >= LENGTH_LEN + len => Ok(Some(read.split_to(LENGTH_LEN + len).freeze())),
        _ => Ok(None),
    }
}

/// The frame that has a message in postcard.
pub fn frame_of(message: &impl Serialize) -> Bytes {
    let mut frame = vec![0; LENGTH_LEN];
    postcard::to_extend(message, &mut frame).expect("writing to memory cannot fail");
    let len = (frame.len() - LENGTH_LEN) as u32;
    frame[..LENGTH_LEN].copy_from_slice(&len.to_le_bytes());
    frame.into()
}
