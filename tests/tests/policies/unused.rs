//! The policy `unused` deletes the channel of a host that has vanished, and none that has a consumer of any kind.

use std::{collections::BTreeSet, time::Duration};

use bruit_tests::{
    Client, Mesh, Node, Options,
    classic::Nsqd,
    command::{asked, said},
    push::{App, status},
    sidecars::{beside, ready},
    wait::{self, wait_for_log},
};

#[test]
fn only_the_channel_of_a_vanished_host_goes_and_its_return_is_reported() {
    let mut mesh = Mesh::start(2);
    let app = App::start(|_| status(503));
    mesh.push(app.options("t/pushed").arg("--lookupd-listen-tcp-address=127.0.0.1:0").join(&mesh[0]).start());
    mesh.wait_until_whole();

    let _vanishing = mesh[1].consumer("t", "host", 0);
    let sidecar = ready(beside(&mesh[0]));
    let _unready = sidecar.consumer("t", "sidecar", 0);
    mesh[2].http().post_ok("/pull?topic=t&channel=pulled&wait=0s", "");
    let nsqd = Nsqd::start(&[mesh[2].registry_address()]);
    let mut classic = Client::connect(nsqd.address());
    classic.send("  V2");
    classic.subscribe("t", "classic");

    let staying = BTreeSet::from(["classic", "pulled", "pushed", "sidecar"].map(str::to_owned));
    wait::until("all know the channels", || {
        mesh.iter().all(|it| it.channel_names("t").is_superset(&staying))
    });
    mesh[0].client().publish_all("t", &["a", "b"]);
    mesh[2].http().post_ok("/pull?topic=t&channel=pulled&wait=30s&lease=1h", "");
    said(&mesh[0], &["policy", "set", "t/*", "unused=2s", "--yes"]);
    mesh[1].kill();

    let event = "policy unused deleted channel t/host with 2 messages";
    wait::until("the deletion is recorded", || asked(&mesh[0], &["events"]).stdout.contains(event));
    assert_eq!(mesh[0].channel_names("t"), staying);

    mesh[1].start_again();
    wait_for_log(&mesh[1], "channel host of topic t was deleted in the mesh");
    let mut returned = mesh[1].consumer("t", "host", 9);
    wait_for_log(&mesh[1], "channel t/host was deleted as unused, and has a consumer again");
    mesh[0].client().publish("t", "later");
    assert_eq!(returned.message().text(), "later");
    assert_eq!(asked(&mesh[0], &["events"]).stdout.matches("policy unused deleted").count(), 1);
}

#[test]
#[ignore = "waits for over a minute"]
fn a_sidecar_keeps_its_channel_while_its_application_is_down() {
    let (node, app) = (Node::start(), App::start(|_| status(503)));
    let push = |channel| format!("--push=t/{channel}=http://{}/ health=/ready", app.address);
    let _waiting = ready(beside(&node).arg(push("waiting")));
    wait::until("it has made its channel", || node.channel_stats("t", "waiting").is_some());
    wait::pause(Duration::from_secs(10));
    let mut vanishing = ready(beside(&node).arg(push("vanished")));
    wait::until("so has the other one", || node.channel_stats("t", "vanished").is_some());
    vanishing.kill();

    node.client().publish("t", "a");
    said(&node, &["policy", "set", "t/*", "unused=1s", "--yes"]);
    wait::until_within(3 * wait::TIMEOUT, "one channel goes", || {
        node.channel_stats("t", "vanished").is_none()
    });
    let stats = node.channel_stats("t", "waiting").expect("the channel is there");
    assert_eq!([&stats["depth"], &stats["requeue_count"]], [1, 0]);
}

#[test]
fn a_single_node_follows_the_policy_of_its_settings() {
    let node = Options::new().arg("--policy=t/*: unused=1s").start();
    let _staying = node.consumer("t", "staying", 0);
    drop(node.consumer("t", "left", 0));
    wait::until("the channel goes", || node.channel_stats("t", "left").is_none());
    assert!(node.channel_stats("t", "staying").is_some());
}
