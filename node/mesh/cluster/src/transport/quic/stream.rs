//! Blobs on a stream: each is a length (u32 LE) and that many bytes.

use std::{
    io,
    sync::Arc,
    task::{Context, Waker},
    time::Duration,
};

use bytes::Bytes;
use quinn::{RecvStream, SendStream};

use super::connections::{PeerConnection, Tally};
use crate::transport::pacing::Pacing;

/// Time limit for a handshake, and for each step of a conversation.
pub(crate) const STEP: Duration = Duration::from_secs(5);

/// A stream to or from a peer.
pub(crate) struct PeerStream {
    pub(crate) connection: Arc<PeerConnection>,
    pub(crate) send: SendStream,
    pub(crate) recv: Receiver,
    /// Counts it among the connection's users.
    pub(crate) user: Tally,
    pub(super) pacing: Arc<Pacing>,
}

/// The receiving half of a stream.
pub(crate) struct Receiver(pub(crate) RecvStream);

impl Drop for Receiver {
    /// Read the stream's end if it is here. Otherwise QUIC asks the peer to stop sending, which takes two more packets.
    fn drop(&mut self) {
        let _ = self.0.poll_read(&mut Context::from_waker(Waker::noop()), &mut [0]);
    }
}

impl PeerStream {
    /// Send a blob.
    ///
    /// # Errors
    /// The connection is lost, or the peer does not read.
    pub(crate) async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        let len = u32::try_from(bytes.len()).map_err(|_| io::Error::other("a blob beyond 4 GiB"))?;
        for mut rest in [&len.to_le_bytes()[..], bytes] {
            while !rest.is_empty() {
                rest = &rest[step(&self.pacing, self.send.write(rest)).await?..];
            }
        }
        Ok(())
    }

    /// Receive a blob of at most `max` bytes.
    ///
    /// # Errors
    /// The connection is lost, or the blob is too long or stalls for a few seconds.
    pub(crate) async fn recv(&mut self, max: usize) -> io::Result<Bytes> {
        self.recv_noting(max, || {}).await
    }

    /// The same, and call `progress` for each part.
    pub(crate) async fn recv_noting(&mut self, max: usize, progress: impl Fn()) -> io::Result<Bytes> {
        let mut len = [0; 4];
        step(&self.pacing, self.recv.0.read_exact(&mut len)).await?;
        let len = u32::from_le_bytes(len) as usize;
        if len > max {
            return Err(io::Error::other(format!("{len} bytes where at most {max} are allowed")));
        }
        let mut bytes = Vec::new();
        while bytes.len() < len {
            // Memory grows with the bytes received, not with the length announced.
            let chunk = step(&self.pacing, self.recv.0.read_chunk(len - bytes.len(), true)).await?;
            bytes.extend_from_slice(&chunk.ok_or(io::ErrorKind::UnexpectedEof)?.bytes);
            progress();
        }
        Ok(Bytes::from(bytes))
    }

    /// End the stream and wait until the peer has everything, so that dropping the stream cuts nothing off.
    pub(crate) async fn finish(mut self) {
        // The peer may be gone. Then there is nothing to wait for.
        let _ = self.send.finish();
        let _ = self.pacing.within(STEP, self.send.stopped()).await;
    }
}

/// One read or write. A whole blob may take much longer on a thin line.
async fn step<T, E: std::error::Error + Send + Sync + 'static>(
    pacing: &Pacing,
    work: impl Future<Output = Result<T, E>>,
) -> io::Result<T> {
    pacing.within(STEP, work).await?.map_err(io::Error::other)
}
