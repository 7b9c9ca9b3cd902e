//! NSQ's protocol at `bruit sidecar --buffer`.

use std::{
    io::{BufRead, BufReader, Write},
    process::{Command, Stdio},
};

use bruit_tests::{
    Node, Options, binary, command,
    command::{bruit_with, run},
    libraries, multi_publish,
    needs::{Need, lacks},
    sidecars::{beside, ready, token_file},
    teams::guarded,
    texts, wait,
};
use serde_json::{Value, json};
use tempfile::{TempDir, tempdir};

fn buffering(options: Options) -> (Node, TempDir) {
    let folder = tempdir().unwrap();
    (ready(options.arg(format!("--buffer={}", folder.path().display()))), folder)
}

/// A node that says nothing until it gets SIGCONT, and a sidecar that has never heard from it.
fn cut_off(options: Options) -> (Node, Node, TempDir) {
    let node = options.start();
    node.signal("STOP");
    let (sidecar, folder) = buffering(beside(&node));
    (node, sidecar, folder)
}

#[test]
fn every_kind_of_publish_is_stored_while_cut_off_and_outlasts_a_kill() {
    let (node, mut sidecar, _folder) = cut_off(Options::new());
    let mut plain = sidecar.client();
    assert_eq!(plain.identify(r#"{"heartbeat_interval":1000}"#), "OK");
    assert_eq!(plain.raw_frame().body, b"_heartbeat_");

    let mut plain = sidecar.client();
    let later = command("DPUB t 3000000", b"later");
    plain.send(
        [command("PUB t", b"1"), command("PUB t", b"2"), later, multi_publish("t", &["3", "4"])].concat(),
    );
    plain.finish_sending();
    (0..4).for_each(|_| plain.expect_ok());

    let mut with_headers = sidecar.client();
    with_headers.identify(r#"{"feature_negotiation":true,"headers":true}"#);
    with_headers.publish("h", b"\0\0\0\x08\0\x01\0\0\0\x01kvbody");
    let ended = bruit_with(&["pub", "t", &format!("--node={}", sidecar.http_address())], &[], b"5\n6\n");
    assert_eq!(ended.code, Some(0), "{ended:?}");

    sidecar.crash();
    node.signal("CONT");
    assert_eq!(texts(&node.consumer("t", "c", 10).finish_messages(6)), ["1", "2", "3", "4", "5", "6"]);
    node.wait_for("t", "c", "deferred_count", 1);
    drop(node.consumer("h", "c", 0));
    node.wait_for("h", "c", "depth", 1);
    let message = &node.http().post("/pull?topic=h&channel=c&wait=20s", "").json()["messages"][0];
    assert!(message["body"] == "body" && message["headers"]["k"] == "v", "{message}");
}

#[test]
fn a_connection_that_consumes_and_publishes_gets_its_responses_in_order() {
    let (options, tokens) = guarded(Options::new());
    let node = options.start();
    let (sidecar, _folder) = buffering(beside(&node).arg(token_file(&tokens, "shop")));
    let (mut client, publish) = (sidecar.client(), command("PUB shop.a", b"x"));
    client.send([&publish[..], b"SUB shop.a c\n", &publish].concat());
    (0..3).for_each(|_| client.expect_ok());
    client.ready(2);
    client.finish_messages(2);

    client.send([&b"RDY 0\n"[..], &publish, b"CLS\n", &publish, b"WHAT\n"].concat());
    ["OK", "CLOSE_WAIT", "OK"].into_iter().for_each(|text| client.expect_response(text));
    client.expect_fatal("E_INVALID invalid command WHAT");

    let mut stranger = sidecar.client();
    stranger.send([&publish[..], b"SUB pay.a c\n", &publish].concat());
    stranger.expect_ok();
    stranger.expect_fatal(r#"E_UNAUTHORIZED AUTH failed for SUB on "pay.a" "c""#);
}

#[test]
fn a_subscription_ends_with_its_node_and_a_producer_stays() {
    let mut node = Node::start();
    let (sidecar, _folder) = buffering(beside(&node).arg("--node-timeout=2s"));
    let (mut producer, mut consumer) = (sidecar.client(), sidecar.consumer("t", "c", 1));
    producer.publish("t", "before");
    consumer.finish_messages(1);
    drop(consumer);
    node.wait_until_done("t", "c");

    let mut consumer = sidecar.consumer("t", "c", 1);
    node.kill();
    consumer.expect_end();
    producer.publish("t", "after");
    producer.send("SUB t c\n");
    assert!(producer.frame().body.starts_with(b"E_FAILED"));
}

#[test]
fn a_consumer_that_was_promised_too_much_time_learns_the_nodes_limits() {
    let (node, sidecar, _folder) = cut_off(Options::new().arg("--msg-timeout=5s").arg("--max-rdy-count=7"));
    let negotiate = r#"{"feature_negotiation":true}"#;
    let mut early = sidecar.client();
    early.identify(negotiate);
    node.signal("CONT");
    early.send("SUB t c\n");
    assert!(early.frame().body.starts_with(b"E_SUB_FAILED"));

    let mut again = sidecar.client();
    let granted: Value = serde_json::from_str(&again.identify(negotiate)).unwrap();
    assert_eq!([&granted["msg_timeout"], &granted["max_rdy_count"]], [5000, 7]);
    again.subscribe("t", "c");
}

#[test]
fn what_is_known_to_be_refused_gets_an_error_after_the_earlier_responses() {
    let (options, tokens) = guarded(Options::new());
    let node = options.start();
    let (sidecar, _folder) = buffering(beside(&node).arg(token_file(&tokens, "shop")));
    wait::until("it is refused", || {
        let mut client = sidecar.client();
        client.send([command("PUB shop.a", b"x"), command("PUB pay.a", b"x")].concat());
        client.expect_ok();
        client.frame().body.starts_with(b"E_UNAUTHORIZED")
    });
}

#[test]
fn a_publish_to_an_ephemeral_topic_is_passed_on_and_heartbeats_continue() {
    let node = Node::start();
    let (sidecar, _folder) = buffering(beside(&node));
    let (mut consumer, mut producer) = (node.consumer("t#ephemeral", "c", 1), sidecar.client());
    producer.identify(r#"{"heartbeat_interval":2000}"#);
    producer.publish("t#ephemeral", "x");
    producer.publish("t", "y");
    assert_eq!(producer.raw_frame().body, b"_heartbeat_");
    consumer.collect(["x"]);
}

#[test]
fn the_rust_client_connects_and_publishes_while_cut_off() {
    let (node, sidecar, _folder) = cut_off(Options::new());
    let mut driver = Command::new(binary::bruit().with_file_name("behaviour-driver"));
    let mut driver = driver.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(driver.stdout.take().unwrap()).lines();
    for step in [
        json!({ "do": "connect", "nodes": [sidecar.http_address().to_string()], "timeout_ms": 30_000 }),
        json!({ "do": "publish_many", "topic": "t", "bodies": ["1", "2"] }),
    ] {
        writeln!(driver.stdin.as_ref().unwrap(), "{step}").unwrap();
        let said = lines.next().unwrap().unwrap();
        assert!(said.contains(r#""ok""#), "{said}");
    }
    driver.kill().and_then(|()| driver.wait()).unwrap();
    node.signal("CONT");
    node.consumer("t", "c", 10).collect(["1", "2"]);
}

#[test]
fn pynsq_and_nsqjs_publish_while_cut_off() {
    const PYNSQ: &str = "
import nsq, os, sys, tornado.ioloop
writer = nsq.Writer(['127.0.0.1:' + sys.argv[1]])
def send(_: object = None, response: object = None) -> None:
    if response == b'OK':
        os._exit(0)
    tornado.ioloop.IOLoop.current().call_later(0.2, writer.mpub, 't', [b'pynsq'], send)
send()
nsq.run()";
    const NSQJS: &str = "
const writer = new (require('nsqjs').Writer)('127.0.0.1', Number(process.argv[1]), { deflate: true });
writer.on('ready', () => writer.publish('t', 'nsqjs', error => process.exit(error ? 1 : 0)));
writer.connect();";
    if lacks(&[Need::Python, Need::JavaScript]) {
        return;
    }
    let (node, sidecar, _folder) = cut_off(Options::new());
    for (interpreter, script) in
        [(libraries().join("py/bin/python"), ["-c", PYNSQ]), ("node".into(), ["-e", NSQJS])]
    {
        let mut program = Command::new(interpreter);
        program.args(script).arg(sidecar.tcp_address().port().to_string());
        program.env("NODE_PATH", libraries().join("js/node_modules"));
        let ended = run(program, b"");
        assert_eq!(ended.code, Some(0), "{ended:?}");
    }
    node.signal("CONT");
    node.consumer("t", "c", 10).collect(["pynsq", "nsqjs"]);
}
