//! Many streams on one connection.
//!
//! Each stream has its own credit, so one that is not read holds up no other. Writers take turns, a frame at a time.

use std::{
    collections::{BTreeMap, VecDeque},
    io::{self, ErrorKind},
    sync::{
        Arc,
        atomic::{AtomicU32, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bruit_env::Conn;
use bruit_wire::{
    peer::Purpose,
    trunk::{DATA_MAX, Frame, HEAD, WINDOW, cost},
};
use bytes::{BufMut, Bytes, BytesMut};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    select,
    sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc},
    time::{Instant, Sleep},
};

/// Most streams, which both ends have to agree on. Further ones take QUIC.
const STREAMS_MAX: u32 = 4_096;
/// How often each end sends a heartbeat.
const BEAT: Duration = Duration::from_secs(2);
/// After this many beats without a frame, the connection counts as dead. TCP would take minutes to notice.
const SILENT_MAX: u32 = 3;
/// After this many beats without a stream, the connection is closed.
const UNUSED_MAX: u32 = 30;
/// Bytes that may wait for the socket, and bytes that are read before other tasks get a turn. That much stays in
/// the processor's cache.
const BURST: usize = 256 * 1024;
/// Frames that may wait for the socket. Only a peer that sends without reading can cause more.
const QUEUED_MAX: usize = 64 * 1024;
/// Memory for the frames of one large write, bytes. A journal record or a batch of relayed messages usually fits.
const BLOCK: usize = 6 * DATA_MAX as usize;
/// Most blocks that are kept for reuse, until the peer's next heartbeat.
const BLOCKS_KEPT: usize = 32;

/// How often a stream's reader is told that a frame is still arriving. On a thin line, a whole one takes long.
const TRICKLE: Duration = Duration::from_millis(50);

/// Bytes that take more than one packet on any path.
static PADDING: [u8; 10_000] = [0; 10_000];

/// One end of a connection.
pub(crate) struct Mux {
    /// `None` once the connection has ended.
    streams: Mutex<Option<BTreeMap<u64, Inlet>>>,
    last_stream: AtomicU64,
    queue: Mutex<VecDeque<Queued>>,
    queued: Notify,
    room: Arc<Semaphore>,
    /// Beats since the last frame arrived.
    silent: AtomicU32,
}

/// A frame that waits for the socket.
struct Queued {
    head: [u8; HEAD],
    data: Vec<Bytes>,
    _room: Option<OwnedSemaphorePermit>,
}

/// Where the frames for a stream go. Dropping it ends both directions.
struct Inlet {
    /// `None` says that a frame is still arriving.
    data: mpsc::UnboundedSender<Option<BytesMut>>,
    /// Whether that waits to be read.
    has_trickle: bool,
    own_credit: Arc<Semaphore>,
    /// This is what bounds `data`.
    peer_credit: u32,
}

/// Closes a stream once both halves are gone.
struct Handle {
    mux: Arc<Mux>,
    number: u64,
}

/// The sending half of a stream.
pub(crate) struct Outgoing {
    stream: Arc<Handle>,
    credit: Arc<Semaphore>,
}

/// The receiving half of a stream.
pub(crate) struct Incoming {
    stream: Arc<Handle>,
    data: mpsc::UnboundedReceiver<Option<BytesMut>>,
    /// Credit for what has been read, not yet returned to the peer.
    owed: u32,
}

pub(crate) type Stream = (Outgoing, Incoming);

impl Mux {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self {
            streams: Mutex::new(Some(BTreeMap::new())),
            last_stream: AtomicU64::new(0),
            queue: Mutex::default(),
            queued: Notify::new(),
            room: Arc::new(Semaphore::new(BURST)),
            silent: AtomicU32::new(0),
        })
    }

    pub(super) fn is_open(&self) -> bool {
        self.streams.lock().is_some()
    }

    /// Open a stream. `None` if the connection has ended or has too many.
    pub(super) fn open(self: &Arc<Self>, purpose: Purpose) -> Option<Stream> {
        let number = self.last_stream.fetch_add(1, Relaxed) + 1;
        let stream = self.add(number)?;
        self.send(Frame::Open(purpose), number);
        Some(stream)
    }

    /// Send full-sized packets. They belong to no stream, so the peer drops them.
    pub(super) fn pad(&self) {
        let head = Frame::Data(PADDING.len() as u32).encode(0);
        self.enqueue(Queued { head, data: vec![Bytes::from_static(&PADDING)], _room: None });
    }

    /// Return once the peer has read everything so far, or the connection has ended.
    pub(super) async fn round_trip(self: &Arc<Self>) {
        // Nothing serves this purpose on a trunk, so the peer closes the stream.
        if let Some((_send, mut recv)) = self.open(Purpose::Ping) {
            while recv.read().await.is_ok() {}
        }
    }

    /// Carry the streams until the connection fails, goes unused, or `revoked` resolves. `serve` gets the streams that
    /// the peer opens. A silent peer gets `extra_time`. `tick` is [`Env::tick`](bruit_env::Env::tick).
    pub(super) async fn run(
        self: &Arc<Self>,
        Conn { reader, writer }: Conn,
        serve: impl Fn(Purpose, Stream),
        (tick, extra_time): (impl Fn(Duration) -> Sleep, impl Fn() -> Duration),
        revoked: impl Future<Output = ()>,
    ) -> io::Result<()> {
        // The reader comes last: it can use up the task's whole turn.
        let outcome = select! {
            biased;
            outcome = self.beat(tick, extra_time) => outcome,
            outcome = self.write(writer) => outcome,
            () = revoked => Ok(()),
            outcome = self.read(reader, serve) => outcome,
        };
        self.streams.lock().take();
        self.room.close();
        self.queue.lock().clear();
        outcome
    }

    fn add(self: &Arc<Self>, number: u64) -> Option<Stream> {
        let mut streams = self.streams.lock();
        let streams =
            streams.as_mut().filter(|all| all.len() < STREAMS_MAX as usize && !all.contains_key(&number))?;
        let (sender, data) = mpsc::unbounded_channel();
        let credit = Arc::new(Semaphore::new(WINDOW as usize));
        streams.insert(
            number,
            Inlet { data: sender, has_trickle: false, own_credit: Arc::clone(&credit), peer_credit: WINDOW },
        );
        let stream = Arc::new(Handle { mux: Arc::clone(self), number });
        Some((Outgoing { stream: Arc::clone(&stream), credit }, Incoming { stream, data, owed: 0 }))
    }

    fn remove(&self, number: u64) -> Option<Inlet> {
        self.streams.lock().as_mut()?.remove(&number)
    }

    /// `None` if the stream is closed. Frames for it may still have been on their way.
    fn with<T>(&self, number: u64, act: impl FnOnce(&mut Inlet) -> T) -> Option<T> {
        self.streams.lock().as_mut()?.get_mut(&number).map(act)
    }

    fn send(&self, frame: Frame, number: u64) {
        self.enqueue(Queued { head: frame.encode(number), data: Vec::new(), _room: None });
    }

    fn enqueue(&self, frame: Queued) {
        self.queue.lock().push_back(frame);
        self.queued.notify_one();
    }

    async fn write(&self, mut writer: impl AsyncWrite + Unpin) -> io::Result<()> {
        let next = || self.queue.lock().pop_front();
        loop {
            self.queued.notified().await;
            while let Some(frame) = next() {
                writer.write_all(&frame.head).await?;
                for bytes in &frame.data {
                    writer.write_all(bytes).await?;
                }
            }
            writer.flush().await?;
        }
    }

    async fn read(
        self: &Arc<Self>,
        mut reader: impl AsyncRead + Unpin,
        serve: impl Fn(Purpose, Stream),
    ) -> io::Result<()> {
        let (mut head, mut blocks, mut burst) = ([0; HEAD], Blocks::default(), 0);
        while self.queue.lock().len() <= QUEUED_MAX {
            reader.read_exact(&mut head).await?;
            self.silent.store(0, Relaxed);
            let (frame, number) = Frame::decode(head).ok_or_else(|| invalid("an invalid frame"))?;
            match frame {
                Frame::Heartbeat => blocks.used.clear(),
                Frame::Open(purpose) => match self.add(number) {
                    Some(stream) => serve(purpose, stream),
                    None => self.send(Frame::Close, number),
                },
                Frame::Data(len) => {
                    let data =
                        blocks.read(&mut reader, number, len as usize, || self.trickles(number)).await?;
                    burst += data.len();
                    self.with(number, |inlet| inlet.receive(data, cost(len))).transpose()?;
                }
                Frame::Credit(credit) => self.with(number, |inlet| inlet.credit(credit)).unwrap_or(Ok(()))?,
                Frame::Close => drop(self.remove(number)),
            }
            if burst >= BURST {
                burst = 0;
                tokio::task::yield_now().await;
            }
        }
        Err(invalid("frames without reading the answers"))
    }

    /// Note that a part of a frame has arrived, and tell its stream.
    fn trickles(&self, number: u64) {
        self.silent.store(0, Relaxed);
        self.with(number, |inlet| {
            // These take no credit, so at most one may wait.
            if !std::mem::replace(&mut inlet.has_trickle, true) {
                let _ = inlet.data.send(None);
            }
        });
    }

    /// Count beats and not time, so that a pause of this process is not held against the peer.
    async fn beat(
        &self,
        tick: impl Fn(Duration) -> Sleep,
        extra_time: impl Fn() -> Duration,
    ) -> io::Result<()> {
        let mut unused = 0;
        while unused < UNUSED_MAX {
            tick(BEAT).await;
            let silent = self.silent.fetch_add(1, Relaxed);
            if silent >= SILENT_MAX && BEAT * (silent - SILENT_MAX) >= extra_time() {
                return Err(io::Error::new(ErrorKind::TimedOut, "the peer has gone silent"));
            }
            self.send(Frame::Heartbeat, 0);
            unused = if self.streams.lock().as_ref().is_none_or(BTreeMap::is_empty) { unused + 1 } else { 0 };
        }
        Ok(())
    }
}

/// Receives the frames of one write side by side, so that their reader can join them without a copy.
#[derive(Default)]
struct Blocks {
    stream: u64,
    room: BytesMut,
    /// An empty handle on each recent block. The allocator would return them to the kernel after every commit.
    used: Vec<BytesMut>,
}

impl Blocks {
    /// An empty block: the latest one that nobody reads any more, or else a new one.
    fn take(&mut self) -> BytesMut {
        let free = self.used.iter_mut().rposition(|block| block.try_reclaim(BLOCK));
        let mut block = free.map_or_else(|| BytesMut::with_capacity(BLOCK), |at| self.used.remove(at));
        if self.used.len() < BLOCKS_KEPT {
            self.used.push(block.split());
        }
        block
    }

    async fn read(
        &mut self,
        reader: &mut (impl AsyncRead + Unpin),
        stream: u64,
        len: usize,
        trickles: impl Fn(),
    ) -> io::Result<BytesMut> {
        // Only the last frame of a write is not full.
        let is_last = len < DATA_MAX as usize;
        // Streams share no block: one that is not read would hold on to the other's memory.
        if stream != self.stream || self.room.capacity() < len {
            self.room = if is_last { BytesMut::with_capacity(len) } else { self.take() };
            self.stream = stream;
        }
        let mut missing = (&mut self.room).limit(len);
        let mut told = None;
        while missing.has_remaining_mut() {
            if reader.read_buf(&mut missing).await? == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            if missing.has_remaining_mut() {
                let now = Instant::now();
                if now >= *told.get_or_insert(now) + TRICKLE {
                    told = Some(now);
                    trickles();
                }
            }
        }
        Ok(if is_last { std::mem::take(&mut self.room) } else { self.room.split() })
    }
}

fn invalid(what: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("the peer sent {what}"))
}

impl Inlet {
    fn receive(&mut self, data: BytesMut, cost: u32) -> io::Result<()> {
        self.peer_credit =
            self.peer_credit.checked_sub(cost).ok_or_else(|| invalid("data beyond its credit"))?;
        // The receiving half may be gone already.
        let _ = self.data.send(Some(data));
        Ok(())
    }

    fn credit(&self, credit: u32) -> io::Result<()> {
        if self.own_credit.available_permits() + credit as usize > WINDOW as usize {
            return Err(invalid("more credit than was used"));
        }
        self.own_credit.add_permits(credit as usize);
        Ok(())
    }
}

impl Drop for Inlet {
    fn drop(&mut self) {
        self.own_credit.close();
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        if self.mux.remove(self.number).is_some() {
            self.mux.send(Frame::Close, self.number);
        }
    }
}

impl Outgoing {
    /// Queue `pieces`, as fast as the peer reads them.
    pub(crate) async fn write(&mut self, pieces: Vec<Bytes>) -> io::Result<()> {
        let (mut data, mut len) = (Vec::new(), 0);
        for mut piece in pieces {
            while !piece.is_empty() {
                let part = piece.split_to(piece.len().min((DATA_MAX - len) as usize));
                len += part.len() as u32;
                data.push(part);
                if len == DATA_MAX {
                    self.write_frame(std::mem::take(&mut data), std::mem::take(&mut len)).await?;
                }
            }
        }
        if len > 0 { self.write_frame(data, len).await } else { Ok(()) }
    }

    async fn write_frame(&self, data: Vec<Bytes>, len: u32) -> io::Result<()> {
        let Handle { mux, number } = &*self.stream;
        let closed = |_| ErrorKind::BrokenPipe;
        let credit = self.credit.acquire_many(cost(len)).await.map_err(closed)?;
        let room = Arc::clone(&mux.room).acquire_many_owned(cost(len)).await.map_err(closed)?;
        credit.forget();
        mux.enqueue(Queued { head: Frame::Data(len).encode(*number), data, _room: Some(room) });
        Ok(())
    }
}

impl Incoming {
    /// The data of the next frame, or now and then nothing while that is slow to arrive. Safe to cancel.
    pub(crate) async fn read(&mut self) -> io::Result<BytesMut> {
        let data = self.data.recv().await.ok_or_else(|| match self.stream.mux.is_open() {
            true => ErrorKind::UnexpectedEof,
            false => ErrorKind::ConnectionReset,
        })?;
        let Some(data) = data else {
            self.stream.mux.with(self.stream.number, |inlet| inlet.has_trickle = false);
            return Ok(BytesMut::new());
        };
        self.owed += cost(data.len() as u32);
        if self.owed >= WINDOW / 4 {
            let (Handle { mux, number }, credit) = (&*self.stream, std::mem::take(&mut self.owed));
            if mux.with(*number, |inlet| inlet.peer_credit += credit).is_some() {
                mux.send(Frame::Credit(credit), *number);
            }
        }
        Ok(data)
    }
}

#[cfg(test)]
mod tests;
