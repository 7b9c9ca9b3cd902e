//! Deletions and channels of which a node hears late.

use std::{sync::Arc, time::Duration};

use bruit_journal::{Run, Span, numbering::Numbering, ranges::RangeSet};

use super::{
    Fixture,
    damage::greeting,
    dead::follow,
    failover::{OWNER, replicate, store, wait_for_depth},
};
use crate::{Channel, Limits, Missed, Selector, Topic};

/// Give a channel all messages from before its creation.
async fn backdate(topic: &Topic, channel: &Arc<Channel>) {
    topic.extend_channel(
        channel,
        topic.positions().first_since(0).await..channel.began(),
        &RangeSet::default(),
    );
}

#[tokio::test]
async fn a_restored_node_that_follows_a_deletion_does_not_finish_what_it_has_lost() {
    // The lost messages are in the topic that was deleted and made again, or in a newer one.
    for name in ["deleted", "newer"] {
        let (owner, replica) =
            (Fixture::start(Limits::default()).await, Fixture::start(Limits::default()).await);
        owner.publish(&owner.topic("deleted"), &["before the backup"]).await;
        let restored = owner.copied(Numbering::new(1, 0, 1_800_000_000_000, 0)).await;
        owner.broker.delete_topic("deleted", owner.topic("deleted").number()).unwrap();
        let lost = owner.topic(name);
        owner.consumer(&lost, "c");
        owner.publish(&lost, &["lost"]).await;
        replicate(&owner, &lost, &replica, (0, u64::MAX)).await;

        assert!(!restored.broker.delete_topic_as_of(&restored.topic("deleted"), u64::MAX, Vec::new).await);
        let topic = restored.topic(name);
        let consumer = restored.consumer(&topic, "c");
        restored.publish(&topic, &["new"]).await;
        let (key, mut theirs) = greeting(&replica, &topic);
        restored.broker.outgoing().pass_change(theirs.last_change);
        store(
            &replica,
            restored
                .broker
                .outgoing()
                .describe(&topic, restored.broker.outgoing().reserve_changes(), 1)
                .unwrap(),
        )
        .await;
        assert_eq!(replica.broker.replicas().unfinished(&key), 1, "{name}");

        let missing = restored.broker.repairs().missing_from_topic(&topic, &mut theirs).await;
        let chunk = replica.broker.replicas().read(&key, &missing).unwrap().read(1).await.unwrap().unwrap();
        restored
            .broker
            .settled(restored.broker.repairs().restore(&topic, &chunk, &theirs, |_| 0))
            .await
            .unwrap();
        assert_eq!(consumer.channel.stats().depth, 2, "{name}");
        let again = restored.killed().await;
        assert_eq!(
            again.topic(name).channel("c").unwrap().stats().depth,
            2,
            "{name}: a deleted message is back"
        );
    }
}

#[tokio::test]
async fn a_deletion_at_a_restored_node_takes_what_an_earlier_life_has_numbered_higher() {
    let (first, replica) = (Fixture::start(Limits::default()).await, Fixture::start(Limits::default()).await);
    first.publish(&first.topic("t"), &["before the backup"]).await;
    let [restored, earlier] = [0, 9].map(|turn| first.copied(Numbering::new(1, turn, 1_800_000_000_000, 0)));
    let (restored, earlier) = (restored.await, earlier.await);
    earlier.consumer(&earlier.topic("t"), "c");
    earlier.publish(&earlier.topic("t"), &["deleted"]).await;
    replicate(&earlier, &earlier.topic("t"), &replica, (0, u64::MAX)).await;

    restored.broker.delete_topic("t", restored.topic("t").number()).unwrap();
    let topic = restored.topic("t");
    restored.consumer(&topic, "c");
    let mut theirs = greeting(&replica, &topic).1;
    assert!(theirs.next > topic.messages().end());
    let missing = restored.broker.repairs().missing_from_topic(&topic, &mut theirs).await;
    assert!(missing.is_empty(), "{missing:?}");
}

#[tokio::test]
async fn messages_that_come_back_are_no_dead_letters_in_a_channel_that_the_replica_does_not_know() {
    let (owner, replica) = (Fixture::start(Limits::default()).await, Fixture::start(Limits::default()).await);
    owner.consumer(&owner.topic("t"), "c");
    let restored = owner.copied(Numbering::new(1, 0, 1_800_000_000_000, 0)).await;
    owner.publish(&owner.topic("t"), &["lost"]).await;
    replicate(&owner, &owner.topic("t"), &replica, (0, u64::MAX)).await;

    let topic = restored.topic("t");
    let channels = ["c", "c.dead"].map(|name| restored.consumer(&topic, name).channel);
    let (key, mut theirs) = greeting(&replica, &topic);
    let missing = restored.broker.repairs().missing_from_topic(&topic, &mut theirs).await;
    let chunk = replica.broker.replicas().read(&key, &missing).unwrap().read(1).await.unwrap().unwrap();
    restored.broker.settled(restored.broker.repairs().restore(&topic, &chunk, &theirs, |_| 0)).await.unwrap();
    assert_eq!(channels.map(|channel| channel.stats().depth), [1, 0]);
}

#[tokio::test]
async fn a_message_that_two_replicas_send_back_in_different_records_is_queued_once() {
    let start = || Fixture::start(Limits::default());
    let (owner, replicas) = (start().await, [start().await, start().await]);
    owner.consumer(&owner.topic("t"), "c");
    let restored = owner.copied(Numbering::new(1, 0, 1_800_000_000_000, 0)).await;
    owner.publish(&owner.topic("t"), &["1", "2", "3"]).await;

    let (topic, mut fetches) = (restored.topic("t"), Vec::new());
    for (replica, messages) in replicas.iter().zip([(2, 3), (1, 4)]) {
        replicate(&owner, &owner.topic("t"), replica, messages).await;
        let (key, mut theirs) = greeting(replica, &topic);
        let missing = restored.broker.repairs().missing_from_topic(&topic, &mut theirs).await;
        let chunk = replica.broker.replicas().read(&key, &missing).unwrap().read(1).await.unwrap().unwrap();
        fetches.push((chunk, theirs));
    }
    for (chunk, theirs) in fetches {
        restored
            .broker
            .settled(restored.broker.repairs().restore(&topic, &chunk, &theirs, |_| 0))
            .await
            .unwrap();
    }
    let consumer = restored.consumer(&topic, "c");
    assert_eq!(consumer.channel.stats().depth, 3);
    let mut bodies = consumer.consume(3).await;
    bodies.sort();
    assert_eq!(bodies, ["1", "2", "3"]);
}

#[tokio::test]
async fn a_channel_gets_each_earlier_message_once_and_none_after_it_was_emptied_or_recovered() {
    let node = Fixture::start(Limits::default()).await;
    let topic = node.topic("t");
    node.consumer(&topic, "first");
    node.publish(&topic, &["1", "2"]).await;
    let [late, emptied] = ["late", "emptied"].map(|name| node.consumer(&topic, name));
    topic.empty_channel(&emptied.channel);

    backdate(&topic, &late.channel).await;
    assert_eq!(late.consume(2).await, ["1", "2"]);
    let again = node.killed().await;
    let recovered = again.consumer(&again.topic("t"), "late");
    for (topic, channel) in
        [(&topic, &late.channel), (&topic, &emptied.channel), (&again.topic("t"), &recovered.channel)]
    {
        backdate(topic, channel).await;
        assert_eq!(channel.stats().depth, 0, "{}", channel.name());
    }
}

#[tokio::test]
async fn a_recovered_channel_knows_where_it_began_unless_it_was_emptied() {
    for is_clean in [false, true] {
        let node = Fixture::start(Limits::default()).await;
        let topic = node.topic("t");
        node.consumer(&topic, "first");
        node.publish(&topic, &["1", "2"]).await;
        let [_, emptied] = ["late", "emptied"].map(|name| node.consumer(&topic, name));
        node.broker.settled(topic.empty_channel(&emptied.channel)).await.unwrap();

        let again = if is_clean { node.restarted().await } else { node.killed().await };
        let topic = again.topic("t");
        for (name, depth) in [("late", 2), ("emptied", 0)] {
            let channel = topic.channel(name).unwrap();
            backdate(&topic, &channel).await;
            assert_eq!(channel.stats().depth, depth, "{name}");
        }
    }
}

#[tokio::test]
async fn a_replay_at_a_replica_that_has_missed_a_deletion_does_not_bring_its_messages_back() {
    let (owner, replica) = (Fixture::start(Limits::default()).await, Fixture::start(Limits::default()).await);
    let topic = owner.topic("t");
    let consumer = owner.consumer(&topic, "c");
    owner.publish(&topic, &["deleted"]).await;
    consumer.consume(1).await;
    follow(&replica, &[("t", "keep", "7d")]);
    replicate(&owner, &topic, &replica, (1, 2)).await;
    replica.broker.failovers().take_over(OWNER, |_, _| false, |_| Vec::new(), |_| true);
    let served = replica.broker.failovers().served_for(OWNER).next().unwrap();
    served.history().replay(&served.channel("c").unwrap(), &Selector::default(), 0, false).await.unwrap();
    replica.broker.settled(replica.broker.barrier()).await.unwrap();

    owner.broker.delete_topic("t", topic.number()).unwrap();
    let topic = owner.topic("t");
    let missing = owner.broker.repairs().missing_from_topic(&topic, &mut greeting(&replica, &topic).1).await;
    assert!(missing.is_empty(), "{missing:?}");
}

#[tokio::test]
async fn a_replica_that_knows_a_channel_from_before_it_was_backdated_does_not_finish_its_earlier_messages() {
    let (owner, replica) = (Fixture::start(Limits::default()).await, Fixture::start(Limits::default()).await);
    let topic = owner.topic("t");
    owner.consumer(&topic, "first");
    owner.publish(&topic, &["earlier"]).await;
    let late = owner.consumer(&topic, "late");
    replicate(&owner, &topic, &replica, (1, 2)).await;

    backdate(&topic, &late.channel).await;
    owner.broker.outgoing().merge(&topic, &greeting(&replica, &topic).1, |_| false).await.unwrap();
    assert_eq!(late.channel.stats().depth, 1);
}

#[tokio::test]
async fn a_late_deletion_at_a_restored_node_spares_lost_messages_below_one_that_is_finished() {
    let (owner, replica) = (Fixture::start(Limits::default()).await, Fixture::start(Limits::default()).await);
    owner.consumer(&owner.topic("t"), "c");
    owner.publish(&owner.topic("t"), &["before the backup"]).await;
    let restored = owner.copied(Numbering::new(1, 0, 1_800_000_000_000, 0)).await;
    owner.broker.delete_topic("t", owner.topic("t").number()).unwrap();
    let topic = owner.topic("t");
    let consumer = owner.consumer(&topic, "c");
    owner.publish(&topic, &["lost", "finished"]).await;
    let numbers: Vec<u64> = consumer.hold(2).await.into_iter().map(|(number, _)| number).collect();
    consumer.finish(&numbers[1..]);
    replicate(&owner, &topic, &replica, (numbers[0], numbers[1])).await;

    // The replica answers before the news of the deletion comes, and its messages come after it.
    let deleted = restored.topic("t");
    restored.broker.repairs().missing_from_topic(&deleted, &mut greeting(&replica, &deleted).1).await;
    assert!(!restored.broker.delete_topic_as_of(&deleted, u64::MAX, Vec::new).await);
    let topic = restored.broker.repairs().topic_lost(deleted.name()).unwrap();
    let missing =
        restored.broker.repairs().missing_from_topic(&topic, &mut greeting(&replica, &topic).1).await;
    assert_eq!(Vec::from_iter(missing.iter()), [(numbers[0], numbers[1])]);
}

#[tokio::test]
async fn a_late_deletion_leaves_the_later_dead_letters_in_copies_that_nobody_serves() {
    for (until_ms, left) in [(1, Some(1)), (u64::MAX, None)] {
        let (owner, replica) =
            (Fixture::start(Limits::default()).await, Fixture::start(Limits::default()).await);
        let topic = owner.topic("t");
        let consumer = owner.consumer(&topic, "c");
        follow(&owner, &[("t/c", "max-attempts", "1")]);
        owner.publish(&topic, &["dies"]).await;
        let number = consumer.hold(1).await[0].0;
        consumer.channel.requeue(&consumer.client, number, 0).unwrap();
        wait_for_depth(&topic, "c.dead", 1).await;
        replicate(&owner, &topic, &replica, (number, number + 1)).await;

        let deletion = Missed { channel: Some("c.dead".parse().unwrap()), until_ms, is_deletion: true };
        replica.broker.replicas().remove(&greeting(&replica, &topic).0, &[deletion], &[]).await;
        replica.broker.settled(replica.broker.barrier()).await.unwrap();
        replica.broker.failovers().take_over(
            OWNER,
            |_, channel| channel == Some("c.dead"),
            |_| Vec::new(),
            |_| true,
        );
        let dead =
            replica.broker.failovers().served_for(OWNER).next().and_then(|served| served.channel("c.dead"));
        assert_eq!(dead.map(|dead| dead.stats().depth), left);
    }
}

#[tokio::test]
async fn a_channel_that_was_deleted_after_its_topic_leaves_no_backlog_in_the_copies() {
    let (owner, replica) = (Fixture::start(Limits::default()).await, Fixture::start(Limits::default()).await);
    let topic = owner.topic("t");
    owner.consumer(&topic, "c");
    owner.publish(&topic, &["between"]).await;
    replicate(&owner, &topic, &replica, (0, u64::MAX)).await;

    let key = greeting(&replica, &topic).0;
    let deletions = [(None, 1), (Some("c".parse().unwrap()), u64::MAX)].map(|(channel, until_ms)| Missed {
        channel,
        until_ms,
        is_deletion: true,
    });
    replica.broker.replicas().remove(&key, &deletions, &[]).await;
    assert_eq!(replica.broker.replicas().unfinished(&key), 0);
}

#[tokio::test]
async fn a_late_deletion_leaves_an_empty_copy_of_a_topic_that_is_in_use_again() {
    for lasting in [vec!["c".parse().unwrap()], vec![]] {
        let (owner, replica) =
            (Fixture::start(Limits::default()).await, Fixture::start(Limits::default()).await);
        let topic = owner.topic("t");
        owner.consumer(&topic, "c");
        owner.publish(&topic, &["to be fetched"]).await;
        replicate(&owner, &topic, &replica, (0, 0)).await;

        let key = greeting(&replica, &topic).0;
        let deletion = Missed { channel: None, until_ms: 1, is_deletion: true };
        replica.broker.replicas().remove(&key, &[deletion], &lasting).await;
        assert_eq!(replica.broker.replicas().state(&key).is_some(), !lasting.is_empty());
    }
}

#[tokio::test]
async fn a_late_removal_goes_by_the_time_of_each_message_that_is_left_of_a_run() {
    let node = Fixture::start(Limits::default()).await;
    let topic = node.topic("t");
    let consumer = node.consumer(&topic, "c");
    node.publish(&topic, &["before"]).await;
    let removed_ms = node.broker.shared().clock.wall();
    tokio::time::sleep(Duration::from_millis(2)).await;
    for body in ["stays", "finished", "stays too"] {
        node.publish(&topic, &[body]).await;
    }
    let numbers: Vec<u64> = consumer.hold(4).await.into_iter().map(|(number, _)| number).collect();
    consumer.finish(&[numbers[0], numbers[2]]);
    // Each part that is left still begins where the run did.
    for first in [numbers[0], numbers[2]] {
        let run = topic.with_tail(|tail| tail.run_from(first)).unwrap();
        topic.with_tail(|tail| tail.forget_unread(&Run { span: Span { first, count: 1 }, ..run }, &[]));
    }

    topic.boundaries().empty_channel_until(&consumer.channel, removed_ms).await;
    assert_eq!(consumer.channel.stats().in_flight_count, 2);
}

#[tokio::test]
async fn history_that_one_replica_sends_is_taken_although_another_says_that_it_is_finished() {
    let start = || Fixture::start(Limits::default());
    let (owner, full, empty) = (start().await, start().await, start().await);
    let topic = owner.topic("t");
    let consumer = owner.consumer(&topic, "c");
    [&owner, &full].into_iter().for_each(|node| follow(node, &[("t", "keep", "7d")]));
    owner.publish(&topic, &["before the backup"]).await;
    let restored = owner.copied(Numbering::new(1, 0, 1_800_000_000_000, 0)).await;
    follow(&restored, &[("t", "keep", "7d")]);
    owner.publish(&topic, &["history"]).await;
    consumer.consume(2).await;
    replicate(&owner, &topic, &full, (1, 3)).await;
    replicate(&owner, &topic, &empty, (0, 0)).await;

    let topic = restored.topic("t");
    let (key, mut theirs) = greeting(&full, &topic);
    let missing = restored.broker.repairs().missing_from_topic(&topic, &mut theirs).await;
    restored.broker.repairs().missing_from_topic(&topic, &mut greeting(&empty, &topic).1).await;
    let chunk = full.broker.replicas().read(&key, &missing).unwrap().read(1).await.unwrap().unwrap();
    restored.broker.settled(restored.broker.repairs().restore(&topic, &chunk, &theirs, |_| 0)).await.unwrap();
    assert_eq!(topic.history().retained().await.count(), 2);
}

#[tokio::test]
async fn messages_that_come_back_do_not_reach_a_channel_that_was_deleted_after_them() {
    for (deleted_ms, depth) in [(0, 1), (u64::MAX, 0)] {
        let (owner, replica) =
            (Fixture::start(Limits::default()).await, Fixture::start(Limits::default()).await);
        owner.consumer(&owner.topic("t"), "lasting");
        let restored = owner.copied(Numbering::new(1, 0, 1_800_000_000_000, 0)).await;
        owner.publish(&owner.topic("t"), &["lost"]).await;
        replicate(&owner, &owner.topic("t"), &replica, (0, u64::MAX)).await;

        let topic = restored.topic("t");
        let channels = ["lasting", "again"].map(|name| restored.consumer(&topic, name).channel);
        let (key, mut theirs) = greeting(&replica, &topic);
        let missing = restored.broker.repairs().missing_from_topic(&topic, &mut theirs).await;
        let chunk = replica.broker.replicas().read(&key, &missing).unwrap().read(1).await.unwrap().unwrap();
        let ticket = restored
            .broker
            .repairs()
            .restore(&topic, &chunk, &theirs, |channel| channel.map_or(0, |_| deleted_ms));
        restored.broker.settled(ticket).await.unwrap();
        assert_eq!(channels.map(|channel| channel.stats().depth), [1, depth]);
    }
}
