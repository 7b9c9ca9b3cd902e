//! Queues of AMQP, and the list of the channels in which dead letters wait.

use std::{sync::Arc, time::Duration};

use bruit_delivery::dead_letters::Cause;
use bruit_policy::{AMQP_DEAD_LETTERS, standing::PolicyTrust};
use bruit_wire::{
    amqp::{CHANNEL, EXPIRATION},
    nsq::{Content, HeaderBlock},
};

use super::{Fixture, dead::follow};
use crate::{Charge, Limits, Topic};

const EXCHANGE: (&str, &str, &str) = ("t/amqp", AMQP_DEAD_LETTERS, "x");

/// Publish a message whose body is its time to live.
async fn send(node: &Fixture, topic: &Arc<Topic>, life: &str) {
    let mut block = HeaderBlock::default();
    block.add_unchecked(EXPIRATION, life.as_bytes());
    let mut stager = topic.stager(node.broker.clock().timestamp(), Charge::Publish).unwrap();
    stager.push_with_headers(0, &[Content { headers: block.headers(), body: life.as_bytes() }]);
    node.broker.settled(stager.finish(None)).await.unwrap();
}

async fn wait_for(what: impl Fn() -> bool) {
    while !what() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test]
async fn a_message_expires_without_a_consumer_and_only_in_the_queue_of_amqp() {
    let node = Fixture::start(Limits::default()).await;
    for topic in ["t", "t#ephemeral"] {
        let topic = node.topic(topic);
        let queue = topic.channel_or_create(&CHANNEL.parse().unwrap()).unwrap();
        let other = node.consumer(&topic, "other");
        let began = node.broker.clock().wall();
        for life in ["60", "20", "3600000"] {
            send(&node, &topic, life).await;
        }
        wait_for(|| queue.stats().expired_count == 2).await;
        assert!(node.broker.clock().wall() >= began + 60, "it was early");
        assert_eq!(node.consumer(&topic, CHANNEL).hold(1).await[0].1, "3600000");
        assert_eq!(other.consume(3).await.len(), 3);
    }
    let after = node.killed().await;
    assert_eq!(after.topic("t").channel(CHANNEL).unwrap().stats().depth, 1, "what has expired stays away");
}

#[tokio::test]
async fn with_an_exchange_it_is_a_dead_letter_of_which_movers_hear() {
    let node = Fixture::start(Limits::default()).await;
    let (topic, letters) = (node.topic("t"), node.broker.dead_letters());
    let consumer = node.consumer(&topic, CHANNEL);
    follow(&node, &[EXCHANGE]);
    let seen = letters.news();
    send(&node, &topic, "1").await;
    letters.news_after(seen).await;
    let [(dead, 1)] = &letters.waiting()[..] else { panic!("one letter waits") };
    assert_eq!(dead.name().as_str(), "amqp.dead");

    wait_for(|| consumer.channel.stats().dead_count == 1).await;
    let after = node.killed().await;
    assert_eq!(after.broker.dead_letters().waiting().len(), 1, "a start lists it again");

    let seen = letters.news();
    follow(&node, &[EXCHANGE]);
    assert!(letters.news() > seen, "a new policy may move it");

    let mover = node.consumer(&topic, "amqp.dead");
    let number = mover.hold(1).await[0].0;
    assert_eq!(dead.death(number).map(|(cause, _)| cause), Some(Cause::Expired));
    assert!(letters.waiting().is_empty() && consumer.channel.stats().expired_count == 0);
    let seen = letters.news();
    mover.channel.requeue(&mover.client, number, 0).unwrap();
    assert!(letters.news() > seen && letters.waiting().len() == 1, "it is back");
}

#[tokio::test]
async fn the_policy_takes_a_message_that_would_live_longer() {
    let node = Fixture::start(Limits::default()).await;
    let topic = node.topic("t");
    let queue = node.consumer(&topic, CHANNEL).channel;
    follow(&node, &[("t/amqp", "expire", "30ms")]);
    send(&node, &topic, "3600000").await;
    wait_for(|| queue.stats().expired_count == 1).await;
}

#[tokio::test]
async fn what_its_consumer_leaves_behind_expires_too() {
    let node = Fixture::start(Limits::default()).await;
    let topic = node.topic("t");
    let consumer = node.consumer(&topic, CHANNEL);
    node.broker.set_standing(PolicyTrust { clock_ahead: Some(9_000), ..PolicyTrust::default() });
    send(&node, &topic, "1").await;
    tokio::time::sleep(Duration::from_millis(30)).await;
    assert_eq!(consumer.hold(1).await.len(), 1, "a clock that disagrees expires nothing");

    node.broker.set_standing(PolicyTrust::default());
    node.broker.leave(&topic, &consumer.channel, &consumer.client);
    wait_for(|| consumer.channel.stats().expired_count == 1).await;
}

#[tokio::test]
async fn a_start_expires_nothing_until_it_has_its_policies() {
    let node = Fixture::start(Limits::default()).await;
    let topic = node.topic("t");
    let queue = node.consumer(&topic, CHANNEL).channel;
    node.broker.shared().has_policies.store(false, std::sync::atomic::Ordering::Relaxed);
    send(&node, &topic, "1").await;
    tokio::time::sleep(Duration::from_millis(30)).await;
    assert_eq!(queue.stats().depth, 1);

    follow(&node, &[EXCHANGE]);
    wait_for(|| queue.stats().dead_count == 1).await;
}
