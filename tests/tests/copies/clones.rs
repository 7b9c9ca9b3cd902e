//! Several hosts start from copies of one data directory, as from a machine image.

use std::{collections::BTreeSet, fs, thread};

use bruit_tests::{
    Mesh, Node, Options, accept_alone,
    command::asked,
    copies::{copies, copying, wait_until_safe},
    data_directory::copy_files,
    health::doctor_says,
    messages::{fill, finish_all},
    needs::{Need, lacks},
    wait,
};
use tempfile::TempDir;

/// Copies of the directory of a stopped node.
fn copies_of<const N: usize>(node: &Node) -> [TempDir; N] {
    [(); N].map(|()| {
        let copy = tempfile::tempdir().unwrap();
        copy_files(node.data_path(), copy.path());
        copy
    })
}

fn start_together<const N: usize>(dirs: &[TempDir; N], options: &Options) -> [Node; N] {
    thread::scope(|scope| {
        let starts = dirs.each_ref().map(|dir| scope.spawn(|| options.clone().data_path(dir.path()).start()));
        starts.map(|start| start.join().unwrap())
    })
}

fn publish(node: &Node, prefix: &str) -> BTreeSet<String> {
    let bodies = Vec::from_iter((0..20).map(|number| format!("{prefix} {} {number}", node.pid())));
    node.client().publish_all("t", &bodies);
    bodies.into_iter().collect()
}

/// Two nodes, of which the second has stopped with a backlog. Return that too.
fn used_image() -> (Mesh, BTreeSet<String>) {
    let mut mesh = copying(2, &Options::new());
    let bodies = fill(&mesh[1], "t", 10);
    wait_until_safe(&mesh[1]);
    mesh[1].terminate();
    (mesh, bodies)
}

/// Wait until `seed` has so many members. Clones have then started again, under ids of their own.
fn wait_for_members(seed: &Node, count: usize) {
    wait::until("each has an id of its own", || seed.alive().len() == count);
}

#[test]
fn an_unused_directory_is_a_new_node_on_each_host_and_keeps_its_queues() {
    if lacks(&[Need::Namespaces, Need::Program("hostname")]) {
        return;
    }
    let mut image = Options::new().hostname("image").start();
    image.http().post_ok("/topic/create?topic=t", "");
    image.http().post_ok("/channel/create?topic=t&channel=c", "");
    let id = image.id();
    image.restart();
    assert_eq!(image.id(), id, "on one host it stays the same node");
    image.terminate();

    let (seed, dirs) = (Node::start(), copies_of::<2>(&image));
    let mut ids = BTreeSet::from([id]);
    for (dir, host) in dirs.iter().zip(["web1", "web2"]) {
        let mut clone = Options::new().hostname(host).data_path(dir.path()).start();
        let id = clone.id();
        assert!(ids.insert(id.clone()) && clone.channel_stats("t", "c").is_some());
        clone.terminate();
        clone.start_again_with(format!("--join={}", seed.gossip_address()));
        assert_eq!(clone.id(), id);
        wait::until("it has a replica", || copies(&clone)["holders"][0]["complete"] == true);
        finish_all(&mut seed.consumer("t", "c", 20), publish(&clone, host));
    }
}

#[test]
fn a_directory_that_has_had_a_message_or_a_peer_keeps_its_id_on_another_host() {
    if lacks(&[Need::Namespaces, Need::Program("hostname")]) {
        return;
    }
    let keeps_its_id = |node: &mut Node| {
        let id = node.id();
        node.terminate();
        assert_eq!(Options::new().hostname("elsewhere").data_path(node.data_path()).start().id(), id);
    };
    for topic in ["t", "bruit.events"] {
        let mut node = Options::new().arg("--events=false").start();
        node.client().publish(topic, "{}");
        keeps_its_id(&mut node);
    }
    keeps_its_id(&mut Mesh::without_failover(2)[1]);
}

#[test]
fn copies_that_start_together_go_on_under_ids_of_their_own_and_doctor_names_them() {
    let (mesh, mut bodies) = used_image();
    let dirs = copies_of::<3>(&mesh[1]);
    let clones = start_together(&dirs, &Options::new());
    wait_for_members(&mesh[0], 4);
    bodies.extend(clones.iter().flat_map(|clone| publish(clone, "together")));
    clones.iter().for_each(wait_until_safe);
    finish_all(&mut mesh[0].consumer("t", "c", 20), bodies);

    let renamed = Vec::from_iter(clones.iter().filter(|clone| clone.log().contains("starting again as")));
    assert_eq!(renamed.len(), 2);
    for id in renamed.iter().map(|clone| clone.id()) {
        doctor_says(&mesh[0], 5, &format!("It goes on as node {id}"));
        assert_eq!(asked(&mesh[0], &["doctor", "--dismiss", &id]).code, Some(0));
    }
    doctor_says(&mesh[0], 0, "Nothing is wrong");
}

#[test]
fn copies_that_are_cut_off_number_their_messages_apart_and_lose_none() {
    accept_alone();
    let (mut mesh, mut bodies) = used_image();
    let address = mesh[0].gossip_address();
    mesh[0].terminate();
    let dirs = copies_of::<2>(&mesh[1]);
    // As if they started in the same millisecond: the time since the last start would set them apart a little.
    for dir in &dirs {
        fs::write(dir.path().join("holders"), format!("written={}\n", u64::MAX)).unwrap();
    }
    let clones = start_together(&dirs, &Options::new());
    let [one, other] =
        clones.each_ref().map(|it| it.http().post("/publish?topic=t", "x").json()["id"].clone());
    assert_ne!(one, other);
    bodies.extend(clones.iter().flat_map(|clone| publish(clone, "cut off")));

    mesh[0].start_again_with(format!("--gossip-address={address}"));
    wait_for_members(&mesh[0], 3);
    finish_all(&mut mesh[0].consumer("t", "c", 20), bodies);
}

#[test]
fn copies_that_never_run_at_the_same_time_count_as_one_node_and_lose_nothing() {
    accept_alone();
    let (mesh, mut bodies) = used_image();
    let mut ids = BTreeSet::new();
    for dir in &copies_of::<3>(&mesh[1]) {
        fs::write(dir.path().join("holders"), format!("written={}\n", u64::MAX)).unwrap();
        // It takes messages before any replica can tell it of the others' numbers.
        mesh[0].signal("STOP");
        let mut clone = Options::new().data_path(dir.path()).start();
        bodies.extend(publish(&clone, "in turn"));
        mesh[0].signal("CONT");
        wait::until("it has a replica", || copies(&clone)["holders"][0]["complete"] == true);
        clone.wait_for("t", "c", "depth", bodies.len() as u64);
        ids.insert(clone.id());
        clone.terminate();
    }
    assert_eq!(ids.len(), 1);
}

#[test]
fn an_original_that_comes_back_keeps_its_id_and_its_copy_takes_another() {
    let (mut mesh, mut bodies) = used_image();
    let (address, [dir]) = (mesh[1].gossip_address(), copies_of(&mesh[1]));
    let mut clone = Options::new().data_path(dir.path()).start();
    let id = clone.id();
    wait_for_members(&mesh[0], 2);
    bodies.extend(publish(&clone, "in its place"));

    mesh[1].start_again_with(format!("--gossip-address={address}"));
    bodies.extend(publish(&mesh[1], "back"));
    wait_for_members(&mesh[0], 3);
    assert_eq!(mesh[1].id(), id);
    doctor_says(&mesh[0], 5, &format!("is a clone of node {id}"));

    let new = clone.id();
    clone.restart();
    assert_eq!(clone.id(), new);
    finish_all(&mut mesh[0].consumer("t", "c", 20), bodies);
}

#[test]
fn copies_that_are_told_to_take_new_ids_do_so_before_they_reach_anybody() {
    accept_alone();
    let (mut mesh, mut bodies) = used_image();
    let address = mesh[0].gossip_address();
    mesh[0].terminate();
    let dirs = copies_of::<2>(&mesh[1]);
    let mut clones = start_together(&dirs, &Options::new().arg("--new-id-when-moved"));
    let (id, place) = (clones[0].id(), clones[0].gossip_address());
    assert_ne!(id, clones[1].id());
    bodies.extend(clones.iter().flat_map(|clone| publish(clone, "cut off")));

    clones[0].terminate();
    clones[0].start_again_with(format!("--gossip-address={place}"));
    assert_eq!(clones[0].id(), id, "it has not moved again");
    mesh[0].start_again_with(format!("--gossip-address={address}"));
    finish_all(&mut mesh[0].consumer("t", "c", 20), bodies);
}
