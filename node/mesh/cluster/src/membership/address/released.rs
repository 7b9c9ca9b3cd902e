//! What releases up to 0.4.0 have offered to programs that put a node together themselves.

use std::{net::IpAddr, time::Duration};

use bruit_config::Config;
use bruit_env::Env;
use tokio::time::sleep;

use super::first::first_address;

const RETRY: Duration = Duration::from_secs(1);

/// If the node gossips on a wildcard address, choose the address to announce, waiting for the network if necessary.
pub async fn choose_address(config: &mut Config, env: &Env) {
    while has_wildcard(config) {
        let choice = first_address(config, env).await;
        if !choice.is_placeholder() {
            return choice.apply(config);
        }
        sleep(RETRY).await;
    }
}

/// Resolves with the machine's new address once it has lost the one that the node has `announced`, and which it chose by itself.
pub async fn address_change(config: &Config, env: &Env, announced: IpAddr) -> IpAddr {
    let is_here = || env.net.interfaces().contains(&announced);
    if !has_wildcard(config) || !is_here() {
        return std::future::pending().await;
    }
    loop {
        sleep(RETRY).await;
        if !is_here() {
            let new = first_address(config, env).await;
            if !new.is_placeholder() && new.ip != announced && !new.ip.is_loopback() {
                return new.ip;
            }
        }
    }
}

fn has_wildcard(config: &Config) -> bool {
    config.mesh.gossip_address.is_some_and(|bound| bound.ip().is_unspecified())
}
