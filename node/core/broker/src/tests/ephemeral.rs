//! What `#ephemeral` topics and channels keep and drop.

use super::*;

const HOUR: Option<Duration> = Some(Duration::from_secs(3600));

fn ten() -> Limits {
    Limits { mem_queue_size: 10, ..Limits::default() }
}

#[tokio::test]
async fn what_is_held_or_deferred_stays_however_many_pass() {
    let node = Fixture::start(ten()).await;
    for (topic, channel) in [("t#ephemeral", "c"), ("t", "c#ephemeral")] {
        let topic = node.topic(topic);
        let (replica, reader) = (node.consumer(&topic, channel), node.consumer(&topic, channel));
        node.publish(&topic, &["held"]).await;
        let held = replica.hold(1).await;
        node.try_publish(&topic, &["deferred"], Some(Duration::from_millis(50))).await.unwrap();
        let mut others = Vec::new();
        for _ in 0..20 {
            node.publish(&topic, &["x"; 5]).await;
            others.extend(reader.consume(5).await);
        }
        replica.channel.requeue(&replica.client, held[0].0, 0).unwrap();
        others.extend(reader.consume(2).await);
        others.retain(|body| body != "x");
        others.sort();
        assert_eq!(others, ["deferred", "held"]);
        assert_eq!(replica.channel.stats().in_flight_count, 0);
    }
}

#[tokio::test]
async fn the_newest_that_wait_are_kept_and_not_one_more() {
    let node = Fixture::start(ten()).await;
    let numbers: Vec<String> = (0..25).map(|number| number.to_string()).collect();
    let numbers: Vec<&str> = numbers.iter().map(String::as_str).collect();
    for (topic, channel) in [("t#ephemeral", "c"), ("t", "c#ephemeral")] {
        let topic = node.topic(topic);
        let reader = node.consumer(&topic, channel);
        for part in numbers.chunks(3) {
            node.publish(&topic, part).await;
            // Deferred messages do not count towards the limit.
            node.try_publish(&topic, &["later"; 3], HOUR).await.unwrap();
        }
        let stats = reader.channel.stats();
        assert_eq!((stats.depth, stats.deferred_count), (10, 27));
        assert_eq!(reader.consume(10).await, numbers[15..]);
        assert_eq!(reader.take(1), []);
    }
}

#[tokio::test]
async fn a_topic_without_channels_keeps_as_many() {
    let node = Fixture::start(ten()).await;
    let topic = node.topic("t#ephemeral");
    node.publish(&topic, &["x"; 8]).await;
    node.try_publish(&topic, &["deferred"], Some(Duration::from_millis(1))).await.unwrap();
    node.publish(&topic, &["1", "2", "3", "4", "5", "6"]).await;
    assert_eq!(topic.stats().depth, 10 + 1);
    let reader = node.consumer(&topic, "c");
    let mut bodies = reader.consume(11).await;
    bodies.sort();
    assert_eq!(bodies, ["1", "2", "3", "4", "5", "6", "deferred", "x", "x", "x", "x"]);
}

#[tokio::test]
async fn a_topic_goes_with_its_last_channel_and_takes_no_successor_along() {
    let node = Fixture::start(ten()).await;
    let first = node.topic("t#ephemeral");
    let late = node.consumer(&first, "c#ephemeral");
    node.broker.delete_topic("t#ephemeral", first.number()).unwrap();
    let second = node.topic("t#ephemeral");
    let (a, b) = (node.consumer(&second, "a"), node.consumer(&second, "b#ephemeral"));
    node.broker.leave(&first, &late.channel, &late.client);
    assert!(!second.is_closed(), "the consumer of an earlier topic has deleted this one");
    node.broker.delete_channel(&second, "a", a.channel.number()).unwrap();
    assert!(!second.is_closed());
    node.broker.leave(&second, &b.channel, &b.client);
    assert!(node.broker.topic("t#ephemeral").is_none());
}

#[tokio::test]
async fn emptying_up_to_a_time_before_the_first_message_leaves_all() {
    let node = Fixture::start(ten()).await;
    for name in ["t", "t#ephemeral"] {
        let topic = node.topic(name);
        node.publish(&topic, &["x"; 8]).await;
        topic.boundaries().empty_until(0).await;
        assert_eq!(topic.stats().depth, 8, "{name}");
        assert_eq!(node.consumer(&topic, "c").consume(8).await, ["x"; 8]);
    }
}

#[tokio::test]
async fn the_fullest_topics_give_way_and_what_they_keep_is_delivered() {
    let node = Fixture::start(Limits { mem_queue_bytes: 100_000, ..Limits::default() }).await;
    let [small, read, unread, paused] =
        ["small", "read", "unread", "paused"].map(|name| node.topic(&format!("{name}#ephemeral")));
    let readers = [&small, &read, &paused].map(|topic| node.consumer(topic, "c"));
    let body = |number: u64| format!("{number:05000}");
    node.publish(&small, &["oldest of all"]).await;
    for number in 0..40 {
        paused.set_paused(number > 35);
        for topic in [&read, &unread, &paused] {
            node.publish(topic, &[&body(number)]).await;
            assert!(node.broker.shared().ephemeral.all.bytes() <= 100_000);
        }
    }
    paused.set_paused(false);
    let [of_small, of_read, of_paused] = readers;
    assert_eq!(of_small.consume(1).await, ["oldest of all"]);
    for reader in [of_read, of_paused, node.consumer(&unread, "c")] {
        let depth = reader.channel.stats().depth;
        assert!((4..9).contains(&depth), "{depth}");
        assert_eq!(reader.consume(depth as _).await, (40 - depth..40).map(body).collect::<Vec<_>>());
        assert_eq!((reader.take(1), reader.channel.stats().depth), (vec![], 0));
    }
}

#[tokio::test(start_paused = true)]
async fn idle_topics_without_a_channel_go_only_when_room_is_short_and_the_oldest_first() {
    let few_topics = Limits { max_topics: 3, ..Limits::default() };
    let little_memory = Limits { mem_queue_bytes: 100_000, ..Limits::default() };
    for (limits, gone) in [(Limits::default(), 0), (few_topics, 1), (little_memory, 1)] {
        let node = Fixture::start(limits).await;
        let mut topics = Vec::new();
        for name in ["c#ephemeral", "b#ephemeral", "a#ephemeral"] {
            let topic = node.topic(name);
            node.publish(&topic, &[&"x".repeat(25_000)]).await;
            topics.push(topic);
            tokio::time::sleep(Duration::from_secs(80)).await;
        }

        for (age, topic) in topics.iter().enumerate() {
            assert_eq!(topic.is_closed(), age < gone, "{}", topic.name());
        }
        node.consumer(&topics[gone], "late").consume(1).await;
    }
}

#[tokio::test]
async fn a_backlog_that_a_listener_has_passed_is_needed_and_goes_to_all_first_channels() {
    let node = Fixture::start(ten()).await;
    let topic = node.topic("t");
    node.publish(&topic, &["waits"; 15]).await;
    node.try_publish(&topic, &["scheduled"], HOUR).await.unwrap();
    let listener = node.consumer(&topic, "c#ephemeral");
    listener.consume(10).await;
    node.publish(&topic, &["news"; 5]).await;
    listener.consume(5).await;
    assert_eq!((topic.stats().depth, topic.replication().backlog().count()), (16, 16));
    assert_eq!(topic.snapshot(|_| {}).unwrap().channels[0].held.len(), 1);

    let node = node.killed().await;
    let topic = node.topic("t");
    drop(node.consumer(&topic, "c#ephemeral"));
    // The crash has come before the record that the news are done with.
    let depth = topic.stats().depth;
    topic.begin(&["a", "b"].map(|name| ChannelName::new(name).unwrap()));
    for name in ["a", "b"] {
        let consumer = node.consumer(&topic, name);
        assert_eq!(consumer.channel.unfinished(), depth);
        assert_eq!(consumer.consume(15).await, ["waits"; 15]);
    }
    assert_eq!((topic.stats().depth, node.consumer(&topic, "later").channel.unfinished()), (0, 0));
}

#[tokio::test]
async fn a_backlog_that_a_listener_has_passed_outlasts_the_cleaner_and_checkpoints() {
    let (node, disk) = Fixture::simulated(64 << 10, None).await;
    let topic = node.topic("t");
    node.publish(&topic, &["waits"; 3]).await;
    let listener = node.consumer(&topic, "c#ephemeral");
    listener.consume(3).await;
    let news = "x".repeat(10_000);
    while node.broker.replay_from() < 5 {
        node.publish(&topic, &[&news]).await;
        listener.consume(1).await;
    }
    node.broker.leave(&topic, &listener.channel, &listener.client);
    node.broker.settled(node.broker.barrier()).await.unwrap();

    let node = node.after_power_cut(&disk).await;
    let first = node.consumer(&node.topic("t"), "c");
    assert_eq!(first.channel.unfinished(), 3);
    assert_eq!(first.consume(3).await, ["waits"; 3]);
}
