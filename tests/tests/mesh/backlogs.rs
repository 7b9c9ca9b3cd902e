//! What waits for a topic's first lasting channel: ephemeral channels and late deletions take none of it.

use bruit_tests::{
    Mesh, Node, Options,
    command::said,
    copies::{copying, destroy, kept, wait_until_safe},
    messages::{fill, finish_all, first_deliveries, numbers},
    texts, wait,
};

const LISTENER: &str = "look#ephemeral";

fn depth(node: &Node) -> u64 {
    node.topic_stats("t").and_then(|stats| stats["depth"].as_u64()).unwrap_or(0)
}

fn wait_until_nobody_listens<'a>(nodes: impl Iterator<Item = &'a Node>) {
    for node in nodes {
        wait::until("the listener has gone", || node.channel_stats("t", LISTENER).is_none());
    }
}

/// Let a listener at one node read the backlog of the `owner`, and then some news.
fn listen(at: &Node, owner: &Node, backlog: &[String], news: &[String]) {
    let mut listener = at.consumer("t", LISTENER, 100);
    listener.collect(backlog);
    owner.client().publish_all("t", news);
    listener.collect(news);
    drop(listener);
    wait_until_nobody_listens([at, owner].into_iter());
}

#[test]
fn a_listener_reads_a_backlog_once_and_leaves_it_for_the_first_channel_through_a_restart() {
    let mut node = Node::start();
    let (first, second) = (numbers(0..20), numbers(20..30));
    node.client().publish_all("t", &first);
    listen(&node, &node, &first, &numbers(100..110));
    node.client().publish_all("t", &second);
    listen(&node, &node, &second, &numbers(110..120));

    node.restart();
    assert_eq!(depth(&node), 30);
    listen(&node, &node, &[], &numbers(120..130));
    said(&node, &["channel", "create", "t", "billing"]);
    node.crash();
    assert_eq!(depth(&node), 0);
    node.wait_for("t", "billing", "depth", 30);
    assert_eq!(first_deliveries(&mut node.consumer("t", "billing", 1), 30), numbers(0..30));
}

#[test]
fn a_backlog_that_a_listener_has_read_outlasts_its_node_and_pins_nothing_later() {
    let mut mesh = copying(3, &Options::new());
    let (id, backlog) = (mesh[0].id(), numbers(0..50));
    mesh[0].client().publish_all("t", &backlog);
    listen(&mesh[1], &mesh[0], &backlog, &numbers(100..200));
    assert_eq!(depth(&mesh[0]), 50);
    wait::until("only the backlog is unfinished", || kept(&mesh[1], &id) + kept(&mesh[2], &id) == 50);

    wait_until_safe(&mesh[0]);
    destroy(&mut mesh[0]);
    finish_all(&mut mesh[2].consumer("t", "billing", 100), backlog.into_iter().collect());
}

#[test]
fn a_broadcast_keeps_nothing_of_a_new_or_restarted_host() {
    let mut mesh = Mesh::start(3);
    let mut listener = mesh[0].consumer("t", LISTENER, 100);
    for round in [numbers(0..20), numbers(20..40)] {
        // The link opens only after these.
        mesh[0].signal("STOP");
        mesh[1].restart();
        mesh[1].http().post_ok(&format!("/mesh/join?peer={}", mesh[2].gossip_address()), "");
        mesh[1].client().publish_all("t", &round);
        mesh[0].signal("CONT");
        finish_all(&mut listener, round.into_iter().collect());
        assert_eq!(depth(&mesh[1]), 0);
    }
}

#[test]
fn emptying_and_unclaimed_take_a_backlog_that_a_listener_has_read() {
    for command in [&["topic", "empty", "t", "--yes"][..], &["policy", "set", "t", "unclaimed=1s", "--yes"]] {
        let mut node = Node::start();
        let backlog = numbers(0..10);
        node.client().publish_all("t", &backlog);
        let mut listener = node.consumer("t", LISTENER, 100);
        listener.collect(&backlog);
        assert_eq!(depth(&node), 10);

        said(&node, command);
        wait::until("nothing waits", || depth(&node) == 0);
        node.restart();
        let mut consumer = node.consumer("t", "billing", 1);
        node.client().publish("t", "new");
        assert_eq!(texts(&consumer.finish_messages(1)), ["new"]);
    }
}

/// The first node has missed the deletion of `t/c`, has accepted messages since, and has just heard of it.
fn deletion_has_come_late(later: &[String]) -> Mesh {
    let mut mesh = copying(2, &Options::new().arg("--when-alone=accept"));
    fill(&mesh[0], "t", 50);
    mesh[1].wait_for_channel_name("t", "c");
    wait_until_safe(&mesh[0]);
    mesh[0].terminate();
    mesh[1].http().post_ok("/channel/delete?topic=t&channel=c", "");

    mesh[1].signal("STOP");
    mesh[0].start_again();
    mesh[0].client().publish_all("t", later);
    mesh[1].signal("CONT");
    mesh[1].http().post_ok(&format!("/mesh/join?peer={}", mesh[0].gossip_address()), "");
    wait::until("the earlier messages have gone", || {
        mesh[0].channel_stats("t", "c").is_none_or(|it| it["depth"] == later.len())
    });
    mesh
}

#[test]
#[ignore = "long: tests/run all runs it"]
fn a_late_deletion_of_the_last_channel_leaves_later_messages_for_the_next() {
    let later = numbers(0..100);
    let mut mesh = deletion_has_come_late(&later);
    wait::until("the channel has gone", || mesh[0].channel_stats("t", "c").is_none());
    assert_eq!(depth(&mesh[0]), 100);
    mesh[0].restart();
    mesh[0].consumer("t", "next", 100).collect(&later);
}

#[test]
#[ignore = "long: tests/run all runs it"]
fn a_channel_that_comes_just_after_a_late_deletion_gets_the_later_messages() {
    let later = numbers(0..100);
    let mesh = deletion_has_come_late(&later);
    mesh[0].consumer("t", "next", 100).collect(&later);
    wait::until("nothing waits", || depth(&mesh[0]) == 0);
}
