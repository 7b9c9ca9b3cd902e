//! Records that are found damaged while the node runs, and their repair from a replica.

use std::{fs, os::unix::fs::FileExt, sync::Arc};

use bruit_journal::{JournalConfig, ranges::RangeSet};
use bruit_wire::TopicKey;

use super::{
    Fixture,
    dead::follow,
    failover::{OWNER, replicate, wait_for_depth},
};
use crate::{
    CatchUp, Description, Limits, Topic,
    tasks::scrub::{self, Part},
};

const ALL: (u64, u64) = (0, u64::MAX);
const BODIES: [&str; 3] = ["before", "rotten", "after"];

async fn start() -> Fixture {
    Fixture::start(Limits::default()).await
}

/// Publish [`BODIES`], each in a record of its own.
async fn fill(node: &Fixture, topic: &Arc<Topic>) {
    for body in BODIES {
        node.publish(topic, &[body]).await;
    }
}

/// Flip a bit in the second of [`BODIES`]. Later commits must not write its block again.
async fn rot(node: &Fixture) {
    rot_first(node, "rotten").await;
}

/// Damage the first record that has this `text`.
async fn rot_first(node: &Fixture, text: &str) {
    node.publish(&node.topic("filler"), &[&"x".repeat(20_000)]).await;
    let paths = fs::read_dir(node.dir.path()).unwrap().map(|entry| entry.unwrap().path());
    for path in paths.filter(|path| path.extension().is_some_and(|extension| extension == "segment")) {
        if let Some(at) =
            fs::read(&path).unwrap().windows(text.len()).position(|bytes| bytes == text.as_bytes())
        {
            let file = fs::OpenOptions::new().write(true).open(path).unwrap();
            file.write_all_at(b"R", at as u64).unwrap();
            return file.sync_all().unwrap();
        }
    }
    panic!("{text} is in no segment");
}

/// Have the node read all messages of a topic from its disk.
async fn read_back(topic: &Arc<Topic>) {
    CatchUp::new(Arc::clone(topic), RangeSet::from_iter([ALL])).read(1).await.unwrap();
}

pub(super) fn greeting(replica: &Fixture, topic: &Topic) -> (TopicKey, Description) {
    let key = TopicKey::replica(OWNER, topic.name()).unwrap();
    Description::parse(&replica.broker.replicas().describe(&key).unwrap()).remove_entry(&key).unwrap()
}

/// Fetch the damaged message back, as a handshake does.
async fn repair(owner: &Fixture, topic: &Arc<Topic>, replica: &Fixture) {
    let (key, mut theirs) = greeting(replica, topic);
    let missing = owner.broker.repairs().missing_from_topic(topic, &mut theirs).await;
    assert_eq!(missing, RangeSet::from_iter([(2, 3)]));
    let chunk = replica.broker.replicas().read(&key, &missing).unwrap().read(1).await.unwrap().unwrap();
    owner.broker.settled(owner.broker.repairs().restore(topic, &chunk, &theirs, |_| 0)).await.unwrap();
}

async fn assert_each_comes_once(node: &Fixture, topic: &Arc<Topic>, channel: &str) {
    let consumer = node.consumer(topic, channel);
    assert_eq!(consumer.channel.unfinished(), 3, "{channel}");
    let mut bodies: Vec<String> = consumer.hold(3).await.into_iter().map(|(_, body)| body).collect();
    bodies.sort_unstable();
    assert_eq!(bodies, ["after", "before", "rotten"]);
    assert_eq!((consumer.take(1), consumer.channel.unfinished()), (Vec::new(), 3));
}

#[tokio::test]
async fn a_repair_adds_nothing_to_a_channel_that_still_holds_the_message() {
    let (owner, replica) = (start().await, start().await);
    follow(&owner, &[("t/c", "max-attempts", "1")]);
    let topic = owner.topic("t");
    let (failing, _audit) = (owner.consumer(&topic, "c"), owner.consumer(&topic, "audit"));
    fill(&owner, &topic).await;
    for (number, _) in failing.hold(3).await {
        failing.channel.requeue(&failing.client, number, 0).unwrap();
    }
    wait_for_depth(&topic, "c", 0).await;
    replicate(&owner, &topic, &replica, ALL).await;
    rot(&owner).await;
    read_back(&topic).await;
    repair(&owner, &topic, &replica).await;
    assert_each_comes_once(&owner, &topic, "c.dead").await;
    assert_each_comes_once(&owner, &topic, "audit").await;
    assert_eq!(failing.channel.unfinished(), 0);
}

#[tokio::test]
async fn a_repaired_message_comes_once_although_it_was_still_in_memory_or_no_channel_had_seen_it() {
    for has_channel in [true, false] {
        let replica = start().await;
        let shared = replica.broker.shared();
        let journal = JournalConfig { cache_bytes: 1 << 20, ..shared.journal.clone() };
        let owner = Fixture::open(shared.env.clone(), Limits::default(), journal).await;
        let topic = owner.topic("t");
        let _consumer = has_channel.then(|| owner.consumer(&topic, "c"));
        fill(&owner, &topic).await;
        replicate(&owner, &topic, &replica, ALL).await;
        rot(&owner).await;
        read_back(&topic).await;
        repair(&owner, &topic, &replica).await;
        assert_each_comes_once(&owner, &topic, "c").await;
    }
}

#[tokio::test]
async fn damage_that_a_catch_up_meets_is_repaired_and_never_called_finished() {
    let (owner, replica, stand_in) = (start().await, start().await, start().await);
    let topic = owner.topic("t");
    owner.consumer(&topic, "c");
    fill(&owner, &topic).await;
    replicate(&owner, &topic, &replica, ALL).await;
    rot(&owner).await;
    CatchUp::new(Arc::clone(&topic), topic.replication().backlog()).read(1).await.unwrap();
    assert_eq!(owner.broker.repairs().take_resync_requests(), [None].into(), "no replica is asked for it");
    replicate(&owner, &topic, &stand_in, ALL).await;
    assert!(owner.broker.repairs().take_resync_requests().is_empty(), "the streams would restart for ever");
    repair(&owner, &topic, &replica).await;
    owner.broker.outgoing().merge(&topic, &greeting(&stand_in, &topic).1, |_| false).await.unwrap();
    assert_each_comes_once(&owner, &topic, "c").await;
}

/// What each channel of the owner is left with, once a replica that was told of the damage has repaired it.
async fn left_after_repair(owner: &Fixture, replica: &Fixture, channels: [&str; 3]) -> [u64; 3] {
    let topic = owner.topic("t");
    replicate(owner, &topic, replica, (0, 0)).await;
    repair(owner, &topic, replica).await;
    channels.map(|name| topic.channel(name).unwrap().unfinished())
}

#[tokio::test]
async fn a_damaged_message_comes_back_only_to_the_channels_that_are_owed_it() {
    for finder in ["catch-up", "scrub", "consumer", "start"] {
        let (mut owner, replica) = (start().await, start().await);
        let topic = owner.topic("t");
        let (done, slow) = (owner.consumer(&topic, "done"), owner.consumer(&topic, "slow"));
        fill(&owner, &topic).await;
        replicate(&owner, &topic, &replica, ALL).await;
        done.consume(3).await;
        owner.consumer(&topic, "later");
        rot(&owner).await;
        let mut left = 3;
        match finder {
            "catch-up" => read_back(&topic).await,
            "scrub" => assert!(!owner.broker.repairs().read_back(None).await),
            "consumer" => left -= slow.consume(2).await.len() as u64,
            _ => owner = owner.killed().await,
        }
        assert_eq!(
            left_after_repair(&owner, &replica, ["done", "later", "slow"]).await,
            [0, 0, left],
            "{finder}"
        );
    }
}

#[tokio::test]
async fn after_the_damage_a_fin_a_new_channel_and_a_replay_count_too() {
    let (owner, replica) = (start().await, start().await);
    follow(&owner, &[("t", "keep", "7d")]);
    let topic = owner.topic("t");
    let (busy, replayed) = (owner.consumer(&topic, "busy"), owner.consumer(&topic, "replayed"));
    fill(&owner, &topic).await;
    replicate(&owner, &topic, &replica, ALL).await;
    replayed.consume(3).await;
    busy.hold(3).await;
    rot(&owner).await;
    read_back(&topic).await;

    busy.finish(&[1, 2, 3]);
    owner.consumer(&topic, "new");
    replayed.channel.redeliver(&RangeSet::from_iter([ALL]), 0, false);
    assert_eq!(left_after_repair(&owner, &replica, ["busy", "new", "replayed"]).await, [0, 0, 3]);
}

#[tokio::test]
async fn a_replica_that_serves_a_damaged_copy_asks_another_replica_for_it() {
    let (owner, serving, intact) = (start().await, start().await, start().await);
    let topic = owner.topic("t");
    owner.consumer(&topic, "c");
    fill(&owner, &topic).await;
    for replica in [&serving, &intact] {
        replicate(&owner, &topic, replica, ALL).await;
    }
    rot(&serving).await;
    serving.broker.failovers().take_over(OWNER, |_, _| false, |_| Vec::new(), |_| true);
    let served = serving.broker.failovers().served_for(OWNER).next().unwrap();
    CatchUp::new(Arc::clone(&served), served.replication().backlog()).read(1).await.unwrap();
    let (key, theirs) = greeting(&intact, &topic);
    assert!(serving.broker.repairs().missing_from_replica(&key, &theirs).await.contains(2));
}

#[tokio::test]
async fn a_pass_over_the_backlog_finds_its_damage_and_reads_no_history() {
    let (owner, replica) = (start().await, start().await);
    let topic = owner.topic("t");
    let consumer = owner.consumer(&topic, "c");
    // The owner too, or it may reclaim the finished messages before they are copied.
    [&owner, &replica].into_iter().for_each(|node| follow(node, &[("t", "keep", "7d")]));
    for _ in 0..8 {
        owner.publish(&topic, &[&"x".repeat(300_000)]).await;
    }
    consumer.consume(8).await;
    fill(&owner, &topic).await;
    replicate(&owner, &topic, &replica, (1, 9)).await;
    replicate(&owner, &topic, &replica, (9, 12)).await;
    rot(&replica).await;

    assert!(scrub::pass(&replica.broker, Part::Backlog).await < 1_000_000);
    assert_eq!(replica.broker.repairs().take_resync_requests(), [Some(OWNER)].into());
    assert!(scrub::pass(&replica.broker, Part::History).await > 2_000_000);
}

#[tokio::test]
async fn a_requeued_message_that_cannot_be_read_is_not_finished() {
    let owner = start().await;
    let topic = owner.topic("t");
    let consumer = owner.consumer(&topic, "c");
    fill(&owner, &topic).await;
    for (number, _) in consumer.hold(3).await {
        consumer.channel.requeue(&consumer.client, number, 0).unwrap();
    }
    rot(&owner).await;
    read_back(&topic).await;
    assert_eq!(consumer.consume(2).await, ["before", "after"]);
    assert!(
        owner.killed().await.topic("t").with_tail(|tail| tail.lost.contains(2)),
        "no replica would be asked"
    );
}

#[tokio::test]
async fn dead_letters_outlive_damage_to_the_record_that_created_their_channel() {
    let node = start().await;
    follow(&node, &[("t/c", "max-attempts", "1")]);
    let topic = node.topic("t");
    let consumer = node.consumer(&topic, "c");
    fill(&node, &topic).await;
    for (number, _) in consumer.hold(3).await {
        consumer.channel.requeue(&consumer.client, number, 0).unwrap();
    }
    wait_for_depth(&topic, "c.dead", 3).await;
    wait_for_depth(&topic, "c", 0).await;
    rot_first(&node, "c.dead").await;

    let topic = node.killed().await.topic("t");
    assert_eq!(topic.channel("c.dead").map(|channel| channel.stats().depth), Some(3));
}

#[tokio::test]
async fn a_node_of_a_mesh_reads_its_messages_back_while_its_replicas_are_away() {
    let node = start().await;
    node.broker.repairs().note_holders(true);
    fill(&node, &node.topic("t")).await;
    assert!(node.broker.repairs().read_back(None).await);
    rot(&node).await;
    scrub::pass(&node.broker, Part::Backlog).await;
    assert_eq!(node.broker.repairs().take_resync_requests(), [None].into());
}

#[tokio::test]
async fn reading_back_on_request_finds_damage_and_has_the_replicas_asked() {
    let node = start().await;
    fill(&node, &node.topic("t")).await;
    rot(&node).await;
    assert!(!node.broker.repairs().read_back(None).await);
    assert_eq!(node.broker.repairs().take_resync_requests(), [None].into());
}
