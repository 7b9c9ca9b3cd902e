//! Connections that stay open and send only simple POSTs. The node serves them by a shorter way, which no client may notice.

#![expect(clippy::disallowed_types, reason = "a client is outside of the node: its sockets are real")]

use std::{
    io::{Read, Write},
    net::TcpStream,
    os::unix::net::UnixStream,
    time::Duration,
};

use bruit_tests::{Node, Options, command::bruit, read_reply, texts, wait};

const PING: &str = "GET /ping HTTP/1.1\r\nHost: localhost\r\n\r\n";

fn post(target: &str, headers: &str, body: &str) -> String {
    format!(
        "POST {target} HTTP/1.1\r\nHost: localhost\r\n{headers}Content-Length: {}\r\n\r\n{body}",
        body.len()
    )
}

fn ask(stream: &mut (impl Read + Write), request: &str) -> (u16, String) {
    stream.write_all(request.as_bytes()).unwrap();
    read_reply(stream).outcome()
}

fn ok() -> (u16, String) {
    (200, "OK".to_owned())
}

/// A connection that has published often enough to be on the data plane.
fn publisher(node: &Node, headers: &str) -> TcpStream {
    let mut stream = node.http().connect();
    stream.set_nodelay(true).unwrap();
    for _ in 0..6 {
        assert_eq!(ask(&mut stream, &post("/pub?topic=before", headers, "x")), ok());
    }
    stream
}

/// The lines of the next answer as they are written, sorted, and without the values that differ each time.
fn lines_of_answer(stream: &mut TcpStream, request: &str) -> Vec<String> {
    stream.write_all(request.as_bytes()).unwrap();
    let (mut text, mut byte) = (String::new(), [0]);
    while !text.ends_with("\r\n\r\n") {
        stream.read_exact(&mut byte).unwrap();
        text.push(byte[0].into());
    }
    let length = text.lines().find_map(|line| line.strip_prefix("Content-Length: ")).expect(&text);
    stream.take(length.parse().unwrap()).read_to_string(&mut text).unwrap();

    let fixed = |line: &str| match ["Date: ", r#"{"id":"#].into_iter().find(|start| line.starts_with(start)) {
        Some(start) => format!("{start}{} bytes", line.len()),
        None => line.to_owned(),
    };
    let mut lines = Vec::from_iter(text.lines().map(fixed));
    lines.sort();
    lines
}

/// Send each request on a connection that has only published, and on one that has not. Return the statuses.
fn compare(node: &Node, token: &str, requests: &[String]) -> Vec<u16> {
    let status = |request: &String| {
        let mut other = node.http().connect();
        assert_eq!(ask(&mut other, PING), ok());
        let expected = lines_of_answer(&mut other, request);
        assert_eq!(lines_of_answer(&mut publisher(node, token), request), expected, "{request}");
        expected.iter().find_map(|line| line.strip_prefix("HTTP/1.1 ")?[..3].parse().ok()).unwrap()
    };
    requests.iter().map(status).collect()
}

#[test]
fn answers_are_the_same_as_on_any_other_connection() {
    let node = Options::new().arg("--max-msg-size=100").arg("--max-topics=2").start();
    let requests = [
        post("/pub?topic=t", "", "x"),
        post("/pub?topic=t&defer=1", "", "x"),
        post("/pub?topic=t#ephemeral", "", "x"),
        post("/mpub?topic=t", "", "x\ny"),
        post("/publish?topic=t", "traceparent: 1\r\n", "x"),
        post("/pub?topic=t", "", ""),
        post("/pub?topic=a*b", "", "x"),
        post("/publish?topic=t&dely=1s", "", "x"),
        post("/pub?topic=t", "", &"x".repeat(101)),
        post("/pub?topic=t", "Origin: http://elsewhere.example\r\n", "x"),
        post("/pub?topic=bruit.events", "", "x"),
        post("/pub?topic=third", "", "x"),
        post("/channel/create?topic=t&channel=c", "", ""),
        post("/ack?topic=t&channel=c", "", "{"),
        post("/PUB?topic=t", "", "x"),
        post("/stats", "", ""),
        post("/nothing", "", ""),
    ];
    assert_eq!(
        compare(&node, "", &requests),
        [200, 200, 200, 200, 200, 400, 400, 400, 413, 403, 403, 503, 200, 400, 307, 405, 404]
    );
}

#[test]
fn each_request_needs_its_token() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("tokens");
    let tokens = "[[tokens]]\ntoken = 'secret'\n[[tokens.authorizations]]\ntopic = '^before$'\npermissions = ['publish']";
    std::fs::write(&file, tokens).unwrap();
    let node = Options::new()
        .arg(format!("--auth-tokens-file={}", file.display()))
        .arg("--http-auth=changes")
        .start();
    let token = "Authorization: Bearer secret\r\n";
    let requests = [
        post("/pub?topic=before", token, "x"),
        post("/pub?topic=before", "", "x"),
        post("/pub?topic=t", token, "x"),
    ];
    assert_eq!(compare(&node, token, &requests), [200, 401, 403]);
}

#[test]
fn requests_that_are_sent_together_are_all_answered_in_order() {
    let node = Node::start();
    let large = "x".repeat(100_000);
    let chunked = "POST /pub?topic=t HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nc\r\n0\r\n\r\n";
    let publish = |body| post("/pub?topic=t", "", body);
    let mut consumer = node.consumer("t", "c", 100);
    for (between, body) in
        [(PING.to_owned(), None), (chunked.to_owned(), Some("c")), (publish(&large), Some(&*large))]
    {
        let last = post("/pub?topic=t", "Connection: close\r\n", "z");
        let mut stream = publisher(&node, "");
        stream.write_all([publish("a"), publish("b"), between, last].concat().as_bytes()).unwrap();
        let mut answers = String::new();
        stream.read_to_string(&mut answers).unwrap();
        assert_eq!(answers.matches("HTTP/1.1 200 OK\r\n").count(), 4, "{answers}");

        let bodies = Vec::from_iter(["a", "b"].into_iter().chain(body).chain(["z"]));
        assert_eq!(texts(&consumer.finish_messages(bodies.len())), bodies);
    }
}

#[test]
fn a_request_may_come_in_pieces_and_slowly_but_half_of_one_is_not_stored() {
    let node = Node::start();
    let request = post("/pub?topic=t", "", "whole");
    let (first, rest) = request.split_at(request.len() - 2);
    let mut stream = publisher(&node, "");
    for pause in [20, 1_500] {
        stream.write_all(first.as_bytes()).unwrap();
        wait::pause(Duration::from_millis(pause));
        assert_eq!(ask(&mut stream, rest), ok());
    }

    let mut gone = publisher(&node, "");
    gone.write_all(first.as_bytes()).unwrap();
    gone.shutdown(std::net::Shutdown::Write).unwrap();
    let _ = gone.read_to_end(&mut Vec::new());
    assert_eq!(node.topic_stats("t").unwrap()["message_count"], 2);

    node.http().connect().write_all(request.as_bytes()).unwrap();
    wait::until("a whole one is stored, though its client has gone", || {
        node.topic_stats("t").unwrap()["message_count"] == 3
    });
}

#[test]
fn a_publisher_can_pull_in_between_and_loses_nothing_by_hanging_up() {
    let node = Node::start();
    let (publish, pull) =
        (post("/pub?topic=t", "", "x"), post("/pull?topic=t&channel=c&n=100&wait=30s", "", ""));
    let mut stream = node.http().connect();
    for _ in 0..3 {
        (0..6).for_each(|_| assert_eq!(ask(&mut stream, &publish), ok()));
        assert_eq!(ask(&mut stream, &pull).1.matches(r#""receipt""#).count(), 6);
    }

    // The node closes its end once it has dropped the pull.
    stream.write_all(pull.as_bytes()).unwrap();
    stream.shutdown(std::net::Shutdown::Write).unwrap();
    assert_eq!(stream.read(&mut [0]).unwrap(), 0);
    node.client().publish("t", "later");
    assert_eq!(node.consumer("t", "c", 1).message().attempts, 1);
}

#[test]
fn a_publisher_at_a_unix_socket_can_go_on_with_other_requests() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("http.sock");
    let _node = Options::new().arg(format!("--http-address={}", path.display())).start();
    let mut stream = UnixStream::connect(path).unwrap();
    let publish = post("/pub?topic=t", "", "x");
    for request in [publish.as_str(); 6].into_iter().chain([PING, &publish]) {
        assert_eq!(ask(&mut stream, request), ok());
    }
}

#[test]
fn what_was_acknowledged_survives_a_crash_and_an_idle_publisher_does_not_hold_up_a_stop() {
    let mut node = Node::start();
    let address = format!("--nsqd-tcp-address={}", node.http_address());
    let ended = bruit(&[
        "bench",
        "pub",
        "--protocol=http",
        "--connections=8",
        "--pipeline=1",
        "--count=800",
        &address,
    ]);
    assert_eq!(ended.code, Some(0), "{ended:?}");
    node.crash();
    assert_eq!(node.topic_stats("bench").unwrap()["depth"], 800);

    let mut idle = publisher(&node, "");
    assert!(node.terminate().success());
    assert_eq!(idle.read(&mut [0]).unwrap(), 0);
    assert!(!node.log().contains("still under way"), "{}", node.log());
}
