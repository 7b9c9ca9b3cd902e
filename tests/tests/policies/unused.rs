//! The policy `unused` deletes the channel of a host that has vanished, and none that has a consumer of any kind.

use std::collections::BTreeSet;

use bruit_tests::{
    Client, Mesh, Options,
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
fn a_single_node_follows_the_policy_of_its_settings() {
    let node = Options::new().arg("--policy=t/*: unused=1s").start();
    let _staying = node.consumer("t", "staying", 0);
    drop(node.consumer("t", "left", 0));
    wait::until("the channel goes", || node.channel_stats("t", "left").is_none());
    assert!(node.channel_stats("t", "staying").is_some());
}
