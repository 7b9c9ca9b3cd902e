//! It makes no difference which node accepted a message: history survives its owner, and every tool works on what a
//! replica serves.

use std::collections::BTreeSet;

use bruit_tests::{
    Client, Mesh, Node, Options,
    command::{Ended, asked},
    copies::{bring_back, copies, copying, destroy, start_again, wait_until_safe},
    data_directory::copy_files,
    messages::{fill, finish_all, numbers},
    texts, wait,
};
use serde_json::Value;

/// Small segments, so that what is not retained is soon gone from the disk.
fn options() -> Options {
    Options::new().arg("--segment-size=64KiB")
}

/// Run a command that has to succeed, and return all that it prints.
fn run(node: &Node, command: &str) -> String {
    let ended = asked(node, &command.split(' ').collect::<Vec<_>>());
    assert_eq!(ended.code, Some(0), "{command}: {ended:?}");
    ended.stdout + &ended.stderr
}

fn set_policy(mesh: &Mesh, pattern: &str, key: &str, value: &str) {
    run(&mesh[0], &format!("policy set {pattern} {key}={value}"));
    for node in mesh.iter() {
        wait::until("the node has the policy", || {
            list(&node.http().get("/policies").json()["policies"]).iter().any(|one| one["key"] == key)
        });
    }
}

fn list(value: &Value) -> Vec<Value> {
    value.as_array().cloned().unwrap_or_default()
}

/// Publish to `t` and consume it all. Then fill some segments, so that only `keep` retains those messages.
fn make_history(node: &Node, count: usize) -> BTreeSet<String> {
    let bodies = fill(node, "t", count);
    let mut consumer = node.consumer("t", "c", 100);
    finish_all(&mut consumer, bodies.clone());
    consumer.settle();
    let mut consumer = node.consumer("filler", "c", 1);
    for _ in 0..8 {
        node.client().publish("filler", "x".repeat(50_000));
        consumer.finish_messages(1);
    }
    wait_until_safe(node);
    bodies
}

/// Wait until a replay of `t/c` would reach `count` messages, with no node missing.
fn wait_for_history(node: &Node, count: u64) {
    wait::until("the history is served", || {
        let answer = node.http().post("/messages/give?topic=t&channel=c&from=-1d&dry=true", "").json();
        let total: u64 = list(&answer["done"]).iter().filter_map(|part| part["messages"].as_u64()).sum();
        total == count && list(&answer["missing"]).is_empty()
    });
}

fn receive_each_once(consumer: &mut Client, bodies: &BTreeSet<String>) {
    assert_eq!(&BTreeSet::from_iter(texts(&consumer.finish_messages(bodies.len()))), bodies);
    assert!(consumer.message_within(wait::QUIET).is_none());
}

fn replay_delivers(node: &Node, bodies: &BTreeSet<String>) {
    wait_for_history(node, bodies.len() as u64);
    run(node, "replay t/c --from -7d");
    receive_each_once(&mut node.consumer("t", "c", 100), bodies);
}

#[test]
fn history_survives_the_loss_of_its_owner_and_a_restart_of_the_replica() {
    let mut mesh = copying(2, &options());
    set_policy(&mesh, "t", "keep", "7d");
    let bodies = make_history(&mesh[0], 500);
    let usage = run(&mesh[0], "usage t -o table");
    assert!(usage.contains("history") && usage.contains("replicas on "), "{usage}");
    destroy(&mut mesh[0]);
    replay_delivers(&mesh[1], &bodies);
    mesh[1].kill();
    mesh[1].start_again();
    run(&mesh[1], "policy set t/new start=first");
    receive_each_once(&mut mesh[1].consumer("t", "new", 100), &bodies);
}

#[test]
fn a_replay_after_a_failover_warns_only_if_history_is_missing() {
    for is_kept_from_the_start in [true, false] {
        let mut mesh = Mesh::start_with(1, &options());
        let replay = |node: &Node| asked(node, &["replay", "t/c", "--from", "first", "--dry-run"]);
        let warns = |ended: &Ended| ended.stderr.contains("no longer has all messages");
        if !is_kept_from_the_start {
            let mut consumer = mesh[0].consumer("t", "c", 100);
            // Each round fills a segment.
            wait::until("the first ones are deleted", || {
                mesh[0].client().publish_all("t", &[[b'x'; 4000]; 20]);
                consumer.finish_messages(20);
                warns(&replay(&mesh[0]))
            });
        }
        mesh.push(options().join(&mesh[0]).start());
        set_policy(&mesh, "t", "keep", "7d");
        wait::until("there is a replica", || copies(&mesh[0])["holders"][0]["complete"] == true);
        make_history(&mesh[0], 30);
        destroy(&mut mesh[0]);
        wait::until("the history is served", || {
            let ended = replay(&mesh[1]);
            ended.code == Some(0) && !ended.stdout.starts_with("would deliver 0 ")
        });
        let ended = replay(&mesh[1]);
        assert_eq!(warns(&ended), !is_kept_from_the_start, "{ended:?}");
    }
}

#[test]
fn a_replica_warns_of_what_it_has_dropped_and_not_of_its_owners_starts() {
    let mut mesh = copying(2, &options());
    mesh[0].kill();
    start_again(&mut mesh, 0);
    set_policy(&mesh, "t", "keep", "7d");
    // Finished messages would stay for a while in so young a mesh.
    mesh[0].client().publish_all("plain", &["a", "b"]);
    run(&mesh[0], "topic empty plain --yes");
    for topic in ["t", "plain", "idle"] {
        mesh.iter().for_each(|node| drop(node.consumer(topic, "c", 0)));
    }
    make_history(&mesh[0], 30);
    destroy(&mut mesh[0]);
    wait_for_history(&mesh[1], 30);

    for whole in ["t", "idle"] {
        let said = run(&mesh[1], &format!("replay {whole}/c --from -1h --dry-run"));
        assert!(!said.contains("no longer"), "{said}");
    }
    for command in ["replay plain/c --from -1h --dry-run", "peek plain --from -1h"] {
        let said = run(&mesh[1], command);
        assert!(said.contains("plain no longer has all messages"), "{command}: {said}");
    }
    assert!(asked(&mesh[1], &["find", "plain", "a"]).stdout.contains("their node is away"));
}

#[test]
fn history_outlives_two_retirements_in_a_row() {
    let mut mesh = Mesh::start_with(1, &options());
    set_policy(&mesh, "t", "keep", "7d");
    let bodies = fill(&mesh[0], "t", 500);
    finish_all(&mut mesh[0].consumer("t", "c", 100), bodies.clone());
    for old in 0..2 {
        mesh.push(options().join(&mesh[old]).start());
        run(&mesh[old], "drain --wait");
        destroy(&mut mesh[old]);
    }
    replay_delivers(&mesh[2], &bodies);
}

#[test]
fn new_nodes_report_history_at_risk_only_under_keep() {
    for (policy, has_history) in [("--policy=other: keep=7d", false), ("--policy=t: keep=7d", true)] {
        let seed = Node::start();
        seed.signal("STOP");
        let new = || Options::new().arg(policy).join(&seed);
        let (owner, body) = (new().start(), "x".repeat(500_000));
        let others = [new().join(&owner).start(), new().join(&owner).start()];
        others.iter().for_each(|other| owner.wait_for_state(&other.id(), "alive"));
        wait::until("it waits for the seed", || owner.log().contains("all members are new"));
        owner.client().publish("t", &body);

        let (mut published, mut report) = (1, Value::Null);
        // On a busy machine, the stand-in may have caught up before it is seen.
        wait::until("a stand-in lacks the backlog", || {
            let holders = copies(&owner)["holders"].clone();
            let is_only = holders[0]["complete"] == true && holders[1].is_null();
            let Some(replica) = others.iter().find(|it| is_only && holders[0]["node"] == it.id()) else {
                return false;
            };
            replica.signal("STOP");
            // Until then all messages are at risk.
            wait::until("the stand-in has been compared", || {
                owner.client().publish("t", "new");
                published += 1;
                report = copies(&owner);
                report["at_risk"].as_u64() < Some(published)
                    && report["holders"].as_array().unwrap().iter().all(|it| it["node"] != holders[0]["node"])
            });
            replica.signal("CONT");
            report["at_risk"] != 0
        });
        assert_eq!(report["history_at_risk"] != 0, has_history, "{report}");
    }
}

#[test]
fn a_drain_waits_while_no_replica_will_retain_the_history() {
    let mut mesh = Mesh::start_with(1, &options().arg("--policy=t: keep=7d"));
    mesh.push(options().join(&mesh[0]).start());
    wait::until("there is a replica", || copies(&mesh[0])["holders"][0]["complete"] == true);
    let bodies = make_history(&mesh[0], 200);
    let drained = asked(&mesh[0], &["drain", "--wait", "--timeout=1s"]);
    assert!(drained.code == Some(4) && drained.stderr.contains("200 messages of history"), "{drained:?}");
    wait::until("the risk is shown", || run(&mesh[1], "members -o table").contains("history at risk: 200"));
    // For the replica, this lengthens `keep` after the fact.
    set_policy(&mesh, "t", "keep", "7d");
    run(&mesh[0], "drain --wait");
    destroy(&mut mesh[0]);
    replay_delivers(&mesh[1], &bodies);
}

#[test]
fn a_node_that_is_restored_from_a_backup_gets_its_history_back() {
    let mut mesh = copying(2, &options());
    set_policy(&mesh, "t", "keep", "7d");
    mesh[0].http().post_ok("/topic/create?topic=t", "");
    mesh[0].kill();
    let backup = tempfile::tempdir().expect("a directory");
    copy_files(mesh[0].data_path(), backup.path());
    bring_back(&mut mesh);
    wait::until("there is a replica", || copies(&mesh[0])["holders"][0]["complete"] == true);
    let bodies = make_history(&mesh[0], 300);
    destroy(&mut mesh[0]);
    copy_files(backup.path(), mesh[0].data_path());
    bring_back(&mut mesh);
    wait::until("there is a replica", || copies(&mesh[0])["holders"][0]["complete"] == true);
    replay_delivers(&mesh[0], &bodies);
}

/// Make dead letters of the next `count` messages of `t/c`, whose policy is `max-attempts=1`.
fn make_dead_letters(node: &Node, count: usize) -> BTreeSet<String> {
    let bodies: BTreeSet<String> = (0..count).map(|number| format!("bad {number}")).collect();
    let mut consumer = node.consumer("t", "c", 1);
    for body in &bodies {
        node.client().publish("t", body);
        let id = consumer.message().id;
        consumer.requeue(&id, 0);
    }
    node.wait_for("t", "c.dead", "depth", count as u64);
    drop(consumer);
    node.wait_for("t", "c", "client_count", 0);
    bodies
}

#[test]
fn every_tool_works_on_the_messages_of_a_retired_node() {
    let mut mesh = copying(3, &options());
    set_policy(&mesh, "t/c", "max-attempts", "1");
    make_dead_letters(&mesh[0], 5);
    fill(&mesh[0], "t", 100);
    run(&mesh[0], "drain --wait");
    destroy(&mut mesh[0]);
    let served = |node: &Node| list(&copies(node)["owners"]).iter().any(|owner| owner["handed_out"] == true);
    let (node, http) = (&mesh[1], mesh[1].http());
    let peek = |query: &str| http.get(&format!("/messages?topic=t&n=1000&{query}")).json();
    wait::until("one node serves them", || {
        served(&mesh[1]) != served(&mesh[2])
            && copies(node)["at_risk"] == 0
            && copies(&mesh[2])["at_risk"] == 0
            && [peek("channel=c")]
                .iter()
                .all(|all| list(&all["messages"]).len() == 100 && list(&all["missing"]).is_empty())
    });
    let says = |command: &str, what: &str| {
        let output = run(node, command).split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(output.contains(what), "{command}: {output}");
    };
    says("channels -o table", "t/c 100 ");
    says("dead -o table", "t/c.dead 5 ");
    says("peek t/c --contains 42", "t 42");
    says("skip t/c --to now --dry-run", "100 messages");
    says("policy set t/c expire=1ms --dry-run", "100 messages of t/c will be dropped");
    assert_eq!(list(&http.get("/mesh/messages?topic=t&last=7").json()["messages"]).len(), 7);
    let id = peek("contains=42")["messages"][0]["id"].as_str().expect("an id").to_owned();
    says(&format!("skip t/c --id {id} --yes"), "1 message");
    says("dead purge t/c --contains 4 --yes", "1 message");
    says("dead redrive t/c", "4 messages");
    says("channels -o table", "t/c 103 ");
    let waiting = (0..100).filter(|number| *number != 42).map(|number| format!("t {number}"));
    let bodies = waiting.chain((0..4).map(|number| format!("bad {number}"))).collect();
    receive_each_once(&mut mesh[2].consumer("t", "c", 20), &bodies);
}

#[test]
fn an_owner_that_returns_in_the_middle_of_a_replay_and_a_redrive_completes_them() {
    let mut mesh = copying(2, &options());
    set_policy(&mesh, "t", "keep", "7d");
    set_policy(&mesh, "t/c", "max-attempts", "1");
    let mut bodies = make_dead_letters(&mesh[0], 5);
    bodies.extend(make_history(&mesh[0], 50));
    mesh[0].kill();
    wait_for_history(&mesh[1], 55);
    run(&mesh[1], "dead redrive t/c");
    run(&mesh[1], "replay t/c --from -7d");
    run(&mesh[1], "skip t/c --contains 7 --yes");
    bodies.retain(|body| !body.contains('7'));
    bring_back(&mut mesh);
    mesh[0].wait_for("t", "c", "depth", 50);
    mesh[0].wait_for("t", "c.dead", "depth", 0);
    receive_each_once(&mut mesh[0].consumer("t", "c", 20), &bodies);
}

#[test]
fn a_late_replica_repeats_nothing_that_was_finished_after_a_replay_in_a_failover() {
    let mut mesh = copying(3, &options());
    set_policy(&mesh, "t", "keep", "7d");
    let mut bodies = make_history(&mesh[0], 5);
    let backlog = numbers(0..50);
    mesh[0].client().publish_all("t", &backlog);
    bodies.extend(backlog);
    wait_until_safe(&mesh[0]);
    let owner = mesh[0].id();
    mesh[0].terminate();
    let serves = |node: &Node| {
        list(&copies(node)["owners"]).iter().any(|it| it["node"] == owner && it["handed_out"] == true)
    };
    wait::until("one node serves, and the other has a copy", || {
        serves(&mesh[1]) != serves(&mesh[2]) && [1, 2].iter().all(|at| kept(&mesh[*at]) >= 50)
    });
    let (server, late) = if serves(&mesh[1]) { (1, 2) } else { (2, 1) };
    wait_for_history(&mesh[server], 5);
    run(&mesh[server], "replay t/c --from -7d");
    wait::until("the replay is copied", || kept(&mesh[late]) >= 55);
    mesh[late].terminate();

    let seed = format!("--join={}", mesh[server].gossip_address());
    mesh[0].start_again_with(&seed);
    wait::until("the owner serves again", || !serves(&mesh[server]));
    finish_all(&mut mesh[0].consumer("t", "c", 100), bodies);
    mesh[0].wait_until_done("t", "c");
    // Only the late node is left to be its replica.
    mesh[server].terminate();
    let seed = format!("--join={}", mesh[0].gossip_address());
    mesh[late].start_again_with(seed);
    let late = mesh[late].id();
    wait::until("the owner has heard the late node", || {
        list(&copies(&mesh[0])["holders"]).iter().any(|it| it["node"] == late && it["complete"] == true)
    });
    mesh[0].wait_for("t", "c", "depth", 0);
}

#[test]
fn a_replay_and_a_redrive_outlast_a_restore_from_an_earlier_backup() {
    let mut mesh = copying(2, &options());
    set_policy(&mesh, "t", "keep", "7d");
    set_policy(&mesh, "t/c", "max-attempts", "1");
    let mut bodies = make_dead_letters(&mesh[0], 5);
    bodies.extend(make_history(&mesh[0], 20));
    mesh[0].terminate();
    let backup = tempfile::tempdir().expect("a directory");
    copy_files(mesh[0].data_path(), backup.path());
    start_again(&mut mesh, 0);
    wait::until("there is a replica", || copies(&mesh[0])["holders"][0]["complete"] == true);
    run(&mesh[0], "dead redrive t/c");
    run(&mesh[0], "replay t/c --from -7d");
    let mut consumer = mesh[0].consumer("t", "c", 1);
    let dying = consumer.message();
    consumer.ready(0);
    consumer.requeue(&dying.id, 0);
    bodies.remove(&dying.text());
    mesh[0].wait_for("t", "c.dead", "depth", 1);
    mesh[0].terminate();

    destroy(&mut mesh[0]);
    copy_files(backup.path(), mesh[0].data_path());
    start_again(&mut mesh, 0);
    wait::until("there is a replica", || copies(&mesh[0])["holders"][0]["complete"] == true);
    mesh[0].wait_for("t", "c.dead", "depth", 1);
    receive_each_once(&mut mesh[0].consumer("t", "c", 20), &bodies);
}

/// The unfinished messages that a node keeps for others.
fn kept(node: &Node) -> u64 {
    list(&copies(node)["owners"]).iter().filter_map(|owner| owner["messages"].as_u64()).sum()
}

#[test]
fn each_topic_has_as_many_copies_as_its_own_policy_says() {
    let mut mesh = copying(4, &options());
    run(&mesh[0], "policy set three copies=3");
    run(&mesh[0], "policy set four copies=4");
    for (topic, count) in [("two", 100), ("three", 10), ("four", 1)] {
        fill(&mesh[0], topic, count);
    }
    let mut replicas = vec![1, 2, 3];
    for expected in [&[1, 11, 111][..], &[11, 111]] {
        wait::until(&format!("the replicas keep {expected:?}"), || {
            replicas.sort_by_cached_key(|at| kept(&mesh[*at]));
            replicas.iter().map(|at| kept(&mesh[*at])).eq(expected.iter().copied())
        });
        destroy(&mut mesh[replicas.remove(1)]);
    }
}

#[test]
fn a_topic_with_three_copies_survives_the_loss_of_two_nodes() {
    let mut mesh = copying(3, &options());
    set_policy(&mesh, "t", "copies", "3");
    let bodies = fill(&mesh[0], "t", 20);
    fill(&mesh[0], "other", 7);
    wait::until("one node has both topics, and another has one", || {
        BTreeSet::from([kept(&mesh[1]), kept(&mesh[2])]) == BTreeSet::from([20_u64, 27])
    });
    let (full, partial) = if kept(&mesh[1]) == 27 { (1, 2) } else { (2, 1) };
    mesh[partial].wait_for_channel_name("t", "c");
    destroy(&mut mesh[0]);
    destroy(&mut mesh[full]);
    finish_all(&mut mesh[partial].consumer("t", "c", 20), bodies);
}

#[test]
fn a_served_channel_that_gossip_never_announced_is_counted_and_can_be_deleted() {
    let mut mesh = copying(2, &options());
    fill(&mesh[0], "t", 7);
    mesh[0].http().post_ok("/channel/create?topic=t&channel=d", "");
    mesh[0].client().publish("t", "for both");
    wait_until_safe(&mesh[0]);
    mesh[1].kill();
    mesh[0].kill();
    // The replica may not even have saved the names yet.
    drop(std::fs::remove_file(mesh[1].data_path().join("catalogue")));
    mesh[1].start_again_with("--max-channels=1");
    mesh[1].wait_for("t", "c", "depth", 8);
    // The limit leaves no room for it in the replica's own topic.
    mesh[1].wait_for("t", "d", "depth", 1);
    mesh[1].wait_for_channel_name("t", "c");
    // The answer is a partial one while the node seeks its mesh.
    let deleted = asked(&mesh[1], &["channel", "delete", "t", "c", "--yes"]);
    assert!(deleted.stdout.contains("deleted t/c with 8 messages"), "{deleted:?}");
    assert_eq!(mesh[1].channel_stats("t", "c"), None);
}

#[test]
fn a_lost_node_is_a_gap_only_in_the_topics_that_nobody_has() {
    let mut mesh = copying(2, &options().arg("--topic-copies=metrics=1"));
    let bodies = fill(&mesh[0], "t", 5);
    fill(&mesh[0], "metrics", 3);
    mesh.wait_for_producers("metrics", &[0]);
    wait_until_safe(&mesh[0]);
    destroy(&mut mesh[0]);
    let mut consumer = mesh[1].consumer("t", "c", 5);
    mesh[1].wait_for("t", "c", "in_flight_count", 5);
    assert_eq!(asked(&mesh[1], &["channels", "metrics"]).code, Some(4));
    finish_all(&mut consumer, bodies);
    // The link ends once gossip says that the backlog is gone.
    mesh[1].wait_for_links("t", "c", 0);
    run(&mesh[1], "channels t");
}

#[test]
fn history_is_not_transferred_again_when_it_is_finished_or_handed_over() {
    let mesh = copying(2, &Options::new());
    set_policy(&mesh, "t", "keep", "7d");
    let bodies = fill(&mesh[0], "t", 200);
    wait_until_safe(&mesh[0]);
    // A replica journals whatever it receives, even if it has it already.
    let path = mesh[1].data_path().display().to_string();
    let received = || bruit_tests::command::bruit(&["journal", "dump", "--bodies", &path]).stdout;
    let live = received();
    assert_eq!(live.lines().map(str::to_owned).collect::<BTreeSet<_>>(), bodies);
    let mut consumer = mesh[0].consumer("t", "c", 100);
    finish_all(&mut consumer, bodies);
    mesh[0].wait_until_done("t", "c");
    run(&mesh[0], "drain --wait");
    wait_for_history(&mesh[1], 200);
    assert_eq!(received(), live);
}
