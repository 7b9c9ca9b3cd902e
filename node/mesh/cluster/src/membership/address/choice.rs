//! Which of its host's addresses a node announces. This only reads the routing table, and sends nothing.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use bruit_config::Config;
use bruit_env::Net;
use bruit_gossip::BoundaryId;
use tokio::time::Instant;

/// Documentation addresses (RFC 5737, RFC 3849): the route to them is the default route.
const WORLD: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1))];

/// Why an address is announced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Basis {
    /// The settings name it.
    Given,
    /// It leads to a seed.
    Seed,
    /// It leads to a member, or it has the default route and there are no seeds.
    Route,
    /// The host has it, but it may be a container bridge's.
    Guess,
    /// The host has none that is of use. This one may be another node's by now, so gossip is silent.
    Placeholder,
}

/// What the settings say about the address.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Wanted {
    /// That of `--gossip-address`. A wildcard only says which family comes first.
    pub(crate) bound: IpAddr,
    /// The first IP address in `--broadcast-address`.
    pub(crate) named: Option<IpAddr>,
    has_seeds: bool,
}

/// Where the mesh is, as far as a node knows.
#[derive(Default)]
pub(crate) struct Destinations {
    pub(crate) seeds: Vec<IpAddr>,
    pub(crate) members: Vec<IpAddr>,
    /// The node's address so far, which is kept among equals.
    pub(crate) own: Option<IpAddr>,
}

/// A creation, and when its request came.
pub(crate) type Requested = (BoundaryId, Instant);

/// The address for one start of a node.
#[derive(Debug, Clone, Copy)]
pub struct Choice {
    pub ip: IpAddr,
    /// Whether this process has run the node at another address before.
    pub is_change: bool,
    /// The first channel that was lately created there.
    pub(crate) first_request: Option<Requested>,
    pub(crate) basis: Basis,
    pub(crate) wanted: Wanted,
}

impl Choice {
    /// Whether the address tells this host from others.
    pub const fn is_certain(&self) -> bool {
        !matches!(self.basis, Basis::Guess | Basis::Placeholder)
    }

    /// Whether the node starts without an address.
    pub const fn is_placeholder(&self) -> bool {
        matches!(self.basis, Basis::Placeholder)
    }

    /// Set what the node binds and announces.
    pub fn apply(&self, config: &mut Config) {
        let mesh = &mut config.mesh;
        let Some(gossip) = &mut mesh.gossip_address else { return };
        if gossip.ip().is_unspecified() {
            // The wildcard follows the family, so the default works in IPv6-only networks too.
            let any =
                if self.ip.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
            gossip.set_ip(any);
            if mesh.mesh_address.ip().is_unspecified() {
                mesh.mesh_address.set_ip(any);
            }
            mesh.announced_ip = Some(self.ip);
        } else if self.is_placeholder() {
            *gossip = SocketAddr::new(self.ip, 0);
            mesh.mesh_address = *gossip;
        }
    }
}

impl Wanted {
    pub(crate) fn of(config: &Config) -> Self {
        Self {
            bound: config.mesh.gossip_address.map_or(Ipv4Addr::LOCALHOST.into(), |it| it.ip()),
            named: config.broadcast_addresses.iter().find_map(|address| address.parse().ok()),
            has_seeds: config.mesh.has_seeds(),
        }
    }

    pub(crate) const fn prefers(self, ip: IpAddr) -> bool {
        ip.is_ipv4() == self.bound.is_ipv4()
    }

    pub(crate) const fn take(self, ip: IpAddr, basis: Basis) -> Choice {
        Choice { ip, is_change: false, first_request: None, basis, wanted: self }
    }

    /// The address, if the settings leave no choice.
    pub(crate) fn given(self) -> Option<Choice> {
        let ip = if self.bound.is_unspecified() { self.named? } else { self.bound };
        self.prefers(ip).then(|| self.take(ip, Basis::Given))
    }

    /// The best address that the host has now.
    pub(crate) fn choose(self, net: &dyn Net, known: &Destinations) -> Option<Choice> {
        let of_other_family = || match self.in_family(net, known, false) {
            Some(found) => Some(Choice { ip: self.named.unwrap_or(found.ip), ..found }),
            None if known.seeds.is_empty() && known.members.is_empty() => {
                Some(self.take(self.named?, Basis::Guess))
            }
            None => None,
        };
        self.given().or_else(|| self.in_family(net, known, true)).or_else(of_other_family)
    }

    fn in_family(self, net: &dyn Net, known: &Destinations, is_preferred: bool) -> Option<Choice> {
        let fits = |ip: &IpAddr| self.prefers(*ip) == is_preferred;
        let sources =
            |to: &[IpAddr]| Vec::from_iter(to.iter().copied().filter(fits).filter_map(|to| source(net, to)));
        let own_among = |sources: &[IpAddr]| known.own.filter(|own| sources.contains(own));

        let to_seeds = sources(&known.seeds);
        if let Some(ip) = own_among(&to_seeds).or(to_seeds.first().copied()) {
            return Some(self.take(ip, Basis::Seed));
        }
        // A mesh has one family. Seeds say which, also while it is being changed.
        if !known.seeds.is_empty() && !known.seeds.iter().any(fits) {
            return None;
        }
        let to_members = sources(&known.members);
        if let Some(ip) = own_among(&to_members) {
            return Some(self.take(ip, Basis::Route));
        }

        // Until a known node has a route, any address that this host has belongs to some other network.
        let awaits_members =
            if is_preferred { known.members.iter().any(fits) } else { !known.members.is_empty() };
        if to_members.is_empty() && (awaits_members || !known.seeds.is_empty()) {
            return None;
        }
        if let Some(&ip) = sources(&WORLD).first().or(to_members.first()) {
            let is_certain = to_members.contains(&ip) || !self.has_seeds;
            return Some(self.take(ip, if is_certain { Basis::Route } else { Basis::Guess }));
        }
        let mut all = net.interfaces().into_iter().filter(fits);
        all.next().filter(|_| all.next().is_none()).map(|only| self.take(only, Basis::Guess))
    }
}

/// The address from which packets to a host would leave.
pub(crate) fn source(net: &dyn Net, to: IpAddr) -> Option<IpAddr> {
    net.route(SocketAddr::new(to, 9)).ok().filter(|ip| !ip.is_unspecified())
}

/// Whether the system says that it does not have this address.
pub(crate) async fn is_missing(net: &dyn Net, ip: IpAddr) -> bool {
    let bound = net.bind_udp(SocketAddr::new(ip, 0)).await;
    bound.is_err_and(|error| error.kind() == std::io::ErrorKind::AddrNotAvailable)
}
