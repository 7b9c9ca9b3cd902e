//! Puts the parts together: binds the [`sockets`], reads what was saved, and goes on to [`spawning`] the tasks.

pub(crate) mod error;
mod sockets;
mod spawning;
mod streams;

use std::{
    net::SocketAddr,
    path::Path,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use bruit_broker::Broker;
use bruit_config::{Config, Role, Sockets};
use bruit_env::{Env, exit::Exiting};
use bruit_gossip::{About, Identity, Keyring, Mesh, Peer, Sealer, Setup};
use tokio::{sync::oneshot, time::Instant};

use self::{error::MeshError, sockets::Bound};
use crate::{
    changes::{Changes, cancellations, defaults, late_policies::LATE_FILES},
    core::{self, Core, Dropped, Machine},
    handle::MeshHandle,
    membership::{
        Membership,
        address::{self, Choice},
        keys, original,
        peers::{self, Peers},
        renewal::Renewal,
    },
    tasks::{saved, standing},
    transport::{bulk::Handlers, quic::Pool, socket::Datagrams, tls, trunk::Trunks},
    unused::Unused,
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

/// Bind the sockets and start the tasks. On `exit`, the node leaves the mesh and the tasks end.
///
/// `choice` is the address that was applied to the settings, and `previous_generation` the one in which the node has last used its
/// data directory.
///
/// # Errors
/// An address, a key or a file cannot be used.
#[bruit_env::compiled_once]
pub async fn start(
    opening: Opening<'_>,
    choice: Option<Choice>,
    previous_generation: Option<u64>,
    exit: &Exiting,
) -> Result<Started, MeshError> {
    let Opening { config, env, identity, broker, .. } = opening;
    let began = Instant::now();
    let (dir, me) = (&config.data_path, identity.id);

    let bound = sockets::bind(config, env).await?;
    let keyring = match &bound {
        Some(_) => keys::load(env, dir, &config.mesh).await?,
        None => Keyring::open(),
    };
    let peer = own_peer(identity, bound.as_ref());

    let mut remembered =
        Peers::parse(&read(env, dir, peers::PEERS, peers::PEERS_MAX).await?.unwrap_or_default());
    if let Some(bound) = &bound {
        arrive(&opening, choice, bound, &keyring, &mut remembered).await?;
    }
    if bound.is_some() && (config.mesh.has_seeds() || !remembered.awaited.is_empty()) {
        let is_empty = broker.topics().next().is_none();
        remembered.begin_to_look(is_empty, env, dir).await;
    }

    let ready = bound.as_ref().map(|bound| MeshReady {
        gossip: bound.gossip_address,
        mesh: bound.mesh_address,
        cluster: config.mesh.cluster_name.clone(),
        sealed: !keyring.is_open(),
    });
    let about = about(&opening, peer);
    let broadcast_addresses = about.broadcast_addresses.clone();

    let renewal = Renewal::open(config.mesh.pki.as_ref(), env).await;
    let pool = match &bound {
        Some(bound) => Some(open_pool(&opening, bound, &keyring).await?),
        None => None,
    };

    let names = read(env, dir, saved::CATALOGUE, saved::CATALOGUE_MAX).await?;
    let notes = read(env, dir, saved::NOTES, saved::CATALOGUE_MAX).await?;
    let [routes, drops] = LATE_FILES.map(|file| read(env, dir, file, saved::CATALOGUE_MAX));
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
    let mesh = Mesh::new(setup, core::now(env, began)).widening_defaults(defaults::widen);
    let state = Machine {
        probation: pool
            .as_ref()
            .and_then(|_| remembered.probation(&config.mesh.cluster_name, &keyring, &mesh)),
        turned_away: None,
        mesh,
        sealer: Sealer::new(&config.mesh.cluster_name, &keyring, me, identity.generation, salt),
        keyring,
        dropped: Dropped::default(),
        clones: core::Clones::new(&config.hostname, remembered.member_since),
    };

    let joining = remembered.joining(&config.mesh, core::now(env, began));
    let core = Arc::new(Core::new(env, config, broker, peer, pool, state, began));
    core.with_mesh(|mesh, now| mesh.announce_pushes(now, crate::changes::pushes::patterns(config)));
    cancellations::restore(&core).await;

    let handle = handle_of(Membership::new(core, joining, &remembered, previous_generation, renewal));
    handle.changes.agenda.lock().requests.inherited = choice.and_then(|it| it.first_request);
    handle.membership.lacks_address.store(choice.is_some_and(|it| it.is_placeholder()), Relaxed);
    if let Some(renewal) = handle.membership.renewal.clone() {
        env.spawn_until(exit, renewal.follow(Arc::clone(&handle.core), config.reload.clone()));
    }
    if opening.retired {
        handle.members().leave(false);
    }
    let socket = bound.map(|bound| Datagrams::new(bound.gossip));
    standing::start(&handle.changes, &remembered, exit);
    let ended = spawning::spawn(&handle, socket, remembered, [routes.as_deref(), drops.as_deref()], exit);
    Ok(Started { handle, ready, broadcast_addresses, ended })
}

/// This node, as its peers know it.
fn own_peer(identity: Identity, bound: Option<&Bound>) -> Peer {
    let nowhere = SocketAddr::from(([127, 0, 0, 1], 0));
    Peer {
        id: identity.id,
        generation: identity.generation,
        renewal: 0,
        gossip: bound.map_or(nowhere, |bound| bound.gossip_address),
        mesh_port: bound.map_or(0, |bound| bound.mesh_address.port()),
    }
}

async fn open_pool(opening: &Opening<'_>, bound: &Bound, keyring: &Keyring) -> Result<Arc<Pool>, MeshError> {
    let Opening { config, env, identity, .. } = *opening;
    let certificates = tls::build(&config.mesh, keyring, identity.id, env).await?;
    let quic = Arc::clone(&bound.quic);
    let reset_key =
        keyring.used().derive(&config.mesh.cluster_name, &format!("QUIC resets of {}", identity.id));
    let pool = Pool::new(env, quic, config.mesh.cluster_name.clone(), identity.id, certificates, &reset_key);
    let wrong = |error| MeshError::Bind { flag: "mesh-address", address: bound.mesh_address, error };
    pool.map_err(wrong)
}

fn handle_of(membership: Membership) -> MeshHandle {
    let (core, membership) = (Arc::clone(&membership.core), Arc::new(membership));
    let changes = Arc::new(Changes::new(&membership));
    let unused = Arc::new(Unused::new(&changes));

    let handlers = Arc::<Handlers>::default();
    let trunks = Trunks::new(
        core.env.clone(),
        &core.config,
        core.pool.clone(),
        Arc::clone(&handlers),
        Arc::clone(&core.hosts),
    );
    MeshHandle {
        core,
        membership,
        changes,
        unused,
        trunks: Arc::new(trunks),
        handlers,
        refusals: Arc::default(),
    }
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
