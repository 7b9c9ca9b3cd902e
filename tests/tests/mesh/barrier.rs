//! A creation, a removal or a policy holds on every node once it is answered, and a removal happens once.

use std::collections::BTreeSet;

use bruit_tests::{
    Mesh, Node, Options, accept_alone,
    command::asked,
    copies::{bring_back, copies, copying, wait_until_safe},
    messages::{fill, finish_all},
    texts, wait,
};

const EMPTY: &str = "/channel/empty?topic=t&channel=c";
const REDRIVE: &str = "/messages/give?topic=t&channel=c&out_of=c.dead";

fn depth(node: &Node, channel: &str) -> Option<u64> {
    node.channel_stats("t", channel)?["depth"].as_u64()
}

/// Make a change, and return whether every node has followed in time. On a busy machine, one may not.
fn change(node: &Node, target: &str) -> bool {
    let answer = node.http().post(&format!("{target}&format=json"), "");
    assert_eq!(answer.outcome().0, 200);
    !answer.outcome().1.contains("why")
}

/// A mesh whose first node has 20 dead letters of `t/c`.
fn with_dead_letters() -> (Mesh, BTreeSet<String>) {
    let mesh = copying(2, &Options::new().arg("--policy=t/c: max-attempts=1"));
    let bodies = fill(&mesh[0], "t", 20);
    let mut consumer = mesh[0].consumer("t", "c", 20);
    for _ in &bodies {
        let message = consumer.message();
        consumer.requeue(&message.id, 0);
    }
    mesh[0].wait_for("t", "c.dead", "depth", 20);
    mesh[0].wait_for("t", "c", "depth", 0);
    drop(consumer);
    wait_until_safe(&mesh[0]);
    (mesh, bodies)
}

#[test]
#[ignore = "long: tests/run all runs it"]
fn on_ten_nodes_a_channel_gets_what_is_published_after_its_sub_or_its_emptying_was_answered() {
    let mesh = Mesh::start(10);
    drop(mesh[0].consumer("t", "first", 0));
    let mut publishers = Vec::from_iter(mesh.iter().map(Node::client));
    publishers.iter_mut().for_each(|publisher| publisher.publish("t", "earlier"));
    for turn in 0..10 {
        let channel = &format!("c{turn}");
        let _consumer = mesh[turn].consumer("t", channel, 0);
        publishers.iter_mut().for_each(|publisher| publisher.publish("t", "owed"));
        wait::until("all have it", || mesh.iter().all(|node| depth(node, channel) >= Some(1)));

        let is_followed = change(&mesh[turn], &format!("/channel/empty?topic=t&channel={channel}"));
        publishers.iter_mut().for_each(|publisher| publisher.publish("t", "stays"));
        let depths = Vec::from_iter(mesh.iter().map(|node| depth(node, channel)));
        assert!(depths.iter().all(|it| *it == Some(1) || (!is_followed && *it > Some(1))), "{depths:?}");
    }
}

#[test]
fn a_takeover_does_not_empty_a_channel_again() {
    let (mut mesh, bodies) = with_dead_letters();
    change(&mesh[0], EMPTY);
    change(&mesh[0], REDRIVE);
    mesh[0].terminate();
    finish_all(&mut mesh[1].consumer("t", "c", 20), bodies);
}

#[test]
fn an_emptying_that_comes_late_spares_what_was_redriven_and_published_after_its_answer() {
    accept_alone();
    let (mut mesh, mut bodies) = with_dead_letters();
    mesh[0].client().publish("t", "emptied");
    mesh[0].terminate();
    assert!(!change(&mesh[1], EMPTY));

    mesh[1].signal("STOP");
    mesh[0].start_again();
    change(&mesh[0], REDRIVE);
    mesh[0].client().publish("t", "later");
    assert_eq!(depth(&mesh[0], "c"), Some(22));
    mesh[1].signal("CONT");
    mesh[0].wait_for("t", "c", "depth", 21);

    mesh[0].restart();
    bodies.insert("later".to_owned());
    finish_all(&mut mesh[0].consumer("t", "c", 30), bodies);
}

#[test]
fn what_has_died_in_a_failover_outlives_the_emptying_of_its_channel() {
    let mut mesh = copying(2, &Options::new().arg("--policy=t/c: max-attempts=1"));
    fill(&mesh[0], "t", 1);
    wait_until_safe(&mesh[0]);
    mesh[0].kill();
    let mut consumer = mesh[1].consumer("t", "c", 1);
    let message = consumer.message();
    consumer.requeue(&message.id, 0);
    wait::until("it is dead", || mesh[1].log().contains("messages are dead letters now"));
    drop(consumer);

    change(&mesh[1], EMPTY);
    bring_back(&mut mesh);
    mesh[0].wait_for("t", "c.dead", "depth", 1);
}

#[test]
fn a_channel_that_is_made_while_an_owner_is_away_begins_behind_its_copies() {
    let mut mesh = copying(2, &Options::new());
    fill(&mesh[0], "t", 5);
    wait_until_safe(&mesh[0]);
    mesh[0].kill();
    wait::until("its replica serves it", || copies(&mesh[1])["owners"][0]["handed_out"] == true);
    let mut consumer = mesh[1].consumer("t", "new", 10);
    bring_back(&mut mesh);
    mesh[0].client().publish("t", "later");
    assert_eq!(texts(&consumer.finish_messages(1)), ["later"]);
}

#[test]
fn a_policy_holds_on_every_node_once_it_is_answered() {
    let mesh = Mesh::start(5);
    for days in 1..=10 {
        let is_followed =
            change(&mesh[days % 5], &format!("/policies/set?pattern=t&key=keep&value={days}1d"));
        let has_it = |node: &Node| node.http().get("/policies").outcome().1.contains(&format!("{days}1d"));
        assert!(!is_followed || mesh.iter().all(has_it));
    }
}

#[test]
fn a_node_that_hangs_is_named_and_fails_no_creation() {
    let mesh = Mesh::start_with(2, &Options::new().arg("--copies=1"));
    fill(&mesh[1], "t", 3);
    mesh.wait_for_producers("t", &[1]);
    let id = mesh[1].id();
    mesh[1].signal("STOP");

    let created = asked(&mesh[0], &["channel", "create", "t", "new", "-o", "json"]);
    assert!(created.code == Some(0) && created.stdout.contains(&id), "{created:?}");
    let emptied = mesh[0].http().post(EMPTY, "");
    assert!(emptied.outcome().1.contains("keeps what has no copy in reach"), "{:?}", emptied.outcome());
    assert_eq!(mesh[0].http().post(&format!("{EMPTY}&format=json"), "").json()["messages_may_stay"], true);

    // Nothing says that its messages came before these commands.
    mesh[1].signal("CONT");
    mesh[1].wait_for("t", "new", "depth", 3);
    assert_eq!(depth(&mesh[1], "c"), Some(3));
}

#[test]
fn scheduled_messages_go_with_their_topic_on_every_node() {
    let mesh = copying(2, &Options::new());
    drop(mesh[0].consumer("t", "c", 0));
    assert_eq!(mesh[1].http().post("/pub?topic=t&defer=600000", "scheduled").outcome().0, 200);
    wait_until_safe(&mesh[1]);
    change(&mesh[0], "/topic/delete?topic=t");
    wait::until("the topic is gone", || mesh[1].log().contains("topic t was deleted in the mesh"));
    assert!(!mesh[1].log().contains("it stays with"), "{}", mesh[1].log());
}

#[test]
fn a_channel_that_is_made_while_a_node_is_stopped_gets_none_of_its_earlier_messages() {
    let mut mesh = Mesh::start_with(2, &Options::new().arg("--copies=1"));
    fill(&mesh[1], "t", 3);
    mesh.wait_for_producers("t", &[1]);
    mesh[1].terminate();
    drop(mesh[0].consumer("t", "new", 0));
    assert!(!change(&mesh[0], "/policies/set?pattern=other&key=keep&value=1d"), "it is named");
    mesh[1].start_again();
    mesh[1].client().publish("t", "later");
    mesh[1].wait_for("t", "new", "depth", 1);
}

#[test]
fn a_node_does_not_miss_what_was_deleted_while_it_was_stopped() {
    let mut mesh = copying(2, &Options::new());
    fill(&mesh[1], "t", 3);
    wait_until_safe(&mesh[1]);
    let report = |node: &Node, query| node.http().get(&format!("/mesh/queues?nodes=here&{query}")).json();
    let mut newest = None;
    wait::until("it tells its neighbours of them", || {
        newest = report(&mesh[1], "waiting=1")["newest"]["t"][1].as_u64();
        newest.is_some()
    });
    mesh[1].terminate();
    change(&mesh[0], "/topic/delete?topic=t");
    drop(mesh[0].consumer("t", "c", 0));
    mesh[1].start_again();
    wait::until("it has followed", || mesh[1].log().contains("topic t was deleted in the mesh"));

    // Its neighbours would raise the alarm of a restore.
    let unknown = report(&mesh[1], "topic=t")["unknown"][0][0].as_u64();
    assert!(unknown.is_none() || unknown >= newest, "{unknown:?} {newest:?}");
}

/// Delete `t/c` while the second node is stopped, and let a client `ask` that node before it has heard of it.
fn asked_before_a_deletion_has_come(ask: impl FnOnce(&Node)) -> Mesh {
    let mut mesh = copying(2, &Options::new());
    for channel in ["c", "sqs", "other"] {
        mesh.iter().for_each(|node| drop(node.consumer("t", channel, 0)));
    }
    mesh[1].terminate();
    change(&mesh[0], "/channel/delete?topic=t&channel=c");
    change(&mesh[0], "/channel/delete?topic=t&channel=sqs");

    mesh[0].signal("STOP");
    mesh[1].start_again();
    ask(&mesh[1]);
    mesh[0].signal("CONT");
    mesh[0].client().publish("t", "owed");
    mesh
}

#[test]
fn a_sub_or_a_pull_creates_its_channel_at_a_node_that_has_yet_to_hear_of_its_deletion() {
    let sub = |node: &Node| drop(node.consumer("t", "c", 0));
    let pull = |node: &Node| assert_eq!(node.http().post("/pull?topic=t&channel=c&wait=0", "").status, 200);
    for ask in [sub, pull] {
        let mesh = asked_before_a_deletion_has_come(ask);
        mesh[0].wait_for("t", "c", "depth", 1);
        wait::until("the other channel is gone", || depth(&mesh[1], "sqs").is_none());
    }
}

#[test]
fn a_worker_of_sqs_does_not_bring_a_deleted_queue_back() {
    let mesh = asked_before_a_deletion_has_come(|node| {
        let body = r#"{"QueueUrl":"http://localhost/000000000000/t"}"#;
        let request = format!(
            "POST / HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nX-Amz-Target: AmazonSQS.ReceiveMessage\r\n\
             Content-Type: application/x-amz-json-1.0\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        assert_eq!(node.http().exchange(request.as_bytes()).status, 200);
    });
    wait::until("the queue is gone", || mesh.iter().all(|node| depth(node, "sqs").is_none()));
}
