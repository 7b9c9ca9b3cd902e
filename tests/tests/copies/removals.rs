//! Topics and channels are made, deleted and emptied while a node is away. A removal takes what is known to have come before it.

use std::time::Duration;

use bruit_tests::{
    Client, Mesh, Node, Options, accept_alone,
    command::asked,
    copies::{bring_back, copies, copying, kept, wait_until_safe},
    messages::{fill, finish_all},
    texts, wait,
};

fn make_channel(node: &Node, channel: &str) {
    node.http().post_ok("/topic/create?topic=t", "");
    node.http().post_ok(&format!("/channel/create?topic=t&channel={channel}"), "");
}

/// A mesh of two whose first node has left with a backlog in `t/c`, and that node's id.
fn one_has_left() -> (Mesh, String) {
    let mut mesh = copying(2, &Options::new());
    let id = mesh[0].id();
    fill(&mesh[0], "t", 50);
    mesh[1].wait_for_channel_name("t", "c");
    make_channel(&mesh[1], "c");
    wait_until_safe(&mesh[0]);
    mesh[0].terminate();
    mesh[1].wait_for_state(&id, "left");
    (mesh, id)
}

#[test]
fn what_is_removed_before_the_failover_is_not_served() {
    for removal in ["topic/delete?topic=t", "channel/empty?topic=t&channel=c"] {
        let (mesh, id) = one_has_left();
        mesh[1].http().post_ok(&format!("/{removal}"), "");
        let mut consumer = mesh[1].consumer("t", "c", 0);
        wait::until("the copies are gone", || kept(&mesh[1], &id) == 0);
        expect_only_news(&mesh[1], &mut consumer);
    }
}

#[test]
fn a_replica_that_restarts_before_the_failover_does_not_forget_a_deletion() {
    accept_alone();
    let (mut mesh, id) = one_has_left();
    mesh[1].http().post_ok("/topic/delete?topic=t", "");
    make_channel(&mesh[1], "c");
    // Well within the five seconds before the failover, and long enough to save the names.
    wait::pause(Duration::from_millis(1500));
    mesh[1].restart();
    let mut consumer = mesh[1].consumer("t", "c", 0);
    wait::until("the copies are gone", || kept(&mesh[1], &id) == 0);
    expect_only_news(&mesh[1], &mut consumer);
}

/// Publish a message, and check that it is the first one that the consumer gets.
fn expect_only_news(node: &Node, consumer: &mut Client) {
    node.client().publish("t", "new");
    consumer.ready(1);
    assert_eq!(texts(&consumer.finish_messages(1)), ["new"]);
}

#[test]
fn a_replica_that_returns_does_not_bring_a_deleted_channel_back_into_a_failover() {
    let mut mesh = copying(3, &Options::new().arg("--copies=3"));
    let id = mesh[0].id();
    make_channel(&mesh[0], "other");
    let bodies = fill(&mesh[0], "t", 50);
    wait::until("both replicas have them", || [1, 2].iter().all(|node| kept(&mesh[*node], &id) == 50));
    mesh[1].terminate();
    mesh[0].client().publish("t", "fetched");
    wait::until("one replica has one more", || kept(&mesh[2], &id) == 51);
    mesh[2].kill();
    mesh[0].kill();

    mesh[1].start_again();
    let mut other = mesh[1].consumer("t", "other", 50);
    finish_all(&mut other, bodies);
    mesh[1].http().post_ok("/channel/delete?topic=t&channel=c", "");
    let mut consumer = mesh[1].consumer("t", "c", 0);
    mesh[2].start_again();
    mesh[1].http().post_ok(&format!("/mesh/join?peer={}", mesh[2].gossip_address()), "");
    finish_all(&mut other, ["fetched".to_owned()].into());
    // No copy of this one was in reach, so it may have come after the deletion.
    consumer.ready(1);
    assert_eq!(texts(&consumer.finish_messages(1)), ["fetched"]);
    wait::until("the copies are gone", || [1, 2].iter().all(|node| kept(&mesh[*node], &id) == 0));
    expect_only_news(&mesh[1], &mut consumer);
}

#[test]
fn a_replica_that_takes_over_does_not_fetch_deleted_messages_from_another_one() {
    let mut mesh = copying(3, &Options::new().arg("--copies=3"));
    let id = mesh[0].id();
    fill(&mesh[0], "t", 50);
    wait::until("both replicas have them", || [1, 2].iter().all(|node| kept(&mesh[*node], &id) == 50));
    mesh[0].terminate();
    mesh[1].http().post_ok("/topic/delete?topic=t", "");
    let mut consumer = mesh[1].consumer("t", "c", 0);
    wait::until("the copies are gone", || [1, 2].iter().all(|node| kept(&mesh[*node], &id) == 0));
    expect_only_news(&mesh[1], &mut consumer);
}

/// A mesh whose first node has deleted `t` while its replica, the second node, is down. The third has made it again.
fn replica_has_missed_a_deletion() -> (Mesh, String) {
    let mut mesh = copying(2, &Options::new());
    mesh.push(Options::new().arg("--hold-copies=false").join(&mesh[0]).start());
    mesh[0].wait_for_state(&mesh[2].id(), "alive");
    let id = mesh[0].id();
    fill(&mesh[0], "t", 50);
    wait_until_safe(&mesh[0]);
    mesh[2].wait_for_channel_name("t", "c");
    mesh[1].terminate();
    mesh[0].http().post_ok("/topic/delete?topic=t", "");
    make_channel(&mesh[2], "c");
    mesh[0].wait_for_channel_name("t", "c");
    (mesh, id)
}

#[test]
fn an_owner_that_has_restarted_does_not_take_back_what_it_has_deleted() {
    let (mut mesh, id) = replica_has_missed_a_deletion();
    mesh[0].restart();
    mesh[1].start_again();
    wait::until("the owner has its replica again", || copies(&mesh[0])["holders"][0]["complete"] == true);
    let mut consumer = mesh[0].consumer("t", "c", 0);
    expect_only_news(&mesh[0], &mut consumer);
    wait::until("the copies are gone", || kept(&mesh[1], &id) == 0);
}

#[test]
fn an_owner_does_not_fetch_what_it_has_deleted_from_a_replica_that_was_away() {
    let (mut mesh, id) = replica_has_missed_a_deletion();
    mesh[1].start_again();
    wait::until("the owner has its replica again", || copies(&mesh[0])["holders"][0]["complete"] == true);
    assert_eq!((mesh[0].topic_stats("t"), kept(&mesh[1], &id)), (None, 0));
}

#[test]
fn a_deletion_in_another_mesh_takes_nothing_from_a_queue_that_is_in_use_again() {
    for deletion in ["/topic/delete?topic=t", "/channel/delete?topic=t&channel=c"] {
        let (mine, other) = (Node::start(), Node::start());
        make_channel(&mine, "c");
        mine.client().publish("t", "before");
        make_channel(&other, "c");
        other.http().post_ok(deletion, "");
        make_channel(&other, "c");
        mine.client().publish("t", "after");

        mine.http().post_ok(&format!("/mesh/join?peer={}", other.gossip_address()), "");
        wait::until("the node follows", || mine.log().contains("was deleted in the mesh"));
        assert_eq!(texts(&mine.consumer("t", "c", 5).finish_messages(2)), ["after", "before"]);

        // The mesh still counts the channel as this node's, and can delete it.
        other.http().post_ok("/channel/delete?topic=t&channel=c", "");
        wait::until("it is gone", || mine.channel_stats("t", "c").is_none());
    }
}

#[test]
fn a_late_deletion_spares_the_dead_letters_that_have_died_since() {
    let mut mesh = Mesh::start_with(2, &Options::new().arg("--copies=1").arg("--policy=t/c: max-attempts=1"));
    let kill = |node: &Node, body, depth| {
        node.client().publish("t", body);
        let mut consumer = node.consumer("t", "c", 1);
        let message = consumer.message();
        consumer.requeue(&message.id, 0);
        node.wait_for("t", "c.dead", "depth", depth);
    };
    kill(&mesh[0], "dies before", 1);
    // Once this is answered, the other node knows the name.
    make_channel(&mesh[0], "c.dead");
    mesh.wait_for_producers("t", &[0]);
    mesh[0].terminate();
    mesh[1].http().post_ok("/channel/delete?topic=t&channel=c.dead", "");

    mesh[1].signal("STOP");
    mesh[0].start_again();
    kill(&mesh[0], "dies after", 2);
    mesh[1].signal("CONT");
    mesh[0].wait_for("t", "c.dead", "depth", 1);
    assert_eq!(texts(&mesh[0].consumer("t", "c.dead", 5).finish_messages(1)), ["dies after"]);
}

#[test]
fn a_channel_gets_what_a_node_accepted_before_it_heard_of_the_channel() {
    accept_alone();
    let (mut mesh, _) = one_has_left();
    make_channel(&mesh[1], "new");
    mesh[1].signal("STOP");
    mesh[0].start_again();
    mesh[0].client().publish("t", "unheard");
    mesh[1].signal("CONT");
    mesh[1].http().post_ok(&format!("/mesh/join?peer={}", mesh[0].gossip_address()), "");
    finish_all(&mut mesh[1].consumer("t", "new", 5), ["unheard".to_owned()].into());
}

#[test]
fn channels_that_come_late_share_a_backlog_as_they_would_in_a_failover() {
    let mut mesh = Mesh::start_with(2, &Options::new().arg("--copies=1"));
    mesh[0].client().publish("t", "waiting");
    mesh[0].terminate();
    let channels = ["first", "second"];
    channels.into_iter().for_each(|channel| make_channel(&mesh[1], channel));
    bring_back(&mut mesh);
    channels.into_iter().for_each(|channel| mesh[0].wait_for("t", channel, "depth", 1));
}

#[test]
fn every_channel_gets_what_a_new_node_accepted_before_it_reached_its_mesh() {
    accept_alone();
    let seed = Node::start();
    ["first", "second", "elsewhere"].into_iter().for_each(|channel| make_channel(&seed, channel));
    seed.signal("STOP");
    let mut node = Options::new().join(&seed).arg("--segment-size=64KiB").start();
    let mut first = node.consumer("t", "first", 100);
    let bodies = Vec::from_iter((0..100).map(|number| format!("{number:5000}")));
    bodies.iter().for_each(|body| node.client().publish("t", body));
    first.finish_messages(bodies.len());
    node.wait_for("t", "first", "in_flight_count", 0);
    assert_eq!(node.http().get("/mesh/copies?nodes=here").json()["at_risk"], bodies.len());
    // Each start writes a checkpoint, after which finished messages would be reclaimed.
    node.restart();
    node.restart();

    finish_all(&mut node.consumer("t", "second", 100), bodies.iter().cloned().collect());
    seed.signal("CONT");
    finish_all(&mut seed.consumer("t", "elsewhere", 100), bodies.into_iter().collect());
}

/// A paused seed with the channel `elsewhere`, and a new node that has finished "early" in another one and is being drained.
fn drained_before_its_seed_answers() -> (Node, Node) {
    let seed = Node::start();
    ["first", "elsewhere"].into_iter().for_each(|channel| make_channel(&seed, channel));
    seed.signal("STOP");
    let node = Options::new().join(&seed).start();
    let mut first = node.consumer("t", "first", 1);
    node.client().publish("t", "early");
    first.finish_messages(1);
    node.wait_for("t", "first", "in_flight_count", 0);
    node.http().post_ok("/mesh/drain", "");
    (seed, node)
}

#[test]
fn a_new_node_that_has_not_reached_its_mesh_retires_only_once_the_other_channels_have_its_messages() {
    accept_alone();
    let (seed, mut node) = drained_before_its_seed_answers();
    let waiting = asked(&node, &["drain", "--wait", "--timeout=1ms"]);
    assert!(waiting.stderr.contains("1 message left; waiting for the channels of its mesh"), "{waiting:?}");

    node.signal("USR2");
    seed.signal("CONT");
    assert_eq!(node.wait_for_exit().code(), Some(0));
    finish_all(&mut seed.consumer("t", "elsewhere", 1), ["early".to_owned()].into());
}

#[test]
fn a_new_node_retires_without_its_seed_once_another_new_one_keeps_its_messages_for_the_channels() {
    accept_alone();
    let (seed, mut node) = drained_before_its_seed_answers();
    assert_eq!(node.http().get("/mesh/drain").json()["left"], 1);

    node.signal("USR2");
    let _other = Options::new().join(&seed).join(&node).start();
    assert_eq!(node.wait_for_exit().code(), Some(0));
    seed.signal("CONT");
    finish_all(&mut seed.consumer("t", "elsewhere", 1), ["early".to_owned()].into());
}

#[test]
fn new_nodes_that_reach_only_each_other_keep_their_messages_for_the_channels_of_a_seed() {
    let seed = Node::start();
    ["known", "late", "unknown"].into_iter().for_each(|channel| make_channel(&seed, channel));
    seed.signal("STOP");
    let mut lost = Options::new().join(&seed).start();
    let other = Options::new().join(&seed).join(&lost).start();
    for node in [&lost, &other] {
        wait::until("it waits for the seed", || node.log().contains("all members are new"));
    }
    let mut consumer = other.consumer("t", "known", 5);
    for (node, body) in [(&lost, "served"), (&other, "own")] {
        node.client().publish("t", body);
        wait_until_safe(node);
    }
    consumer.finish_messages(2);
    wait::until("the replica has the FIN", || kept(&other, &lost.id()) == 0);
    lost.kill();
    wait::until("its replica serves it", || copies(&other)["owners"][0]["handed_out"] == true);

    let bodies = || ["served", "own"].map(str::to_owned).into();
    finish_all(&mut other.consumer("t", "late", 5), bodies());
    seed.signal("CONT");
    finish_all(&mut seed.consumer("t", "unknown", 5), bodies());
}

#[test]
fn a_channel_that_is_created_outlives_a_deletion_that_its_node_has_not_heard_of() {
    accept_alone();
    let (mut mesh, _) = one_has_left();
    mesh[1].http().post_ok("/channel/delete?topic=t&channel=c", "");
    mesh[1].signal("STOP");
    mesh[0].start_again();
    make_channel(&mesh[0], "c");
    make_channel(&mesh[0], "other");
    mesh[0].client().publish("t", "after");
    mesh[1].signal("CONT");
    mesh[0].wait_for("t", "c", "depth", 1);
    assert_eq!(texts(&mesh[0].consumer("t", "c", 5).finish_messages(1)), ["after"]);
}

#[test]
fn create_queue_outlives_a_deletion_that_its_node_has_not_heard_of() {
    accept_alone();
    let mut mesh = copying(2, &Options::new());
    // DeleteQueue takes the whole topic, unless that has another channel.
    make_channel(&mesh[0], "other");
    let call = |node: &Node, request: &str| {
        ["t", "alone"].iter().for_each(|queue| node.http().post_ok("/", format!("Action={request}={queue}")));
    };
    call(&mesh[0], "CreateQueue&QueueName");
    call(&mesh[0], "SendMessage&MessageBody=before&QueueUrl");
    assert!(mesh[0].terminate().success());
    call(&mesh[1], "DeleteQueue&QueueUrl");

    mesh[1].signal("STOP");
    mesh[0].start_again();
    call(&mesh[0], "CreateQueue&QueueName");
    call(&mesh[0], "SendMessage&MessageBody=after&QueueUrl");
    mesh[1].signal("CONT");
    for queue in ["t", "alone"] {
        mesh[1].wait_for_channel_name(queue, "sqs");
        mesh[0].wait_for(queue, "sqs", "depth", 1);
        assert_eq!(texts(&mesh[0].consumer(queue, "sqs", 5).finish_messages(1)), ["after"]);
    }
}

#[test]
fn a_deletion_that_a_paused_node_reads_late_spares_the_channel_that_was_made_since() {
    accept_alone();
    let mesh = copying(2, &Options::new());
    mesh.iter().for_each(|node| make_channel(node, "c"));
    mesh[1].client().publish("t", "deleted");
    mesh[0].wait_for_channel_name("t", "c");
    // This opens the connection on which the next request waits.
    mesh[0].http().post_ok("/channel/unpause?topic=t&channel=c", "");
    mesh[1].signal("STOP");
    mesh[0].http().post_ok("/channel/delete?topic=t&channel=c", "");
    make_channel(&mesh[0], "c");
    mesh[0].client().publish("t", "since");
    wait::pause(Duration::from_secs(1));

    mesh[1].signal("CONT");
    wait::until("the node follows", || mesh[1].log().contains("channel c of topic t was deleted"));
    mesh.iter().for_each(wait_until_safe);
    assert_eq!(texts(&mesh[0].consumer("t", "c", 5).finish_messages(1)), ["since"]);
}

#[test]
fn a_first_channel_that_was_made_during_a_failover_keeps_the_backlog() {
    let mut mesh = copying(2, &Options::new());
    let bodies: Vec<String> = (0..50).map(|number| number.to_string()).collect();
    mesh[0].client().publish_all("t", &bodies);
    wait_until_safe(&mesh[0]);
    mesh[0].kill();
    let mut worker = mesh[1].consumer("t", "worker", 1);
    worker.message();
    drop(worker);
    make_channel(&mesh[1], "archive");
    bring_back(&mut mesh);
    mesh[0].wait_for("t", "worker", "depth", 50);
    finish_all(&mut mesh[0].consumer("t", "worker", 5), bodies.into_iter().collect());
}
