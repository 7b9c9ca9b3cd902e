//! The streams that carry messages between nodes: copies and links. They use a [`trunk`](super::trunk) where one can be
//! had, and QUIC otherwise. Their bytes are the same either way.

use std::{io, sync::Arc};

use bruit_gossip::NodeId;
use bruit_wire::peer::Purpose;
use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use quinn::{Connection, RecvStream, SendStream};

use super::{
    mux,
    quic::{PeerStream, Tally},
    tls,
};

/// Most bytes per read from QUIC.
const READ: usize = 64 * 1024;

/// Handles the streams of one kind that peers open.
pub(crate) type ServeStream = Arc<dyn Fn(NodeId, BulkStream) + Send + Sync>;

/// A stream to or from a peer. Dropping both halves ends it; what was written is still sent.
pub struct BulkStream {
    pub send: SendHalf,
    pub recv: RecvHalf,
    /// Set if the stream uses QUIC, which, unlike a trunk, does not notice a dead path by itself.
    pub quic: Option<Connection>,
}

/// The sending half of a stream.
pub struct SendHalf {
    over: Over<mux::Outgoing, SendStream>,
    version: u8,
}

/// The receiving half of a stream.
pub struct RecvHalf(Over<mux::Incoming, (RecvStream, Tally)>);

enum Over<T, Q> {
    Trunk(T),
    Quic(Q),
}

impl BulkStream {
    /// A stream of a trunk, which speaks the `version` of the QUIC connection over which it was granted.
    pub(crate) fn of_trunk((send, recv): mux::Stream, version: u8) -> Self {
        Self {
            send: SendHalf { over: Over::Trunk(send), version },
            recv: RecvHalf(Over::Trunk(recv)),
            quic: None,
        }
    }
}

impl From<PeerStream> for BulkStream {
    fn from(PeerStream { connection, send, recv, tally }: PeerStream) -> Self {
        let send = SendHalf { over: Over::Quic(send), version: tls::version(&connection) };
        Self { send, recv: RecvHalf(Over::Quic((recv, tally))), quic: Some(connection) }
    }
}

impl SendHalf {
    /// The [version](bruit_wire::peer::VERSIONS) of the peer protocol that both ends understand.
    pub const fn version(&self) -> u8 {
        self.version
    }

    /// Send `bytes`.
    ///
    /// # Errors
    /// The stream has ended.
    pub async fn write(&mut self, bytes: Vec<u8>) -> io::Result<()> {
        self.write_pieces(vec![bytes.into()]).await
    }

    /// Send `pieces` one after the other, without joining them first.
    ///
    /// # Errors
    /// The stream has ended.
    pub async fn write_pieces(&mut self, mut pieces: Vec<Bytes>) -> io::Result<()> {
        match &mut self.over {
            Over::Trunk(send) => send.write(pieces).await,
            Over::Quic(send) => Ok(send.write_all_chunks(&mut pieces).await?),
        }
    }
}

impl RecvHalf {
    /// Read once, and append the bytes to `input`. There are none if a trunk only tells that more are arriving. Safe to cancel.
    ///
    /// # Errors
    /// The stream has ended. [`io::ErrorKind::ConnectionReset`] means that its whole trunk has.
    pub async fn read_more(&mut self, input: &mut BytesMut) -> io::Result<()> {
        match &mut self.0 {
            Over::Trunk(recv) => {
                if input.is_empty() {
                    // An idle stream holds no memory.
                    *input = BytesMut::new();
                }
                // This copies nothing if `input` is empty, or holds the start of the same write.
                input.unsplit(recv.read().await?);
            }
            Over::Quic((recv, _)) => {
                let chunk = recv.read_chunk(READ, true).await?.ok_or(io::ErrorKind::UnexpectedEof)?;
                if input.capacity() - input.len() < chunk.bytes.len() {
                    input.reserve(READ);
                }
                input.extend_from_slice(&chunk.bytes);
            }
        }
        Ok(())
    }
}

/// Who serves the streams that peers open.
#[derive(Default)]
pub(crate) struct Handlers(Mutex<Vec<(Purpose, ServeStream)>>);

impl Handlers {
    pub(crate) fn add(&self, purpose: Purpose, serve: ServeStream) {
        self.0.lock().push((purpose, serve));
    }

    /// Hand a stream to its handler. There is none until the node serves, and the peer then tries again.
    pub(crate) fn dispatch(&self, from: NodeId, purpose: Purpose, stream: BulkStream) {
        let handlers = self.0.lock();
        if let Some((_, serve)) = handlers.iter().find(|(served, _)| *served == purpose) {
            serve(from, stream);
        }
    }
}
