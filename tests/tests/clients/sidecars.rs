//! `bruit sidecar`, and members that are set up as sidecars.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicBool, Ordering::SeqCst},
    time::Duration,
};

use bruit_tests::{
    Mesh, Node, Options,
    certificates::Authority,
    command::bruit,
    copies::{copies, copying},
    messages::{fill, finish_all, publish},
    pull::{answer, done, pull, pull_one},
    push::{App, accepts, status},
    sidecars::{beside, ready, sidecar_of, token_file},
    sqs::sqs_as,
    teams::{ask, guarded},
    wait,
};
use serde_json::{Value, json};

/// Wait until `/health/ready` and the log name this reason.
fn wait_for_trouble(sidecar: &Node, code: &str) {
    let reason = || sidecar.http().get("/health/ready").json()["reasons"][0].clone();
    wait::until(&format!("it names the {code}"), || {
        reason()["code"] == code && sidecar.log().contains("not ready: ")
    });
    assert_eq!(sidecar.http().get("/health/live").status, 200);
}

#[test]
fn it_adds_token_and_tls_to_every_protocol_and_the_node_checks_the_rights() {
    let authority = Authority::new("authority");
    let (options, folder) = guarded(authority.options().arg("--tls-required"));
    let node = options.start();
    let options = sidecar_of(&format!("https://{}", node.https_address()))
        .arg(format!("--tls-ca-file={}", authority.file().display()));
    let sidecar = ready(options.arg(token_file(&folder, "shop")));

    let mut consumer = sidecar.client();
    let granted: Value =
        serde_json::from_str(&consumer.identify(r#"{"feature_negotiation":true,"snappy":true}"#)).unwrap();
    assert_eq!([&granted["auth_required"], &granted["tls_v1"], &granted["snappy"]], [false; 3]);
    consumer.subscribe("shop.a", "c");
    consumer.ready(2);
    sidecar.client().publish("shop.a", "by NSQ");
    sidecar.http().post_ok("/pub?topic=shop.a", "by HTTP");
    consumer.collect(["by NSQ", "by HTTP"]);

    let url =
        sqs_as(sidecar.http(), "ignored", "CreateQueue", &json!({ "QueueName": "shop-q" })).json()["QueueUrl"]
            .clone();
    assert_eq!(url, "http://localhost/000000000000/shop-q");
    assert_eq!(
        sqs_as(sidecar.http(), "", "SendMessage", &json!({ "QueueUrl": url, "MessageBody": "by SQS" }))
            .status,
        200
    );
    assert_eq!(
        sidecar.http().post("/pull?topic=shop-q&channel=sqs", "").json()["messages"][0]["body"],
        "by SQS"
    );

    // The application's own credentials count for nothing.
    assert_eq!(ask(sidecar.http(), "root", "POST /pub?topic=pay.a", "", "x").status, 403);
    let mut stranger = sidecar.client();
    stranger.send("SUB pay.a c\n");
    assert!(stranger.frame().body.starts_with(b"E_UNAUTHORIZED"));
    assert_eq!(sidecar.http().post("/topic/delete?topic=shop.a", "").status, 404);
}

#[test]
fn a_web_page_cannot_borrow_the_token() {
    let node = Node::start();
    let sidecar = ready(beside(&node));
    for headers in [
        "Host: localhost\r\nOrigin: https://site.example",
        "Host: localhost\r\nSec-Fetch-Site: cross-site",
        "Host: site.example:4151",
    ] {
        let request = format!(
            "POST /pub?topic=t HTTP/1.1\r\n{headers}\r\nConnection: close\r\nContent-Length: 1\r\n\r\nx"
        );
        assert_eq!(sidecar.http().exchange(request.as_bytes()).status, 403, "{headers}");
    }
    assert_eq!(sidecar.http().get("/?Action=CreateQueue&QueueName=t").status, 404);
    assert!(node.topic_names().is_empty());
    let local = b"GET /info HTTP/1.1\r\nHost: sqs.localhost\r\nConnection: close\r\n\r\n";
    assert_eq!(sidecar.http().exchange(local).status, 200);
}

#[test]
fn a_wrong_address_certificate_or_token_is_named() {
    let authority = Authority::new("authority");
    let (options, folder) = guarded(authority.options());
    let node = options.start();
    wait_for_trouble(&sidecar_of(&node.tcp_address().to_string()).start(), "address");
    let other = Authority::new("other");
    let distrusting = sidecar_of(&format!("https://{}", node.https_address()))
        .arg(format!("--tls-ca-file={}", other.file().display()));
    wait_for_trouble(&distrusting.start(), "certificate");

    let sidecar = beside(&node).arg(token_file(&folder, "wrong")).start();
    wait_for_trouble(&sidecar, "token");
    token_file(&folder, "shop");
    wait::until("it has read the new token", || sidecar.http().get("/health/ready").status == 200);
    wait::until("it is listed by name", || {
        ask(node.http(), "root", "GET /ui/data?clients=1&fresh=1", "", "").json()["clients"][0]["host"]
            == "pod-7"
    });
}

#[test]
fn requests_go_to_another_node_without_an_error() {
    for signal in ["TERM", "KILL", "STOP", "USR2"] {
        let mesh = copying(3, &Options::new());
        let sidecar = ready(beside(&mesh[0]).arg("--node-timeout=50s"));
        sidecar.http().post_ok("/topic/create?topic=t", "");
        sidecar.http().post_ok("/channel/create?topic=t&channel=c", "");
        let bodies = BTreeSet::from_iter((0..40).map(|number| number.to_string()));
        for (place, body) in bodies.iter().enumerate() {
            if place == 20 {
                mesh[0].signal(signal);
            }
            sidecar.http().post_ok("/pub?topic=t", body);
        }
        finish_all(&mut sidecar.consumer("t", "c", 10), bodies);
    }
}

#[test]
fn without_a_node_a_request_waits_and_then_gets_a_503() {
    let mut node = Node::start();
    let sidecar = ready(beside(&node).arg("--node-timeout=1s").arg("--max-body-size=1KiB"));
    assert_eq!(sidecar.http().post("/pub?topic=t", [b'x'; 1025]).status, 413);
    assert_eq!(
        sidecar.http().get("/lookup?topic=t").json()["producers"][0]["tcp_port"],
        sidecar.tcp_address().port()
    );
    let mut consumer = sidecar.consumer("t", "c", 1);
    node.kill();

    consumer.expect_end();
    let (status, text) = sidecar.http().post("/pub?topic=t", "x").outcome();
    assert!(status == 503 && text.contains("no node is in reach"), "{text}");
    assert!(sidecar.http().post("/", "Action=ListQueues").text().contains("<Code>ServiceUnavailable</Code>"));
    wait_for_trouble(&sidecar, "address");
}

#[test]
fn sidecars_spread_and_return_to_their_node_after_its_restart() {
    let mut mesh = Mesh::start(3);
    // All of them draw the seed once in forty million runs.
    let sidecars = Vec::from_iter((0..16).map(|_| ready(sidecar_of(&mesh[0].http_address().to_string()))));
    let publishes_at = |sidecar: &Node, node: &Node| {
        let count = || node.topic_stats("t").and_then(|topic| topic["message_count"].as_u64()).unwrap_or(0);
        let before = count();
        sidecar.http().post_ok("/pub?topic=t", "x");
        count() > before
    };
    let mut pairs = sidecars.iter().flat_map(|sidecar| [(sidecar, 1), (sidecar, 2)]);
    let (sidecar, place) =
        pairs.find(|(it, place)| publishes_at(it, &mesh[*place])).expect("one has left the seed");

    mesh[place].terminate();
    sidecar.http().post_ok("/pub?topic=t", "x");
    mesh[place].start_again();
    wait::until("it is back", || publishes_at(sidecar, &mesh[place]));
}

#[test]
fn the_port_for_metrics_lends_no_token() {
    let node = Node::start();
    let sidecar = ready(beside(&node).arg("--metrics-address=127.0.0.1:0"));
    sidecar.http().post_ok("/pub?topic=t", "x");
    let log = sidecar.log();
    let address = log.lines().find_map(|line| line.strip_prefix("metrics: listening on ")).unwrap();
    let monitor = bruit_tests::Http::new(address.parse().unwrap());
    let metrics = monitor.get("/metrics").text();
    assert!(metrics.contains(r#"bruit_sidecar_requests_total{endpoint="/pub",status="200"} 1"#), "{metrics}");
    assert_eq!(monitor.post("/pub?topic=t", "x").status, 404);
}

#[test]
fn it_prefers_its_zone() {
    let mut mesh = Mesh::start_with(1, &Options::new().arg("--topology-zone=a"));
    mesh.push(Options::new().arg("--topology-zone=b").join(&mesh[0]).start());
    wait::until("the seed knows the other node", || {
        mesh[0].http().get("/mesh/entrances").json()["others"][0]["zone"] == "b"
    });
    ready(beside(&mesh[0]).arg("--topology-zone=b")).http().post_ok("/pub?topic=t", "x");
    assert_eq!(mesh[1].topic_stats("t").expect("it has the topic")["message_count"], 1);
}

#[test]
fn it_pushes_with_headers_and_errors_also_by_pattern() {
    let app = App::start(|request| {
        if request["body"] == "bad" { (422, "", "no such order".to_owned()) } else { accepts(request) }
    });
    let node = Node::start();
    node.http().post_ok("/topic/create?topic=t", "");
    let _sidecar = ready(beside(&node).arg(format!("--push=t*/c=http://{}/", app.address)));
    let id = publish(&node, "", &["traceparent: 00-ab-cd-01"], "good").json()["id"].clone();
    let request = app.wait_for(1).remove(0);
    assert_eq!([&request["bruit-id"], &request["traceparent"]], [id.as_str().unwrap(), "00-ab-cd-01"]);

    publish(&node, "", &[], "bad");
    wait::until("it is dead, with its error", || {
        node.http().get("/messages?topic=t&channel=c.dead").text().contains("no such order")
    });
    node.wait_for("t", "c", "in_flight_count", 0);
    assert_eq!(app.all("body"), ["good", "bad"]);
}

#[test]
fn a_long_push_keeps_its_message_until_the_sidecar_is_killed() {
    static IS_OVER: AtomicBool = AtomicBool::new(false);
    let app = App::start(|_| {
        wait::until("the test is over", || IS_OVER.load(SeqCst));
        status(200)
    });
    let node = Options::new().arg("--msg-timeout=10m").start();
    let mut sidecar = ready(beside(&node).arg(format!("--push=t/c=http://{}/ concurrency=1", app.address)));
    node.http().post_ok("/pub?topic=t", "long");
    app.wait_for(1);
    // Longer than the lease that the sidecar asks for.
    assert_eq!(pull(&node, "wait=9s"), [Value::Null; 0]);

    sidecar.kill();
    let message = pull_one(&node, "");
    assert_eq!((&message["body"], &message["attempts"]), (&json!("long"), &json!(2)));
    assert_eq!(answer(&node, "/ack", &[message]), done(1));
    IS_OVER.store(true, SeqCst);
}

#[test]
fn a_running_job_is_not_pushed_again_when_its_node_dies() {
    static IS_OVER: AtomicBool = AtomicBool::new(false);
    let app = App::start(|_| {
        wait::until("the job is over", || IS_OVER.load(SeqCst));
        status(200)
    });
    let mut mesh = copying(2, &Options::new());
    let _sidecar = ready(beside(&mesh[0]).arg(format!("--push=t/c=http://{}/", app.address)));
    mesh[1].http().post_ok("/pub?topic=t", "long");
    app.wait_for(1);
    mesh[0].kill();

    let attempts = || {
        mesh[1].http().get("/messages?topic=t&channel=c&state=in-flight").json()["messages"][0]["attempts"]
            .clone()
    };
    wait::until("the sidecar has it again", || attempts() == 2);
    wait::pause(wait::QUIET);
    IS_OVER.store(true, SeqCst);
    mesh[1].wait_until_done("t", "c");
    assert_eq!(app.all("body"), ["long"]);
}

fn member_beside(mesh: &Mesh) -> Node {
    let member = Options::new().arg("--hold-copies=false").arg("--drain-on-stop").join(&mesh[0]).start();
    wait::until("it has a replica", || copies(&member)["holders"][0]["complete"] == true);
    member
}

#[test]
fn a_dead_member_is_forgotten_once_nothing_is_left_and_one_that_was_cut_off_returns() {
    let mesh = copying(2, &Options::new());
    let (mut dead, frozen) = (member_beside(&mesh), member_beside(&mesh));
    let (dead_id, frozen_id, bodies) = (dead.id(), frozen.id(), fill(&dead, "t", 5));
    wait::until("all know each other", || mesh.iter().all(|node| node.alive().len() == 4));
    dead.kill();
    frozen.signal("STOP");

    wait::until("the empty one is forgotten", || {
        mesh.iter().all(|node| !node.members().contains_key(&frozen_id))
    });
    wait::pause(Duration::from_secs(9));
    assert_eq!(mesh[0].members()[&dead_id], "down");
    finish_all(&mut mesh[0].consumer("t", "c", 5), bodies);
    wait::until("the other is too, and a rollout may go on", || {
        mesh[0].http().get("/health/safe").status == 200
    });

    frozen.signal("CONT");
    let bodies = fill(&frozen, "t", 3);
    finish_all(&mut mesh[1].consumer("t", "c", 5), bodies);
    mesh[0].wait_for_state(&frozen_id, "alive");
}

#[test]
fn a_forwarded_port_leads_to_the_named_mesh_or_to_an_error() {
    let named = Node::start();
    // The node's HTTP as it looks from a host where the number of its other port leads to `reached`.
    let forwarded = |reached: &Node| {
        let mut answer = named.http().get("/mesh/entrances").json();
        answer["node_id"] = named.http().get("/info").json()["node_id"].take();
        answer["others"] = json!([]);
        answer["tcp_port"] = reached.tcp_address().port().into();
        answer["node"]["tcp_port"] = answer["tcp_port"].clone();
        App::start(move |_| (200, "", answer.to_string())).address.to_string()
    };

    let unrelated = Node::start();
    let address = forwarded(&unrelated);
    let lost = sidecar_of(&address).arg("--node-timeout=1s").start();
    let mut client = lost.silent_client();
    client.send(b"  V2PUB t\n\0\0\0\x01x");
    client.frame();
    let published = bruit(&["pub", "t", "x", "--node", &address]);
    assert_eq!(unrelated.topic_stats("t"), None);
    assert!(published.stderr.contains("--nsqd-tcp-address"), "{published:?}");

    let told = ready(sidecar_of(&address).arg(format!("--node-tcp-port={}", named.tcp_address().port())));
    told.client().publish("t", "x");
    assert!(named.topic_stats("t").is_some());

    // A load balancer may choose another member for each port.
    let member = Options::new().join(&named).start();
    ready(sidecar_of(&forwarded(&member))).client().publish("u", "x");
}
