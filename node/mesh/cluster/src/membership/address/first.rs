//! The address with which a process starts. Local publishers wait for this, so it does not wait for the network.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::Duration,
};

use bruit_config::Config;
use bruit_env::Env;
use tokio::time::timeout;

use super::choice::{Basis, Choice, Destinations, Wanted, is_missing, source};
use crate::membership::{
    discovery,
    peers::Peers,
    seeds::{self, GOSSIP_PORT},
};

/// How long a start waits for name servers and lists of seeds. What comes later can still [change](super::change) the address.
const SEEDS_WAIT: Duration = Duration::from_secs(2);

/// Choose the address to start with, or a placeholder.
pub async fn first_address(config: &Config, env: &Env) -> Choice {
    let wanted = Wanted::of(config);
    let can_be_missing = !wanted.bound.is_unspecified() && !wanted.bound.is_loopback();
    let given = wanted.given();
    if let Some(given) = given
        && !(can_be_missing && is_missing(&*env.net, wanted.bound).await)
    {
        return given;
    }

    let saved = Peers::read(env, &config.data_path).await.unwrap_or_default();
    let (own, loopback) = (saved.own.map(|own| own.ip()), Ipv4Addr::LOCALHOST.into());
    if let Some(given) = given {
        // Otherwise it is more likely a mistake, which the start reports.
        let is_late = own == Some(given.ip) || env.net.interfaces().is_empty();
        return if is_late { wanted.take(loopback, Basis::Placeholder) } else { given };
    }

    let members = saved.members.keys().map(SocketAddr::ip).filter(|ip| !ip.is_loopback()).collect();
    let mut known = Destinations { seeds: Vec::new(), members, own };
    let _ = timeout(SEEDS_WAIT, resolve_seeds(config, env, &mut known.seeds)).await;
    // Most hosts get their last address again, and the node then joins without closing a connection.
    let Some(chosen) = wanted.choose(&*env.net, &known) else {
        return wanted.take(own.unwrap_or(loopback), Basis::Placeholder);
    };
    // That may well be meant, so it is no warning.
    if let Some(named) = wanted.named.filter(|named| named.is_ipv4() != chosen.ip.is_ipv4()) {
        let (ip, any) = (chosen.ip, if named.is_ipv4() { "0.0.0.0" } else { "[::]" });
        let port = config.mesh.gossip_address.map_or(GOSSIP_PORT, |it| it.port());
        tracing::info!(
            "only clients are told {named}, and other nodes have to join {ip}: --gossip-address '{any}:{port}' changes that"
        );
    }
    chosen
}

/// Add the seeds' addresses to `found`, until one of the preferred family has a route.
async fn resolve_seeds(config: &Config, env: &Env, found: &mut Vec<IpAddr>) {
    let wanted = Wanted::of(config);
    let (mut names, mut lists) = (config.mesh.join.clone(), config.mesh.seed_sources.iter());
    loop {
        for name in &names {
            let resolved = seeds::resolve(env, name).await.unwrap_or_default();
            let ips = Vec::from_iter(seeds::routable(name, &resolved).iter().map(SocketAddr::ip));
            found.extend(&ips);
            if ips.into_iter().any(|ip| wanted.prefers(ip) && source(&*env.net, ip).is_some()) {
                return;
            }
        }
        let Some(list) = lists.next() else { return };
        names = Vec::from_iter(discovery::list(env, list, GOSSIP_PORT).await.unwrap_or_default());
    }
}
