//! The policy `backoff`, as NSQ clients meet it.

use bruit_tests::{
    Mesh, Node, Options,
    command::said,
    wait::{self, now_ms},
};

const MINUTE: u64 = 60_000;

/// When the only message of `t/c` is due, once it is deferred.
fn due_ms(node: &Node) -> u64 {
    let due = || node.http().get("/messages?topic=t&channel=c").json()["messages"][0]["due_ms"].as_u64();
    wait::until("the message is deferred", || due().is_some());
    due().expect("it is deferred")
}

/// Check that the message is due four to five fifths of `full` after a moment between `before` and now.
fn assert_waits(node: &Node, before: u64, full: u64) -> u64 {
    let due = due_ms(node);
    assert!((before + full * 4 / 5..=now_ms() + full + 16).contains(&due), "{} ms for {full}", due - before);
    due
}

#[test]
fn the_delay_doubles_with_each_attempt_and_survives_a_crash() {
    // The attempts before the last ask for a delay of their own, which wins.
    for (attempts, full) in [(1, 10 * MINUTE), (3, 40 * MINUTE), (5, 60 * MINUTE)] {
        let mut node = Options::new().arg("--policy=t/*: backoff=10m 1h").start();
        node.client().publish("t", "x");
        let (mut consumer, before) = (node.consumer("t", "c", 1), now_ms());
        for attempt in 1..=attempts {
            let message = consumer.message();
            assert_eq!(message.attempts, attempt);
            consumer.requeue(&message.id, u64::from(attempt < attempts));
        }
        consumer.settle();
        let due = assert_waits(&node, before, full);

        // A commit, with everything so far.
        node.client().publish("other", "x");
        node.crash();
        assert_eq!(due_ms(&node), due);
    }
}

#[test]
fn a_time_out_at_another_node_backs_off_and_a_lost_connection_does_not() {
    let mesh = Mesh::start(2);
    said(&mesh[1], &["policy", "set", "t/*", "backoff=10m..1h"]);
    wait::until("the policy has spread", || said(&mesh[0], &["policy", "ls"]).contains("10m 1h"));
    mesh[0].client().publish("t", "x");
    assert_eq!(mesh[1].consumer("t", "c", 1).message().attempts, 1);

    let (mut silent, before) = (mesh[1].client(), now_ms());
    silent.identify(r#"{"msg_timeout":1000}"#);
    silent.subscribe("t", "c");
    silent.ready(1);
    assert_eq!(silent.message().attempts, 2);
    assert_waits(&mesh[0], before, 20 * MINUTE);
}

#[test]
fn the_last_attempt_makes_a_dead_letter_without_a_delay() {
    let node = Options::new().arg("--policy=t/*: backoff=1h,t/*: max-attempts=1").start();
    node.client().publish("t", "x");
    let mut consumer = node.consumer("t", "c", 1);
    let id = consumer.message().id;
    consumer.requeue(&id, 0);
    node.wait_for("t", "c.dead", "depth", 1);
}
