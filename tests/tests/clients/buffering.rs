//! `bruit sidecar --buffer`, with publishes over HTTP.

use std::{fs, sync::Mutex, time::Duration};

use bruit_tests::{
    Node, Options,
    buffers::{bodies, buffered, cut_off, received, status, wait_for},
    command::{asked, said},
    health::doctor_says,
    messages::numbers,
    metrics::figure,
    push::{Answer, App},
    sidecars::{beside, ready, sidecar_of, token_file},
    teams::{ask, guarded},
    wait,
};
use serde_json::{Value, json};
use tempfile::tempdir;

#[test]
fn what_was_published_while_cut_off_outlasts_kills_and_arrives_in_order() {
    let dir = tempdir().unwrap();
    let mut sidecar = ready(cut_off(&dir));
    for part in [0..700, 700..1400] {
        let reply = sidecar.http().post("/mpub?topic=t", numbers(part).join("\n"));
        assert_eq!(
            [reply.header("x-bruit-buffered"), reply.header("x-bruit-copies")],
            [Some("true"), Some("1")]
        );
        sidecar.crash();
    }
    wait_for(&sidecar, "/hold/cause", "unreachable");
    assert_eq!(figure(&sidecar, "bruit_sidecar_buffer_messages"), 1400);
    assert_eq!(figure(&sidecar, r#"bruit_sidecar_buffer_held{topic="*",cause="unreachable"}"#), 1);
    assert_eq!(asked(&sidecar, &["health", "empty"]).code, Some(5));
    assert!(sidecar.terminate().success());

    // The first batches are too large for it.
    let node = Options::new().arg("--max-msg-size=1000").arg("--max-body-size=20000").start();
    let mut sidecar = ready(buffered(beside(&node), &dir));
    said(&sidecar, &["health", "empty", "--wait"]);
    sidecar.restart();
    sidecar.http().post_ok("/pub?topic=t", "1400");
    assert!(sidecar.terminate().success());
    assert_eq!(bodies(&node), numbers(0..1401));
}

#[test]
fn headers_keys_and_times_are_kept() {
    let dir = tempdir().unwrap();
    let mut sidecar = ready(cut_off(&dir));
    let before = wait::now_ms();
    let batch = json!({ "messages": [
        { "body_base64": "AP8=", "headers": { "a": "b", "idempotency-key": "mine" }, "headers_base64": { "c": "/w==" } },
        { "body": "overdue", "delay": "200ms" },
        { "body": "later", "delay": "1h" },
        { "body": "tomorrow", "at": (before + 86_400_000).to_string() },
    ] });
    let reply = sidecar.http().post("/publish/batch?topic=t", batch.to_string());
    assert_eq!(reply.json(), json!({ "messages": [{}, {}, {}, {}] }));
    sidecar.http().post_ok("/publish?topic=t&delay=1h", "later");
    sidecar.http().post_ok("/pub?topic=t&defer=3600000", "later");
    let after = wait::now_ms();
    sidecar.kill();
    wait::pause(Duration::from_millis(200));

    let node = Node::start();
    wait_for(&ready(buffered(beside(&node), &dir)), "/messages", 0);
    let [first, second] = &received(&node)[..] else { panic!("two are due") };
    let time = first["headers"]["bruit.time"].as_str().unwrap();
    assert!((before..=after).contains(&time.parse().unwrap()), "{first}");
    assert_eq!(first["headers"], json!({ "a": "b", "idempotency-key": "mine", "bruit.time": time }));
    assert_eq!(
        [&first["body_base64"], &first["headers_base64"]["c"], &second["body"]],
        ["AP8=", "/w==", "overdue"]
    );
    node.wait_for("t", "c", "deferred_count", 4);
}

#[test]
fn clones_share_only_the_keys_of_what_they_have_inherited() {
    let dirs = [tempdir().unwrap(), tempdir().unwrap()];
    let mut original = ready(cut_off(&dirs[0]));
    original.http().post_ok("/pub?topic=t", "inherited");
    original.kill();
    let [from, to] = dirs.each_ref().map(|dir| dir.path().join("buffer"));
    fs::create_dir(&to).unwrap();
    for file in fs::read_dir(from).unwrap().map(Result::unwrap) {
        fs::copy(file.path(), to.join(file.file_name())).unwrap();
    }

    let node = Node::start();
    said(&node, &["policy", "set", "t", "dedupe=1h by header:idempotency-key"]);
    for dir in &dirs {
        let sidecar = ready(buffered(beside(&node), dir));
        sidecar.http().post_ok("/mpub?topic=t", "new\nnew");
        wait_for(&sidecar, "/messages", 0);
    }
    assert_eq!(bodies(&node), ["inherited", "new", "new", "new", "new"]);
}

#[test]
fn a_wrong_publish_is_refused_as_by_a_node() {
    let (dir, node) = (tempdir().unwrap(), Node::start());
    let sidecar = ready(cut_off(&dir));
    for (target, body) in [
        ("/pub", "x"),
        ("/pub?topic=a%20b", "x"),
        ("/pub?topic=t", ""),
        ("/pub?topic=t&defer=soon", "x"),
        ("/mpub?topic=t&binary=1", "x"),
        ("/publish?topic=t&dealy=1s", "x"),
        ("/publish?topic=t&at=2200-01-01T00:00Z", "x"),
        ("/publish/batch?topic=t", r#"{"messages":[{"body":"x"},{"body":"x","delay":"?"}]}"#),
    ] {
        assert_eq!(sidecar.http().post(target, body).outcome(), node.http().post(target, body).outcome());
    }

    let headers = Value::from_iter((0..63).map(|number| (format!("h{number}"), "x")));
    let crowded = json!({ "messages": [{ "body": "x", "headers": headers }] });
    assert_eq!(sidecar.http().post("/publish/batch?topic=t", crowded.to_string()).status, 413);
    assert_eq!(sidecar.http().post("/mpub?topic=t", "x\n".repeat(100_001)).status, 413);
    assert_eq!(sidecar.http().post("/pub?topic=t%23ephemeral", "x").header("x-bruit-buffered"), None);
    assert_eq!(status(&sidecar)["messages"], 0);
}

#[test]
fn a_full_buffer_refuses_and_drops_nothing() {
    let (dir, (options, tokens)) = (tempdir().unwrap(), guarded(Options::new()));
    let node = options.start();
    let sidecar =
        ready(buffered(beside(&node), &dir).arg("--buffer-size=1MiB").arg(token_file(&tokens, "expired")));
    let publish = || sidecar.http().post("/pub?topic=shop.a", "x".repeat(100_000));
    let taken = (0..100).take_while(|_| publish().status == 200).count();
    assert!((10..100).contains(&taken), "{taken}");
    assert_eq!(publish().header("x-bruit-refused"), Some("full"));
    assert_eq!(sidecar.http().get("/health/ready").json()["reasons"][0]["code"], "buffer");
    wait_for(&sidecar, "/hold/cause", "token");
    wait::until("it is measured", || figure(&sidecar, "bruit_sidecar_buffer_bytes") >= 1 << 20);

    token_file(&tokens, "shop");
    wait::until("there is room", || publish().status == 200);
    wait_for(&sidecar, "/messages", 0);
    let stats = ask(node.http(), "root", "GET /stats?format=json&topic=shop.a", "", "").json();
    assert_eq!(stats["topics"][0]["message_count"], taken + 1);
}

#[test]
fn a_missing_permission_holds_one_topic_and_refuses_only_while_the_mesh_says_so() {
    let (dir, (options, tokens)) = (tempdir().unwrap(), guarded(Options::new()));
    let mut node = options.start();
    let sidecar = ready(buffered(beside(&node), &dir).arg(token_file(&tokens, "shop")));
    let publish = |topic| sidecar.http().post(&format!("/pub?topic={topic}"), "x").status;
    assert_eq!(publish("pay.a"), 200);
    wait::until("it is refused at once", || publish("pay.a") == 403);
    assert_eq!(publish("shop.a"), 200);
    wait_for(&sidecar, "/forwarded", 1);

    token_file(&tokens, "pay");
    wait_for(&sidecar, "/messages", 0);
    assert_eq!(publish("pay.a"), 200);
    wait_for(&sidecar, "/messages", 0);
    wait::until("the other is refused", || publish("shop.a") == 403);
    node.kill();
    wait_for(&sidecar, "/hold/cause", "unreachable");
    assert_eq!(publish("shop.a"), 200);

    wait::until("they are dropped", || {
        said(&sidecar, &["skip", "--buffer", "shop.a/upstream", "--to=now", "--yes"]);
        sidecar.http().get("/health/empty").status == 200
    });
}

#[test]
fn a_full_quota_holds_one_topic_of_many() {
    let (dir, node) = (tempdir().unwrap(), Node::start());
    said(&node, &["policy", "set", "t", "quota=1MiB"]);
    wait::until("it is full", || node.http().post("/pub?topic=t", "x".repeat(600_000)).status == 503);
    let sidecar = ready(buffered(beside(&node), &dir));
    sidecar.http().post_ok("/pub?topic=t", "0");
    wait_for(&sidecar, "/topics/t/hold/cause", "full");
    sidecar.http().post_ok("/pub?topic=t", "1");
    let others = numbers(0..30);
    for topic in &others {
        sidecar.http().post_ok(&format!("/pub?topic={topic}"), "x");
    }
    wait_for(&sidecar, "/forwarded", others.len());

    node.http().post_ok("/topic/empty?topic=t", "");
    wait_for(&sidecar, "/messages", 0);
    assert_eq!(bodies(&node), numbers(0..2));
}

#[test]
fn a_rejected_message_is_a_dead_letter_that_can_be_redriven() {
    let (dir, node) = (tempdir().unwrap(), Options::new().arg("--max-msg-size=200").start());
    let mut sidecar = ready(buffered(beside(&node), &dir));
    let large = "x".repeat(300);
    sidecar.http().post_ok("/mpub?topic=t", format!("0\n1\n{large}\n2\n{large}unwanted\n3"));
    wait_for(&sidecar, "/messages", 0);
    assert_eq!(sidecar.http().post("/pub?topic=t", &large).status, 413);
    assert_eq!(bodies(&node), numbers(0..4));
    sidecar.terminate();

    let node = Node::start();
    let sidecar = ready(buffered(beside(&node), &dir));
    assert!(asked(&sidecar, &["health", "empty"]).stdout.contains("2 dead letters"));
    assert!(said(&sidecar, &["dead", "--buffer"]).contains("t/upstream.dead"));
    assert!(said(&sidecar, &["dead", "--buffer", "t/upstream"]).contains("--max-msg-size"));
    assert!(said(&sidecar, &["peek", "--buffer", "t/upstream.dead"]).contains("xxx"));
    assert!(asked(&node, &["dead", "--buffer"]).stderr.contains("has no buffer"));
    assert_eq!(asked(&sidecar, &["dead", "redrive", "--buffer", "t/upstream", "--into=other"]).code, Some(1));
    said(&sidecar, &["dead", "purge", "--buffer", "t/upstream", "--contains=unwanted", "--yes"]);
    said(&sidecar, &["dead", "redrive", "--buffer", "t/upstream", "--rate=5/s"]);
    said(&sidecar, &["health", "empty", "--wait"]);
    assert_eq!(bodies(&node), [large]);
}

#[test]
fn a_buffer_full_of_dead_letters_says_so_beside_a_held_topic() {
    let (dir, node) = (tempdir().unwrap(), Options::new().arg("--warn-after=0s").start());
    said(&node, &["policy", "set", "held", "quota=1MiB"]);
    wait::until("it is full", || node.http().post("/pub?topic=held", "x".repeat(600_000)).status == 503);
    let sidecar = ready(buffered(beside(&node), &dir).arg("--buffer-size=1MiB"));
    sidecar.http().post_ok("/pub?topic=held", "x");
    wait_for(&sidecar, "/topics/held/hold/cause", "full");
    sidecar.http().post_ok("/pub?topic=t", "x".repeat(1_100_000));

    let publish = || sidecar.http().post("/pub?topic=t", "x");
    wait::until("it names the remedy", || publish().outcome().1.contains("bruit dead --buffer"));
    doctor_says(&node, 5, "`bruit dead --buffer` on its host, or raise --buffer-size; held: ");
    assert!(asked(&sidecar, &["doctor"]).stderr.contains("bruit health empty"));
    said(&sidecar, &["dead", "purge", "--buffer", "t/upstream", "--yes"]);
    wait::until("there is room", || publish().status == 200);
}

/// A node's response to a batch of one message.
fn as_node(is_in_time: bool) -> Answer {
    let (status, body) = if is_in_time {
        (200, json!({ "messages": [{}] }))
    } else {
        (408, json!({ "message": "REQUEST_TIMEOUT" }))
    };
    (status, "X-NSQ-Content-Type: nsq; version=1.0\r\n", body.to_string())
}

#[test]
fn a_far_node_does_not_pass_for_a_dead_one() {
    let (dir, node) = (tempdir().unwrap(), Node::start());
    let entrances = node.http().get("/mesh/entrances").outcome().1;
    let far = App::start(move |_| {
        wait::pause(Duration::from_millis(3_200));
        (200, "", entrances.clone())
    });
    let sidecar = ready(buffered(sidecar_of(&far.address.to_string()), &dir));
    wait::until("it is connected", || sidecar.log().contains("connected to the mesh"));
}

#[test]
fn large_messages_take_turns_and_one_that_is_too_slow_holds_only_its_topic() {
    let (dir, line) = (tempdir().unwrap(), Mutex::new(()));
    let node = App::start(move |request| {
        if !request["path"].starts_with("/publish/batch") {
            return as_node(true);
        }
        let alone = line.try_lock();
        wait::pause(Duration::from_millis(300));
        as_node(alone.is_ok() && !request["path"].ends_with("=slow"))
    });
    let sidecar = ready(buffered(sidecar_of(&node.address.to_string()), &dir));
    for topic in ["a", "b", "c"] {
        sidecar.http().post_ok(&format!("/pub?topic={topic}"), "x".repeat(600_000));
    }
    wait_for(&sidecar, "/forwarded", 3);
    assert_eq!(node.all("path").iter().filter(|it| it.starts_with("/publish/batch")).count(), 3);

    sidecar.http().post_ok("/pub?topic=slow", "x");
    wait_for(&sidecar, "/topics/slow/hold/cause", "other");
    assert_eq!(status(&sidecar)["hold"], Value::Null);
}

#[test]
fn a_directory_of_somebody_else_is_refused() {
    let (dir, mut node) = (tempdir().unwrap(), Node::start());
    let _first = ready(buffered(beside(&node), &dir));
    assert!(
        buffered(beside(&node), &dir)
            .data_path(dir.path().join("unused"))
            .start_refused()
            .1
            .contains("in use by another sidecar")
    );
    let intruder = beside(&node).arg(format!("--buffer={}", node.data_path().display()));
    node.kill();
    assert!(intruder.data_path(node.data_path()).start_refused().1.contains("a node's data directory"));
}

#[test]
fn a_buffer_does_not_pass_for_a_node() {
    let dirs = [tempdir().unwrap(), tempdir().unwrap()];
    let other = ready(cut_off(&dirs[0]));
    assert_eq!(ask(other.http(), "", "GET /health/ready", "Bruit-Mesh-Of: 1\r\n", "").status, 502);

    let sidecar = ready(buffered(beside(&other), &dirs[1]));
    sidecar.http().post_ok("/pub?topic=t", "x");
    wait_for(&sidecar, "/topics/t/hold/cause", "other");
    assert_eq!(status(&other)["messages"], 0);
}
