//! Links follow messages: they end where none flow, and come back with the next one.

use std::{collections::BTreeSet, time::Duration};

use bruit_tests::{
    Client, Mesh, Node, Options, copies::wait_until_safe, health::doctor_says, messages::finish_all, wait,
};

/// How many links a channel keeps while nothing flows.
const KEPT: usize = 8;

/// The hosts that have a link to the channel at this node.
fn linked_hosts(node: &Node) -> BTreeSet<String> {
    let clients = node.relay_clients("t", "c");
    clients.iter().map(|client| client["remote_address"].as_str().expect("an address").to_owned()).collect()
}

#[test]
fn a_node_that_only_consumes_has_no_guests_until_it_has_a_message_for_them() {
    let mut mesh = Mesh::without_failover(2);
    let mut worker = mesh[1].consumer("t", "c", 1);
    let _stalled = mesh[0].consumer("t", "c", 0);
    for node in mesh.iter() {
        wait::until("the links have ended", || node.mesh_stats()["relay"]["links"]["open"] == 0);
    }
    for body in ["first", "after a crash"] {
        mesh[0].client().publish("t", body);
        finish_all(&mut worker, [body.to_owned()].into());
        mesh[0].crash();
    }
}

#[test]
fn an_owner_keeps_a_few_idle_links_and_reaches_every_worker_all_the_same() {
    let mesh = Mesh::without_failover(1 + KEPT + 2);
    let owner = &mesh[0];
    owner.client().publish_all("t", &["x"; KEPT + 2]);
    let mut workers = Vec::from_iter(mesh.iter().skip(1).map(|node| node.consumer("t", "c", 1)));
    let held = Vec::from_iter(workers.iter_mut().map(Client::message));
    workers.iter_mut().zip(&held).for_each(|(worker, message)| worker.finish(&message.id));
    owner.wait_for_relay_clients("t", "c", KEPT);

    // Only a worker without a link has room.
    let linked = linked_hosts(owner);
    let is_unlinked = |node: &Node| !linked.contains(&node.mesh_address().to_string());
    let unlinked = mesh.iter().skip(1).position(is_unlinked).expect("two have no link");
    for (place, worker) in workers.iter_mut().enumerate() {
        worker.ready((place == unlinked).into());
        worker.settle();
    }
    owner.client().publish("t", "for the one");
    workers[unlinked].collect(["for the one"]);

    // Those with a link keep up with one message at a time, and still all get their turn.
    workers.iter_mut().for_each(|worker| worker.ready(1));
    owner.wait_for_relay_clients("t", "c", KEPT);
    let (mut publisher, mut served) = (owner.client(), BTreeSet::new());
    wait::until("every worker has had a message", || {
        publisher.publish("t", "x");
        for (place, worker) in workers.iter_mut().enumerate() {
            if let Some(message) = worker.message_within(Duration::from_millis(1)) {
                worker.finish(&message.id);
                served.insert(place);
            }
        }
        served.len() == workers.len()
    });
}

#[test]
fn workers_without_a_link_are_invited_while_the_others_have_jobs_and_room_for_more() {
    let mesh = Mesh::without_failover(1 + KEPT + 2);
    let owner = &mesh[0];
    let mut workers = Vec::from_iter(mesh.iter().skip(1).map(|node| node.consumer("t", "c", 1)));
    owner.client().publish_all("t", &["x"; KEPT + 2]);
    let held = Vec::from_iter(workers.iter_mut().map(Client::message));
    workers.iter_mut().zip(&held).for_each(|(worker, message)| worker.finish(&message.id));
    owner.wait_for_relay_clients("t", "c", KEPT);

    // Too few messages for an invitation by their number, and none that would have to wait at the owner.
    workers.iter_mut().for_each(|worker| worker.ready(100));
    let mut publisher = owner.client();
    for _ in 0..2 * KEPT {
        publisher.publish("t", "a long job");
        wait::pause(Duration::from_millis(50));
    }
    owner.wait_for_relay_clients("t", "c", KEPT + 2);
}

#[test]
fn retired_owners_get_no_link_until_their_messages_are_due() {
    let mesh = Mesh::start(2);
    let mut worker = mesh[1].consumer("t", "c", 1);
    for (delay_ms, body) in [(3_600_000, "in an hour"), (3_600_000, "then too"), (3_000, "soon")] {
        let mut pod = Options::new().arg("--hold-copies=false").arg("--drain-on-stop").join(&mesh[0]).start();
        wait::until("it has joined", || pod.alive().len() >= 3);
        pod.client().publish_deferred("t", delay_ms, body);
        wait_until_safe(&pod);
        assert!(pod.terminate().success());
    }
    worker.collect(["soon"]);
    wait::until("no link is left", || mesh[1].links("t", "c").is_empty());
}

#[test]
fn doctor_names_a_node_that_has_no_descriptors_left_for_peers() {
    let options = Options::new().arg("--warn-after=0s").arg("--copies=3");
    let mut mesh = Mesh::start_with(1, &options.clone().open_files_max(60));
    for _ in 0..2 {
        mesh.push(options.clone().join(&mesh[0]).start());
    }
    doctor_says(&mesh[1], 5, "has reached its limit of TCP connections with other nodes");
}
