//! Space comes back to a full disk.

use bruit_wire::TopicKey;
use tokio::time::sleep;

use super::{
    failover::{OWNER, store},
    simulated::MIB,
    *,
};
use crate::CatchUp;

const SIZE: usize = 20_000;

#[tokio::test(start_paused = true)]
#[ignore = "long: tests/run all runs it"]
async fn deleting_a_third_of_a_full_disk_lets_publishes_go_on() {
    for (segment_size, restarts) in [(MIB, false), (MIB, true), (64 * MIB, false), (64 * MIB, true)] {
        let (mut node, _) = Fixture::simulated(segment_size, Some(32 * MIB)).await;
        let mut count = 0;
        while node.interleave(&node.topics(3), count..count + 1, SIZE).await.is_ok() {
            count += 1;
        }
        assert!((3 * count * SIZE) as u64 > 20 * MIB, "only {count} fit");
        if restarts {
            node = node.restarted().await;
        }

        let deleted = node.broker.delete_topic("t2", node.topic("t2").number()).unwrap();
        node.broker.settled(deleted).await.unwrap();
        sleep(Duration::from_secs(10)).await;
        node.interleave(&[node.topic("new")], 0..100, SIZE).await.unwrap();
        node.expect(&node.topics(2), 0..count, SIZE).await;
    }
}

#[tokio::test(start_paused = true)]
async fn what_a_policy_retains_stays_on_a_full_disk_until_the_policy_is_lowered() {
    for (key, value, lower) in
        [("keep", "7d", "1MiB"), ("keep", "7d 1GiB", "7d 1MiB"), ("dedupe", "24h by body", "1ms by body")]
    {
        let (node, _) = Fixture::simulated(MIB, Some(32 * MIB)).await;
        node.follow("t0", key, value);
        // As in a mesh, more is retained just in case.
        node.broker.late_news().await_channels(vec![bruit_policy::Keep::default()]);
        let topics = node.topics(3);
        for topic in [&topics[..1], &topics[2..]] {
            node.interleave(topic, 0..400, SIZE).await.unwrap();
            node.expect(topic, 0..400, SIZE).await;
        }

        for _ in 0..3 {
            while node.interleave(&topics[1..2], 0..1, SIZE).await.is_ok() {}
            sleep(Duration::from_secs(10)).await;
        }
        let [kept, _, spare] = [0, 1, 2].map(|at| topics[at].positions().stored(u64::MAX).count());
        assert!(kept == 400 && spare < 50, "{key}={value}: {kept} and {spare} are left");
        let refused = loop {
            if let Err(refused) = node.interleave(&topics[1..2], 0..1, SIZE).await {
                break refused.to_string();
            }
            sleep(Duration::from_secs(1)).await;
        };
        assert!(refused.starts_with("disk full") && refused.contains("give keep a size"), "{refused}");
        assert!(node.broker.take_evicted().is_empty());

        node.follow("t0", key, lower);
        sleep(Duration::from_secs(10)).await;
        node.interleave(&topics[1..2], 0..100, SIZE).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn the_history_of_another_node_gives_way_unless_this_one_serves_it() {
    for is_served in [false, true] {
        let (owner, _) = Fixture::simulated(MIB, None).await;
        let (replica, _) = Fixture::simulated(MIB, Some(32 * MIB)).await;
        [&owner, &replica].into_iter().for_each(|node| node.follow("t0", "keep", "7d"));
        let topics = owner.topics(1);
        owner.interleave(&topics, 0..400, SIZE).await.unwrap();
        owner.expect(&topics, 0..400, SIZE).await;
        store(
            &replica,
            owner
                .broker
                .outgoing()
                .describe(&topics[0], owner.broker.outgoing().reserve_changes(), 1)
                .unwrap(),
        )
        .await;
        let mut history = CatchUp::new(Arc::clone(&topics[0]), topics[0].positions().stored(u64::MAX));
        while let Some(chunk) = history.read(1).await.unwrap() {
            store(&replica, chunk).await;
        }
        if is_served {
            assert_eq!(
                replica.broker.failovers().take_over(OWNER, |_, _| false, |_| Vec::new(), |_| true),
                1
            );
        }

        let own = [replica.topic("own")];
        for _ in 0..3 {
            while replica.interleave(&own, 0..1, SIZE).await.is_ok() {}
            sleep(Duration::from_secs(10)).await;
        }
        let key = TopicKey::replica(OWNER, topics[0].name()).unwrap();
        let left: u32 = replica.broker.replicas().replica_runs(&key).iter().map(|run| run.span.count).sum();
        assert!(if is_served { left == 400 } else { left < 100 }, "{left} are left");
        assert_eq!(replica.broker.take_evicted().is_empty(), is_served);
    }
}

#[tokio::test(start_paused = true)]
async fn the_largest_spare_history_gives_way_and_a_small_one_stays() {
    let (node, _) = Fixture::simulated(MIB, Some(32 * MIB)).await;
    node.broker.late_news().await_channels(vec![bruit_policy::Keep::default()]);
    let topics = node.topics(2);
    for round in 0..150 {
        for (topic, each) in topics.chunks(1).zip([1, 20]) {
            let numbers = round * each..(round + 1) * each;
            node.interleave(topic, numbers.clone(), SIZE).await.unwrap();
            node.expect(topic, numbers, SIZE).await;
        }
        sleep(Duration::from_secs(1)).await;
    }

    let [small, large] = [0, 1].map(|at| topics[at].positions().stored(u64::MAX).count());
    assert!(small == 150 && large > 500, "{small} and {large} are left");
}

#[tokio::test(start_paused = true)]
async fn a_full_disk_keeps_the_last_finished_messages_while_a_member_is_out_of_reach() {
    let (node, _) = Fixture::simulated(MIB, Some(32 * MIB)).await;
    node.broker.late_news().await_channels(vec![bruit_policy::Keep::default()]);
    node.broker.late_news().note_out_of_reach([7].into(), bruit_policy::Keep::default());
    let topics = node.topics(2);
    node.interleave(&topics[..1], 0..20, SIZE).await.unwrap();
    node.expect(&topics[..1], 0..20, SIZE).await;

    while node.interleave(&topics[1..], 0..1, SIZE).await.is_ok() {}
    sleep(Duration::from_secs(10)).await;
    assert_eq!(topics[0].positions().stored(u64::MAX).count(), 20);

    node.broker.late_news().note_out_of_reach([].into(), bruit_policy::Keep::default());
    sleep(Duration::from_secs(10)).await;
    assert!(topics[0].positions().stored(u64::MAX).count() * SIZE as u64 <= MIB / 4);
}

#[tokio::test(start_paused = true)]
async fn a_full_disk_keeps_a_history_that_is_too_small_to_make_room() {
    let (node, _) = Fixture::simulated(MIB, Some(32 * MIB)).await;
    node.broker.late_news().await_channels(vec![bruit_policy::Keep::default()]);
    let topics = node.topics(2);
    node.interleave(&topics[..1], 0..5, SIZE).await.unwrap();
    node.expect(&topics[..1], 0..5, SIZE).await;

    while node.interleave(&topics[1..], 0..1, SIZE).await.is_ok() {}
    sleep(Duration::from_secs(10)).await;
    assert_eq!(topics[0].positions().stored(u64::MAX).count(), 5);
}

#[tokio::test(start_paused = true)]
async fn history_that_is_a_small_part_of_each_segment_gives_way_only_until_there_is_room() {
    let (node, disk) = Fixture::simulated(MIB / 4, None).await;
    node.broker.late_news().await_channels(vec![bruit_policy::Keep::default()]);
    let topics = node.topics(2);
    for round in 0..200 {
        node.interleave(&topics[..1], round..round + 1, SIZE).await.unwrap();
        node.interleave(&topics[1..], 9 * round..9 * (round + 1), SIZE).await.unwrap();
    }
    node.expect(&topics[..1], 0..200, SIZE).await;
    sleep(Duration::from_secs(30)).await;

    // A segment less than the margin.
    let capacity = disk.used_bytes() + 3 * MIB - MIB / 4;
    disk.set_faults(|faults| faults.capacity = Some(capacity));
    sleep(Duration::from_secs(60)).await;
    let (left, free) = (topics[0].positions().stored(u64::MAX).count(), capacity - disk.used_bytes());
    assert!(left > 100 && free >= 3 * MIB - MIB / 4, "{left} messages are left, and {free} bytes free");
}
