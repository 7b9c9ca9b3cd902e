//! What a node makes of what others say of their copies.

use std::sync::Arc;

use bruit_delivery::Signal;
use bruit_env::AlignedBuf;
use bruit_journal::{
    NewRecord, Op,
    checkpoint::{ChannelState, TopicState},
    replicas,
};
use bruit_wire::TopicKey;

use super::{
    Fixture,
    failover::{store, take_over},
};
use crate::{CatchUp, Chunk, Limits, ReplicaRecords};

/// Describe a replica with these channels, of which each begins with the message of this number.
fn described(name: &TopicKey, channels: &[(&str, u64)], number: u64) -> Chunk {
    let channels = channels.iter().map(|(name, next)| ChannelState {
        name: (*name).to_owned(),
        next: *next,
        ..ChannelState::default()
    });
    let name = name.as_str().to_owned();
    let state = TopicState { name, next: 9, channels: channels.collect(), ..TopicState::default() };
    let mut records = AlignedBuf::default();
    replicas::describe(&state, None, number, 1, &mut records);
    Chunk { stamp: 1, records: records.freeze() }
}

#[tokio::test]
async fn channels_and_finishes_that_only_another_node_knows_are_taken_over_however_old_its_copy_is() {
    let node = Fixture::start(Limits::default()).await;
    let name = TopicKey::replica(7, &"t".parse().unwrap()).unwrap();
    let keep = async |chunk| {
        let incoming = ReplicaRecords { owner: 7, chunk, left_out: Arc::default() };
        node.broker.settled(node.broker.replicas().keep(incoming, &Arc::<Signal>::default())).await.unwrap();
    };
    keep(described(&name, &[("first", 2)], 1_000)).await;
    let theirs = described(&name, &[("first", 4), ("second", 5)], 10);
    let news = node.broker.replicas().news(&theirs, |owner, topic, _| (owner, topic) == (7, "t"));
    keep(news.expect("the second channel")).await;
    let channels = node.broker.replicas().state(&name).unwrap().channels;
    let finished = channels.iter().map(|channel| (channel.name.as_str(), &channel.finished[..]));
    assert_eq!(finished.collect::<Vec<_>>(), [("first", &[(0, 4)][..]), ("second", &[(0, 5)])]);
    let other = described(&TopicKey::replica(8, &"t".parse().unwrap()).unwrap(), &[], 1);
    assert!(node.broker.replicas().news(&other, |_, _, _| false).is_none(), "nobody wants it");
    assert!(node.broker.replicas().news(&other, |_, _, _| true).is_some());
}

/// The numbers of a node begin far from 0, so everything below them takes tens of kilobytes for each channel.
#[tokio::test]
async fn what_is_finished_here_already_is_not_written_again() {
    let node = Fixture::start(Limits::default()).await;
    let (name, first) = (TopicKey::replica(7, &"t".parse().unwrap()).unwrap(), 1 << 44);
    store(&node, described(&name, &[("c", first)], 1)).await;
    let news = |next| node.broker.replicas().news(&described(&name, &[("c", next)], 1), |_, _, _| true);
    assert!(news(first).is_none());

    let news = news(first + 3).unwrap();
    assert!(news.records.len() < 100, "{} bytes", news.records.len());
    store(&node, news).await;
    assert_eq!(node.broker.replicas().state(&name).unwrap().channels[0].finished, [(0, first + 3)]);
}

#[tokio::test]
async fn a_number_from_another_node_does_not_decide_how_much_is_written() {
    let node = Fixture::start(Limits::default()).await;
    let name = TopicKey::replica(7, &"t".parse().unwrap()).unwrap();
    let incoming =
        ReplicaRecords { owner: 7, chunk: described(&name, &[("c", 2)], 1), left_out: Arc::default() };
    node.broker.settled(node.broker.replicas().keep(incoming, &Arc::<Signal>::default())).await.unwrap();
    let mut records = AlignedBuf::default();
    let (topic, op) = (name.as_str(), Op::ChannelCreated { first: u64::MAX, follows: true });
    NewRecord::Control { topic, channel: "c", op, number: 9 }.encode(1, &mut records);
    let theirs = Chunk { stamp: 1, records: records.freeze() };
    let news = node.broker.replicas().news(&theirs, |_, _, _| true).unwrap();
    assert!(news.records.len() < 1 << 17, "{} bytes", news.records.len());
}

#[tokio::test]
async fn a_failover_uses_no_attempt_of_a_backlog_that_an_urgent_message_has_passed() {
    let (owner, replica) = (Fixture::start(Limits::default()).await, Fixture::start(Limits::default()).await);
    for node in [&owner, &replica] {
        node.follow("t/c", "priority", "by upto:|");
    }
    let topic = owner.topic("t");
    let consumer = owner.consumer(&topic, "c");
    owner.publish(&topic, &["1|waits", "9|fails"]).await;
    let failed = consumer.hold(1).await[0].0;
    consumer.channel.requeue(&consumer.client, failed, 600_000).unwrap();

    let served = take_over(&owner, &topic, &replica).await;
    let holding = served.channel("c").unwrap().holding();
    assert_eq!([1, 2].map(|number| holding.find(number).1), [0, 1]);
    assert_eq!(replica.consumer(&served, "c").consume(1).await, ["1|waits"]);
}

#[tokio::test]
async fn a_cancellation_that_comes_before_its_message_lasts_until_that_is_gone() {
    let (owner, replica) = (Fixture::start(Limits::default()).await, Fixture::start(Limits::default()).await);
    let topic = owner.topic("t");
    owner.publish(&topic, &["job"]).await;
    let (key, numbers) = (TopicKey::replica(7, topic.name()).unwrap(), topic.replication().backlog());
    let remembered = [(key.clone(), numbers.clone())];

    store(
        &replica,
        owner.broker.outgoing().describe(&topic, owner.broker.outgoing().reserve_changes(), 1).unwrap(),
    )
    .await;
    replica.broker.note_cancelled(&key, &numbers);
    assert_eq!(replica.broker.prune_cancelled(), remembered, "the message may still come");

    store(&replica, CatchUp::new(topic, numbers.clone()).read(1).await.unwrap().unwrap()).await;
    assert_eq!(replica.broker.prune_cancelled(), remembered);

    replica.broker.replicas.lock().retain_by_backlog(&key, |_, _| false);
    assert!(replica.broker.prune_cancelled().is_empty(), "the message was reclaimed");

    replica.broker.note_cancelled(&key, &numbers);
    replica.broker.settled(replica.broker.replicas().release(7)).await.unwrap();
    assert!(replica.broker.prune_cancelled().is_empty(), "the copy was released");
}
