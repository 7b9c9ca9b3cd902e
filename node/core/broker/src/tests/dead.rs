//! Messages that fail too often, and what a topic keeps.

use std::{sync::Arc, time::Duration};

use bruit_env::AlignedBuf;
use bruit_journal::{NewRecord, Span};
use bruit_policy::{Policies, Policy, Touched};

use super::{
    Consumer, Fixture,
    damage::greeting,
    failover::{replicate, store},
};
use crate::{Chunk, Limits, Selector, Topic};

pub(super) fn follow(node: &Fixture, policies: &[(&str, &str, &str)]) {
    let policy = |&(pattern, key, value): &(&str, &str, &str)| Policy {
        pattern: pattern.to_owned(),
        key: key.to_owned(),
        value: value.to_owned(),
    };
    node.broker.set_policies(Policies::new(policies.iter().map(policy)));
}

/// Have a consumer give back everything that it gets, until nothing comes.
async fn fail(consumer: &Consumer, times: usize) {
    for _ in 0..times {
        let held = consumer.hold(1).await;
        consumer.channel.requeue(&consumer.client, held[0].0, 0).unwrap();
    }
}

async fn wait_for(what: impl Fn() -> bool) {
    while !what() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test]
async fn a_message_that_fails_too_often_is_a_dead_letter_and_can_be_tried_again() {
    let node = Fixture::start(Limits::default()).await;
    let topic = node.topic("t");
    let (consumer, other) = (node.consumer(&topic, "c"), node.consumer(&topic, "d"));
    follow(&node, &[("t/*", "max-attempts", "3")]);
    node.publish(&topic, &["bad"]).await;
    fail(&consumer, 3).await;
    let depth = |channel: &str| topic.channel(channel).map_or(0, |channel| channel.stats().depth);
    wait_for(|| depth("c.dead") == 1 && depth("c") == 0).await;
    node.publish(&topic, &["good"]).await;
    assert_eq!((depth("c"), depth("c.dead")), (1, 1), "it gets nothing that is published");
    assert_eq!(other.consume(2).await, ["bad", "good"], "another channel is not concerned");

    let after = node.killed().await;
    let dead_channel = after.topic("t").channel("c.dead").unwrap().stats();
    assert_eq!((dead_channel.depth, dead_channel.message_count), (1, 1));
    assert_eq!(after.consumer(&after.topic("t"), "c").consume(1).await, ["good"]);
    assert_eq!(after.consumer(&after.topic("t"), "c.dead").consume(1).await, ["bad"]);

    let dead = topic.channel("c.dead").unwrap();
    let all = Selector::default();
    let back = async |dry| {
        node.broker.dead_letters().redrive(&topic, (&dead, &consumer.channel), &all, 0, dry).await.unwrap()
    };
    assert_eq!(
        (back(true).await.messages, back(false).await.messages, back(false).await.messages),
        (1, 1, 0)
    );
    assert_eq!((depth("c"), depth("c.dead")), (2, 0));
    let mut both = consumer.consume(2).await;
    both.sort_unstable();
    assert_eq!(both, ["bad", "good"]);
}

#[tokio::test]
async fn a_change_of_policies_revisits_only_the_touched_channels_and_their_dead_letters() {
    let node = Fixture::start(Limits::default()).await;
    let [topic, other] = ["t", "u"].map(|name| node.topic(name));
    let consumers =
        [(&topic, "c"), (&topic, "d"), (&other, "c")].map(|(topic, name)| node.consumer(topic, name));
    follow(&node, &[("t/c", "max-attempts", "1")]);
    node.publish(&topic, &["bad"]).await;
    fail(&consumers[0], 1).await;
    wait_for(|| node.broker.dead_letters().waiting().len() == 1).await;

    // The policy is for all channels, so it shows which of them have been revisited.
    let revisited = |pattern| {
        let bound = Policy { pattern: "*/*".into(), key: "max-depth".into(), value: "9 drop".into() };
        node.broker.change_policies(|_| (Policies::new([bound].into_iter()), Touched::of([pattern])));
        consumers.each_ref().map(|it| it.channel.has_bounds())
    };
    assert_eq!(revisited("u*/d"), [false; 3]);
    let seen = node.broker.dead_letters().news();
    assert_eq!(revisited("*/c"), [true, false, true]);
    assert!(node.broker.dead_letters().news() > seen, "they may have somewhere to go now");
    assert_eq!(revisited("t"), [true; 3]);
}

#[tokio::test]
async fn a_limit_may_drop_and_holds_for_lost_consumers_too() {
    let node = Fixture::start(Limits::default()).await;
    let topic = node.topic("t");
    let consumer = node.consumer(&topic, "c");
    follow(&node, &[("t/c", "max-attempts", "2 drop")]);
    node.publish(&topic, &["bad"]).await;
    fail(&consumer, 1).await;
    consumer.hold(1).await;
    node.broker.leave(&topic, &consumer.channel, &consumer.client);
    assert_eq!(consumer.channel.stats().depth, 0);
    assert!(topic.channel("c.dead").is_none());
    follow(&node, &[]);
    let consumer = node.consumer(&topic, "c");
    node.publish(&topic, &["again"]).await;
    fail(&consumer, 20).await;
    assert_eq!(consumer.consume(1).await, ["again"], "without a policy there is no end");
}

#[tokio::test]
async fn a_channel_may_begin_in_the_past() {
    let node = Fixture::start(Limits::default()).await;
    let topic = node.topic("t");
    follow(&node, &[("t/late", "start", "first")]);
    let first = node.consumer(&topic, "c");
    node.publish(&topic, &["1", "2"]).await;
    assert_eq!(first.consume(2).await.len(), 2);
    let (late, other) = (node.consumer(&topic, "late"), node.consumer(&topic, "d"));
    node.publish(&topic, &["3"]).await;
    let mut all = late.consume(3).await;
    all.sort_unstable();
    assert_eq!(all, ["1", "2", "3"]);
    assert_eq!(other.consume(1).await, ["3"]);
}

#[tokio::test]
async fn a_topic_keeps_what_its_policy_says_and_others_do_not() {
    let node = Fixture::start(Limits::default()).await;
    let (kept, other) = (node.topic("kept"), node.topic("other"));
    follow(&node, &[("kept", "keep", "1d")]);
    let body = "x".repeat(200_000);
    let consumers = [node.consumer(&kept, "c"), node.consumer(&other, "c")];
    let left = async |consumer: &Consumer, topic: &Arc<Topic>| {
        topic.history().replay(&consumer.channel, &Selector::default(), 0, true).await.unwrap().messages
    };
    // Segments of 1 MiB are dropped once two checkpoints are behind them.
    let mut published = 0;
    while left(&consumers[1], &other).await == published {
        for (topic, consumer) in [&kept, &other].into_iter().zip(&consumers) {
            node.publish(topic, &[&body]).await;
            consumer.consume(1).await;
        }
        published += 1;
        crate::tasks::reclaim::pass(&node.broker).await;
    }
    assert_eq!(left(&consumers[0], &kept).await, published);
}

#[tokio::test]
async fn a_little_history_does_not_keep_what_lies_in_between() {
    let node = Fixture::start(Limits::default()).await;
    let (kept, busy) = (node.topic("kept"), node.topic("busy"));
    follow(&node, &[("kept", "keep", "1d")]);
    let consumers = [node.consumer(&kept, "c"), node.consumer(&busy, "c")];
    let body = "x".repeat(60_000);
    let mut published = Vec::new();
    let mut most = 0;
    for number in 0..500 {
        published.push(number.to_string());
        for (topic, body, consumer) in
            [(&kept, published.last().unwrap(), &consumers[0]), (&busy, &body, &consumers[1])]
        {
            node.publish(topic, &[body]).await;
            consumer.consume(1).await;
        }
        crate::tasks::reclaim::pass(&node.broker).await;
        most = most.max(node.broker.shared().store.usage().0);
    }
    assert!(most < 15, "{most} segments for 30 MB, of which 20 KB are needed");
    let again = kept.history().replay(&consumers[0].channel, &Selector::default(), 0, false).await.unwrap();
    assert_eq!(again.messages, 500);
    assert_eq!(consumers[0].consume(500).await, published);
}

#[tokio::test]
async fn a_deferred_publish_is_no_dead_letter() {
    let node = Fixture::start(Limits::default()).await;
    let topic = node.topic("t");
    let channels = ["c", "c.dead"].map(|name| node.consumer(&topic, name).channel);
    node.try_publish(&topic, &["later"], Some(Duration::from_secs(3600))).await.unwrap();
    assert_eq!(channels.map(|channel| channel.unfinished()), [1, 0]);
}

#[tokio::test]
async fn a_redrive_and_a_death_at_the_same_time_leave_the_message_in_one_of_the_channels() {
    let node = Fixture::start(Limits::default()).await;
    let topic = node.topic("t");
    let (consumer, dead) = (node.consumer(&topic, "c"), node.consumer(&topic, "c.dead").channel);
    follow(&node, &[("t/*", "max-attempts", "1")]);
    node.publish(&topic, &["bad"]).await;
    let all = Selector::default();
    let redrive = async || {
        node.broker.dead_letters().redrive(&topic, (&dead, &consumer.channel), &all, 0, false).await.unwrap()
    };

    // It is a dead letter, and has yet to leave its channel.
    fail(&consumer, 1).await;
    while dead.unfinished() == 0 {
        tokio::task::yield_now().await;
    }
    redrive().await;
    assert_eq!((consumer.channel.stats().depth, dead.unfinished()), (1, 0));

    // It is back in its channel, and fails again before it has left the dead letters.
    fail(&consumer, 1).await;
    wait_for(|| consumer.channel.unfinished() == 0).await;
    let fail_at_once = async {
        while consumer.channel.stats().depth == 0 {
            tokio::task::yield_now().await;
        }
        fail(&consumer, 1).await;
    };
    tokio::join!(redrive(), fail_at_once);
    wait_for(|| consumer.channel.unfinished() == 0).await;
    assert_eq!(dead.unfinished(), 1);
}

/// Whether the owner keeps its dead letter when it hears what a replica that is behind knows.
async fn stays_dead(owner: &Fixture, topic: &Arc<Topic>, behind: &Fixture) -> bool {
    owner.broker.outgoing().merge(topic, &greeting(behind, topic).1, |_| false).await.unwrap();
    topic.channel("c.dead").unwrap().stats().depth == 1
}

#[tokio::test]
async fn a_replica_that_has_seen_a_redrive_and_not_the_next_death_does_not_remove_the_dead_letter() {
    let (owner, behind) = (Fixture::start(Limits::default()).await, Fixture::start(Limits::default()).await);
    let topic = owner.topic("t");
    let consumer = owner.consumer(&topic, "c");
    follow(&owner, &[("t/*", "max-attempts", "1")]);
    owner.publish(&topic, &["bad"]).await;
    fail(&consumer, 1).await;
    wait_for(|| consumer.channel.unfinished() == 0).await;
    let (dead, all) = (topic.channel("c.dead").unwrap(), Selector::default());
    owner.broker.dead_letters().redrive(&topic, (&dead, &consumer.channel), &all, 0, false).await.unwrap();
    replicate(&owner, &topic, &behind, (1, 2)).await;
    finish_at(&behind, "c.dead", 1).await;

    fail(&consumer, 1).await;
    wait_for(|| dead.stats().depth == 1 && consumer.channel.unfinished() == 0).await;
    assert!(stays_dead(&owner, &topic, &behind).await);

    finish_at(&behind, "c", 1).await;
    assert!(!stays_dead(&owner, &topic, &behind).await, "it has left both channels there");
}

#[tokio::test]
async fn a_replica_that_serves_keeps_a_dead_letter_that_another_one_has_only_seen_redriven() {
    let start = || Fixture::start(Limits::default());
    let (owner, behind, serving) = (start().await, start().await, start().await);
    let topic = owner.topic("t");
    let (consumer, _dead) = (owner.consumer(&topic, "c"), owner.consumer(&topic, "c.dead"));
    follow(&owner, &[("t/*", "max-attempts", "1")]);
    owner.publish(&topic, &["bad"]).await;
    replicate(&owner, &topic, &behind, (1, 2)).await;
    finish_at(&behind, "c.dead", 1).await;
    fail(&consumer, 1).await;
    wait_for(|| topic.channel("c.dead").unwrap().stats().depth == 1 && consumer.channel.unfinished() == 0)
        .await;
    replicate(&owner, &topic, &serving, (1, 2)).await;

    let key = greeting(&behind, &topic).0;
    let told = behind.broker.replicas().describe(&key).unwrap();
    if let Some(news) = serving.broker.replicas().news(&told, |_, _, _| true) {
        store(&serving, news).await;
    }
    assert_eq!(serving.broker.replicas().unfinished(&key), 1);
}

/// Tell a replica that a channel has finished a message, as its owner's commit would.
async fn finish_at(replica: &Fixture, channel: &str, number: u64) {
    let mut records = AlignedBuf::default();
    NewRecord::Finished { topic: "t", channel, spans: &[Span { first: number, count: 1 }] }
        .encode(1, &mut records);
    store(replica, Chunk { stamp: 1, records: records.freeze() }).await;
}
