//! Messages that are too old or too many.

use std::sync::Arc;

use bruit_delivery::dead_letters::Cause;
use bruit_journal::admission::Refused;
use bruit_policy::standing::PolicyTrust;

use super::{Consumer, Fixture, dead::follow};
use crate::{Charge, Limits, Selector, Topic};

const HOUR: u64 = 3_600_000;

/// Publish messages whose stamps say that they are so many ms old.
async fn publish_old(node: &Fixture, topic: &Arc<Topic>, age: u64, bodies: &[&str]) {
    publish_at(node, topic, -(age as i64), bodies).await;
}

/// Publish messages whose stamps are so many ms from now.
async fn publish_at(node: &Fixture, topic: &Arc<Topic>, from_now: i64, bodies: &[&str]) {
    let stamp = node.broker.clock().timestamp() + from_now * 1_000_000;
    let mut stager = topic.stager(stamp, Charge::Publish).unwrap();
    stager.push(0, bodies.iter().map(|body| body.as_bytes()));
    node.broker.settled(stager.finish(None)).await.unwrap();
}

async fn wait_for_depth(topic: &Topic, channel: &str, depth: u64) {
    while topic.channel(channel).map_or(0, |channel| channel.stats().depth) != depth {
        tokio::time::sleep(std::time::Duration::from_millis(1)).await;
    }
}

#[tokio::test]
async fn what_is_too_old_is_never_delivered_and_leaves_the_channel_also_without_consumers() {
    let node = Fixture::start(Limits::default()).await;
    for topic in ["t", "t#ephemeral"] {
        let topic = node.topic(topic);
        let (consumer, other) = (node.consumer(&topic, "c"), node.consumer(&topic, "free"));
        follow(&node, &[("t*/c", "expire", "1h"), ("t*/paused", "expire", "1h")]);
        let paused = node.consumer(&topic, "paused").channel;
        topic.set_channel_paused(&paused, true);
        publish_old(&node, &topic, 3 * HOUR, &["1", "2", "3"]).await;
        publish_old(&node, &topic, 2 * HOUR, &["4"]).await;
        node.publish(&topic, &["young"]).await;
        assert_eq!(consumer.consume(1).await, ["young"]);
        assert_eq!(other.consume(5).await.len(), 5, "the policy is for one channel");
        wait_for_depth(&topic, "paused", 1).await;
        assert_eq!((consumer.channel.stats().expired_count, paused.stats().expired_count), (4, 4));
    }
    let after = node.killed().await;
    assert_eq!(after.topic("t").channel("c").unwrap().stats().depth, 0, "what has expired stays away");
}

#[tokio::test]
async fn what_expires_while_a_consumer_has_it_is_not_delivered_again() {
    let node = Fixture::start(Limits::default()).await;
    for topic in ["t", "t#ephemeral"] {
        follow(&node, &[]);
        let topic = node.topic(topic);
        let consumer = node.consumer(&topic, "c");
        publish_old(&node, &topic, 2 * HOUR, &["old"]).await;
        node.publish(&topic, &["young"]).await;
        let held = consumer.hold(2).await;
        follow(&node, &[("t*/c", "expire", "1h")]);
        held.iter().for_each(|(number, _)| consumer.channel.requeue(&consumer.client, *number, 0).unwrap());
        assert_eq!(consumer.consume(1).await, ["young"]);
        wait_for_depth(&topic, "c", 0).await;
    }
}

#[tokio::test]
async fn the_age_of_deferred_and_replayed_messages_begins_when_they_come() {
    let node = Fixture::start(Limits::default()).await;
    let topic = node.topic("t");
    let consumer = node.consumer(&topic, "c");
    publish_old(&node, &topic, 2 * HOUR, &["replayed"]).await;
    assert_eq!(consumer.consume(1).await, ["replayed"]);
    let clock = node.broker.clock();
    let mut stager = topic.stager(clock.timestamp() - 2 * HOUR as i64 * 1_000_000, Charge::Publish).unwrap();
    stager.push(clock.wall() - 1, std::iter::once(&b"deferred"[..]));
    node.broker.settled(stager.finish(None)).await.unwrap();
    follow(&node, &[("t/c", "expire", "1h")]);
    let all = Selector::default();
    assert_eq!(topic.history().replay(&consumer.channel, &all, 0, false).await.unwrap().messages, 1);
    // It is as young after it was given back, and after a crash.
    let held = consumer.hold(2).await;
    held.iter().for_each(|(number, _)| consumer.channel.requeue(&consumer.client, *number, 0).unwrap());
    let after = node.killed().await;
    follow(&after, &[("t/c", "expire", "1h")]);
    for node in [&node, &after] {
        let mut both = node.consumer(&node.topic("t"), "c").consume(2).await;
        both.sort_unstable();
        assert_eq!(both, ["deferred", "replayed"]);
    }
}

#[tokio::test]
async fn what_came_while_the_clock_was_ahead_is_as_old_as_what_came_next() {
    let node = Fixture::start(Limits::default()).await;
    let ahead = 5 * HOUR as i64;
    for name in ["t", "t#ephemeral"] {
        let topic = node.topic(name);
        let channel = node.consumer(&topic, "c").channel;
        publish_at(&node, &topic, ahead, &["1", "2"]).await;
        publish_old(&node, &topic, 2 * HOUR, &["3", "4"]).await;
        publish_at(&node, &topic, ahead, &["5"]).await;
        node.publish(&topic, &["6"]).await;
        publish_at(&node, &topic, ahead, &["7"]).await;
        if topic.is_journalled() {
            let seen = Selector { to_ms: Some(node.broker.clock().wall() + 1), ..Selector::default() };
            assert_eq!(topic.history().skip(&channel, &seen, true).await.unwrap().messages, 3, "3, 4 and 6");
        }
    }
    let after = node.killed().await;
    follow(&after, &[("t*/c", "expire", "1h")]);
    wait_for_depth(&after.topic("t"), "c", 3).await;
    assert_eq!(after.consumer(&after.topic("t"), "c").consume(3).await, ["5", "6", "7"]);
    follow(&node, &[("t*/c", "expire", "1h")]);
    wait_for_depth(&node.topic("t#ephemeral"), "c", 3).await;
}

#[tokio::test]
async fn messages_are_found_by_their_stamps_although_these_do_not_rise() {
    let node = Fixture::start(Limits::default()).await;
    let topic = node.topic("t");
    let _consumer = node.consumer(&topic, "c");
    let body = "x".repeat(100_000);
    // Hours ago; each of them takes several stretches of the journal.
    let hours = [9, 8, 2, 1, 7, 6, 9, 5, 4];
    for hour in hours {
        for _ in 0..15 {
            publish_old(&node, &topic, hour * HOUR, &[&body]).await;
        }
    }
    let now = node.broker.clock().wall();
    for before in 0..10 {
        let found = topic.positions().stamped_before(now - before * HOUR - HOUR / 2).await;
        let expected = hours.iter().enumerate().filter(|(_, hour)| **hour > before);
        let expected = expected.map(|(at, _)| (1 + at as u64 * 15, 1 + (at as u64 + 1) * 15));
        assert_eq!(found, expected.collect(), "more than {before} hours ago");
    }
}

#[tokio::test]
async fn dead_letters_say_why_and_since_when_they_are_dead() {
    let node = Fixture::start(Limits::default()).await;
    let topic = node.topic("t");
    let consumer = node.consumer(&topic, "c");
    let began = node.broker.clock().wall();
    publish_old(&node, &topic, 2 * HOUR, &["old"]).await;
    node.publish(&topic, &["1", "2", "3"]).await;
    follow(
        &node,
        &[("t/c", "expire", "1h dead"), ("t/c", "max-depth", "1 dead"), ("t/*.dead", "expire", "1h")],
    );
    wait_for_depth(&topic, "c.dead", 3).await;
    let seen = async |node: &Fixture| {
        let topic = node.topic("t");
        let dead_channel = topic.channel("c.dead").unwrap();
        let seen = topic
            .history()
            .look(Some((&dead_channel, None)), &Selector::default(), (9, 1 << 20))
            .await
            .unwrap()
            .0;
        let died = seen.iter().map(|seen| seen.died.unwrap());
        died.map(|(cause, at)| (cause, at + 16 > began)).collect::<Vec<_>>()
    };
    let expected = [(Cause::Expired, true), (Cause::TooMany, true), (Cause::TooMany, true)];
    assert_eq!(seen(&node).await, expected);
    // They are as old as they are dead, and so stay for an hour.
    let dead_channel = node.consumer(&topic, "c.dead");
    let held = dead_channel.hold(1).await;
    dead_channel.channel.requeue(&dead_channel.client, held[0].0, 0).unwrap();
    assert_eq!(seen(&node.killed().await).await, expected);
    assert_eq!(dead_channel.consume(3).await.len(), 3);
    assert_eq!(consumer.consume(1).await, ["3"]);
}

#[tokio::test]
async fn a_full_channel_drops_its_oldest_or_refuses_publishes_until_there_is_room() {
    let node = Fixture::start(Limits::default()).await;
    let topic = node.topic("t");
    let consumer = node.consumer(&topic, "c");
    follow(&node, &[("t/c", "max-depth", "3 drop")]);
    node.publish(&topic, &["1", "2"]).await;
    node.publish(&topic, &["3", "4", "5"]).await;
    wait_for_depth(&topic, "c", 3).await;
    assert_eq!(consumer.channel.stats().dropped_count, 2);
    assert_eq!(consumer.consume(3).await, ["3", "4", "5"]);

    follow(&node, &[("t/c", "max-depth", "10 refuse")]);
    let ten = ["x"; 10];
    node.publish(&topic, &ten[..9]).await;
    node.publish(&topic, &ten).await;
    let full = Refused::Full("channel c is full".into());
    assert_eq!(node.try_publish(&topic, &["no"], None).await, Err(full.clone()));
    assert!(consumer.channel.stats().full);
    node.publish(&node.topic("other"), &["another topic is not concerned"]).await;
    assert_eq!(consumer.consume(10).await.len(), 10, "consumers go on");
    assert_eq!(node.try_publish(&topic, &["no"], None).await, Err(full), "nine tenths wait");
    consumer.consume(1).await;
    node.publish(&topic, &["yes"]).await;
    node.publish(&topic, &["full again"]).await;
    node.try_publish(&topic, &["no"], None).await.unwrap_err();
    follow(&node, &[]);
    node.publish(&topic, &["without a policy"]).await;
}

#[tokio::test]
async fn a_long_backlog_leaves_in_steps() {
    let node = Fixture::start(Limits::default()).await;
    let topic = node.topic("t");
    let consumer: Consumer = node.consumer(&topic, "c");
    let bodies = vec!["x"; 50_000];
    for _ in 0..5 {
        publish_old(&node, &topic, 2 * HOUR, &bodies).await;
    }
    node.publish(&topic, &["young"]).await;
    follow(&node, &[("t/c", "expire", "1h dead")]);
    assert_eq!(consumer.consume(1).await, ["young"]);
    wait_for_depth(&topic, "c.dead", 250_000).await;
    wait_for_depth(&topic, "c", 0).await;
    assert_eq!(consumer.channel.stats().dead_count, 250_000);
}

fn be_unsure(node: &Fixture) {
    node.broker
        .set_standing(PolicyTrust { unsure_from: Some(node.broker.clock().now()), ..PolicyTrust::default() });
}

#[tokio::test]
async fn an_unsure_node_sets_unwanted_messages_aside_until_it_knows_the_filter() {
    let node = Fixture::start(Limits::default()).await;
    let topic = node.topic("t");
    let consumer = node.consumer(&topic, "c");
    be_unsure(&node);
    follow(&node, &[("t/c", "only", "body = c")]);
    node.publish(&topic, &["a", "b", "c"]).await;
    assert_eq!(consumer.consume(1).await, ["c"]);
    node.broker.settled(node.broker.barrier()).await.unwrap();
    assert!(node.killed().await.topic("t").channel("c").unwrap().unfinished() >= 2);

    follow(&node, &[("t/c", "only", "body = b,c")]);
    assert_eq!(consumer.consume(1).await, ["b"]);
    assert_eq!(consumer.channel.unfinished(), 1);

    node.broker.set_standing(PolicyTrust::default());
    while consumer.channel.unfinished() > 0 {
        assert_eq!(consumer.take(1), []);
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn an_unsure_node_makes_a_dead_letter_of_what_it_would_drop_after_the_last_attempt() {
    let node = Fixture::start(Limits::default()).await;
    let topic = node.topic("t");
    let consumer = node.consumer(&topic, "c");
    be_unsure(&node);
    follow(&node, &[("t/c", "max-attempts", "1 drop")]);
    node.publish(&topic, &["a"]).await;
    consumer.channel.requeue(&consumer.client, consumer.hold(1).await[0].0, 0).unwrap();
    assert_eq!(consumer.channel.stats().dropped_count, 0);
    wait_for_depth(&topic, "c.dead", 1).await;
}

#[tokio::test]
async fn an_unsure_node_keeps_its_history() {
    let node = Fixture::start(Limits::default()).await;
    let topic = node.topic("t");
    follow(&node, &[("t", "keep", "1h")]);
    publish_old(&node, &topic, 2 * HOUR, &["old"]).await;
    let kept_from = async || crate::tasks::reclaim::retention_of(&node.broker, &topic).await.kept.unwrap();
    assert_eq!(kept_from().await, topic.messages().end());
    be_unsure(&node);
    assert_eq!(kept_from().await, 0);
}
