//! Wrap a connection in a [`Stack`]: plain bytes on one side, the socket's bytes on the other.
//!
//! Written bytes wait until a flush, and then leave in one piece, as far as the socket takes them.

use std::{
    cell::Cell,
    io::{self, IoSlice},
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use bruit_env::Conn;
use bruit_wire::TlsSession;
use bruit_wire::compress::Compression;
use bytes::BytesMut;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf},
    time::{Sleep, sleep},
};

use super::stack::{Found, Stack};

/// Bytes that one read from the socket may bring.
const CHUNK: usize = 96 * 1024;
/// Reads in a row without a plain byte; after these, other tasks get their turn.
const EMPTY_READS_MAX: usize = 16;
/// How long a peer may take for its handshake.
const HANDSHAKE_MAX: Duration = Duration::from_secs(5);

thread_local! {
    /// The read buffer that a connection has last given up. Allocating one for each read costs more than decrypting a small message.
    static SPARE: Cell<BytesMut> = Cell::default();
}

/// The state of a handshake.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Handshake {
    Running,
    /// The handshake succeeded. `None` if there is no TLS.
    Done(Option<TlsSession>),
    /// The handshake failed, with the reason.
    Failed(String),
}

/// Put `stack` around `conn`. One task has to poll both halves of the result, as with any connection.
pub fn wrap(conn: Conn, stack: Stack) -> (Conn, Layered) {
    let time_limit = stack.is_handshaking().then(|| Box::pin(sleep(HANDSHAKE_MAX)));
    let shared = Shared { stack, conn, time_limit, failed: None, closed: false };
    let layered = Layered(Arc::new(Mutex::new(shared)));
    let (reader, writer) = (Box::new(Reader(layered.clone())), Box::new(Writer(layered.clone())));
    (Conn { reader, writer }, layered)
}

/// Access to the layers of a wrapped connection.
#[derive(Debug, Clone)]
pub struct Layered(Arc<Mutex<Shared>>);

impl Layered {
    pub fn handshake(&self) -> Handshake {
        let shared = self.0.lock();
        match &shared.failed {
            Some(why) => Handshake::Failed(why.clone()),
            None if shared.stack.is_handshaking() => Handshake::Running,
            None => Handshake::Done(shared.stack.session()),
        }
    }

    /// The TLS session; `None` without TLS and before the handshake has ended.
    pub fn session(&self) -> Option<TlsSession> {
        self.0.lock().stack.session()
    }

    /// Compress from here on. Everything read so far was not compressed, and everything written must have
    /// been flushed.
    pub fn pack(&self, compression: Compression) {
        self.0.lock().stack.pack(compression);
    }

    /// Bytes that were written and that the socket has not taken yet.
    pub fn waiting(&self) -> usize {
        self.0.lock().stack.waiting()
    }

    /// Remove the layers, so that a peer whose handshake failed can be told in plain bytes.
    pub fn strip(&self) {
        let mut shared = self.0.lock();
        shared.stack.strip();
        (shared.time_limit, shared.failed) = (None, None);
    }
}

#[derive(derive_more::Debug)]
#[debug("Shared {{ stack: {stack:?}, .. }}")]
struct Shared {
    stack: Stack,
    conn: Conn,
    /// Set while a handshake runs.
    time_limit: Option<Pin<Box<Sleep>>>,
    /// Why nothing more can be read.
    failed: Option<String>,
    /// Whether the end was announced to the peer.
    closed: bool,
}

impl Shared {
    fn poll_read(&mut self, cx: &mut Context<'_>, room: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if room.remaining() == 0 {
            return Poll::Ready(Ok(()));
        }
        for _ in 0..EMPTY_READS_MAX {
            if let Some(why) = &self.failed {
                return Poll::Ready(Err(io::Error::new(io::ErrorKind::InvalidData, why.clone())));
            }
            let found = self.stack.read(room);
            // The next step of a handshake, or its failure, may have bytes to send.
            self.push_along(cx)?;
            match found {
                Ok(Found::Bytes(_) | Found::End) => return Poll::Ready(Ok(())),
                Ok(Found::Nothing) => {}
                Err(why) => {
                    self.failed = Some(why);
                    continue;
                }
            }
            self.watch(cx);
            if self.failed.is_some() {
                continue;
            }
            ready!(self.poll_socket(cx))?;
        }
        // Empty records and blocks could continue forever, so let other tasks run in between.
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Read from the socket.
    fn poll_socket(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let input = self.stack.input();
        if input.capacity() == 0 {
            *input = SPARE.take();
        }
        input.reserve(CHUNK);
        let read = pin!(self.conn.reader.read_buf(input)).poll(cx);
        if input.is_empty() {
            // An idle connection holds no buffer.
            SPARE.set(std::mem::take(input));
        }
        if ready!(read)? == 0 {
            self.stack.end();
        }
        Poll::Ready(Ok(()))
    }

    /// End a handshake that takes too long.
    fn watch(&mut self, cx: &mut Context<'_>) {
        if !self.stack.is_handshaking() {
            self.time_limit = None;
        } else if self.time_limit.as_mut().is_some_and(|time_limit| time_limit.as_mut().poll(cx).is_ready()) {
            self.failed = Some("the TLS handshake takes too long".to_owned());
        }
    }

    /// Write waiting bytes as far as the socket takes them now. The rest leaves with the next poll of either
    /// half.
    fn push_along(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        match self.poll_push(cx) {
            Poll::Ready(outcome) => outcome,
            Poll::Pending => Ok(()),
        }
    }

    /// Write until no bytes wait.
    fn poll_push(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.stack.wants_write() {
            match self.stack.write_to(&mut NonBlocking(&mut self.conn, cx)) {
                Ok(0) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Poll::Pending,
                Err(error) => return Poll::Ready(Err(error)),
            }
        }
        Poll::Ready(Ok(()))
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, slices: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        if self.stack.room() == 0 {
            ready!(self.poll_push(cx))?;
            if self.stack.room() == 0 {
                // Only the peer's next step of the handshake makes room, and the reader waits for that.
                return Poll::Pending;
            }
        }
        let mut taken = 0;
        for slice in slices {
            let part = slice.len().min(self.stack.room());
            self.stack.put(slice.get(..part).unwrap_or_default());
            taken += part;
            if part < slice.len() {
                break;
            }
        }
        Poll::Ready(Ok(taken))
    }

    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stack.flush();
        ready!(self.poll_push(cx))?;
        Pin::new(&mut self.conn.writer).poll_flush(cx)
    }

    fn poll_shutdown(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.closed {
            self.closed = true;
            self.stack.close();
        }
        ready!(self.poll_push(cx))?;
        Pin::new(&mut self.conn.writer).poll_shutdown(cx)
    }
}

/// Lets the stack write straight to a socket.
struct NonBlocking<'a, 'b>(&'a mut Conn, &'a mut Context<'b>);

impl io::Write for NonBlocking<'_, '_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        match Pin::new(&mut self.0.writer).poll_write_vectored(self.1, slices) {
            Poll::Ready(written) => written,
            Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

struct Reader(Layered);

impl AsyncRead for Reader {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, room: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.0.0.lock().poll_read(cx, room)
    }
}

struct Writer(Layered);

impl AsyncWrite for Writer {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.0.0.lock().poll_write(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.0.0.lock().poll_write(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.0.lock().poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.0.lock().poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests;
