//! Setting `unclaimed` and `unused`: previews, declarations, counters, and what `doctor` says.

use bruit_tests::{
    Mesh, Node, Options,
    command::{asked, said},
    wait,
};

fn figure(node: &Node, topic: &str, key: &str) -> u64 {
    node.topic_stats(topic).and_then(|stats| stats[key].as_u64()).unwrap_or(0)
}

#[test]
fn unclaimed_messages_are_counted_before_and_after_they_go() {
    let mesh = Mesh::start(2);
    for node in mesh.iter() {
        ["t", "too"].iter().for_each(|topic| node.client().publish_all(topic, &["1", "2", "3"]));
    }
    said(&mesh[0], &["policy", "set", "too", "unclaimed=off"]);
    wait::until("all are old enough", || {
        said(&mesh[0], &["policy", "set", "t*", "unclaimed=1s", "--dry-run"])
            == "unclaimed: 6 messages of t will no longer wait for a first channel\n"
    });
    assert_eq!(figure(&mesh[0], "t", "depth"), 3);

    said(&mesh[0], &["policy", "set", "t*", "unclaimed=1s", "--yes"]);
    for node in mesh.iter() {
        wait::until("they have gone", || figure(node, "t", "unclaimed_count") == 3);
        assert_eq!(["t", "too"].map(|topic| figure(node, topic, "depth")), [0, 3]);
        let metrics = node.http().get("/metrics").text();
        assert!(metrics.contains("bruit_topic_unclaimed_total{topic=\"t\"} 3\n"), "{metrics}");
    }
}

#[test]
fn a_topic_with_a_limit_may_lack_a_channel() {
    let node = Options::new().arg("--warn-unread=1s").arg("--policy=bounded: unclaimed=1h").start();
    ["bounded", "growing"].iter().for_each(|topic| node.client().publish(topic, "x"));
    let findings = || node.http().get("/ui/data?rows=5&sort=both&fresh=1").json()["findings"].to_string();
    wait::until("the other one is named", || findings().contains("growing"));
    assert!(findings().contains("set the policy unclaimed") && !findings().contains("bounded"));
    assert!(node.http().get("/mesh/queues?topic=bounded").json()["topics"][0]["trouble"].is_null());
}

#[test]
fn the_preview_of_unused_counts_the_channels_that_would_go() {
    let node = Node::start();
    for channel in ["idle", "consumed", "paused", "exempt"] {
        said(&node, &["channel", "create", "t", channel]);
    }
    node.http().post_ok("/channel/pause?topic=t&channel=paused", "");
    said(&node, &["policy", "set", "t/exempt", "unused=off"]);
    let _consumer = node.consumer("t", "consumed", 0);
    node.client().publish_all("t", &["1", "2"]);

    let preview = |value| said(&node, &["policy", "set", "t/*", value, "--dry-run"]);
    assert_eq!(preview("unused=1h"), "unused: 2 messages of t/idle will be deleted with the channel\n");
    said(&node, &["policy", "set", "t/*", "unused=1h", "--yes"]);
    assert_eq!(preview("unused=2h"), "unused: no message is lost now\n");

    let notes = |pattern| asked(&node, &["policy", "set", pattern, "unused=2h", "--dry-run"]).stderr;
    wait::until("only one channel is named", || notes("t/*").contains("bruit: t/idle will be deleted"));
    node.http().post_ok("/topic/pause?topic=t", "");
    assert!(!notes("t/*").contains("will be deleted"));
    let never_applies = |pattern| notes(pattern).contains("unused does not apply");
    assert_eq!(["t/a#ephemeral", "t#ephemeral/*", "t/*"].map(never_applies), [true, true, false]);
}

#[test]
fn the_preview_of_unused_goes_by_the_consumers_that_the_nodes_have_now() {
    let mesh = Mesh::start(2);
    let [_remote, mut leaving] = ["remote", "left"].map(|channel| mesh[1].consumer("t", channel, 0));
    mesh[0].client().publish("t", "early");
    leaving.send("RDY 1\n");
    leaving.finish_messages(1);
    drop(leaving);
    wait::until("it has left", || {
        mesh[1].channel_stats("t", "left").is_some_and(|it| it["client_count"] == 0)
    });
    wait::until("its link has ended", || {
        mesh[0].channel_stats("t", "left").is_some_and(|it| it["in_flight_count"] == 0)
    });

    mesh[0].client().publish_all("t", &["1", "2"]);
    let lenient = asked(&mesh[0], &["policy", "set", "t/*", "unused=1h", "--dry-run"]);
    let preview = asked(&mesh[0], &["policy", "set", "t/*", "unused=5m", "--dry-run"]);
    assert!(lenient.stderr.contains("bruit: t/left will be deleted"), "{}", lenient.stderr);
    assert_eq!(preview.stdout, "unused: 2 messages of t/left will be deleted with the channel\n");
    assert!(preview.stderr.contains("bruit: t/left will be deleted"), "{}", preview.stderr);
}

#[test]
fn an_old_instance_does_not_shorten_a_declared_limit_again() {
    let node = Node::start();
    for (queue, key) in [("topic=t&channel=c", "unused"), ("topic=t", "unclaimed")] {
        let declare = |value| node.http().post(&format!("/declare?{queue}&{key}={value}"), "").json();
        let [.., rolled_back] = ["1h", "2h", "1h"].map(declare);
        assert_eq!(rolled_back["kept"][key], "2h", "{rolled_back}");
        assert!(said(&node, &["export"]).contains(&format!("default:{key}")));
    }
}
