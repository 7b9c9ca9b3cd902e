//! A node that has retired stays away, even if a supervisor starts it again.

use bruit_tests::{
    Mesh, Node, Options, accept_alone,
    command::{asked, bruit_with},
    copies::{copies, copying, kept},
    health,
    pull::{answer, done, pull, pull_one},
    push::{App, accepts},
    wait,
};

fn assert_retired(node: &Node) {
    assert_eq!(node.members().into_values().collect::<Vec<_>>(), ["left"]);
    assert_eq!(node.http().post("/pub?topic=t", "late").status, 503);
    assert!(node.log().contains("has retired and stays out of the mesh"), "{}", node.log());
}

#[test]
fn a_node_retired_by_sigusr2_stays_out_of_the_mesh_until_the_drain_is_cancelled() {
    let mut mesh = Mesh::start(2);
    mesh[1].client().publish("t", "handed over");
    // The second signal finds a node that has retired already.
    for _ in 0..2 {
        mesh[1].signal("USR2");
        assert_eq!(mesh[1].wait_for_exit().code(), Some(0));
        mesh[1].start_again();
        mesh[0].http().post_ok(&format!("/mesh/join?peer={}", mesh[1].gossip_address()), "");
        assert_retired(&mesh[1]);
    }
    wait::until("the other node is alone", || mesh[0].alive().len() == 1);
    assert_eq!(asked(&mesh[1], &["drain", "--cancel"]).code, Some(0));
    mesh.wait_until_whole();
    mesh[1].client().publish("t", "back");
}

#[test]
fn a_drained_node_stays_away_unless_it_is_told_to_forget_the_drain() {
    let mut mesh = Mesh::start(2);
    assert_eq!(asked(&mesh[1], &["drain", "--wait"]).code, Some(0));
    mesh[1].crash();
    assert_retired(&mesh[1]);
    mesh[1].kill();
    mesh[1].start_again_with("--remember-drain=false");
    mesh.wait_until_whole();
    mesh[1].client().publish("t", "back");
}

#[test]
fn cancelling_a_finished_drain_brings_back_a_node_without_seeds() {
    let mesh = Mesh::start(2);
    assert_eq!(asked(&mesh[0], &["drain", "--wait"]).code, Some(0));
    wait::until("the other node is alone", || mesh[1].alive().len() == 1);
    assert_eq!(asked(&mesh[0], &["drain", "--cancel"]).code, Some(0));
    mesh.wait_until_whole();
}

#[test]
fn the_hook_of_a_pod_drains_when_in_doubt_and_does_nothing_outside_a_pod() {
    let mesh = Mesh::start(2);
    let (empty, node) = (tempfile::tempdir().unwrap(), mesh[1].http_address());
    let hook = |host: &str| {
        let words = [
            "pre-stop",
            "--delay=0s",
            "--node",
            &node.to_string(),
            "--service-account",
            empty.path().to_str().unwrap(),
        ];
        let api = [("KUBERNETES_SERVICE_HOST", host), ("KUBERNETES_SERVICE_PORT", &node.port().to_string())];
        bruit_with(&words, &api, b"")
    };
    assert_eq!(hook("").code, Some(1));
    mesh[1].client().publish("t", "taken");
    let ended = hook("127.0.0.1");
    assert!(
        ended.stderr.contains("may not come back") && ended.stdout.contains("has left the mesh"),
        "{ended:?}"
    );
}

#[test]
fn with_drain_on_stop_sigterm_waits_until_another_node_has_the_messages() {
    let mut sidecar = Options::new().arg("--drain-on-stop").start();
    sidecar.client().publish("t", "only here");
    sidecar.signal("TERM");
    health::wait_for(&sidecar, "ready", &["draining"]);
    let other = Options::new().join(&sidecar).start();
    assert_eq!(sidecar.wait_for_exit().code(), Some(0));
    other.consumer("t", "c", 1).collect(["only here"]);
}

#[test]
fn with_drain_on_stop_a_restart_does_not_retire_the_node_unless_the_drain_is_to_be_remembered() {
    let mut node = Options::new().arg("--drain-on-stop").start();
    node.restart();
    node.client().publish("t", "back");
    let mut node = Options::new().arg("--drain-on-stop").arg("--remember-drain=true").start();
    node.restart();
    assert_retired(&node);
}

#[test]
fn a_node_that_leaves_with_the_only_copy_of_a_message_has_not_retired() {
    let mut node = Node::start();
    node.client().publish("t", "only here");
    node.http().post_ok("/mesh/drain", "");
    assert_eq!(node.http().post("/mesh/leave?for_good=1&if_safe=1", "").status, 409);
    assert_eq!(node.members().into_values().collect::<Vec<_>>(), ["alive"]);
    node.http().post_ok("/mesh/leave?for_good=1", "");
    node.restart();
    assert!(node.log().contains("is still being drained"), "{}", node.log());
}

#[test]
fn a_node_whose_drain_is_cancelled_stays_in_the_mesh_whether_it_is_told_to_leave_before_or_after() {
    const LEAVE: &str = "/mesh/leave?for_good=1&if_safe=1";
    let node = Node::start();
    assert_eq!(node.http().post(LEAVE, "").status, 412);
    for _ in 0..20 {
        node.http().post_ok("/mesh/drain", "");
        let leaving = node.http();
        std::thread::scope(|scope| {
            scope.spawn(|| assert!(matches!(leaving.post(LEAVE, "").status, 200 | 412)));
            node.http().post_ok("/mesh/drain?cancel=1", "");
        });
        wait::until("it is a member", || node.members().into_values().eq(["alive"]));
    }
    node.client().publish("t", "still here");
}

#[test]
fn a_node_that_leaves_while_only_events_are_unconfirmed_has_retired() {
    let mut mesh = copying(2, &Options::new());
    mesh[0].signal("STOP");
    mesh[1].http().post_ok("/mesh/drain", "");
    mesh[1].http().post_ok("/mesh/leave?for_good=1", "");
    mesh[1].crash();
    assert_retired(&mesh[1]);
}

#[test]
fn finished_messages_hold_up_a_drain_only_while_a_member_may_be_beyond_a_partition() {
    accept_alone();
    for (nodes, signal, state, waits) in
        [(2, "KILL", "down", true), (2, "TERM", "left", false), (3, "KILL", "down", false)]
    {
        let mut mesh = copying(nodes, &Options::new());
        let mut consumer = mesh[0].consumer("t", "c", 1);
        let absent = mesh[1].id();
        mesh[1].signal(signal);
        mesh[1].wait_for_exit();
        mesh[0].wait_for_state(&absent, state);
        mesh[0].client().publish("t", "finished");
        let message = consumer.message();
        consumer.finish(&message.id);

        mesh[0].http().post_ok("/mesh/drain", "");
        if waits {
            wait::until("the drain waits for the member", || {
                let handover = mesh[0].http().get("/mesh/drain").json();
                handover["left"] == 1 && handover["waits_for"].to_string().contains("--forget")
            });
            assert_eq!(asked(&mesh[0], &["members", "--forget", &absent]).code, Some(0));
        }
        assert_eq!(asked(&mesh[0], &["drain", "--wait"]).code, Some(0), "{nodes} nodes, {signal}");
    }
}

#[test]
fn the_last_node_of_a_mesh_waits_for_nobody_to_hear_of_its_changes() {
    let mut mesh = Mesh::start(2);
    assert_eq!(asked(&mesh[0], &["drain", "--wait"]).code, Some(0));
    mesh[0].terminate();
    wait::until("it is alone", || mesh[1].alive().len() == 1);
    mesh[1].terminate();
    mesh[1].start_again();
    mesh[1].http().post_ok("/topic/create?topic=t", "");
    assert_eq!(asked(&mesh[1], &["drain", "--wait"]).code, Some(0));
}

#[test]
fn a_node_that_has_retired_pushes_nothing_until_its_drain_is_cancelled() {
    let (app, other) = (App::start(accepts), Node::start());
    let node = app.options("t/c").join(&other).start();
    wait::until("they have met", || node.alive().len() == 2);
    node.wait_for("t", "c", "client_count", 1);
    node.http().post_ok("/channel/pause?topic=t&channel=c", "");
    node.client().publish("t", "handed over");
    assert_eq!(asked(&node, &["drain", "--wait"]).code, Some(0));

    node.http().post_ok("/channel/unpause?topic=t&channel=c", "");
    // A push would have been quicker than this consumer, which has yet to connect.
    node.consumer("t", "c", 1).message();
    assert_eq!(app.all("body"), [""; 0]);

    assert_eq!(asked(&node, &["drain", "--cancel"]).code, Some(0));
    node.client().publish("t", "back");
    wait::until("it pushes again", || app.all("body").iter().any(|body| body == "back"));
}

#[test]
fn a_promoted_message_of_a_retired_node_stays_finished_when_a_replica_returns() {
    finish_promoted_while_a_node_is_away(false);
}

#[test]
fn a_promoted_message_of_a_retired_node_stays_finished_when_its_former_server_returns() {
    finish_promoted_while_a_node_is_away(true);
}

fn finish_promoted_while_a_node_is_away(is_server_away: bool) {
    let mut mesh = copying(3, &Options::new());
    let owner = mesh[0].id();
    mesh[0].http().post_ok("/declare?topic=t&channel=c", "");
    // The second message keeps the failover going.
    for topic in ["t", "other"] {
        mesh[0].http().post_ok(&format!("/publish?topic={topic}&delay=5h"), "job");
    }
    mesh[0].signal("USR2");
    mesh[0].wait_for_exit();
    let serves = |node: &Node| copies(node).to_string().contains(r#""handed_out":true"#);
    wait::until("one node serves them, and the other has copies", || {
        serves(&mesh[1]) != serves(&mesh[2]) && [1, 2].iter().all(|at| kept(&mesh[*at], &owner) == 2)
    });
    let (server, replica) = if serves(&mesh[1]) { (1, 2) } else { (2, 1) };

    mesh[server].http().post_ok("/messages/promote?topic=t&channel=c", "");
    let (away, stays) = if is_server_away { (server, replica) } else { (replica, server) };
    mesh[away].terminate();
    let job = pull_one(&mesh[stays], "lease=1h");
    assert_eq!(answer(&mesh[stays], "/ack", &[job]), done(1));
    mesh[away].start_again();
    mesh[away].http().post_ok(&format!("/mesh/join?peer={}", mesh[stays].gossip_address()), "");
    wait::until("the node has caught up", || {
        assert!(pull(&mesh[stays], "wait=0").is_empty(), "it has come again");
        kept(&mesh[away], &owner) == 1
    });
}
