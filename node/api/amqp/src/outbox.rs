//! What waits for a client's socket. Channels and consumers append whole frames, and one future writes them.

use std::{io, sync::Arc};

use amq_protocol::protocol::AMQPClass;
use bruit_broker::Broker;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncWrite, AsyncWriteExt},
    sync::Notify,
};

use crate::codec::frames::put_method;

/// No messages are taken while this many bytes wait.
const OUTPUT_MAX: usize = 512 * 1024;
/// The same while all clients together have too much output waiting. At least one message is taken when nothing waits.
const OUTPUT_TIGHT: usize = 16 * 1024;
/// A buffer of up to this size is used again. An idle connection should hold little.
const KEPT_MAX: usize = 4096;

pub(crate) struct Outbox {
    broker: Arc<Broker>,
    state: Mutex<State>,
    /// Tells the writer.
    filled: Notify,
    /// Tells all who wait for it.
    emptied: Notify,
}

#[derive(Default)]
struct State {
    frames: Vec<u8>,
    /// How many bytes were appended since the connection began, and how many of them the socket has taken.
    appended: u64,
    written: u64,
    /// Nothing more is appended: the last frame has been, or the socket has failed.
    is_sealed: bool,
    is_broken: bool,
}

impl State {
    const fn waiting(&self) -> usize {
        if self.is_broken { 0 } else { (self.appended - self.written) as usize }
    }
}

impl Outbox {
    pub(crate) fn new(broker: &Arc<Broker>) -> Self {
        Self {
            broker: Arc::clone(broker),
            state: Mutex::default(),
            filled: Notify::new(),
            emptied: Notify::new(),
        }
    }

    /// Append frames, and return where they end. `None` if the client will not get them.
    pub(crate) fn put(&self, frames: impl FnOnce(&mut Vec<u8>)) -> Option<u64> {
        let mut state = Some(self.state.lock()).filter(|it| !it.is_sealed)?;
        let before = state.frames.len();
        frames(&mut state.frames);
        let added = state.frames.len() - before;
        state.appended += added as u64;
        self.broker.connections().track_output(0, added);
        self.filled.notify_one();
        Some(state.appended)
    }

    pub(crate) fn send(&self, channel: u16, method: AMQPClass) {
        self.put(|out| put_method(out, channel, method));
    }

    /// Append the connection's last method.
    pub(crate) fn seal_with(&self, method: AMQPClass) {
        self.send(0, method);
        self.state.lock().is_sealed = true;
    }

    /// Give up what waits, because the client is gone.
    pub(crate) fn abandon(&self) {
        let mut state = self.state.lock();
        self.broker.connections().track_output(state.waiting(), 0);
        (state.frames, state.is_sealed, state.is_broken) = (Vec::new(), true, true);
        self.emptied.notify_waiters();
    }

    pub(crate) fn is_sealed(&self) -> bool {
        self.state.lock().is_sealed
    }

    pub(crate) fn appended(&self) -> u64 {
        self.state.lock().appended
    }

    pub(crate) fn waiting(&self) -> usize {
        self.state.lock().waiting()
    }

    /// How many bytes of messages may be added.
    pub(crate) fn room(&self) -> usize {
        let most = if self.broker.connections().is_output_tight() { OUTPUT_TIGHT } else { OUTPUT_MAX };
        most.saturating_sub(self.waiting())
    }

    /// Whether the client does not read its responses, so that no more of its methods should be taken. Deliveries alone never cause
    /// that: a client that reads only between its writes would wait for ever.
    pub(crate) fn is_backed_up(&self, message_max: usize) -> bool {
        self.waiting() > 3 * OUTPUT_MAX + message_max
    }

    /// Wait until something `holds` that follows from what has been written.
    pub(crate) async fn until(&self, holds: impl Fn() -> bool) {
        loop {
            // Listen before looking, so that nothing is missed in between.
            let emptied = self.emptied.notified();
            if holds() {
                return;
            }
            emptied.await;
        }
    }

    /// Wait until the socket has taken all bytes up to an `end`. Return false if it never will.
    pub(crate) async fn has_written(&self, end: u64) -> bool {
        let outcome = || {
            let state = self.state.lock();
            (state.written >= end || state.is_broken).then_some(state.written >= end)
        };
        self.until(|| outcome().is_some()).await;
        outcome() == Some(true)
    }

    /// Write for as long as this is polled.
    ///
    /// # Errors
    /// The socket has failed.
    pub(crate) async fn write_to(
        &self,
        socket: &mut (dyn AsyncWrite + Send + Sync + Unpin),
    ) -> io::Result<std::convert::Infallible> {
        let mut frames = Vec::new();
        loop {
            self.filled.notified().await;
            std::mem::swap(&mut frames, &mut self.state.lock().frames);
            socket.write_all(&frames).await?;
            socket.flush().await?;

            let mut state = self.state.lock();
            let before = state.waiting();
            state.written += frames.len() as u64;
            self.broker.connections().track_output(before, state.waiting());
            frames.clear();
            frames.shrink_to(KEPT_MAX);
            self.emptied.notify_waiters();
        }
    }
}
