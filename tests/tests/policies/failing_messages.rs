//! A message that fails, or hangs, holds up none of those behind it.

use std::path::Path;

use bruit_tests::{
    Mesh, Node, libraries,
    needs::{Need, lacks},
    worker::Worker,
};

fn bodies(count: usize) -> Vec<String> {
    (0..count).map(|number| if number == 0 { "bad".into() } else { format!("good {number}") }).collect()
}

#[test]
fn a_message_on_which_consumers_hang_holds_up_no_others() {
    let node = Node::start();
    node.client().publish_all("t", &bodies(11));
    let mut consumer = node.client();
    consumer.identify(r#"{"msg_timeout":1000}"#);
    consumer.subscribe("t", "c");
    consumer.ready(1);
    let (mut good, mut bad) = (0, 0);
    while good < 10 {
        let message = consumer.message();
        if message.text() == "bad" {
            bad += 1;
        } else {
            consumer.finish(&message.id);
            good += 1;
        }
    }
    assert!(bad <= 2, "it came {bad} times before the others");
}

#[test]
fn clients_that_always_fail_at_one_message_of_each_node_finish_the_others() {
    if lacks(&[Need::Python, Need::JavaScript]) {
        return;
    }
    let mesh = Mesh::start(2);
    for node in mesh.iter() {
        node.http().post_ok("/topic/create?topic=t", "");
        for name in ["python", "js"] {
            node.http().post_ok(&format!("/channel/create?topic=t&channel={name}"), "");
        }
        node.client().publish_all("t", &bodies(11));
    }
    let python = libraries().join("py/bin/python");
    let workers = [
        Worker::start(&python, "pynsq_worker.py", &mesh[0], &["t", "python", "bad"]),
        Worker::start(Path::new("node"), "nsqjs_worker.js", &mesh[0], &["t", "js", "bad"]),
    ];
    workers.iter().for_each(|worker| worker.wait_for("all others of both nodes are finished", 20));
}
