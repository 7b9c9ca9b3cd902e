//! The policies `rate` and `concurrency`: one limit for a channel, however many nodes have its messages and its consumers.

use std::time::Duration;

use bruit_tests::{
    Client, Mesh, Message, Node, Options,
    command::{asked, said},
    copies::{copying, wait_until_safe},
    health::doctor_says,
    pull::{answer, pull, pull_one},
    wait,
};

/// Give every node a backlog in `t/c`, and set a policy for that channel.
fn throttled(mesh: Mesh, policy: &str) -> Mesh {
    said(&mesh[0], &["channel", "create", "t", "c"]);
    said(&mesh[0], &["policy", "set", "t/c", policy]);
    for (place, node) in mesh.iter().enumerate() {
        node.client().publish_all("t", &vec![place.to_string(); 300]);
    }
    mesh
}

/// Take `count` messages at any of the consumers, each with the place of its consumer.
fn take(consumers: &mut [Client], count: usize) -> Vec<(usize, Message)> {
    let mut taken = Vec::new();
    wait::until("the messages have come", || {
        for (place, consumer) in consumers.iter_mut().enumerate() {
            while let Some(message) =
                (taken.len() < count).then(|| consumer.message_within(Duration::from_millis(1))).flatten()
            {
                taken.push((place, message));
            }
        }
        taken.len() == count
    });
    taken
}

#[test]
fn a_rate_holds_for_all_nodes_together_and_retries_count() {
    let mesh = throttled(Mesh::start(3), "rate=1/h");
    let mut consumers = Vec::from_iter(mesh.iter().map(|node| node.consumer("t", "c", 10)));
    let (place, message) = take(&mut consumers, 1).remove(0);
    consumers[place].requeue(&message.id, 0);
    wait::until("the channel says why", || {
        said(&mesh[1], &["channels", "-o", "table"]).contains("held back by rate=1/h")
    });
    consumers.iter_mut().for_each(Client::expect_silence);
    assert!(pull(&mesh[2], "wait=200ms").is_empty());

    // A busy machine can only make this slower.
    let watch = wait::Stopwatch::start();
    said(&mesh[0], &["policy", "set", "t/c", "rate=10 per second"]);
    let taken = take(&mut consumers, 24);
    assert!(watch.elapsed() >= Duration::from_millis(1400));
    assert!(["0", "1", "2"].iter().all(|owner| taken.iter().any(|(_, message)| message.text() == *owner)));

    said(&mesh[0], &["policy", "unset", "t/c", "rate"]);
    take(&mut consumers, 6);
}

#[test]
fn a_limit_in_one_nodes_settings_holds_whichever_node_coordinates() {
    let mut mesh = Mesh::start(2);
    mesh.push(Options::new().arg("--policy=t/*: concurrency=1").join(&mesh[0]).start());
    mesh.wait_until_whole();
    // The name of a channel chooses its coordinator.
    let channels = Vec::from_iter((0..8).map(|number| format!("c{number}")));
    let mut consumers = Vec::from_iter(channels.iter().map(|channel| mesh[2].consumer("t", channel, 10)));
    mesh[2].client().publish_all("t", &["one", "two"]);
    for consumer in &mut consumers {
        let first = consumer.message();
        consumer.expect_silence();
        consumer.finish(&first.id);
        consumer.finish_messages(1);
    }
}

#[test]
fn a_pull_under_a_rate_gets_what_all_nodes_have_saved_up() {
    let mesh = throttled(Mesh::start(3), "rate=10/s");
    wait::until("a batch is full", || {
        wait::pause(Duration::from_millis(1200));
        pull(&mesh[0], "n=10&wait=5s").len() == 10
    });
}

#[test]
fn a_restart_does_not_refill_a_slow_rate() {
    let mut mesh = throttled(Mesh::start(1), "rate=2/h");
    pull_one(&mesh[0], "lease=10m");
    assert!(pull(&mesh[0], "wait=300ms").is_empty());
    mesh[0].restart();
    assert!(pull(&mesh[0], "wait=2s").is_empty());
}

#[test]
fn places_are_shared_by_all_nodes_and_go_to_the_one_that_still_has_messages() {
    let mesh = throttled(Mesh::start(3), "concurrency=2");
    let mut consumers = Vec::from_iter(mesh.iter().map(|node| node.consumer("t", "c", 10)));
    let mut held = take(&mut consumers, 2);
    consumers.iter_mut().for_each(Client::expect_silence);
    wait::until("the channel says why", || {
        said(&mesh[2], &["channels", "-o", "table"]).contains("held back by concurrency=2")
    });

    // Each answer makes room for exactly one more, until all are done.
    for _ in 2..900 {
        let (place, message) = held.remove(0);
        consumers[place].finish(&message.id);
        held.extend(take(&mut consumers, 1));
    }
    consumers.iter_mut().for_each(Client::expect_silence);
}

#[test]
fn running_jobs_keep_their_places_while_every_node_restarts() {
    let mut mesh = throttled(copying(3, &Options::new()), "concurrency=2");
    let running = [(); 2].map(|()| pull_one(&mesh[0], "lease=10m"));
    for place in 0..3 {
        mesh.iter().for_each(wait_until_safe);
        mesh[place].terminate();
        assert!(pull(&mesh[(place + 1) % 3], "wait=2s").is_empty(), "while {place} is away");
        mesh[place].start_again();
        mesh[(place + 1) % 3]
            .http()
            .post_ok(&format!("/mesh/join?peer={}", mesh[place].gossip_address()), "");
        mesh.wait_until_whole();
        assert!(pull(&mesh[place], "wait=2s").is_empty(), "once {place} is back");
    }
    answer(&mesh[1], "/ack", &running[..1]);
    pull_one(&mesh[2], "lease=10m");
    assert!(pull(&mesh[2], "wait=1s").is_empty());
}

#[test]
fn the_channel_goes_on_whichever_node_dies() {
    for victim in 0..2 {
        let mut mesh = throttled(Mesh::without_failover(2), "concurrency=1");
        let mut consumer = mesh[1 - victim].consumer("t", "c", 1);
        consumer.finish_messages(3);
        mesh[victim].kill();
        for _ in 0..10 {
            let message = consumer.message_despite_late_fins();
            consumer.finish(&message.id);
        }
    }
}

#[test]
fn doctor_names_the_policy_and_not_the_consumer() {
    let node = Options::new().arg("--warn-after=1s").arg("--warn-unread=2s").start();
    said(&node, &["policy", "set", "t/c", "concurrency=1"]);
    let mut consumer = node.consumer("t", "c", 5);
    node.client().publish_all("t", &["x"; 50]);
    consumer.message();
    doctor_says(&node, 5, "held back by the policy concurrency=1");
}

#[test]
fn a_limit_that_cannot_be_read_gets_an_answer_that_says_what_to_write() {
    let node = Node::start();
    for (pattern, policy, says) in [
        ("t/c", "rate=100", "with a unit of time, such as 100/s"),
        ("t/c", "rate=0/s", "such as 100/s"),
        ("t", "rate=5/s", "rate is for channels"),
        ("t/c", "concurrency=5/s", "such as 5"),
    ] {
        let ended = asked(&node, &["policy", "set", pattern, policy]);
        assert!(ended.code == Some(1) && ended.stderr.contains(says), "{ended:?}");
    }
    assert!(said(&node, &["policy", "set", "t/c", "rate=30/min"]).contains("rate is 30/m for t/c"));
    assert!(said(&node, &["export"]).contains("rate = \"30/m\""));
}
