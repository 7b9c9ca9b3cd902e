//! Leases through orderly stops and drains: a message stays hidden, uses no attempt, and its receipt goes on working.

use std::{
    io::{self, Write as _},
    iter,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    thread,
    time::Duration,
};

use bruit_tests::{
    Mesh, Node, Options,
    command::asked,
    copies::{copying, wait_until_safe},
    pull::{answer, done, expired, pull, pull_one, waiting_pull},
    push::{App, status},
    wait,
};
use serde_json::{Value, json};

/// With one attempt, a lease that ends early makes a dead letter.
fn one_attempt() -> Options {
    Options::new().arg("--policy=t/c: max-attempts=1")
}

/// Publish `count` messages at one node, and lease them for an hour at another.
fn lease(mesh: &Mesh, owner: usize, issuer: usize, count: usize) -> Vec<Value> {
    mesh[owner].http().post_ok("/topic/create?topic=t", "");
    mesh[owner].http().post_ok("/channel/create?topic=t&channel=c", "");
    mesh[owner].client().publish_all("t", &Vec::from_iter((0..count).map(|number| number.to_string())));
    wait_until_safe(&mesh[owner]);
    Vec::from_iter((0..count).map(|_| pull_one(&mesh[issuer], "lease=1h")))
}

/// The messages of `t` in the whole mesh, once no node is missing: waiting, in flight, deferred, and dead letters.
fn counts(node: &Node) -> Option<[u64; 4]> {
    let queues = node.http().get("/mesh/queues?topic=t").json();
    let figure = |channel: &str, key: &str| {
        let mut rows = queues["topics"][0]["channels"].as_array().into_iter().flatten();
        rows.find(|row| row["channel"] == channel).and_then(|row| row[key].as_u64()).unwrap_or(0)
    };
    let figures =
        [figure("c", "depth"), figure("c", "in_flight"), figure("c", "deferred"), figure("c.dead", "depth")];
    (queues["missing"] == json!([])).then_some(figures)
}

fn wait_for_counts(node: &Node, expected: [u64; 4]) {
    wait::until(&format!("the mesh counts {expected:?}"), || counts(node) == Some(expected));
}

/// Answer as a worker does: again after a 503.
fn insist(node: &Node, verb: &str, messages: &[Value]) -> Value {
    let mut said = Value::Null;
    wait::until("the answer reaches a server", || {
        said = answer(node, verb, messages);
        said["done"].is_u64()
    });
    said
}

/// Check that two leases hold, and end one with an ack and the other with a nack.
fn assert_both_hold(node: &Node, leased: &[Value]) {
    assert_eq!(insist(node, "/extend?lease=2h", leased), done(2));
    wait_for_counts(node, [0, 2, 0, 0]);
    assert_eq!(pull(node, "wait=0"), [Value::Null; 0]);
    assert_eq!(insist(node, "/ack", &leased[..1]), done(1));
    assert_eq!(insist(node, "/nack", &leased[1..]), done(1));
    wait_for_counts(node, [0, 0, 0, 1]);
    assert_eq!(insist(node, "/extend", &leased[1..]), expired(&leased[1]));
}

#[test]
fn a_lease_outlasts_a_restart_of_every_node_in_turn() {
    for issuer in [0, 1] {
        let mut mesh = copying(3, &one_attempt());
        let leased = lease(&mesh, 0, issuer, 2);
        for place in [0, 1, 2, 0] {
            mesh[place].restart();
            mesh.wait_until_whole();
            wait_until_safe(&mesh[0]);
        }
        assert_both_hold(&mesh[2], &leased);
    }
}

#[test]
fn a_lease_is_answered_at_a_replica_while_issuer_and_owner_are_stopped() {
    let mut mesh = copying(3, &one_attempt().arg("--copies=3"));
    let leased = lease(&mesh, 0, 1, 2);
    mesh[1].terminate();
    mesh[0].terminate();
    assert_both_hold(&mesh[2], &leased);
}

#[test]
fn a_lease_outlasts_a_drain_of_its_owner_or_its_issuer() {
    for (issuer, drained) in [(0, 0), (1, 0), (1, 1)] {
        let mut mesh = copying(3, &one_attempt());
        let leased = lease(&mesh, 0, issuer, 2);
        if issuer == drained {
            mesh[drained].signal("USR2");
            assert_eq!(mesh[drained].wait_for_exit().code(), Some(0));
        } else {
            assert_eq!(asked(&mesh[drained], &["drain", "--wait"]).code, Some(0));
        }
        assert_both_hold(&mesh[2], &leased);
    }
}

#[test]
#[expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "real workers, whose node goes away")]
fn a_node_that_retires_delivers_nothing_after_its_replica_has_taken_over() {
    const MESSAGES: u64 = 50_000;
    for _ in 0..3 {
        let mut mesh = copying(2, &Options::new());
        lease(&mesh, 0, 0, 1);
        mesh[0].http().post_ok("/mpub?topic=t", "x\n".repeat(MESSAGES as usize));
        let address = mesh[0].http_address();
        let pull_once = move || {
            let mut stream = std::net::TcpStream::connect(address).ok()?;
            stream.write_all(b"POST /pull?topic=t&channel=c&lease=1h HTTP/1.0\r\n\r\n").ok()?;
            Some(u64::from(io::read_to_string(stream).ok()?.contains("receipt")))
        };
        let workers = [(); 8].map(|()| thread::spawn(move || iter::from_fn(pull_once).sum::<u64>()));
        wait::until("the workers are busy", || counts(&mesh[1]).is_some_and(|[_, leased, ..]| leased > 20));

        mesh[0].signal("USR2");
        assert_eq!(mesh[0].wait_for_exit().code(), Some(0));
        let pulled: u64 = workers.into_iter().map(|worker| worker.join().unwrap()).sum();
        wait::until("the replica has every lease", || {
            counts(&mesh[1])
                .is_some_and(|[waiting, leased, ..]| leased > pulled && waiting + leased > MESSAGES)
        });
    }
}

#[test]
fn a_node_that_has_left_the_mesh_does_not_take_an_ack_for_itself_alone() {
    let mesh = copying(2, &Options::new());
    let leased = lease(&mesh, 0, 0, 1);
    assert_eq!(asked(&mesh[0], &["drain", "--wait"]).code, Some(0));
    let said = answer(&mesh[0], "/ack", &leased);
    if said != done(1) {
        assert_eq!(said["message"], "this node has left the mesh: try again");
        assert_eq!(insist(&mesh[1], "/ack", &leased), done(1));
    }
    wait_for_counts(&mesh[1], [0; 4]);
}

#[test]
fn an_owner_that_returns_goes_on_with_the_leases_of_its_replica() {
    let mut mesh = copying(2, &Options::new());
    let before = lease(&mesh, 0, 1, 3);
    mesh[0].client().publish("t", "later");
    wait_until_safe(&mesh[0]);
    mesh[0].terminate();

    assert_eq!(insist(&mesh[1], "/ack", &before[..1]), done(1));
    let meanwhile = [pull_one(&mesh[1], "lease=1h")];
    assert_eq!(insist(&mesh[1], "/nack?delay=1h", &before[1..2]), done(1));
    assert_eq!(insist(&mesh[1], "/nack", &before[2..]), done(1));
    mesh[0].start_again();

    mesh[0].wait_for("t", "c", "deferred_count", 1);
    let again = pull_one(&mesh[0], "n=10&lease=1h");
    assert_eq!((&again["body"], &again["attempts"]), (&json!("2"), &json!(2)));
    wait_for_counts(&mesh[0], [0, 2, 1, 0]);
    assert_eq!(insist(&mesh[1], "/ack", &meanwhile), done(1));
    wait_for_counts(&mesh[0], [0, 1, 1, 0]);
}

#[test]
fn the_leases_of_dead_letters_go_to_the_replica_and_back() {
    let mut mesh = copying(2, &Options::new());
    let leased = lease(&mesh, 0, 0, 2);
    assert_eq!(answer(&mesh[0], "/nack?dead=true", &leased), done(2));
    mesh[0].wait_for("t", "c.dead", "depth", 2);
    let post =
        |node: &Node, target: &str| node.http().post(&format!("{target}&topic=t&channel=c.dead"), "").json();
    let letters = [(); 2].map(|()| post(&mesh[0], "/pull?lease=1h")["messages"][0]["receipt"].clone());
    let [kept, given_back] = letters.each_ref().map(|receipt| receipt.as_str().unwrap());

    // The new process describes the channel to its replica anew.
    mesh[0].restart();
    mesh.wait_until_whole();
    wait_until_safe(&mesh[0]);
    mesh[0].terminate();
    wait::until("the replica takes the nack", || {
        post(&mesh[1], &format!("/nack?receipt={given_back}")) == done(1)
    });
    mesh[0].start_again();
    mesh[0].wait_for("t", "c.dead", "depth", 1);
    wait::until("the owner takes the ack", || post(&mesh[0], &format!("/ack?receipt={kept}")) == done(1));
    mesh[0].wait_for("t", "c.dead", "in_flight_count", 0);
}

#[test]
fn two_of_three_nodes_can_retire_at_the_same_moment() {
    let mut mesh = copying(3, &Options::new());
    let leased = lease(&mesh, 0, 1, 2);
    mesh[1].client().publish("t", "of the other");
    let other = [pull_one(&mesh[0], "lease=1h")];
    [0, 1].into_iter().for_each(|place| mesh[place].signal("USR2"));
    [0, 1].into_iter().for_each(|place| assert_eq!(mesh[place].wait_for_exit().code(), Some(0)));
    assert_eq!(insist(&mesh[2], "/ack", &[&leased[..], &other].concat()), done(3));
}

#[test]
fn a_lease_that_nobody_answers_still_ends_after_a_restart() {
    let mut node = one_attempt().start();
    node.client().publish("t", "x");
    pull_one(&node, "lease=2s");
    node.restart();
    node.wait_for("t", "c.dead", "depth", 1);
}

#[test]
fn a_leased_or_delayed_message_holds_up_its_key_after_a_restart() {
    let mut node = Options::new().arg("--policy=t/c: order=by json:/key").start();
    let bodies = ["a", "b", "a", "b", "c"].map(|key| format!(r#"{{"key":"{key}"}}"#));
    node.client().publish_all("t", &bodies);
    let [leased, delayed] = [(); 2].map(|()| [pull_one(&node, "lease=1h")]);
    assert_eq!(answer(&node, "/nack?delay=1h", &delayed), done(1));
    node.restart();

    assert_eq!(pull_one(&node, "lease=1h")["body"], bodies[4]);
    assert_eq!(pull(&node, "wait=0"), [Value::Null; 0]);
    assert_eq!(answer(&node, "/ack", &leased), done(1));
    assert_eq!(pull_one(&node, "")["body"], bodies[2]);
}

#[test]
fn an_nsq_consumer_keeps_its_messages_while_their_owner_restarts() {
    let mut mesh = copying(3, &one_attempt().arg("--msg-timeout=15m"));
    let mut consumer = mesh[1].consumer("t", "c", 10);
    mesh[0].client().publish_all("t", &["a", "b", "c"]);
    let messages = [(); 3].map(|()| consumer.message());
    wait_until_safe(&mesh[0]);

    // The first answer waits for a link, the second goes to the replica, and the third to the owner's next process.
    mesh[0].terminate();
    consumer.finish(&messages[0].id);
    messages[1..].iter().for_each(|message| consumer.touch(&message.id));
    wait_for_counts(&mesh[2], [0, 2, 0, 0]);
    consumer.finish(&messages[1].id);
    wait_for_counts(&mesh[2], [0, 1, 0, 0]);
    mesh[0].start_again();
    mesh[0].wait_for_relay_clients("t", "c", 1);
    wait_for_counts(&mesh[0], [0, 1, 0, 0]);
    consumer.finish(&messages[2].id);
    wait_for_counts(&mesh[0], [0; 4]);
    assert!(consumer.message_within(Duration::from_millis(100)).is_none());
    consumer.settle();
}

#[test]
fn the_messages_of_an_nsq_consumer_come_again_at_once_when_its_own_node_stops() {
    let mut mesh = Mesh::start_with(2, &Options::new().arg("--msg-timeout=15m"));
    let mut consumer = mesh[1].consumer("t", "c", 1);
    mesh[0].client().publish("t", "x");
    consumer.message();
    mesh[1].terminate();
    assert_eq!(pull_one(&mesh[0], "")["attempts"], 2);
}

#[test]
fn an_ack_that_the_owner_does_not_confirm_is_no_success() {
    let mesh = Mesh::start_with(2, &Options::new().arg("--gossip-profile=wan").arg("--copies=1"));
    mesh[0].client().publish("t", "x");
    let leased = [pull_one(&mesh[1], "lease=1h")];
    mesh[0].signal("STOP");
    let refusal = answer(&mesh[1], "/ack", &leased);
    mesh[0].signal("CONT");
    assert!(refusal["message"].as_str().is_some_and(|why| why.ends_with("try again")), "{refusal}");
    insist(&mesh[1], "/ack", &leased);
    mesh[0].wait_until_done("t", "c");
}

#[test]
fn an_ack_gets_a_503_while_the_only_node_with_its_message_is_stopped() {
    let mut mesh = Mesh::start_with(2, &Options::new().arg("--copies=1"));
    mesh[0].client().publish("t", "x");
    let leased = [pull_one(&mesh[1], "lease=1h")];
    mesh[0].terminate();
    let refusal = answer(&mesh[1], "/ack", &leased);
    assert!(
        refusal["message"].as_str().is_some_and(|why| why.contains("no other node serves them")),
        "{refusal}"
    );
    mesh[0].start_again();
    assert_eq!(insist(&mesh[1], "/ack", &leased), done(1));
}

#[test]
fn a_count_says_that_it_lacks_a_stopped_node_until_a_replica_serves_its_messages() {
    let mut mesh = copying(3, &Options::new());
    lease(&mesh, 0, 0, 1);
    mesh[0].terminate();
    wait::until("a replica counts the message", || {
        let counts = counts(&mesh[2]);
        assert_ne!(counts, Some([0; 4]));
        counts == Some([0, 1, 0, 0])
    });
}

#[test]
fn a_retry_goes_to_another_worker_before_the_one_beside_the_message() {
    let mesh = Mesh::start(2);
    mesh[0].client().publish("t", "x");
    let mut leased = pull_one(&mesh[0], "lease=1h");
    let mut far = mesh[1].consumer("t", "c", 1);
    mesh[0].wait_for_relay_clients("t", "c", 1);
    let mut near = waiting_pull(&mesh[0], 2);

    // The offer is brief, so a busy machine may miss one.
    wait::until("the other node gets the retry", || {
        assert_eq!(answer(&mesh[0], "/nack?delay=10ms", std::slice::from_ref(&leased)), done(1));
        let has_come = far.message_within(Duration::from_secs(3)).is_some();
        if !has_come {
            leased = bruit_tests::read_reply(&mut near).json()["messages"][0].clone();
            near = waiting_pull(&mesh[0], 2);
        }
        has_come
    });
}

#[test]
fn an_unread_ephemeral_message_does_not_hold_up_a_drain_and_the_log_names_what_does() {
    let mut node = Options::new().arg("--drain-on-stop").start();
    node.client().publish("replies.gone#ephemeral", "too late");
    node.client().publish("t", "only here");
    node.signal("TERM");
    wait::until("the log names the topic", || node.log().contains("only here: 1 of t\n"));
    node.consumer("t", "c", 1).collect(["only here"]);
    assert_eq!(node.wait_for_exit().code(), Some(0));
}

/// An application whose jobs last until the flag is set.
fn long_jobs() -> (App, Arc<AtomicBool>) {
    let is_over = Arc::new(AtomicBool::new(false));
    let told = Arc::clone(&is_over);
    let app = App::start(move |_| {
        while !told.load(SeqCst) {
            wait::pause(Duration::from_millis(10));
        }
        status(200)
    });
    (app, is_over)
}

fn pushing(app: &App, owner: &Node, flags: &[&str]) -> Node {
    let options = app.options("t/c").arg("--policy=t/c: lease=1h").arg("--hold-copies=false").join(owner);
    flags.iter().fold(options, |options, flag| options.arg(*flag)).start()
}

#[test]
fn a_node_waits_for_the_jobs_that_it_has_pushed_before_it_stops_or_retires() {
    for flags in [&["--stop-timeout=10m"][..], &["--stop-timeout=10m", "--drain-on-stop"]] {
        let (owner, (app, is_over)) = (one_attempt().start(), long_jobs());
        let mut node = pushing(&app, &owner, flags);
        owner.client().publish("t", "job");
        app.wait_for(1);
        node.signal("TERM");
        wait::until("the log says what it waits for", || node.log().contains("for open pushes of t/c"));

        owner.client().publish("t", "for another node");
        is_over.store(true, SeqCst);
        assert_eq!(node.wait_for_exit().code(), Some(0));
        wait_for_counts(&owner, [1, 0, 0, 0]);
        assert_eq!(app.all("body"), ["job"]);
    }
}

#[test]
fn a_push_that_is_cut_off_comes_again_at_once_with_the_same_attempt() {
    for flags in [&["--stop-timeout=50ms"][..], &["--stop-timeout=50ms", "--drain-on-stop"]] {
        let (owner, (app, is_over)) = (one_attempt().start(), long_jobs());
        let mut node = pushing(&app, &owner, flags);
        owner.client().publish("t", "job");
        app.wait_for(1);
        node.terminate();
        assert_eq!(pull_one(&owner, "")["attempts"], 1);
        is_over.store(true, SeqCst);
    }
}

#[test]
fn the_answer_to_a_push_counts_although_it_comes_while_the_owner_is_stopped() {
    let (mut owner, (app, is_over)) = (one_attempt().start(), long_jobs());
    let node = pushing(&app, &owner, &[]);
    owner.client().publish("t", "job");
    app.wait_for(1);
    owner.terminate();
    is_over.store(true, SeqCst);
    wait::until("the node has the answer", || {
        node.http().get("/metrics").text().contains(r#"status="200"} 1"#)
    });
    owner.start_again();
    owner.wait_until_done("t", "c");
    assert_eq!((app.all("body").len(), owner.channel_stats("t", "c.dead")), (1, None));
}
