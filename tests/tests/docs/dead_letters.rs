//! The story that `bruit help dead-letters` tells: a consumer with a bug, its dead letters, and what helps, with clients that know
//! nothing of it.

use std::path::Path;

use bruit_tests::{
    Mesh, Node,
    command::said,
    libraries,
    needs::{Need, lacks},
    wait,
    worker::Worker,
};
use serde_json::Value;

fn billing_worker(node: &Node, words: &[&str]) -> Worker {
    let python = libraries().join("py/bin/python");
    Worker::start(&python, "pynsq_worker.py", node, &[&["orders", "billing"], words].concat())
}

#[test]
fn a_consumer_is_mended_and_gets_what_it_failed_on_and_the_last_hour_once_more() {
    if lacks(&[Need::Python, Need::JavaScript]) {
        return;
    }
    let mesh = Mesh::start(3);
    said(&mesh[0], &["policy", "set", "orders/*", "max-attempts=3"]);
    said(&mesh[0], &["policy", "set", "orders", "keep=7d"]);
    wait::until("all nodes know the policies", || {
        mesh.iter().all(|node| said(node, &["policy", "ls"]).contains("max-attempts"))
    });
    let broken = billing_worker(&mesh[1], &[r#""country":"XI""#]);
    let mail = Worker::start(Path::new("node"), "nsqjs_worker.js", &mesh[2], &["orders", "mail"]);
    mesh.iter().for_each(|node| {
        node.client().publish("orders", r#"{"id":0,"country":"DE"}"#);
        node.wait_for_channel_name("orders", "billing");
        node.wait_for_channel_name("orders", "mail");
    });
    for (node, first) in mesh.iter().zip([10, 20, 30]) {
        let order = |id| format!(r#"{{"id":{id},"country":"{}"}}"#, if id % 5 == 0 { "XI" } else { "DE" });
        node.client().publish_all("orders", &(first..first + 10).map(order).collect::<Vec<_>>());
    }
    mail.wait_for("mail has all orders", 30);
    broken.wait_for("billing has those that it can do", 24);

    // What is wrong? Any node says so.
    let dead = || -> Value { serde_json::from_str(&said(&mesh[2], &["dead"])).expect("it is JSON") };
    wait::until("the others are dead letters", || dead()["orders/billing.dead"]["messages"] == 6);
    assert_eq!(dead()["orders/billing.dead"]["why"][0], "requeued");
    let peeked: Value = serde_json::from_str(&said(&mesh[2], &["peek", "orders/billing.dead", "-o", "json"]))
        .expect("it is JSON");
    let letters = peeked["messages"].as_array().expect("there are messages");
    assert!(
        letters.len() == 6 && letters.iter().all(|one| one["body"].to_string().contains("XI")),
        "{peeked}"
    );

    // The bug is mended.
    drop(broken);
    let mended = billing_worker(&mesh[1], &[]);
    said(&mesh[0], &["dead", "redrive", "orders/billing"]);
    mended.wait_for("billing has done the rest", 6);
    wait::until("no dead letters are left", || dead().get("orders/billing.dead").is_none());

    // Mail has lost its own disk, and wants the last hour again.
    said(&mesh[0], &["replay", "orders/mail", "--from", "-1h"]);
    mail.wait_for("mail has all orders twice", 60);
}
