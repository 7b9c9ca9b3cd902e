//! Blocks that the disk cannot read, for good or for a while, on a node that has no other copy.

use std::path::PathBuf;

use bruit_machine::disk::{Failing, SimDisk};
use tokio::time::{sleep, timeout};

use super::{
    dead::follow,
    failover::{OWNER, replicate},
    simulated::{MIB, body},
    *,
};
use crate::tasks::scrub::{self, Part};

/// A block in the middle of such a message has no part of another.
const SIZE: usize = 10_000;
const COUNT: usize = 5;
const HIT: usize = 2;
const LONG: Duration = Duration::from_secs(600);

/// A node with a backlog in `t0/c` that has left memory.
async fn filled() -> (Fixture, SimDisk, Arc<Topic>) {
    let (node, disk) = Fixture::simulated(MIB / 4, None).await;
    let topics = node.topics(1);
    node.interleave(&topics, 0..COUNT, SIZE).await.unwrap();
    topics[0].with_tail(|tail| while tail.evict_oldest() > 0 {});
    (node, disk, Arc::clone(&topics[0]))
}

/// Make a block of the message [`HIT`] unreadable, and return where that is.
fn spoil(disk: &SimDisk) -> (PathBuf, usize) {
    let start = format!("0|{HIT}|.");
    let find = |bytes: &[u8]| bytes.windows(start.len()).position(|it| it == start.as_bytes());
    let place = |(path, _): (PathBuf, _)| disk.inspect(&path, find)?.map(|at| (path, at + SIZE / 2));
    let (path, offset) = disk.files().into_iter().find_map(place).unwrap();
    assert!(disk.set_bad_block(&path, offset, true));
    (path, offset)
}

async fn expect(consumer: &Consumer, numbers: &[usize]) {
    let mut came = timeout(LONG, consumer.consume(numbers.len())).await.expect("the channel has stopped");
    came.sort();
    assert!(came.into_iter().eq(numbers.iter().map(|number| body(0, *number, SIZE))));
}

/// Fill a dozen segments with messages that go at once, and let reclaim run.
async fn churn(node: &Fixture) {
    let busy = node.topic("busy");
    for _ in 0..30 {
        node.publish(&busy, &[&"x".repeat(100_000)]).await;
        busy.empty();
    }
    sleep(Duration::from_secs(30)).await;
}

#[tokio::test(start_paused = true)]
async fn a_bad_block_stops_no_other_message_and_its_own_comes_once_it_can_be_read() {
    let (node, disk, topic) = filled().await;
    let late = node.consumer(&topic, "late");
    let (path, offset) = spoil(&disk);
    let consumer = node.consumer(&topic, "c");
    expect(&consumer, &[0, 1, 3, 4]).await;
    churn(&node).await;
    assert_eq!(node.broker.repairs().unreadable_messages(), 1);

    assert!(disk.set_bad_block(&path, offset, false), "the segment is gone");
    expect(&consumer, &[HIT]).await;
    churn(&node).await;
    assert_eq!((node.broker.repairs().unreadable_messages(), late.channel.unfinished()), (0, 0));
    assert!(disk.content(&path).is_none());
}

#[tokio::test(start_paused = true)]
async fn a_segment_with_a_bad_block_stays_until_its_messages_are_given_up() {
    let (node, disk, topic) = filled().await;
    let (path, _) = spoil(&disk);
    expect(&node.consumer(&topic, "c"), &[0, 1, 3, 4]).await;
    node.broker.repairs().give_up_unreadable();
    churn(&node).await;
    assert!(node.broker.repairs().unreadable_messages() == 0 && disk.content(&path).is_none());
}

#[tokio::test(start_paused = true)]
async fn a_start_goes_on_past_a_bad_block_and_a_later_one_finds_its_message() {
    let (node, disk, _) = filled().await;
    let (path, offset) = spoil(&disk);
    let node = node.after_power_cut(&disk).await;
    assert!(node.broker.journal_stats().damaged_records > 0);
    expect(&node.consumer(&node.topic("t0"), "c"), &[0, 1, 3, 4]).await;
    churn(&node).await;

    assert!(disk.set_bad_block(&path, offset, false), "the segment is gone");
    let node = node.restarted().await;
    expect(&node.consumer(&node.topic("t0"), "c"), &[HIT]).await;
}

#[tokio::test(start_paused = true)]
async fn a_start_keeps_a_segment_whose_first_blocks_are_bad() {
    let (node, disk, _) = filled().await;
    let (path, _) = spoil(&disk);
    assert!([0, 4096].into_iter().all(|offset| disk.set_bad_block(&path, offset, true)));
    node.after_power_cut(&disk).await.restarted().await;
    assert!(disk.content(&path.with_extension("segment.damaged")).is_some());
}

#[tokio::test(start_paused = true)]
async fn the_cleaner_goes_on_past_a_bad_block() {
    let (node, disk) = Fixture::simulated(MIB / 4, None).await;
    let topics = node.topics(1);
    for number in 0..20 {
        node.interleave(&topics, number..number + 1, SIZE).await.unwrap();
        node.publish(&node.topic("busy"), &[&"x".repeat(245_000)]).await;
    }
    spoil(&disk);
    churn(&node).await;
    let segments = node.broker.journal_stats().segments;
    assert!(
        segments < 10 && node.broker.repairs().unreadable_messages() == 1,
        "{segments} segments are left"
    );
}

#[tokio::test(start_paused = true)]
async fn a_disk_that_fails_reads_for_a_while_has_no_damage() {
    for failing in [Failing::Once, Failing::Always, Failing::PerMille(330), Failing::PerMille(800)] {
        let (node, disk, topic) = filled().await;
        node.broker.repairs().note_holders(true);
        disk.set_faults(|faults| faults.read = failing);
        for _ in 0..200 {
            scrub::pass(&node.broker, Part::Backlog).await;
        }
        disk.set_faults(|faults| faults.read = Failing::Never);
        assert_eq!(node.broker.journal_stats().damaged_records, 0, "{failing:?}");
        node.expect(&[topic], 0..COUNT, SIZE).await;
    }
}

/// The filter wants every message, and all but the last are too many.
const FILTERED: [(&str, &str, &str); 2] = [("t0/c", "only", "upto:| = 0"), ("t0/c", "max-depth", "1 dead")];

#[tokio::test(start_paused = true)]
async fn what_a_filter_cannot_read_is_no_dead_letter_until_it_can() {
    let (node, disk, topic) = filled().await;
    disk.set_faults(|faults| faults.read = Failing::Always);
    follow(&node, &FILTERED);
    sleep(Duration::from_secs(10)).await;
    assert!(topic.channel("c.dead").is_none());

    disk.set_faults(|faults| faults.read = Failing::Never);
    expect(&node.consumer(&topic, "c.dead"), &[0, 1, 2, 3]).await;
}

#[tokio::test(start_paused = true)]
async fn a_bad_block_keeps_only_its_own_message_from_a_filter() {
    let (node, disk, topic) = filled().await;
    let (path, offset) = spoil(&disk);
    follow(&node, &FILTERED);
    let dead = node.consumer(&topic, "c.dead");
    expect(&dead, &[0, 1, 3]).await;
    churn(&node).await;
    assert_eq!((node.broker.repairs().unreadable_messages(), dead.channel.unfinished()), (1, 0));

    assert!(disk.set_bad_block(&path, offset, false), "the segment is gone");
    expect(&dead, &[HIT]).await;
}

#[tokio::test(start_paused = true)]
async fn the_only_copy_of_an_absent_owners_message_comes_once_it_can_be_read() {
    let (owner, _, topic) = filled().await;
    let (replica, disk) = Fixture::simulated(MIB / 4, None).await;
    for number in 1..=COUNT as u64 {
        replicate(&owner, &topic, &replica, (number, number + 1)).await;
    }
    let (path, offset) = spoil(&disk);
    replica.broker.failovers().take_over(OWNER, |_, _| false, |_| Vec::new(), |_| true);
    let consumer = replica.consumer(&replica.broker.failovers().served_for(OWNER).next().unwrap(), "c");
    expect(&consumer, &[0, 1, 3, 4]).await;
    churn(&replica).await;
    assert_eq!(replica.broker.repairs().unreadable_messages(), 1);

    disk.set_bad_block(&path, offset, false);
    expect(&consumer, &[HIT]).await;
    assert_eq!(replica.broker.repairs().unreadable_messages(), 0);
}

#[tokio::test(start_paused = true)]
async fn the_last_record_before_a_crash_comes_once_a_start_can_read_it() {
    let (node, disk) = Fixture::simulated(MIB / 4, None).await;
    node.interleave(&node.topics(1), 0..HIT + 1, SIZE).await.unwrap();
    let (path, offset) = spoil(&disk);
    let node = node.after_power_cut(&disk).await;
    node.interleave(&node.topics(1), HIT + 1..COUNT, SIZE).await.unwrap();
    expect(&node.consumer(&node.topic("t0"), "c"), &[0, 1, 3, 4]).await;
    assert_eq!(node.broker.repairs().unreadable_messages(), 1);

    disk.set_bad_block(&path, offset, false);
    let node = node.restarted().await;
    expect(&node.consumer(&node.topic("t0"), "c"), &[HIT]).await;
    assert_eq!(
        (node.broker.repairs().unreadable_messages(), node.broker.journal_stats().damaged_records),
        (0, 0)
    );
}

#[tokio::test(start_paused = true)]
async fn browsing_ends_although_the_last_message_of_a_run_is_damaged() {
    let (node, disk) = Fixture::simulated(MIB / 4, None).await;
    let topics = node.topics(1);
    node.interleave(&topics, 0..HIT + 1, SIZE).await.unwrap();
    topics[0].with_tail(|tail| while tail.evict_oldest() > 0 {});
    spoil(&disk);
    let browsed = timeout(Duration::from_secs(10), topics[0].messages().browse(0, COUNT, usize::MAX)).await;
    assert_eq!(browsed.expect("it reads the run again and again").unwrap().messages.len(), HIT);
}
