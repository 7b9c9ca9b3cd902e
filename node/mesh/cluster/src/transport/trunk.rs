//! Trunks carry copies and links over TLS on TCP, which costs a third of the CPU that QUIC does. `bruit_wire::trunk` has
//! the protocol, and [`mux`](super::mux) the streams.
//!
//! **Invariant:** a trunk is granted over a QUIC connection, and ends with it. So whatever shuts a peer out of QUIC,
//! such as a removed key, shuts it out of trunks too.

use std::{
    collections::BTreeMap,
    io::{self, ErrorKind},
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bruit_config::MeshConfig;
use bruit_env::{Conn, Env};
use bruit_gossip::{NodeId, Peer};
use bruit_layers::{Stack, wrap};
use bruit_wire::{
    peer::Purpose,
    trunk::{MAGIC, Pass},
};
use parking_lot::Mutex;
use quinn::Connection;
use rustls::ClientConnection;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, timeout},
};

use super::{
    bulk::{BulkStream, Handlers},
    mux::Mux,
    quic::{IDLE, PeerStream, Pool, STEP},
    tls::version,
};

/// How long TCP may take to connect, beyond two round trips. Behind a firewall, a stream opens this much later.
const CONNECT: Duration = Duration::from_millis(300);
/// How long a new trunk may take to carry its first large packets, beyond two round trips.
const STALL: Duration = Duration::from_secs(3);
/// How long new streams use QUIC after a peer could not be reached over TCP.
const RETRY: Duration = Duration::from_secs(60);
/// Most bytes of a pass.
const PASS_MAX: usize = 1_024;

/// A node's trunks in both directions.
pub(crate) struct Trunks {
    env: Env,
    /// `None` when the mesh is off.
    pool: Option<Arc<Pool>>,
    handlers: Arc<Handlers>,
    /// By peer and generation. Whoever dials holds the inner lock, so that the others wait for the same trunk.
    routes: Mutex<BTreeMap<(NodeId, u64), SharedRoute>>,
    /// Passes that were granted and not used yet, by id.
    passes: Mutex<BTreeMap<[u8; 16], Granted>>,
    /// One permit for each socket.
    places: Arc<Semaphore>,
    are_wanted: bool,
    /// Since when a place has been lacking, and none was free.
    lacking_since: Mutex<Option<Instant>>,
    pub(crate) open: AtomicU64,
}

type SharedRoute = Arc<tokio::sync::Mutex<Option<Route>>>;

/// Which way new streams to a peer take.
enum Route {
    Trunk { mux: Arc<Mux>, version: u8 },
    Quic { until: Instant },
}

impl Route {
    fn is_current(&self) -> bool {
        match self {
            Self::Trunk { mux, .. } => mux.is_open(),
            Self::Quic { until } => Instant::now() < *until,
        }
    }
}

struct Granted {
    secret: [u8; 16],
    to: NodeId,
    over: Connection,
    place: OwnedSemaphorePermit,
}

impl Trunks {
    pub(crate) fn new(
        env: Env,
        config: &MeshConfig,
        pool: Option<Arc<Pool>>,
        handlers: Arc<Handlers>,
    ) -> Self {
        let places = Arc::new(Semaphore::new(if config.tcp { config.max_trunks } else { 0 }));
        let (routes, passes, lacking_since, open) = Default::default();
        Self { env, pool, handlers, routes, passes, places, are_wanted: config.tcp, lacking_since, open }
    }

    fn pool(&self) -> io::Result<&Pool> {
        self.pool.as_deref().ok_or_else(|| io::Error::other("the mesh is off"))
    }

    fn place(&self) -> Option<OwnedSemaphorePermit> {
        let place = Arc::clone(&self.places).try_acquire_owned().ok();
        let mut since = self.lacking_since.lock();
        *since = (place.is_none() && self.are_wanted).then(|| since.unwrap_or_else(Instant::now));
        place
    }

    /// Since when streams have had to use QUIC for lack of a place.
    pub(crate) fn lacking_since(&self) -> Option<Instant> {
        self.lacking_since.lock().filter(|_| self.places.available_permits() == 0)
    }

    fn route(&self, peer: &Peer) -> SharedRoute {
        let (mut routes, key) = (self.routes.lock(), (peer.id, peer.generation));
        if !routes.contains_key(&key) {
            // A route that is shared is in use.
            routes.retain(|_, route| {
                Arc::get_mut(route)
                    .is_none_or(|route| route.get_mut().as_ref().is_some_and(Route::is_current))
            });
        }
        Arc::clone(routes.entry(key).or_default())
    }
}

/// Open a stream on the trunk to a peer, and dial first if need be. `None` means that the stream should use QUIC.
///
/// # Errors
/// The peer cannot be reached over QUIC either.
pub(crate) async fn open(
    trunks: &Arc<Trunks>,
    peer: &Peer,
    purpose: Purpose,
) -> io::Result<Option<BulkStream>> {
    let mut route = timeout(2 * STEP, trunks.route(peer).lock_owned()).await?;
    if !route.as_ref().is_some_and(Route::is_current) {
        let trunk = dial(trunks, peer).await?;
        *route = Some(trunk.unwrap_or(Route::Quic { until: Instant::now() + RETRY }));
    }
    let Some(Route::Trunk { mux, version }) = &*route else { return Ok(None) };
    Ok(mux.open(purpose).map(|stream| BulkStream::of_trunk(stream, *version)))
}

async fn dial(trunks: &Arc<Trunks>, peer: &Peer) -> io::Result<Option<Route>> {
    let (env, pool) = (&trunks.env, trunks.pool()?);
    let Some(place) = trunks.place() else { return Ok(None) };
    let mut granting = match pool.open(peer, Purpose::Trunk).await {
        Err(error) if error.kind() == ErrorKind::Unsupported => return Ok(None),
        opened => opened?,
    };
    let Some(pass) = Pass::parse(&granting.recv(PASS_MAX).await?) else { return Ok(None) };
    let (address, quic) = (SocketAddr::new(peer.gossip.ip(), pass.port), granting.connection.clone());
    let tls = pool.certificates().dial(peer.id)?;
    // A socket belongs to the runtime that opens it.
    let trunk = match env.spawn.run(connect(env.clone(), address, quic.rtt(), pass, tls)).await? {
        Ok(conn) => try_out(start(trunks, conn, peer.id, quic.clone(), place), quic.rtt()).await,
        Err(error) => Err(error),
    };
    match trunk {
        Ok(mux) => Ok(Some(Route::Trunk { mux, version: version(&quic) })),
        Err(error) => {
            // If the whole network has just failed, that is no reason to avoid TCP later.
            pool.ping(&quic).await?;
            tracing::info!(
                "cannot reach node {} at TCP {address}: {error}; using QUIC, which takes more CPU",
                peer.id
            );
            Ok(None)
        }
    }
}

/// Where large packets vanish, TCP connects and then stalls. QUIC finds out by itself what fits.
async fn try_out(mux: Arc<Mux>, rtt: Duration) -> io::Result<Arc<Mux>> {
    let stalls = |_| io::Error::new(ErrorKind::TimedOut, "large packets get no response");
    timeout(STALL + 2 * rtt, mux.round_trip()).await.map_err(stalls)?;
    if mux.is_open() { Ok(mux) } else { Err(ErrorKind::ConnectionReset.into()) }
}

async fn connect(
    env: Env,
    address: SocketAddr,
    rtt: Duration,
    pass: Pass,
    tls: ClientConnection,
) -> io::Result<Conn> {
    let mut conn = timeout(CONNECT + 2 * rtt, env.net.connect(address)).await??;
    let handshake = async {
        conn.writer.write_all(&[&MAGIC[..], &pass.id].concat()).await?;
        let (mut conn, _) = wrap(conn, Stack::tls(tls));
        conn.writer.write_all(&pass.secret).await?;
        conn.writer.flush().await?;
        conn.reader.read_u8().await?;
        Ok(conn)
    };
    timeout(STEP, handshake).await?
}

/// Give a peer a pass, which is valid until the peer ends the stream or a few seconds have passed. `port` is where
/// this node accepts TCP at its gossip address, if it does.
pub(crate) async fn grant(
    trunks: &Trunks,
    port: Option<u16>,
    to: NodeId,
    mut stream: PeerStream,
) -> io::Result<()> {
    let Trunks { env, passes, .. } = trunks;
    let Some((port, place)) = port.zip(trunks.place()) else {
        return stream.send(&[]).await;
    };
    let mut pass = Pass { port, id: [0; 16], secret: [0; 16] };
    env.entropy.fill(&mut pass.id);
    env.entropy.fill(&mut pass.secret);
    passes
        .lock()
        .insert(pass.id, Granted { secret: pass.secret, to, over: stream.connection.clone(), place });
    let sent = stream.send(&pass.to_bytes()).await;
    let _ = stream.recv(0).await;
    passes.lock().remove(&pass.id);
    sent
}

/// Make a trunk of a connection that began with [`MAGIC`], if it shows a pass.
pub(crate) async fn accept(trunks: &Arc<Trunks>, mut conn: Conn) -> io::Result<()> {
    let handshake = async {
        let mut shown = [0; 16];
        conn.reader.read_exact(&mut shown).await?;
        let granted = trunks.passes.lock().remove(&shown).ok_or(ErrorKind::PermissionDenied)?;
        let (mut conn, _) = wrap(conn, Stack::tls(trunks.pool()?.certificates().accept()?));
        conn.reader.read_exact(&mut shown).await?;
        // There is only one try, so the time that this takes gives nothing away.
        if shown != granted.secret {
            return Err(ErrorKind::PermissionDenied.into());
        }
        conn.writer.write_u8(0).await?;
        conn.writer.flush().await?;
        start(trunks, conn, granted.to, granted.over, granted.place);
        Ok(())
    };
    timeout(STEP, handshake).await?
}

/// Start a trunk's task on the data plane, where the messages are.
fn start(
    trunks: &Arc<Trunks>,
    conn: Conn,
    peer: NodeId,
    quic: Connection,
    place: OwnedSemaphorePermit,
) -> Arc<Mux> {
    let (spawn, trunks, mux) = (&trunks.env.spawn, Arc::clone(trunks), Mux::new());
    let started = Arc::clone(&mux);
    mux.pad();
    trunks.open.fetch_add(1, Relaxed);
    spawn.spawn(Box::pin(async move {
        let version = version(&quic);
        let serve =
            |purpose, stream| trunks.handlers.dispatch(peer, purpose, BulkStream::of_trunk(stream, version));
        if let Err(error) = mux.run(conn, serve, keep_until_closed(&trunks, &quic)).await {
            tracing::debug!("a trunk with node {peer} has ended: {error}");
        }
        trunks.open.fetch_sub(1, Relaxed);
        drop(place);
    }));
    started
}

/// Keep a QUIC connection from timing out for lack of use, and return once it is closed.
async fn keep_until_closed(trunks: &Trunks, quic: &Connection) {
    let Some(pool) = &trunks.pool else { return };
    while timeout(IDLE / 4, quic.closed()).await.is_err() {
        let _ = pool.ping(quic).await;
    }
}
