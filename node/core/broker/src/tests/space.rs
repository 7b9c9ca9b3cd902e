//! Space comes back to a full disk.

use tokio::time::sleep;

use super::{simulated::MIB, *};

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
async fn the_largest_history_gives_way_and_a_small_one_stays() {
    let (node, _) = Fixture::simulated(MIB, Some(32 * MIB)).await;
    node.follow("t*", "keep", "7d");
    let topics = node.topics(2);
    for round in 0..150 {
        for (topic, each) in topics.chunks(1).zip([1, 20]) {
            let numbers = round * each..(round + 1) * each;
            node.interleave(topic, numbers.clone(), SIZE).await.unwrap();
            node.expect(topic, numbers, SIZE).await;
        }
        sleep(Duration::from_secs(1)).await;
    }

    let [small, large] = [0, 1].map(|at| topics[at].stored(u64::MAX).count());
    assert!(small == 150 && large > 500, "{small} and {large} are left");
    let evicted = node.broker.take_evicted();
    assert_eq!(
        Vec::from_iter(evicted.iter().map(|(name, it)| (name.as_str(), it.messages))),
        [("t1", 3_000 - large)]
    );
}

#[tokio::test(start_paused = true)]
async fn a_full_disk_keeps_the_last_finished_messages_while_a_member_is_out_of_reach() {
    let (node, _) = Fixture::simulated(MIB, Some(32 * MIB)).await;
    node.broker.await_channels(vec![crate::Keep::default()]);
    node.broker.note_out_of_reach([7].into(), crate::Keep::default());
    let topics = node.topics(2);
    node.interleave(&topics[..1], 0..20, SIZE).await.unwrap();
    node.expect(&topics[..1], 0..20, SIZE).await;

    while node.interleave(&topics[1..], 0..1, SIZE).await.is_ok() {}
    sleep(Duration::from_secs(10)).await;
    assert_eq!(topics[0].stored(u64::MAX).count(), 20);

    node.broker.note_out_of_reach([].into(), crate::Keep::default());
    sleep(Duration::from_secs(10)).await;
    assert!(topics[0].stored(u64::MAX).count() * SIZE as u64 <= MIB / 4);
}

#[tokio::test(start_paused = true)]
async fn a_full_disk_keeps_a_history_that_is_too_small_to_make_room() {
    let (node, _) = Fixture::simulated(MIB, Some(32 * MIB)).await;
    node.follow("t0", "keep", "7d");
    let topics = node.topics(2);
    node.interleave(&topics[..1], 0..5, SIZE).await.unwrap();
    node.expect(&topics[..1], 0..5, SIZE).await;

    while node.interleave(&topics[1..], 0..1, SIZE).await.is_ok() {}
    sleep(Duration::from_secs(10)).await;
    assert_eq!(topics[0].stored(u64::MAX).count(), 5);
}

#[tokio::test(start_paused = true)]
async fn history_that_is_a_small_part_of_each_segment_gives_way_only_until_there_is_room() {
    let (node, disk) = Fixture::simulated(MIB / 4, None).await;
    node.follow("t0", "keep", "7d");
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
    let (left, free) = (topics[0].stored(u64::MAX).count(), capacity - disk.used_bytes());
    assert!(left > 100 && free >= 3 * MIB - MIB / 4, "{left} messages are left, and {free} bytes free");
}
