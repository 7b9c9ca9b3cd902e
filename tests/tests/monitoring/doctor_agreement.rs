//! `bruit doctor`, the overview, `bruit channels`, `/metrics` and `/ping` agree about what is wrong and what is not known.

use std::collections::BTreeSet;

use bruit_tests::{
    Mesh, Node, Options,
    command::{Ended, bruit},
    events::{events, wait_for, wait_until_written},
    wait,
};
use serde_json::Value;

fn run(node: &Node, command: &str, output: &str) -> Ended {
    bruit(&[command, "-o", output, "--node", &node.http_address().to_string()])
}

/// The troubled queues as `topic/channel trouble`, according to doctor, overview, channels and the owner's metrics.
fn opinions(asked: &Node, owner: &Node) -> [BTreeSet<String>; 4] {
    let json = |command| serde_json::from_str::<Value>(&run(asked, command, "json").stdout).expect("JSON");
    let list = |of: &Value| of.as_array().expect("a list").clone();
    let named = |topic: &Value, channel: &Value, of: &Value| {
        Some(format!("{}/{} {}", topic.as_str()?, channel.as_str().unwrap_or(""), of["trouble"].as_str()?))
    };
    let found =
        |all: &Value| list(all).iter().filter_map(|one| named(&one["at"][1], &one["at"][2], one)).collect();
    let mut channels = BTreeSet::new();
    for topic in list(&json("channels")["topics"]) {
        let queues = list(&topic["channels"]);
        channels.extend(
            queues.iter().chain([&topic]).filter_map(|one| named(&topic["topic"], &one["channel"], one)),
        );
    }
    let metrics = owner.http().get("/metrics").text();
    let metrics = metrics.lines().filter_map(|line| {
        let labels: Vec<&str> = line.strip_prefix("bruit_trouble{")?.split('"').collect();
        Some(format!("{}/{} {}", labels[1], labels[3], labels[5]))
    });
    let overview = asked.http().get("/ui/data?rows=5&sort=both").json();
    [found(&json("doctor")), found(&overview["findings"]), channels, metrics.collect()]
}

fn wait_for_agreement(asked: &Node, owner: &Node, expected: &[&str]) {
    wait::until(&format!("all say {expected:?}"), || {
        wait::pause(wait::QUIET);
        opinions(asked, owner).iter().all(|opinion| opinion.iter().eq(expected))
            && run(asked, "doctor", "json").code == Some(if expected.is_empty() { 0 } else { 5 })
    });
    assert_eq!(owner.http().get("/ping").text(), "OK", "a troubled queue is no reason to avoid the node");
}

#[test]
fn all_name_the_same_queues_and_remember_unread_ones_over_a_restart() {
    let mut mesh = Mesh::start_with(2, &Options::new().arg("--warn-unread=1s").arg("--warn-after=0s"));
    // More topics than the overview shows, with the troubled ones last.
    (0..12).for_each(|number| mesh[1].http().post_ok(&format!("/topic/create?topic=idle{number}"), ""));
    wait_for_agreement(&mesh[0], &mesh[1], &[]);
    let mut flaky = mesh[1].consumer("x", "flaky", 1);
    mesh[1].client().publish_all("x", &["m"; 40]);
    for number in 0..40 {
        let id = flaky.message().id;
        if number % 4 == 0 { flaky.requeue(&id, 600_000) } else { flaky.finish(&id) }
    }
    ["y", "z"].iter().for_each(|topic| mesh[1].client().publish(topic, "m"));
    mesh[1].http().post_ok("/channel/create?topic=y&channel=forgotten", "");
    wait_for_agreement(&mesh[0], &mesh[1], &["x/flaky failing", "y/forgotten unread", "z/ unread"]);
    wait_until_written(&mesh[1], "has no consumer");

    mesh[1].kill();
    mesh[1].start_again_with("--warn-after=30m");
    wait_for_agreement(&mesh[0], &mesh[1], &["y/forgotten unread", "z/ unread"]);

    mesh[1].http().post_ok("/channel/empty?topic=y&channel=forgotten", "");
    mesh[1].http().post_ok("/topic/empty?topic=z", "");
    wait_for_agreement(&mesh[0], &mesh[1], &[]);
    assert_eq!(
        events(&mesh[1], "has+no+consumer").iter().filter(|one| one["node"] == mesh[1].id()).count(),
        1
    );
}

#[test]
fn all_say_that_a_new_consumer_cannot_be_judged_yet() {
    let node = Options::new().arg("--warn-behind=1ms").arg("--warn-after=30m").start();
    node.client().publish_all("t", &["m"; 100]);
    let _slow = node.consumer("t", "c", 1);
    wait_for_agreement(&node, &node, &[]);
    for told in [
        run(&node, "doctor", "table").stdout,
        run(&node, "doctor", "json").stderr,
        run(&node, "channels", "table").stdout,
    ] {
        assert!(told.contains("not known yet"), "{told}");
    }
    let overview = node.http().get("/ui/data?rows=5&sort=both").json();
    assert!(overview["unsettled"][0].is_string() && overview["sums"]["change_per_s"].is_null());
    assert!(node.http().get("/metrics").text().contains("\nbruit_unsettled 1\n"));
}

#[test]
fn all_give_the_same_reason_for_a_full_disk_and_recover_without_a_publish() {
    let mut node = Options::new().arg("--min-free-disk=1000000GiB").arg("--warn-after=0s").start();
    wait_until_written(&node, "refuses publishes");
    let (status, why) = node.http().get("/ping").outcome();
    assert!(status == 500 && why.starts_with("NOK - disk full"), "{why}");
    for target in ["/mesh/ping", "/ui/data", "/events"] {
        assert!(node.http().get(target).text().contains("disk full"), "{target}");
    }
    assert!(run(&node, "doctor", "table").stdout.contains("refuses publishes: disk full"));
    assert!(node.http().get("/metrics").text().contains("\nbruit_healthy 0\n"));

    node.terminate();
    node.start_again_with("--min-free-disk=1MiB");
    wait_for_agreement(&node, &node, &[]);
    assert_eq!(node.http().get("/mesh/ping").json()["nodes"][0]["healthy"], true);
    assert!(node.http().get("/metrics").text().contains("\nbruit_healthy 1\n"));
    assert_eq!(wait_for(&node, "finding_ended")["finding"], "refusing");
}
