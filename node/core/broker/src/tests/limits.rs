//! Limits that an end-to-end test would reach only slowly. Each test reaches a limit, then removes the cause.

use std::sync::atomic::Ordering;

use bruit_delivery::{Signal, queue::RequeueError};

use super::*;
use crate::SubscribeError;

const HOUR: Option<Duration> = Some(Duration::from_secs(3600));
const SOON: Option<Duration> = Some(Duration::from_millis(1));

#[tokio::test]
async fn a_node_outlives_four_billion_connections() {
    let node = Fixture::start(Limits::default()).await;
    let topic = node.topic("t");
    node.broker.connections().next_client.store(u32::MAX.into(), Ordering::Relaxed);
    let consumers = [node.consumer(&topic, "c"), node.consumer(&topic, "c")];
    node.publish(&topic, &["1", "2"]).await;
    for (consumer, body) in consumers.iter().zip(["1", "2"]) {
        assert_eq!(consumer.consume(1).await, [body]);
    }
}

#[tokio::test]
async fn deferred_publishes_are_refused_while_as_many_wait() {
    let node = Fixture::start(Limits { max_deferred_publishes: 10, ..Limits::default() }).await;
    for name in ["t", "t#ephemeral"] {
        let topic = node.topic(name);
        let refused = Refused::Failed("too many deferred messages in this topic".into());
        let reader = node.consumer(&topic, "c");
        for _ in 0..5 {
            // Delivered messages no longer count.
            node.try_publish(&topic, &["x"; 9], SOON).await.unwrap();
            reader.consume(9).await;
        }
        node.try_publish(&topic, &["x"; 10], HOUR).await.unwrap();
        assert_eq!(node.try_publish(&topic, &["x"], HOUR).await, Err(refused.clone()));
        node.publish(&topic, &["now"]).await;
        assert_eq!(reader.consume(1).await, ["now"]);
        topic.empty_channel(&reader.channel);
        // Messages that are due count until a consumer takes them. None are adjacent, because adjacent ones share
        // an entry.
        for _ in 0..10 {
            node.try_publish(&topic, &["x"], SOON).await.unwrap();
            node.publish(&topic, &["between"]).await;
        }
        assert_eq!(node.try_publish(&topic, &["x"], SOON).await, Err(refused.clone()));
        reader.consume(20).await;
        node.try_publish(&topic, &["x"], SOON).await.unwrap();
        // Without a channel, deferred messages wait in the topic.
        topic.delete_channel("c", reader.channel.number()).unwrap();
        node.try_publish(&topic, &["x"; 10], HOUR).await.unwrap();
        assert_eq!(node.try_publish(&topic, &["x"], HOUR).await, Err(refused));
        topic.empty();
        node.try_publish(&topic, &["x"], HOUR).await.unwrap();
    }
}

#[tokio::test]
async fn a_message_is_not_put_back_for_later_while_too_many_are() {
    let node = Fixture::start(Limits { max_deferred: 2, ..Limits::default() }).await;
    let topic = node.topic("t");
    let reader = node.consumer(&topic, "c");
    node.publish(&topic, &["1", "2", "3"]).await;
    let numbers: Vec<u64> = reader.hold(3).await.into_iter().map(|(number, _)| number).collect();
    let requeue = |number, delay| reader.channel.requeue(&reader.client, number, delay);
    assert_eq!((requeue(numbers[0], 1), requeue(numbers[1], 3_600_000)), (Ok(()), Ok(())));
    assert_eq!(requeue(numbers[2], 3_600_000), Err(RequeueError::Full));
    assert_eq!(reader.consume(1).await, ["1"]);
    assert_eq!(requeue(numbers[2], 3_600_000), Ok(()));
}

#[tokio::test]
async fn a_backoff_without_room_delivers_at_once() {
    let node = Fixture::start(Limits { max_deferred: 1, ..Limits::default() }).await;
    let policy = bruit_policy::Policy { pattern: "t/c".into(), key: "backoff".into(), value: "1h".into() };
    node.broker.set_policies(bruit_policy::Policies::new([policy].into_iter()));
    let topic = node.topic("t");
    let reader = node.consumer(&topic, "c");
    node.publish(&topic, &["1", "2"]).await;
    for (number, _) in reader.hold(2).await {
        reader.channel.requeue(&reader.client, number, 0).unwrap();
    }
    assert_eq!(reader.consume(1).await, ["2"]);
    assert_eq!(reader.channel.stats().deferred_count, 1);
}

#[tokio::test]
async fn topics_channels_and_consumers_beyond_the_limit_find_room_when_others_are_gone() {
    let limits = Limits { max_topics: 1, max_channels: 1, max_channel_consumers: 1, ..Limits::default() };
    let node = Fixture::start(limits).await;
    let (topic, other) = (node.topic("t"), TopicName::new("other").unwrap());
    let (first, second) = (node.consumer(&topic, "c"), ChannelName::new("second").unwrap());
    let client = node.broker.connections().connect(String::new(), String::new(), SystemTime::UNIX_EPOCH);
    assert_eq!(first.channel.subscribe(&client), Err(SubscribeError::TooManyConsumers));
    node.broker.leave(&topic, &first.channel, &first.client);
    assert_eq!(first.channel.subscribe(&client), Ok(()));
    assert_eq!(topic.channel_or_create(&second).unwrap_err(), Refused::TooMany("channels"));
    node.broker.delete_channel(&topic, "c", first.channel.number()).unwrap();
    assert!(topic.channel_or_create(&second).is_ok());
    assert_eq!(node.broker.topic_or_create(&other).unwrap_err(), Refused::TooMany("topics"));
    node.broker.delete_topic("t", topic.number()).unwrap();
    assert!(node.broker.topic_or_create(&other).is_ok());
}

#[tokio::test]
async fn nothing_more_is_read_from_publishers_while_too_much_waits_for_a_commit() {
    let node = Fixture::start(Limits::default()).await;
    let (topic, signal) = (node.topic("t#ephemeral"), Arc::new(Signal::default()));
    let body = vec![b'x'; 64 << 20];
    let ticket = topic.publish(std::iter::once(body.as_slice()), None).unwrap();
    assert!(node.broker.commits().throttle(&signal));
    node.broker.settled(ticket).await.unwrap();
    assert!(!node.broker.commits().throttle(&signal));
}

#[tokio::test]
async fn a_paused_topic_shows_its_channels_no_more_than_they_had() {
    let node = Fixture::start(Limits::default()).await;
    let topic = node.topic("t");
    let reader = node.consumer(&topic, "c");
    node.publish(&topic, &["before"]).await;
    topic.set_paused(true);
    node.publish(&topic, &["after"]).await;
    // One run of the journal holds both messages.
    assert_eq!(reader.consume(1).await, ["before"]);
    assert_eq!(reader.take(1), []);
    topic.set_paused(false);
    assert_eq!(reader.consume(1).await, ["after"]);
    assert_eq!(reader.channel.stats().depth, 0);
}
