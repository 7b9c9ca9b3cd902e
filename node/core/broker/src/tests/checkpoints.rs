//! A new segment costs the clients' thread the same, however much is stored.

use std::sync::mpsc;

use super::*;
use crate::{Ticket, tasks::reclaim};

const SEGMENT: u64 = 64 * 1024;

/// A broker whose clients have their own thread, as in a node.
struct Node {
    fixture: Fixture,
    clients: tokio::runtime::Runtime,
    _background: tokio::runtime::Runtime,
}

impl Node {
    fn start() -> Self {
        let runtime =
            || tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let (clients, background) = (runtime(), runtime());
        let env = real::env(clients.handle().clone(), background.handle().clone());
        let journal = JournalConfig { segment_size: SEGMENT, min_free_bytes: 0, ..JournalConfig::default() };
        let fixture = background.block_on(Fixture::open(env, Limits::default(), journal));
        Self { fixture, clients, _background: background }
    }

    /// Publish a message on the clients' thread, and wait until it is committed.
    fn publish(&self, topic: &str) {
        let (topic, broker) = (self.fixture.topic(topic), Arc::clone(&self.fixture.broker));
        let (done, settled) = mpsc::channel();
        self.clients.spawn(async move {
            let ticket: Ticket = topic.publish(std::iter::once([0; 16 * 1024].as_slice()), None).unwrap();
            done.send(broker.settled(ticket).await).unwrap();
        });
        settled
            .recv_timeout(Duration::from_secs(60))
            .expect("the clients' thread waits for a topic")
            .unwrap();
    }
}

#[test]
fn a_new_segment_touches_no_topic_that_has_nothing_to_write() {
    let node = Node::start();
    let begun = || node.fixture.broker.segment_begun.now();
    let idle = node.fixture.topic("idle");
    node.publish("busy");
    let before = begun();
    // Any access to the idle topic, or to the list of all topics, now blocks.
    let topics = node.fixture.broker.topics.ordered.lock();
    idle.with_everything_locked(|| (0..30).for_each(|_| node.publish("busy")));
    drop(topics);
    assert!(begun() >= before + 5, "segments were begun meanwhile");
}

#[tokio::test]
async fn a_walk_meets_every_topic_in_order_while_others_come_and_go() {
    let node = Fixture::start(Limits::default()).await;
    let name = |number| format!("topic-{number:04}");
    (0..1_000).step_by(2).for_each(|number| drop(node.topic(&name(number))));
    let mut met = Vec::new();
    for topic in node.broker.topics() {
        met.push(topic.name().as_str().to_owned());
        let gone = node.topic(&name(met.len() * 2 - 1));
        node.broker.delete_topic(gone.name().as_str(), gone.number()).unwrap();
    }
    assert_eq!(met, (0..1_000).step_by(2).map(name).collect::<Vec<_>>());
}

#[tokio::test]
async fn messages_that_are_not_committed_are_in_no_figure_and_no_checkpoint() {
    let node = Fixture::start(Limits::default()).await;
    let topic = node.topic("t");
    node.publish(&topic, &["first", "second"]).await;
    let ticket = topic.publish(std::iter::once(b"third".as_slice()), None).unwrap();
    let (stats, state) = (topic.stats(), topic.snapshot(|_| {}).unwrap());
    assert_eq!((stats.message_count, stats.message_bytes), (2, 11));
    assert_eq!((state.message_count, state.message_bytes), (2, 11));
    node.broker.settled(ticket).await.unwrap();
    assert_eq!(topic.stats().message_count, 3);
}

/// A node with a full disk takes no publishes, and so begins no further segment.
#[tokio::test]
async fn what_is_finished_after_a_clean_restart_frees_its_segments_without_another_publish() {
    let env = real::env(Handle::current(), Handle::current());
    let journal = JournalConfig { segment_size: SEGMENT, min_free_bytes: 0, ..JournalConfig::default() };
    let node = Fixture::open(env, Limits::default(), journal).await;
    let topic = node.topic("t");
    for _ in 0..30 {
        node.publish(&topic, &[&"x".repeat(16 * 1024)]).await;
    }

    let node = node.restarted().await;
    node.broker.settled(node.topic("t").empty()).await.unwrap();
    reclaim::pass(&node.broker).await;
    assert!(node.broker.journal_stats().segments <= 4, "{:?}", node.broker.journal_stats());
}

#[tokio::test]
async fn a_burst_that_has_filled_the_disk_is_freed_without_another_publish() {
    let env = real::env(Handle::current(), Handle::current());
    let journal = JournalConfig { segment_size: SEGMENT, min_free_bytes: 0, ..JournalConfig::default() };
    let node = Fixture::open(env, Limits::default(), journal).await;
    let (topic, body) = (node.topic("t"), [0; 16 * 1024]);
    // Each has another due time, and so a record of its own.
    let publish =
        |hours: u64| topic.publish(std::iter::once(body.as_slice()), Some(Duration::from_secs(hours * 3600)));
    let tickets = Vec::from_iter((1..=30).map(|hours| publish(hours).unwrap()));
    node.broker.settled(tickets[29]).await.unwrap();
    node.broker.settled(topic.empty()).await.unwrap();
    assert!(node.broker.journal_stats().segments > 4, "{:?}", node.broker.journal_stats());

    for _ in 0..3000 {
        node.broker.shared().admission.set_disk_full(Some("disk full".into()));
        reclaim::pass(&node.broker).await;
        if node.broker.journal_stats().segments <= 4 {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("{:?}", node.broker.journal_stats());
}

/// They would count as history, and `dedupe` would drop new messages for their keys.
#[tokio::test]
async fn the_messages_of_a_deleted_topic_do_not_come_back_in_the_next_one_of_its_name() {
    let mut node = Fixture::start(Limits::default()).await;
    let old = node.topic("t");
    node.publish(&old, &["old"]).await;
    node.broker.delete_topic("t", old.number()).unwrap();
    node.publish(&node.topic("t"), &["new"]).await;
    let stored = node.topic("t").positions().stored(u64::MAX);

    // This checkpoint has the new topic, and replay then meets the old one's records.
    let checkpoint = crate::tasks::checkpoints::build(&node.broker, 1).await;
    bruit_journal::upkeep::write_checkpoint(&node.broker.shared().store, &checkpoint).await.unwrap();
    let mut found = vec![node.killed().await.topic("t").positions().stored(u64::MAX)];
    for _ in 0..2 {
        node = node.restarted().await;
        found.push(node.topic("t").positions().stored(u64::MAX));
    }
    assert_eq!(found, vec![stored; 3]);
}

#[tokio::test]
async fn a_pause_holds_for_messages_that_are_read_back_together_with_earlier_ones() {
    let node = Fixture::start(Limits::default()).await;
    let topic = node.topic("t");
    let consumer = node.consumer(&topic, "c");
    node.publish(&topic, &["before"]).await;
    topic.set_paused(true);
    node.publish(&topic, &["during"]).await;
    let mut came = Vec::new();
    while came.is_empty() {
        tokio::time::sleep(Duration::from_millis(1)).await;
        came = consumer.take(2);
    }
    assert_eq!(came, [(1, "before".to_owned())]);
    consumer.finish(&[1]);

    let node = node.restarted().await;
    let topic = node.topic("t");
    topic.set_paused(false);
    assert_eq!(node.consumer(&topic, "c").consume(1).await, ["during"]);
}
