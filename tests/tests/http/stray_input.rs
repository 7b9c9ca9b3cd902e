//! Requests and commands as other people's programs make them: what is harmless is taken, and nothing destructive goes ahead on
//! input that was ignored.

use std::{
    io::{Read, Write},
    net::Shutdown,
    process::{Command, Stdio},
};

use bruit_tests::{
    Node, Options, binary,
    pull::{done, pull_one},
    read_reply,
    sqs::{sqs, sqs_as},
    teams::ask,
};
use serde_json::{Value, json};

#[test]
fn a_parameter_that_is_not_read_stops_a_destructive_request() {
    let node = Node::start();
    node.http().post_ok("/topic/create?topic=t", "");
    node.http().post_ok("/channel/create?topic=t&channel=c", "");
    node.client().publish("t", "x");
    for (target, body) in [
        ("/channel/empty?topic=t&channel=c", r#"{"dry":true}"#),
        ("/channel/empty?topic=t&channel=c", "to=-1h"),
        ("/channel/empty?topic=t&channel=c&only=json:/id=1", ""),
        ("/topic/delete?topic=t", r#"{"dry_run":true}"#),
        ("/mesh/drain", r#"{"cancel":true}"#),
        ("/mesh/leave", "if_safe=1"),
    ] {
        assert_eq!(node.http().post(target, body).status, 400, "{target} {body}");
    }
    node.client().publish("t", "it is not being drained");
    node.wait_for("t", "c", "depth", 2);

    let long = "x".repeat(100_000);
    let defaults = ["to=now&from=first", r#"{"nodes":"all","from":0}"#];
    for body in [r#"{"topic":"t","channel":"c","dry":false}"#, "from cron", &long].into_iter().chain(defaults)
    {
        let reply = node.http().post("/channel/empty?topic=t&channel=c", body);
        assert!(
            reply.status == 200 && reply.header("x-bruit-hint").is_some_and(|it| it.contains("body")),
            "{reply:?}"
        );
    }
}

#[test]
fn a_low_limit_on_bodies_hides_no_parameter() {
    let node = Options::new().arg("--max-body-size=64").start();
    node.http().post_ok("/topic/create?topic=t", "");
    let body = json!({ "comment": "x".repeat(100), "dry": true }).to_string();
    assert_eq!(node.http().post("/topic/delete?topic=t", body.as_str()).status, 400);
}

#[test]
fn what_libraries_write_harmlessly_is_taken() {
    let node = Node::start();
    node.client().publish_all("t", &["a", "b", "c"]);
    let [a, b, c] = [(); 3].map(|()| pull_one(&node, "")["receipt"].as_str().expect("a receipt").to_owned());
    assert_eq!(
        node.http().post(&format!("/ack?topic=t&receipt={a}&channel=c&receipt={b}"), "").json(),
        done(2)
    );
    assert_eq!(
        node.http().post(&format!("/nack?topic=t&channel=c&receipt={c}&delay=1h&error=a;%20b"), "").json(),
        done(1)
    );

    let due = node.http().get("/info").json()["start_time"].as_u64().expect("it has started") + 3600;
    let trace = |digit: &str| format!("traceparent: 00-{}-2222222222222222-01\r\n", digit.repeat(32));
    for headers in [trace("1") + &trace("1"), trace("1") + &trace("3")] {
        assert_eq!(
            ask(node.http(), "", &format!("POST /publish?topic=t&at={due}.250001"), &headers, "x").status,
            200
        );
    }
    let later = node.http().get("/messages?topic=t&channel=c&contains=x").json();
    let has_trace = [0, 1].map(|at| later["messages"][at]["headers"]["traceparent"].is_string());
    assert_eq!(has_trace, [true, false], "two that differ begin a new trace");
    assert_eq!(later["messages"][0]["due_ms"].as_u64().map(|ms| ms / 1000), Some(due));

    for target in ["/pub?topic=u&delay=1h", "/mpub?topic=u&at=2030-01-01"] {
        let reply = node.http().post(target, "x");
        assert!(
            reply.status == 200 && reply.header("x-bruit-hint").is_some_and(|it| it.contains("/publish")),
            "{reply:?}"
        );
    }
    let head =
        node.http().send_and_end(b"HEAD /health/ready HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
    assert!(
        head.starts_with(b"HTTP/1.1 200") && head.ends_with(b"\r\n\r\n"),
        "{}",
        String::from_utf8_lossy(&head)
    );
}

#[test]
fn a_publisher_that_has_stopped_sending_hears_that_its_message_is_stored() {
    let node = Node::start();
    // The last goes to the other parser.
    for (target, header) in [("/pub", ""), ("/publish", ""), ("/pub", "Connection: close\r\n")] {
        for _ in 0..5 {
            let mut stream = node.http().connect();
            let request =
                format!("POST {target}?topic=t HTTP/1.1\r\nHost: x\r\n{header}Content-Length: 1\r\n\r\nx");
            stream.write_all(request.as_bytes()).expect("the node reads");
            stream.shutdown(Shutdown::Write).expect("the connection is open");
            let mut answer = String::new();
            stream.read_to_string(&mut answer).expect("the node closes in order");
            assert!(answer.starts_with("HTTP/1.1 200"), "{target} {header}: {answer:?}");
        }
    }
}

#[test]
fn a_request_behind_a_refused_chunked_one_is_answered() {
    let node = Node::start();
    let publish = b"POST /pub?topic=t HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\nx";
    let refused =
        b"POST /mpub?topic=! HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nx\r\n0\r\n\r\n";
    let mut stream = node.http().connect();
    for _ in 0..6 {
        stream.write_all(publish).expect("the node reads");
        assert_eq!(read_reply(&mut stream).status, 200);
    }
    stream.write_all(&[&refused[..], publish].concat()).expect("the node reads");
    let mut answers = Vec::new();
    while !answers.ends_with(b"OK") {
        let mut byte = [0];
        stream.read_exact(&mut byte).expect("both are answered");
        answers.extend(byte);
    }
    assert!(answers.starts_with(b"HTTP/1.1 400"));
}

#[test]
fn no_command_panics_when_its_reader_has_gone() {
    let (node, folder) = (Node::start(), tempfile::tempdir().expect("a temporary directory"));
    // A new node serves before it has a journal to back up.
    node.client().publish("t", "x");
    let (data, at) =
        (format!("--data-path={}", node.data_path().display()), format!("--node={}", node.http_address()));
    for (words, code) in [
        (&["backup", "saved", &data][..], 0),
        (&["restore", "saved", "--data-path=restored"], 0),
        (&["debug", "bundle", &at], 0),
        (&["drain", &at], 0),
        (&["drain", "--cancel", &at], 0),
        (&["find", "none", &at], 3),
    ] {
        let (reader, writer) = std::io::pipe().expect("a pipe");
        drop(reader);
        let mut command = Command::new(binary::bruit());
        command.args(words).current_dir(folder.path()).stdin(Stdio::null());
        let status = command.stdout(writer.try_clone().expect("a descriptor")).stderr(writer).status();
        assert_eq!(status.expect("it runs").code(), Some(code), "{words:?}");
    }
}

#[test]
fn what_sqs_accepts_reads_back_as_it_was_set() {
    let node = Node::start();
    sqs(&node, "CreateQueue", &json!({ "QueueName": "dead" }));
    let attributes = json!({
        "SqsManagedSseEnabled": "false",
        "KmsDataKeyReusePeriodSeconds": "600",
        "RedriveAllowPolicy": r#"{"redrivePermission":"allowAll"}"#,
        "RedrivePolicy": r#"{"deadLetterTargetArn":"arn:aws:sqs:eu-west-1:123456789012:dead","maxReceiveCount":4}"#,
    });
    let made = sqs_as(node.http(), "", "CreateQueue", &json!({ "QueueName": "q", "Attributes": attributes }));
    let url = &made.json()["QueueUrl"];
    let names = Vec::from_iter(attributes.as_object().expect("an object").keys());
    let read = || {
        sqs(&node, "GetQueueAttributes", &json!({ "QueueUrl": url, "AttributeNames": names }))["Attributes"]
            .clone()
    };
    sqs(
        &node,
        "SetQueueAttributes",
        &json!({ "QueueUrl": url, "Attributes": { "DelaySeconds": "0", "MaximumMessageSize": "2048" } }),
    );
    assert_eq!(read(), attributes);

    let unset = json!({ "SqsManagedSseEnabled": "false", "RedriveAllowPolicy": "", "RedrivePolicy": "" });
    sqs(&node, "SetQueueAttributes", &json!({ "QueueUrl": url, "Attributes": unset }));
    assert_eq!(read(), json!({ "SqsManagedSseEnabled": "false", "KmsDataKeyReusePeriodSeconds": "600" }));
    let denying = json!({ "QueueUrl": url, "Attributes": { "RedriveAllowPolicy": r#"{"redrivePermission":"denyAll"}"# } });
    assert_eq!(
        sqs_as(node.http(), "", "SetQueueAttributes", &denying).status,
        400,
        "it would not be enforced"
    );
    let encrypting = json!({ "QueueUrl": url, "Attributes": { "SqsManagedSseEnabled": "true" } });
    let refused = sqs_as(node.http(), "", "SetQueueAttributes", &encrypting);
    assert!(refused.status == 400 && refused.text().contains("encrypt the disk"), "{refused:?}");
}

#[test]
fn the_trace_of_an_sqs_request_reaches_the_receiver_and_both_are_listed_by_name() {
    let node = Node::start();
    let url = &sqs(&node, "CreateQueue", &json!({ "QueueName": "q" }))["QueueUrl"];
    let trace = "Root=1-65000000-0123456789abcdef01234567;Parent=0123456789abcdef;Sampled=1";
    let call = |action: &str, headers: &str, parameters: Value| {
        ask(
            node.http(),
            "",
            "POST /",
            &format!("X-Amz-Target: AmazonSQS.{action}\r\n{headers}"),
            &parameters.to_string(),
        )
        .json()
    };
    call(
        "SendMessage",
        &format!("X-Amzn-Trace-Id: {trace}\r\nBruit-Client: shop\r\n"),
        json!({ "QueueUrl": url, "MessageBody": "x" }),
    );
    let received = call(
        "ReceiveMessage",
        "Bruit-Client: celery-1\r\n",
        json!({ "QueueUrl": url, "AttributeNames": ["All"] }),
    );
    assert_eq!(received["Messages"][0]["Attributes"]["AWSTraceHeader"], trace);
    let found = node.http().get("/messages/find?pattern=q&q=1-65000000-0123456789abcdef01234567").json();
    assert_eq!(found["messages"][0]["channels"][0]["client"], "celery-1");
    let id = received["Messages"][0]["MessageId"].as_str().expect("it has an id");
    node.client().publish_all("q", &[id, "another"]);
    let found = node.http().get(&format!("/messages/find?pattern=q&q={id}")).json();
    assert_eq!([0, 1, 2].map(|at| found["messages"][at]["body"].as_str()), [Some("x"), Some(id), None]);

    let mut stream = node.http().connect();
    for _ in 0..8 {
        stream
            .write_all(b"POST /pub?topic=t HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\nx")
            .expect("the node reads");
        assert_eq!(read_reply(&mut stream).status, 200);
    }
    let screen = node.http().get("/ui/data?clients=1").json();
    let listed = screen["clients"].as_array().expect("a list").iter().filter(|it| it["via"] != "");
    let mut listed =
        Vec::from_iter(listed.map(|it| json!([it["via"], it["id"], it["published"], it["taken"]])));
    listed.sort_by_key(Value::to_string);
    assert_eq!(
        Value::from(listed),
        json!([["HTTP", "127.0.0.1", 8, 0], ["SQS", "celery-1", 0, 1], ["SQS", "shop", 1, 0]])
    );
}
