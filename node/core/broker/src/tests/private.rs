//! Private topics.

use bruit_journal::Durability;
use bruit_policy::{Policies, Policy, Touched};
use bruit_wire::amqp;

use super::*;

fn name(queue: &str) -> TopicName {
    amqp::exclusive_topic(7, amqp::DEFAULT_VHOST, queue)
}

fn policy(pattern: &str, key: &str, value: &str) -> Policy {
    Policy { pattern: pattern.into(), key: key.into(), value: value.into() }
}

fn max_attempts(name: &TopicName, value: &str) -> Vec<Policy> {
    vec![policy(&format!("{name}/amqp"), "max-attempts", value)]
}

#[tokio::test]
async fn a_private_topic_delivers_at_once_and_costs_no_sync_copy_or_news() {
    let node = Fixture::start(Limits::default()).await;
    let wide = [("durability", "fsync"), ("copies", "3"), ("home", "one")];
    node.broker.set_policies(Policies::new(wide.into_iter().map(|(key, value)| policy("*", key, value))));
    let costs = || (node.broker.journal_stats().syncs, node.broker.changes().latest());
    let before = costs();

    let topic = node.broker.private().create(&name("q"), Vec::new()).unwrap();
    assert_eq!((topic.durability(), topic.is_replicated(), topic.has_home()), (Durability::Os, false, false));
    node.publish(&topic, &["a"]).await;
    assert_eq!(node.consumer(&topic, amqp::CHANNEL).consume(1).await, ["a"]);
    assert!(node.broker.private().delete(&name("q")) && topic.is_closed());
    node.broker.settled(node.broker.barrier()).await.unwrap();
    assert_eq!(costs(), before);

    let other = node.topic("other");
    assert_eq!(
        (other.durability(), other.is_replicated(), other.has_home()),
        (Durability::Fsync, true, true)
    );
    node.publish(&other, &["b"]).await;
    assert!(costs().0 > before.0 && costs().1 > before.1);
    assert!(!node.broker.private().delete(other.name()) && !other.is_closed());
}

#[tokio::test]
async fn its_policies_outlast_those_of_the_mesh_and_go_with_it() {
    let node = Fixture::start(Limits::default()).await;
    let (broker, queue) = (&node.broker, name("q"));
    let attempts = |topic: &str| broker.policies().max_attempts(topic, amqp::CHANNEL).attempts;
    let topic = broker.private().create(&queue, max_attempts(&queue, "3")).unwrap();
    assert_eq!(attempts(queue.as_str()), 3);

    broker.set_policies(Policies::new([policy("*/*", "max-attempts", "9")].into_iter()));
    assert_eq!([queue.as_str(), "other"].map(attempts), [3, 9]);
    for changed in [TopicName::new("other").unwrap(), queue.clone()] {
        let policies = [(changed.as_str(), max_attempts(&changed, "5"))];
        broker.change_policies(|it| (it.with_groups(policies.into_iter()), Touched::of([changed.as_str()])));
        assert_eq!([queue.as_str(), "other"].map(attempts), [3, 5]);
    }

    // As `bruit channel delete` does.
    broker.delete_channel(&topic, amqp::CHANNEL, topic.channel(amqp::CHANNEL).unwrap().number());
    assert_eq!((broker.topic_count(), attempts(queue.as_str())), (0, 9));
    broker.set_policies(Policies::default());
    assert_eq!(broker.policies().naming(queue.as_str()).count(), 0);
}

#[tokio::test]
async fn only_a_connection_creates_one_and_only_once() {
    let node = Fixture::start(Limits { max_topics: 1, ..Limits::default() }).await;
    let (broker, queue, other) = (&node.broker, name("q"), TopicName::new("other").unwrap());
    for missing in [queue.clone(), amqp::bound_at(7, &other)] {
        let why = broker.topic_or_create(&missing).unwrap_err().to_string();
        assert!(why.contains("exclusive queue of an AMQP connection at node 0000000000000007"), "{why}");
    }
    for (name, policies) in
        [(&other, Vec::new()), (&queue, max_attempts(&other, "3")), (&queue, max_attempts(&queue, "many"))]
    {
        broker.private().create(name, policies).unwrap_err();
    }

    let topic = broker.private().create(&queue, Vec::new()).unwrap();
    assert_eq!(broker.topic_or_create(&queue).unwrap().number(), topic.number());
    for name in [queue, name("beyond the limit")] {
        broker.private().create(&name, max_attempts(&name, "3")).unwrap_err();
        assert_eq!(broker.policies().naming(name.as_str()).count(), 0);
    }
}

#[tokio::test]
async fn a_start_deletes_them_and_their_deletions_say_nothing_of_other_topics() {
    let node = Fixture::start(Limits::default()).await;
    node.publish(&node.topic("other"), &["kept"]).await;
    let mut numbers = Vec::new();
    for _ in 0..3 {
        node.broker.private().delete(&name("q"));
        let topic = node.broker.private().create(&name("q"), Vec::new()).unwrap();
        node.publish(&topic, &["a", "b"]).await;
        numbers.push(node.consumer(&topic, amqp::CHANNEL).hold(1).await[0].0);
    }
    assert!(numbers.is_sorted_by(|one, next| one < next), "{numbers:?}");
    assert_eq!(node.broker.deleted_below(&name("q")), 0);

    for started in [node.killed().await, node.restarted().await] {
        assert!(started.broker.topic(name("q").as_str()).is_none());
        let topic = started.broker.private().create(&name("q"), Vec::new()).unwrap();
        started.publish(&topic, &["new"]).await;
        assert_eq!(started.consumer(&topic, amqp::CHANNEL).consume(1).await, ["new"]);

        let again = started.killed().await;
        assert_eq!((again.broker.topic_count(), again.broker.deleted_before_start()), (1, 1));
        assert_eq!(again.broker.journal_stats().damaged_records, 0);
        assert_eq!(again.consumer(&again.topic("other"), "c").consume(1).await, ["kept"]);
    }
}
