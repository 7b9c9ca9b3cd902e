//! Pulling from an `#ephemeral` channel with the header `Bruit-Bookmark`, and `/unsubscribe`.

use bruit_tests::{Node, Options, Reply, pull::receipt};
use serde_json::Value;

const QUEUE: &str = "topic=t&channel=c%23ephemeral";

fn send(node: &Node, query: &str, bookmark: &str) -> Reply {
    let request =
        format!("POST /pull?{query} HTTP/1.1\r\nHost: localhost\r\nBruit-Bookmark: {bookmark}\r\n\r\n");
    node.http().exchange(request.as_bytes())
}

fn subscribe(node: &Node) -> Value {
    node.http().post_ok("/declare?topic=t&channel=durable", "");
    send(node, &format!("{QUEUE}&wait=60s"), "new").json()
}

/// Pull with the bookmark of the `last` response, and acknowledge its messages.
fn pull_after(node: &Node, last: &Value) -> Value {
    let acks = Vec::from_iter(last["messages"].as_array().expect("a list").iter().map(receipt)).join(",");
    send(node, &format!("{QUEUE}&wait=30s&ack={acks}"), last["bookmark"].as_str().expect("a bookmark")).json()
}

#[test]
fn a_bookmark_brings_back_what_is_unfinished_after_a_crash() {
    let mut node = Node::start();
    let first = subscribe(&node);
    node.http().post_ok("/mpub?topic=t", "finished\nleased");
    let mut second = pull_after(&node, &pull_after(&node, &first));
    node.kill();
    node.start_again();

    second["messages"] = Value::Array(Vec::new());
    let third = pull_after(&node, &second);
    assert_eq!((&third["messages"][0]["body"], third.get("missed")), (&"leased".into(), None));
}

#[test]
fn a_gap_is_told_until_a_bookmark_shows_that_the_worker_knows() {
    let node = Options::new().arg("--mem-queue-size=3").start();
    let first = subscribe(&node);
    node.http().post_ok("/mpub?topic=t", "1\n2\n3\n4\n5");
    let (lost, repeated) = (pull_after(&node, &first), pull_after(&node, &first));
    assert_eq!([&lost["missed"], &repeated["missed"]], [2, 2]);
    assert_eq!(pull_after(&node, &repeated).get("missed"), None);
}

#[test]
fn unsubscribing_deletes_the_channel_unless_a_lease_is_open() {
    let node = Node::start();
    let unsubscribe =
        || node.http().post(&format!("/unsubscribe?{QUEUE}"), "").json()["unsubscribed"].clone();
    let exists = || node.http().get("/stats?format=json").text().contains("\"c#ephemeral\"");
    let first = subscribe(&node);
    node.http().post_ok("/pub?topic=t", "a");
    let pulled = pull_after(&node, &first);
    assert!(unsubscribe() == false && exists());

    node.http().post_ok(&format!("/ack?{QUEUE}&receipt={}", receipt(&pulled["messages"][0])), "");
    for _ in 0..2 {
        assert!(unsubscribe() == true && !exists());
    }
}

#[test]
fn a_damaged_bookmark_is_refused_and_a_durable_channel_has_none() {
    let node = Node::start();
    for damaged in ["", "x", "~", "~!", "1-x.~A", "ü", &format!("~{}", "A".repeat(6_000))] {
        let reply = send(&node, QUEUE, damaged);
        assert!(reply.status == 400 && reply.text().contains("is damaged"), "{damaged}: {reply:?}");
    }
    assert_eq!(send(&node, "topic=t&channel=c&wait=0", "new").text(), r#"{"messages":[]}"#);
}
