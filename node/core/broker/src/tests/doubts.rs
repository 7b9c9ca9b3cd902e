//! Each record of a journal is damaged in turn, on the owner and on its replica. The other one is intact, so nothing is lost.

use std::{collections::BTreeSet, ops::Range, path::PathBuf};

use bruit_journal::{
    record::{Found, Walk, stamp_of_first},
    segment::{FIRST_RECORD, segment_name},
};
use bruit_machine::disk::SimDisk;
use tokio::time::sleep;

use super::{
    damage::greeting,
    dead::follow,
    failover::{OWNER, replicate, wait_for_depth},
    simulated::MIB,
    *,
};
use crate::{Chunk, ReplicaRecords, Selector};

/// What [`owner`] leaves unfinished. A channel's dead letters count with it.
const UNFINISHED: [(&str, &[&str]); 3] = [
    ("c", &["dead", "redriven", "waiting"]),
    ("replayed", &["dead", "redriven", "waiting"]),
    ("late", &["waiting"]),
];

/// A node whose journal has every kind of record that a start replays.
async fn owner() -> (Fixture, SimDisk) {
    let (node, disk) = Fixture::simulated(MIB / 16, None).await;
    follow(&node, &[("t/c", "max-attempts", "1")]);
    // Past the first checkpoint, which would make records redundant.
    sleep(Duration::from_secs(1)).await;
    let topic = node.topic("t");
    let [failing, replayed] = ["c", "replayed"].map(|name| node.consumer(&topic, name));
    node.publish(&topic, &["redriven"]).await;
    node.publish(&topic, &["dead"]).await;
    replayed.consume(2).await;

    let held = failing.hold(2).await;
    for (number, body) in held {
        failing.channel.requeue(&failing.client, number, 0).unwrap();
        wait_for_depth(&topic, "c.dead", 1).await;
        if body == "redriven" {
            let channels = (&topic.channel("c.dead").unwrap(), &failing.channel);
            node.broker
                .dead_letters()
                .redrive(&topic, channels, &Selector::default(), 0, false)
                .await
                .unwrap();
        }
    }
    node.consumer(&topic, "late");
    for is_paused in [true, false] {
        topic.set_paused(is_paused);
        topic.set_channel_paused(&failing.channel, is_paused);
    }
    node.publish(&topic, &["waiting"]).await;
    sleep(Duration::from_secs(2)).await;
    topic.history().replay(&replayed.channel, &Selector::default(), 0, false).await.unwrap();
    sleep(Duration::from_secs(2)).await;
    (node, disk)
}

fn first_segment(node: &Fixture) -> PathBuf {
    node.dir.path().join(segment_name(1))
}

fn records(segment: &[u8]) -> Vec<Range<usize>> {
    let walk = Walk::new(segment, stamp_of_first(segment).unwrap(), FIRST_RECORD as usize);
    let place =
        |found| if let Found::Record { offset, len, .. } = found { Some(offset..offset + len) } else { None };
    walk.filter_map(place).collect()
}

/// A node that has got each of the owner's records.
async fn replica_of(owner: &Fixture, disk: &SimDisk) -> (Fixture, SimDisk) {
    let (replica, its_disk) = Fixture::simulated(MIB / 16, None).await;
    sleep(Duration::from_secs(1)).await;
    let segment = disk.content(&first_segment(owner)).unwrap();
    let written = FIRST_RECORD as usize..records(&segment).last().unwrap().end;
    let chunk = Chunk { stamp: stamp_of_first(&segment).unwrap(), records: segment[written].to_vec().into() };
    let incoming = ReplicaRecords { owner: OWNER, chunk, left_out: Arc::default() };
    replica.broker.settled(replica.broker.replicas().keep(incoming, &Arc::default())).await.unwrap();
    (replica, its_disk)
}

/// Flip a bit at `offset` of a record, crash, and restart once more before any other node is heard.
async fn damaged(node: Fixture, disk: &SimDisk, record: usize, offset: usize) -> Fixture {
    let path = first_segment(&node);
    disk.flip_at(&path, records(&disk.content(&path).unwrap())[record].start + offset, 2);
    node.after_power_cut(disk).await.restarted().await
}

/// Do what the start of a stream does.
async fn shake_hands(owner: &Fixture, replica: &Fixture) {
    let topic = owner.topic("t");
    let (key, mut theirs) = greeting(replica, &topic);
    owner.broker.outgoing().merge(&topic, &theirs, |_| false).await.unwrap();
    let missing = owner.broker.repairs().missing_from_topic(&topic, &mut theirs).await;
    let mut messages = replica.broker.replicas().read(&key, &missing).unwrap();
    while let Some(chunk) = messages.read(1).await.unwrap() {
        owner.broker.settled(owner.broker.repairs().restore(&topic, &chunk, &theirs, |_| 0)).await.unwrap();
    }
    sleep(Duration::from_secs(1)).await;
}

async fn assert_nothing_is_lost(owner: &Fixture, case: &str) {
    let topic = owner.topic("t");
    for (channel, bodies) in UNFINISHED {
        let consumers = [channel, &format!("{channel}.dead")].map(|name| owner.consumer(&topic, name));
        let mut came = BTreeSet::new();
        for _ in 0..10 {
            came.extend(consumers.iter().flat_map(|consumer| consumer.take(10)).map(|(_, body)| body));
            sleep(Duration::from_millis(20)).await;
        }
        assert_eq!(Vec::from_iter(came), bodies, "in {channel}, with {case}");
    }
}

/// Each record with offsets in its stamp, its kind and its topic.
async fn places() -> impl Iterator<Item = (usize, usize)> {
    let (node, disk) = owner().await;
    let count = records(&disk.content(&first_segment(&node)).unwrap()).len();
    assert!(count > 20, "{count} records");
    (0..count).flat_map(|record| [8, 16, 32].map(|offset| (record, offset)))
}

#[tokio::test(start_paused = true)]
async fn damage_in_any_record_of_the_owner_loses_nothing() {
    for (record, offset) in places().await {
        let (node, disk) = owner().await;
        let (replica, _) = replica_of(&node, &disk).await;
        let node = damaged(node, &disk, record, offset).await;
        // What looks finished is reclaimed while the replica is away.
        if offset == 32 {
            crate::tasks::reclaim::pass(&node.broker).await;
        }
        shake_hands(&node, &replica).await;
        assert_nothing_is_lost(&node, &format!("byte {offset} of record {record}")).await;
    }
}

#[tokio::test(start_paused = true)]
async fn damage_in_any_record_of_the_replica_loses_nothing() {
    for (record, offset) in places().await {
        let (node, disk) = owner().await;
        let (replica, disk) = replica_of(&node, &disk).await;
        shake_hands(&node, &damaged(replica, &disk, record, offset).await).await;
        assert_nothing_is_lost(&node, &format!("byte {offset} of record {record}")).await;
    }
}

#[tokio::test(start_paused = true)]
async fn after_damage_the_backlog_of_an_outdated_replica_stays_finished() {
    let (node, disk) = Fixture::simulated(MIB / 16, None).await;
    let (replica, _) = Fixture::simulated(MIB / 16, None).await;
    let topic = node.topic("t");
    let consumer = node.consumer(&topic, "c");
    node.consumer(&node.topic("other"), "c");
    node.publish(&topic, &["finished"]).await;
    replicate(&node, &topic, &replica, (0, u64::MAX)).await;
    consumer.consume(1).await;
    sleep(Duration::from_secs(2)).await;

    let node = damaged(node, &disk, 3, 32).await;
    assert!(node.broker.replicas().is_in_doubt(topic.key()));
    shake_hands(&node, &replica).await;
    assert_eq!(node.topic("t").unfinished(), 0);

    node.broker.replicas().end_doubts(true);
    assert!(!node.restarted().await.broker.replicas().is_in_doubt(topic.key()));
}
