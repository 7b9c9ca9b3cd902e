//! Finds out why a node that is alone does not reach its mesh.
//!
//! A hello is answered at the address that its sender announces, and a question for a node's identity at the one that it came
//! from. So if only the question gets a response, the announced address is at fault. If neither does, TCP tells a closed UDP
//! port from a host that is gone.

use std::{
    io::ErrorKind,
    net::SocketAddr,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use bruit_gossip::{CallsElsewhere, MemberState, NodeId, Sealer};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::{
    Membership,
    address::source,
    original::identity_at,
    seeds::{self, Round},
};
use crate::{core::Core, transport::socket::Datagrams};

/// The pause between two examinations: at first, and once they agree.
const SOON: Duration = Duration::from_secs(2);
const LATER: Duration = Duration::from_secs(15);
const CONNECT: Duration = Duration::from_secs(2);
/// How many nodes one examination tries.
const TRIED: usize = 4;
/// The port for clients of a node that has not told its own.
const USUAL_TCP_PORT: u16 = 4150;

/// What an attempt to reach a node has shown. Later ones say more.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Evidence {
    NoRoute,
    Silence,
    RefusesTcp(u16),
    AcceptsTcp(u16),
    RespondsToSender,
}

/// Why a node does not reach its mesh.
#[derive(Debug, Clone)]
pub struct Obstacle {
    /// Whole sentences.
    pub says: String,
    /// Whether it says more than that the others are down: one was seen to run, or the way to this node's seeds is dead.
    pub blames_network: bool,
    pub since: Instant,
}

/// What [`run`] has found last.
pub(crate) type Latest = Mutex<Option<Obstacle>>;

/// See [`Members::obstacle`](crate::Members::obstacle).
pub(crate) fn current(membership: &Membership) -> Option<Obstacle> {
    let core = &membership.core;
    if !seeds::is_alone(core) || membership.has_left() {
        return None;
    }
    let local = |says| Obstacle { says, blames_network: false, since: core.instant(Duration::ZERO) };
    if membership.lacks_address.load(Relaxed) {
        return Some(local("Its host has no address with a route to them.".to_owned()));
    }
    // The tests of the network get no response from such a node, and would blame a firewall.
    if let Some(refusal) = core.turned_away() {
        let (says, since) = (format!("It {refusal}"), core.instant(refusal.since));
        return Some(Obstacle { says, blames_network: true, since });
    }
    let found = membership.obstacle.lock().clone();
    found.or_else(|| {
        Some(local(format!("It cannot resolve {}.", membership.seeds.last_round()?.unresolved.as_ref()?)))
    })
}

/// See [`Members::wrong_address`](crate::Members::wrong_address).
pub(crate) fn wrong_address(core: &Core) -> Option<(Duration, String)> {
    let now = core.now();
    let CallsElsewhere { caller, called, first, .. } = core.state.lock().mesh.calls_elsewhere(now)?;
    let says = format!(
        "announces {}, where nothing arrives, while {} calls it at {called}. It is behind NAT or has several networks: set \
         --broadcast-address to the IP address at which other nodes reach it, and forward its UDP ports unchanged.",
        core.me.gossip,
        caller.ip()
    );
    Some((now.elapsed.saturating_sub(first), says))
}

/// Examine the network whenever the node is alone, and log it if others do not reach its address.
pub(crate) async fn run(membership: Arc<Membership>) {
    let core = &membership.core;
    let (mut stranger, mut before, mut pause) = (None, None, SOON);
    // One that has lost its carrier is no longer listed.
    let had_interface = !core.env.net.interfaces().is_empty();
    loop {
        let received = core.traffic.lock().packets_in;
        core.env.tick(pause).await;
        if let Some((_, says)) = wrong_address(core) {
            core.state.lock().dropped.note_wrong_address(&says);
        }

        let mut found = None;
        let round = membership.seeds.last_round().unwrap_or_default();
        let has_seeds = round.unresolved.is_some() || round.seeds.iter().any(|at| *at != core.me.gossip);
        for target in targets(&membership, &round, had_interface) {
            found = found.max(examine(core, &mut stranger, target).await.map(|evidence| (evidence, target)));
        }
        // Whatever keeps the node out then, packets do reach it.
        let has_received = core.traffic.lock().packets_in > received;
        found.take_if(|(evidence, _)| has_received && *evidence == Evidence::RespondsToSender);

        // A node that is just starting shows each of these for a moment.
        let is_repeated = std::mem::replace(&mut before, found).map(|it| it.0) == found.map(|it| it.0);
        let has_joined = membership.has_joined();
        let mut obstacle = membership.obstacle.lock();
        let since = obstacle.as_ref().map_or_else(Instant::now, |it| it.since);
        *obstacle = found.filter(|_| is_repeated).map(|(evidence, target)| Obstacle {
            says: evidence.explain(target, core.me.gossip, has_joined),
            blames_network: match evidence {
                Evidence::AcceptsTcp(_) | Evidence::RespondsToSender => true,
                Evidence::NoRoute | Evidence::Silence => has_seeds,
                Evidence::RefusesTcp(_) => false,
            },
            since,
        });
        pause = if obstacle.is_some() { LATER } else { SOON };
    }
}

/// The nodes on other hosts that should respond, if there is cause and a way to ask them.
fn targets(membership: &Membership, round: &Round, had_interface: bool) -> Vec<SocketAddr> {
    let core = &membership.core;
    let view = core.view();
    let is_cut_off =
        seeds::is_alone(core) && !membership.has_left() && !membership.lacks_address.load(Relaxed);
    if !is_cut_off || (!had_interface && core.env.net.interfaces().is_empty()) {
        return Vec::new();
    }
    let has_left = |at| view.members().iter().any(|it| it.peer.gossip == at && it.state == MemberState::Left);
    let all = round.seeds.iter().chain(round.members.difference(&round.seeds)).copied();
    let others = all.filter(|at| *at != core.me.gossip && !at.ip().is_loopback() && !has_left(*at));
    others.filter(|at| at.is_ipv4() == core.me.gossip.is_ipv4()).take(TRIED).collect()
}

/// Try to reach a node, as a `stranger` that it does not take for a member. Peers remember each sender, so there is only one.
async fn examine(core: &Core, stranger: &mut Option<Sealer>, target: SocketAddr) -> Option<Evidence> {
    let env = &core.env;
    if source(&*env.net, target.ip()).is_none() {
        return Some(Evidence::NoRoute);
    }

    let keyring = core.state.lock().keyring.clone();
    let sealer = stranger.get_or_insert_with(|| {
        let id = NodeId::new(u64::from_le_bytes(env.random()));
        Sealer::new(&core.config.cluster_name, &keyring, id, 1, u32::from_le_bytes(env.random()))
    });
    sealer.set_keyring(&keyring);
    let socket = env.net.bind_udp(SocketAddr::new(core.config.gossip_address?.ip(), 0)).await.ok()?;
    let nonce = u32::from_le_bytes(env.random());
    if let Some(node) = identity_at(target, nonce, &mut Datagrams::new(socket), sealer).await {
        return (node != core.id()).then_some(Evidence::RespondsToSender);
    }

    let view = core.view();
    let about = view.members().iter().find(|it| it.peer.gossip == target).and_then(|it| it.about.as_ref());
    let port = about.filter(|it| it.tcp_at_gossip).map_or(USUAL_TCP_PORT, |it| it.tcp_port);
    Some(match timeout(CONNECT, env.net.connect(SocketAddr::new(target.ip(), port))).await {
        Ok(Ok(_)) => Evidence::AcceptsTcp(port),
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => Evidence::RefusesTcp(port),
        _ => Evidence::Silence,
    })
}

impl Evidence {
    fn explain(self, target: SocketAddr, announced: SocketAddr, has_joined: bool) -> String {
        let (host, udp) = (target.ip(), target.port());
        // A node ignores what it cannot open, so the two look alike. But a secret that has worked since the start is likely right.
        let causes = match has_joined {
            true => {
                "a firewall drops UDP, unless `bruit doctor` on that host names another secret or --cluster-name"
            }
            false => {
                "the two have different secrets or cluster names. If `bruit doctor` on that host does not say so, a firewall drops UDP"
            }
        };
        match self {
            Self::NoRoute => format!("Its host has no route to {host}."),
            Self::Silence => format!("Nothing comes back from {host}: that host is down or cut off."),
            Self::RefusesTcp(tcp) => format!(
                "{host} refuses TCP on port {tcp}, and does not respond on UDP port {udp}. If a node runs there, then {causes}."
            ),
            // Clients are served in both families, but a node that is told nothing gossips over IPv4.
            Self::AcceptsTcp(tcp) if host.is_ipv6() && !has_joined => format!(
                "{host} accepts TCP on port {tcp}, but does not respond on UDP port {udp}. If that host has IPv4 too, start its \
                 node with --gossip-address '[::]:{udp}'. Otherwise {causes}."
            ),
            Self::AcceptsTcp(tcp) => format!(
                "{host} accepts TCP on port {tcp}, but does not respond on UDP port {udp}. Probably {causes}."
            ),
            Self::RespondsToSender => format!(
                "{target} responds over UDP, but nothing arrives at {announced}, which this node announces. It is behind \
                 NAT or a firewall: forward its two UDP ports unchanged, and set --broadcast-address to the outer address."
            ),
        }
    }
}
