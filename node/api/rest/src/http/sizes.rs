//! `--max-msg-size` as the router applies it, for a protocol that checks nothing itself. The fixture's limit is 10 bytes.

use std::time::Duration;

use bruit_broker::Charge;
use bruit_env::Ends;
use bruit_journal::admission::Refused;
use bruit_policy::{Policies, Route, When};
use bruit_queues::{PublishKind, Publisher};
use bruit_wire::{
    TopicName,
    nsq::{Content, HeaderBlock},
    refusal::Code,
};
use http::{Request, StatusCode};

use super::fixture::Fixture;

const AT_LIMIT: &[u8] = b"0123456789";
const ONE_OVER: &[u8] = b"0123456789a";

fn topic() -> TopicName {
    TopicName::new("t").unwrap()
}

async fn publisher(node: &Fixture) -> Publisher<'_> {
    node.app.state.front.queues.publisher(&topic()).await
}

async fn publish(publisher: Publisher<'_>, contents: &[Content<'_>], delay: Duration) -> Result<(), Refused> {
    let messages = contents.iter().map(|content| (*content, delay));
    publisher.publish(&topic(), PublishKind::Numbered, messages).await.map(drop)
}

#[tokio::test]
async fn a_message_at_the_limit_is_stored_and_one_over_fails_its_batch() {
    let node = Fixture::start().await;
    assert_eq!(publish(publisher(&node).await, &[AT_LIMIT.into()], Duration::ZERO).await, Ok(()));

    let batch = [AT_LIMIT.into(), ONE_OVER.into()];
    let refused = publish(publisher(&node).await, &batch, Duration::ZERO).await.unwrap_err();
    assert_eq!(refused.refusal(), Code::MessageTooLarge.with_limit(10).at(1));
    assert_eq!(refused.to_string(), "headers and body may have 10 bytes together (--max-msg-size)");
    assert_eq!(node.topics("").await[0]["message_count"], 1);
}

#[tokio::test]
async fn headers_count() {
    let node = Fixture::start().await;
    let mut block = HeaderBlock::default();
    block.add("a", b"b").unwrap();
    let headers = block.headers();
    let room = AT_LIMIT.len() - headers.as_bytes().len();
    for (len, fits) in [(room, true), (room + 1, false)] {
        let content = Content { headers, body: &AT_LIMIT[..len] };
        assert_eq!(publish(publisher(&node).await, &[content], Duration::ZERO).await.is_ok(), fits, "{len}");
    }
}

#[tokio::test]
async fn headers_alone_may_be_too_large() {
    let node = Fixture::start().await;
    let event =
        Request::post("/publish?topic=t").extension(Ends::on_loopback(1)).header("ce-specversion", "1.0");
    let response = node.app.answer(event.body(Default::default()).unwrap()).await;
    assert_eq!(response.status(), StatusCode::PAYLOAD_TOO_LARGE);
}

#[tokio::test]
async fn what_is_moved_or_was_measured_before_may_be_over() {
    let node = Fixture::start().await;
    for publisher in [publisher(&node).await.charged(Charge::Move), publisher(&node).await.measured()] {
        assert_eq!(publish(publisher, &[ONE_OVER.into()], Duration::ZERO).await, Ok(()));
    }
    assert_eq!(node.topics("").await[0]["message_count"], 2);
}

#[tokio::test]
async fn the_copy_of_a_route_may_be_over() {
    let node = Fixture::start().await;
    let route = Route::new("t", "u", When::Always).unwrap();
    node.broker.set_policies(Policies::new([route.to_policy()].into_iter()));
    // A scheduled message gets a header that names its origin.
    assert_eq!(publish(publisher(&node).await, &[AT_LIMIT.into()], Duration::from_secs(60)).await, Ok(()));
    let topics = node.topics("").await;
    assert_eq!([&topics[0]["message_count"], &topics[1]["message_count"]], [1, 1]);
}
