//! Moves a stream from QUIC to a trunk, unnoticed by its users.
//!
//! ```text
//!  the node that opened it                                its peer
//!  opens a stream on the trunk  -- the stream's name -->  hands it to the reader
//!  hands it to both halves      <-- one byte -----------  hands it to the writer
//! ```
//!
//! Before its next write, each writer ends its half of the QUIC stream, and goes on over the trunk. A reader follows when it reaches
//! that end. So no byte overtakes another, and nobody waits for the trunk. If the peer declines, the stream stays where it is.

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, Weak},
};

use bruit_gossip::NodeId;
use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;

use super::{mux, quic::PeerStream};

/// The key of a stream's connection, and its number there.
type Name = [u8; 16];

/// Where the halves of a QUIC stream go on.
pub(super) struct Continuation {
    name: Name,
    send: Mutex<Option<mux::Outgoing>>,
    /// Locked while an offer is under way: the end of the QUIC stream may arrive before the peer's response.
    recv: tokio::sync::Mutex<Option<mux::Incoming>>,
}

impl Continuation {
    pub(super) fn of(stream: &PeerStream) -> Arc<Self> {
        let name = u128::from(stream.connection.key) | u128::from(u64::from(stream.send.id())) << 64;
        let (send, recv) = Default::default();
        Arc::new(Self { name: name.to_le_bytes(), send, recv })
    }

    pub(super) fn take_send(&self) -> Option<mux::Outgoing> {
        self.send.lock().take()
    }

    /// For a reader at the end of the QUIC stream. `None` means that nothing follows. Safe to cancel.
    pub(super) async fn take_recv(&self) -> Option<mux::Incoming> {
        self.recv.lock().await.take()
    }

    /// Ask the peer to go on over this stream of a trunk.
    ///
    /// # Errors
    /// The peer declines, or the trunk breaks.
    pub(super) async fn offer(&self, (mut send, mut recv): mux::Stream) -> io::Result<()> {
        let mut for_reader = self.recv.lock().await;
        send.write(vec![Bytes::copy_from_slice(&self.name)]).await?;
        first_frame(&mut recv).await?;
        *for_reader = Some(recv);
        *self.send.lock() = Some(send);
        Ok(())
    }
}

/// The QUIC streams that peers have opened, and may move.
#[derive(Default)]
pub(super) struct Movable(Mutex<Listed>);

#[derive(Default)]
struct Listed {
    streams: BTreeMap<(NodeId, Name), Weak<Continuation>>,
    /// How many were left when those that have ended were last removed.
    after_pruning: usize,
}

impl Movable {
    pub(super) fn add(&self, from: NodeId, continuation: &Arc<Continuation>) {
        let Listed { streams, after_pruning } = &mut *self.0.lock();
        if streams.len() > 2 * *after_pruning {
            streams.retain(|_, it| it.strong_count() > 0);
            *after_pruning = streams.len();
        }
        streams.insert((from, continuation.name), Arc::downgrade(continuation));
    }

    /// Take a peer's [offer](Continuation::offer). Each stream moves once.
    ///
    /// # Errors
    /// The peer has no such stream, or the trunk breaks.
    pub(super) async fn accept(&self, from: NodeId, (mut send, mut recv): mux::Stream) -> io::Result<()> {
        let name = *first_frame(&mut recv).await?.first_chunk().ok_or(io::ErrorKind::InvalidData)?;
        let listed = self.0.lock().streams.remove(&(from, name));
        let continuation = listed.and_then(|it| it.upgrade()).ok_or(io::ErrorKind::NotFound)?;
        *continuation.recv.lock().await = Some(recv);
        send.write(vec![Bytes::from_static(&[0])]).await?;
        *continuation.send.lock() = Some(send);
        Ok(())
    }
}

async fn first_frame(recv: &mut mux::Incoming) -> io::Result<BytesMut> {
    loop {
        let data = recv.read().await?;
        if !data.is_empty() {
            return Ok(data);
        }
    }
}
