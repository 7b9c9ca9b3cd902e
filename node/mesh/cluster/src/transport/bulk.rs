//! The streams that carry messages between nodes, such as copies and links. [`routing`](super::routing) chooses between QUIC and a
//! trunk. Their bytes are the same either way.

use std::{io, sync::Arc};

use bruit_gossip::NodeId;
use bruit_wire::peer::Purpose;
use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use quinn::{Connection, SendStream};
use tokio::time::Instant;

use super::{
    moves::{Continuation, Movable},
    mux,
    quic::{PeerConnection, PeerStream, Receiver, Tally},
};

/// Most packets per read from QUIC.
const CHUNKS: usize = 16;

/// Handles the streams of one kind that peers open.
pub(crate) type ServeStream = Arc<dyn Fn(NodeId, BulkStream) + Send + Sync>;

/// A stream to or from a peer. Dropping both halves ends it; what was written is still sent.
pub struct BulkStream {
    pub send: SendHalf,
    pub recv: RecvHalf,
    /// Set if the stream has begun on QUIC.
    pub quic: Option<Connection>,
}

/// The sending half of a stream.
pub struct SendHalf {
    over: Over<mux::Outgoing, SendStream>,
    has_moved: bool,
}

/// The receiving half of a stream.
pub struct RecvHalf(Over<mux::Incoming, Receiver>);

enum Over<T, Q> {
    Trunk(T),
    Quic(Q, Arc<OverQuic>),
}

/// Is called at each read and write while the stream's connection carries much.
type WhenBusy = Box<dyn Fn(Instant) + Send + Sync>;

/// What the halves of a stream share while they use QUIC.
struct OverQuic {
    connection: Arc<PeerConnection>,
    _counted: [Tally; 2],
    continuation: Arc<Continuation>,
    when_busy: Option<WhenBusy>,
}

impl OverQuic {
    fn count(&self, pieces: &[Bytes]) {
        let Some(when_busy) = &self.when_busy else { return };
        let now = Instant::now();
        if self.connection.volume.lock().add(now, pieces.iter().map(Bytes::len).sum()) {
            when_busy(now);
        }
    }
}

impl BulkStream {
    pub(crate) fn of_trunk((send, recv): mux::Stream) -> Self {
        Self {
            send: SendHalf { over: Over::Trunk(send), has_moved: false },
            recv: RecvHalf(Over::Trunk(recv)),
            quic: None,
        }
    }

    pub(super) fn of_quic(
        stream: PeerStream,
        continuation: Arc<Continuation>,
        when_busy: Option<WhenBusy>,
    ) -> Self {
        let PeerStream { connection, send, recv, user, .. } = stream;
        let quic = Some(connection.quic.clone());
        let shared = Arc::new(OverQuic {
            _counted: [user, connection.bulk_streams.clone()],
            connection,
            continuation,
            when_busy,
        });
        let send = SendHalf { over: Over::Quic(send, Arc::clone(&shared)), has_moved: false };
        Self { send, recv: RecvHalf(Over::Quic(recv, shared)), quic }
    }
}

impl From<PeerStream> for BulkStream {
    /// A stream that stays on QUIC.
    fn from(stream: PeerStream) -> Self {
        let continuation = Continuation::of(&stream);
        Self::of_quic(stream, continuation, None)
    }
}

impl SendHalf {
    /// Whether it has moved to a trunk, which stays for as long as the stream does.
    pub const fn has_moved(&self) -> bool {
        self.has_moved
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
        if let Over::Quic(_, shared) = &self.over
            && let Some(send) = shared.continuation.take_send()
        {
            // This ends the QUIC stream, after all that was written to it.
            (self.over, self.has_moved) = (Over::Trunk(send), true);
        }
        match &mut self.over {
            Over::Trunk(send) => send.write(pieces).await,
            Over::Quic(send, shared) => {
                shared.count(&pieces);
                Ok(send.write_all_chunks(&mut pieces).await?)
            }
        }
    }
}

impl RecvHalf {
    /// Read once, and append the bytes to `input`. There are none if a trunk only tells that more are arriving, or has just taken over.
    /// Safe to cancel.
    ///
    /// # Errors
    /// The stream has ended. [`io::ErrorKind::ConnectionReset`] means that its whole trunk has.
    pub async fn read_more(&mut self, input: &mut BytesMut) -> io::Result<()> {
        if input.is_empty() {
            // An idle stream holds no memory.
            *input = BytesMut::new();
        }
        match &mut self.0 {
            // This copies nothing if `input` is empty, or holds the start of the same write.
            Over::Trunk(recv) => input.unsplit(recv.read().await?),
            Over::Quic(recv, shared) => {
                let mut chunks = [const { Bytes::new() }; CHUNKS];
                if recv.0.read_chunks(&mut chunks).await?.is_some() {
                    shared.count(&chunks);
                    input.reserve(chunks.iter().map(Bytes::len).sum());
                    chunks.iter().for_each(|chunk| input.extend_from_slice(chunk));
                } else {
                    self.0 = Over::Trunk(
                        shared.continuation.take_recv().await.ok_or(io::ErrorKind::UnexpectedEof)?,
                    );
                }
            }
        }
        Ok(())
    }
}

/// Who serves the streams that peers open.
#[derive(Default)]
pub(crate) struct Handlers {
    by_purpose: Mutex<Vec<(Purpose, ServeStream)>>,
    pub(super) movable: Movable,
}

impl Handlers {
    pub(crate) fn add(&self, purpose: Purpose, serve: ServeStream) {
        self.by_purpose.lock().push((purpose, serve));
    }

    /// [Dispatch](Self::dispatch) a QUIC stream, which the peer may move to a trunk later.
    pub(crate) fn dispatch_quic(&self, from: NodeId, purpose: Purpose, stream: PeerStream) {
        let continuation = Continuation::of(&stream);
        self.movable.add(from, &continuation);
        self.dispatch(from, purpose, BulkStream::of_quic(stream, continuation, None));
    }

    /// Hand a stream to its handler. There is none until the node serves, and the peer then tries again.
    pub(crate) fn dispatch(&self, from: NodeId, purpose: Purpose, stream: BulkStream) {
        let handlers = self.by_purpose.lock();
        if let Some((_, serve)) = handlers.iter().find(|(served, _)| *served == purpose) {
            serve(from, stream);
        }
    }
}
