//! The policy `quota`: what counts, what gives way, who is refused, and who never is.

use bruit_tests::{
    Node, Options, command, command::asked, copies::copying, events, health::doctor_says, sqs::sqs_as, wait,
};
use serde_json::{Value, json};

const BODY: [u8; 10_000] = [b'x'; 10_000];

fn run(node: &Node, line: &str) -> String {
    let ended = asked(node, &Vec::from_iter(line.split(' ')));
    assert_eq!(ended.code, Some(0), "{ended:?}");
    ended.stdout
}

fn takes(node: &Node, topic: &str) -> bool {
    node.http().post(&format!("/pub?topic={topic}"), BODY).status == 200
}

/// Publish until the quota `data.*` refuses. Return how many messages were taken.
fn flood(node: &Node, topic: &str) -> usize {
    let mut taken = 0;
    wait::until("the quota refuses", || {
        let reply = node.http().post(&format!("/pub?topic={topic}"), BODY);
        taken += usize::from(reply.status == 200);
        reply.text().contains("quota data.* is full") && reply.header("x-bruit-refused") == Some("full")
    });
    taken
}

fn quota(node: &Node) -> Value {
    node.http().get("/usage?nodes=here").json()["quotas"][0].clone()
}

fn counted(node: &Node, figure: &str) -> u64 {
    quota(node)[figure].as_u64().unwrap_or(0)
}

#[test]
fn a_full_quota_refuses_its_topics_on_every_protocol_until_they_are_consumed() {
    let mut node = Node::start();
    run(&node, "channel create data.a c");
    run(&node, "policy set data.* quota=100KiB");
    run(&node, "policy set data.a quota=1GiB");
    let taken = flood(&node, "data.a");
    assert!(taken >= 10, "{taken}");

    node.crash();
    assert!(!takes(&node, "data.b") && takes(&node, "shop"));
    let mut client = node.client();
    client.send(command("PUB data.a", b"x"));
    assert!(
        String::from_utf8_lossy(&client.frame().body)
            .starts_with("E_PUB_FAILED PUB failed quota data.* is full")
    );
    let send = json!({ "QueueUrl": "http://localhost/000000000000/data.a/c", "MessageBody": "x" });
    assert!(sqs_as(node.http(), "", "SendMessage", &send).text().contains("quota data.* is full"));

    doctor_says(&node, 5, "takes most of the quota data.*");
    assert!(run(&node, "usage -o table").contains("refuses publishes"));
    assert!(node.http().get("/metrics").text().contains("bruit_quota_refusing{quota=\"data.*\"} 1"));

    node.consumer("data.a", "c", 100).finish_messages(taken);
    wait::until("there is room again", || takes(&node, "data.b"));
    flood(&node, "data.b");
    run(&node, "policy unset data.* quota");
    assert!(takes(&node, "data.b"));
}

#[test]
fn the_history_of_its_own_topics_gives_way_first() {
    let node = Options::new().arg("--segment-size=1MiB").start();
    run(&node, "policy set * keep=7d");
    run(&node, "policy set data.* quota=300KiB");
    node.client().publish("data.waits", "unfinished");
    for (topic, count) in [("shop", 40), ("data.a", 400)] {
        let mut consumer = node.consumer(topic, "c", 10);
        for _ in 0..count / 10 {
            node.client().publish_all(topic, &[BODY; 10]);
            consumer.finish_messages(10);
            consumer.settle();
        }
    }

    let stored = |topic| {
        let usage = node.http().get(&format!("/usage?topic={topic}")).json();
        usage["usage"][0]["bytes"].as_u64().expect("something is stored")
    };
    wait::until("history is deleted", || stored("data.a") < 2_000_000);
    wait::until("it fits", || (250_000..=300 * 1024).contains(&quota(&node)["bytes"].as_u64().unwrap_or(0)));
    doctor_says(&node, 0, "");
    events::wait_for(&node, "because+a+quota+is+reached");
    assert!(stored("shop") >= 400_000);
    assert_eq!(node.consumer("data.waits", "c", 1).message().text(), "unfinished");

    node.client().publish_all("data.a", &[BODY; 26]);
    doctor_says(&node, 5, "once unfinished messages fill it");
}

#[test]
fn a_refused_publish_creates_no_topic() {
    let node = Node::start();
    run(&node, "policy set data.* quota=50KiB");
    flood(&node, "data.a");

    assert_eq!(flood(&node, "data.new"), 0);
    let mut client = node.client();
    client.send(command("PUB data.new", b"x"));
    assert!(String::from_utf8_lossy(&client.frame().body).contains("quota data.* is full"));
    assert!(!node.http().get("/stats?format=json").text().contains("data.new"));
    assert!(takes(&node, "data.live%23ephemeral"));
}

#[test]
fn dead_letters_count_by_their_own_size_and_not_by_that_of_their_neighbours() {
    for (dying, expected) in [(BODY.len(), 100_000..110_000), (1, 1..10_000)] {
        let mesh = copying(2, &Options::new());
        run(&mesh[0], "policy set data.* quota=500KiB");
        run(&mesh[0], "policy set data.a/c max-attempts=1");
        let mut consumer = mesh[0].consumer("data.a", "c", 50);
        mesh[0].client().publish_all("data.a", &[&BODY[..], b"s", b"s", b"s", b"s"].repeat(10));
        for _ in 0..50 {
            let message = consumer.message();
            if message.text().len() == dying {
                consumer.requeue(&message.id, 0);
            } else {
                consumer.finish(&message.id);
            }
        }
        mesh[0].wait_until_done("data.a", "c");

        // A count that has this message is no earlier one.
        mesh[0].client().publish_all("data.mark", &[BODY; 20]);
        wait::until("owner and replica count them", || {
            mesh.iter().all(|node| expected.contains(&counted(node, "unfinished").saturating_sub(200_000)))
        });
    }
}

/// Publish so many messages to `data.a`, ten at a time, and finish them in the channel `c`.
fn make_history(node: &Node, count: usize) {
    let mut consumer = node.consumer("data.a", "c", 10);
    for _ in 0..count / 10 {
        node.client().publish_all("data.a", &[BODY; 10]);
        consumer.finish_messages(10);
        consumer.settle();
    }
}

#[test]
fn a_replay_of_the_history_that_fills_a_quota_stops_no_publisher() {
    let mesh = copying(2, &Options::new());
    run(&mesh[0], "policy set data.a keep=7d");
    make_history(&mesh[0], 100);
    run(&mesh[0], "policy set data.* quota=300KiB");
    wait::until("history is cut", || (1..=300 * 1024).contains(&counted(&mesh[0], "bytes")));
    let replayed = asked(&mesh[0], &["replay", "data.a/guest", "--create", "--from=first", "--rate=1/s"]);
    assert!(replayed.stderr.contains("did not fit into a quota"), "{replayed:?}");

    mesh[0].client().publish_all("data.b", &[BODY; 10]);
    wait::until("the replay is stored beyond the quota", || {
        mesh.iter().all(|node| counted(node, "bytes") > 380_000 && counted(node, "unfinished") < 110_000)
    });
    assert!(mesh.iter().all(|node| takes(node, "data.b")));
}

#[test]
fn replays_that_hold_on_to_many_times_the_quota_fill_it() {
    let mut node = Node::start();
    run(&node, "policy set data.a keep=7d");
    make_history(&node, 40);
    run(&node, "replay data.a/guest --create --from=first");
    run(&node, "policy set data.* quota=300KiB");
    node.crash();
    assert!(takes(&node, "data.b"), "it is still known to be a replay");

    run(&node, "policy set data.* quota=100KiB");
    wait::until("it is full", || quota(&node)["refusing"] == true);

    node.consumer("data.a", "guest", 40).finish_messages(40);
    wait::until("there is room again", || takes(&node, "data.a"));
}

#[test]
fn replicas_and_routed_copies_count_and_are_never_refused() {
    let mesh = copying(2, &Options::new());
    for line in [
        "channel create data.a c",
        "channel create data.homed c",
        "policy set data.homed home=one",
        "policy set data.* quota=50KiB",
        "route add shop data.a",
        "route add shop data.homed",
    ] {
        run(&mesh[0], line);
    }
    let taken = flood(&mesh[0], "data.a");
    wait::until("the replica is full", || quota(&mesh[1])["refusing"] == true);

    for node in mesh.iter() {
        assert_eq!(flood(node, "data.homed"), 0);
        assert!(takes(node, "shop"));
    }
    let all = (taken + 4) * BODY.len();
    wait::until("both have everything", || {
        mesh.iter().all(|node| quota(node)["bytes"].as_u64() >= Some(all as u64))
    });
    mesh[1].consumer("data.homed", "c", 10).finish_messages(2);
}

#[test]
fn dead_letters_that_fill_a_quota_can_still_move_on() {
    let node = Node::start();
    for line in [
        "channel create data.a c",
        "channel create data.failed c",
        "policy set data.* quota=50KiB",
        "policy set data.a/c max-attempts=1",
    ] {
        run(&node, line);
    }
    let taken = flood(&node, "data.a");
    let mut consumer = node.consumer("data.a", "c", 1);
    for _ in 0..taken {
        let message = consumer.message();
        consumer.requeue(&message.id, 0);
    }
    node.wait_for("data.a", "c.dead", "depth", taken as u64);
    assert!(!takes(&node, "data.a"));

    run(&node, "policy set data.a/c dead-to=data.failed");
    node.consumer("data.failed", "c", 10).finish_messages(taken);
    wait::until("there is room again", || takes(&node, "data.a"));
}

#[test]
fn doctor_names_a_channel_that_stops_its_topic() {
    let node = Options::new().arg("--warn-after=0s").arg("--policy=t/c: max-depth=1 refuse").start();
    run(&node, "channel create t c");
    wait::until("it is full", || !takes(&node, "t"));
    doctor_says(&node, 5, "is full, so t refuses publishes");
    assert!(run(&node, "channels -o table").contains("full: refuses publishes"));
}
