//! The addresses under which other nodes and clients reach this one.

mod change;
mod choice;
mod first;

use std::net::IpAddr;

use bruit_config::{Config, Role};
use bruit_gossip::About;

pub(crate) use self::{
    change::better_address,
    choice::{Requested, source},
};
pub use self::{choice::Choice, first::first_address};

/// The names or addresses to tell clients, for a node that is at `mesh` for its peers and listens for clients at `tcp`.
pub(crate) fn for_clients(config: &Config, mesh: IpAddr, tcp: IpAddr) -> Vec<String> {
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
