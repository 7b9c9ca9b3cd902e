//! Dead letters that `dead-to` has moved are listed, redriven and purged like those that stay.

use bruit_tests::{
    Mesh, Node,
    command::{asked, said},
    texts, wait,
};
use serde_json::Value;

fn listed(node: &Node) -> Value {
    serde_json::from_str(&said(node, &["dead"])).expect("it is JSON")
}

/// Two nodes at which the letters of `a/c` and `b/c` move to `failed/all`, with so many of each there.
fn with_letters(counts: [usize; 2]) -> Mesh {
    let mesh = Mesh::start(2);
    for (topic, channel) in [("a", "c"), ("b", "c"), ("failed", "all")] {
        mesh[0].http().post_ok(&format!("/topic/create?topic={topic}"), "");
        mesh[0].http().post_ok(&format!("/channel/create?topic={topic}&channel={channel}"), "");
    }
    said(&mesh[0], &["policy", "set", "*/c", "max-attempts=1", "dead-to=failed"]);
    for ((node, topic), count) in mesh.iter().zip(["a", "b"]).zip(counts) {
        node.client().publish_all(topic, &Vec::from_iter((0..count).map(|it| format!("{topic}{it}"))));
        let mut consumer = node.consumer(topic, "c", 200);
        for _ in 0..count {
            let message = consumer.message();
            consumer.send(format!("REQ {} 0\n", message.id));
        }
    }
    wait::until("all have moved", || {
        let all = listed(&mesh[1]);
        all["failed/all"]["messages"] == counts[0] + counts[1]
            && all.as_object().is_some_and(|it| it.len() == 1)
    });
    mesh
}

#[test]
fn they_are_reported_and_go_back_to_where_each_has_failed() {
    // More than one page of them.
    let mesh = with_letters([1100, 3]);
    wait::until("doctor has them", || asked(&mesh[1], &["doctor"]).stdout.contains("has 1,103 dead letters"));
    let series = r#"bruit_topic_channel_dead_letters{topic="failed",channel="all"} 3"#;
    assert!(mesh[1].http().get("/metrics").text().contains(series));
    assert_eq!(said(&mesh[0], &["dead", "b/c", "-o", "table"]), "3  (moved to failed/all)\n");

    let purged = said(&mesh[0], &["dead", "purge", "b/c", "--contains", "0", "--yes"]);
    assert_eq!(purged, "skipped 1 message of failed/all\n");
    let some = said(&mesh[0], &["dead", "redrive", "b/c", "--only", "body = b1"]);
    assert_eq!(some, "delivering 1 message of failed/all where they failed\n");
    assert_eq!(texts(&mesh[0].consumer("b", "c", 5).finish_messages(1)), ["b1"]);

    mesh[0].client().publish("failed", "never died");
    assert!(
        asked(&mesh[1], &["dead", "redrive", "failed/all", "--dry-run"]).stdout.contains("deliver 1,101 ")
    );
    let all = asked(&mesh[1], &["dead", "redrive", "failed/all", "--rate", "5000"]);
    assert!(all.stdout.contains("delivering 1,101 "), "{all:?}");
    assert!(all.code == Some(4) && all.stderr.contains("no channel to go back to: 1 message"), "{all:?}");
    assert_eq!(texts(&mesh[0].consumer("b", "c", 5).finish_messages(1)), ["b2"]);
    mesh[1].wait_for("a", "c", "depth", 1100);

    // With a consumer it is a queue like any other.
    let mut consumer = mesh[0].consumer("failed", "all", 5);
    let message = consumer.message();
    assert_eq!(message.text(), "never died");
    wait::until("it is not listed", || listed(&mesh[1])["failed/all"].is_null());
    for verb in ["redrive", "purge"] {
        let ended = asked(&mesh[1], &["dead", verb, "failed/all", "--dry-run"]);
        assert!(ended.code == Some(4) && ended.stderr.contains("failed/all has a consumer ("), "{ended:?}");
        assert!(ended.stdout.is_empty() && !ended.stderr.contains("no channel"), "{ended:?}");
    }
}

#[test]
fn they_keep_their_errors_and_a_redrive_names_the_channel_that_it_creates() {
    let node = Node::start();
    for queue in ["a/c", "a/stays", "failed/all"] {
        said(&node, &["channel", "create", queue]);
    }
    said(&node, &["policy", "set", "a/c", "dead-to=failed"]);
    node.client().publish("a", "x");
    for channel in ["c", "stays"] {
        let queue = format!("topic=a&channel={channel}");
        let pulled = node.http().post(&format!("/pull?{queue}&wait=20s"), "").json();
        let receipt = pulled["messages"][0]["receipt"].as_str().expect("it has a receipt");
        node.http().post_ok(&format!("/nack?{queue}&dead=true&error=boom&receipt={receipt}"), "");
    }
    wait::until("it has moved", || listed(&node)["failed/all"]["messages"] == 1);
    for queue in ["a/c", "failed/all"] {
        assert_eq!(said(&node, &["dead", queue, "-o", "table"]), "1  boom (moved to failed/all)\n");
    }

    let into = |more| asked(&node, &["dead", "redrive", "a/stays", "--into", "new", more]).stderr;
    assert!(into("--dry-run").contains("would create the channel a/new"));
    assert!(into("--yes").contains("created the channel a/new"));
    assert_eq!(into("--yes"), "");
}

#[test]
fn a_redrive_asks_before_other_channels_get_them_and_does_not_choose_among_copies() {
    let mesh = with_letters([1, 1]);
    mesh[0].http().post_ok("/channel/create?topic=a&channel=other", "");
    let refused = asked(&mesh[0], &["dead", "redrive", "a/c"]);
    assert!(refused.code == Some(2) && refused.stderr.contains("get them too: a/other"), "{refused:?}");
    assert_eq!(listed(&mesh[0])["failed/all"]["messages"], 2);
    assert_eq!(asked(&mesh[0], &["dead", "redrive", "a/c", "--yes"]).code, Some(0));
    assert_eq!(texts(&mesh[0].consumer("a", "c", 5).finish_messages(1)), ["a0"]);

    said(&mesh[1], &["replay", "failed/copy", "--create", "--contains", "b0"]);
    let refused = asked(&mesh[1], &["dead", "purge", "b/c", "--yes"]);
    assert!(refused.code == Some(1) && refused.stderr.contains("failed/all and failed/copy"), "{refused:?}");
}
