//! Connections that any runtime may take over.
//!
//! A socket is registered with one runtime, whose thread the kernel wakes for it. If another thread served it, each request
//! would wake both. So these sockets register anew wherever they are polled.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    thread::{self, ThreadId},
};

use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpStream, UnixStream},
};

use crate::Conn;

pub(super) trait Socket: AsyncRead + AsyncWrite + Send + Unpin + Sized + 'static {
    /// Leave the runtime that has this socket, and register with the current one.
    fn register_here(self) -> io::Result<Self>;
}

impl Socket for TcpStream {
    fn register_here(self) -> io::Result<Self> {
        Self::from_std(self.into_std()?)
    }
}

impl Socket for UnixStream {
    fn register_here(self) -> io::Result<Self> {
        Self::from_std(self.into_std()?)
    }
}

pub(super) fn conn(socket: impl Socket) -> Conn {
    let shared = Arc::new(Mutex::new(Registered { socket: Some(socket), by: thread::current().id() }));
    Conn { reader: Box::new(Half(Arc::clone(&shared))), writer: Box::new(Half(shared)) }
}

struct Registered<S> {
    /// `None` if it could not be registered, and was closed.
    socket: Option<S>,
    by: ThreadId,
}

struct Half<S>(Arc<Mutex<Registered<S>>>);

impl<S: Socket> Half<S> {
    fn poll<T>(&self, poll: impl FnOnce(Pin<&mut S>) -> Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        let (mut registered, here) = (self.0.lock(), thread::current().id());
        if registered.by != here {
            registered.by = here;
            registered.socket = registered.socket.take().map(S::register_here).transpose()?;
        }
        poll(Pin::new(registered.socket.as_mut().ok_or(io::ErrorKind::NotConnected)?))
    }
}

impl<S: Socket> AsyncRead for Half<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.poll(|socket| socket.poll_read(cx, buf))
    }
}

impl<S: Socket> AsyncWrite for Half<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll(|socket| socket.poll_write(cx, buf))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll(|socket| socket.poll_write_vectored(cx, bufs))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    /// A socket has no buffer of its own to flush.
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll(|socket| socket.poll_shutdown(cx))
    }
}
