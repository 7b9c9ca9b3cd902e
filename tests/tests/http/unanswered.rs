//! The mark of a pulled message whose last attempt was never answered.

use bruit_tests::{
    Mesh, Node, Options,
    pull::{answer, done, pull_one},
    sidecars::{beside, ready},
};
use serde_json::{Value, json};

/// Ends a lease as if its time had passed.
const VANISH: &str = "/extend?lease=0";

/// Pull a message, check its attempt and its mark, and answer with `verb`.
#[track_caller]
fn expect(node: &Node, attempts: u16, is_marked: bool, verb: &str) {
    let message = pull_one(node, "lease=1h");
    assert_eq!(message["attempts"], attempts, "{message}");
    assert_eq!(message.get("unanswered"), is_marked.then_some(&Value::Bool(true)), "{message}");
    assert_eq!(message["headers"], json!({}));
    assert_eq!(answer(node, verb, &[message]), done(1));
}

#[test]
fn the_mark_follows_a_message_to_any_node_until_an_attempt_is_answered() {
    for policy in ["max-attempts=9", "backoff=1ms", "order=all", "priority=by json:/rank"] {
        let options = Options::new().arg("--policy=t: home=any").arg(format!("--policy=t/c: {policy}"));
        let mesh = Mesh::start_with(2, &options);
        let (owner, other) = (&mesh[0], &mesh[1]);
        owner.client().publish("t", r#"{"rank":1}"#);

        expect(owner, 1, false, VANISH);
        expect(other, 2, true, "/nack?unseen=true&delay=20ms");
        expect(owner, 2, true, "/nack?unseen=true");
        expect(other, 2, true, "/nack");
        expect(other, 3, false, VANISH);
        expect(owner, 4, true, "/nack");
        expect(owner, 5, false, "/ack");
    }
}

#[test]
fn a_lost_connection_sets_it_and_a_replay_begins_without_it() {
    let mesh = Mesh::start_with(2, &Options::new().arg("--policy=t: keep=1h"));
    let sidecar = ready(beside(&mesh[1]));
    mesh[0].client().publish("t", "x");
    for node in mesh.iter() {
        node.consumer("t", "c", 1).message();
        expect(&sidecar, 2, true, "/ack");
        mesh[0].http().post_ok("/messages/give?topic=t&channel=c&from=first", "");
    }
    expect(&sidecar, 1, false, "/nack");
    expect(&sidecar, 2, false, "/ack");
}

#[test]
fn the_end_of_a_node_does_not_set_it() {
    let mut mesh = Mesh::without_failover(3);
    mesh[0].client().publish("t", "x");

    let mut consumer = mesh[1].consumer("t", "c", 1);
    consumer.message();
    mesh[1].terminate();
    expect(&mesh[2], 2, false, "/extend?lease=1h");
    mesh[2].kill();
    expect(&mesh[0], 3, false, "/nack?unseen=true");

    let mut consumer = mesh[0].consumer("t", "c", 1);
    consumer.message();
    mesh[0].restart();
    expect(&mesh[0], 4, false, "/ack");
}

#[test]
fn a_lease_that_runs_out_after_a_restart_sets_it() {
    let mut node = Node::start();
    node.client().publish("t", "x");
    let message = pull_one(&node, "lease=1h");
    node.restart();
    assert_eq!(answer(&node, VANISH, &[message]), done(1));
    expect(&node, 2, true, "/ack");
}
