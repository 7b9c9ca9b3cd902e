//! Consuming over HTTP: `/pull`, `/ack`, `/nack` and `/extend`.

use std::{collections::BTreeSet, io::Write, thread};

use bruit_tests::{
    Mesh, Node, Options,
    copies::{copying, wait_until_safe},
    pull::{answer, done, expired, pull, pull_one, receipt, wait_for_ready, waiting_pull},
    read_reply, wait,
};
use serde_json::{Value, json};

#[test]
fn a_pulled_message_is_leased_until_it_is_acknowledged() {
    let node = Node::start();
    assert_eq!(pull(&node, "wait=0"), [Value::Null; 0]);
    node.client().publish_all("t", &[&b"one"[..], b"\xff", b"three"]);
    let messages = pull(&node, "n=2");
    assert_eq!((&messages[0]["body"], &messages[0]["attempts"]), (&json!("one"), &json!(1)));
    assert_eq!(messages[1]["body_base64"], "/w==");
    let stats = node.channel_stats("t", "c").expect("the first pull has made the channel");
    assert_eq!(
        (&stats["depth"], &stats["in_flight_count"]),
        (&json!(1), &json!(2)),
        "nothing is fetched ahead"
    );
    assert!(stats["clients"][0]["user_agent"].as_str().is_some_and(|agent| agent.starts_with("bruit-pull/")));

    assert_eq!(answer(&node, "/ack", &messages), done(2));
    assert_eq!(answer(&node, "/ack", &messages[..1]), expired(&messages[0]));
    node.wait_for("t", "c", "in_flight_count", 0);
}

#[test]
fn workers_at_all_nodes_share_the_messages_of_the_whole_mesh() {
    let mesh = Mesh::start(3);
    for (node, name) in mesh.iter().zip(["a", "b"]) {
        node.client().publish_all("t", &Vec::from_iter((0..150).map(|number| format!("{name}{number}"))));
    }
    mesh.wait_for_producers("t", &[0, 1]);
    let bodies = std::sync::Mutex::new(Vec::new());
    thread::scope(|scope| {
        for (place, count) in [(1, 1), (2, 7), (2, 100), (2, 3)] {
            let (mesh, bodies) = (&mesh, &bodies);
            scope.spawn(move || {
                wait::until("all messages have come", || {
                    let messages = pull(&mesh[place], &format!("n={count}&wait=100ms&lease=1h"));
                    // A load balancer may take the ack to any node.
                    assert!(
                        messages.is_empty() || answer(&mesh[0], "/ack", &messages) == done(messages.len())
                    );
                    let mut bodies = bodies.lock().unwrap();
                    bodies.extend(messages.iter().map(|message| message["body"].to_string()));
                    bodies.len() >= 300
                });
            });
        }
    });
    let bodies = bodies.into_inner().unwrap();
    assert_eq!((bodies.len(), BTreeSet::from_iter(&bodies).len()), (300, 300));
    mesh.iter().for_each(|node| node.wait_until_done("t", "c"));
}

/// Run a test with the worker beside the messages, and again with the worker at another node.
fn here_and_relayed(options: &Options, test: impl Fn(&Node, &Node)) {
    let node = options.clone().start();
    test(&node, &node);
    let mesh = Mesh::start_with(2, options);
    test(&mesh[0], &mesh[1]);
}

#[test]
fn a_pull_acknowledges_before_it_takes_the_next_message_of_a_key() {
    here_and_relayed(&Options::new().arg("--policy=t/c: order=all"), |owner, worker| {
        let post = |ack: &str| worker.http().post(&format!("/pull?topic=t&channel=c&n=9&{ack}"), "");
        assert_eq!(post("wait=0&ack=").json(), json!({ "messages": [], "acked": done(0) }));
        owner.client().publish_all("t", &[b"one", b"two"]);
        let one = pull_one(worker, "");

        for wrong in [",nonsense", "&wait=forever"] {
            assert_eq!(post(&format!("ack={}{wrong}", receipt(&one))).status, 400);
        }
        let next = post(&format!("ack={}", receipt(&one))).json();
        let two = &next["messages"][0];
        assert_eq!((&next["acked"], &two["body"]), (&done(1), &json!("two")));

        let last = post(&format!("wait=0&ack={}&ack={}", receipt(&one), receipt(two))).json();
        assert_eq!(last, json!({ "messages": [], "acked": { "done": 1, "expired": [receipt(&one)] } }));
    });
}

#[test]
fn a_slow_worker_cannot_answer_for_the_next_delivery() {
    here_and_relayed(&Options::new().arg("--policy=t/c: lease=50ms"), |owner, worker| {
        owner.client().publish("t", "x");
        let slow = [pull_one(worker, "")];
        let next = [pull_one(worker, "lease=1h")];
        assert_eq!(next[0]["attempts"], 2);
        for verb in ["/ack", "/nack", "/extend"] {
            assert_eq!(answer(worker, verb, &slow), expired(&slow[0]), "{verb}");
        }
        owner.wait_for("t", "c", "in_flight_count", 1);
        assert_eq!(answer(worker, "/ack", &next), done(1));
        owner.wait_until_done("t", "c");
    });
}

#[test]
fn a_lease_can_be_shortened_and_a_late_ack_finishes_what_nobody_has() {
    here_and_relayed(&Options::new(), |owner, worker| {
        owner.client().publish("t", "x");
        let messages = [pull_one(worker, "lease=12h")];
        assert_eq!(answer(owner, "/extend?lease=10ms", &messages), done(1));
        owner.wait_for("t", "c", "timeout_count", 1);
        assert_eq!(answer(worker, "/ack", &messages), done(1));
        owner.wait_until_done("t", "c");
    });
}

#[test]
fn a_long_lease_outlasts_the_time_outs_of_the_owner() {
    let mesh = Mesh::start_with(2, &Options::new().arg("--msg-timeout=1s").arg("--max-msg-timeout=1s"));
    mesh[0].client().publish("t", "x");
    let messages = [pull_one(&mesh[1], "lease=1h")];
    // The owner would have ended the delivery after three seconds.
    assert_eq!(pull(&mesh[0], "wait=4s"), [Value::Null; 0]);
    assert_eq!(answer(&mesh[1], "/extend", &messages), done(1));
}

#[test]
fn a_nack_retries_delays_or_makes_a_dead_letter() {
    here_and_relayed(&Options::new().arg("--policy=t/c: backoff=1h"), |owner, worker| {
        owner.client().publish_all("t", &["a", "b"]);
        assert_eq!(answer(worker, "/nack", &[pull_one(worker, "")]), done(1));
        owner.wait_for("t", "c", "deferred_count", 1);
        assert_eq!(answer(worker, "/nack?delay=0s", &[pull_one(worker, "")]), done(1));
        let again = [pull_one(worker, "")];
        assert_eq!((&again[0]["body"], &again[0]["attempts"]), (&json!("b"), &json!(2)));
        assert_eq!(answer(owner, "/nack?dead=true", &again), done(1));
        owner.wait_for("t", "c.dead", "depth", 1);

        // A dead letter cannot die again.
        let post = |target: &str| owner.http().post(&format!("{target}&topic=t&channel=c.dead"), "").json();
        let letter = post("/pull?n=1")["messages"][0].clone();
        assert_eq!(post(&format!("/nack?dead=true&receipt={}", receipt(&letter))), done(1));
        assert_eq!(post("/pull?n=1")["messages"][0]["body"], "b");
    });
}

#[test]
fn a_client_that_hangs_up_costs_no_attempt_and_the_oldest_request_comes_first() {
    let node = Node::start();
    let [gone, mut first, mut second] = [1, 2, 3].map(|ready| waiting_pull(&node, ready));
    drop(gone);
    wait_for_ready(&node, 2);
    node.client().publish_all("t", &["a", "b"]);
    for (stream, body) in [(&mut first, "a"), (&mut second, "b")] {
        let message = read_reply(stream).json()["messages"][0].clone();
        assert_eq!((&message["body"], &message["attempts"]), (&json!(body), &json!(1)));
    }
}

#[test]
fn an_idle_pull_consumer_holds_up_no_nsq_consumer() {
    let node = Node::start();
    pull(&node, "wait=0");
    let mut consumer = node.consumer("t", "c", 1);
    node.client().publish_all("t", &["a", "b"]);
    assert_eq!(consumer.finish_messages(2).len(), 2);
}

#[test]
fn a_stop_ends_waiting_pulls_and_leaves_workers_their_time() {
    let mut node = Node::start();
    node.client().publish("t", "x");
    let messages = [pull_one(&node, "lease=30m")];
    let mut waiting = waiting_pull(&node, 2);
    node.restart();
    assert_eq!(read_reply(&mut waiting).json(), json!({ "messages": [] }));
    assert_eq!(pull(&node, "wait=0"), [Value::Null; 0]);
    node.wait_for("t", "c", "in_flight_count", 1);
    assert_eq!(answer(&node, "/ack", &messages), done(1));
    node.wait_until_done("t", "c");
}

#[test]
fn messages_are_acknowledged_at_a_replica_when_their_issuer_and_owner_is_dead() {
    let mut mesh = copying(2, &Options::new());
    pull(&mesh[0], "wait=0");
    mesh[0].client().publish_all("t", &["done", "not done"]);
    wait_until_safe(&mesh[0]);
    let messages = pull(&mesh[0], "n=2&lease=1h");
    mesh[0].kill();
    wait::until("the replica takes the ack", || answer(&mesh[1], "/ack", &messages[..1]) == done(1));
    assert_eq!(pull_one(&mesh[1], "n=2")["body"], "not done");
    assert_eq!(pull(&mesh[1], "wait=0"), [Value::Null; 0]);
}

#[test]
fn an_issuer_that_does_not_answer_is_no_expired_lease() {
    let mesh = Mesh::start_with(2, &Options::new().arg("--gossip-profile=wan"));
    mesh[0].client().publish("t", "x");
    let messages = [pull_one(&mesh[0], "lease=1h")];
    mesh[0].signal("STOP");
    let refusal = answer(&mesh[1], "/extend", &messages);
    mesh[0].signal("CONT");
    assert!(refusal["message"].as_str().is_some_and(|why| why.ends_with("try again")), "{refusal}");
    wait::until("it answers", || answer(&mesh[1], "/ack", &messages) == done(1));
}

#[test]
fn deleting_the_channel_ends_its_pulls() {
    let node = Node::start();
    let mut waiting = waiting_pull(&node, 1);
    node.http().post_ok("/channel/delete?topic=t&channel=c", "");
    assert_eq!(read_reply(&mut waiting).json(), json!({ "messages": [] }));
    assert_eq!(node.channel_stats("t", "c"), None);
    node.client().publish("t", "x");
    assert_eq!(pull_one(&node, "")["body"], "x");
}

#[test]
fn waiting_pulls_leave_connections_for_acks_and_large_answers_are_cut() {
    let node = Options::new().arg("--max-http-connections=12").start();
    node.client().publish_all("t", &vec![vec![b'x'; 800_000]; 4]);
    let mut messages = pull(&node, "n=100");
    assert_eq!(messages.len(), 3);
    messages.extend(pull(&node, "n=100"));

    let waiting = Vec::from_iter((1..=9).map(|count| waiting_pull(&node, 4 + count)));
    let refused = node.http().post("/pull?topic=t&channel=c", "");
    assert!(refused.status == 503 && refused.text().contains("--max-http-connections"), "{refused:?}");
    assert_eq!(answer(&node, "/ack", &messages), done(4));
    drop(waiting);
}

/// Send POST requests over one connection, and return their statuses.
fn statuses(node: &Node, targets: impl Iterator<Item = String>) -> BTreeSet<u16> {
    let mut stream = node.http().connect();
    let status = |target| {
        stream
            .write_all(format!("POST {target} HTTP/1.1\r\nHost: x\r\n\r\n").as_bytes())
            .expect("it is sent");
        read_reply(&mut stream).status
    };
    targets.map(status).collect()
}

#[test]
fn pulls_wait_while_too_many_leases_are_open() {
    let node = Node::start();
    node.client().publish_all("t", &vec!["x"; 120_100]);
    let first = pull(&node, "n=100&lease=1h");
    let pulls = (1..1200).map(|_| "/pull?topic=t&channel=c&n=100&lease=1h".to_owned());
    assert_eq!(statuses(&node, pulls), [200].into());
    assert_eq!(pull(&node, "wait=0"), [Value::Null; 0]);
    assert_eq!(answer(&node, "/ack", &first[..3]), done(3));
    assert_eq!(pull(&node, "n=100").len(), 3);
}

#[test]
#[ignore = "long: tests/run all runs it"]
fn a_channel_too_many_is_refused_until_another_is_gone() {
    let node = Options::new().arg("--events=false").start();
    thread::scope(|scope| {
        for topic in 0..20 {
            let node = &node;
            scope.spawn(move || {
                // A lease keeps each consumer from leaving, however long this takes.
                let post =
                    |path: &str, channel| format!("{path}?topic=t{topic}%23ephemeral&channel={channel}");
                node.http().post_ok(&format!("/topic/create?topic=t{topic}%23ephemeral"), "");
                assert_eq!(
                    statuses(node, (0..500).map(|channel| post("/channel/create", channel))),
                    [200].into()
                );
                node.client().publish(&format!("t{topic}#ephemeral"), "x");
                assert_eq!(
                    statuses(node, (0..500).map(|channel| post("/pull", channel) + "&lease=1h")),
                    [200].into()
                );
            });
        }
    });
    let one_more = || node.http().post("/pull?topic=t&channel=c&wait=0", "");
    assert!(one_more().text().contains("10000 channels"));
    node.http().post_ok("/channel/delete?topic=t0%23ephemeral&channel=0", "");
    wait::until("there is room", || one_more().status == 200);
}

#[test]
fn bad_requests_say_what_to_write_and_do_nothing() {
    let node = Node::start();
    node.client().publish("t", "x");
    let message = pull_one(&node, "");
    let good = receipt(&message);
    for (target, says) in [
        ("/pull?topic=t".to_owned(), "write channel=NAME"),
        ("/pull?topic=a+b&channel=c".to_owned(), "not a valid name"),
        ("/pull?topic=t&channel=c&n=0".to_owned(), "write 1 to 100"),
        ("/pull?topic=t&channel=c&n=101".to_owned(), "write 1 to 100"),
        ("/pull?topic=t&channel=c&n=-1".to_owned(), "not a number"),
        ("/pull?topic=t&channel=c&wait=61s".to_owned(), "write 0s to 1m"),
        ("/pull?topic=t&channel=c&wait=5".to_owned(), "write 5s for seconds"),
        ("/pull?topic=t&channel=c&lease=13h".to_owned(), "write 1ms to 12h"),
        ("/pull?topic=t&channel=c&leas=1m".to_owned(), "did you mean lease?"),
        ("/ack?topic=t&channel=c".to_owned(), "write receipt="),
        (format!("/ack?topic=t&channel=c&receipt={}", vec![good; 101].join(",")), "1 to 100 receipts"),
        (format!("/ack?topic=t&channel=c&receipt={good},{}", &good[1..]), "receipt 2 is damaged"),
        (format!("/ack?topic=t&channel=d&receipt={good}"), "another channel than t/d"),
        (format!("/nack?topic=t&channel=c&receipt={good}&delay=400d"), "write 0s to 8784h"),
        (format!("/nack?topic=t&channel=c&receipt={good}&dead=maybe"), "write dead=true"),
    ] {
        let reply = node.http().post(&target, "");
        assert!(reply.status == 400 && reply.text().contains(says), "{target}: {}", reply.text());
    }
    let with_body = node.http().post("/pull?topic=t&channel=c", r#"{"n":5}"#);
    assert!(with_body.status == 400 && with_body.text().contains("into the URL"), "{with_body:?}");
    assert_eq!(answer(&node, "/ack", &[message.clone(), message]), done(1));
}

#[test]
fn a_token_has_to_allow_the_very_channel() {
    let directory = tempfile::tempdir().expect("a directory can be made");
    let tokens = directory.path().join("tokens.toml");
    let grant = "[[tokens]]\ntoken = \"worker\"\n[[tokens.authorizations]]\ntopic = \"^t$\"\nchannels = [\"^c$\"]\n\
                 permissions = [\"subscribe\"]\n";
    std::fs::write(&tokens, grant).expect("a file can be written");
    let node = Options::new()
        .arg(format!("--auth-tokens-file={}", tokens.display()))
        .arg("--http-auth=changes")
        .start();
    let status = |target: &str, token: &str| {
        let request = format!("POST {target} HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {token}\r\n\r\n");
        node.http().exchange(request.as_bytes()).status
    };
    assert_eq!(status("/pull?topic=t&channel=c&wait=0", "worker"), 200);
    for path in ["/pull", "/ack", "/nack", "/extend", "/unsubscribe"] {
        assert_eq!(status(&format!("{path}?topic=t&channel=c"), "stranger"), 401, "{path}");
        assert_eq!(status(&format!("{path}?topic=t&channel=other"), "worker"), 403, "{path}");
        assert_eq!(status(&format!("{path}?topic=t&channel="), "worker"), 400, "{path}");
    }
}

#[test]
fn extending_a_lease_is_a_workers_last_request() {
    let node = Node::start();
    node.client().publish("t", "x");
    let held = [pull_one(&node, "")];
    let seen_ms = || {
        let data = node.http().get("/ui/data?topic=t&channel=c").json();
        let clients = data["topics"][0]["channels"][0]["clients"].as_array()?;
        clients.iter().find(|it| it["via"] == "HTTP" && it["taken"] == 1)?["seen_ms"].as_u64()
    };
    wait::until("the worker is listed", || seen_ms().is_some());
    let pulled_ms = seen_ms();
    wait::until("its extension counts", || {
        answer(&node, "/extend", &held) == done(1) && seen_ms() > pulled_ms
    });
}
