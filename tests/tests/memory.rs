//! What clients can make a node keep in memory is bounded in bytes.

use bruit_tests::{Client, Node, Options, command};
use serde_json::json;

const MIB: usize = 1 << 20;

/// A figure of the node's process, such as `RssAnon`, in bytes.
fn memory(node: &Node, figure: &str) -> usize {
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.pid())).expect("the node runs");
    let line = status.lines().find_map(|line| line.strip_prefix(figure)?.strip_prefix(':'));
    line.and_then(|line| line.split_whitespace().next()?.parse::<usize>().ok()).expect("Linux has the figure")
        * 1024
}

#[test]
fn overlong_names_are_cut_and_the_client_is_served() {
    let node = Node::start();
    let (mut client, long) = (node.client(), "€".repeat(10_000));
    let keys = ["client_id", "hostname", "user_agent", "topology_region", "topology_zone"];
    let names: serde_json::Map<_, _> = keys.iter().map(|key| ((*key).to_owned(), json!(long))).collect();
    assert_eq!(client.identify(&json!(names).to_string()), "OK");
    client.subscribe("t", "c");
    let stats = node.channel_stats("t", "c").expect("the channel exists");
    for key in keys {
        assert!(stats["clients"][0][key] == "€".repeat(170), "{key}");
    }
}

#[test]
fn an_idle_client_does_not_keep_the_memory_of_its_last_command() {
    let node = Options::new().arg("--mem-queue-size=1").arg("--max-msg-size=4MiB").start();
    let (before, body) = (memory(&node, "RssAnon"), vec![b'x'; 4 * MIB]);
    let idle = |_| {
        let mut client = node.client();
        client.send([command("PUB t#ephemeral", &body), b"NO".to_vec()].concat());
        client.expect_ok();
        client
    };
    let _idle: Vec<Client> = (0..40).map(idle).collect();
    let grown = memory(&node, "RssAnon").saturating_sub(before);
    assert!(grown < 80 * MIB, "{} MiB", grown / MIB);
}

#[test]
fn a_publisher_does_not_collect_the_names_of_deleted_topics() {
    let node = Node::start();
    let mut publisher = node.client();
    publisher.publish("stays", "x");
    for number in 0..300 {
        let topic = format!("reply{number}#ephemeral");
        let _asker = node.consumer(&topic, "c#ephemeral", 0);
        publisher.publish(&topic, "x");
    }
    let stats = node.http().get("/stats?format=json").json();
    let counts = stats["producers"][0]["pub_counts"].as_array().expect("the publisher is listed");
    assert!(counts.len() < 300 && counts.iter().any(|count| count["topic"] == "stays"), "{counts:?}");
}
