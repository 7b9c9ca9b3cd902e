//! Whole ranges of messages that a channel is told to be done with.

use std::time::Duration;

use bruit_delivery::window::NotYours;
use bruit_journal::ranges::RangeSet;

use super::Fixture;
use crate::{Limits, Topic};

fn set(ranges: &[(u64, u64)]) -> RangeSet {
    let mut set = RangeSet::default();
    ranges.iter().for_each(|&(first, end)| set.insert(first, end));
    set
}

fn counts(topic: &Topic) -> (u64, u64, u64) {
    let stats = topic.channel("c").unwrap().stats();
    (stats.depth, stats.in_flight_count, stats.deferred_count)
}

#[tokio::test]
async fn a_finished_range_is_gone_from_its_consumer_and_after_a_crash() {
    let node = Fixture::start(Limits::default()).await;
    let topic = node.topic("t");
    let consumer = node.consumer(&topic, "c");
    let other = node.consumer(&topic, "d");
    node.publish(&topic, &["1", "2", "3", "4", "5", "6", "7", "8"]).await;
    let held = consumer.hold(3).await;
    assert_eq!(held.len(), 3);
    consumer.channel.requeue(&consumer.client, 1, 0).unwrap();
    consumer.channel.requeue(&consumer.client, 2, 600_000).unwrap();

    assert_eq!(consumer.channel.finish_ranges(&set(&[(0, 2), (3, 5), (7, 8), (20, u64::MAX)])), 4);
    assert_eq!(counts(&topic), (3, 0, 1));
    let mut refused = Vec::new();
    consumer.channel.finish(&consumer.client, &[3], |number, why| refused.push((number, why)));
    assert_eq!(refused, [(3, NotYours::NotInFlight)]);
    assert_eq!(consumer.channel.finish_ranges(&set(&[(0, 2), (3, 5), (7, 8)])), 0, "finished is finished");

    let after = node.killed().await;
    let topic = after.topic("t");
    assert_eq!(counts(&topic), (3, 0, 1));
    let mut left = after.consumer(&topic, "c").consume(3).await;
    left.sort_unstable();
    assert_eq!(left, ["5", "6", "8"]);
    assert_eq!(after.consumer(&topic, "d").consume(8).await.len(), 8, "another channel has them all");
    assert_eq!(other.consume(8).await.len(), 8);
}

#[tokio::test]
async fn a_deferred_message_that_is_finished_elsewhere_leaves_the_backlog_at_the_cursor() {
    let node = Fixture::start(Limits::default()).await;
    let topic = node.topic("t");
    let channel = node.consumer(&topic, "c").channel;
    node.publish(&topic, &["1", "2"]).await;
    let deferred = topic.publish([&b"3"[..]].into_iter(), Some(Duration::from_secs(600))).unwrap();
    node.broker.settled(deferred).await.unwrap();

    assert!(node.broker.unfinished_in(&topic, "c").contains(3));
    assert_eq!(channel.finish_ranges(&set(&[(3, 4)])), 1);
    assert_eq!(node.broker.unfinished_in(&topic, "c"), set(&[(1, 3), (4, u64::MAX)]));
    assert_eq!((channel.cursor_and_held().0, counts(&topic)), (1, (2, 0, 0)));
    assert_eq!(counts(&node.killed().await.topic("t")), (2, 0, 0));
}
