//! `dedupe` forgets only by its window, and refuses publishes when its keys fill their memory.

use tokio::time::sleep;

use super::{dead::follow, *};
use crate::tasks::reclaim;

fn with_room_for(max_dedupe_keys: usize) -> Limits {
    Limits { max_dedupe_keys, ..Limits::default() }
}

#[tokio::test]
async fn the_topic_with_most_keys_is_refused_until_they_expire() {
    let node = Fixture::start(with_room_for(6)).await;
    follow(&node, &[("*", "dedupe", "1h by body")]);
    let (large, small) = (node.topic("large"), node.topic("small"));
    node.publish(&large, &["1", "2", "3", "4", "5"]).await;
    node.publish(&small, &["1"]).await;

    let refused = node.try_publish(&large, &["6"], None).await.unwrap_err();
    assert!(refused.is_full() && refused.to_string().contains("shorten the window"), "{refused}");
    node.publish(&small, &["2", "3"]).await;
    assert!(node.try_publish(&small, &["4"], None).await.unwrap_err().is_full());
    assert_eq!(node.broker.dedupe().tight().unwrap().largest.as_ref(), Some(large.name()));

    // Nothing is published to the topic whose keys expire.
    follow(&node, &[("*", "dedupe", "1h by body"), ("large", "dedupe", "1ms by body")]);
    while node.try_publish(&small, &["1", "4"], None).await.is_err() {
        sleep(Duration::from_millis(10)).await;
    }
    assert_eq!((small.stats().message_count, node.broker.dedupe().tight()), (4, None));
}

#[tokio::test]
async fn a_start_that_finds_more_keys_than_fit_stores_no_repeat() {
    let node = Fixture::start(with_room_for(2)).await;
    follow(&node, &[("t", "dedupe", "1h by body")]);
    node.publish(&node.topic("t"), &["1", "2", "3", "4", "5", "6", "7"]).await;

    let node = node.restarted().await;
    follow(&node, &[("t", "dedupe", "1h by body")]);
    node.broker.dedupe().recover().await;
    assert_eq!(node.topic("t").keys(), 2);
    assert!(node.try_publish(&node.topic("t"), &["1"], None).await.unwrap_err().is_full());
}

#[tokio::test]
async fn a_shorter_keep_takes_no_message_from_which_keys_are_recovered() {
    let node = Fixture::start(Limits::default()).await;
    let topic = node.topic("t");
    let consumer = node.consumer(&topic, "c");
    for body in ["1", "2", "3"] {
        node.publish(&topic, &[body]).await;
    }
    consumer.consume(3).await;
    sleep(Duration::from_millis(5)).await;

    for keep in ["1ms", "1B"] {
        follow(&node, &[("t", "keep", keep)]);
        assert!(reclaim::retention_of(&node.broker, &topic).await.kept > Some(1), "{keep}");
        follow(&node, &[("t", "keep", keep), ("t", "dedupe", "1h by body")]);
        assert!(reclaim::retention_of(&node.broker, &topic).await.kept <= Some(1), "{keep}");
    }
}
