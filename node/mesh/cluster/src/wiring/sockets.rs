//! Binds the sockets for gossip and QUIC.

use std::{io, net::SocketAddr, sync::Arc};

use bruit_config::Config;
use bruit_env::{Env, Spawn};

use super::error::MeshError;
use crate::membership::keys;

/// The sockets of a mesh that is on.
pub(super) struct Bound {
    pub(super) gossip: Arc<dyn quinn::AsyncUdpSocket>,
    pub(super) quic: Arc<dyn quinn::AsyncUdpSocket>,
    /// The addresses under which others reach the sockets.
    pub(super) gossip_address: SocketAddr,
    pub(super) mesh_address: SocketAddr,
}

/// Bind both sockets on the background runtime, which polls them.
pub(super) async fn bind(config: &Config, env: &Env) -> Result<Option<Bound>, MeshError> {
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
