//! Policies that look into messages: which ones a channel gets, and which come one after the other.

use std::time::Duration;

use bruit_tests::{Mesh, Node, Options, command::said, copies::copying, texts, wait};

/// Set a policy at one node, and wait until the others know it.
fn set(mesh: &Mesh, pattern: &str, policy: &str) {
    said(&mesh[0], &["policy", "set", pattern, policy]);
    let (key, _) = policy.split_once('=').expect("it has a value");
    wait::until("the policy has spread", || {
        mesh.iter().all(|node| said(node, &["policy", "ls", "-o", "json"]).contains(key))
    });
}

fn order(country: &str, number: u32) -> String {
    format!(r#"{{"country":"{country}","number":{number}}}"#)
}

#[test]
fn a_channel_gets_only_what_it_wants_wherever_its_consumers_are() {
    let mesh = Mesh::start(2);
    set(&mesh, "orders*/eu*", "only=json:/country = de,at");
    for topic in ["orders", "orders#ephemeral"] {
        mesh[0].http().post_ok(&format!("/topic/create?topic={}", topic.replace('#', "%23")), "");
        // The consumer is at the other node.
        let (mut some, mut all) = (mesh[1].consumer(topic, "eu", 1), mesh[0].consumer(topic, "all", 50));
        mesh[0].wait_for_relay_clients(topic, "eu", 1);
        let countries = ["us", "de", "de", "cn", "at", "us"];
        let bodies: Vec<String> = countries.iter().zip(1..).map(|(country, at)| order(country, at)).collect();
        mesh[0].client().publish_all(topic, &bodies);
        mesh[0].client().publish_deferred(topic, 20, order("us", 7));
        mesh[0].client().publish_deferred(topic, 20, order("de", 8));
        some.collect([order("de", 2), order("de", 3), order("at", 5), order("de", 8)]);
        all.collect(bodies.into_iter().chain([order("us", 7), order("de", 8)]));
        for key in ["depth", "in_flight_count", "deferred_count"] {
            mesh[0].wait_for(topic, "eu", key, 0);
        }
        some.expect_silence();
    }
}

#[test]
fn what_a_channel_left_out_stays_finished_over_a_crash_and_can_be_replayed_when_the_policy_changes() {
    let mut node = Node::start();
    said(&node, &["policy", "set", "t/c", "only=upto:| = a"]);
    let mut consumer = node.consumer("t", "c", 10);
    node.client().publish_all("t", &["b|1", "a|2", "b|3", "no key"]);
    assert_eq!(consumer.finish_messages(1)[0].text(), "a|2");
    node.wait_for("t", "c", "depth", 0);
    // A commit, with everything so far.
    node.client().publish_all("t", &["b|4"]);
    node.crash();
    let mut consumer = node.consumer("t", "c", 10);
    consumer.expect_silence();
    said(&node, &["policy", "set", "t/c", "only=upto:| = b"]);
    said(&node, &["replay", "t/c"]);
    consumer.collect(["b|1", "b|3", "b|4"]);
    node.wait_for("t", "c", "depth", 0);
}

#[test]
fn messages_of_one_key_come_one_after_the_other_wherever_the_consumers_are() {
    let mut mesh = Mesh::start(2);
    set(&mesh, "t", "home=any");
    set(&mesh, "t*/c", "order=by upto:|");
    mesh.publish_once("t");
    for topic in ["t", "t#ephemeral"] {
        let (mut here, mut there) = (mesh[0].consumer(topic, "c", 10), mesh[1].consumer(topic, "c", 10));
        mesh[0].wait_for_relay_clients(topic, "c", 1);
        mesh[0].client().publish_all(topic, &["a|1", "b|1", "a|2", "a|3", "no key", "b|2"]);
        mesh[0].wait_for(topic, "c", "in_flight_count", 3);
        mesh[0].wait_for(topic, "c", "depth", 3);
        let mut came: Vec<String> = Vec::new();
        while came.len() < 6 {
            for consumer in [&mut here, &mut there] {
                while let Some(message) = consumer.message_within(Duration::from_millis(100)) {
                    came.push(message.text());
                    consumer.finish(&message.id);
                }
            }
        }
        for key in ["a|", "b|"] {
            let of_key: Vec<&String> = came.iter().filter(|text| text.starts_with(key)).collect();
            assert!(of_key.is_sorted(), "{came:?}");
        }
    }
    mesh[0].client().publish_all("t", &["a|1", "a|2", "a|3"]);
    let mut consumer = mesh[0].consumer("t", "c", 10);
    let first = consumer.message();
    assert_eq!(first.text(), "a|1");
    mesh[0].crash();
    assert_eq!(texts(&mesh[0].consumer("t", "c", 10).finish_messages(3)), ["a|1", "a|2", "a|3"]);
}

#[test]
fn a_relayed_consumer_gets_each_message_whose_turn_came_while_it_had_no_room() {
    let mesh = Mesh::start(2);
    set(&mesh, "t", "home=any");
    set(&mesh, "t/c", "order=by upto:|");
    mesh[0].client().publish_all("t", &["a|1", "b|1", "c|1", "a|2", "b|2", "c|2"]);
    let mut consumer = mesh[1].consumer("t", "c", 10);
    let firsts = [consumer.message(), consumer.message(), consumer.message()];
    consumer.ready(0);
    consumer.settle();
    firsts.iter().for_each(|message| consumer.finish(&message.id));
    mesh[0].wait_for("t", "c", "in_flight_count", 0);
    consumer.ready(1);
    consumer.collect(["a|2", "b|2", "c|2"]);
}

#[test]
fn repeats_are_recognised_over_the_gaps_that_starts_in_a_mesh_leave() {
    let mut mesh = copying(2, &Options::new());
    set(&mesh, "t", "home=any");
    set(&mesh, "t", "dedupe=1h by upto:|");
    mesh[0].client().publish("t", "a|1");
    for body in ["b|1", "a|2", "b|2"] {
        mesh[0].restart();
        mesh[0].client().publish("t", body);
    }
    assert_eq!(mesh[0].topic_stats("t").expect("it exists")["depth"], 2);
}

#[test]
fn a_publish_that_repeats_an_earlier_one_adds_nothing_also_after_a_crash() {
    let mut node = Node::start();
    said(&node, &["policy", "set", "t*", "dedupe=1h by json:/id"]);
    for topic in ["t", "t#ephemeral"] {
        let mut consumer = node.consumer(topic, "c", 10);
        let mut producer = node.client();
        producer.publish(topic, r#"{"id":1,"try":1}"#);
        producer.publish(topic, r#"{"id":1,"try":2}"#);
        producer.publish_all(topic, &[r#"{"id":2}"#, r#"{"id":2}"#, r#"{"id":1}"#, r#"{"id":3}"#]);
        consumer.collect([r#"{"id":1,"try":1}"#, r#"{"id":2}"#, r#"{"id":3}"#]);
        consumer.expect_silence();
    }
    assert_eq!(node.topic_stats("t").expect("it exists")["repeat_count"], 3);
    node.crash();
    node.client().publish_all("t", &[r#"{"id":1}"#, r#"{"id":4}"#, r#"{"id":3}"#, "no key", "no key"]);
    let mut consumer = node.consumer("t", "c", 10);
    consumer.collect([r#"{"id":4}"#, "no key", "no key"]);
    node.wait_for("t", "c", "depth", 0);
}

#[test]
fn a_question_is_answered_on_a_topic_that_goes_with_whoever_asked() {
    let mesh = Mesh::start(2);
    let answers = "answers.host7.4711#ephemeral";
    let (mut service, mut asks) = (mesh[1].consumer("questions", "service", 5), mesh[0].client());
    let mut hears = mesh[0].consumer(answers, "me#ephemeral", 5);
    asks.publish("questions", format!("{answers} 1 how many?"));
    let question = texts(&service.finish_messages(1)).remove(0);
    let mut words = question.splitn(3, ' ');
    let (topic, number) = (words.next().expect("a topic"), words.next().expect("a number"));
    // Whoever answers is connected to another node, and knows nothing but the name of the topic.
    mesh[1].client().publish(topic, format!("{number} forty-two"));
    assert_eq!(texts(&hears.finish_messages(1)), ["1 forty-two"]);
    drop(hears);
    let is_gone = |node: &Node| !node.http().get("/stats?format=json").text().contains("answers.host7");
    wait::until("the topic of the answers is gone", || mesh.iter().all(is_gone));
}
