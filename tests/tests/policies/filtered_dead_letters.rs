//! What a channel's filter withholds never becomes its dead letter, and what it wants still does.

use bruit_tests::{
    Node, Options,
    command::said,
    copies::{bring_back, copying, wait_until_safe},
    wait,
};

const BODIES: [&str; 5] = ["us|1", "de|2", "us|3", "de|4", "us|5"];
const WANTED: [&str; 2] = ["de|2", "de|4"];

fn options() -> Options {
    Options::new().arg("--policy=t/eu: only=upto:| = de")
}

fn fill(node: &Node, bodies: &[impl AsRef<[u8]>]) {
    node.http().post_ok("/topic/create?topic=t", "");
    node.http().post_ok("/channel/create?topic=t&channel=eu", "");
    node.client().publish_all("t", bodies);
}

fn set(node: &Node, policy: &str) {
    said(node, &["policy", "set", "t/eu", policy, "--yes"]);
}

/// The bodies of a channel's unfinished messages, in the whole mesh.
fn held(node: &Node, channel: &str) -> Vec<String> {
    let shown = node.http().get(&format!("/messages?topic=t&channel={channel}")).json();
    let messages = shown["messages"].as_array().into_iter().flatten();
    messages.map(|it| it["body"].as_str().expect("it is a text").to_owned()).collect()
}

fn expect_counts(node: &Node, dead: u64, filtered: u64) {
    wait::until("all are counted", || {
        let queues = node.http().get("/mesh/queues?topic=t").json();
        queues["topics"][0]["channels"][0]["dropped_by"]["only"] == filtered
    });
    node.wait_for("t", "eu", "dead_count", dead);
}

#[test]
fn only_wanted_messages_expire_into_dead_letters_also_after_a_crash() {
    let mut node = options().start();
    fill(&node, &BODIES);
    // A new process has to read them from the disk.
    node.crash();
    set(&node, "expire=1ms dead");
    node.wait_for("t", "eu", "depth", 0);
    assert_eq!(held(&node, "eu.dead"), WANTED);
    expect_counts(&node, 2, 3);

    node.crash();
    node.wait_for("t", "eu", "depth", 0);
    assert_eq!(held(&node, "eu.dead"), WANTED);
}

#[test]
fn only_wanted_messages_of_a_long_backlog_are_too_many() {
    let node = options().start();
    let bodies = Vec::from_iter(BODIES.into_iter().cycle().take(25_000).chain(["de|last"]));
    bodies.chunks(5000).for_each(|part| fill(&node, part));
    set(&node, "max-depth=1 dead");
    node.wait_for("t", "eu", "depth", 1);
    assert_eq!(node.channel_stats("t", "eu.dead").expect("it exists")["depth"], 10_000);
    expect_counts(&node, 10_000, 15_000);
    assert_eq!(held(&node, "eu"), ["de|last"]);
}

#[test]
fn dead_to_gets_only_wanted_messages_whether_they_were_scheduled_or_promoted() {
    let node = options().start();
    let mut failures = node.consumer("failures", "c", 10);
    fill(&node, &["us|0"]);
    for (delay, body) in [(20, "us|1"), (20, "de|2"), (600_000, "us|3"), (600_000, "de|4")] {
        node.client().publish_deferred("t", delay, body);
    }
    set(&node, "dead-to=failures");
    set(&node, "expire=1ms dead");
    node.http().post_ok("/messages/promote?topic=t&channel=eu", "");
    failures.collect(WANTED);
    expect_counts(&node, 2, 3);
    failures.expect_silence();
}

#[test]
fn a_node_that_serves_for_another_makes_dead_letters_only_of_wanted_messages() {
    let mut mesh = copying(3, &options());
    fill(&mesh[0], &BODIES);
    mesh[1].wait_for_channel_name("t", "eu");
    wait_until_safe(&mesh[0]);
    mesh[0].kill();
    wait::until("another node serves them", || held(&mesh[1], "eu") == BODIES);
    set(&mesh[1], "expire=1ms dead");
    wait::until("they have expired", || held(&mesh[1], "eu").is_empty());
    assert_eq!(held(&mesh[1], "eu.dead"), WANTED);

    bring_back(&mut mesh);
    mesh[0].wait_for("t", "eu", "depth", 0);
    mesh[0].wait_for("t", "eu.dead", "depth", 2);
}

#[test]
fn a_replay_or_redrive_into_dead_letters_passes_the_filter_of_their_channel() {
    for (from, left) in [("from=first", &BODIES[..]), ("out_of=eu", &["us|1", "us|3", "us|5"])] {
        let node = options().start();
        fill(&node, &BODIES);
        node.http().post_ok(&format!("/messages/give?topic=t&channel=eu.dead&create=true&{from}"), "");
        assert_eq!(held(&node, "eu.dead"), WANTED, "{from}");
        assert_eq!(held(&node, "eu"), left, "{from}");
    }
}
