//! The settings that tie a node to its simulated host.

use std::net::{Ipv4Addr, SocketAddr};

use bruit_gossip::Secret;
use bruit_node::{Config, Trusted};

use crate::machine::{GOSSIP_PORT, HTTP_PORT, MESH_PORT, TCP_PORT};

/// Return `config` with the name, the addresses and the data path of the host `name`, and the secret of all simulated
/// nodes. It joins nobody yet.
#[must_use]
pub fn placed(name: &str, mut config: Config) -> Config {
    // turmoil binds no other address but loopback.
    let any = |port| SocketAddr::from((Ipv4Addr::UNSPECIFIED, port));

    config.hostname = name.to_owned();
    config.data_path = "/data".into();
    config.tcp_address = any(TCP_PORT);
    config.http_address = Some(any(HTTP_PORT));
    config.broadcast_addresses.clear();
    config.broadcast_tcp_port = None;
    config.broadcast_http_port = None;

    // The simulation's other hosts are the test's own. With tokens, it is up to the test who needs none.
    if !config.auth.is_enabled() {
        config.auth.trust.get_or_insert(Trusted::ANY);
    }

    let mesh = &mut config.mesh;
    mesh.gossip_address = Some(any(GOSSIP_PORT));
    mesh.mesh_address = any(MESH_PORT);
    mesh.announced_ip = None;
    mesh.secret = Some(Secret::new([1; 32]));
    mesh.join.clear();
    mesh.seed_sources.clear();
    config
}
