//! Pulling from an `#ephemeral` channel with the header `Bruit-Bookmark`, and `/unsubscribe`.

use bruit_tests::{
    Mesh, Node, Options, Reply,
    data_directory::{flip, segments, written_offset},
    pull::receipt,
    wait,
};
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

/// Pull until a later message has come, and return how many were reported as missed by then.
fn missed_until_later(worker: &Node, publisher: &Node, mut last: Value, expected: u64) -> u64 {
    let mut missed = 0;
    wait::until("a later message comes, and the gap is told", || {
        publisher.http().post_ok("/pub?topic=t", "later");
        let is_empty = last["messages"].as_array().is_some_and(Vec::is_empty);
        last = pull_after(worker, &last);
        missed += last["missed"].as_u64().unwrap_or(0);
        !is_empty && missed >= expected
    });
    missed
}

#[test]
fn whatever_removes_waiting_messages_is_a_gap_except_for_a_filter() {
    let policy = |setting| format!("/policies/set?pattern=t/*%23ephemeral&{setting}");
    let removals = [
        (policy("key=expire&value=1s"), 3),
        (policy("key=max-depth&value=1+drop"), 2),
        (format!("/channel/empty?{QUEUE}"), 3),
        (format!("/messages/finish?{QUEUE}&from=first"), 3),
        (policy("key=only&value=body+%3D+later"), 0),
    ];
    for (request, count) in removals {
        let mesh = Mesh::start(2);
        let first = subscribe(&mesh[0]);
        mesh[1].http().post_ok("/topic/create?topic=t", "");
        let depth = || mesh[1].channel_stats("t", "c#ephemeral").and_then(|stats| stats["depth"].as_u64());
        wait::until("the link stands", || depth().is_some());
        mesh[1].http().post_ok("/mpub?topic=t", "1\n2\n3");

        mesh[0].http().post_ok(&request, "");
        wait::until("they have gone", || depth() <= Some(3 - count));
        let missed = missed_until_later(&mesh[0], &mesh[1], first, count);
        assert_eq!(missed > 0, count > 0, "{request}");
    }
}

#[test]
fn emptying_a_paused_topic_is_a_gap() {
    let node = Node::start();
    let first = subscribe(&node);
    for (request, body) in [("topic/pause", ""), ("mpub", "1\n2"), ("topic/empty", ""), ("topic/unpause", "")]
    {
        node.http().post_ok(&format!("/{request}?topic=t"), body);
    }
    assert_eq!(missed_until_later(&node, &node, first, 2), 2);
}

#[test]
fn deleting_the_topic_is_a_gap_once_and_only_for_who_had_subscribed() {
    let node = Node::start();
    let first = subscribe(&node);
    node.http().post_ok("/pub?topic=t", "lost");
    node.http().post_ok("/topic/delete?topic=t", "");

    let newcomer = subscribe(&node);
    assert_eq!(newcomer.get("missed"), None);
    assert_eq!(missed_until_later(&node, &node, first, 1), 1);
    assert_eq!(missed_until_later(&node, &node, newcomer, 0), 0);
}

#[test]
fn damage_is_a_gap() {
    let node = Options::new().arg("--cache-size=1MiB").start();
    let first = subscribe(&node);
    (0..8).for_each(|_| node.http().post_ok("/pub?topic=t", "x".repeat(500_000)));
    let segment = &segments(&node)[0];
    flip(segment, written_offset(segment, 1).expect("it has records"));
    assert_eq!(missed_until_later(&node, &node, first, 1), 1);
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
