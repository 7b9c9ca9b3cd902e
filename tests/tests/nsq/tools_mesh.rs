//! The tools that read from the nodes of one mesh: every message goes on once.

use std::path::Path;

use bruit_tests::{
    Mesh, Node, Options,
    command::{Running, bruit, said, started},
    teams::guarded,
    wait,
};

/// How many messages the topic has had on this node.
fn count(node: &Node, topic: &str) -> u64 {
    node.topic_stats(topic).and_then(|stats| stats["message_count"].as_u64()).unwrap_or_default()
}

/// The lines of all files in `dir`, sorted.
fn lines(dir: &Path) -> Vec<String> {
    let files = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let texts = files.map(|path| std::fs::read_to_string(path).unwrap());
    let mut lines: Vec<String> =
        texts.flat_map(|text| text.lines().map(str::to_owned).collect::<Vec<_>>()).collect();
    lines.sort();
    lines
}

#[test]
fn to_mesh_moves_each_message_once_from_one_node_to_another() {
    let mesh = Mesh::start(2);
    let bodies: Vec<String> = (0..100).map(|number| number.to_string()).collect();
    mesh[0].client().publish_all("t", &bodies);
    let more = [
        format!("--nsqd-tcp-address={}", mesh[0].tcp_address()),
        format!("--destination-nsqd-tcp-address={}", mesh[1].tcp_address()),
    ];
    let tool = started(&["to-mesh", "--topic=t", "--channel=c"], &more);
    wait::until("all have been moved", || count(&mesh[1], "t") >= 100);
    // If anything came back to the tool, it would have moved thousands by the time that this message arrives.
    mesh[0].client().publish("t", "last");
    wait::until("the last one has been moved", || count(&mesh[1], "t") >= 101);
    mesh[0].wait_until_done("t", "c");
    tool.signal("TERM");
    assert_eq!(tool.end().code, Some(0));
    assert_eq!(count(&mesh[1], "t"), 101);
    let mut consumer = mesh[1].consumer("t", "c", 200);
    consumer.collect(bodies.iter().map(String::as_str).chain(["last"]));
    consumer.expect_silence();
}

#[test]
fn to_mesh_by_lookup_gathers_all_messages_on_the_destination() {
    let mesh = Mesh::start(3);
    for (place, node) in mesh.iter().enumerate() {
        node.client().publish("t", place.to_string());
    }
    mesh.wait_for_producers("t", &[0, 1, 2]);
    let more = [
        format!("--lookupd-http-address={}", mesh[0].http_address()),
        format!("--destination-nsqd-tcp-address={}", mesh[2].tcp_address()),
    ];
    let tool = started(&["to-mesh", "--topic=t", "--channel=c"], &more);
    wait::until("all are on the destination", || count(&mesh[2], "t") >= 3);
    let mut consumer = mesh[2].consumer("t", "c", 10);
    consumer.collect(["0", "1", "2"]);
    consumer.expect_silence();
    tool.signal("TERM");
    let ended = tool.end();
    assert_eq!(ended.code, Some(0), "{ended:?}");
    assert!(ended.stderr.contains("is a destination, so its own messages stay there"), "{ended:?}");
    assert_eq!(mesh.iter().map(|node| count(node, "t")).collect::<Vec<_>>(), [1, 1, 3]);
}

#[test]
fn to_mesh_refuses_to_publish_to_the_node_that_it_reads_from() {
    let ended = bruit(&[
        "to-mesh",
        "--topic=t",
        "--nsqd-tcp-address=127.0.0.1:1",
        "--destination-nsqd-tcp-address=localhost:1",
    ]);
    assert_eq!(ended.code, Some(1), "{ended:?}");
    assert!(ended.stderr.contains("127.0.0.1:1 is both source and destination"), "{ended:?}");
}

/// A tool that is ended with its test.
struct Tool(Running);

impl Drop for Tool {
    fn drop(&mut self) {
        self.0.signal("KILL");
    }
}

/// Start `to-mesh` such that whatever it delays does not come within the test.
fn unforgiving(from: &Node, to: &[&Node], flags: &[&str]) -> Tool {
    let mut more = vec![format!("--nsqd-tcp-address={}", from.tcp_address())];
    more.extend(to.iter().map(|node| format!("--destination-nsqd-tcp-address={}", node.tcp_address())));
    let delays = ["default_requeue_delay", "backoff_multiplier", "max_backoff_duration"];
    more.extend(delays.map(|option| format!("--consumer-opt={option},1h")));
    Tool(started(&[&["to-mesh", "--channel=c"], flags].concat(), &more))
}

#[test]
fn to_mesh_holds_only_the_topic_that_is_refused() {
    let (options, _folder) = guarded(Options::new());
    let (from, to) = (Node::start(), options.start());
    let _tool =
        unforgiving(&from, &[&to], &["--topic=shop.a", "--topic=pay.a", "--producer-opt=auth_secret,shop"]);
    from.client().publish("pay.a", "forbidden");
    from.wait_for("pay.a", "c", "deferred_count", 1);
    from.client().publish_all("shop.a", &["allowed"; 50]);
    from.wait_for("shop.a", "c", "message_count", 50);
    from.wait_until_done("shop.a", "c");
    from.wait_for("pay.a", "c", "deferred_count", 1);
}

#[test]
fn to_mesh_makes_a_dead_letter_of_an_invalid_message_and_goes_on() {
    let (from, to) = (Node::start(), Options::new().arg("--max-msg-size=100").start());
    said(&from, &["policy", "set", "ordered/c", "order=all"]);
    let _tool = unforgiving(&from, &[&to], &["--topic=plain", "--topic=ordered"]);
    let large = "x".repeat(101);
    for topic in ["plain", "ordered"] {
        from.client().publish_all(topic, &["1", &large, "2", &large, "3"]);
        to.consumer(topic, "c", 5).collect(["1", "2", "3"]);
        assert_eq!(count(&to, topic), 3);
        from.wait_for(topic, "c.dead", "depth", 2);
    }
}

#[test]
fn to_mesh_takes_a_large_message_to_the_destination_that_allows_it() {
    let (from, strict, to) = (Node::start(), Options::new().arg("--max-msg-size=100").start(), Node::start());
    let _tool = unforgiving(&from, &[&strict, &to], &["--topic=t"]);
    from.client().publish_all("t", &[[b'x'; 101]; 4]);
    wait::until("all have arrived", || count(&to, "t") == 4);
}

#[test]
fn to_file_archives_the_whole_mesh_from_one_node_as_by_lookup() {
    let mesh = Mesh::start(2);
    for (topic, from) in [
        ("one", format!("--nsqd-tcp-address={}", mesh[0].tcp_address())),
        ("all", format!("--lookupd-http-address={}", mesh[0].http_address())),
    ] {
        mesh[0].client().publish(topic, "here");
        mesh[1].client().publish(topic, "there");
        mesh.wait_for_producers(topic, &[0, 1]);
        let dir = tempfile::tempdir().unwrap();
        let more = [from, format!("--topic={topic}"), format!("--output-dir={}", dir.path().display())];
        let tool = started(&["to-file", "--sync-interval=20ms"], &more);
        wait::until("both are in the file", || lines(dir.path()).len() >= 2);
        mesh.iter().for_each(|node| node.wait_until_done(topic, "nsq_to_file"));
        tool.signal("TERM");
        assert_eq!(tool.end().code, Some(0));
        assert_eq!(lines(dir.path()), ["here", "there"]);
    }
}
