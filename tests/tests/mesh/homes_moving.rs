//! What goes on, and what is remembered, when the home of a topic moves.

use std::time::{Duration, Instant};

use bruit_tests::{
    Mesh, Node, Options,
    command::{asked, said},
    copies::{copying, start_again, wait_until_safe},
    homes::{home, home_row, homed, ids},
    messages::{first_deliveries, numbers, publish_once},
    texts, wait,
};
use serde_json::json;

const DEDUPE: &str = "dedupe=1h by header:Idempotency-Key";

/// Restart the home of `t`, which begins a term at its replica.
fn restart_home(mesh: &mut Mesh) {
    let before = home(mesh, &ids(mesh), 0, "t");
    mesh.iter().for_each(wait_until_safe);
    mesh[before].terminate();
    start_again(mesh, before);
    assert_ne!(home(mesh, &ids(mesh), 0, "t"), before);
}

#[test]
fn a_key_waits_only_for_its_own_messages_at_earlier_homes() {
    let mut mesh = homed(copying(3, &Options::new()), &[("t/c", "order=by upto:|")]);
    mesh[0].client().publish("t", "a|1");
    restart_home(&mut mesh);
    mesh[0].client().publish_all("t", &["a|2", "b|1"]);
    restart_home(&mut mesh);
    mesh[0].client().publish_all("t", &["a|3", "b|2", "c|1", "no key"]);

    let mut consumer = mesh[0].consumer("t", "c", 10);
    let mut first = [(); 4].map(|()| consumer.message());
    first.sort_by_key(|message| message.text());
    assert_eq!(texts(&first), ["a|1", "b|1", "c|1", "no key"]);
    consumer.expect_silence();

    consumer.finish(&first[1].id);
    assert_eq!(first_deliveries(&mut consumer, 1), ["b|2"]);
    consumer.finish(&first[0].id);
    assert_eq!(first_deliveries(&mut consumer, 2), ["a|2", "a|3"]);
    wait::until("the gate is open", || home_row(&mesh[0], "t")["waiting"] == json!([]));
}

#[test]
fn a_replay_keeps_the_order_of_the_terms() {
    let mut mesh = homed(copying(3, &Options::new()), &[("t/*", "order=all"), ("t", "keep=1h")]);
    let bodies = numbers(0..30);
    mesh[0].client().publish_all("t", &bodies[..10]);
    for bodies in bodies[10..].chunks(10) {
        restart_home(&mut mesh);
        mesh[0].client().publish_all("t", bodies);
    }
    let mut consumer = mesh[0].consumer("t", "c", 10);
    assert_eq!(first_deliveries(&mut consumer, 30), bodies);
    mesh[home(&mesh, &ids(&mesh), 0, "t")].wait_until_done("t", "c");

    said(&mesh[1], &["replay", "t/c", "--from", "first"]);
    assert_eq!(first_deliveries(&mut consumer, 30), bodies);
    said(&mesh[2], &["replay", "t/new", "--from", "first", "--create"]);
    assert_eq!(first_deliveries(&mut mesh[0].consumer("t", "new", 10), 30), bodies);
    wait::until("the gates are open", || home_row(&mesh[0], "t")["waiting"] == json!([]));
}

#[test]
fn inherited_keys_end_with_their_topic() {
    let mut mesh = homed(copying(2, &Options::new()), &[("t", DEDUPE)]);
    publish_once(&mesh[0], "key");
    restart_home(&mut mesh);
    assert_eq!(publish_once(&mesh[0], "key")["duplicate"], true);

    mesh[0].http().post_ok("/topic/delete?topic=t", "");
    said(&mesh[0], &["channel", "create", "t", "c"]);
    assert!(publish_once(&mesh[0], "key")["id"].is_string());
    assert_eq!(publish_once(&mesh[1], "key")["duplicate"], true);
    mesh[0].consumer("t", "c", 1).collect(["key"]);
}

#[test]
fn keys_that_fill_their_memory_stop_publishes_at_the_next_home_too_until_the_window_is_shorter() {
    // That has room for 167,772 keys.
    let options = Options::new().arg("--max-memory=64MiB");
    let mut mesh = homed(copying(2, &options), &[("t", "dedupe=1h by body")]);
    for bodies in numbers(0..170_000).chunks(10_000) {
        mesh[0].http().post_ok("/mpub?topic=t", bodies.join("\n"));
    }
    let is_refused = |node: &Node| {
        let reply = node.http().post("/pub?topic=t", "0");
        assert_eq!(reply.status, 503, "{reply:?}");
        reply.header("x-bruit-refused") == Some("full") && reply.text().contains("shorten the window")
    };
    assert!(mesh.iter().all(is_refused));
    wait::until("doctor says so", || {
        asked(&mesh[0], &["doctor", "-o", "json"]).stdout.contains("dedupe_full")
    });

    restart_home(&mut mesh);
    wait::until("the next home has the keys", || is_refused(&mesh[0]));
    said(&mesh[0], &["policy", "set", "t", "dedupe=1s by body"]);
    wait::until("publishes resume", || mesh[0].http().post("/pub?topic=t", "new").status == 200);
}

#[test]
fn a_node_that_was_away_is_asked_for_its_keys_when_it_is_back() {
    let mut mesh = Mesh::without_failover(2);
    said(&mesh[0], &["policy", "set", "t", "dedupe=1h by body"]);
    let mut bodies = numbers(0..20_000);
    mesh[1].client().publish_all("t", &bodies);
    let away = mesh[1].id();
    mesh[1].terminate();
    wait::until("it has gone", || !mesh[0].alive().contains(&away));
    said(&mesh[0], &["policy", "set", "t", "home=one"]);
    mesh[0].client().publish("t", "new");

    mesh[1].start_again();
    // A repeat that comes too early is stored, so each try needs another one.
    wait::until("repeats are recognised", || {
        publish_once(&mesh[0], &bodies.pop().expect("some are left"))["duplicate"] == true
    });
}

#[test]
fn a_home_with_a_full_disk_hands_over_to_a_node_with_room() {
    let mut mesh = homed(Mesh::without_failover(2), &[("t", DEDUPE), ("t/c", "order=all")]);
    // Without a replica, a home stays through its restart.
    let fill = |mesh: &mut Mesh, place: usize| {
        mesh[place].terminate();
        mesh[place].start_again_with("--min-free-disk=1000000GiB");
        mesh[1 - place].http().post_ok(&format!("/mesh/join?peer={}", mesh[place].gossip_address()), "");
        mesh.wait_until_whole();
    };
    publish_once(&mesh[0], "first");
    let ids = ids(&mesh);
    let first = home(&mesh, &ids, 0, "t");
    let second = 1 - first;

    fill(&mut mesh, first);
    wait::until("the home has moved", || home(&mesh, &ids, second, "t") == second);
    assert_eq!(publish_once(&mesh[second], "first")["duplicate"], true);
    publish_once(&mesh[second], "second");
    assert_eq!(first_deliveries(&mut mesh[second].consumer("t", "c", 5), 2), ["first", "second"]);

    let before = home_row(&mesh[second], "t")["term"].clone();
    fill(&mut mesh, second);
    assert_eq!(mesh[first].http().post("/pub?topic=t", "third").status, 503);
    assert_eq!(home_row(&mesh[second], "t")["term"], before, "it does not move between full disks");
}

#[test]
#[expect(clippy::disallowed_methods, reason = "on a busy machine the nodes may rightly have stopped waiting")]
fn after_an_outage_of_all_nodes_the_first_ones_wait_for_the_home() {
    let mut mesh = homed(copying(3, &Options::new()), &[]);
    mesh[0].client().publish("t", "copied");
    mesh.iter().for_each(wait_until_safe);
    let ids = ids(&mesh);
    let last = home(&mesh, &ids, 0, "t");
    let [one, other] = [1, 2].map(|step| (last + step) % 3);
    for place in [one, other, last] {
        mesh[place].terminate();
    }

    let began = Instant::now();
    mesh[one].start_again();
    mesh[other].start_again();
    mesh[one].http().post_ok(&format!("/mesh/join?peer={}", mesh[other].gossip_address()), "");
    assert_eq!(mesh[one].consumer("t", "c", 1).message().text(), "copied");
    // A replica has taken over, and so could be the home by now.
    wait::pause(Duration::from_millis(500));
    assert!(home(&mesh, &ids, one, "t") == last || began.elapsed() >= Duration::from_secs(10));
}

#[test]
fn a_key_is_forgotten_in_a_restart_if_a_wrong_clock_could_hide_its_end() {
    let mut node = Node::start();
    said(&node, &["policy", "set", "t", "dedupe=2s by body"]);
    publish_once(&node, "key");
    node.restart();
    assert!(publish_once(&node, "key")["id"].is_string());
}
