//! The addresses under which other nodes and clients reach this one.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    time::Duration,
};

use bruit_config::{Config, Role};
use bruit_env::Env;
use bruit_gossip::About;
use bruit_wire::Endpoint;
use tokio::time::sleep;

use super::{discovery, seeds::GOSSIP_PORT};

/// Documentation addresses (RFC 5737, RFC 3849): the route to them is the default route.
const WORLD: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1))];
/// How often to look for a route while there is none.
const RETRY: Duration = Duration::from_millis(500);
/// How often to look whether the machine still has its address.
const CHECK: Duration = Duration::from_secs(2);
/// How long the preferred address family may lag behind the other one while the network comes up.
const SETTLE: Duration = Duration::from_secs(10);

/// If the node gossips on a wildcard address, choose the address to announce, waiting for the network if necessary.
/// The wildcard follows the family of that address, so the default works in IPv6-only networks too.
pub async fn choose_address(config: &mut Config, env: &Env) {
    let Some(bound) = config.mesh.gossip_address.filter(|bound| bound.ip().is_unspecified()) else { return };
    let ip = match find(config, env, bound).await {
        Some(ip) => ip,
        None => wait_for_network(config, env, bound).await,
    };
    let any = if ip.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    config.mesh.gossip_address = Some(SocketAddr::new(any, bound.port()));
    if config.mesh.mesh_address.ip().is_unspecified() {
        config.mesh.mesh_address.set_ip(any);
    }
    config.mesh.announced_ip = Some(ip);
}

/// Resolves with the machine's new address once it has lost the one that the node has `announced`, and which it chose by itself.
pub async fn address_change(config: &Config, env: &Env, announced: IpAddr) -> IpAddr {
    let is_here = || env.net.interfaces().contains(&announced);
    // An address behind NAT is never among the interfaces.
    let bound = config.mesh.gossip_address.filter(|bound| bound.ip().is_unspecified() && is_here());
    let Some(bound) = bound else { return std::future::pending().await };
    loop {
        sleep(CHECK).await;
        // While the machine has no network, the node goes on taking messages.
        if !is_here()
            && let Some(new) =
                find(config, env, bound).await.filter(|new| *new != announced && !new.is_loopback())
        {
            return new;
        }
    }
}

async fn wait_for_network(config: &Config, env: &Env, bound: SocketAddr) -> IpAddr {
    tracing::warn!(
        "waiting for the network: there is no route to other machines. If there will be none, name this machine's \
         address in --gossip-address"
    );
    let mut lag = Duration::ZERO;
    loop {
        sleep(RETRY).await;
        match find(config, env, bound).await {
            Some(ip) if ip.is_ipv4() == bound.is_ipv4() || lag >= SETTLE => return ip,
            Some(_) => lag += RETRY,
            None => {}
        }
    }
}

/// In order of preference: an IP address in `--broadcast-address`, the source of the route to a seed, the source of the
/// default route, and the machine's only address. The family of `bound` comes first.
async fn find(config: &Config, env: &Env, bound: SocketAddr) -> Option<IpAddr> {
    let is_preferred = |ip: &IpAddr| ip.is_ipv4() == bound.is_ipv4();
    let named = config.broadcast_addresses.iter().find_map(|address| address.parse::<IpAddr>().ok());
    if named.as_ref().is_some_and(is_preferred) {
        return named;
    }
    let route = |to: IpAddr| env.net.route(SocketAddr::new(to, 9)).ok().filter(|ip| !ip.is_unspecified());
    let mut seeds = Vec::new();
    let mut names = config.mesh.join.clone();
    for source in &config.mesh.seed_sources {
        names.extend(discovery::list(env, source, GOSSIP_PORT).await.unwrap_or_default());
    }
    for seed in &names {
        seeds.extend(addresses_of(seed, env).await);
        if let Some(ip) = seeds.iter().copied().filter(is_preferred).find_map(route) {
            return Some(ip);
        }
    }
    if !seeds.is_empty() {
        // Until a seed has a route, any address that this machine has belongs to some other network.
        return seeds.into_iter().find_map(route).map(|ip| named.unwrap_or(ip));
    }
    let interfaces = env.net.interfaces();
    let of_family = |preferred: bool| {
        let fits = |ip: &IpAddr| is_preferred(ip) == preferred;
        let mut own = interfaces.iter().copied().filter(fits);
        let only = own.next().filter(|_| own.next().is_none());
        WORLD.into_iter().filter(fits).find_map(route).or(only)
    };
    of_family(true).or(named).or_else(|| of_family(false))
}

/// Many distributions map a machine's own name to 127.0.1.1 or ::1, which other nodes cannot reach. So loopback
/// addresses count only where the seed was written as one.
async fn addresses_of(seed: &Endpoint, env: &Env) -> Vec<IpAddr> {
    let is_literal = seed.host().parse::<IpAddr>().is_ok() || seed.host().contains("localhost");
    let addresses = super::seeds::resolve(env, seed).await.unwrap_or_default();
    addresses.iter().map(SocketAddr::ip).filter(|ip| is_literal || !ip.is_loopback()).collect()
}

/// The names or addresses to tell clients, for a node that is at `mesh` for its peers and listens for clients at `tcp`.
pub(super) fn for_clients(config: &Config, mesh: IpAddr, tcp: IpAddr) -> Vec<String> {
    let is_direct =
        config.role == Role::Node && config.sockets.tcp.is_none() && config.broadcast_tcp_port.is_none();
    let ip = if is_direct && !tcp.is_unspecified() { tcp } else { mesh };
    match config.broadcast_addresses.as_slice() {
        // Announce only the hostname, as nsqd does to nsqlookupds. Consumers that ask both kinds of lookup would
        // take a node with two addresses for two nodes.
        [] if mesh.is_loopback() && !config.classic.lookupds.is_empty() => vec![config.hostname.clone()],
        // The IP address serves local clients whose resolver does not know the hostname.
        [] if mesh.is_loopback() => vec![config.hostname.clone(), ip.to_string()],
        // To other hosts, loopback would mean themselves. They may still reach HTTP.
        [] if ip.is_loopback() => vec![mesh.to_string(), ip.to_string()],
        [] => vec![ip.to_string()],
        given => given.to_vec(),
    }
}

/// Whether a node that is at `mesh` for its peers has announced that it listens for clients on loopback only.
#[must_use]
pub fn serves_own_host_only(about: &About, mesh: IpAddr) -> bool {
    let [first, second] = about.broadcast_addresses.as_slice() else { return false };
    !about.tcp_at_gossip
        && first.parse() == Ok(mesh)
        && second.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_told_where_the_node_listens() {
        let config = Config { hostname: "host".to_owned(), ..Config::default() };
        for (mesh, tcp, told, is_local) in [
            ("10.0.0.1", "0.0.0.0", &["10.0.0.1"][..], false),
            ("10.0.0.1", "192.168.0.1", &["192.168.0.1"], false),
            ("10.0.0.1", "127.0.0.1", &["10.0.0.1", "127.0.0.1"], true),
            ("127.0.0.1", "::", &["host", "127.0.0.1"], false),
            ("127.0.0.1", "10.0.0.1", &["host", "10.0.0.1"], false),
        ] {
            let mesh = mesh.parse().unwrap();
            let about = About {
                broadcast_addresses: for_clients(&config, mesh, tcp.parse().unwrap()),
                ..About::default()
            };
            assert_eq!(about.broadcast_addresses, told);
            assert_eq!(serves_own_host_only(&about, mesh), is_local, "{told:?}");
        }
    }
}
