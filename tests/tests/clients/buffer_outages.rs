//! An outage changes when a buffer's messages arrive, and not what becomes of them.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use bruit_tests::{
    Node, Options,
    buffers::{bodies, buffered, cut_off, received, wait_for},
    command::said,
    copies::{copying, wait_until_safe},
    homes::{home, homed, ids},
    needs::{Need, lacks},
    push::App,
    sidecars::{beside, ready, sidecar_of, token_file},
    sqs::{sqs, sqs_as},
    teams::{ask, guarded},
    wait,
};
use serde_json::{Value, json};
use tempfile::tempdir;

const HOUR: u64 = 3_600_000;
const URL: &str = "http://localhost/000000000000/t/c";

/// Publish one body several times in a batch, as a buffer would that took them so many hours ago, or else directly. Return
/// which are repeats.
fn repeats(node: &Node, topic: &str, hours: &[Option<u64>]) -> Vec<bool> {
    let messages = Value::from_iter(hours.iter().map(|hours| {
        let time = hours.map(|hours| ("bruit.time", (wait::now_ms() - hours * HOUR).to_string()));
        json!({ "body": "open", "headers": Value::from_iter(time) })
    }));
    let (request, body) = (format!("POST /publish/batch?topic={topic}"), json!({ "messages": messages }));
    let reply = ask(node.http(), "", &request, "Bruit-Forwarded: true\r\n", &body.to_string());
    reply.json()["messages"].as_array().unwrap().iter().map(|it| it["duplicate"] == true).collect()
}

/// Under a window of 90 minutes.
fn publish_first(node: &Node, topic: &str) {
    let found = repeats(node, topic, &[None, Some(9), Some(8), Some(5), Some(9), Some(1)]);
    assert_eq!(found, [false, false, true, false, true, true]);
}

fn publish_again(node: &Node, topic: &str) {
    assert_eq!(repeats(node, topic, &[Some(9), Some(5), Some(6), None, Some(1)]), [true; 5]);
    assert_eq!(repeats(node, topic, &[Some(7), Some(20), Some(2)]), [false; 3]);
}

#[test]
fn the_window_lies_between_publishes_behind_a_route_and_after_a_crash() {
    let mut node = Node::start();
    said(&node, &["channel", "create", "t", "c"]);
    said(&node, &["policy", "set", "source", "dedupe=90m by body"]);
    said(&node, &["policy", "set", "t", "dedupe=90m by body"]);
    said(&node, &["route", "add", "source", "t"]);
    publish_first(&node, "source");
    node.crash();
    publish_again(&node, "source");
    assert_eq!(bodies(&node).len(), 6);
}

#[test]
fn a_time_that_a_publisher_has_copied_does_not_count() {
    let node = Node::start();
    said(&node, &["channel", "create", "t", "c"]);
    said(&node, &["policy", "set", "t", "dedupe=90m by body"]);
    let time = |hours: u64| (wait::now_ms() - hours * HOUR).to_string();
    node.http().post_ok("/pub?topic=t", "open");

    let message = json!({ "body": "open", "headers": { "Bruit.Time": time(3) } });
    node.http().post_ok("/publish/batch?topic=t", json!({ "messages": [message] }).to_string());
    let attributes = json!({ "bruit.time": { "DataType": "String", "StringValue": time(6) } });
    sqs(
        &node,
        "SendMessage",
        &json!({ "QueueUrl": URL, "MessageBody": "open", "MessageAttributes": attributes }),
    );
    said(&node, &["pub", "t", "open", "--header", &format!("bruit.time: {}", time(9))]);
    assert_eq!(bodies(&node).len(), 1);
}

#[test]
fn the_window_lies_between_publishes_after_a_failover() {
    let mut mesh = homed(copying(3, &Options::new()), &[("t", "dedupe=90m by body")]);
    publish_first(&mesh[1], "t");
    let first = home(&mesh, &ids(&mesh), 1, "t");
    mesh.iter().for_each(wait_until_safe);
    mesh[first].terminate();
    publish_again(&mesh[(first + 1) % 3], "t");
}

#[test]
fn equal_messages_that_arrive_together_stay_apart() {
    let (dir, node) = (tempdir().unwrap(), Node::start());
    said(&node, &["channel", "create", "t", "c"]);
    said(&node, &["policy", "set", "t", "dedupe=1s by body"]);
    let mut sidecar = ready(cut_off(&dir));
    let attribute = json!({ "DataType": "String", "StringValue": "x" });
    let ten = Value::from_iter((0..10).map(|number| (format!("a{number}"), attribute.clone())));
    for pause in [1_100, 0] {
        sidecar.http().post_ok("/mpub?topic=t", "http\nhttp");
        sqs(&sidecar, "SendMessage", &json!({ "QueueUrl": URL, "MessageBody": "sqs" }));
        sqs(
            &sidecar,
            "SendMessage",
            &json!({ "QueueUrl": URL, "MessageBody": "full", "MessageAttributes": ten }),
        );
        wait::pause(Duration::from_millis(pause));
    }
    sidecar.kill();
    wait_for(&ready(buffered(beside(&node), &dir)), "/messages", 0);
    assert_eq!(bodies(&node), ["http", "sqs", "full"].repeat(2));
}

#[test]
fn a_message_from_a_wrong_clock_keeps_its_time_when_it_is_sent_again() {
    let (dir, is_later) = (tempdir().unwrap(), Arc::new(AtomicBool::new(false)));
    let has_moved = Arc::clone(&is_later);
    let node = App::start(move |_| {
        let headers = match has_moved.load(Relaxed) {
            false => "X-NSQ-Content-Type: nsq; version=1.0\r\nDate: Fri, 01 Jan 2100 00:00:00 GMT\r\n",
            true => "X-NSQ-Content-Type: nsq; version=1.0\r\nDate: Fri, 01 Jan 2100 02:00:00 GMT\r\n",
        };
        (408, headers, json!({ "message": "REQUEST_TIMEOUT" }).to_string())
    });
    let mut sidecar = ready(buffered(sidecar_of(&node.address.to_string()), &dir));
    sidecar.http().post_ok("/pub?topic=t", "x");
    wait_for(&sidecar, "/topics/t/hold/cause", "other");
    is_later.store(true, Relaxed);
    sidecar.crash();
    wait_for(&sidecar, "/topics/t/hold/cause", "other");

    let mut sent = node.all("body");
    sent.retain(|body| body.contains("bruit.time"));
    assert!(sent.len() > 1 && sent.iter().all(|it| *it == sent[0] && it.contains(r#":"410244"#)), "{sent:?}");
}

#[test]
fn times_from_an_unset_clock_keep_their_distance_and_end_before_the_next_start() {
    if lacks(&[Need::Program("faketime")]) {
        return;
    }
    let (dir, gap) = (tempdir().unwrap(), Duration::from_secs(2));
    let mut sidecar = ready(cut_off(&dir));
    sidecar.http().post_ok("/pub?topic=t", "of an earlier run");
    sidecar.kill();

    // `boot` is forwarded first, and its last message is not the last of this run.
    let unset = cut_off(&dir)
        .variable("LD_PRELOAD", "/usr/$LIB/faketime/libfaketimeMT.so.1".into())
        .variable("FAKETIME", "@1970-01-02 00:00:00".into())
        .variable("FAKETIME_DONT_FAKE_MONOTONIC", "1".into());
    let mut sidecar = ready(unset);
    sidecar.http().post_ok("/pub?topic=boot", "x");
    sidecar.http().post_ok("/pub?topic=t", "first");
    wait::pause(gap);
    sidecar.http().post_ok("/pub?topic=t", "last");
    sidecar.terminate();

    let node = Node::start();
    let sidecar = ready(buffered(beside(&node), &dir));
    sidecar.http().post_ok("/pub?topic=t", "after the start");
    wait_for(&sidecar, "/messages", 0);
    let time = |it: &Value| it["headers"]["bruit.time"].as_str().unwrap().parse::<u128>().unwrap();
    let times = Vec::from_iter(received(&node).iter().map(time));
    let [_, first, last, after] = times[..] else { panic!("{times:?}") };
    assert!(first + gap.as_millis() <= last && last <= after, "{times:?}");
}

#[test]
fn a_cancel_a_promotion_and_a_purge_follow_their_messages_also_behind_a_route() {
    let (dir, node) = (tempdir().unwrap(), Node::start());
    said(&node, &["channel", "create", "t", "c"]);
    said(&node, &["route", "add", "source", "t"]);
    let sidecar =
        ready(beside(&node).arg(format!("--buffer={}", dir.path().display())).arg("--node-timeout=1m"));
    for topic in ["t", "source"] {
        let publish = || {
            sidecar.http().post_ok(&format!("/mpub?topic={topic}"), "backlog\n".repeat(1500));
            sidecar.http().post_ok(&format!("/publish?topic={topic}&delay=1h"), "reminder");
        };
        for verb in ["cancel", "promote"] {
            publish();
            let outcome =
                sidecar.http().post(&format!("/messages/{verb}?topic=t&contains=reminder"), "").json();
            assert_eq!(outcome["done"][0]["messages"], 1, "{verb} of {topic}");
        }
        publish();
        sqs(&sidecar, "PurgeQueue", &json!({ "QueueUrl": URL }));
        wait_for(&sidecar, "/messages", 0);
        node.wait_for("t", "c", "depth", 0);
    }
}

#[test]
fn a_held_topic_fails_only_the_requests_that_may_concern_its_messages() {
    let (dir, node) = (tempdir().unwrap(), Node::start());
    for topic in ["t", "other"] {
        said(&node, &["channel", "create", topic, "c"]);
    }
    let schedule = |at: &Node, body: &str| at.http().post("/publish?topic=t&delay=1h", body).json();
    let [_, by_id, _] = ["first", "second", "third"].map(|body| schedule(&node, body));
    node.http().post_ok("/mpub?topic=t", "x\n".repeat(20));
    node.http().post_ok("/policies/set?pattern=t/c&key=max-depth&value=10+refuse&force=true", "");
    wait::until("it is full", || node.http().post("/pub?topic=t", "x").status != 200);

    let sidecar = ready(buffered(beside(&node), &dir));
    let cancel = |query: &str| sidecar.http().post(&format!("/messages/cancel?{query}"), "");
    sidecar.http().post_ok("/pub?topic=t", "due at once");
    wait_for(&sidecar, "/topics/t/hold/cause", "full");
    assert_eq!(cancel("topic=t&contains=first").json()["done"][0]["messages"], 1);

    schedule(&sidecar, "held");
    assert_eq!(cancel("topic=other&to=now").status, 200);
    assert_eq!(
        cancel(&format!("topic=t&id={}", by_id["id"].as_str().unwrap())).json()["done"][0]["messages"],
        1
    );
    assert_eq!(cancel("topic=t&contains=h").status, 503, "it means both `third` and `held`");
    node.wait_for("t", "c", "deferred_count", 0);

    // The first one makes the room that the held messages need.
    let purge = || sqs_as(sidecar.http(), "", "PurgeQueue", &json!({ "QueueUrl": URL })).status;
    assert_eq!(purge(), 503);
    wait::until("it succeeds", || purge() == 200);
    assert!(bodies(&node).is_empty());
}

#[test]
fn a_cancel_waits_only_for_scheduled_messages_that_it_selects_also_after_a_restart() {
    let (dir, node) = (tempdir().unwrap(), Node::start());
    said(&node, &["channel", "create", "t", "c"]);
    node.http().post_ok("/policies/set?pattern=t/c&key=max-depth&value=1+refuse&force=true", "");
    wait::until("it is full", || node.http().post("/pub?topic=t", "x").status != 200);

    for order in [1, 2] {
        let mut sidecar = ready(buffered(beside(&node), &dir));
        let cancel =
            |query: &str| sidecar.http().post(&format!("/messages/cancel?topic=t&{query}"), "").status;
        sidecar.http().post_ok("/mpub?topic=t", "backlog\n".repeat(1500));
        let reminder =
            json!({ "body": "reminder", "delay": "1h", "headers": { "Order": order.to_string() } });
        sidecar.http().post_ok("/publish/batch?topic=t", json!({ "messages": [reminder] }).to_string());

        assert_eq!(cancel("contains=backlog"), 200);
        assert_eq!(cancel("only=header:order%3D3"), 200);
        assert_eq!(cancel(&format!("only=header:order%3D{order}")), 503);
        assert_eq!(cancel("only=header:bruit.time%3E0"), 503);
        sidecar.kill();
    }
}

#[test]
fn a_token_that_cannot_list_the_routes_waits_for_their_sources_and_for_no_other_topic() {
    let (dir, (options, tokens)) = (tempdir().unwrap(), guarded(Options::new()));
    let node = options.start();
    for target in [
        "/topic/create?topic=shop.mail",
        "/channel/create?topic=shop.mail&channel=c",
        "/topic/create?topic=shop.other",
        "/channel/create?topic=shop.other&channel=c",
        "/routes/add?source=pay.*&target=between",
        "/routes/add?source=between&target=shop.mail",
    ] {
        assert_eq!(ask(node.http(), "root", &format!("POST {target}"), "", "").status, 200, "{target}");
    }
    // The token may not publish there, so the message stays in the buffer.
    let sidecar = ready(buffered(beside(&node), &dir).arg(token_file(&tokens, "shop")));
    sidecar.http().post_ok("/publish?topic=pay.events&delay=1h", "reminder");

    for (topic, status) in [("shop.mail", 503), ("shop.other", 200)] {
        for verb in ["cancel", "promote"] {
            let reply = sidecar.http().post(&format!("/messages/{verb}?topic={topic}&contains=reminder"), "");
            assert_eq!(reply.status, status, "{verb} in {topic}");
        }
    }
    let purge = |topic| {
        let url = json!({ "QueueUrl": format!("http://localhost/000000000000/{topic}/c") });
        sqs_as(sidecar.http(), "", "PurgeQueue", &url).status
    };
    assert_eq!([purge("shop.mail"), purge("shop.other")], [503, 200]);
}

#[test]
fn a_cancel_waits_for_all_topics_unless_a_node_says_which_lead_to_its_own() {
    let (refusal, older) = (json!({ "message": "NO" }), json!({ "policies": [] }));
    for (lookup, says, cancel) in [
        (500, refusal.clone(), 503),
        (403, refusal, 503),
        (200, older, 503),
        (200, json!({ "upstream": ["other"] }), 200),
    ] {
        let node = App::start(move |request| {
            let (status, body) = match request["path"].as_str() {
                "/policies?topic=t" => (lookup, says.clone()),
                path if path.contains("topic=source") => (408, json!({ "message": "REQUEST_TIMEOUT" })),
                _ => (200, json!({})),
            };
            (status, "X-NSQ-Content-Type: nsq; version=1.0\r\n", body.to_string())
        });
        let dir = tempdir().unwrap();
        let sidecar = ready(buffered(sidecar_of(&node.address.to_string()), &dir));
        sidecar.http().post_ok("/publish?topic=source&delay=1h", "reminder");
        wait_for(&sidecar, "/topics/source/hold/cause", "other");

        let reply = sidecar.http().post("/messages/cancel?topic=t&contains=reminder", "");
        assert_eq!(reply.status, cancel, "after a lookup that got {lookup}");
    }
}
