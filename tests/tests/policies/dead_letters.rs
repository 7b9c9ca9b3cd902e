//! Policies and dead letters, over all nodes of a mesh and over crashes.

use std::collections::BTreeSet;

use bruit_tests::{
    Mesh, Node,
    command::{asked, said},
    wait,
};
use serde_json::{Value, json};

/// Have a consumer give back everything it gets, until `count` messages are dead letters of `t/c` at `node`.
fn fail_all(consumers: &Node, node: &Node, count: u64) {
    let mut consumer = consumers.consumer("t", "c", 5);
    let depth = || node.channel_stats("t", "c.dead").and_then(|stats| stats["depth"].as_u64()).unwrap_or(0);
    while depth() < count {
        if let Some(message) = consumer.message_within(std::time::Duration::from_millis(50)) {
            consumer.send(format!("REQ {} 0\n", message.id));
        }
    }
}

#[test]
fn what_fails_too_often_is_found_seen_and_sent_again_from_any_node() {
    let mesh = Mesh::start(2);
    let set = said(&mesh[1], &["policy", "set", "t/*", "max-attempts=3"]);
    assert_eq!(set, "max-attempts is 3 for t/* on all nodes\n");
    let explained = || said(&mesh[0], &["policy", "explain", "t/c"]);
    wait::until("the policy has spread", || explained().contains("max-attempts"));
    mesh[0].http().post_ok("/topic/create?topic=t", "");
    mesh[0].http().post_ok("/channel/create?topic=t&channel=c", "");
    mesh[0].client().publish_all("t", &["one", "two"]);
    mesh[1].wait_for_channel_name("t", "c");
    // The consumer is at the other node.
    fail_all(&mesh[1], &mesh[0], 2);
    mesh[0].wait_for("t", "c", "depth", 0);
    let dead: Value = serde_json::from_str(&said(&mesh[1], &["dead"])).expect("it is JSON");
    assert_eq!((&dead["t/c.dead"]["messages"], &dead["t/c.dead"]["why"]), (&json!(2), &json!(["requeued"])));
    let seen = said(&mesh[1], &["peek", "t/c.dead", "-o", "table", "--contains", "two"]);
    assert!(seen.contains("two") && !seen.contains("one"), "{seen}");

    let redrive = ["dead", "redrive", "t/c", "--contains", "two"];
    assert_eq!(said(&mesh[1], &[&redrive[..], &["--dry-run"]].concat()), "would deliver 1 message of t/c\n");
    assert_eq!(said(&mesh[1], &redrive), "delivering 1 message of t/c\n");
    mesh[0].wait_for("t", "c", "depth", 1);
    let again = mesh[0].consumer("t", "c", 5).finish_messages(1).remove(0);
    assert_eq!(
        (again.text().as_str(), again.attempts),
        ("two", 1),
        "old clients drop what comes a sixth time"
    );
    assert_eq!(said(&mesh[1], &["dead", "purge", "t/c", "--yes"]), "skipped 1 message of t/c.dead\n");
}

#[test]
fn dead_letters_and_policies_survive_a_crash_and_get_nothing_that_is_published() {
    let mut node = Node::start();
    said(&node, &["policy", "set", "t/c", "max-attempts=1"]);
    node.http().post_ok("/topic/create?topic=t", "");
    node.http().post_ok("/channel/create?topic=t&channel=c", "");
    node.client().publish_all("t", &["bad"]);
    fail_all(&node, &node, 1);
    node.wait_for("t", "c", "depth", 0);
    // A commit, with everything so far.
    node.client().publish_all("other", &["x"]);
    node.crash();
    node.client().publish_all("t", &["good"]);
    node.wait_for("t", "c.dead", "depth", 1);
    let mut letters = node.consumer("t", "c.dead", 5);
    assert_eq!(letters.finish_messages(1)[0].text(), "bad");
    letters.expect_silence();
    let left: BTreeSet<String> =
        node.consumer("t", "c", 5).finish_messages(1).iter().map(bruit_tests::Message::text).collect();
    assert_eq!(left, ["good".to_owned()].into());
    assert!(said(&node, &["policy", "ls"]).contains("max-attempts"));
}

#[test]
fn a_policy_that_makes_no_sense_is_refused_with_what_to_write() {
    let node = Node::start();
    for (words, says) in [
        (["set", "orders", "keep=7"], "7d"),
        (["set", "orders", "keeep=7d"], "keep"),
        (["set", "orders", "max-attempts=5"], "orders/*"),
        (["set", "orders/*", "max-attempts"], "POLICY=VALUE"),
    ] {
        let ended = asked(&node, &[&["policy"][..], &words].concat());
        assert!(ended.code == Some(1) && ended.stderr.contains(says), "{ended:?}");
    }
    assert_eq!(asked(&node, &["policy", "unset", "orders", "keep"]).code, Some(3));
    let usage: Value = serde_json::from_str(&said(&node, &["usage"])).expect("it is JSON");
    assert_eq!(usage["usage"], serde_json::json!([]));
}
