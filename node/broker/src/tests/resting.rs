//! What scheduled messages and retries cost when a stream to a replica begins.

use super::{damage::greeting, failover::take_over, simulated::MIB, *};

const COUNT: u64 = 1_000;
const HOUR: Duration = Duration::from_secs(3_600);

/// A topic in which every other message waits for a retry, and the rest is finished.
async fn retries(node: &Fixture) -> Arc<Topic> {
    let topic = node.topic("t");
    let consumer = node.consumer(&topic, "c");
    node.publish(&topic, &["bad", "good"].repeat(COUNT as usize)).await;
    for (number, body) in consumer.hold(2 * COUNT as usize).await {
        match body.as_str() {
            "bad" => consumer.channel.requeue(&consumer.client, number, 3_000_000).unwrap(),
            _ => consumer.finish(&[number]),
        }
    }
    node.broker.settled(node.broker.barrier()).await.unwrap();
    topic
}

fn waiting_and_deferred(topic: &Topic) -> (u64, u64) {
    let stats = topic.channel("c").unwrap().stats();
    (stats.depth, stats.deferred_count)
}

#[tokio::test(start_paused = true)]
async fn scheduled_messages_are_not_described_one_by_one_and_keep_their_time() {
    let (owner, _) = Fixture::simulated(16 * MIB, None).await;
    let (replica, _) = Fixture::simulated(16 * MIB, None).await;
    let topic = owner.topic("t");
    owner.consumer(&topic, "c");
    for seconds in 0..COUNT {
        owner.try_publish(&topic, &["x"], Some(HOUR + Duration::from_secs(seconds))).await.unwrap();
    }

    let description = owner.broker.describe(&topic, owner.broker.reserve_changes(), 1).unwrap();
    assert!(description.records.len() < 1_000, "{} bytes", description.records.len());
    assert_eq!(waiting_and_deferred(&*take_over(&owner, &topic, &replica).await), (0, COUNT));
}

#[tokio::test(start_paused = true)]
async fn scattered_retries_are_copied_as_one_run_and_only_they_are_served() {
    let (owner, _) = Fixture::simulated(16 * MIB, None).await;
    let (replica, _) = Fixture::simulated(16 * MIB, None).await;
    let served = take_over(&owner, &retries(&owner).await, &replica).await;
    assert_eq!(replica.broker.replica_runs(served.key()).len(), 1);
    assert_eq!(waiting_and_deferred(&served), (0, COUNT));
}

#[tokio::test(start_paused = true)]
async fn an_owner_that_returns_does_not_write_its_retries_again() {
    let (owner, disk) = Fixture::simulated(16 * MIB, None).await;
    let (replica, _) = Fixture::simulated(16 * MIB, None).await;
    let topic = retries(&owner).await;
    take_over(&owner, &topic, &replica).await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    disk.take_traffic();

    owner.broker.hold_back(true);
    owner.broker.merge(&topic, &greeting(&replica, &topic).1, |_| false).await.unwrap();
    owner.broker.settled(owner.broker.barrier()).await.unwrap();
    assert!(disk.take_traffic().written < 10 * COUNT);
    assert_eq!(waiting_and_deferred(&topic), (0, COUNT));
}
