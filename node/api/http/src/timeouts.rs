//! A connection that limits its peer where hyper does not.
//!
//! - The head of a request must end soon after it has begun. (hyper has one limit for both a head and the pause
//!   before it, and a pause may be long.)
//! - The peer must read its replies.
//! - A peer that has closed its sending side may still wait for an answer, as `nc -N` does. hyper knows only "always" and
//!   "never", and a pull has to notice that its worker has gone.
//! - A connection that closes first keeps reading for a moment. A refusal is often sent before the refused body
//!   has arrived. Closing with unread bytes resets the connection, and the reset overtakes the reply.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use bruit_env::{Conn, exit::Exiting};
use bytes::BytesMut;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Sleep, sleep},
};

/// How long a request's head may take from its first byte.
const HEAD_MAX: Duration = Duration::from_secs(10);
/// A reply is given up if the peer reads none of it for this long.
pub const WRITE_STALL_MAX: Duration = Duration::from_secs(30);
/// How long a request goes on for a peer that has stopped sending, and so may have gone.
pub const HALF_CLOSED_MAX: Duration = Duration::from_secs(3);
/// How long a closing connection keeps reading.
const LINGER_MAX: Duration = Duration::from_secs(2);
/// How much a closing connection still reads, bytes.
const LINGER_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Whether a request is being answered: even between requests, odd during one. Set by the service, and read by the
/// connection.
#[derive(Debug, Clone, Default)]
pub(super) struct Phase(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    turns: AtomicU64,
    owes_answer: AtomicBool,
}

impl Phase {
    /// Enter the next phase, because the head of a request or its answer is complete.
    pub(super) fn turn(&self) {
        self.0.turns.fetch_add(1, Ordering::Relaxed);
    }

    /// Say whether an answer is owed even if the peer stops sending.
    pub(super) fn owe_answer(&self, is_owed: bool) {
        self.0.owes_answer.store(is_owed, Ordering::Relaxed);
    }

    fn now(&self) -> u64 {
        self.0.turns.load(Ordering::Relaxed)
    }
}

/// Whether a request for this target is answered although its client has stopped sending. These take no messages, and their
/// clients have to hear whether they were done.
pub fn outlasts_half_close(target: &str) -> bool {
    let path = target.split_once('?').map_or(target, |(path, _)| path);
    ["/pub", "/mpub", "/publish", "/ack", "/nack", "/extend"].contains(&path)
}

type Timer = Pin<Box<Sleep>>;

/// See the module documentation.
pub(super) struct TimedConn {
    conn: Conn,
    /// What was read from `conn` before, and comes first.
    unread: BytesMut,
    phase: Phase,
    stopping: Exiting,
    /// Runs while a head is incomplete; with the phase in which the head began.
    head: Option<(u64, Timer)>,
    /// Runs while the end of the input is kept from hyper.
    half_closed: Option<Timer>,
    /// Runs while a write is pending.
    stall: Option<Timer>,
    /// Runs once the writing side is closed; with the number of bytes that may still be read.
    linger: Option<(usize, Timer)>,
}

impl TimedConn {
    /// Apply the limits to `conn`. Closing does not linger if the node is `stopping`.
    pub(super) fn new(conn: Conn, unread: BytesMut, phase: Phase, stopping: Exiting) -> Self {
        Self { conn, unread, phase, stopping, head: None, half_closed: None, stall: None, linger: None }
    }

    /// Return the outcome of a write, or a time-out if it has been pending for too long.
    fn watch_write<T>(&mut self, cx: &mut Context<'_>, written: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if written.is_ready() {
            // hyper does not begin a request that it has read while an answer waited to be written, and forgets to look again
            // once that has left. A socket that has just moved from another thread always makes its first write wait.
            if self.stall.take().is_some() {
                cx.waker().wake_by_ref();
            }
            return written;
        }
        let stall = self.stall.get_or_insert_with(|| Box::pin(sleep(WRITE_STALL_MAX)));
        ready!(stall.as_mut().poll(cx));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }

    fn poll_input(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.unread.is_empty() {
            return Pin::new(&mut self.conn.reader).poll_read(cx, buf);
        }
        buf.put_slice(&self.unread.split_to(buf.remaining().min(self.unread.len())));
        if self.unread.is_empty() {
            // Free its memory.
            self.unread = BytesMut::new();
        }
        Poll::Ready(Ok(()))
    }

    fn poll_linger(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Some((left, timer)) = &mut self.linger else { return Poll::Ready(()) };
        let mut scratch = [0; 4096];
        while timer.as_mut().poll(cx).is_pending() && *left > 0 {
            let mut buf = ReadBuf::new(&mut scratch);
            match ready!(Pin::new(&mut self.conn.reader).poll_read(cx, &mut buf)) {
                Ok(()) if !buf.filled().is_empty() => *left = left.saturating_sub(buf.filled().len()),
                _ => break,
            }
        }
        Poll::Ready(())
    }
}

impl AsyncRead for TimedConn {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let phase = self.phase.now();
        self.head.take_if(|(begun, _)| *begun != phase);
        let before = buf.filled().len();
        let read = self.poll_input(cx, buf);
        let has_ended = matches!(read, Poll::Ready(Ok(()))) && buf.filled().len() == before;
        if has_ended && self.phase.0.owes_answer.load(Ordering::Relaxed) {
            ready!(
                self.half_closed.get_or_insert_with(|| Box::pin(sleep(HALF_CLOSED_MAX))).as_mut().poll(cx)
            );
        }
        let between_requests = phase.is_multiple_of(2);
        if between_requests && buf.filled().len() > before && self.head.is_none() {
            self.head = Some((phase, Box::pin(sleep(HEAD_MAX))));
        }
        match &mut self.head {
            Some((_, timer)) if read.is_pending() => {
                ready!(timer.as_mut().poll(cx));
                Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
            }
            _ => read,
        }
    }
}

impl AsyncWrite for TimedConn {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.conn.writer).poll_write(cx, buf);
        self.watch_write(cx, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.conn.writer).poll_write_vectored(cx, bufs);
        self.watch_write(cx, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.conn.writer.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.conn.writer).poll_flush(cx);
        self.watch_write(cx, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.linger.is_none() {
            let shut = Pin::new(&mut self.conn.writer).poll_shutdown(cx);
            ready!(self.watch_write(cx, shut))?;
            if self.stopping.is_told() {
                return Poll::Ready(Ok(()));
            }
            self.linger = Some((LINGER_BYTES_MAX, Box::pin(sleep(LINGER_MAX))));
        }
        self.poll_linger(cx).map(Ok)
    }
}
