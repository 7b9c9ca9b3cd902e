//! Trunks carry copies and links over TLS on TCP, which costs a third of the CPU that QUIC does. `bruit_wire::trunk` has
//! the protocol, and [`mux`] the streams.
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
use rustls::ClientConnection;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::{OwnedSemaphorePermit, Semaphore},
    time::Instant,
};

use super::{
    bulk::{BulkStream, Handlers},
    hosts::Hosts,
    mux::{self, Mux},
    pacing::{Pacing, Work},
    quic::{PeerConnection, PeerStream, Pool, STEP},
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
    pub(super) env: Env,
    pub(super) hosts: Arc<Hosts>,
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
    Trunk { mux: Arc<Mux>, serves_publishers: bool },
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
    over: Arc<PeerConnection>,
    place: OwnedSemaphorePermit,
}

impl Trunks {
    pub(crate) fn new(
        env: Env,
        config: &MeshConfig,
        pool: Option<Arc<Pool>>,
        handlers: Arc<Handlers>,
        hosts: Arc<Hosts>,
    ) -> Self {
        let places = Arc::new(Semaphore::new(if config.tcp { config.max_trunks } else { 0 }));
        let (routes, passes, lacking_since, open) = Default::default();
        Self {
            env,
            pool,
            handlers,
            hosts,
            routes,
            passes,
            places,
            are_wanted: config.tcp,
            lacking_since,
            open,
        }
    }

    pub(super) fn pool(&self) -> io::Result<&Pool> {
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

    /// Whether there is a trunk to a peer that has carried a stream [for publishers](is_for_publishers).
    pub(super) fn serves_publishers(&self, peer: &Peer) -> bool {
        let routes = self.routes.lock();
        let route = routes.get(&(peer.id, peer.generation)).and_then(|route| route.try_lock().ok());
        matches!(route.as_deref(), Some(Some(Route::Trunk { mux, serves_publishers: true, .. })) if mux.is_open())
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

/// Whether a publisher's `OK` waits for a stream of this kind.
pub(super) const fn is_for_publishers(purpose: Purpose) -> bool {
    matches!(purpose, Purpose::Copy | Purpose::Home)
}

/// Open a stream on the trunk to a peer, and dial first if need be. `None` means that the stream should use QUIC.
///
/// # Errors
/// The peer cannot be reached over QUIC either.
pub(super) async fn open(
    trunks: &Arc<Trunks>,
    peer: &Peer,
    purpose: Purpose,
) -> io::Result<Option<mux::Stream>> {
    let pacing = &trunks.pool()?.pacing;
    let mut route = pacing.within(2 * STEP, trunks.route(peer).lock_owned()).await?;
    if !route.as_ref().is_some_and(Route::is_current) {
        let turn = pacing.turn(Work::Trunk, peer).await;
        let trunk = dial(trunks, peer, matches!(*route, Some(Route::Quic { .. }))).await?;
        turn.succeed();
        *route = Some(trunk.unwrap_or(Route::Quic { until: Instant::now() + RETRY }));
    }
    let Some(Route::Trunk { mux, serves_publishers }) = &mut *route else { return Ok(None) };
    *serves_publishers |= is_for_publishers(purpose);
    Ok(mux.open(purpose))
}

async fn dial(trunks: &Arc<Trunks>, peer: &Peer, has_failed_before: bool) -> io::Result<Option<Route>> {
    let (env, pool) = (&trunks.env, trunks.pool()?);
    let Some(place) = trunks.place() else { return Ok(None) };
    let mut granting = match pool.open(peer, Purpose::Trunk).await {
        Err(error) if error.kind() == ErrorKind::Unsupported => return Ok(None),
        opened => opened?,
    };
    let Some(pass) = Pass::parse(&granting.recv(PASS_MAX).await?) else { return Ok(None) };
    let (address, over) = (SocketAddr::new(peer.gossip.ip(), pass.port), &granting.connection);
    let (tls, pacing) = (pool.certificates().dial(peer.id)?, Arc::clone(&pool.pacing));
    // A socket belongs to the runtime that opens it.
    let trunk = match env.spawn.run(connect(env.clone(), pacing, address, over.quic.rtt(), pass, tls)).await?
    {
        Ok(conn) => {
            try_out(start(trunks, conn, peer.id, Arc::clone(over), place), &pool.pacing, over.quic.rtt())
                .await
        }
        Err(error) => Err(error),
    };
    match trunk {
        Ok(mux) => Ok(Some(Route::Trunk { mux, serves_publishers: false })),
        Err(error) => {
            // If the whole network has just failed, that is no reason to avoid TCP later.
            pool.ping(&over.quic).await?;
            if !has_failed_before {
                tracing::info!(
                    "cannot reach node {} at TCP {address}: {error}; using QUIC, which takes more CPU",
                    trunks.hosts.label(peer.id)
                );
            }
            Ok(None)
        }
    }
}

/// Where large packets vanish, TCP connects and then stalls. QUIC finds out by itself what fits.
async fn try_out(mux: Arc<Mux>, pacing: &Pacing, rtt: Duration) -> io::Result<Arc<Mux>> {
    let stalls = |_| io::Error::new(ErrorKind::TimedOut, "large packets get no response");
    pacing.within(STALL + 2 * rtt, mux.round_trip()).await.map_err(stalls)?;
    if mux.is_open() { Ok(mux) } else { Err(ErrorKind::ConnectionReset.into()) }
}

async fn connect(
    env: Env,
    pacing: Arc<Pacing>,
    address: SocketAddr,
    rtt: Duration,
    pass: Pass,
    tls: ClientConnection,
) -> io::Result<Conn> {
    let mut conn = pacing.within(CONNECT + 2 * rtt, env.net.connect(address)).await??;
    let handshake = async {
        conn.writer.write_all(&[&MAGIC[..], &pass.id].concat()).await?;
        let (mut conn, _) = wrap(conn, Stack::tls(tls));
        conn.writer.write_all(&pass.secret).await?;
        conn.writer.flush().await?;
        conn.reader.read_u8().await?;
        Ok(conn)
    };
    pacing.within(STEP, handshake).await?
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
        .insert(pass.id, Granted { secret: pass.secret, to, over: Arc::clone(&stream.connection), place });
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
    trunks.pool()?.pacing.within(STEP, handshake).await?
}

/// Start a trunk's task on the data plane, where the messages are.
fn start(
    trunks: &Arc<Trunks>,
    conn: Conn,
    peer: NodeId,
    over: Arc<PeerConnection>,
    place: OwnedSemaphorePermit,
) -> Arc<Mux> {
    let (spawn, trunks, mux) = (&trunks.env.spawn, Arc::clone(trunks), Mux::new());
    let started = Arc::clone(&mux);
    mux.pad();
    trunks.open.fetch_add(1, Relaxed);
    spawn.spawn(Box::pin(async move {
        // The pool keeps a connection alive that has a user.
        let _user = over.users.clone();
        let serve = |purpose, stream| match purpose {
            Purpose::Trunk => {
                let handlers = Arc::clone(&trunks.handlers);
                trunks
                    .env
                    .spawn
                    .spawn(Box::pin(async move { drop(handlers.movable.accept(peer, stream).await) }));
            }
            _ => trunks.handlers.dispatch(peer, purpose, BulkStream::of_trunk(stream)),
        };
        let extra_time = || trunks.pool().map_or(Duration::ZERO, |pool| pool.pacing.extra_time());
        let timing = (|period| trunks.env.tick(period), extra_time);
        if let Err(error) = mux.run(conn, serve, timing, async { drop(over.quic.closed().await) }).await {
            tracing::debug!("a trunk with node {} has ended: {error}", trunks.hosts.label(peer));
        }
        trunks.open.fetch_sub(1, Relaxed);
        drop(place);
    }));
    started
}
