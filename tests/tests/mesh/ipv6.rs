//! IPv6: clients that prefer it, and a mesh whose nodes reach each other over it.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
};

use bruit_tests::{Client, Http, Mesh, Options};

const ADDRESSES: [&str; 4] = ["tcp", "http", "gossip", "mesh"];

#[expect(clippy::disallowed_types, reason = "asks the machine whether it has IPv6 at all")]
fn has_ipv6() -> bool {
    let has_it = std::net::TcpListener::bind("[::1]:0").is_ok();
    if !has_it {
        eprintln!("this machine has no IPv6 loopback: not tested");
    }
    has_it
}

/// Many clients resolve `localhost` to ::1, and nsqd listens there by default.
#[test]
fn a_node_that_listens_everywhere_hears_ipv4_and_ipv6() {
    let node = Options::new().arg("--tcp-address=:0").arg("--http-address=0.0.0.0:0").start();
    let (tcp, http) = (node.tcp_address().port(), node.http_address().port());
    let mut addresses: Vec<IpAddr> = vec![Ipv4Addr::LOCALHOST.into()];
    if has_ipv6() {
        addresses.push(Ipv6Addr::LOCALHOST.into());
    }
    for address in addresses {
        let http = Http::new(SocketAddr::new(address, http));
        let topic = if address.is_ipv4() { "four" } else { "six" };
        let mut client = Client::connect(SocketAddr::new(address, tcp));
        client.send(b"  V2");
        client.subscribe(topic, "c");
        let stats = http.get(&format!("/stats?format=json&topic={topic}")).json();
        let remote = &stats["topics"][0]["channels"][0]["clients"][0]["remote_address"];
        let remote: SocketAddr = remote.as_str().expect("a client is listed").parse().expect("an address");
        assert_eq!(remote.ip(), address);
    }
}

#[test]
fn a_mesh_lives_on_ipv6_loopback() {
    if !has_ipv6() {
        return;
    }
    let options = ADDRESSES
        .iter()
        .fold(Options::new(), |options, name| options.arg(format!("--{name}-address=[::1]:0")))
        .arg("--broadcast-address=::1");
    let mut mesh = Mesh::start_with(2, &options);
    mesh[0].client().publish("before", "x");
    // A node that joins later gets what it missed by an exchange.
    mesh.push(options.join(&mesh[0]).start());
    mesh.wait_until_whole();
    for node in mesh.iter() {
        assert!(node.gossip_address().is_ipv6() && node.mesh_address().is_ipv6(), "{}", node.log());
        node.client().publish("t", "x");
    }
    mesh.wait_for_producers("before", &[0]);
    mesh.wait_for_producers("t", &[0, 1, 2]);
    let exchanges: u64 = mesh.iter().filter_map(|node| node.mesh_stats()["exchanges"].as_u64()).sum();
    assert!(exchanges > 0, "nothing was exchanged over QUIC");

    // Consumers connect to the address from the lookup, which is put together here as client libraries do it.
    let found = mesh[2].http().get("/lookup?topic=t").json();
    let producers = found["producers"].as_array().expect("a list of producers");
    let mut reached = BTreeSet::new();
    for producer in producers {
        let (host, port) = (&producer["broadcast_address"], &producer["tcp_port"]);
        assert_eq!(host, "::1", "{producer}");
        let address: SocketAddr = format!("[{}]:{port}", host.as_str().unwrap_or_default())
            .parse()
            .unwrap_or_else(|error| panic!("{producer}: {error}"));
        let node = mesh.iter().find(|node| node.tcp_address() == address);
        let node = node.unwrap_or_else(|| panic!("nobody listens at {address}"));
        assert_eq!(node.consumer("t", "c", 1).finish_messages(1).len(), 1);
        reached.insert(address);
    }
    assert_eq!(reached.len(), 3, "{found}");
    let remote = producers[0]["remote_address"].as_str().unwrap_or_default();
    assert!(remote.starts_with("[::1]:"), "{remote}");
}
