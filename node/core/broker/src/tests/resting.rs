//! What scheduled messages, retries and dead letters cost in replication and searches.

use super::{
    damage::greeting,
    failover::{take_over, wait_for_depth},
    simulated::MIB,
    *,
};
use crate::Selector;

const COUNT: u64 = 1_000;
const HOUR: Duration = Duration::from_secs(3_600);

/// A topic in which every other message has failed and was put off, and the rest is finished.
async fn failures(node: &Fixture, count: usize) -> Arc<Topic> {
    let topic = node.topic("t");
    let consumer = node.consumer(&topic, "c");
    node.publish(&topic, &["bad", "good"].repeat(count)).await;
    for (number, body) in consumer.hold(2 * count).await {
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

    let description =
        owner.broker.outgoing().describe(&topic, owner.broker.outgoing().reserve_changes(), 1).unwrap();
    assert!(description.records.len() < 1_000, "{} bytes", description.records.len());
    assert_eq!(waiting_and_deferred(&*take_over(&owner, &topic, &replica).await), (0, COUNT));
}

#[tokio::test(start_paused = true)]
async fn scattered_retries_are_copied_as_one_run_and_only_they_are_served() {
    let (owner, _) = Fixture::simulated(16 * MIB, None).await;
    let (replica, _) = Fixture::simulated(16 * MIB, None).await;
    let served = take_over(&owner, &failures(&owner, COUNT as usize).await, &replica).await;
    assert_eq!(replica.broker.replicas().replica_runs(served.key()).len(), 1);
    assert_eq!(waiting_and_deferred(&served), (0, COUNT));
}

#[tokio::test(start_paused = true)]
async fn an_owner_that_returns_does_not_write_its_retries_again() {
    let (owner, disk) = Fixture::simulated(16 * MIB, None).await;
    let (replica, _) = Fixture::simulated(16 * MIB, None).await;
    let topic = failures(&owner, COUNT as usize).await;
    take_over(&owner, &topic, &replica).await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    disk.take_traffic();

    owner.broker.failovers().hold_back(true);
    owner.broker.outgoing().merge(&topic, &greeting(&replica, &topic).1, |_| false).await.unwrap();
    owner.broker.settled(owner.broker.barrier()).await.unwrap();
    assert!(disk.take_traffic().written < 10 * COUNT);
    assert_eq!(waiting_and_deferred(&topic), (0, COUNT));
}

/// Selects the messages that have these bytes.
fn containing(bytes: &str) -> Selector {
    Selector { contains: bytes.into(), ..Selector::default() }
}

#[tokio::test(start_paused = true)]
async fn a_search_reads_neither_scheduled_messages_nor_retries_one_by_one() {
    let (node, disk) = Fixture::simulated(16 * MIB, None).await;
    failures(&node, COUNT as usize).await;
    let topic = node.topic("s");
    node.consumer(&topic, "c");
    for seconds in 0..COUNT {
        node.try_publish(&topic, &["x"], Some(HOUR + Duration::from_secs(seconds))).await.unwrap();
    }
    let node = node.restarted().await;
    let (scheduled, retried) = (node.topic("s"), node.topic("t"));
    disk.take_traffic();

    assert_eq!(scheduled.history().cancel(&containing("x"), true).await.unwrap().0.messages, COUNT);
    let cancel = disk.take_traffic().read;
    let sweep = scheduled
        .messages()
        .search_back(&containing("x"), |_, _| false, (u64::MAX, usize::MAX), |_, _| true)
        .await
        .unwrap();
    assert_eq!(sweep.messages, COUNT);
    let find = disk.take_traffic().read;
    let channel = retried.channel("c").unwrap();
    let seen =
        retried.history().look(Some((&channel, None)), &containing("d"), (usize::MAX, usize::MAX)).await;
    assert_eq!(seen.unwrap().0.len() as u64, COUNT);

    let read = [cancel, find, disk.take_traffic().read];
    assert!(read.iter().all(|bytes| *bytes < 1_000 * COUNT), "{read:?}");
}

#[tokio::test(start_paused = true)]
async fn thousands_of_scattered_dead_letters_that_are_finished_in_a_failover_stay_so() {
    const LETTERS: usize = 5_000;
    let (owner, _) = Fixture::simulated(16 * MIB, None).await;
    let (replica, _) = Fixture::simulated(16 * MIB, None).await;
    owner.follow("t/c", "max-attempts", "1");
    let topic = failures(&owner, LETTERS).await;
    wait_for_depth(&topic, "c.dead", LETTERS as u64).await;
    wait_for_depth(&topic, "c", 0).await;

    let served = take_over(&owner, &topic, &replica).await;
    replica.consumer(&served, "c.dead").consume(LETTERS).await;
    replica.broker.settled(replica.broker.barrier()).await.unwrap();
    owner.broker.outgoing().merge(&topic, &greeting(&replica, &topic).1, |_| false).await.unwrap();
    assert_eq!(topic.unfinished(), 0);
}
