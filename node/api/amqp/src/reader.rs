//! Reads a socket into a [`Decoder`], within the node's budget for unfinished input.

use std::sync::Arc;

use bruit_broker::Broker;
use bytes::{Buf, BytesMut};
use tokio::{
    io::{AsyncRead, AsyncReadExt},
    time::Instant,
};

use crate::codec::{Code, Decoder, Incoming, Result};

/// How much is read at once: little at first, and more while the client fills it.
const READ_MIN: usize = 2048;
const READ_MAX: usize = 128 * 1024;
/// A connection with less of an unfinished publish is never closed for the budget.
const UNFINISHED_FREE: usize = 64 * 1024;

pub(crate) struct Reader {
    socket: Box<dyn AsyncRead + Send + Sync + Unpin>,
    pub(crate) decoder: Decoder,
    input: BytesMut,
    read_size: usize,
    /// When the client was last heard.
    pub(crate) heard_at: Instant,
    broker: Arc<Broker>,
    /// The bytes that the broker knows of.
    counted: usize,
}

impl Reader {
    pub(crate) fn new(
        socket: Box<dyn AsyncRead + Send + Sync + Unpin>,
        decoder: Decoder,
        broker: &Arc<Broker>,
    ) -> Self {
        let (input, heard_at, broker) = (BytesMut::new(), Instant::now(), Arc::clone(broker));
        Self { socket, decoder, input, read_size: READ_MIN, heard_at, broker, counted: 0 }
    }

    /// Read once, and return false at the end of the input. Safe to cancel.
    pub(crate) async fn read(&mut self) -> bool {
        if self.input.is_empty() && self.read_size == READ_MIN && self.input.capacity() > 2 * READ_MIN {
            self.input = BytesMut::new();
        }
        self.input.reserve(self.read_size);
        let Ok(count @ 1..) = self.socket.read_buf(&mut self.input).await else { return false };
        self.read_size = (2 * count).clamp(READ_MIN, READ_MAX);
        self.heard_at = Instant::now();
        true
    }

    /// Read the first bytes of a connection, which are no frame.
    pub(crate) async fn read_header<const N: usize>(&mut self) -> Option<[u8; N]> {
        let mut header = [0; N];
        self.socket.read_exact(&mut header).await.ok().map(|_| header)
    }

    /// The next thing that is whole in what was read.
    pub(crate) fn decode(&mut self) -> Result<Option<(u16, Incoming)>> {
        let mut rest = &self.input[..];
        let decoded = self.decoder.decode(&mut rest);
        self.input.advance(self.input.len() - rest.len());
        decoded
    }

    /// Report what the connection holds, with the bytes that are `queued` for its channels.
    ///
    /// # Errors
    /// All connections together hold too much, and this one much that is unfinished.
    pub(crate) fn count(&mut self, queued: usize) -> Result {
        let unfinished = self.input.len() + self.decoder.held();
        let before = std::mem::replace(&mut self.counted, unfinished + queued);
        match self.broker.connections().track_unfinished_input(before, self.counted)
            && unfinished > UNFINISHED_FREE
        {
            true => {
                Err(Code::ResourceError
                    .because("too many unfinished publishes on this node: try again later"))
            }
            false => Ok(()),
        }
    }

    /// Read and forget until the client hangs up. Closing with unread input could reset the connection before it has read why.
    pub(crate) async fn drain(&mut self) {
        while self.read().await {
            self.input.clear();
        }
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.broker.connections().track_unfinished_input(self.counted, 0);
    }
}
