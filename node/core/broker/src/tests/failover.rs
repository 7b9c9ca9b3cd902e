//! Replicas, and the topics that a node serves for an absent owner.

use std::sync::Arc;

use bruit_delivery::{
    Signal,
    dead_letters::{DeadLetters, dead_letter_channel},
    wait_queue::WaitState,
};
use bruit_env::AlignedBuf;
use bruit_journal::{
    JournalConfig, NewRecord, known_replays::KnownReplays, ranges::RangeSet, record::Record,
};
use bruit_wire::{ChannelName, TopicKey};

use super::{Fixture, damage::greeting, dead::follow};
use crate::{CatchUp, Chunk, Description, Limits, ReplicaRecords, Selector, Topic, tasks::reclaim};

pub(super) const OWNER: u64 = 7;

/// Have a node take over what another one has of a topic.
pub(super) async fn take_over(owner: &Fixture, topic: &Arc<Topic>, replica: &Fixture) -> Arc<Topic> {
    let state =
        owner.broker.outgoing().describe(topic, owner.broker.outgoing().reserve_changes(), 1).unwrap();
    let messages =
        CatchUp::new(Arc::clone(topic), topic.replication().backlog()).read(1).await.unwrap().unwrap();
    for chunk in [state, messages] {
        let incoming = ReplicaRecords { owner: OWNER, chunk, left_out: Arc::default() };
        replica
            .broker
            .settled(replica.broker.replicas().keep(incoming, &Arc::<Signal>::default()))
            .await
            .unwrap();
    }
    assert_eq!(replica.broker.failovers().take_over(OWNER, |_, _| false, |_| Vec::new(), |_| true), 1);
    replica.broker.failovers().served_for(OWNER).next().unwrap()
}

pub(super) async fn wait_for_depth(topic: &Topic, channel: &str, depth: u64) {
    while topic.channel(channel).map(|channel| channel.stats().depth) != Some(depth) {
        tokio::time::sleep(std::time::Duration::from_millis(1)).await;
    }
}

#[tokio::test]
async fn what_dies_while_its_owner_is_away_is_a_dead_letter_there_and_once_the_owner_is_back() {
    for name in ["c", &"c".repeat(64)] {
        die_elsewhere(&ChannelName::new(name).unwrap()).await;
    }
}

async fn die_elsewhere(name: &ChannelName) {
    let (owner, replica) = (Fixture::start(Limits::default()).await, Fixture::start(Limits::default()).await);
    let topic = owner.topic("t");
    let dead_channel = dead_letter_channel(topic.name(), name).unwrap();
    let (c, dead) = (name.as_str(), dead_channel.as_str());
    topic.channel_or_create(name).unwrap();
    owner.publish(&topic, &["1", "2", "3"]).await;

    follow(&replica, &[("t/c*", "max-attempts", "2")]);
    let served = take_over(&owner, &topic, &replica).await;
    let consumer = replica.consumer(&served, c);
    for _ in 0..2 {
        for (number, _) in consumer.hold(3).await {
            consumer.channel.requeue(&consumer.client, number, 0).unwrap();
        }
    }
    wait_for_depth(&served, dead, 3).await;
    assert!(replica.topic("t").channel(dead).is_some(), "it is found by the name of the topic");
    assert_eq!(replica.consumer(&served, dead).consume(1).await.len(), 1);
    replica.broker.settled(replica.broker.barrier()).await.unwrap();

    replica.broker.failovers().step_down(OWNER);
    let told = replica
        .broker
        .replicas()
        .describe(&TopicKey::replica(OWNER, &"t".parse().unwrap()).unwrap())
        .unwrap();
    let told = Description::parse(&told);
    let copied = format!("{OWNER:016x}/t");
    let dead_lettered: &DeadLetters = &told[copied.as_str()].channels[dead].dead;
    let all = RangeSet::all();
    topic.replication().finish_elsewhere(name, &all, dead_lettered, KnownReplays::NONE);
    wait_for_depth(&topic, dead, 2).await;
    wait_for_depth(&topic, c, 0).await;
    assert_eq!(owner.consumer(&topic, dead).consume(2).await.len(), 2);
    topic.replication().finish_elsewhere(name, &all, dead_lettered, KnownReplays::NONE);
    owner.publish(&topic, &["new"]).await;
    wait_for_depth(&topic, c, 1).await;
    assert_eq!(topic.channel(dead).unwrap().stats().depth, 0, "each of them dies once");
}

pub(super) async fn store(node: &Fixture, chunk: Chunk) {
    let incoming = ReplicaRecords { owner: OWNER, chunk, left_out: Arc::default() };
    node.broker.settled(node.broker.replicas().keep(incoming, &Arc::default())).await.unwrap();
}

/// Send a topic's state, and these of its messages.
pub(super) async fn replicate(owner: &Fixture, topic: &Arc<Topic>, replica: &Fixture, messages: (u64, u64)) {
    store(
        replica,
        owner.broker.outgoing().describe(topic, owner.broker.outgoing().reserve_changes(), 1).unwrap(),
    )
    .await;
    let mut messages = CatchUp::new(Arc::clone(topic), RangeSet::from_iter([messages]));
    while let Some(chunk) = messages.read(1).await.unwrap() {
        store(replica, chunk).await;
    }
}

#[tokio::test]
async fn a_run_is_sent_in_pieces_that_end_with_the_message_that_fills_them() {
    let owner = Fixture::start(Limits::default()).await;
    let topic = owner.topic("t");
    let _consumer = owner.consumer(&topic, "c");
    let body = "x".repeat(1000);
    for _ in 0..5 {
        owner.publish(&topic, &[&body]).await;
    }

    let mut next = topic.replication().backlog().iter().next().unwrap().0;
    let (mut backlog, mut counts) =
        (CatchUp::new(Arc::clone(&topic), topic.replication().backlog()), Vec::new());
    while let Some(chunk) = backlog.read_until(1, 1500).await.unwrap() {
        let Some(Record::Messages { span, .. }) = chunk.walk().next() else { panic!("no messages") };
        assert_eq!(std::mem::replace(&mut next, span.end()), span.first);
        counts.push(span.count);
    }
    assert_eq!(counts, [2, 2, 1]);
}

#[tokio::test]
async fn messages_that_were_sent_again_are_read_only_from_their_new_record() {
    let (owner, replica) = (Fixture::start(Limits::default()).await, Fixture::start(Limits::default()).await);
    let topic = owner.topic("t");
    let _consumer = owner.consumer(&topic, "c");
    owner.publish(&topic, &["1", "2", "3", "4", "5"]).await;
    let (first, end) = topic.replication().backlog().iter().next().unwrap();
    replicate(&owner, &topic, &replica, (first, end)).await;

    // An owner that has lost the last three and got them back sends them with a due time, so that cursors pass over them.
    let again = CatchUp::new(topic, RangeSet::from_iter([(first + 2, end)])).read(1).await.unwrap().unwrap();
    let Some(Record::Messages { topic, span, frames, .. }) = again.walk().next() else {
        panic!("no messages")
    };
    let mut records = AlignedBuf::default();
    NewRecord::Messages { topic, span, due: 1, frames }.encode(1, &mut records);
    store(&replica, Chunk { stamp: 1, records: records.freeze() }).await;

    replica.broker.failovers().take_over(OWNER, |_, _| false, |_| Vec::new(), |_| true);
    let consumer = replica.consumer(&replica.broker.failovers().served_for(OWNER).next().unwrap(), "c");
    let mut held = consumer.hold(5).await;
    held.sort();
    assert_eq!(Vec::from_iter(held.iter().map(|(_, body)| body.as_str())), ["1", "2", "3", "4", "5"]);
    assert_eq!((consumer.take(5).len(), consumer.channel.stats().depth), (0, 0));
}

#[tokio::test]
async fn a_replica_that_is_short_of_space_gives_up_history_but_not_the_backlog() {
    let (owner, roomy) = (Fixture::start(Limits::default()).await, Fixture::start(Limits::default()).await);
    let shared = owner.broker.shared();
    let min_free_bytes = shared.env.disk.free_bytes(owner.dir.path()).await.unwrap() / 4 * 3;
    let tight = Fixture::open(
        shared.env.clone(),
        Limits::default(),
        JournalConfig { min_free_bytes, ..shared.journal.clone() },
    )
    .await;
    [&owner, &roomy, &tight].into_iter().for_each(|node| follow(node, &[("t", "keep", "7d")]));
    let (topic, body) = (owner.topic("t"), "x".repeat(300_000));
    let (consumer, key) = (owner.consumer(&topic, "c"), TopicKey::replica(OWNER, topic.name()).unwrap());
    owner.publish(&topic, &["unfinished"]).await;
    consumer.hold(1).await;
    let mut sent = 0;
    while sent < 20 || tight.broker.replicas().messages(&key) == sent - 1 {
        owner.publish(&topic, &[&body]).await;
        consumer.consume(1).await;
        for replica in [&roomy, &tight] {
            replicate(&owner, &topic, replica, (sent, u64::MAX)).await;
            reclaim::pass(&replica.broker).await;
        }
        sent = topic.messages().end();
    }
    assert_eq!(
        (roomy.broker.replicas().messages(&key), tight.broker.replicas().unfinished(&key)),
        (sent - 1, 1)
    );
    tight.publish(&tight.topic("own"), &["still accepted"]).await;
    let missing = tight.broker.repairs().missing_from_replica(&key, &greeting(&roomy, &topic).1).await;
    assert!(missing.is_empty(), "there is no room for {missing:?}");
}

#[tokio::test]
async fn a_server_does_not_fetch_history_again_that_has_expired_there() {
    let start = || Fixture::start(Limits::default());
    let (owner, server, other) = (start().await, start().await, start().await);
    [&owner, &server, &other].into_iter().for_each(|node| follow(node, &[("t", "keep", "7d")]));
    let (topic, body) = (owner.topic("t"), "x".repeat(300_000));
    let consumer = owner.consumer(&topic, "c");
    for _ in 0..20 {
        owner.publish(&topic, &[&body]).await;
        consumer.consume(1).await;
    }
    owner.broker.settled(owner.broker.barrier()).await.unwrap();
    replicate(&owner, &topic, &other, (0, u64::MAX)).await;
    replicate(&owner, &topic, &server, (2, u64::MAX)).await;
    let (key, theirs) = greeting(&other, &topic);
    server.broker.failovers().take_over(OWNER, |_, _| false, |_| Vec::new(), |_| true);
    assert!(
        server.broker.repairs().missing_from_replica(&key, &theirs).await.contains(1),
        "it has never had this one"
    );

    follow(&server, &[("t", "keep", "1MiB")]);
    while server.broker.replicas().messages(&key) > 10 {
        // Reclaim waits for a checkpoint behind the copies.
        server.publish(&server.topic("own"), &[&body]).await;
        reclaim::pass(&server.broker).await;
    }
    assert_eq!(server.broker.repairs().missing_from_replica(&key, &theirs).await.count(), 0);
}

#[tokio::test]
async fn only_the_replicas_without_messages_are_released_as_empty() {
    let (owner, replica) = (Fixture::start(Limits::default()).await, Fixture::start(Limits::default()).await);
    for name in ["finished", "unfinished"] {
        let topic = owner.topic(name);
        owner.consumer(&topic, "c");
        owner.publish(&topic, &["1"]).await;
        take_over(&owner, &topic, &replica).await;
    }
    replica.consumer(&replica.broker.failovers().served_for(OWNER).next().unwrap(), "c").consume(1).await;
    replica.broker.settled(replica.broker.barrier()).await.unwrap();

    replica.broker.replicas().release_empty(OWNER);
    assert_eq!(replica.broker.failovers().served_for(OWNER).count(), 1);
    let left = Vec::from_iter(
        replica.killed().await.broker.replicas().keys_of(OWNER).map(|key| key.name().to_string()),
    );
    assert_eq!(left, ["unfinished"]);
}

/// Found by the simulation: scenario `relay-crash`, seed 568.
#[tokio::test]
async fn a_replica_that_lacks_messages_does_not_tell_the_next_one_that_they_are_finished() {
    let start = || Fixture::start(Limits::default());
    let (owner, first, second) = (start().await, start().await, start().await);
    let topic = owner.topic("t");
    let consumer = owner.consumer(&topic, "c");
    owner.publish(&topic, &["finished", "lacking", "served", "waiting", "lacking too"]).await;
    consumer.consume(1).await;
    replicate(&owner, &topic, &first, (3, 5)).await;
    first.broker.failovers().take_over(OWNER, |_, _| false, |_| Vec::new(), |_| true);
    let served = first.broker.failovers().served_for(OWNER).next().unwrap();
    assert_eq!(first.consumer(&served, "c").consume(1).await, ["served"]);
    replicate(&first, &served, &second, (0, u64::MAX)).await;

    let told = Description::parse(&second.broker.replicas().describe(served.key()).unwrap());
    owner.broker.outgoing().merge(&topic, &told[served.key()], |_| false).await.unwrap();
    assert_eq!(consumer.channel.stats().depth, 3);
    assert_eq!(consumer.consume(3).await, ["lacking", "waiting", "lacking too"]);
}

/// Found by the simulation: scenario `relay-retire`, seed 683.
#[tokio::test]
async fn history_stays_finished_when_its_fetch_is_interrupted() {
    let (owner, replica) = (Fixture::start(Limits::default()).await, Fixture::start(Limits::default()).await);
    [&owner, &replica].into_iter().for_each(|node| follow(node, &[("t", "keep", "7d")]));
    let topic = owner.topic("t");
    let (consumer, key) = (owner.consumer(&topic, "c"), TopicKey::replica(OWNER, topic.name()).unwrap());
    for body in ["1", "2", "3"] {
        owner.publish(&topic, &[body]).await;
        owner.publish(&owner.topic("between"), &["x".repeat(300_000).as_str()]).await;
    }
    replicate(&owner, &topic, &replica, (1, 4)).await;
    consumer.consume(3).await;
    topic.with_tail(|tail| tail.retain_runs(0, |run| run.span.first != 2));

    let greet =
        || Description::parse(&replica.broker.replicas().describe(&key).unwrap()).remove(&key).unwrap();
    let interrupted = owner.broker.repairs().missing_from_topic(&topic, &mut greet()).await;
    let mut theirs = greet();
    let missing = owner.broker.repairs().missing_from_topic(&topic, &mut theirs).await;
    assert_eq!([&interrupted, &missing], [&RangeSet::from_iter([(2, 3)]); 2]);
    let chunk = replica.broker.replicas().read(&key, &missing).unwrap().read(1).await.unwrap().unwrap();
    owner.broker.settled(owner.broker.repairs().restore(&topic, &chunk, &theirs, |_| 0)).await.unwrap();
    assert_eq!((topic.history().retained().await.count(), consumer.channel.unfinished()), (3, 0));
}

/// The fetch would fail again and again, and the node would never get a replica.
#[tokio::test]
async fn lost_history_is_fetched_unless_the_disk_is_full() {
    let start = || Fixture::start(Limits::default());
    let (owner, replica) = (start().await, start().await);
    [&owner, &replica].into_iter().for_each(|node| follow(node, &[("t", "keep", "7d")]));
    let topic = owner.topic("t");
    let (fast, slow) = (owner.consumer(&topic, "fast"), owner.consumer(&topic, "slow"));
    owner.publish(&topic, &["history", "waits for one", "waits for both"]).await;
    fast.consume(2).await;
    slow.consume(1).await;
    replicate(&owner, &topic, &replica, (1, 4)).await;

    for (min_free_bytes, fetched) in [(0, (1, 4)), (1 << 60, (2, 4))] {
        let journal = JournalConfig { segment_size: 1 << 20, min_free_bytes, ..JournalConfig::default() };
        let restored = Fixture::open(owner.broker.shared().env.clone(), Limits::default(), journal).await;
        while min_free_bytes > 0 && !restored.broker.intake().is_disk_full() {
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        }
        follow(&restored, &[("t", "keep", "7d")]);
        restored.broker.evictions.lock().has_hit_own = true;
        let lost = restored.broker.repairs().topic_lost(topic.name()).unwrap();
        lost.restore_channel(fast.channel.name());
        let missing =
            restored.broker.repairs().missing_from_topic(&lost, &mut greeting(&replica, &topic).1).await;
        assert_eq!(missing, RangeSet::from_iter([fetched]));
    }
}

/// Found by the simulation: scenario `copies-all`, seed 696.
#[tokio::test]
async fn a_node_that_takes_over_while_it_holds_back_wakes_those_consumers_too() {
    let (owner, replica) = (Fixture::start(Limits::default()).await, Fixture::start(Limits::default()).await);
    let topic = owner.topic("t");
    owner.consumer(&topic, "c");
    owner.publish(&topic, &["1"]).await;
    replica.broker.failovers().hold_back(true);
    let consumer = replica.consumer(&take_over(&owner, &topic, &replica).await, "c");
    assert_eq!(consumer.take(1), []);
    assert_eq!(consumer.client.wait_state(), WaitState::Waiting);
    replica.broker.failovers().hold_back(false);
    assert_ne!(consumer.client.wait_state(), WaitState::Waiting);
    assert_eq!(consumer.consume(1).await, ["1"]);
}

#[tokio::test]
async fn consumers_stop_waiting_for_the_disk_once_their_node_holds_back() {
    let node = Fixture::start(Limits::default()).await;
    let topic = node.topic("t");
    let consumer = node.consumer(&topic, "c");
    node.publish(&topic, &["1"]).await;
    // The read makes no progress before the next await, as on a disk that hangs.
    assert_eq!(consumer.take(1), []);
    assert_eq!(consumer.client.wait_state(), WaitState::Reading);

    node.broker.failovers().hold_back(true);
    assert_eq!(consumer.client.wait_state(), WaitState::Woken);
}

#[tokio::test]
async fn a_node_that_holds_back_offers_no_messages_to_relays() {
    let node = Fixture::start(Limits::default()).await;
    let topic = node.topic("t");
    let link = node.consumer(&topic, "c");
    node.publish(&topic, &["1"]).await;
    node.broker.failovers().hold_back(true);
    assert_eq!(link.channel.await_more(&link.client), (0, false));
    node.broker.failovers().hold_back(false);
    assert!(!link.client.wait_state().is_watching(), "it is told to look again");
    assert_eq!(link.channel.await_more(&link.client), (1, false));
}

#[tokio::test]
async fn filters_order_and_expiry_apply_during_a_failover() {
    let (owner, replica) = (Fixture::start(Limits::default()).await, Fixture::start(Limits::default()).await);
    let topic = owner.topic("t");
    let _channels = ["only", "order", "expire"].map(|name| owner.consumer(&topic, name));
    owner.publish(&topic, &[r#"{"k":"a"}"#, r#"{"k":"b"}"#]).await;
    follow(
        &replica,
        &[("t/only", "only", "json:/k = b"), ("t/order", "order", "all"), ("t/expire", "expire", "1ms dead")],
    );
    let served = take_over(&owner, &topic, &replica).await;
    assert_eq!(replica.consumer(&served, "only").consume(1).await, [r#"{"k":"b"}"#]);
    let ordered = replica.consumer(&served, "order");
    ordered.hold(1).await;
    assert_eq!(ordered.take(1), []);
    wait_for_depth(&served, "expire.dead", 2).await;
}

/// Found by the simulation: scenario `relay-all`, seed 758.
#[tokio::test]
async fn finished_messages_that_are_fetched_back_do_not_reach_a_channel_that_the_replica_lacks() {
    let (owner, replica) = (Fixture::start(Limits::default()).await, Fixture::start(Limits::default()).await);
    let topic = owner.topic("t");
    let consumers = ["c", "live#ephemeral"].map(|name| owner.consumer(&topic, name));
    owner.publish(&topic, &["1", "2"]).await;
    for consumer in &consumers {
        consumer.consume(2).await;
    }
    follow(&replica, &[("t", "keep", "7d")]);
    replicate(&owner, &topic, &replica, (1, 3)).await;
    replica.broker.failovers().take_over(OWNER, |_, _| false, |_| Vec::new(), |_| true);
    let served = replica.broker.failovers().served_for(OWNER).next().unwrap();
    served.history().replay(&served.channel("c").unwrap(), &Selector::default(), 0, false).await.unwrap();
    replica.broker.settled(replica.broker.barrier()).await.unwrap();
    // As reclaim does once the segment is sealed.
    topic.with_tail(|tail| tail.retain_runs(0, |_| false));

    let key = served.key();
    let mut theirs =
        Description::parse(&replica.broker.replicas().describe(key).unwrap()).remove(key).unwrap();
    let missing = owner.broker.repairs().missing_from_topic(&topic, &mut theirs).await;
    let chunk = replica.broker.replicas().read(key, &missing).unwrap().read(1).await.unwrap().unwrap();
    owner.broker.settled(owner.broker.repairs().restore(&topic, &chunk, &theirs, |_| 0)).await.unwrap();
    assert_eq!(consumers[1].channel.unfinished(), 0);
}

#[tokio::test]
async fn a_replica_counts_events_as_unfinished_only_once_they_have_a_channel() {
    let (owner, replica) = (Fixture::start(Limits::default()).await, Fixture::start(Limits::default()).await);
    replica.broker.reserve_events(true);
    let topic = owner.topic(bruit_policy::EVENTS);
    let key = TopicKey::replica(OWNER, topic.name()).unwrap();
    owner.publish(&topic, &["not history yet"]).await;
    replicate(&owner, &topic, &replica, (1, 2)).await;
    assert_eq!(
        (replica.broker.replicas().messages(&key), replica.broker.replicas().unfinished(&key)),
        (1, 0)
    );
    let _pager = owner.consumer(&topic, "pager");
    replicate(&owner, &topic, &replica, (1, 2)).await;
    assert_eq!(replica.broker.replicas().unfinished(&key), 1);
}

#[tokio::test]
async fn a_channel_that_was_deleted_after_its_owner_died_is_not_served() {
    let (owner, replica) = (Fixture::start(Limits::default()).await, Fixture::start(Limits::default()).await);
    let topic = owner.topic("t");
    let _consumers = ["stays", "goes"].map(|name| owner.consumer(&topic, name));
    owner.publish(&topic, &["1"]).await;
    replicate(&owner, &topic, &replica, (1, 2)).await;
    replica.broker.failovers().take_over(
        OWNER,
        |_, channel| channel == Some("goes"),
        |_| Vec::new(),
        |_| true,
    );
    let served = replica.broker.failovers().served_for(OWNER).next().unwrap();
    assert_eq!(["stays", "goes"].map(|name| served.channel(name).is_some()), [true, false]);
}

#[tokio::test]
async fn a_message_that_is_replayed_during_a_failover_and_expires_says_so() {
    let (owner, replica) = (Fixture::start(Limits::default()).await, Fixture::start(Limits::default()).await);
    let topic = owner.topic("t");
    let consumer = owner.consumer(&topic, "c");
    owner.publish(&topic, &["1"]).await;
    let served = take_over(&owner, &topic, &replica).await;
    consumer.consume(1).await;
    replica.consumer(&served, "c").consume(1).await;
    served.history().replay(&served.channel("c").unwrap(), &Selector::default(), 0, false).await.unwrap();
    follow(&replica, &[("t/c", "expire", "1ms dead")]);
    wait_for_depth(&served, "c.dead", 1).await;
    replica.broker.settled(replica.broker.barrier()).await.unwrap();
    let theirs = Description::parse(&replica.broker.replicas().describe(served.key()).unwrap());
    owner.broker.outgoing().merge(&topic, &theirs[served.key()], |_| false).await.unwrap();
    for topic in [served, topic] {
        assert_eq!(
            topic.channel("c.dead").unwrap().deaths().0,
            [bruit_delivery::dead_letters::Cause::Expired].into()
        );
    }
}

#[tokio::test]
async fn a_replay_that_a_replica_has_missed_leaves_its_word_on_the_other_channels() {
    let (owner, replica) = (Fixture::start(Limits::default()).await, Fixture::start(Limits::default()).await);
    let topic = owner.topic("t");
    let [replayed, other] = ["replayed", "other"].map(|name| owner.consumer(&topic, name));
    owner.publish(&topic, &["1"]).await;
    replayed.consume(1).await;
    let served = take_over(&owner, &topic, &replica).await;
    topic.history().replay(&replayed.channel, &Selector::default(), 0, false).await.unwrap();

    replica.consumer(&served, "other").consume(1).await;
    replica.broker.settled(replica.broker.barrier()).await.unwrap();
    let theirs = Description::parse(&replica.broker.replicas().describe(served.key()).unwrap());
    owner.broker.outgoing().merge(&topic, &theirs[served.key()], |_| false).await.unwrap();
    assert_eq!([replayed, other].map(|consumer| consumer.channel.stats().depth), [1, 0]);
}

/// A stored copy may list deferred publishes among the dead letters.
#[tokio::test]
async fn a_message_that_is_still_in_its_channel_at_the_replica_stays_in_it_here() {
    let (owner, replica) = (Fixture::start(Limits::default()).await, Fixture::start(Limits::default()).await);
    let topic = owner.topic("t");
    let (consumer, dead) = (owner.consumer(&topic, "c"), owner.consumer(&topic, "c.dead"));
    owner.publish(&topic, &["in both"]).await;
    dead.channel.redeliver(&RangeSet::from_iter([(1, 2)]), 0, false);
    replicate(&owner, &topic, &replica, (1, 2)).await;
    let key = TopicKey::replica(OWNER, topic.name()).unwrap();
    let theirs = Description::parse(&replica.broker.replicas().describe(&key).unwrap());
    owner.broker.outgoing().merge(&topic, &theirs[&key], |_| false).await.unwrap();
    assert!(consumer.channel.failed().is_empty(), "it is on its way out of the channel");
    assert_eq!(consumer.consume(1).await, ["in both"]);
}

#[tokio::test]
async fn a_served_topic_without_channels_gives_its_backlog_to_those_that_the_mesh_makes() {
    let (owner, replica) = (Fixture::start(Limits::default()).await, Fixture::start(Limits::default()).await);
    let topic = owner.topic("t");
    owner.publish(&topic, &["1", "2"]).await;
    let served = take_over(&owner, &topic, &replica).await;
    let _consumers = ["c", "d", "live#ephemeral"].map(|name| replica.consumer(&replica.topic("t"), name));
    replica.broker.failovers().start_served_channels();
    assert_eq!(Vec::from_iter(served.channels().iter().map(|channel| channel.stats().depth)), [2, 2]);
}
