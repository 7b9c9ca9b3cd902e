//! The address under which other nodes reach this one.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use bruit_config::Config;
use bruit_env::Env;

use super::MeshError;

/// Documentation addresses (RFC 5737, RFC 3849): the route to them is the default route.
const WORLD_V4: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
const WORLD_V6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1);

/// Find the IP address to announce for a node bound to `bound`. If `bound` is a wildcard address, announce the
/// first IP address among the `--broadcast-address` values. Without one, announce the source address of the route
/// to the first seed, or else of the default route.
///
/// # Errors
/// No route leads off this machine.
pub(super) async fn reachable(config: &Config, env: &Env, bound: SocketAddr) -> Result<IpAddr, MeshError> {
    if !bound.ip().is_unspecified() {
        return Ok(bound.ip());
    }
    let named = config.broadcast_addresses.iter().find_map(|address| address.parse::<IpAddr>().ok());
    if let Some(ip) = named.filter(|ip| ip.is_ipv4() == bound.is_ipv4()) {
        return Ok(ip);
    }
    for seed in &config.mesh.join {
        let Ok(addresses) = super::seeds::resolve(env, seed).await else { continue };
        let routes = addresses.iter().filter(|seed| seed.is_ipv4() == bound.is_ipv4());
        if let Some(ip) = routes.filter_map(|seed| env.net.route(*seed).ok()).find(|ip| !ip.is_unspecified())
        {
            return Ok(ip);
        }
    }
    let world: IpAddr = if bound.is_ipv4() { WORLD_V4.into() } else { WORLD_V6.into() };
    let route = env.net.route(SocketAddr::new(world, 9));
    route.map_err(|error| MeshError::NoAddress { address: bound, error })
}
