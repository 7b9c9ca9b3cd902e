//! What a buffering sidecar tells the mesh, and how it stops.

use std::fs;

use bruit_tests::{
    Node, Options,
    health::doctor_says,
    sidecars::{beside, ready},
    wait,
};
use serde_json::Value;
use tempfile::{TempDir, tempdir};

fn buffered(node: &Node, dir: &TempDir) -> Options {
    beside(node).arg(format!("--buffer={}", dir.path().display()))
}

/// A node that refuses publishes to `t` until its channel is deleted.
fn full_node() -> Node {
    let node = Options::new().arg("--warn-after=0s").arg("--max-msg-size=1000").start();
    node.http().post_ok("/topic/create?topic=t", "");
    node.http().post_ok("/channel/create?topic=t&channel=c", "");
    node.http().post_ok("/policies/set?pattern=t/c&key=max-depth&value=1+refuse&force=true", "");
    wait::until("it is full", || node.http().post("/pub?topic=t", "x").status != 200);
    node
}

fn listed(node: &Node) -> Vec<Value> {
    node.http().get("/mesh/buffers").json()["buffers"].as_array().unwrap().clone()
}

fn wait_for(node: &Node, states: &[&str]) {
    wait::until(&format!("the states are {states:?}"), || {
        listed(node).iter().map(|it| &it["state"]).eq(states)
    });
}

#[test]
fn a_stop_leaves_a_finding_only_while_the_buffer_holds_something() {
    let (node, dir) = (full_node(), tempdir().unwrap());
    let mut sidecar = ready(buffered(&node, &dir));
    sidecar.http().post_ok("/pub?topic=t", "held");
    doctor_says(&node, 5, "sidecar pod-7 is refused, with 1 message in its buffer: t: ");
    sidecar.terminate();
    doctor_says(&node, 5, "sidecar pod-7 has stopped with 1 message");

    sidecar.start_again_with_all(&["--drain-on-stop", "--stop-timeout=10m"]);
    wait_for(&node, &["refused"]);
    sidecar.signal("TERM");
    let reports = || listed(&node)[0]["sequence"].as_u64().unwrap();
    let before = reports();
    wait::until("it goes on reporting", || reports() > before + 1);
    node.http().post_ok("/channel/delete?topic=t&channel=c", "");
    assert!(sidecar.wait_for_exit().success());
    wait_for(&node, &[]);

    sidecar.start_again();
    sidecar.http().post_ok("/pub?topic=t", "x".repeat(2000));
    doctor_says(&node, 5, "sidecar pod-7 has 1 dead letter");
    sidecar.terminate();
    doctor_says(&node, 5, "sidecar pod-7 has stopped with 1 dead letter");
}

#[test]
fn a_restart_ends_the_silence_of_its_own_host_and_not_that_of_a_clone() {
    let node = Options::new().arg("--warn-after=0s").start();
    let dirs = [(); 2].map(|()| tempdir().unwrap());
    let mut original = ready(buffered(&node, &dirs[0]));
    wait_for(&node, &["ok"]);
    let image = fs::read(dirs[0].path().join("buffer/runs")).unwrap();
    fs::create_dir(dirs[1].path().join("buffer")).unwrap();
    fs::write(dirs[1].path().join("buffer/runs"), &image).unwrap();
    let copied = serde_json::from_slice::<Value>(&image).unwrap()[0]["sequence"].as_u64();
    wait::until("the original goes on", || listed(&node)[0]["sequence"].as_u64() > copied);
    original.kill();

    let _clone = ready(buffered(&node, &dirs[1]));
    wait_for(&node, &["silent", "ok"]);
    original.start_again();
    wait_for(&node, &["ok", "ok"]);
}
