//! What a start makes of the answers before a crash.

use super::{Fixture, dead::follow};
use crate::Limits;

#[tokio::test]
async fn an_overtaken_message_has_used_no_attempt_and_keeps_its_place() {
    let node = Fixture::start(Limits::default()).await;
    let topic = node.topic("t");
    let consumer = node.consumer(&topic, "c");
    node.publish(&topic, &["unanswered", "requeued", "finished"]).await;
    consumer.hold(3).await;
    consumer.channel.requeue(&consumer.client, 2, 0).unwrap();
    consumer.finish(&[3]);
    node.broker.leases().write_answers(topic.name(), consumer.channel.name()).await;

    let node = node.killed().await;
    follow(&node, &[("t/c", "order", "all")]);
    let consumer = node.consumer(&node.topic("t"), "c");
    assert_eq!([1, 2].map(|number| consumer.channel.holding().find(number).1), [0, 1]);
    assert_eq!([consumer.consume(1).await, consumer.consume(1).await], [["unanswered"], ["requeued"]]);
}
