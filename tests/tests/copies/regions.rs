//! Copies and homes stay in their region.

use std::{collections::BTreeSet, thread};

use bruit_tests::{
    Mesh, Node, Options,
    command::{asked, bruit, said},
    copies::{copies, destroy, kept},
    health::{self, doctor_says},
    homes::{home, home_row, ids},
    messages::{fill, finish_all},
    wait,
};
use serde_json::Value;

const WITHIN: &str = "--copies-within-region";

fn region(name: &str) -> Options {
    Options::new().arg(format!("--topology-region={name}"))
}

/// Two nodes with these options, and then two in the region `us`.
fn two_regions(first: &Options) -> Mesh {
    let mut mesh = Mesh::start_with(2, first);
    for _ in 0..2 {
        mesh.push(region("us").join(&mesh[0]).start());
    }
    mesh.wait_until_whole();
    mesh.iter().for_each(|node| health::wait_for(node, "safe", &[]));
    mesh
}

fn outside_region(node: &Node) -> Value {
    node.http().get("/mesh/copies?nodes=here").json()["placement"]["outside_region"][0]["node"].clone()
}

#[test]
fn copies_leave_a_region_without_another_node_which_is_a_note_and_no_alarm() {
    let mut mesh = Mesh::start_with(1, &region("eu"));
    mesh.push(region("us").join(&mesh[0]).start());
    doctor_says(&mesh[1], 0, "has copies outside region eu, on ");
    health::wait_for(&mesh[0], "safe", &[]);
    wait::until("the JSON says so too", || {
        let all: Value =
            serde_json::from_str(&asked(&mesh[0], &["doctor", "-v", "-o", "json"]).stdout).unwrap();
        all["notes"][0]["kind"] == "outside_region" && outside_region(&mesh[0]) == mesh[1].id()
    });

    mesh.push(region("eu").join(&mesh[0]).start());
    wait::until("the copies are back", || outside_region(&mesh[0]).is_null());
}

#[test]
fn the_setting_holds_in_a_failover_and_a_drain() {
    let mut mesh = two_regions(&region("eu").arg(WITHIN));
    let owner = mesh[0].id();
    fill(&mesh[0], "t", 10);
    wait::until("the replica has them", || kept(&mesh[1], &owner) == 10);
    destroy(&mut mesh[0]);
    doctor_says(&mesh[1], 5, "serves its 10 unfinished messages");
    mesh[1].http().post_ok("/mesh/drain", "");
    doctor_says(&mesh[1], 5, "10 unfinished messages with too few copies");
    assert!(copies(&mesh[1])["holders"].as_array().unwrap().is_empty());

    mesh.push(region("eu").arg(WITHIN).join(&mesh[1]).start());
    said(&mesh[1], &["drain", "--wait"]);
    assert_eq!([2, 3, 4].map(|place| kept(&mesh[place], &owner)), [0, 0, 10]);
}

#[test]
fn the_last_replica_of_a_region_can_retire_under_the_setting() {
    let mesh = two_regions(&region("eu").arg(WITHIN));
    let owner = mesh[0].id();
    fill(&mesh[0], "t", 10);
    said(&mesh[1], &["drain", "--wait"]);
    wait::until("the messages are on one disk", || copies(&mesh[0])["at_risk"].as_u64() >= Some(10));
    assert_eq!([2, 3].map(|place| kept(&mesh[place], &owner)), [0, 0]);

    let cause = "has --copies-within-region, and no other node in region eu can keep copies";
    wait::until("doctor names the setting", || {
        asked(&mesh[2], &["doctor", "-o", "table"]).stdout.contains(cause)
    });
    wait::until("the probe names it too", || {
        let reasons = mesh[2].http().get("/health/safe").json().to_string();
        reasons.contains("unprotected") && reasons.contains(cause) && !reasons.contains("catch up")
    });
}

/// A mesh whose second node is the last of its region and serves ten messages of the first, with their owner and bodies.
fn last_of_region() -> (Mesh, String, BTreeSet<String>) {
    let mut mesh = two_regions(&region("eu").arg(WITHIN));
    let owner = mesh[0].id();
    let bodies = fill(&mesh[0], "t", 10);
    wait::until("the replica has them", || kept(&mesh[1], &owner) == 10);
    mesh.iter().for_each(|node| node.wait_for_producers("t", &[mesh[0].tcp_address().port()].into()));
    destroy(&mut mesh[0]);
    doctor_says(&mesh[2], 5, "serves its 10 unfinished messages");
    (mesh, owner, bodies)
}

#[test]
fn what_the_last_node_of_a_region_has_served_before_it_retired_is_no_loss() {
    let (mut mesh, owner, bodies) = last_of_region();
    let mut consumer = mesh[2].consumer("t", "c", 10);
    finish_all(&mut consumer, bodies);
    let last = mesh[1].id();
    said(&mesh[1], &["drain", "--wait"]);
    destroy(&mut mesh[1]);
    wait::until("it is no member", || !said(&mesh[2], &["members", "-o", "table"]).contains(&last));
    health::wait_for(&mesh[2], "safe", &["down"]);
    said(&mesh[2], &["members", "--forget", &owner]);
    health::wait_for(&mesh[2], "safe", &[]);
}

#[test]
fn what_the_last_node_of_a_region_takes_with_it_is_reported() {
    let (mesh, ..) = last_of_region();
    let last = mesh[1].id();
    mesh[1].http().post_ok("/mesh/drain", "");
    mesh[1].http().post_ok("/mesh/leave?for_good=1", "");
    wait::until("it is no member", || !said(&mesh[2], &["members", "-o", "table"]).contains(&last));
    doctor_says(&mesh[2], 5, "no node serves");
}

#[test]
fn the_setting_needs_a_region_and_all_of_its_nodes() {
    let ended = bruit(&[WITHIN]);
    assert!(ended.code != Some(0) && ended.stderr.contains("needs a region"), "{}", ended.stderr);

    let strict = region("eu").arg(WITHIN).start();
    let lax = region("eu").join(&strict).start();
    doctor_says(&lax, 0, "copies can leave the region in a failover");
}

#[test]
fn a_first_home_is_in_the_region_of_its_publisher_and_is_the_only_one() {
    let mesh = two_regions(&region("eu"));
    let ids = ids(&mesh);
    said(&mesh[0], &["policy", "set", "t*", "home=one"]);
    for number in 0..12 {
        let (topic, publisher) = (format!("t{number}"), number % 4);
        mesh[publisher].client().publish(&topic, "first");
        assert_eq!(home(&mesh, &ids, publisher, &topic) / 2, publisher / 2, "{topic}");
    }

    thread::scope(|scope| {
        for mut client in Vec::from_iter(mesh.iter().map(Node::client)) {
            scope.spawn(move || client.publish("together", "first"));
        }
    });
    // Two homes would have been followed by a further term.
    assert!(mesh.iter().all(|node| home_row(node, "together")["term"] == 2));
}
