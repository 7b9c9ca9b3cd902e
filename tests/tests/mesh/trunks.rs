//! Copies and busy links use the TCP port for clients where they can, and QUIC where they cannot.

use bruit_tests::{
    Mesh, Node, Options, command,
    copies::{copies, copying, wait_until_safe},
    messages::{fill, finish_all},
    teams::guarded,
    wait,
};

fn trunks(node: &Node) -> u64 {
    node.mesh_stats()["tcp_connections"].as_u64().expect("a count")
}

/// Publish at one node, and check that the messages are copied and relayed to the other.
fn copy_and_relay(owner: &Node, other: &Node, topic: &str) {
    let bodies = fill(owner, topic, 100);
    wait_until_safe(owner);
    finish_all(&mut other.consumer(topic, "c", 100), bodies);
}

#[test]
fn all_streams_of_a_node_share_one_connection_which_ends_with_the_peer() {
    let mut mesh = copying(2, &Options::new());
    for topic in ["a", "b", "c"] {
        copy_and_relay(&mesh[0], &mesh[1], topic);
    }
    wait::until("each node has dialled the other", || mesh.iter().all(|node| trunks(node) == 2));
    mesh[1].signal("STOP");
    wait::until("the connections are closed", || trunks(&mesh[0]) == 0);
    mesh[1].crash();
    wait::until("they are back", || trunks(&mesh[0]) >= 2);
}

#[test]
fn a_link_moves_to_tcp_once_it_carries_much_and_no_consumer_notices() {
    // An ephemeral channel would lose its messages if its link ended.
    for channel in ["c", "c#ephemeral"] {
        let mesh = Mesh::start_with(2, &Options::new().arg("--copies=1"));
        mesh[0].http().post_ok("/topic/create?topic=t", "");
        let (mut producer, mut consumer) = (mesh[0].client(), mesh[1].consumer("t", channel, 20));
        mesh[1].wait_for_links("t", channel, 1);
        let mut relay = |count| {
            let bodies = Vec::from_iter((0..count).map(|number| format!("{number:5000}")));
            producer.publish_all("t", &bodies);
            let got = consumer.finish_messages(count);
            assert!(got.iter().map(|it| (it.attempts, it.text())).eq(bodies.into_iter().map(|it| (1, it))));
        };
        relay(5);
        assert_eq!(trunks(&mesh[0]), 0);
        wait::until("it has moved", || {
            relay(300);
            trunks(&mesh[0]) == 1
        });
        relay(300);
        mesh[0].wait_until_done("t", channel);
    }
}

#[test]
fn a_node_that_takes_no_tcp_from_peers_uses_quic_in_both_directions() {
    let mut mesh = Mesh::start(1);
    mesh.push(Options::new().arg("--mesh-tcp=false").join(&mesh[0]).start());
    mesh.wait_until_whole();
    copy_and_relay(&mesh[0], &mesh[1], "there");
    copy_and_relay(&mesh[1], &mesh[0], "back");
    assert_eq!(trunks(&mesh[1]), 0);
}

#[test]
fn a_peer_whose_port_refuses_is_reached_over_quic() {
    let full = Options::new().arg("--max-connections=1").start();
    let mut only_client = full.consumer("t", "c", 10);
    let owner = Options::new().join(&full).start();
    wait::until("the full node keeps copies", || copies(&owner)["holders"][0]["complete"] == true);
    wait::until("the log says why", || owner.log().contains("using QUIC, which takes more CPU"));
    finish_all(&mut only_client, fill(&owner, "t", 10));
}

/// With tokens, a connection beyond the limit stays open for a moment, to say whose it is.
#[test]
fn a_full_node_with_tokens_accepts_no_trunk_either() {
    let (options, _folder) = guarded(Options::new().arg("--max-connections=1"));
    let full = options.start();
    let mut only_client = full.client();
    only_client.send(command("AUTH", b"pay"));
    only_client.frame();

    let owner = Options::new().shared_secret().arg("--trust=localhost").join(&full).start();
    wait::until("the full node keeps copies", || copies(&owner)["holders"][0]["complete"] == true);
    wait::until("the log says why", || owner.log().contains("using QUIC, which takes more CPU"));
    only_client.publish("pay.a", "still connected");
}

#[test]
fn a_caller_without_a_pass_gets_no_handshake() {
    let node = Node::start();
    let mut stranger = node.silent_client();
    stranger.send("  B10123456789abcdef");
    assert_eq!(stranger.raw_rest(), b"");
    assert_eq!(trunks(&node), 0);
    node.client().publish("t", "still serving");
}
