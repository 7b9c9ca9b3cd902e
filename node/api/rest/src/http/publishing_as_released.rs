//! Publishes as a program does that was written against 0.3.0.

use std::time::Duration;

use bruit_broker::{Policies, Route, When};
use bruit_queues::{Router, Taken};
use bruit_wire::TopicName;

use super::fixture::Fixture;

#[tokio::test]
async fn every_released_way_to_publish_follows_routes() {
    let node = Fixture::start().await;
    let route = Route::new("a", "b", When::Always).unwrap();
    node.broker.set_policies(Policies::new([route.to_policy()].into_iter()));
    let queues = &node.app.state.front.queues;
    let name = TopicName::new("a").unwrap();
    let message = (b"x".into(), Duration::ZERO);

    let published = queues.publisher(&name).await.bodies(&name, [&b"x"[..]].into_iter(), None).await.unwrap();
    assert_eq!(published.targets, Some(1));
    let published = queues.publisher(&name).await.one(&name, message.0, message.1).await.unwrap();
    assert!(matches!(published.ids, Taken::As(_)));
    assert_eq!(queues.publisher(&name).await.each(&name, &[message]).await.unwrap().places.len(), 1);

    let topic = node.broker.topic("a").unwrap();
    let router = Router {
        broker: &node.broker,
        mesh: &node.mesh,
        homes: &queues.node().homes,
        signal: None,
        sequence: None,
    };
    assert!(!router.route(&topic, &[message]).unwrap().passes(&topic));
    assert!(topic.publish_one(message.0, message.1).unwrap().1.is_some());
    queues.commit().await.unwrap();

    let topics = node.topics("").await;
    assert_eq!([&topics[0]["message_count"], &topics[1]["message_count"]], [4, 4]);
}
