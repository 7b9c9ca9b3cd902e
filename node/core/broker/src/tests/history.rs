//! Replaying, skipping and looking at messages.

use std::sync::Arc;

use super::{Consumer, Fixture};
use crate::{Limits, MessageState, Picked, Selector, Topic, Whereabouts};

const ALL: Selector =
    Selector { from_ms: 0, to_ms: None, numbers: None, contains: Vec::new(), only: None, filter: None };

fn numbers(numbers: &[u64]) -> Selector {
    Selector { numbers: Some(numbers.to_vec()), ..ALL }
}

async fn replay(topic: &Arc<Topic>, consumer: &Consumer, wanted: &Selector, rate: u64) -> u64 {
    topic.history().replay(&consumer.channel, wanted, rate, false).await.unwrap().messages
}

fn bodies(count: usize) -> Vec<String> {
    (1..=count).map(|number| format!("{number} {}", "x".repeat(number % 50))).collect()
}

#[tokio::test]
async fn what_was_finished_comes_again_to_the_channel_that_asks_and_only_once_more() {
    let node = Fixture::start(Limits::default()).await;
    let topic = node.topic("t");
    let (consumer, other) = (node.consumer(&topic, "c"), node.consumer(&topic, "d"));
    let published = bodies(300);
    node.publish(&topic, &published.iter().map(String::as_str).collect::<Vec<_>>()).await;
    assert_eq!(consumer.consume(200).await.len(), 200);
    assert_eq!(other.consume(300).await.len(), 300);
    let held = consumer.hold(10).await;

    let dry = topic.history().replay(&consumer.channel, &ALL, 0, true).await.unwrap();
    assert_eq!(
        dry,
        Picked { messages: 200, deferred: 0, ..Picked::default() },
        "what it has or has yet to come to stays as it is"
    );
    assert_eq!(consumer.channel.stats().depth, 90);
    assert_eq!(replay(&topic, &consumer, &ALL, 0).await, 200);
    assert_eq!(replay(&topic, &consumer, &ALL, 0).await, 0, "twice is once");
    assert_eq!((consumer.channel.stats().depth, other.channel.stats().depth), (290, 0));
    // As after kill -9: what was in flight comes again as well.
    let after = node.killed().await;
    let again = after.consumer(&after.topic("t"), "c");
    let mut left = again.consume(300).await;
    left.sort_by_key(|body| body.split(' ').next().unwrap().parse::<u64>().unwrap());
    assert_eq!(left, published);
    assert_eq!(again.channel.stats().depth, 0);

    consumer.finish(&held.iter().map(|(number, _)| *number).collect::<Vec<_>>());
    assert_eq!(consumer.consume(290).await.len(), 290);
    let after = node.killed().await;
    assert_eq!(after.topic("t").channel("c").unwrap().stats().depth, 0, "finished is finished");
}

#[tokio::test]
async fn a_replay_does_not_hold_up_what_is_new() {
    let node = Fixture::start(Limits::default()).await;
    let topic = node.topic("t");
    let consumer = node.consumer(&topic, "c");
    let published = bodies(1000);
    for part in published.chunks(10) {
        node.publish(&topic, &part.iter().map(String::as_str).collect::<Vec<_>>()).await;
    }
    consumer.consume(1000).await;
    assert_eq!(replay(&topic, &consumer, &ALL, 0).await, 1000);
    node.publish(&topic, &["new"]).await;
    let mut seen = 0;
    while !consumer.consume(1).await.contains(&"new".to_owned()) {
        seen += 1;
    }
    assert!(seen < 500, "{seen} came before it");
}

#[tokio::test]
async fn messages_are_picked_by_number_and_by_what_they_say() {
    let node = Fixture::start(Limits::default()).await;
    let topic = node.topic("t");
    let consumer = node.consumer(&topic, "c");
    node.publish(&topic, &["apple", "pear", "apple pie", "plum"]).await;
    let apples = Selector { contains: b"apple".to_vec(), ..ALL };
    let look = async |wanted: &Selector, state| {
        let seen =
            topic.history().look(Some((&consumer.channel, state)), wanted, (100, 1 << 20)).await.unwrap().0;
        seen.into_iter().map(|seen| (seen.sequence, seen.whereabouts.unwrap())).collect::<Vec<_>>()
    };
    assert_eq!(look(&apples, None).await, [(1, Whereabouts::Waiting), (3, Whereabouts::Waiting)]);
    assert_eq!(topic.history().skip(&consumer.channel, &apples, true).await.unwrap().messages, 2);
    assert_eq!(topic.history().skip(&consumer.channel, &apples, false).await.unwrap().messages, 2);
    assert_eq!(topic.history().skip(&consumer.channel, &apples, false).await.unwrap().messages, 0);
    assert_eq!(look(&apples, None).await, []);
    assert_eq!(
        look(&apples, Some(MessageState::Done)).await,
        [(1, Whereabouts::Done), (3, Whereabouts::Done)]
    );
    let held = consumer.hold(2).await;
    assert_eq!(held.len(), 2);
    assert_eq!(look(&ALL, Some(MessageState::InFlight)).await.len(), 2);
    assert_eq!(
        topic.history().skip(&consumer.channel, &ALL, false).await.unwrap().messages,
        0,
        "a consumer has them"
    );
    assert_eq!(replay(&topic, &consumer, &numbers(&[1, 2, 99]), 0).await, 1);
    assert_eq!(consumer.consume(1).await, ["apple"]);
    let all = topic.history().look(None, &ALL, (3, 1 << 20)).await.unwrap().0;
    assert_eq!(all.iter().map(|seen| seen.sequence).collect::<Vec<_>>(), [1, 2, 3]);
}

#[tokio::test]
async fn a_rate_divides_a_replay_into_seconds_that_survive_a_crash() {
    let node = Fixture::start(Limits::default()).await;
    let topic = node.topic("t");
    let consumer = node.consumer(&topic, "c");
    node.publish(&topic, &["1", "2", "3", "4", "5"]).await;
    consumer.consume(5).await;
    assert_eq!(replay(&topic, &consumer, &ALL, 2).await, 5);
    let counts = |topic: &Topic| {
        let stats = topic.channel("c").unwrap().stats();
        (stats.depth, stats.deferred_count)
    };
    assert_eq!(counts(&topic), (2, 3));
    let after = node.killed().await;
    let (depth, deferred) = counts(&after.topic("t"));
    assert_eq!(depth + deferred, 5);
    assert_eq!(consumer.consume(5).await, ["1", "2", "3", "4", "5"]);
}

#[tokio::test]
async fn a_size_retains_as_many_bytes_whatever_size_messages_had_earlier_and_after_a_restart() {
    for (earlier, later) in [(20_000, 1_000), (10, 1_000)] {
        let mut node = Fixture::start(Limits::default()).await;
        node.publish(&node.topic("t"), &["x".repeat(earlier).as_str(); 40]).await;
        // Within one run, all messages count as equally large.
        node.publish(&node.topic("other"), &[&"x".repeat(1_000_000)]).await;
        // The other topic's records lie in between, and fill several segments.
        for _ in 0..40 {
            node.publish(&node.topic("t"), &["x".repeat(later).as_str(); 2]).await;
            node.publish(&node.topic("other"), &[&"x".repeat(60_000)]).await;
        }
        for _ in 0..2 {
            super::dead::follow(&node, &[("t", "keep", "50KiB")]);
            let retained = node.topic("t").history().retained().await.count();
            assert!((45..=56).contains(&retained), "{retained} after messages of {earlier} bytes");
            node = node.restarted().await;
        }
    }
}
