//! Chooses the address again while the node has none, has lost its own, reaches nobody from it, or is not reached there.

use std::{
    net::{IpAddr, SocketAddr},
    sync::atomic::Ordering::Relaxed,
    time::Duration,
};

use tokio::time::sleep;

use super::choice::{Basis, Choice, Destinations, is_missing, source};
use crate::{
    core::Core,
    membership::{Membership, seeds},
};

/// How often to look at the host's addresses and routes.
const CHECK: Duration = Duration::from_secs(1);
/// How long the preferred address family may lag behind the other one while the network comes up.
const SETTLE: Duration = Duration::from_secs(10);

/// See [`Members::better_address`](crate::Members::better_address).
pub(crate) async fn better_address(membership: &Membership, mut current: Choice) -> Choice {
    let (net, wanted) = (&*membership.core.env.net, current.wanted);
    if current.basis == Basis::Given {
        return std::future::pending().await;
    }
    if let Some(given) = wanted.given() {
        while is_missing(net, given.ip).await {
            sleep(CHECK).await;
        }
        return Choice { is_change: true, ..given };
    }

    // Not every usable address is listed among the interfaces.
    let mut was_listed = net.interfaces().contains(&current.ip);
    let mut lag = Duration::ZERO;
    loop {
        membership.core.env.tick(CHECK).await;
        if let Some(ip) = called_address(&membership.core, current) {
            tracing::warn!("other nodes call this one at {ip}, and do not reach it at {}", current.ip);
            return Choice { is_change: true, ..wanted.take(ip, Basis::Route) };
        }
        let is_listed = net.interfaces().contains(&current.ip);
        was_listed |= is_listed;
        match choose_again(membership, current, was_listed && !is_listed) {
            Some(best) if best.ip == current.ip => {
                current = best;
                if membership.lacks_address.swap(false, Relaxed) {
                    tracing::info!("this host has its address {} again", best.ip);
                    membership.core.saves.ask();
                }
            }
            Some(best) => {
                let keeps_family = !current.is_placeholder() && best.ip.is_ipv4() == current.ip.is_ipv4();
                if wanted.prefers(best.ip) || keeps_family || lag >= SETTLE {
                    return Choice { is_change: true, ..best };
                }
                lag += CHECK;
            }
            None => lag = Duration::ZERO,
        }
    }
}

/// The address at which others call this node, if that is its host's own and they do not reach the announced one.
///
/// Without a seed, the default route has decided. That may lead to a NAT, while another network joins the hosts.
fn called_address(core: &Core, current: Choice) -> Option<IpAddr> {
    let now = core.now();
    let calls = core.state.lock().mesh.calls_elsewhere(now)?;
    let ip = source(&*core.env.net, calls.caller.ip()).filter(|ip| *ip == calls.called.ip())?;
    // The address that leads to a seed would be chosen again whenever the node is alone.
    let is_open = current.basis != Basis::Seed && current.wanted.named.is_none();
    (is_open && ip != current.ip && ip.is_ipv4() == current.ip.is_ipv4()).then_some(ip)
}

/// The best address, if there is a reason to take it.
fn choose_again(membership: &Membership, current: Choice, is_lost: bool) -> Option<Choice> {
    let has_none = is_lost || current.is_placeholder();
    if !has_none && (!seeds::is_alone(&membership.core) || membership.has_left()) {
        return None;
    }

    let round = membership.seeds.last_round()?;
    // If the whole mesh has new addresses, only a node that calls shows where it is.
    let caller = *membership.last_caller.lock();
    let members = round.members.iter().chain(&caller).map(SocketAddr::ip);
    let known = Destinations {
        seeds: round.seeds.iter().map(SocketAddr::ip).collect(),
        members: members.filter(|ip| !ip.is_loopback()).collect(),
        own: Some(current.ip),
    };
    let best = current.wanted.choose(&*membership.core.env.net, &known)?;

    // Each change closes the clients' connections, so a name server that comes and goes must not cause any.
    let is_better = best.basis == Basis::Seed || (best.is_certain() && !current.is_certain());
    Some(best).filter(|_| current.is_placeholder() || ((is_lost || is_better) && !best.ip.is_loopback()))
}
