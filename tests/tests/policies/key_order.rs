//! Ordered channels and FIFO queues under strain: with delays, with one key that has most messages, and in batches.

use std::time::Duration;

use bruit_tests::{
    Client, Message, Node, Options,
    command::said,
    copies::{copying, destroy, wait_until_safe},
    metrics::bytes_read,
    sqs::sqs,
    wait,
};
use serde_json::json;

/// Make the channel `t/c`, which delivers the messages of a key one after the other.
fn order_by_key(node: &Node) {
    said(node, &["policy", "set", "t/c", "order=by upto:|"]);
    node.http().post_ok("/topic/create?topic=t", "");
    node.http().post_ok("/channel/create?topic=t&channel=c", "");
}

fn as_they_came(messages: &[Message]) -> Vec<String> {
    messages.iter().map(Message::text).collect()
}

/// Publish messages of one key with a delay, in batches and alone by turns. Return their bodies.
fn publish_with_delay(node: &Node, delay_ms: u64) -> Vec<String> {
    let bodies: Vec<String> = (0..30).map(|number| format!("k|{number}")).collect();
    let mut producer = node.client();
    for three in bodies.chunks(3) {
        node.http().post_ok(&format!("/mpub?topic=t&defer={delay_ms}"), three[..2].join("\n"));
        producer.publish_deferred("t", delay_ms, &three[2]);
    }
    bodies
}

#[test]
fn delayed_messages_of_one_key_keep_their_order_over_a_restart() {
    let mut node = Node::start();
    order_by_key(&node);
    let bodies = publish_with_delay(&node, 5_000);
    node.restart();
    node.wait_for("t", "c", "deferred_count", 0);
    assert_eq!(as_they_came(&node.consumer("t", "c", 10).finish_messages(bodies.len())), bodies);
}

#[test]
fn delayed_messages_of_one_key_keep_their_order_over_a_failover() {
    let mut mesh = copying(3, &Options::new());
    order_by_key(&mesh[0]);
    let bodies = publish_with_delay(&mesh[0], 12_000);
    let mut consumer = mesh[1].consumer("t", "c", 0);
    wait_until_safe(&mesh[0]);
    destroy(&mut mesh[0]);

    // Messages that are taken as soon as they are due cannot overtake each other.
    wait::pause(Duration::from_secs(13));
    consumer.ready(10);
    assert_eq!(as_they_came(&consumer.finish_messages(bodies.len())), bodies);
}

/// Publish so many messages of the key `hot`, numbered from 0, and then one of the key `quiet`.
fn publish_hot_and_quiet(producer: &mut Client, topic: &str, count: usize) {
    let bodies: Vec<String> = (0..count).map(hot).collect();
    bodies.chunks(500).for_each(|bodies| producer.publish_all(topic, bodies));
    producer.publish(topic, "quiet|");
}

fn hot(number: usize) -> String {
    format!("hot|{number:0100}")
}

#[test]
fn a_key_with_100_000_waiting_messages_holds_up_no_other_also_after_a_restart() {
    let mut node = Node::start();
    order_by_key(&node);
    publish_hot_and_quiet(&mut node.client(), "t", 100_001);
    let mut consumer = node.consumer("t", "c", 10);
    assert_eq!(as_they_came(&[consumer.message(), consumer.message()]), [hot(0), "quiet|".to_owned()]);

    node.restart();
    let mut consumer = node.consumer("t", "c", 10);
    let (first, quiet) = (consumer.message(), consumer.message());
    assert_eq!([first.text(), quiet.text()], [hot(0), "quiet|".to_owned()]);

    // The key is worked off from the disk.
    let before = bytes_read(&node);
    consumer.finish(&first.id);
    assert_eq!(as_they_came(&consumer.finish_messages(2_000)), Vec::from_iter((1..=2_000).map(hot)));
    let read = bytes_read(&node) - before;
    assert!(read < 10 << 20, "{read} bytes were read");
}

#[test]
fn an_ephemeral_topic_looks_less_far_for_a_free_key() {
    let node = Options::new().arg("--mem-queue-size=20000").start();
    said(&node, &["policy", "set", "t*/c", "order=by upto:|"]);
    let mut consumer = node.consumer("t#ephemeral", "c", 10);
    publish_hot_and_quiet(&mut node.client(), "t#ephemeral", 10_002);
    let first = consumer.message();
    consumer.expect_silence();
    consumer.finish(&first.id);
    assert_eq!(as_they_came(&[consumer.message(), consumer.message()]), [hot(1), "quiet|".to_owned()]);
}

#[test]
fn a_receive_from_a_fifo_queue_takes_one_group_and_leaves_the_others_to_other_workers() {
    let node = Node::start();
    let attributes =
        json!({"FifoQueue": "true", "ContentBasedDeduplication": "true", "VisibilityTimeout": "600"});
    let queue =
        &sqs(&node, "CreateQueue", &json!({"QueueName": "q.fifo", "Attributes": attributes}))["QueueUrl"];
    let groups = ["a", "b", "c", "d", "e"];
    for number in 0..5 {
        let entry =
            |group| json!({"Id": group, "MessageBody": format!("{group}{number}"), "MessageGroupId": group});
        sqs(&node, "SendMessageBatch", &json!({"QueueUrl": queue, "Entries": groups.map(entry)}));
    }

    for group in groups {
        let receive = json!({"QueueUrl": queue, "MaxNumberOfMessages": 5, "WaitTimeSeconds": 20});
        let answer = sqs(&node, "ReceiveMessage", &receive);
        let bodies = answer["Messages"].as_array().into_iter().flatten().filter_map(|it| it["Body"].as_str());
        assert_eq!(Vec::from_iter(bodies), Vec::from_iter((0..5).map(|number| format!("{group}{number}"))));
    }
}
