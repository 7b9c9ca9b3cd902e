//! A node's refusals, as the client reads them: by their fields, and by their sentences alone, as behind a proxy that strips headers.

use std::time::Duration;

use bruit_client::{
    Client,
    nodes::node_address,
    response::{is_from_node, refusal},
};
use bruit_config::Config;
use bruit_env::real;
use bruit_fetch::{Bounds, HttpClient};
use bruit_http::{guard::REVOKED, reply::ApiError};
use bruit_journal::admission::Refused;
use bruit_node::Embedded;
use bruit_queues::Error;
use bruit_wire::{
    nsq::ClientError,
    refusal::{CODE_HEADER, Code, Refusal},
};
use bytes::Bytes;
use http::{Request, Response};
use serde_json::json;
use tokio::{
    runtime::Handle,
    time::{sleep, timeout},
};

/// This only turns a hang into a failure.
const PATIENCE: Duration = Duration::from_secs(90);
const BOUNDS: Bounds = Bounds { connect: PATIENCE, answer: PATIENCE, body_max: 1 << 20 };
const MESSAGE_MAX: u64 = 600_000;
const BODY_MAX: u64 = 700_000;
const HOUR_MS: u64 = 3_600_000;

struct Node {
    embedded: Embedded,
    http: HttpClient,
}

impl Node {
    async fn start() -> Self {
        let mut config = Config::default();
        config.limits.max_msg_size = MESSAGE_MAX as usize;
        config.limits.max_body_size = BODY_MAX as usize;
        config.limits.max_routed = 1 << 20;
        config.limits.max_schedule = Duration::from_millis(HOUR_MS);
        Self::start_with(config).await
    }

    async fn start_with(config: Config) -> Self {
        let http = HttpClient::new(&real::env(Handle::current(), Handle::current()), Default::default());
        Self { embedded: Embedded::start_with_options(config, Default::default()).await.unwrap(), http }
    }

    /// The `target` is a path with its query, or an action of SQS.
    async fn post(&self, target: &str, body: impl ToString) -> Response<Bytes> {
        let head = match target.starts_with('/') {
            true => Request::post(target),
            false => Request::post("/").header("x-amz-target", format!("AmazonSQS.{target}")),
        };
        let request = head.body(body.to_string().into()).unwrap();
        let path = request.uri().path().to_owned();
        let response =
            self.http.ask(&node_address(self.embedded.address()).unwrap(), request, BOUNDS).await.unwrap();
        assert!(is_from_node(&path, &without("x-", &response)), "{target}: {response:?}");
        response
    }

    async fn post_ok(&self, target: &str, body: impl ToString) {
        let response = self.post(target, body).await;
        assert_eq!(response.status(), 200, "{target}: {response:?}");
    }

    async fn post_until_refused(&self, target: &str, body: &str) -> Response<Bytes> {
        let posting = async {
            loop {
                match self.post(target, body).await {
                    taken if taken.status() == 200 => sleep(Duration::from_millis(20)).await,
                    refused => return refused,
                }
            }
        };
        timeout(PATIENCE, posting).await.unwrap()
    }
}

fn without(prefix: &str, response: &Response<Bytes>) -> Response<Bytes> {
    let mut stripped = response.clone();
    for name in response.headers().keys().filter(|name| name.as_str().starts_with(prefix)) {
        stripped.headers_mut().remove(name);
    }
    stripped
}

#[track_caller]
fn has_fields(response: &Response<Bytes>, expected: Refusal) {
    assert!(response.headers().contains_key(CODE_HEADER), "{response:?}");
    assert_eq!(refusal(response), Some(expected), "{response:?}");
}

/// Its sentence has to say the same as its fields.
#[track_caller]
fn says(response: &Response<Bytes>, expected: impl Into<Refusal>) {
    let expected = expected.into();
    has_fields(response, expected);
    assert_eq!(refusal(&without(CODE_HEADER, response)), Some(expected), "{response:?}");
}

fn beyond(limit: u64) -> String {
    "x".repeat(limit as usize + 1)
}

#[tokio::test]
async fn a_wrong_publish_names_its_message_and_the_limit() {
    let node = Node::start().await;
    let (large, too_large) = (beyond(MESSAGE_MAX), Code::MessageTooLarge.with_limit(MESSAGE_MAX));
    let (too_late, invalid) = (Code::DelayTooLong.with_limit(HOUR_MS), Refusal::from(Code::Invalid));
    for (second, expected) in [
        (json!({ "body": large }), too_large.at(1)),
        (json!({ "body": "x", "delay": "2h" }), too_late.at(1)),
        (json!({ "body": "x", "delay": "soon" }), invalid.at(1)),
        (json!({ "body_base64": "?" }), invalid.at(1)),
        (json!({ "unknown": "x" }), invalid),
    ] {
        let batch = json!({ "messages": [{ "body": "x" }, second, { "body": "x" }] });
        says(&node.post("/publish/batch?topic=t", batch).await, expected);
    }
    says(&node.post("/nack?topic=t&channel=c&delay=2h", "").await, too_late);
    says(&node.post("/nack?topic=t&channel=c&delay=soon", "").await, invalid);

    // NSQ's codes say less.
    has_fields(&node.post("/mpub?topic=t", format!("a\n\n{large}")).await, too_large.at(1));
    has_fields(&node.post("/mpub?topic=t&binary=1", "\0\0\0\x02\0\0\0\x01a").await, invalid.at(1));
    has_fields(&node.post("/pub?topic=t&defer=3600001", "x").await, too_late);
}

#[tokio::test]
async fn a_request_that_is_too_large_names_the_limit() {
    let mut config = Config::default();
    (config.limits.max_msg_size, config.limits.max_body_size) = (10, 1000);
    let node = Node::start_with(config).await;
    for path in ["/pub", "/publish"] {
        says(&node.post(&format!("{path}?topic=t"), beyond(10)).await, Code::MessageTooLarge.with_limit(10));
    }
    for path in ["/mpub", "/publish/batch"] {
        says(&node.post(&format!("{path}?topic=t"), beyond(1000)).await, Code::BodyTooLarge.with_limit(1000));
    }

    let client = Client::connect(node.embedded.address()).await.unwrap();
    let over_nsq = client.publish("t", beyond(10)).await.unwrap_err();
    for error in [over_nsq, client.publish_with_id("t", beyond(10)).await.unwrap_err()] {
        assert_eq!((error.code(), error.limit()), (Some("message_too_large"), Some(10)), "{error}");
    }
}

#[tokio::test]
async fn routes_homes_and_quotas_keep_their_codes() {
    let node = Node::start().await;
    for target in ["a", "b", "c"] {
        node.post_ok(&format!("/routes/add?source=wide&target={target}"), "").await;
    }
    says(&node.post("/publish?topic=wide", beyond(590_000)).await, Code::TooManyCopies.with_limit(1 << 20));
    node.post_ok("/publish/batch?topic=wide", json!({ "messages": [{ "body": "x" }] })).await;

    node.post_ok("/declare?topic=a&home=one", "").await;
    node.post_ok("/declare?topic=a&channel=c&max-depth=1+refuse", "").await;
    node.post_ok("/channel/create?topic=b&channel=c", "").await;
    node.post_ok("/policies/set?pattern=b&key=quota&value=1MiB", "").await;
    let client = Client::connect(node.embedded.address()).await.unwrap();
    for topic in ["a", "wide", "b"] {
        says(&node.post_until_refused(&format!("/pub?topic={topic}"), &beyond(100_000)).await, Code::Full);
        assert!(client.publish(topic, "x").await.unwrap_err().is_full(), "{topic}");
    }
}

#[tokio::test]
async fn sqs_has_the_same_fields() {
    let node = Node::start().await;
    let queue =
        json!({ "QueueName": "q.fifo", "Attributes": { "FifoQueue": "true", "MaximumMessageSize": "1024" } });
    says(&node.post("GetQueueUrl", &queue).await, Code::NotFound);
    node.post_ok("CreateQueue", &queue).await;

    let url = "/000000000000/q.fifo";
    let send = format!("{url}?Action=SendMessage&MessageGroupId=g");
    node.post_ok(&send, "MessageDeduplicationId=1&MessageBody=x").await;
    says(&node.post(&send, "MessageBody=x").await, Code::DeduplicationIdMissing);
    let large = format!("MessageDeduplicationId=2&MessageBody={}", beyond(1024));
    says(&node.post(&send, large).await, Code::MessageTooLarge.with_limit(1024));

    let entry = |id, key: Option<&str>| json!({ "Id": id, "MessageGroupId": "g", "MessageDeduplicationId": key, "MessageBody": beyond(1 << 19) });
    let batch = |key| json!({ "QueueUrl": url, "Entries": [entry("a", Some("3")), entry("b", key)] });
    has_fields(
        &node.post("SendMessageBatch", batch(None)).await,
        Refusal::from(Code::DeduplicationIdMissing).at(1),
    );
    says(&node.post("SendMessageBatch", batch(Some("4"))).await, Code::BodyTooLarge.with_limit(1 << 20));
}

#[tokio::test]
async fn a_node_without_a_free_connection_is_busy() {
    let mut config = Config::default();
    config.limits.max_http_connections = 1;
    let node = Node::start_with(config).await;
    let _held = node.http.connect(&node_address(node.embedded.address()).unwrap(), BOUNDS).await.unwrap();
    says(&node.post_until_refused("/pub?topic=t", "x").await, Code::Busy);
}

#[test]
fn the_fixed_sentences_mean_what_their_errors_do() {
    let errors: [(ApiError, Code); 4] = [
        (Error::TooManyPulls.into(), Code::Busy),
        (Error::AnswersUnread.into(), Code::Busy),
        (Refused::Draining.into(), Code::Leaving),
        (Refused::Exiting.into(), Code::Leaving),
    ];
    for (error, code) in errors {
        assert_eq!(Refusal::of_sentence(&error.why(), Code::Other).code, code, "{error:?}");
        assert_eq!(error.refusal.code, code);
    }
    assert_eq!(Refusal::of_sentence(REVOKED, Code::Other).code, Code::Unauthorized);

    for refused in [Refused::Exiting, Refused::Draining, Refused::Alone(2), Refused::TooMany("topics")] {
        let frame = ClientError::publish_failed("MPUB", &refused.to_string()).to_string();
        assert_eq!(Refusal::of_frame(&frame), refused.refusal(), "{frame}");
    }
}

#[test]
fn the_manual_lists_every_code() {
    for (_, name) in Code::NAMES {
        assert!(include_str!("../manual/errors.md").contains(&format!("\n| `{name}` |")), "{name}");
    }
}
