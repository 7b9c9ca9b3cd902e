//! Datagrams in batches, on the same kind of socket as QUIC.

use std::{
    future::poll_fn,
    io::{self, IoSliceMut},
    net::SocketAddr,
    ops::Range,
    sync::Arc,
};

use bruit_env::AlignedBuf;
use quinn::{
    AsyncUdpSocket,
    udp::{RecvMeta, Transmit},
};

/// Bytes of a receive buffer. The kernel may put several datagrams from one sender into one buffer.
const BUFFER: usize = 64 * 1024;
/// Maximum number of buffers filled by one call.
const BUFFERS: usize = 4;

pub(crate) struct Datagrams {
    socket: Arc<dyn AsyncUdpSocket>,
    buffers: AlignedBuf,
    received: Vec<Received>,
}

/// A received datagram's sender and its place in the buffers.
#[derive(Clone)]
struct Received {
    from: SocketAddr,
    buffer: usize,
    bytes: Range<usize>,
}

impl Datagrams {
    pub(crate) fn new(socket: Arc<dyn AsyncUdpSocket>) -> Self {
        Self { socket, buffers: AlignedBuf::on_demand(BUFFERS * BUFFER), received: Vec::new() }
    }

    /// Wait for datagrams; [`drain`](Self::drain) then hands them out.
    pub(crate) async fn receive_patiently(&mut self) {
        // Errors concern packets sent earlier, to ports where nothing listens any more.
        while self.receive().await.is_err() {
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        }
    }

    async fn receive(&mut self) -> io::Result<()> {
        let Self { socket, buffers, received } = self;
        let mut meta = [RecvMeta::default(); BUFFERS];
        let count = poll_fn(|cx| {
            let mut slices = Vec::from_iter(buffers.as_mut_slice().chunks_mut(BUFFER).map(IoSliceMut::new));
            socket.poll_recv(cx, &mut slices, &mut meta)
        })
        .await?;
        received.clear();
        for (buffer, meta) in meta.iter().enumerate().take(count) {
            let (stride, mut start) = (meta.stride.max(1), 0);
            while start < meta.len {
                let end = (start + stride).min(meta.len);
                received.push(Received { from: meta.addr, buffer, bytes: start..end });
                start = end;
            }
        }
        Ok(())
    }

    /// Hand each received datagram to `each`, with its sender's address.
    pub(crate) fn drain(&mut self, mut each: impl FnMut(SocketAddr, &mut [u8])) {
        for Received { from, buffer, bytes } in self.received.drain(..) {
            let datagram = self
                .buffers
                .as_mut_slice()
                .chunks_mut(BUFFER)
                .nth(buffer)
                .and_then(|buffer| buffer.get_mut(bytes));
            if let Some(datagram) = datagram {
                each(from, datagram);
            }
        }
    }

    pub(crate) fn sender(&self) -> Sender {
        Sender(Arc::clone(&self.socket))
    }
}

pub(crate) struct Sender(Arc<dyn AsyncUdpSocket>);

impl Sender {
    /// Send a datagram, or drop it: gossip says everything more than once. Return whether it was sent.
    pub(crate) fn send(&self, to: SocketAddr, contents: &[u8]) -> bool {
        let transmit = Transmit { destination: to, ecn: None, contents, segment_size: None, src_ip: None };
        self.0.try_send(&transmit).is_ok()
    }
}
