//! Messages with headers: `/publish`, the extension of NSQ's protocol, and everything that has to keep them.

use bruit_tests::{
    Client, Mesh, Node, Options, command,
    command::{asked, bruit, said},
    copies::{copies, copying, destroy, wait_until_safe},
    messages::publish,
    multi_publish,
    pull::{answer, done, pull, pull_one},
    wait::{self, now_ms},
};
use serde_json::{Value, json};

/// Publish `a` and `c` with a header, and `b` between them without.
fn publish_mixed(node: &Node) {
    for (body, headers) in
        [("a", &["Bruit-Header-Name: a"][..]), ("b", &[]), ("c", &["Bruit-Header-Name: c"])]
    {
        assert_eq!(publish(node, "", headers, body).status, 200);
    }
}

/// Pull what `publish_mixed` has published, and check it.
fn pull_mixed(node: &Node) -> Vec<Value> {
    let mut messages = Vec::from_iter((0..3).map(|_| pull_one(node, "lease=1h")));
    messages.sort_by_key(|message| message["body"].to_string());
    let found = Vec::from_iter(messages.iter().map(|message| json!([message["body"], message["headers"]])));
    assert_eq!(json!(found), json!([["a", { "name": "a" }], ["b", {}], ["c", { "name": "c" }]]));
    messages
}

fn block(headers: &[(&str, &[u8])]) -> Vec<u8> {
    let entry = |(name, value): &(&str, &[u8])| {
        [&(name.len() as u16).to_be_bytes()[..], &(value.len() as u32).to_be_bytes(), name.as_bytes(), value]
            .concat()
    };
    headers.iter().flat_map(entry).collect()
}

/// The body of a publish with headers.
fn with_block(block: &[u8], body: &[u8]) -> Vec<u8> {
    [&(block.len() as u32).to_be_bytes(), block, body].concat()
}

fn client_with_headers(node: &Node) -> Client {
    let mut client = node.client();
    assert!(client.identify(r#"{"feature_negotiation":true,"headers":true}"#).contains(r#""headers":true"#));
    client
}

#[test]
fn workers_and_tools_see_headers_and_nsq_clients_the_body_alone() {
    let mesh = Mesh::start(2);
    pull(&mesh[0], "wait=0");
    let mut plain = mesh[0].consumer("t", "plain", 5);
    mesh[0].http().post_ok("/channel/create?topic=t&channel=relayed", "");
    let headers = [
        "Content-Type: text/plain",
        "Bruit-Header-Country: de",
        "Bruit-Base64-Raw: /wo=",
        "Authorization: secret",
    ];
    let id = publish(&mesh[0], "", &headers, "hello").json()["id"].clone();

    let shown = said(&mesh[1], &["peek", "t/c", "-o", "table"]);
    assert!(shown.contains("content-type: text/plain, country: de") && !shown.contains("secret"), "{shown}");
    let message = pull_one(&mesh[1], "");
    assert_eq!((&message["id"], &message["body"]), (&id, &json!("hello")));
    assert_eq!(message["headers"], json!({ "content-type": "text/plain", "country": "de" }));
    assert_eq!(message["headers_base64"], json!({ "raw": "/wo=" }));
    for consumer in [&mut plain, &mut mesh[1].consumer("t", "relayed", 5)] {
        let first = consumer.message();
        consumer.requeue(&first.id, 0);
        assert_eq!((first.text(), consumer.message().text()), ("hello".into(), "hello".into()));
    }

    // NSQ's endpoint goes on ignoring what clients send unasked.
    let request = "POST /pub?topic=t HTTP/1.1\r\nHost: x\r\nContent-Type: a/b\r\nContent-Length: 1\r\n\r\nx";
    assert_eq!(mesh[0].http().exchange(request.as_bytes()).text(), "OK");
    assert_eq!(pull_one(&mesh[0], "")["headers"], json!({}));
}

#[test]
fn headers_survive_a_crash_a_restart_dead_letters_a_replay_and_a_backup() {
    let mut node = Options::new().arg("--policy=t: keep=1h").arg("--cache-size=0").start();
    publish_mixed(&node);
    node.crash();
    assert_eq!(answer(&node, "/nack?dead=true", &pull_mixed(&node)), done(3));
    node.wait_for("t", "c.dead", "depth", 3);
    node.restart();
    said(&node, &["dead", "redrive", "t/c"]);
    assert_eq!(answer(&node, "/ack", &pull_mixed(&node)), done(3));
    said(&node, &["replay", "t/c", "--from", "first"]);

    let directory = tempfile::tempdir().expect("a directory can be made");
    let (backup, restored) = (directory.path().join("backup"), directory.path().join("restored"));
    for (verb, data) in [("backup", node.data_path()), ("restore", &restored)] {
        let ended = bruit(&[verb, backup.to_str().unwrap(), "--data-path", data.to_str().unwrap()]);
        assert_eq!(ended.code, Some(0), "{ended:?}");
    }
    node.kill();
    pull_mixed(&Options::new().data_path(restored).start());
}

#[test]
fn a_replica_has_the_headers_from_commits_and_from_catching_up() {
    let mut mesh = copying(2, &Options::new());
    pull(&mesh[0], "wait=0");
    publish_mixed(&mesh[0]);
    wait_until_safe(&mesh[0]);
    destroy(&mut mesh[0]);
    pull_mixed(&mesh[1]);

    let mut owner = Node::start();
    pull(&owner, "wait=0");
    publish_mixed(&owner);
    let replica = Options::new().join(&owner).start();
    wait::until("it has caught up", || copies(&owner)["holders"][0]["complete"] == true);
    wait_until_safe(&owner);
    destroy(&mut owner);
    pull_mixed(&replica);
}

#[test]
fn policies_filter_order_and_deduplicate_by_headers() {
    let policies = "--policy=t: dedupe=1h by header:Id,t/c: only=header:ce-type ~ order.*,refund,t/c: order=by header:user";
    let mut node = Options::new().arg(policies).start();
    let send = |node: &Node, id: &str, kind: &str, user: &str| {
        let headers = [
            format!("Bruit-Header-Id: {id}"),
            format!("ce-type: {kind}"),
            format!("Bruit-Header-User: {user}"),
        ];
        publish(node, "", &Vec::from_iter(headers.iter().map(String::as_str)), id).json()
    };
    for (id, kind, user) in
        [("1", "order.new", "a"), ("2", "orders", "b"), ("3", "refund", "a"), ("4", "order.paid", "b")]
    {
        assert!(send(&node, id, kind, user)["id"].is_string());
    }
    node.client().publish("t", "no headers");
    node.crash();
    assert_eq!(send(&node, "1", "order.new", "c"), json!({ "duplicate": true }));

    let first = pull(&node, "n=10");
    assert_eq!(Vec::from_iter(first.iter().map(|message| &message["body"])), ["1", "4"]);
    answer(&node, "/ack", &first);
    assert_eq!(answer(&node, "/ack", &[pull_one(&node, "")]), done(1));
    node.wait_until_done("t", "c");

    for (value, says) in [
        ("header:a b = c", "header:type"),
        ("header:a ~ ^x", "no regular expression"),
        ("json:/a ~ b=c", "without ="),
    ] {
        let ended = asked(&node, &["policy", "set", "t/d", &format!("only={value}")]);
        assert!(ended.code == Some(1) && ended.stderr.contains(says), "{ended:?}");
    }
}

#[test]
fn a_client_that_asks_for_headers_sends_and_gets_them() {
    let node = Options::new().arg("--max-msg-size=100").start();
    let (mut client, headers) = (client_with_headers(&node), block(&[("Name", b"\xff")]));
    client.send(multi_publish("t", &[with_block(&headers, b"a"), with_block(b"", &[b'b'; 100])]));
    client.expect_ok();
    client.publish("t", with_block(b"", b"c"));
    client.subscribe("t", "c");
    client.ready(3);
    let frames = client.raw_bytes(3 * 34 + headers.len() + 6 + 102);
    let mut rest = &frames[..];
    // The second message shares a record with the first, and so has padding.
    for (block, body) in [(&headers[..], &b"a"[..]), (&[0; 6], &[b'b'; 100]), (b"", b"c")] {
        let frame = rest.split_off(..34 + block.len() + body.len()).unwrap();
        assert_eq!(
            (&frame[4..8], &frame[34..]),
            (&[0, 0, block.len() as u8, 2][..], &[block, body].concat()[..])
        );
    }

    for asks in [r#"{"headers":true}"#, r#"{"feature_negotiation":true,"headers":{"a":1}}"#] {
        let mut plain = node.client();
        assert!(!plain.identify(asks).contains("headers"), "{asks}");
        plain.publish("other", "x");
    }
}

#[test]
fn bad_headers_are_refused_with_what_to_write_and_store_nothing() {
    let node = Options::new().arg("--max-msg-size=20000").start();
    let names = Vec::from_iter((0..65).map(|number| format!("n{number}")));
    let many = Vec::from_iter(names.iter().map(|name| (name.as_str(), &b"x"[..])));
    for (body, says) in [
        (with_block(&block(&many), b"x"), "may have 64 headers"),
        (with_block(&block(&[("a", &[0; 16_384])]), b"x"), "may have 16384 bytes"),
        (with_block(&block(&[("a", b""), ("A", b"")]), b"x"), "given twice"),
        (with_block(&block(&[("", b"")]), b"x"), "is no name"),
        (with_block(&block(&[("a b", b"")]), b"x"), "is no name"),
        (with_block(&block(&[("a", b"x")]), b""), "is empty"),
        (with_block(b"\0\x01\xff\xff\xff\xffa", b"x"), "cut off"),
        (b"plain body".to_vec(), "cut off"),
    ] {
        for bytes in [command("PUB t", &body), multi_publish("t", &[with_block(b"", b"good"), body.clone()])]
        {
            let mut client = client_with_headers(&node);
            client.send(bytes);
            let error = String::from_utf8(client.frame().body).unwrap();
            assert!(error.starts_with("E_BAD_MESSAGE") && error.contains(says), "{error}");
        }
    }

    let many = Vec::from_iter(names.iter().map(|name| format!("Bruit-Header-{name}: x")));
    let (long_name, long_value) =
        (format!("Bruit-Header-{}: x", "n".repeat(257)), format!("ce-a: {}", "x".repeat(16_384)));
    for (parameters, headers, body, status, says) in [
        ("", Vec::from_iter(many.iter().map(String::as_str)), "x", 400, "may have 64 headers"),
        ("", vec![&long_value], "x", 400, "may have 16384 bytes"),
        ("", vec![&long_name], "x", 400, "1 to 256"),
        ("", vec!["ce-id: 1", "CE-ID: 2"], "x", 400, "given twice"),
        ("", vec!["ce-id: 1"], &"x".repeat(19_990), 413, "--max-msg-size"),
        ("", vec![], "", 400, "is empty"),
        ("defer=5", vec![], "x", 400, "known: topic, delay, at"),
        ("delay=400d", vec![], "x", 400, "--max-schedule"),
        ("delay=1s&at=2027-01-04", vec![], "x", 400, "not both"),
        ("at=", vec![], "x", 400, "at is empty"),
        ("delay=", vec![], "x", 400, "delay is empty"),
        ("at=10:15", vec![], "x", 400, "write 2027-01-04T09:00Z"),
        ("at=monday", vec![], "x", 400, "write 2027-01-04T09:00Z"),
        ("at=2199-01-01", vec![], "x", 400, "--max-schedule"),
    ] {
        let reply = publish(&node, parameters, &headers, body);
        assert!(
            reply.status == status && reply.text().contains(says),
            "{says}: {} {}",
            reply.status,
            reply.text()
        );
    }
    assert!(node.topic_stats("t").is_none_or(|topic| topic["message_count"] == 0));
}

#[test]
fn a_job_for_next_week_needs_no_setting_and_survives_a_lower_limit() {
    let mut node = Node::start();
    pull(&node, "wait=0");
    let next_week = now_ms() / 1000 + 7 * 86_400;
    assert_eq!(publish(&node, &format!("at={next_week}"), &[], "later").status, 200);
    for at in
        ["2020-01-04T09:00Z", "2020-01-04T09:00:00+01:00", "2020-01-04T09:00:00.5%2B01:00", "2020-01-04"]
    {
        assert_eq!(publish(&node, &format!("at={at}"), &[], "past").status, 200, "{at}");
        assert_eq!(answer(&node, "/ack", &[pull_one(&node, "")]), done(1));
    }
    node.terminate();
    node.start_again_with("--max-schedule=1h");
    let deferred = node.http().get("/messages?topic=t&channel=c").json()["messages"][0].clone();
    assert_eq!(
        (&deferred["body"], deferred["due_ms"].as_u64().map(|ms| ms / 1000)),
        (&json!("later"), Some(next_week))
    );
}

#[test]
fn pub_gives_headers_and_to_mesh_passes_them_on() {
    let (source, destination) = (Node::start(), Node::start());
    assert_eq!(said(&source, &["pub", "t", "a", "-H", "Name: a"]), "1 acknowledged\n");
    said(&source, &["pub", "t", "b"]);
    said(&source, &["pub", "t", "c", "-H", "name=c", "--defer", "1ms"]);
    let (from, to) = (source.tcp_address().to_string(), destination.tcp_address().to_string());
    let words = ["to-mesh", "--topic=t", "--nsqd-tcp-address", &from, "--destination-nsqd-tcp-address", &to];
    let copying = command::bruit_started(&words, b"");
    pull_mixed(&destination);
    copying.signal("TERM");
    assert_eq!(copying.end().code, Some(0));

    let ended = asked(&source, &["pub", "t", "x", "-H", "a b: c"]);
    assert!(ended.code == Some(1) && ended.stderr.contains("is no name for a header"), "{ended:?}");
}

#[test]
fn a_header_with_a_prefix_wins_over_the_one_that_a_library_adds() {
    let node = Node::start();
    for name in ["traceparent", "tracestate", "baggage", "content-type"] {
        let added = format!("{name}: added");
        let [text, encoded] = [format!("Bruit-Header-{name}: own"), format!("Bruit-Base64-{name}: b3du")];
        for headers in [[&*added, &*text], [&*encoded, &*added]] {
            assert_eq!(publish(&node, "", &headers, "x").status, 200, "{headers:?}");
            assert_eq!(pull_one(&node, "n=1")["headers"][name], "own");
        }
    }
}
