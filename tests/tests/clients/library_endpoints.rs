//! What client libraries need of a node: declaring, batches, promoting, and the errors of retries.

use bruit_tests::{
    Node, Options,
    command::asked,
    copies::{copying, wait_until_safe},
    messages::publish,
    pull::{answer, done, pull, pull_one},
    sidecars::beside,
    teams::ask,
    wait,
};
use serde_json::{Value, json};

fn declare(node: &Node, policies: &str) -> Value {
    node.http().post(&format!("/declare?topic=t&channel=c&{policies}"), "").json()
}

fn peek(node: &Node, parameters: &str) -> Vec<Value> {
    let found = node.http().get(&format!("/messages?topic=t&{parameters}")).json();
    found["messages"].as_array().cloned().unwrap_or_default()
}

/// Fail a new message so often, and check that it is a dead letter just then.
fn assert_dies_after(node: &Node, attempts: u64) {
    let id = publish(node, "", &[], "x").json()["id"].clone();
    for attempt in 1..=attempts {
        let message = pull_one(node, "");
        assert_eq!(message["attempts"], attempt);
        assert_eq!(answer(node, "/nack", &[message]), done(1));
    }
    wait::until("it is dead", || peek(node, "channel=c.dead").iter().any(|it| it["id"] == id));
}

#[test]
fn a_declared_default_applies_on_all_nodes_unless_an_operator_overrides_it() {
    let mut mesh = copying(2, &Options::new());
    let sidecar = beside(&mesh[0]).start();
    assert_eq!(declare(&sidecar, "max-attempts=2&lease=90s"), json!({ "changed": true, "overridden": {} }));
    let stored = mesh[1].http().get("/policies").json();
    assert_eq!(declare(&mesh[1], "max-attempts=2&lease=1m30s")["changed"], false);
    assert_eq!(mesh[1].http().get("/policies").json(), stored);
    assert_dies_after(&mesh[1], 2);

    assert!(asked(&mesh[0], &["policy", "set", "*/*", "max-attempts=3"]).stderr.contains("backoff="));
    assert_eq!(declare(&sidecar, "max-attempts=1")["overridden"], json!({ "max-attempts": "3" }));
    let explained = asked(&mesh[1], &["policy", "explain", "t/c", "-o", "table"]).stdout;
    assert!(explained.contains("default:max-attempts  1 (covered)"), "{explained}");
    assert_dies_after(&mesh[1], 3);

    mesh[0].http().post_ok("/policies/unset?pattern=*/*&key=max-attempts", "");
    mesh[1].crash();
    assert_dies_after(&mesh[1], 1);
    assert_eq!(declare(&sidecar, "max-attempts=&lease=")["changed"], true);
    assert_eq!(sidecar.http().get("/policies").json()["policies"], json!([]));
}

#[test]
fn a_wrong_declaration_changes_nothing() {
    let node = Node::start();
    for wrong in
        ["c&max-attempts=x", "c&dead-to=u", "c&keep=1d", "c&order=all&fair=by+body", "", "c%23ephemeral"]
    {
        let reply = node.http().post(&format!("/declare?topic=t&backoff=1s&channel={wrong}"), "");
        assert_eq!(reply.status, 400, "{wrong}: {}", reply.text());
    }
    assert_eq!(node.http().get("/policies").json()["policies"], json!([]));
    assert!(node.topic_stats("t").is_none());
}

#[test]
fn a_batch_has_headers_times_and_keys_for_each_message() {
    let mesh = copying(2, &Options::new());
    mesh[0].http().post_ok("/declare?topic=t&home=one&dedupe=1h+by+header:id", "");
    declare(&mesh[0], "");
    let batch = json!({ "messages": [
        { "body": "a", "headers": { "Id": "1" } },
        { "body_base64": "/w==", "headers": { "id": "2" }, "delay": "30d" },
    ] });
    let send = |node: &Node| {
        node.http().post("/publish/batch?topic=t", batch.to_string()).json()["messages"].clone()
    };
    let stored = send(&beside(&mesh[0]).start());
    assert_eq!(send(&mesh[1]), json!([{ "duplicate": true }, { "duplicate": true }]));

    let first = pull_one(&mesh[1], "");
    assert_eq!((&first["id"], &first["headers"]["id"]), (&stored[0]["id"], &json!("1")));
    let later = &peek(&mesh[1], "channel=c&state=deferred")[0];
    assert_eq!((&later["id"], &later["body_base64"]), (&stored[1]["id"], &json!("/w==")));
}

#[test]
fn a_batch_names_a_header_of_the_request_that_it_drops() {
    let node = Node::start();
    let hint = |name: &str, own: Value| {
        let batch = json!({ "messages": [{ "body": "a", "headers": own }] }).to_string();
        let reply = ask(node.http(), "", "POST /publish/batch?topic=t", &format!("{name}: x\r\n"), &batch);
        assert_eq!(reply.status, 200);
        reply.header("x-bruit-hint").unwrap_or_default().to_owned()
    };
    for name in ["idempotency-key", "bruit-header-tenant", "traceparent"] {
        assert!(hint(name, json!({})).contains(&format!("{name} was ignored")), "{name}");
    }
    assert_eq!(hint("traceparent", json!({ "traceparent": "y" })), "");
}

#[test]
fn a_batch_with_a_wrong_message_stores_none() {
    let node = Options::new().arg("--max-msg-size=20").start();
    for (wrong, said) in [
        ("{}", "message 2: the body is empty"),
        (r#"{"body":"x","dely":"1s"}"#, "unknown field `dely`"),
        (r#"{"body":"x","delay":"1"}"#, "message 2: delay=1 needs a unit"),
        (r#"{"body":"x","headers":{"a":1}}"#, "an object of strings"),
        (r#"{"body":"more than twenty bytes"}"#, "--max-msg-size"),
        (&[r#"{"body":"x"}"#; 1000].join(","), "1 to 1000 messages"),
    ] {
        let reply =
            node.http().post("/publish/batch?topic=t", format!(r#"{{"messages":[{{"body":"x"}},{wrong}]}}"#));
        assert!([400, 413].contains(&reply.status) && reply.text().contains(said), "{}", reply.text());
    }
    assert!(node.topic_stats("t").is_none());
}

#[test]
fn a_full_queue_is_named_also_through_a_home_and_a_route() {
    let mesh = copying(2, &Options::new());
    mesh[0].http().post_ok("/declare?topic=t&home=one", "");
    declare(&mesh[0], "max-depth=1+refuse");
    mesh[0].http().post_ok("/routes/add?source=s&target=t", "");
    for (node, topic) in mesh.iter().flat_map(|node| [(node, "t"), (node, "s")]) {
        let refusal = || node.http().post(&format!("/publish?topic={topic}"), "x");
        wait::until("it is full", || refusal().header("x-bruit-refused") == Some("full"));
    }
}

#[test]
fn promoted_messages_stay_due_through_a_crash_a_restart_and_a_failover() {
    let events: [fn(&mut Node); 4] = [|_| {}, Node::crash, Node::restart, |node| _ = node.terminate()];
    for event in events {
        let mut mesh = copying(2, &Options::new());
        declare(&mesh[0], "");
        publish(&mesh[0], "", &[], "soon: retry");
        assert_eq!(answer(&mesh[1], "/nack?delay=2d", &[pull_one(&mesh[1], "")]), done(1));
        for body in ["soon: scheduled", "soon: replayed", "stays"] {
            assert_eq!(asked(&mesh[0], &["pub", "t", body, "--delay", "1d"]).code, Some(0));
        }
        for verb in ["finish", "give"] {
            mesh[0].http().post_ok(&format!("/messages/{verb}?topic=t&channel=c&contains=replayed"), "");
        }
        let due =
            Vec::from_iter(peek(&mesh[1], "channel=c&state=deferred").iter().map(|it| it["due_ms"].as_u64()));
        assert!(due.len() == 4 && due[0] > due[3], "the nack was shortened: {due:?}");

        assert_eq!(asked(&mesh[1], &["promote", "t/c"]).code, Some(2));
        assert_eq!(
            asked(&mesh[1], &["promote", "t/c", "--contains=soon", "--yes"]).stdout,
            "promoted 3 messages of t/c\n"
        );
        wait_until_safe(&mesh[0]);
        event(&mut mesh[0]);
        let mut came = [(); 3]
            .map(|()| pull_one(&mesh[1], "lease=1h"))
            .map(|it| format!("{} {}", it["body"], it["attempts"]));
        came.sort();
        assert_eq!(came, [r#""soon: replayed" 1"#, r#""soon: retry" 2"#, r#""soon: scheduled" 1"#]);
        assert_eq!(pull(&mesh[1], "wait=0"), [Value::Null; 0]);
    }
}

#[test]
fn retries_are_promoted_without_scheduled_messages_also_after_a_crash_and_in_a_failover() {
    let events: [fn(&mut Node); 3] = [|_| {}, Node::crash, |node| _ = node.terminate()];
    for event in events {
        let mut mesh = copying(2, &Options::new());
        declare(&mesh[0], "");
        for (delay, body) in [("delay=200d", "before"), ("", "failed"), ("delay=200d", "behind")] {
            publish(&mesh[0], delay, &[], body);
        }
        assert_eq!(answer(&mesh[0], "/nack?delay=2d", &[pull_one(&mesh[0], "")]), done(1));
        // Its commit has the nack too.
        publish(&mesh[0], "delay=200d", &[], "last");
        wait_until_safe(&mesh[0]);
        event(&mut mesh[0]);

        let promote = |words: &[&str]| asked(&mesh[1], &[&["promote"], words].concat());
        wait::until("all are served", || {
            promote(&["t/c"])
                .stderr
                .contains("4 messages of t/c will be promoted: 1 waiting for a retry, 3 scheduled")
        });
        assert!(promote(&["t", "--retrying", "--dry-run"]).stdout.starts_with("would promote 1 message "));
        wait::until("it is promoted", || promote(&["t/c", "--retrying", "--yes"]).code == Some(0));
        assert_eq!(pull_one(&mesh[1], "lease=1h")["body"], "failed");
        assert_eq!(peek(&mesh[1], "channel=c&state=deferred").len(), 3);
    }
}

#[test]
fn a_promoted_message_that_has_died_is_redriven_at_once() {
    let mut node = Node::start();
    declare(&node, "");
    publish(&node, "delay=30d", &[], "x");
    node.http().post_ok("/messages/promote?topic=t", "");
    assert_eq!(answer(&node, "/nack?dead=true", &[pull_one(&node, "")]), done(1));
    wait::until("it is redriven", || asked(&node, &["dead", "redrive", "t/c"]).stdout.contains("1 message"));
    node.crash();
    assert_eq!(peek(&node, "channel=c")[0]["state"], "waiting");
}

#[test]
fn a_scheduled_message_in_memory_is_promoted() {
    let node = Node::start();
    let mut consumer = node.consumer("t#ephemeral", "c", 1);
    node.http().post_ok("/publish?topic=t%23ephemeral&delay=1d", "x");
    node.wait_for("t#ephemeral", "c", "deferred_count", 1);
    assert!(asked(&node, &["promote", "t#ephemeral", "--yes"]).stdout.starts_with("promoted 1 message"));
    consumer.collect(["x"]);
}

#[test]
fn a_replica_promotes_the_routed_copies_of_an_absent_owner() {
    let mut mesh = copying(2, &Options::new());
    declare(&mesh[0], "order=all");
    mesh[0].http().post_ok("/routes/add?source=s&target=t", "");
    mesh[0].http().post_ok("/publish?topic=s&delay=1d", "routed");
    publish(&mesh[0], "delay=1d", &[], "direct");
    wait_until_safe(&mesh[0]);
    mesh[0].terminate();

    let promote = |names: &str| mesh[1].http().post(&format!("/messages/promote?{names}"), "");
    assert_eq!(promote("topic=t&channel=").status, 400);
    wait::until("the replica serves it", || promote("topic=s").json()["routed"]["t"] == 1);
    assert_eq!(pull_one(&mesh[1], "")["body"], "routed");
    assert_eq!(peek(&mesh[1], "channel=c&state=deferred")[0]["body"], "direct");
}

#[test]
fn the_error_of_a_retry_is_shown_at_any_node_until_the_message_is_finished() {
    let mesh = copying(2, &Options::new());
    declare(&mesh[0], "backoff=1h");
    publish(&mesh[0], "", &[], "x");
    let frames = "++File+%22/srv/shop/billing/invoices.py%22,+line+27,+in+handle%0A".repeat(12);
    let nack = format!("/nack?backoff=true&error=Traceback+(most+recent+call+last):%0A{frames}KeyError:+vat");
    assert_eq!(answer(&mesh[1], &nack, &[pull_one(&mesh[1], "")]), done(1));

    let shown = |words: &[&str]| asked(&mesh[0], &[words, &["-o", "table"]].concat()).stdout;
    assert_eq!(shown(&["dead", "t/c", "--retrying"]), "1  KeyError: vat\n");
    assert!(shown(&["peek", "t/c"]).ends_with("KeyError: vat\n"));
    mesh[0].http().post_ok("/messages/promote?topic=t", "");
    assert_eq!(answer(&mesh[1], &format!("{nack}&dead=true"), &[pull_one(&mesh[1], "")]), done(1));
    wait::until("it is dead", || shown(&["dead", "t/c"]) == "1  KeyError: vat\n");
    wait::until("it is not retried", || shown(&["dead", "t/c", "--retrying"]) == "no errors of retries\n");
}

#[test]
fn a_nack_can_ask_for_a_backoff_that_no_policy_has() {
    let node = Node::start();
    publish(&node, "", &[], "x");
    (0..10).for_each(|_| assert_eq!(answer(&node, "/nack", &[pull_one(&node, "")]), done(1)));
    assert_eq!(answer(&node, "/nack?backoff=true", &[pull_one(&node, "")]), done(1));
    assert_eq!(peek(&node, "channel=c")[0]["state"], "deferred");
}

#[test]
fn a_header_of_a_publish_is_stored_refused_or_named() {
    let node = Node::start();
    let send = |target: &str, header: &str, body: &[u8]| {
        let head = format!(
            "POST {target} HTTP/1.1\r\nHost: x\r\n{header}\r\nContent-Length: {}\r\n\r\n",
            body.len()
        );
        node.http().exchange(&[head.as_bytes(), body].concat())
    };
    let hint =
        |target, header| send(target, header, b"x").header("x-bruit-hint").unwrap_or_default().to_owned();
    assert!(hint("/pub?topic=t", "Bruit-Header-A: 1").contains("bruit-header-a was ignored"));
    assert!(hint("/publish?topic=t", "Idempotency-Key: 1").contains("dedupe"));
    assert_eq!(hint("/pub?topic=t", "Content-Type: text/plain"), "");
    assert_eq!(send("/mpub?topic=t", "Content-Encoding: gzip", b"\x1f\x8b\x08\n1").status, 415);
}

#[test]
fn commands_take_the_words_that_people_guess() {
    let node = Node::start();
    assert_eq!(asked(&node, &["publish", "t", "x"]).code, Some(0));
    assert_eq!(answer(&node, "/nack?dead=true", &[pull_one(&node, "")]), done(1));
    wait::until("it is redriven", || asked(&node, &["dead", "retry", "t/c"]).stdout.contains("1 message"));
    assert_eq!(asked(&node, &["sub", "--yes", "t/c", "-n", "1"]).stdout, "x\n");
}
