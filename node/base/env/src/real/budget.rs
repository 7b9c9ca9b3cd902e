//! A budget of file descriptors that several listeners share.

use std::{
    io::{self, IoSlice},
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::{OwnedSemaphorePermit, Semaphore},
};

use crate::{BoxFut, Conn, Ends, Listener, LogThrottle};

/// How many more connections may be accepted. Clones share it.
#[derive(Clone)]
pub(super) struct Budget(Arc<Semaphore>);

impl Budget {
    pub(super) fn new(connections: usize) -> Self {
        Self(Arc::new(Semaphore::new(connections.min(Semaphore::MAX_PERMITS))))
    }

    /// Have `listener` close connections on arrival while the budget is used up.
    pub(super) fn bound(&self, listener: Box<dyn Listener>) -> Box<dyn Listener> {
        Box::new(Bounded { listener, budget: self.clone(), refusals: LogThrottle::default() })
    }
}

struct Bounded {
    listener: Box<dyn Listener>,
    budget: Budget,
    refusals: LogThrottle,
}

impl Listener for Bounded {
    fn accept(&mut self) -> BoxFut<'_, io::Result<(Conn, Ends)>> {
        Box::pin(async move {
            loop {
                let (Conn { reader, writer }, ends) = self.listener.accept().await?;
                if let Ok(place) = Arc::clone(&self.budget.0).try_acquire_owned().map(Arc::new) {
                    let reader = Box::new(Counted { half: reader, _place: Arc::clone(&place) });
                    let writer = Box::new(Counted { half: writer, _place: place });
                    return Ok((Conn { reader, writer }, ends));
                }
                if let Some(count) = self.refusals.due() {
                    tracing::warn!(
                        "connections refused: {count}, the last one from {}; no file descriptor is left for \
                         clients: raise ulimit -n",
                        ends.peer
                    );
                }
            }
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    fn expect_moves(&mut self) {
        self.listener.expect_moves();
    }
}

/// A half of a connection. The descriptor is closed when both are gone.
struct Counted<T> {
    half: T,
    _place: Arc<OwnedSemaphorePermit>,
}

impl<T: AsyncRead + Unpin> AsyncRead for Counted<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.half).poll_read(cx, buf)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Counted<T> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.half).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.half).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.half.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.half).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.half).poll_shutdown(cx)
    }
}
