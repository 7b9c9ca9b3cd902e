//! Replays and dead letters at nodes that have missed a replay, or lack the bodies.

use std::{
    sync::Arc,
    task::{Context, Waker},
};

use bruit_journal::{known_replays::is_marker, ranges::RangeSet, record::Record};
use bruit_wire::TopicKey;

use super::{
    Fixture,
    damage::greeting,
    dead::follow,
    failover::{OWNER, replicate, store, wait_for_depth},
};
use crate::{Description, Limits, Selector, Topic, tasks::checkpoints};

const ALL: (u64, u64) = (0, u64::MAX);
const NO_BODIES: (u64, u64) = (0, 0);

async fn node() -> Fixture {
    let node = Fixture::start(Limits::default()).await;
    follow(&node, &[("t", "keep", "7d")]);
    node
}

fn key() -> TopicKey {
    TopicKey::replica(OWNER, &"t".parse().unwrap()).unwrap()
}

async fn commit(node: &Fixture) {
    node.broker.settled(node.broker.barrier()).await.unwrap();
}

/// An owner whose channel `c` has finished two messages, and a replica that knows no more than that.
async fn finished_twice() -> (Fixture, Arc<Topic>, Fixture) {
    let (owner, stale) = (node().await, node().await);
    let topic = owner.topic("t");
    let consumer = owner.consumer(&topic, "c");
    owner.publish(&topic, &["1", "2"]).await;
    consumer.consume(2).await;
    replicate(&owner, &topic, &stale, ALL).await;
    (owner, topic, stale)
}

async fn replay(topic: &Topic) {
    topic.history().replay(&topic.channel("c").unwrap(), &Selector::default(), 0, false).await.unwrap();
}

/// Have two messages fail, and wait for `delay` ms.
async fn fail_two(node: &Fixture, topic: &Arc<Topic>, delay: u64) {
    let consumer = node.consumer(topic, "c");
    for (number, _) in consumer.hold(2).await {
        consumer.channel.requeue(&consumer.client, number, delay).unwrap();
    }
}

/// Serve the copy, or make its topic anew. `None` if it has no bodies.
async fn serve(node: &Fixture) -> Option<Arc<Topic>> {
    commit(node).await;
    node.broker.failovers().step_down(OWNER);
    node.broker.failovers().take_over(OWNER, |_, _| false, |_| Vec::new(), |_| true);
    node.broker.failovers().served_for(OWNER).next()
}

/// Take the steps of a handshake between two replicas, and return what `server` then serves.
async fn meet(server: &Fixture, other: &Fixture) -> Arc<Topic> {
    commit(other).await;
    let described = other.broker.replicas().describe(&key()).unwrap();
    let theirs = &Description::parse(&described)[&key()];
    if let Some(served) = serve(server).await {
        server.broker.outgoing().merge(&served, theirs, |_| false).await.unwrap();
    }
    commit(server).await;
    if let Some(news) = server.broker.replicas().news(&described, |_, _, _| true) {
        store(server, news).await;
    }
    let missing = server.broker.repairs().missing_from_replica(&key(), theirs).await;
    let mut missing = other.broker.replicas().read(&key(), &missing).unwrap();
    while let Some(chunk) = missing.read(1).await.unwrap() {
        store(server, chunk).await;
    }
    let served = serve(server).await.unwrap();
    server.broker.outgoing().merge(&served, theirs, |_| false).await.unwrap();
    served
}

/// Have the owner hear a replica, and return how many messages `c` has left.
async fn left_after_return(owner: &Fixture, replica: &Fixture) -> u64 {
    commit(replica).await;
    let topic = owner.topic("t");
    owner.broker.outgoing().merge(&topic, &greeting(replica, &topic).1, |_| false).await.unwrap();
    topic.channel("c").unwrap().unfinished()
}

#[tokio::test]
async fn a_replay_survives_a_stale_replica_whichever_serves_with_or_without_bodies_and_retries() {
    for case in 0..8 {
        let [has_bodies, is_retried, stale_serves] = [1, 2, 4].map(|bit| case & bit > 0);
        let ((owner, topic, stale), fresh) = (finished_twice().await, node().await);
        replay(&topic).await;
        if is_retried {
            fail_two(&owner, &topic, 600_000).await;
        }
        replicate(&owner, &topic, &fresh, if has_bodies { ALL } else { NO_BODIES }).await;

        let (server, other) = if stale_serves { (&stale, &fresh) } else { (&fresh, &stale) };
        let stats = meet(server, other).await.channel("c").unwrap().stats();
        assert_eq!(
            (stats.depth, stats.deferred_count),
            if is_retried { (0, 2) } else { (2, 0) },
            "case {case}"
        );
        assert_eq!(left_after_return(&owner, server).await, 2, "case {case}");
    }
}

#[tokio::test]
async fn what_is_finished_after_a_replay_stays_finished_at_every_node() {
    let ((owner, topic, stale), fresh) = (finished_twice().await, node().await);
    replay(&topic).await;
    replicate(&owner, &topic, &fresh, ALL).await;
    stale.consumer(&meet(&stale, &fresh).await, "c").consume(2).await;

    assert_eq!(meet(&stale, &fresh).await.unfinished(), 0);
    assert_eq!(meet(&fresh, &stale).await.unfinished(), 0);
    assert_eq!(left_after_return(&owner, &fresh).await, 0);
}

#[tokio::test]
async fn a_restarted_owner_keeps_its_replay_from_a_replica_that_has_numbered_later_changes() {
    let (owner, topic, stale) = finished_twice().await;
    replay(&topic).await;
    fail_two(&owner, &topic, 600_000).await;
    commit(&owner).await;

    stale.broker.outgoing().pass_change(1 << 59);
    let served = serve(&stale).await.unwrap();
    served.set_channel_paused(&served.channel("c").unwrap(), true);
    assert_eq!(left_after_return(&owner, &stale).await, 2);
    assert_eq!(left_after_return(&owner.killed().await, &stale).await, 2);
}

#[tokio::test]
async fn a_checkpoint_has_the_replays_of_own_topics_and_of_copies() {
    let (owner, topic, _) = finished_twice().await;
    replay(&topic).await;
    replicate(&owner, &topic, &owner, ALL).await;
    let known = topic.replication().known_replays();

    // It begins behind every segment, so that no record is read.
    let checkpoint = checkpoints::build(&owner.broker, owner.broker.segment_begun.now() + 1).await;
    bruit_journal::upkeep::write_checkpoint(&owner.broker.shared().store, &checkpoint).await.unwrap();
    let again = owner.killed().await;
    assert_eq!(known.len(), 1);
    assert_eq!(again.topic("t").replication().known_replays(), known);
    assert_eq!(again.broker.replicas.lock().known_replays(&key()), known);
}

#[tokio::test]
async fn a_replica_that_has_missed_a_replay_is_believed_about_the_other_messages() {
    let (owner, topic, stale) = finished_twice().await;
    owner.publish(&topic, &["3"]).await;
    replicate(&owner, &topic, &stale, (3, 4)).await;
    let first = Selector { numbers: Some(vec![1]), ..Selector::default() };
    topic.history().replay(&topic.channel("c").unwrap(), &first, 0, false).await.unwrap();

    stale.consumer(&serve(&stale).await.unwrap(), "c").consume(1).await;
    assert_eq!(left_after_return(&owner, &stale).await, 1);
    assert_eq!(owner.consumer(&topic, "c").consume(1).await, ["1"]);
}

#[tokio::test]
async fn a_replay_in_a_failover_covers_what_only_the_owner_had_finished() {
    for (is_replayed, left) in [(true, 3), (false, 0)] {
        let (owner, topic, stale) = finished_twice().await;
        owner.publish(&topic, &["3"]).await;
        replicate(&owner, &topic, &stale, (3, 4)).await;
        owner.consumer(&topic, "c").consume(1).await;
        let served = serve(&stale).await.unwrap();
        if is_replayed {
            replay(&served).await;
        }
        assert_eq!(left_after_return(&owner, &stale).await, left);
    }
}

/// Have a replica replay the two finished messages and a waiting third one, and copy that to a node that then stays away.
async fn replayed_in_failover() -> (Fixture, Fixture, Fixture) {
    let ((owner, topic, server), late) = (finished_twice().await, node().await);
    owner.publish(&topic, &["3"]).await;
    replicate(&owner, &topic, &server, (3, 4)).await;
    let served = serve(&server).await.unwrap();
    replay(&served).await;
    replicate(&server, &served, &late, ALL).await;
    (owner, server, late)
}

#[tokio::test]
async fn a_late_replica_repeats_nothing_of_a_replay_that_the_owner_has_continued() {
    let (owner, server, late) = replayed_in_failover().await;
    assert_eq!(left_after_return(&owner, &server).await, 3);
    owner.consumer(&owner.topic("t"), "c").consume(3).await;
    assert_eq!(left_after_return(&owner, &late).await, 0);
    commit(&owner).await;
    let owner = owner.killed().await;
    assert_eq!(left_after_return(&owner, &late).await, 0);

    replay(&serve(&late).await.unwrap()).await;
    assert_eq!(left_after_return(&owner, &late).await, 3, "another replay is news");
}

#[tokio::test]
async fn a_replay_stays_news_until_the_owner_has_all_its_messages() {
    let (owner, server, late) = replayed_in_failover().await;
    let topic = owner.topic("t");
    // As reclaim does once the segment is sealed.
    topic.with_tail(|tail| tail.forget_finished(1..3));
    assert_eq!(left_after_return(&owner, &server).await, 1);

    let mut theirs = greeting(&late, &topic).1;
    let missing = owner.broker.repairs().missing_from_topic(&topic, &mut theirs).await;
    let chunk = late.broker.replicas().read(&key(), &missing).unwrap().read(1).await.unwrap().unwrap();
    owner.broker.settled(owner.broker.repairs().restore(&topic, &chunk, &theirs, |_| 0)).await.unwrap();
    assert_eq!(left_after_return(&owner, &late).await, 3);
}

#[tokio::test]
async fn a_replay_does_not_come_back_to_a_channel_that_was_deleted_and_made_again() {
    let ((owner, topic, _), late) = (finished_twice().await, node().await);
    replay(&topic).await;
    replicate(&owner, &topic, &late, ALL).await;
    let old = topic.channel("c").unwrap();
    topic.delete_channel("c", old.number());
    let new = topic.channel_or_create(old.name()).unwrap();

    let mut theirs = greeting(&late, &topic).1;
    theirs.note_removed(old.name().clone(), RangeSet::from_iter([(1, 3)]));
    owner.broker.outgoing().merge(&topic, &theirs, |_| false).await.unwrap();
    assert_eq!(new.unfinished(), 0);
}

#[tokio::test]
async fn an_owner_believes_a_replica_about_a_new_channel_only_if_that_began_it_as_early() {
    for (first_there, left) in [(1, 2), (2, 3)] {
        let (owner, replica) = (node().await, node().await);
        let (topic, name) = (owner.topic("t"), "c".parse().unwrap());
        drop(owner.consumer(&topic, "other"));
        owner.publish(&topic, &["1", "2", "3"]).await;
        replicate(&owner, &topic, &replica, ALL).await;
        let served = serve(&replica).await.unwrap();
        served.boundaries().begin_channel(&name, first_there, &RangeSet::default()).unwrap();
        replica.consumer(&served, "c").consume(1).await;

        topic.boundaries().begin_channel(&name, 1, &RangeSet::default()).unwrap();
        assert_eq!(left_after_return(&owner, &replica).await, left);
    }
}

#[tokio::test]
async fn two_replicas_that_have_each_replayed_their_part_deliver_both_once() {
    let ((owner, topic, _), first, second) = (finished_twice().await, node().await, node().await);
    for (replica, part) in [(&first, (1, 2)), (&second, (2, 3))] {
        replicate(&owner, &topic, replica, part).await;
        replay(&serve(replica).await.unwrap()).await;
    }
    assert_eq!(first.consumer(&meet(&first, &second).await, "c").consume(2).await, ["1", "2"]);
    assert_eq!(meet(&first, &second).await.unfinished(), 0);
}

#[tokio::test]
async fn a_replay_of_an_older_release_survives_a_stale_replica_too() {
    for stale_serves in [false, true] {
        let ((owner, topic, stale), fresh) = (finished_twice().await, node().await);
        replicate(&owner, &topic, &fresh, ALL).await;
        replay(&topic).await;
        let described =
            owner.broker.outgoing().describe(&topic, owner.broker.outgoing().reserve_changes(), 1).unwrap();
        let without_ids = described.filtered(|record| match record {
            Record::Redelivered { redeliveries, .. } => !redeliveries.iter().any(|it| is_marker(&it)),
            _ => true,
        });
        store(&fresh, without_ids.unwrap()).await;

        let (server, other) = if stale_serves { (&stale, &fresh) } else { (&fresh, &stale) };
        assert_eq!(meet(server, other).await.unfinished(), 2);
    }
}

#[tokio::test]
async fn a_stand_in_passes_on_dead_letters_and_retries_whose_bodies_it_lacks() {
    let (owner, replica, stand_in, third) = (node().await, node().await, node().await, node().await);
    let topic = owner.topic("t");
    let consumer = owner.consumer(&topic, "c");
    owner.publish(&topic, &["finished", "retried", "retried", "dead", "dead"]).await;
    consumer.consume(1).await;
    fail_two(&owner, &topic, 600_000).await;
    follow(&owner, &[("t/c", "max-attempts", "1")]);
    fail_two(&owner, &topic, 0).await;
    wait_for_depth(&topic, "c.dead", 2).await;
    owner.broker.dead_letters().moved().await;
    replicate(&owner, &topic, &replica, ALL).await;

    owner.publish(&topic, &["new"]).await;
    replicate(&owner, &topic, &stand_in, (6, 7)).await;
    replicate(&stand_in, &serve(&stand_in).await.unwrap(), &third, ALL).await;

    let served = meet(&third, &replica).await;
    let [queue, dead] = ["c", "c.dead"].map(|name| served.channel(name).unwrap().stats());
    assert_eq!((queue.depth, queue.deferred_count, dead.depth), (1, 2, 2));
}

/// An owner with two dead letters, and a replica that has redriven them in a failover.
async fn redriven_in_failover() -> (Fixture, Arc<Topic>, Fixture) {
    let (owner, replica) = (node().await, node().await);
    let topic = owner.topic("t");
    drop(owner.consumer(&topic, "c"));
    owner.publish(&topic, &["1", "2"]).await;
    follow(&owner, &[("t", "keep", "7d"), ("t/c", "max-attempts", "1")]);
    fail_two(&owner, &topic, 0).await;
    owner.broker.dead_letters().moved().await;
    replicate(&owner, &topic, &replica, ALL).await;

    let served = serve(&replica).await.unwrap();
    let [dead, source] = ["c.dead", "c"].map(|name| served.channel(name).unwrap());
    let redriven = replica
        .broker
        .dead_letters()
        .redrive(&served, (&dead, &source), &Selector::default(), 0, false)
        .await;
    assert_eq!(redriven.unwrap().messages, 2);
    commit(&replica).await;
    (owner, topic, replica)
}

fn queued_and_dead(node: &Fixture) -> [u64; 2] {
    ["c", "c.dead"].map(|name| node.topic("t").channel(name).unwrap().unfinished())
}

#[tokio::test]
async fn a_redrive_in_a_failover_is_completed_after_an_interrupted_merge() {
    for is_killed in [false, true] {
        let (owner, topic, replica) = redriven_in_failover().await;
        let theirs = greeting(&replica, &topic).1;
        // The stream ends while the merge waits for the disk.
        let outgoing = owner.broker.outgoing();
        let mut merge = Box::pin(outgoing.merge(&topic, &theirs, |_| false));
        assert!(merge.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        drop(merge);
        assert_eq!(queued_and_dead(&owner), [2, 2]);

        let owner = if is_killed { owner.killed().await } else { owner };
        left_after_return(&owner, &replica).await;
        assert_eq!(queued_and_dead(&owner), [2, 0], "killed: {is_killed}");
    }
}

#[tokio::test]
async fn a_redrive_in_a_failover_leaves_letters_that_have_died_again_even_if_they_are_replayed() {
    let (owner, topic, replica) = redriven_in_failover().await;
    left_after_return(&owner, &replica).await;
    fail_two(&owner, &topic, 0).await;
    owner.broker.dead_letters().moved().await;
    left_after_return(&owner, &replica).await;
    assert_eq!(queued_and_dead(&owner), [0, 2]);

    replay(&topic).await;
    left_after_return(&owner, &replica).await;
    assert_eq!(queued_and_dead(&owner), [2, 2]);
}

#[tokio::test]
async fn a_late_replica_brings_back_neither_a_finished_redrive_nor_its_dead_letters() {
    let (owner, topic, replica) = redriven_in_failover().await;
    left_after_return(&owner, &replica).await;
    owner.consumer(&topic, "c").consume(2).await;
    commit(&owner).await;
    let owner = owner.killed().await;
    left_after_return(&owner, &replica).await;
    assert_eq!(queued_and_dead(&owner), [0, 0]);

    follow(&replica, &[("t", "keep", "7d"), ("t/c", "max-attempts", "1")]);
    fail_two(&replica, &serve(&replica).await.unwrap(), 0).await;
    replica.broker.dead_letters().moved().await;
    left_after_return(&owner, &replica).await;
    assert_eq!(queued_and_dead(&owner), [0, 0]);
}
