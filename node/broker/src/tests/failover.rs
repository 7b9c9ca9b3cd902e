//! Policies for what an absent node has left.

use std::sync::Arc;

use bruit_journal::ranges::RangeSet;
use bruit_wire::{ChannelName, TopicKey};

use super::{Fixture, dead::follow};
use crate::{
    CatchUp, DeadLetters, Limits, ReplicaRecords, Selector, Signal, Topic, dead_letter_channel,
    dead_letters_in,
};

const OWNER: u64 = 7;

/// Have a node take over what another one has of a topic.
async fn take_over(owner: &Fixture, topic: &Arc<Topic>, replica: &Fixture) -> Arc<Topic> {
    let state = owner.broker.describe(topic, owner.broker.reserve_changes(), 1).unwrap();
    let messages = CatchUp::new(Arc::clone(topic), RangeSet::default()).read(1).await.unwrap().unwrap();
    for chunk in [state, messages] {
        let incoming = ReplicaRecords { owner: OWNER, chunk, left_out: Arc::default() };
        replica.broker.settled(replica.broker.keep(incoming, &Arc::<Signal>::default())).await.unwrap();
    }
    assert_eq!(replica.broker.take_over(OWNER, |_| false, |_| Vec::new()), 1);
    replica.broker.served_for(OWNER).next().unwrap()
}

async fn wait_for_depth(topic: &Topic, channel: &str, depth: u64) {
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

    replica.broker.step_down(OWNER);
    let told =
        replica.broker.describe_replica(&TopicKey::replica(OWNER, &"t".parse().unwrap()).unwrap()).unwrap();
    let told = dead_letters_in(&told);
    let copied = format!("{OWNER:016x}/t");
    let dead_lettered: &DeadLetters = &told[&(copied.as_str(), dead)];
    let all = RangeSet::from_iter([(0, u64::MAX)]);
    topic.finish_elsewhere(name, &all, dead_lettered, u64::MAX);
    wait_for_depth(&topic, dead, 2).await;
    wait_for_depth(&topic, c, 0).await;
    assert_eq!(owner.consumer(&topic, dead).consume(2).await.len(), 2);
    topic.finish_elsewhere(name, &all, dead_lettered, u64::MAX);
    owner.publish(&topic, &["new"]).await;
    wait_for_depth(&topic, c, 1).await;
    assert_eq!(topic.channel(dead).unwrap().stats().depth, 0, "each of them dies once");
}

#[tokio::test]
async fn what_is_delivered_again_is_not_finished_by_a_node_that_has_not_heard_of_it() {
    let (owner, replica) = (Fixture::start(Limits::default()).await, Fixture::start(Limits::default()).await);
    let topic = owner.topic("t");
    let (consumer, _other) = (owner.consumer(&topic, "c"), owner.consumer(&topic, "d"));
    owner.publish(&topic, &["1", "2", "3"]).await;
    let served = take_over(&owner, &topic, &replica).await;
    // The heir has made many more changes than the owner ever will.
    for _ in 0..100 {
        replica.broker.reserve_changes();
    }
    let channel = served.channel("c").unwrap();
    replica.broker.settled(served.set_channel_paused(&channel, true)).await.unwrap();

    assert_eq!(consumer.consume(3).await.len(), 3);
    assert_eq!(topic.replay(&consumer.channel, &Selector::default(), 0, false).await.unwrap().messages, 3);
    let heard = replica
        .broker
        .replica_state(&TopicKey::replica(OWNER, &"t".parse().unwrap()).unwrap())
        .unwrap()
        .control;
    let name = ChannelName::new("c").unwrap();
    let finished = RangeSet::from_iter([(0, u64::MAX)]);
    topic.finish_elsewhere(&name, &finished, &DeadLetters::new(), heard);
    assert_eq!(consumer.channel.stats().depth, 3);
    topic.finish_elsewhere(&name, &finished, &DeadLetters::new(), owner.broker.reserve_changes());
    assert_eq!(consumer.channel.stats().depth, 0);
}
