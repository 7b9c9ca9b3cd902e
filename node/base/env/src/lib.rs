//! The outside world, as a few small object-safe traits that the node gets at start.
//!
//! Production passes [`real`]; the simulation passes its own network, disk and clock. Both run the same compiled
//! node. Monotonic time is not included: shells read `tokio::time::Instant::now()`, which a paused runtime
//! controls, and pass it to the pure parts.
//!
//! **Invariant:** no module of this crate except [`real`] opens a socket or a file, reads a wall clock, draws
//! randomness or starts a thread. The workspace's lints and a test enforce this.

mod backoff;
mod buffer;
mod connect;
pub mod exit;
mod files;
pub mod memory;
mod quic;
pub mod real;
mod reload;
mod rising;
pub mod salvage;
mod spawn;
mod throttle;

use std::{
    fmt::Debug,
    future::Future,
    io,
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
    pin::Pin,
    sync::Arc,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::{Instant, Sleep, sleep},
};

pub use bruit_macros::compiled_once;

pub use self::{
    backoff::Backoff,
    buffer::{ALIGNMENT, AlignedBuf},
    quic::QuicRuntime,
    reload::{Reload, WatchedFiles},
    rising::Rising,
    throttle::LogThrottle,
};

/// A boxed future that may move between threads, as returned by object-safe async methods.
pub type BoxFut<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Everything that the node needs from the outside world. Cheap to clone.
#[derive(Clone, derive_more::Debug)]
#[debug("Env {{ .. }}")]
pub struct Env {
    /// Sockets.
    pub net: Arc<dyn Net>,
    /// Files.
    pub disk: Arc<dyn Disk>,
    /// Randomness.
    pub entropy: Arc<dyn Entropy>,
    /// Cryptography for TLS and QUIC. It is part of the environment because it draws randomness.
    pub crypto: Arc<rustls::crypto::CryptoProvider>,
    /// The wall clock, for time stamps and for due times that survive a restart; never for time-outs.
    pub wall: Arc<dyn WallClock>,
    /// Tasks of the data plane: client connections and the commit loop. One thread in production.
    pub spawn: Arc<dyn Spawn>,
    /// Tasks that may be slow without slowing messages: gossip, changes to names, segment preparation, reclaim.
    pub background: Arc<dyn Spawn>,
    /// A thread for the requests of publishers and workers, so that they do not compete with gossip.
    pub requests: Option<Arc<dyn Spawn>>,
    /// A thread for gossip's packets and timers, so that a busy node is not taken for a dead one.
    pub gossip: Option<Arc<dyn Spawn>>,
    /// A thread for HTTP requests whose work grows with what the node holds, so that they hold up neither gossip nor probes.
    /// Without it, they run in the background.
    pub queries: Option<Arc<dyn Spawn>>,
    /// Threads that encrypt and compress for clients. Without them, the data plane does.
    pub client_threads: Option<Arc<dyn Spawn>>,
}

impl Env {
    /// `N` random bytes.
    pub fn random<const N: usize>(&self) -> [u8; N] {
        let mut bytes = [0; N];
        self.entropy.fill(&mut bytes);
        bytes
    }

    /// Where HTTP connections are served. That is the background, unless they have a thread.
    pub fn requests(&self) -> Arc<dyn Spawn> {
        Arc::clone(self.requests.as_ref().unwrap_or(&self.background))
    }

    /// Where failure detection runs. That is the background, unless it has a thread.
    pub fn gossip(&self) -> Arc<dyn Spawn> {
        Arc::clone(self.gossip.as_ref().unwrap_or(&self.background))
    }

    /// Run `task` in the background, and cancel it when `exit` is told.
    pub fn spawn_until(&self, exit: &exit::Exiting, task: impl Future<Output = ()> + Send + 'static) {
        let exit = exit.clone();
        self.background.spawn(Box::pin(async move {
            tokio::select! {
                biased;
                () = exit.told() => {}
                () = task => {}
            }
        }));
    }

    /// How long a task that runs once in each `period` should sleep now.
    ///
    /// On a quiet host, waking a thread costs more than most tasks do. So all of them run at multiples of their period since the
    /// node's start, and share their wake-ups. One that is out of step gets there by sleeping up to a quarter less, and never longer.
    pub fn until_tick(&self, period: Duration) -> Duration {
        let age = self.background.origin().map(|origin| origin.elapsed().as_nanos());
        let late = age.and_then(|age| u64::try_from(age.checked_rem(period.as_nanos())?).ok());
        period - Duration::from_nanos(late.unwrap_or(0)).min(period / 4)
    }

    /// Sleep for [that long](Self::until_tick).
    pub fn tick(&self, period: Duration) -> Sleep {
        sleep(self.until_tick(period))
    }

    /// The wall clock, in milliseconds since 1970.
    pub fn wall_ms(&self) -> u64 {
        let since = self.wall.now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
    }
}

/// Sockets.
pub trait Net: Send + Sync + 'static {
    /// Listen on `address`. Port 0 takes a free port, which [`Listener::local_addr`] returns.
    fn listen(&self, address: SocketAddr) -> BoxFut<'_, io::Result<Box<dyn Listener>>>;
    /// Open a stream to `address`. The caller sets the time-out.
    fn connect(&self, address: SocketAddr) -> BoxFut<'_, io::Result<Conn>>;
    /// Bind a datagram socket. Port 0 takes a free port, which the socket reports. Call this on the runtime that
    /// polls the socket.
    fn bind_udp(&self, address: SocketAddr) -> BoxFut<'_, io::Result<Arc<dyn quinn::AsyncUdpSocket>>>;
    /// Resolve a name to all its addresses, in the order of the system's resolver.
    fn resolve<'a>(&'a self, host: &'a str, port: u16) -> BoxFut<'a, io::Result<Vec<SocketAddr>>>;
    /// The local address from which packets to `to` would leave. Sends no packet.
    ///
    /// # Errors
    /// There is no route.
    fn route(&self, to: SocketAddr) -> io::Result<IpAddr>;
    /// The addresses of the interfaces that are up, except loopback and link-local ones.
    fn interfaces(&self) -> Vec<IpAddr> {
        Vec::new()
    }
    /// Listen on a Unix socket. Its clients appear to come from loopback, and the listener has no local address.
    fn listen_unix<'a>(&'a self, _path: &'a Path) -> BoxFut<'a, io::Result<Box<dyn Listener>>> {
        unsupported()
    }
    /// Open a stream to a Unix socket.
    fn connect_unix<'a>(&'a self, _path: &'a Path) -> BoxFut<'a, io::Result<Conn>> {
        unsupported()
    }
    /// Ask `server`, or the system's name servers, for the SRV records of `name`. Return their hosts and ports.
    fn resolve_srv<'a>(
        &'a self,
        _name: &'a str,
        _server: Option<SocketAddr>,
    ) -> BoxFut<'a, io::Result<Vec<(String, u16)>>> {
        unsupported()
    }
    /// Run a program that lists hosts, and return its output of at most `max` bytes. Dropping the future kills it.
    fn ask_program<'a>(&'a self, _argv: &'a [String], _max: usize) -> BoxFut<'a, io::Result<Vec<u8>>> {
        unsupported()
    }
}

/// The answer of a simulated host to what only an operating system can do.
fn unsupported<'a, T>() -> BoxFut<'a, io::Result<T>> {
    Box::pin(async { Err(io::ErrorKind::Unsupported.into()) })
}

/// A bound stream socket that hands out connections.
pub trait Listener: Send + Sync + 'static {
    /// Wait for the next connection, and return it with its addresses.
    ///
    /// # Errors
    /// Errors of the operating system. Running out of descriptors is transient, so the caller retries.
    fn accept(&mut self) -> BoxFut<'_, io::Result<(Conn, Ends)>>;

    /// The address actually bound.
    ///
    /// # Errors
    /// Errors of the operating system.
    fn local_addr(&self) -> io::Result<SocketAddr>;

    /// Say that the connections accepted from now on may be passed between runtimes. Any connection survives that, but these then
    /// no longer wake the runtime that has accepted them.
    fn expect_moves(&mut self) {}
}

/// The addresses of an accepted connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ends {
    /// Where it comes from.
    pub peer: SocketAddr,
    /// The address that it was made to.
    pub local: IpAddr,
}

impl Ends {
    /// Those of a connection that never leaves its host, as over a Unix socket. `port` tells it from others.
    #[must_use]
    pub fn on_loopback(port: u16) -> Self {
        let local = std::net::Ipv4Addr::LOCALHOST.into();
        Self { peer: SocketAddr::new(local, port), local }
    }
}

/// One connection, as two halves polled by the same task.
#[derive(derive_more::Debug)]
#[debug("Conn {{ .. }}")]
pub struct Conn {
    /// Bytes from the peer.
    pub reader: Box<dyn AsyncRead + Send + Sync + Unpin>,
    /// Bytes to the peer. Vectored writes are passed through.
    pub writer: Box<dyn AsyncWrite + Send + Sync + Unpin>,
}

/// A closed connection, to leave behind when one is taken.
impl Default for Conn {
    fn default() -> Self {
        Self { reader: Box::new(tokio::io::empty()), writer: Box::new(tokio::io::sink()) }
    }
}

/// How a file is opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Open {
    /// An existing file, for reading.
    Read,
    /// An existing file, for reading large stretches once. Reads may bypass the page cache.
    ReadDirect,
    /// An existing or a new file, for reading and writing through the page cache. Existing content is kept.
    Write,
    /// Like [`Open::Write`], but the caller promises offsets and lengths of whole [`ALIGNMENT`] blocks, so that
    /// writes may bypass the page cache.
    Direct,
}

impl Open {
    /// Whether the file may be written, and is created if it is missing.
    #[must_use]
    pub const fn writes(self) -> bool {
        matches!(self, Self::Write | Self::Direct)
    }
}

/// One entry of a directory.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct DirEntry {
    /// The file's name, without the directory.
    pub name: String,
    /// The file's length in bytes.
    pub len: u64,
}

/// The lock on a data directory. Dropping it releases the lock.
pub trait DirLock: Send + Sync + 'static {}

/// Files. Calls are made per batch, never per message: a hop to a blocking thread costs about 20 µs.
pub trait Disk: Send + Sync + 'static {
    /// Open a file.
    fn open<'a>(&'a self, path: &'a Path, how: Open) -> BoxFut<'a, io::Result<Arc<dyn DiskFile>>>;
    /// List the files of a directory, sorted by name.
    fn list<'a>(&'a self, dir: &'a Path) -> BoxFut<'a, io::Result<Vec<DirEntry>>>;
    /// Create a directory and its parents, durably.
    fn create_dir_all<'a>(&'a self, dir: &'a Path) -> BoxFut<'a, io::Result<()>>;
    /// Rename a file, replacing the target. Durable after [`Disk::sync_dir`].
    fn rename<'a>(&'a self, from: &'a Path, to: &'a Path) -> BoxFut<'a, io::Result<()>>;
    /// Remove a file. Durable after [`Disk::sync_dir`].
    fn remove<'a>(&'a self, path: &'a Path) -> BoxFut<'a, io::Result<()>>;
    /// Make creations, renames and removals in a directory durable.
    fn sync_dir<'a>(&'a self, dir: &'a Path) -> BoxFut<'a, io::Result<()>>;
    /// Lock a data directory exclusively, through the file `path`. Fails with [`io::ErrorKind::WouldBlock`] if
    /// another process holds the lock.
    fn lock(&self, path: PathBuf) -> BoxFut<'_, io::Result<Box<dyn DirLock>>>;
    /// Bytes that can still be written to the file system of `dir`. Fails with [`io::ErrorKind::Unsupported`] if it does
    /// not know.
    fn free_bytes<'a>(&'a self, dir: &'a Path) -> BoxFut<'a, io::Result<u64>>;
    /// Bytes that all files take in the file system of `dir`.
    fn used_bytes<'a>(&'a self, _dir: &'a Path) -> BoxFut<'a, io::Result<u64>> {
        unsupported()
    }
}

/// An open file, with positional access and owned buffers.
pub trait DiskFile: Send + Sync + 'static {
    /// Write all of `data` at `offset`. If `sync` is set, also make it durable before returning, so that a disk
    /// may do both in one step. The buffer comes back for reuse, whatever the outcome.
    ///
    /// After an error, the content of that range is unknown, and a later sync proves nothing.
    fn write_at(&self, offset: u64, data: AlignedBuf, sync: bool)
    -> BoxFut<'_, (AlignedBuf, io::Result<()>)>;
    /// Read up to `len` bytes at `offset`, and fewer only at the end of the file.
    fn read_at(&self, offset: u64, len: usize) -> BoxFut<'_, io::Result<Bytes>>;
    /// Make everything written durable.
    fn sync(&self) -> BoxFut<'_, io::Result<()>>;
    /// Cut the file, or extend it with zeroes. Extending reserves the space, and fails where that is not possible.
    fn set_len(&self, len: u64) -> BoxFut<'_, io::Result<()>>;
    /// The file's length in bytes.
    fn size(&self) -> BoxFut<'_, io::Result<u64>>;
    /// Whether the file has lost its last name. Writes still succeed then, but nobody will find them.
    fn is_removed(&self) -> bool {
        false
    }
}

/// A source of randomness.
pub trait Entropy: Send + Sync + 'static {
    /// Fill `bytes`.
    fn fill(&self, bytes: &mut [u8]);
}

/// The time of day.
pub trait WallClock: Send + Sync + 'static {
    /// The current time, which may jump in either direction.
    fn now(&self) -> SystemTime;
}

/// Starts tasks.
pub trait Spawn: Debug + Send + Sync + 'static {
    /// Run `task` until it ends or the node does.
    fn spawn(&self, task: BoxFut<'static, ()>);

    /// The time from which periodic tasks count their [ticks](Env::until_tick), if they share one.
    fn origin(&self) -> Option<Instant> {
        None
    }
}
