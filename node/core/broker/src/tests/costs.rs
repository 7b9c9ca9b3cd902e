//! The disk's work follows what is delivered, however that is spread over topics and keys.

use std::collections::BTreeSet;

use tokio::time::sleep;

use super::{
    simulated::{MIB, body},
    *,
};
use crate::CatchUp;

const SIZE: usize = 1_000;
const MESSAGES: usize = 24_000;

/// Assert that `bytes` are at most so many times what all messages take.
#[track_caller]
fn at_most(times: f64, bytes: u64) {
    let found = bytes as f64 / (MESSAGES * (SIZE + nsq::MESSAGE_OVERHEAD)) as f64;
    assert!(found <= times, "{found:.2} times");
}

#[tokio::test(start_paused = true)]
#[ignore = "long: tests/run all runs it"]
async fn a_backlog_of_many_topics_is_rewritten_once_and_not_read_once_for_each() {
    for count in [100, 1_000] {
        let (node, disk) = Fixture::simulated(16 * MIB, None).await;
        let topics = node.topics(count);
        node.interleave(&topics, 0..MESSAGES / count, SIZE).await.unwrap();
        node.expect(&topics, 0..MESSAGES / count, SIZE).await;
        let traffic = disk.take_traffic();
        at_most(4.0, traffic.read);
        at_most(2.2, traffic.written);
    }
}

#[tokio::test(start_paused = true)]
async fn nor_is_it_read_once_for_each_topic_to_copy_it() {
    let (node, disk) = Fixture::simulated(16 * MIB, None).await;
    node.interleave(&node.topics(100), 0..MESSAGES / 100, SIZE).await.unwrap();
    let node = node.restarted().await;
    disk.take_traffic();

    let mut copied = 0;
    for topic in node.topics(100) {
        let mut catch_up = CatchUp::new(Arc::clone(&topic), topic.replication().backlog());
        while let Some(chunk) = catch_up.read(1).await.unwrap() {
            copied += chunk.records.len();
        }
    }
    assert!(copied > MESSAGES * SIZE);
    at_most(4.0, disk.take_traffic().read);
}

#[tokio::test(start_paused = true)]
async fn history_that_consumers_have_kept_up_with_is_not_rewritten_and_only_scrubbed() {
    let (node, disk) = Fixture::simulated(4 * MIB, None).await;
    node.follow("t*", "keep", "7d");
    let topics = node.topics(100);
    for first in (0..MESSAGES / 100).step_by(20) {
        node.interleave(&topics, first..first + 20, SIZE).await.unwrap();
        node.expect(&topics, first..first + 20, SIZE).await;
    }
    sleep(Duration::from_secs(60)).await;
    at_most(1.15, disk.take_traffic().written);

    sleep(Duration::from_secs(1_000)).await;
    let traffic = disk.take_traffic();
    assert!(traffic.read < 1_000 * 300_000 && traffic.written == 0, "{traffic:?}");
}

/// A backlog in which each key has `burst` messages in a row.
async fn keyed_backlog(node: &Fixture, keys: usize, burst: usize) -> (Consumer, BTreeSet<String>) {
    let topic = node.topic("t");
    let consumer = node.consumer(&topic, "c");
    let bodies = Vec::from_iter((0..MESSAGES).map(|number| body(number / burst % keys, number, SIZE)));
    for batch in bodies.chunks(240) {
        node.publish(&topic, &Vec::from_iter(batch.iter().map(String::as_str))).await;
    }
    (consumer, bodies.into_iter().collect())
}

/// Take and finish messages, each of which has to be `owed`, until the channel has only so many `left`.
async fn work(consumer: &Consumer, owed: &mut BTreeSet<String>, left: u64) {
    while consumer.channel.unfinished() > left {
        let (numbers, bodies): (Vec<_>, Vec<_>) = consumer.take(200).into_iter().unzip();
        assert!(bodies.iter().all(|body| owed.remove(body)));
        consumer.finish(&numbers);
        sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "long: tests/run all runs it"]
async fn delivery_by_key_does_not_read_a_run_for_each_message() {
    for (policy, keys, burst, times) in
        [("order", 600, 40, 10.0), ("priority", 100, 1, 15.0), ("fair", 100, 240, 20.0)]
    {
        let (node, disk) = Fixture::simulated(16 * MIB, None).await;
        node.follow("t/c", policy, "by upto:|");
        let (consumer, mut owed) = keyed_backlog(&node, keys, burst).await;
        work(&consumer, &mut owed, 0).await;
        assert!(owed.is_empty());
        at_most(times, disk.take_traffic().read);
    }
}

#[tokio::test(start_paused = true)]
async fn a_part_of_a_record_is_checked_although_the_rest_is_not_read() {
    let (node, disk) = Fixture::simulated(16 * MIB, None).await;
    let _backlog = keyed_backlog(&node, 1, 1).await;
    let (topic, store) = (node.topic("t"), &node.broker.shared().store);
    let run = topic.with_tail(|tail| *tail.runs().next().unwrap());
    store.read_and_map(topic.key(), &run).await.unwrap();
    let is_read =
        async |index| store.read_part(topic.key(), &run, run.span.first + index, 4096).await.is_some();
    assert!(is_read(100).await);

    for (path, _) in disk.files() {
        let place = disk.inspect(&path, |bytes| bytes.windows(7).position(|it| it == b"0|100|."));
        assert!(place.flatten().is_none_or(|offset| disk.flip_at(&path, offset, 0)));
    }
    assert!(!is_read(100).await && is_read(50).await);
}

#[tokio::test(start_paused = true)]
async fn a_power_cut_at_any_step_of_regrouping_loses_nothing() {
    for operations in bruit_sweep::sample(1..) {
        let (node, disk) = Fixture::simulated(MIB, None).await;
        node.interleave(&node.topics(20), 0..120, SIZE).await.unwrap();
        disk.take_traffic();
        disk.freeze_after(operations);
        sleep(Duration::from_secs(21)).await;
        let (is_over, traffic) = (!disk.is_frozen(), disk.take_traffic());
        disk.thaw();

        let node = node.after_power_cut(&disk).await;
        node.expect(&node.topics(20), 0..120, SIZE).await;
        assert!(node.topics(20).iter().all(|topic| topic.unfinished() == 0));
        if is_over {
            return assert!(traffic.written > MIB, "nothing was regrouped");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn no_segment_is_regrouped_into_itself() {
    let (node, disk) = Fixture::simulated(64 * MIB, None).await;
    let topics = node.topics(50);
    node.interleave(&topics, 0..20, 1_000).await.unwrap();
    for topic in &topics {
        topic.with_tail(|tail| while tail.evict_oldest() > 0 {});
    }
    node.expect(&topics[..25], 0..20, 1_000).await;

    let runs = topics[49].with_tail(|tail| Vec::from_iter(tail.runs().copied()));
    assert!(runs.iter().all(|run| !run.is_scattered() && run.segment > 1), "{runs:?}");
    let node = node.after_power_cut(&disk).await;
    node.expect(&node.topics(50)[25..], 0..20, 1_000).await;
}

#[tokio::test(start_paused = true)]
async fn a_record_leaves_memory_after_a_minute_and_is_then_read_from_disk() {
    for (seconds, is_read) in [(55, false), (75, true)] {
        let (node, disk) = Fixture::simulated(16 * MIB, None).await;
        let topic = node.topic("t");
        let consumer = node.consumer(&topic, "c");
        node.publish(&topic, &["kept"]).await;
        sleep(Duration::from_secs(seconds)).await;
        disk.take_traffic();
        assert_eq!(consumer.hold(1).await[0].1, "kept");
        assert_eq!(disk.take_traffic().read > 0, is_read, "after {seconds} s");
    }
}

#[tokio::test(start_paused = true)]
async fn finishes_are_urgent_under_the_policies_that_count_messages_in_flight() {
    let (node, _) = Fixture::simulated(16 * MIB, None).await;
    let channel = node.consumer(&node.topic("t"), "c").channel;
    for (key, value, waits) in [
        ("order", "by json:/key", true),
        ("max-attempts", "5", false),
        ("concurrency", "2", true),
        ("fair", "by json:/key", true),
        ("max-depth", "10 refuse", true),
        ("backoff", "1s", false),
    ] {
        node.follow("t/c", key, value);
        assert_eq!(channel.waits_for_finishes(), waits, "{key}");
    }
}
