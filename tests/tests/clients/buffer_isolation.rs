//! In a buffer, one topic's trouble stays with it, and costs the line little.

use std::sync::{
    Arc, Mutex,
    atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
};

use bruit_tests::{
    Node, Options,
    buffers::{bodies, buffered, cut_off, status, wait_for},
    command,
    command::said,
    push::{Answer, App},
    sidecars::{beside, ready, sidecar_of},
    sqs::{sqs, sqs_as},
    teams::{ask, guarded},
    wait,
};
use serde_json::{Value, json};
use tempfile::tempdir;

const SMALL: &str = "--buffer-size=1MiB";

/// A node that takes `t`, and refuses `logs` until its channel is deleted.
fn refusing_logs() -> Node {
    let node = Node::start();
    for topic in ["t", "logs"] {
        said(&node, &["channel", "create", topic, "c"]);
    }
    node.http().post_ok("/policies/set?pattern=logs/c&key=max-depth&value=1+refuse&force=true", "");
    wait::until("it is full", || node.http().post("/pub?topic=logs", "x").status != 200);
    node
}

/// How many messages of 20 KB are taken.
fn fill(sidecar: &Node, topic: &str) -> usize {
    let publish = || sidecar.http().post(&format!("/pub?topic={topic}"), "x".repeat(20_000));
    (0..1000).take_while(|_| publish().status == 200).count()
}

fn send(topic: &str, body: &str) -> Value {
    json!({ "QueueUrl": format!("http://localhost/000000000000/{topic}/c"), "MessageBody": body })
}

fn as_node(status: u16, body: &Value) -> Answer {
    (status, "X-NSQ-Content-Type: nsq; version=1.0\r\n", body.to_string())
}

fn stored() -> Answer {
    as_node(200, &json!({ "messages": [{}] }))
}

fn checked(max_msg_size: usize, refusal: Option<&str>) -> Answer {
    as_node(200, &json!({ "max_msg_size": max_msg_size, "max_body_size": 200_000, "refusal": refusal }))
}

fn posts(node: &App, target: &str) -> usize {
    node.all("path").iter().filter(|it| *it == target).count()
}

#[test]
fn a_held_topic_gets_the_whole_size_and_others_pass_it_in_all_protocols() {
    let (dir, node) = (tempdir().unwrap(), refusing_logs());
    let sidecar = ready(buffered(beside(&node), &dir).arg(SMALL));
    sidecar.http().post_ok("/pub?topic=logs", "first");
    wait_for(&sidecar, "/topics/logs/hold/cause", "full");
    let logs = fill(&sidecar, "logs");
    assert!((52..1000).contains(&logs), "{logs}");

    assert_eq!(sidecar.http().post("/pub?topic=logs", "x").header("x-bruit-error"), Some("full"));
    let refusal = sqs_as(sidecar.http(), "", "SendMessage", &send("logs", "x"));
    assert_eq!((refusal.status, refusal.header("x-bruit-error")), (503, Some("full")));
    let mut producer = sidecar.client();
    producer.send(command("PUB logs", b"x"));
    assert!(producer.raw_frame().body.starts_with(b"E_PUB_FAILED"));

    // As a dead letter, it would keep the whole reserve.
    assert_eq!(
        sidecar.http().post("/pub?topic=photos", "x".repeat(1_500_000)).header("x-bruit-error"),
        Some("full")
    );

    // Together, these are several times the reserve.
    let sale = "x".repeat(30_000);
    for _ in 0..4 {
        sidecar.http().post_ok("/pub?topic=t", &sale);
        sidecar.client().publish("t", sale.as_bytes());
        sqs(&sidecar, "SendMessage", &send("t", &sale));
        wait_for(&sidecar, "/messages", logs + 1);
    }
    assert_eq!(bodies(&node).len(), 12);
    assert_eq!(sidecar.http().get("/health/ready").status, 200);

    node.http().post_ok("/channel/delete?topic=logs&channel=c", "");
    wait_for(&sidecar, "/forwarded", logs + 13);
}

#[test]
fn the_reserve_opens_for_a_refusal_and_not_for_an_outage_and_is_bounded() {
    let (dir, mut node) = (tempdir().unwrap(), refusing_logs());
    let mut sidecar = ready(cut_off(&dir).arg(SMALL));
    assert!(fill(&sidecar, "logs") >= 52);
    assert_eq!(fill(&sidecar, "t"), 0);
    sidecar.kill();

    let sidecar = ready(buffered(beside(&node), &dir).arg(SMALL));
    node.kill();
    assert_eq!(fill(&sidecar, "t"), 6);
    assert_eq!(sidecar.http().get("/health/ready").status, 503);
    wait::until("dropping them frees it", || {
        said(&sidecar, &["skip", "--buffer", "t/upstream", "--to=now", "--yes"]);
        sidecar.http().get("/health/ready").status == 200
    });
}

#[test]
fn a_restart_grants_no_second_reserve() {
    let (dir, mut node) = (tempdir().unwrap(), Node::start());
    let mut sidecar = ready(buffered(beside(&node), &dir).arg(SMALL));
    sidecar.http().post_ok("/pub?topic=photos", "x".repeat(3_000_000));
    wait::until("it is full", || status(&sidecar)["refusing"].to_string().contains("dead letters"));
    wait_for(&sidecar, "/messages", 0);
    node.kill();
    assert_eq!(fill(&sidecar, "t"), 6);
    sidecar.kill();

    let sidecar = cut_off(&dir).arg(SMALL).start();
    wait::until("it is measured", || status(&sidecar)["bytes"] != 0);
    assert_eq!(fill(&sidecar, "t"), 0);
    wait::until("dropping them frees it", || {
        said(&sidecar, &["skip", "--buffer", "t/upstream", "--to=now", "--yes"]);
        sidecar.http().get("/health/ready").status == 200
    });
    assert_eq!(fill(&sidecar, "t"), 6);
}

#[test]
fn dead_letters_that_fill_the_buffer_stop_only_their_topic() {
    let (dir, node) = (tempdir().unwrap(), Node::start());
    let sidecar = ready(buffered(beside(&node), &dir).arg(SMALL));
    sidecar.http().post_ok("/pub?topic=photos", "x".repeat(3_000_000));
    wait::until("it is full", || status(&sidecar)["refusing"].to_string().contains("dead letters"));
    assert_eq!(fill(&sidecar, "photos"), 0);
    assert_eq!(sidecar.http().post("/pub?topic=films", "x".repeat(1_000_000)).status, 503);
    sidecar.http().post_ok("/pub?topic=t", "sale");
    wait_for(&sidecar, "/forwarded", 1);
}

#[test]
fn a_full_channel_is_a_hold_at_once_even_if_its_node_is_not_ready() {
    let dir = tempdir().unwrap();
    let node = App::start(|request| match request["path"].as_str() {
        "/health/ready" => as_node(503, &json!({ "ok": false, "reasons": [] })),
        "/publish/batch?topic=t" => as_node(503, &json!({ "message": "channel c is full" })),
        _ => stored(),
    });
    let patient = sidecar_of(&node.address.to_string()).arg("--node-timeout=10m");
    let sidecar = ready(patient.arg(format!("--buffer={}", dir.path().display())));
    sidecar.http().post_ok("/pub?topic=t", "x");
    wait_for(&sidecar, "/topics/t/hold/cause", "full");
}

#[test]
fn a_message_beyond_the_limit_is_not_uploaded_until_that_is_raised() {
    let (dir, limit) = (tempdir().unwrap(), Arc::new(AtomicUsize::new(50_000)));
    let mut sidecar = ready(cut_off(&dir));
    let photo = "x".repeat(100_000);
    sqs(&sidecar, "SendMessage", &send("q", &photo));
    sidecar.http().post_ok("/pub?topic=t", photo.repeat(3));
    sidecar.client().publish("t", photo.as_bytes());
    sidecar.http().post_ok("/pub?topic=t", "small");
    sidecar.kill();

    let current = Arc::clone(&limit);
    let node = App::start(move |request| match request["path"].split('?').next().unwrap() {
        "/publish/check" => checked(current.load(Relaxed), None),
        "/publish/batch" => stored(),
        _ => as_node(404, &json!({ "message": "NOT_FOUND" })),
    });
    let sidecar = ready(buffered(sidecar_of(&node.address.to_string()), &dir));
    wait_for(&sidecar, "/forwarded", 1);
    wait_for(&sidecar, "/dead_letters", 3);
    assert!(node.all("body").iter().all(|body| body.len() < 1000));
    let refusal = sidecar.http().post("/pub?topic=t", &photo);
    assert_eq!((refusal.status, refusal.header("x-bruit-error-limit")), (413, Some("50000")));

    limit.store(500_000, Relaxed);
    said(&sidecar, &["dead", "redrive", "--buffer", "t/upstream"]);
    wait_for(&sidecar, "/forwarded", 2);
    assert!(said(&sidecar, &["dead", "--buffer", "t/upstream"]).contains("--max-body-size"));
}

#[test]
fn one_strict_node_behind_a_balancer_does_not_prevent_the_upload() {
    let (dir, turn) = (tempdir().unwrap(), AtomicUsize::new(0));
    let nodes = App::start(move |request| match request["path"].as_str() {
        "/publish/check?topic=t" => checked([1000, 100_000][turn.fetch_add(1, Relaxed) % 2], None),
        _ => stored(),
    });
    let sidecar = ready(buffered(sidecar_of(&nodes.address.to_string()), &dir));
    for count in 1..=2 {
        sidecar.http().post_ok("/pub?topic=t", "x".repeat(50_000));
        wait_for(&sidecar, "/forwarded", count);
    }
    assert_eq!(posts(&nodes, "/publish/check?topic=t"), 2, "limits that suffice are remembered");
}

#[test]
fn a_held_message_is_uploaded_again_once_the_node_has_room() {
    let (dir, checks) = (tempdir().unwrap(), AtomicUsize::new(0));
    let node = App::start(move |request| {
        let refusal = (checks.load(Relaxed) < 4).then_some("channel c is full");
        if request["path"] == "/publish/check?topic=t" {
            checks.fetch_add(1, Relaxed);
            return checked(100_000, refusal);
        }
        let refusal = refusal.filter(|_| request["path"] == "/publish/batch?topic=t");
        refusal.map_or_else(stored, |why| as_node(503, &json!({ "message": why })))
    });
    let sidecar = ready(buffered(sidecar_of(&node.address.to_string()), &dir));
    sidecar.http().post_ok("/pub?topic=t", "x".repeat(50_000));
    wait_for(&sidecar, "/forwarded", 1);
    assert_eq!(posts(&node, "/publish/batch?topic=t"), 2);
}

#[test]
fn other_topics_do_not_wait_again_for_a_message_that_was_too_slow() {
    let (dir, is_first, line) = (tempdir().unwrap(), AtomicBool::new(true), Arc::new(Mutex::new(())));
    let stalled = Arc::clone(&line);
    let _stall = stalled.lock();
    let node = App::start(move |request| {
        if request["path"] != "/publish/batch?topic=slow" {
            return stored();
        }
        if !is_first.swap(false, Relaxed) {
            drop(line.lock());
        }
        as_node(408, &json!({ "message": "REQUEST_TIMEOUT" }))
    });
    let sidecar = ready(buffered(sidecar_of(&node.address.to_string()), &dir));
    sidecar.http().post_ok("/pub?topic=slow", "x".repeat(100_000));
    wait::until("it is under way again", || posts(&node, "/publish/batch?topic=slow") == 2);
    sidecar.http().post_ok("/pub?topic=t", "sale");
    wait_for(&sidecar, "/forwarded", 1);
    assert_eq!(status(&sidecar)["topics"]["slow"]["messages"], 1);
}

#[test]
fn a_check_names_limits_and_refusals_to_those_who_may_publish() {
    let node = refusing_logs();
    said(&node, &["route", "add", "source", "logs"]);
    let check = |topic| node.http().post(&format!("/publish/check?topic={topic}"), "");
    assert_eq!(
        check("absent").json(),
        json!({ "max_msg_size": 1 << 20, "max_body_size": 5 << 20, "refusal": null })
    );
    assert!(!node.http().get("/stats").outcome().1.contains("absent"));
    assert_eq!(check("a%20b").status, 400);
    for topic in ["logs", "source"] {
        assert!(check(topic).json()["refusal"].as_str().unwrap().contains("is full"));
    }

    let (options, _tokens) = guarded(Options::new());
    let node = options.start();
    for (token, status) in [("shop", 200), ("pay", 403), ("expired", 401)] {
        assert_eq!(ask(node.http(), token, "POST /publish/check?topic=shop.a", "", "").status, status);
    }
}
