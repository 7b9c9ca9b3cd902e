//! This node's part of the mesh: sockets, tasks and files around the pure state machine of `bruit-gossip`.
//!
//! | module | what it does |
//! |---|---|
//! | [`handle`] | The [`MeshHandle`], which the rest of the node uses |
//! | [`tasks`] | Drives gossip's machine, and saves what it knows |
//! | [`changes`] | Has the broker follow creations, removals and policies |
//! | [`membership`] | Joins the mesh, and knows who is in it |
//! | [`core`](self::core) | The state that those share |
//! | [`transport`] | Carries bytes to other nodes |
//!
//! **Invariants:** gossip never creates a topic. Nothing here runs per message. No await holds the machine's lock.

mod changes;
mod core;
mod handle;
mod membership;
pub mod policies;
mod tasks;
mod transport;

use std::{
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::{Arc, atomic::Ordering::Relaxed},
};

use bruit_broker::Broker;
use bruit_config::{Config, Role, Sockets};
use bruit_env::{Env, Spawn, exit::Exiting};
use bruit_gossip::{About, Identity, Keyring, Mesh, NodeId, Peer, Sealer, Setup};
use bruit_layers::certificates::TlsError;
use bruit_wire::peer::Purpose;
use parking_lot::Mutex;
use tokio::{sync::oneshot, time::Instant};

use self::{
    changes::{barrier, cancellations, local::Local, older},
    core::{Core, Dropped, Machine, Start, lateness::Lateness},
    membership::{
        address, detector, exchange, invitations,
        keys::Challenges,
        moved, obstacle, original,
        peers::{self, Peers},
        renewal::Renewal,
        seeds::{self, Seeds},
        standing, tombstone, unreachable,
    },
    tasks::{gossip, saved},
    transport::{
        bulk::Handlers,
        quic::{self, Incoming, Pool},
        socket::Datagrams,
        tls,
        trunk::{self, Trunks},
    },
};

#[doc(hidden)]
pub use self::{changes::defaults, core::out_of_reach::Partition, transport::patience};
pub use self::{
    changes::{
        barrier::commands::{Creation, Removal, Removed},
        late_routes::LateRoutes,
    },
    core::{Namesake, limits::MeshLimit, report::MeshReport},
    handle::MeshHandle,
    membership::{
        address::{Choice, address_change, choose_address, first_address, serves_own_host_only},
        ask,
        keys::{self, KeysError},
        obstacle::Obstacle,
        peers::has_had_no_peer,
        reach::Vantage,
        renewal::check_certificates,
        seeds::{GOSSIP_PORT, JoinError},
    },
    transport::{
        bulk::{BulkStream, RecvHalf, SendHalf},
        fan_out, framed,
    },
};

/// The addresses and the cluster of a node in the mesh.
#[derive(Debug, Clone)]
pub struct MeshReady {
    /// Address for sealed datagrams.
    pub gossip: SocketAddr,
    /// Address for QUIC connections.
    pub mesh: SocketAddr,
    /// The cluster's name.
    pub cluster: String,
    /// Whether a secret protects the cluster.
    pub sealed: bool,
}

/// Why a node cannot take part in the mesh.
#[derive(Debug, thiserror::Error)]
pub enum MeshError {
    /// An address cannot be bound.
    #[error("cannot take {flag} {address}: {error}; is another node running there? Name another --{flag}")]
    Bind {
        /// The flag that sets the address.
        flag: &'static str,
        /// The address.
        address: SocketAddr,
        /// The operating system's error.
        error: io::Error,
    },
    /// Other machines can reach this node, and no secret authenticates them.
    #[error(
        "--gossip-address {address} can be reached from other machines, and there is no cluster secret: run \
         `bruit key generate > secret`, and start every node with --cluster-secret-file secret; or keep to \
         this machine with --gossip-address 127.0.0.1:4160"
    )]
    Unprotected {
        /// The address.
        address: SocketAddr,
    },
    /// The data directory is a copy of that of a running node.
    #[error(
        "node {node} is running at {address}, and {dir} is a copy of its data directory: stop that node first, or \
         give this one an empty --data-path",
        dir = dir.display()
    )]
    Clone {
        /// The id that both have.
        node: NodeId,
        /// The gossip address of the other one.
        address: SocketAddr,
        /// This node's data directory.
        dir: PathBuf,
    },
    /// The certificates cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The saved keys cannot be used.
    #[error(transparent)]
    Keys(#[from] KeysError),
    /// The files of the mesh cannot be read.
    #[error("cannot read {file} in {dir}: {error}; make it readable for this user", dir = dir.display())]
    Saved {
        /// The file.
        file: &'static str,
        /// The file's directory.
        dir: PathBuf,
        /// The error from the disk.
        error: io::Error,
    },
}

/// What a mesh needs to start.
pub struct Opening<'a> {
    pub config: &'a Config,
    pub env: &'a Env,
    pub identity: Identity,
    pub broker: &'a Arc<Broker>,
    /// The addresses actually bound.
    pub tcp: SocketAddr,
    pub http: Option<SocketAddr>,
    /// Whether the node left the mesh for good before this start.
    pub retired: bool,
}

/// A mesh that has started.
pub struct Started {
    pub handle: MeshHandle,
    /// `None` when the mesh is off.
    pub ready: Option<MeshReady>,
    /// Names or addresses to announce to clients.
    pub broadcast_addresses: Vec<String>,
    /// Resolve when the tasks have ended and no longer touch the data directory. The first one sends the goodbye.
    pub ended: [oneshot::Receiver<()>; 3],
}

/// The sockets of a mesh that is on.
struct Bound {
    gossip: Arc<dyn quinn::AsyncUdpSocket>,
    quic: Arc<dyn quinn::AsyncUdpSocket>,
    /// The addresses under which others reach the sockets.
    gossip_address: SocketAddr,
    mesh_address: SocketAddr,
}

/// Bind the sockets and start the tasks. On `exit`, the node leaves the mesh and the tasks end.
///
/// # Errors
/// An address, a key or a file cannot be used.
pub async fn start(opening: Opening<'_>, exit: &Exiting) -> Result<Started, MeshError> {
    start_after(opening, None, exit).await
}

/// Like [`start`], for a node that knows the generation in which it has last used its data directory.
///
/// # Errors
/// The same.
pub async fn start_after(
    opening: Opening<'_>,
    previous_generation: Option<u64>,
    exit: &Exiting,
) -> Result<Started, MeshError> {
    start_at(opening, None, previous_generation, exit).await
}

/// Like [`start_after`], with the `choice` that was applied to the settings.
///
/// # Errors
/// The same.
#[doc(hidden)]
#[bruit_env::compiled_once]
pub async fn start_at(
    opening: Opening<'_>,
    choice: Option<Choice>,
    previous_generation: Option<u64>,
    exit: &Exiting,
) -> Result<Started, MeshError> {
    let Opening { config, env, identity, broker, .. } = opening;
    let began = Instant::now();
    let (dir, me) = (&config.data_path, identity.id);
    let bound = bind(config, env).await?;
    let keyring = match &bound {
        Some(_) => keys::load(env, dir, &config.mesh).await?,
        None => Keyring::open(),
    };
    let nowhere = SocketAddr::from(([127, 0, 0, 1], 0));
    let peer = Peer {
        id: me,
        generation: identity.generation,
        renewal: 0,
        gossip: bound.as_ref().map_or(nowhere, |bound| bound.gossip_address),
        mesh_port: bound.as_ref().map_or(0, |bound| bound.mesh_address.port()),
    };
    let mut remembered =
        Peers::parse(&read(env, dir, peers::PEERS, peers::PEERS_MAX).await?.unwrap_or_default());
    if let Some(bound) = &bound {
        arrive(&opening, choice, bound, &keyring, &mut remembered).await?;
    }
    if bound.is_some() && (config.mesh.has_seeds() || !remembered.awaited.is_empty()) {
        let is_empty = broker.topics().next().is_none();
        remembered.begin_to_look(is_empty, env, dir).await;
    }
    let about = about(&opening, peer);
    let broadcast_addresses = about.broadcast_addresses.clone();
    let renewal = Renewal::open(config.mesh.pki.as_ref(), env).await;
    let pool = match &bound {
        Some(bound) => {
            let certificates = tls::build(&config.mesh, &keyring, me, env).await?;
            let quic = Arc::clone(&bound.quic);
            let pool = Pool::new(env, quic, config.mesh.cluster_name.clone(), me, certificates);
            let wrong = |error| MeshError::Bind { flag: "mesh-address", address: bound.mesh_address, error };
            Some(Arc::new(pool.map_err(wrong)?))
        }
        None => None,
    };
    let names = read(env, dir, saved::CATALOGUE, saved::CATALOGUE_MAX).await?;
    let notes = read(env, dir, saved::NOTES, saved::CATALOGUE_MAX).await?;
    let [routes, drops] = core::LATE_FILES.map(|file| read(env, dir, file, saved::CATALOGUE_MAX));
    let (routes, drops) = (routes.await?, drops.await?);
    let [seed @ .., s0, s1, s2, s3] = env.random::<36>();
    let setup = Setup {
        peer,
        about,
        profile: config.mesh.profile,
        random: seed,
        saved: Some([names.unwrap_or_default(), notes.unwrap_or_default()].concat().into()),
    };
    let salt = u32::from_le_bytes([s0, s1, s2, s3]);
    let ready = bound.as_ref().map(|bound| MeshReady {
        gossip: bound.gossip_address,
        mesh: bound.mesh_address,
        cluster: config.mesh.cluster_name.clone(),
        sealed: !keyring.is_open(),
    });
    let mesh = Mesh::new(setup, core::now(env, began)).widening_defaults(defaults::widen);
    let state = Machine {
        probation: pool
            .as_ref()
            .and_then(|_| remembered.probation(&config.mesh.cluster_name, &keyring, &mesh)),
        mesh,
        sealer: Sealer::new(&config.mesh.cluster_name, &keyring, me, identity.generation, salt),
        keyring,
        dropped: Dropped::default(),
        clones: core::Clones::new(&config.hostname, remembered.member_since),
    };
    let joining = remembered.joining(&config.mesh, core::now(env, began));
    let start = Start { at: began, joining, previous_life: remembered.previous_life(previous_generation) };
    let core = Core::new(env, config, broker, peer, pool, state, start);
    core.agenda.lock().requests.inherited = choice.and_then(|it| it.first_request);
    cancellations::restore(&core).await;
    core.lacks_address.store(choice.is_some_and(|it| it.is_placeholder()), Relaxed);
    let handlers = Arc::<Handlers>::default();
    let trunks = Trunks::new(env.clone(), &config.mesh, core.pool.clone(), Arc::clone(&handlers));
    let handle = MeshHandle {
        core: Arc::new(core),
        seeds: Arc::new(Seeds::new(&config.mesh.join, remembered.awaited.clone())),
        trunks: Arc::new(trunks),
        handlers,
        challenges: Arc::new(Mutex::new(Challenges::of(env))),
        renewal,
        obstacle: Arc::default(),
    };
    if let Some(renewal) = handle.renewal.clone() {
        env.spawn_until(exit, renewal.follow(Arc::clone(&handle.core), config.reload.clone()));
    }
    if opening.retired {
        handle.leave(false);
    }
    let socket = bound.map(|bound| Datagrams::new(bound.gossip));
    standing::start(&handle.core, &remembered, exit);
    let ended = spawn(&handle, socket, remembered, [routes.as_deref(), drops.as_deref()], exit);
    Ok(Started { handle, ready, broadcast_addresses, ended })
}

/// Save where the node is now, unless it is a mere copy of one that runs where it was.
async fn arrive(
    opening: &Opening<'_>,
    choice: Option<Choice>,
    bound: &Bound,
    keyring: &Keyring,
    remembered: &mut Peers,
) -> Result<(), MeshError> {
    let Opening { config, env, identity, .. } = *opening;
    let dir = &config.data_path;
    if choice.is_some_and(|it| it.is_placeholder()) {
        tracing::warn!(
            "waiting for the network: this host has no address with a route to other nodes. It serves its own clients meanwhile"
        );
        remembered.go_offline(env, dir).await;
        return Ok(());
    }
    let Some(address) = remembered.own.filter(|own| *own != bound.gossip_address) else { return Ok(()) };

    // A copy with messages of its own has to start. It takes another id when it meets the original.
    let has_served = remembered.was_offline || choice.is_some_and(|it| it.is_change);
    if !has_served {
        let (cluster, socket) = (config.mesh.cluster_name.clone(), Datagrams::new(Arc::clone(&bound.gossip)));
        let search =
            original::Search { env: env.clone(), cluster, keyring: keyring.clone(), identity, address };
        if env.background.run(search.finds_original(socket, config.hostname.clone())).await.unwrap_or(false) {
            return Err(MeshError::Clone { node: identity.id, address, dir: dir.clone() });
        }
    }
    remembered.move_to(bound.gossip_address, env, dir).await;
    Ok(())
}

/// Start the tasks. On return, the view already shows what this node holds.
fn spawn(
    handle: &MeshHandle,
    socket: Option<Datagrams>,
    remembered: Peers,
    late_files: [Option<&[u8]>; 2],
    exit: &Exiting,
) -> [oneshot::Receiver<()>; 3] {
    let MeshHandle { core, seeds, .. } = handle;
    if core.broker.journal_stats().damaged_records > 0 {
        core.lateness(Lateness::found_damage);
    }
    if core.state.lock().mesh.has_own_boundaries() {
        // Nothing on disk says whether another node has got them.
        core.agenda.lock().note_unshared_change();
    }
    let mut local = Local::default();
    local.contact.review(core);
    local.recovered(core);
    // A crash may have come between a topic and the channels with which it begins: they are created before anybody
    // publishes.
    gossip::act(core, &detector::Detector::default(), &mut local);
    core.show();
    core.restore_late_lists(late_files);
    if remembered.members.is_empty() {
        barrier::ages::note_saved(core);
    }
    if let Some(pool) = &core.pool {
        let (pool, mesh) = (Arc::clone(pool), handle.clone());
        let serve: quic::Serve = Arc::new(move |incoming| Box::pin(serve(mesh.clone(), incoming)));
        core.env.spawn_until(exit, unreachable::run(Arc::clone(core), Arc::clone(&pool)));
        core.env.background.spawn(Box::pin(pool.accept(serve)));
        if !core.me.gossip.ip().is_loopback() {
            core.env.spawn_until(
                exit,
                obstacle::run(Arc::clone(core), Arc::clone(seeds), Arc::clone(&handle.obstacle)),
            );
        }
    }
    if core.is_on_probation() {
        core.env
            .spawn_until(exit, moved::run(Arc::clone(core), Arc::clone(seeds), remembered.members.clone()));
    }
    core.env.spawn_until(exit, barrier::commands::spread_news(Arc::clone(core)));
    core.env.spawn_until(exit, barrier::reminders::run(Arc::clone(core)));
    let late = core.late_lists().map(|list| list.lock().all().to_vec());
    let seeding = seeds::run(Arc::clone(core), Arc::clone(seeds), remembered.members.clone(), exit.clone());
    [
        watched(&core.env, gossip::run(Arc::clone(core), socket, local, exit.clone())),
        watched(&core.env, saved::run(Arc::clone(core), Arc::clone(seeds), remembered, late, exit.clone())),
        watched(&core.env, seeding),
    ]
}

fn watched(env: &Env, task: impl Future<Output = ()> + Send + 'static) -> oneshot::Receiver<()> {
    let (done, ended) = oneshot::channel();
    env.background.spawn(Box::pin(async move {
        task.await;
        // The receiver is gone if the start was abandoned.
        let _ = done.send(());
    }));
    ended
}

/// Serve a stream that a peer opened.
async fn serve(mesh: MeshHandle, incoming: Incoming) {
    let core = &mesh.core;
    let Incoming { from, purpose, stream } = incoming;
    if !core.talks_to(from) {
        return;
    }
    let outcome = match purpose {
        Purpose::Exchange => exchange::follow(core, from, stream).await,
        Purpose::Keys => keys::serve(core, from, stream).await,
        Purpose::Hide => tombstone::serve(core, stream).await,
        Purpose::Barrier => barrier::participant::serve(core, from, stream).await,
        Purpose::News => older::deletions::serve(core, from, stream).await,
        Purpose::Ask => ask::serve(core, stream).await,
        Purpose::Clock => standing::serve(core, stream).await,
        Purpose::Invite => invitations::serve(core, from, stream).await,
        Purpose::Ping => Ok(()),
        Purpose::Trunk => trunk::grant(&mesh.trunks, own_tcp_port(core), from, stream).await,
        Purpose::Relay | Purpose::Copy | Purpose::Home | Purpose::Throttle => {
            mesh.handlers.dispatch(from, purpose, stream.into());
            Ok(())
        }
    };
    if let Err(error) = outcome {
        tracing::debug!("a stream from {from} broke off: {error}");
    }
}

/// The port for clients, if peers reach it at this node's gossip address.
fn own_tcp_port(core: &Core) -> Option<u16> {
    let about = core.view().member(core.id())?.about.clone()?;
    about.tcp_at_gossip.then_some(about.tcp_port)
}

/// Bind both sockets on the background runtime, which polls them.
async fn bind(config: &Config, env: &Env) -> Result<Option<Bound>, MeshError> {
    let mesh = &config.mesh;
    let Some(wanted) = mesh.gossip_address else { return Ok(None) };
    let protected = mesh.secret.is_some() || keys::are_saved(env, &config.data_path).await;
    let local = wanted.ip().is_loopback() && mesh.mesh_address.ip().is_loopback();
    if !protected && !local {
        return Err(MeshError::Unprotected { address: wanted });
    }
    let (gossip, gossip_port) =
        bind_some(env, &*env.gossip(), "gossip-address", wanted, mesh.any_port).await?;
    if wanted.port() != 0 && wanted.port() != gossip_port {
        tracing::info!(
            "UDP {wanted} is taken; this node takes a free port instead. Name another --gossip-address if others are \
             to join it"
        );
    }
    let (quic, mesh_port) =
        bind_some(env, &*env.background, "mesh-address", mesh.mesh_address, mesh.any_port).await?;
    let ip = mesh.announced_ip.unwrap_or(wanted.ip());
    Ok(Some(Bound {
        gossip,
        quic,
        gossip_address: SocketAddr::new(ip, gossip_port),
        mesh_address: SocketAddr::new(ip, mesh_port),
    }))
}

/// Bind `address`, or a free port if `address` is taken and `any_port` is set.
async fn bind_some(
    env: &Env,
    thread: &dyn Spawn,
    flag: &'static str,
    mut address: SocketAddr,
    any_port: bool,
) -> Result<(Arc<dyn quinn::AsyncUdpSocket>, u16), MeshError> {
    let bind = async |address| {
        let net = Arc::clone(&env.net);
        thread.run(async move { net.bind_udp(address).await }).await.flatten()
    };
    let mut socket = bind(address).await;
    if any_port && socket.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse) {
        address.set_port(0);
        socket = bind(address).await;
    }
    let named = socket.and_then(|socket| Ok((socket.local_addr()?.port(), socket)));
    let (port, socket) = named.map_err(|error| MeshError::Bind { flag, address, error })?;
    Ok((socket, port))
}

async fn read(
    env: &Env,
    dir: &Path,
    file: &'static str,
    max: usize,
) -> Result<Option<bytes::Bytes>, MeshError> {
    let content = env.disk.salvage_small(dir, file, max).await;
    content.map_err(|error| MeshError::Saved { file, dir: dir.to_owned(), error })
}

/// What this node announces about itself.
fn about(opening: &Opening<'_>, peer: Peer) -> About {
    let Opening { config, tcp, http, .. } = opening;
    let ip = peer.gossip.ip();
    let broadcast_addresses = address::for_clients(config, ip, tcp.ip());
    About {
        broadcast_addresses,
        hostname: config.hostname.clone(),
        tcp_port: match config.role {
            Role::Node if config.sockets.tcp.is_some() => {
                config.broadcast_tcp_port.unwrap_or(Sockets::NO_PORT)
            }
            Role::Node => config.broadcast_tcp_port.unwrap_or(tcp.port()),
            Role::Lookup => 0,
        },
        http_port: config.broadcast_http_port.unwrap_or(http.map_or(0, |http| http.port())),
        version: config.mesh.version.clone(),
        topology_zone: config.topology_zone.clone(),
        topology_region: config.topology_region.clone(),
        draining: false,
        tcp_at_gossip: config.role == Role::Node
            && config.broadcast_tcp_port.is_none()
            && config.sockets.tcp.is_none()
            && (tcp.ip().is_unspecified() || tcp.ip() == ip),
        registrants: Vec::new(),
        registered_from: None,
    }
}
