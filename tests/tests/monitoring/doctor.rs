//! "Nothing is wrong" is a list of conditions that were checked, and a rollout can wait for it.

use std::{fs, time::Duration};

use bruit_tests::{
    Mesh, Node, Options,
    command::{self, asked, bruit},
    copies::{copies, copying, destroy, replace, wait_until_safe},
    data_directory::damage,
    events::{events, wait_for, wait_until_written},
    health::{self, doctor_says, stop_once_known},
    load,
    messages::{fill, finish_all},
    wait,
};
use serde_json::{Value, json};

fn impatient() -> Options {
    Options::new().arg("--warn-after=0s")
}

fn wait_for_metric(node: &Node, condition: &str, fails: u8) {
    let line = format!("\nbruit_condition_fails{{condition=\"{condition}\"}} {fails}\n");
    wait::until(&line, || node.http().get("/metrics").text().contains(&line));
}

fn wait_until_rollout_may_go_on(node: &Node) {
    let ended = asked(node, &["health", "safe", "--wait", "--timeout=50s"]);
    assert_eq!((ended.code, ended.stdout.as_str()), (Some(0), "ok\n"), "{ended:?}");
}

#[test]
fn messages_on_one_disk_and_a_node_that_has_left_are_named_until_it_is_back() {
    let mut mesh = copying(2, &impatient());
    fill(&mesh[0], "t", 50);
    doctor_says(&mesh[0], 0, "Nothing is wrong: 2 nodes");
    let list: Value = serde_json::from_str(&asked(&mesh[0], &["doctor", "-v", "-o", "json"]).stdout).unwrap();
    assert_eq!((&list["conditions"][3]["name"], &list["findings"]), (&json!("copies"), &json!([])));

    mesh[1].terminate();
    doctor_says(&mesh[0], 5, "has 50 unfinished messages with too few copies.");
    doctor_says(&mesh[0], 5, "has left and not returned.");
    let list = asked(&mesh[0], &["doctor", "-v", "-o", "table"]).stdout;
    assert!(list.lines().any(|line| line.starts_with("copies") && line.contains("FAILS")), "{list}");
    ["copies", "nodes"].iter().for_each(|condition| wait_for_metric(&mesh[0], condition, 1));
    let refused = asked(&mesh[0], &["health", "safe", "--wait", "--timeout=1ms"]);
    assert!(refused.code == Some(5) && refused.stdout.contains("too few copies"), "{refused:?}");

    mesh[1].start_again();
    wait_until_rollout_may_go_on(&mesh[0]);
    doctor_says(&mesh[1], 0, "Nothing is wrong");
    wait_for_metric(&mesh[0], "copies", 0);
}

#[test]
fn messages_on_one_disk_are_named_after_the_only_replica_has_retired() {
    let mut mesh = copying(2, &impatient());
    assert_eq!(asked(&mesh[1], &["drain", "--wait"]).code, Some(0));
    mesh[1].kill();
    wait::until("the other node is no member", || mesh[0].members().len() == 1);
    fill(&mesh[0], "t", 50);
    doctor_says(&mesh[0], 5, "has 50 unfinished messages with too few copies.");
}

#[test]
fn what_is_recent_or_unanswered_is_neither_wrong_nor_well() {
    let mut mesh = copying(2, &Options::new().arg("--warn-after=30m").arg("--gossip-profile=wan"));
    fill(&mesh[0], "t", 1);
    mesh[1].signal("STOP");
    // It is down in the end, and that is a finding.
    let partial = asked(&mesh[0], &["doctor", "-o", "table"]);
    let is_partial =
        partial.code == Some(4) && partial.stdout.contains("This response is partial: 1 node of 2");
    assert!(is_partial || partial.stdout.contains("is down"), "{partial:?}");
    mesh[1].signal("CONT");
    wait_until_rollout_may_go_on(&mesh[0]);

    mesh[1].terminate();
    let recent = doctor_says(&mesh[0], 4, "has 1 unfinished message with too few copies.");
    assert!(!recent.stdout.contains("Nothing is wrong") && !recent.stdout.contains("--forget"), "{recent:?}");
    health::wait_for(&mesh[0], "safe", &["stopped", "at_risk"]);
    wait_for_metric(&mesh[0], "copies", 0);
}

/// Kill all of three nodes, and start the first `returning` again. Return the id of the last one too.
fn after_a_power_cut(returning: usize) -> (Mesh, String) {
    let mut mesh = Mesh::start_with(3, &impatient());
    let id = mesh[2].id();
    let is_saved =
        || fs::read_to_string(mesh[0].data_path().join("peers")).is_ok_and(|peers| peers.contains(&id));
    wait::until("the first node has saved the last one", is_saved);
    (0..3).for_each(|place| mesh[place].kill());
    (0..returning).for_each(|place| mesh[place].start_again());
    for place in 1..returning {
        mesh[place].http().post_ok(&format!("/mesh/join?peer={}", mesh[0].gossip_address()), "");
    }
    (mesh, id)
}

/// What `bruit health safe` calls the node that is down.
fn name_of_the_dead(node: &Node) -> String {
    let verdict = node.http().get("/health/safe").json();
    let mut reasons = verdict["reasons"].as_array().unwrap().iter();
    reasons.find_map(|it| it["message"].as_str()?.split_once(" is down")).unwrap().0.to_owned()
}

#[test]
fn a_node_that_does_not_come_back_from_a_power_cut_is_missed_until_it_is_forgotten() {
    let (mesh, id) = after_a_power_cut(2);
    let ignoring = mesh[0].http().get("/health/safe?ignore_away=0s");
    assert!(!ignoring.text().contains(&id), "{}", ignoring.text());
    wait::until("it is marked down, and no rollout goes on before", || {
        for probe in ["/health/safe", "/health/safe?ignore_away=1h"] {
            assert_eq!(mesh[0].http().get(probe).status, 503, "{probe}");
        }
        mesh[0].members().contains_key(&id)
    });
    mesh[1].wait_for_state(&id, "down");
    doctor_says(&mesh[1], 5, "is down");

    // Only its address is known by now.
    assert_eq!(asked(&mesh[1], &["members", "--forget", &name_of_the_dead(&mesh[1])]).code, Some(0));
    doctor_says(&mesh[1], 0, "Nothing is wrong");
    wait_until_rollout_may_go_on(&mesh[0]);
}

#[test]
fn nobody_is_missed_once_all_are_back_from_a_power_cut() {
    let (mesh, _) = after_a_power_cut(3);
    mesh.wait_until_whole();
    let verdict = mesh[0].http().get("/health/safe");
    assert!(!verdict.text().contains("has not been heard of"), "{}", verdict.text());
    wait_until_rollout_may_go_on(&mesh[0]);
}

#[test]
fn a_node_that_shares_its_host_is_forgotten_by_its_printed_name_and_with_consent() {
    let mesh = Mesh::start_with(2, &impatient().arg("--copies=1"));
    fill(&mesh[1], "t", 5);
    mesh[0].wait_for_producers("t", &[mesh[1].tcp_address().port()].into());
    stop_once_known(&mesh[1], &mesh[0], "last had 5 unfinished messages");
    let name = name_of_the_dead(&mesh[0]);
    let (host, _) = name.rsplit_once(':').unwrap();

    for (name, code, says) in [
        (name.clone(), 2, "lost unless that node comes back"),
        (format!("{host}:{}", mesh[0].http_address().port()), 1, "is alive"),
        (format!("{host}:1"), 3, "no member is called"),
    ] {
        let refused = asked(&mesh[0], &["members", "--forget", &name]);
        assert!(refused.code == Some(code) && refused.stderr.contains(says), "{refused:?}");
    }
    assert_eq!(asked(&mesh[0], &["members", "--forget", &name, "--yes"]).code, Some(0));
    wait::until("it is forgotten", || mesh[0].members().len() == 1);
}

#[test]
fn a_node_that_was_stopped_is_missed_also_at_one_that_joins_later() {
    let mut mesh = Mesh::start_with(2, &impatient());
    let id = mesh[1].id();
    mesh[1].terminate();
    mesh[0].wait_for_state(&id, "left");
    let late = impatient().join(&mesh[0]).start();
    let advice =
        doctor_says(&late, 5, "has left and not returned. Start it again, or, only if it is gone for good")
            .stdout;

    let command = advice.split('`').nth(1).and_then(|it| it.strip_prefix("bruit ")).unwrap();
    assert_eq!(bruit(&Vec::from_iter(command.split(' '))).code, Some(0));
    doctor_says(&late, 0, "Nothing is wrong");
}

#[test]
fn a_node_that_reaches_no_seed_is_named() {
    let seed = Node::start();
    seed.signal("STOP");
    let node = impatient().join(&seed).start();
    doctor_says(&node, 5, "reaches none of the nodes that it is to join");
    seed.signal("CONT");
    doctor_says(&node, 0, "Nothing is wrong: 2 nodes");
}

#[test]
fn a_loss_is_an_error_and_stays_over_a_restart_until_it_is_dismissed() {
    let mut mesh = Mesh::start_with(2, &impatient().arg("--copies=1"));
    fill(&mesh[1], "t", 500);
    mesh[0].wait_for_producers("t", &[mesh[1].tcp_address().port()].into());
    let id = mesh[1].id();
    stop_once_known(&mesh[1], &mesh[0], "last had 500 unfinished messages that no node serves");
    replace(&mut mesh, 1, 0);

    let loss = wait_for(&mesh[0], "messages_lost");
    assert_eq!(
        [&loss["level"], &loss["messages"], &loss["subject"]],
        [&json!("error"), &json!(500), &json!(id)]
    );
    doctor_says(&mesh[1], 5, "was replaced by an empty node. Its messages are gone, 500 of them unread");
    health::wait_for(&mesh[1], "safe", &["lost"]);
    wait_until_written(&mesh[0], "messages_lost");
    mesh[0].restart();
    doctor_says(&mesh[0], 5, &format!("bruit doctor --node {} --dismiss {id}", mesh[0].http_address()));
    wait_for_metric(&mesh[0], "accounted", 1);

    mesh[1].http().post_ok(&format!("/mesh/join?peer={}", mesh[0].gossip_address()), "");
    doctor_says(&mesh[1], 5, "was replaced");
    assert_eq!(asked(&mesh[1], &["doctor", "--dismiss", "nobody"]).code, Some(3));
    assert_eq!(asked(&mesh[1], &["doctor", "--dismiss", &id]).code, Some(0));
    doctor_says(&mesh[1], 0, "Nothing is wrong");
    wait_until_written(&mesh[0], "was dismissed");
    mesh[0].restart();
    doctor_says(&mesh[0], 0, "Nothing is wrong");
}

#[test]
fn a_node_that_leaves_for_good_before_its_drain_has_ended_has_lost_messages() {
    let mesh = Mesh::start_with(2, &impatient().arg("--copies=1"));
    fill(&mesh[1], "t", 500);
    mesh[0].wait_for_producers("t", &[mesh[1].tcp_address().port()].into());
    let id = mesh[1].id();
    stop_once_known(&mesh[1], &mesh[0], "last had 500 unfinished messages that no node serves");
    mesh[1].signal("CONT");
    mesh[0].wait_for_state(&id, "alive");

    mesh[1].http().post_ok("/mesh/drain", "");
    mesh[1].http().post_ok("/mesh/leave?for_good=1", "");
    let loss = wait_for(&mesh[0], "messages_lost");
    assert_eq!([&loss["messages"], &loss["subject"]], [&json!(500), &json!(id)]);
}

#[test]
fn a_rollout_that_waits_replaces_every_disk_without_a_loss_or_an_alarm() {
    let mut mesh = copying(3, &impatient());
    let bodies = fill(&mesh[0], "t", 100);
    for place in 0..3 {
        let other = (place + 1) % 3;
        wait_until_rollout_may_go_on(&mesh[other]);
        replace(&mut mesh, place, other);
    }
    wait_until_rollout_may_go_on(&mesh[0]);
    for kind in ["messages_lost", "node_retired"] {
        assert_eq!(events(&mesh[0], kind), [] as [Value; 0]);
    }
    finish_all(&mut mesh[0].consumer("t", "c", 100), bodies);
}

#[test]
fn what_a_replica_was_the_last_to_have_is_lost_with_it() {
    let mut mesh = copying(2, &impatient());
    mesh.push(impatient().arg("--hold-copies=false").join(&mesh[0]).start());
    mesh.wait_until_whole();
    fill(&mesh[0], "t", 70);
    wait_until_safe(&mesh[0]);
    let (owner, replica) = (mesh[0].id(), mesh[1].id());
    let forget = |mesh: &mut Mesh, place: usize, id: &str| {
        destroy(&mut mesh[place]);
        mesh[2].wait_for_state(id, "down");
        mesh[2].http().post_ok(&format!("/mesh/forget?node={id}"), "");
    };
    forget(&mut mesh, 0, &owner);
    doctor_says(&mesh[2], 5, "has 70 unfinished messages with too few copies");
    stop_once_known(&mesh[1], &mesh[2], "last had 70 unfinished messages");
    forget(&mut mesh, 1, &replica);
    doctor_says(&mesh[2], 5, "had left 70 unfinished messages with");
    doctor_says(&mesh[2], 5, &format!("--dismiss {owner}"));
}

#[test]
fn damage_is_a_finding_and_a_restore_is_an_event() {
    let mut node = impatient().arg("--segment-size=64KiB").start();
    node.consumer("t", "c", 0).settle();
    let mut producer = node.client();
    (0..500).for_each(|number| producer.publish("t", load::body(&format!("m-{number}"))));
    let backup = tempfile::tempdir().unwrap();
    let copy = |command, node: &Node| {
        let (backup, data) = (backup.path().to_str().unwrap(), node.data_path().to_str().unwrap());
        assert_eq!(bruit(&[command, backup, "--data-path", data]).code, Some(0));
    };
    copy("backup", &node);
    node.kill();
    damage(&node);
    node.start_again();
    load::drain(&mut node.consumer("t", "c", 2500), wait::QUIET);
    assert_eq!(wait_for(&node, "journal_damaged")["level"], "error");
    doctor_says(&node, 5, "on its disk. Messages in them are lost unless they have a copy.");
    assert_eq!(asked(&node, &["doctor", "--dismiss", &node.id()]).code, Some(0));

    destroy(&mut node);
    copy("restore", &node);
    node.start_again();
    wait_for(&node, "node_restored");
    wait::until("it is said only once", || !node.data_path().join("restored").exists());
}

#[test]
fn a_node_whose_directory_is_removed_acknowledges_nothing_more() {
    let (busy, idle) = (Node::start(), Node::start());
    busy.client().publish("t", "before");
    idle.client().publish("t", "before");
    for node in [&busy, &idle] {
        wait::until("the directory is gone", || fs::remove_dir_all(node.data_path()).is_ok());
    }
    assert_ne!(busy.http().post("/pub?topic=t", "after").status, 200);
    health::wait_for(&idle, "ready", &["refusing"]);
    doctor_says(&idle, 5, "was removed while the node ran; restart the node");
    fs::create_dir(busy.data_path()).unwrap();
    wait::pause(wait::QUIET);
    assert_ne!(busy.http().post("/pub?topic=t", "still not").status, 200);
}

#[test]
fn an_open_node_in_a_guarded_mesh_is_named() {
    let directory = tempfile::tempdir().unwrap();
    let tokens = directory.path().join("tokens");
    fs::write(&tokens, "[[tokens]]\ntoken = \"x\"\nscopes = [\"admin\"]\n").unwrap();
    let (member, tokens) = (impatient().shared_secret(), format!("--auth-tokens-file={}", tokens.display()));
    let guarded = member.clone().arg(&tokens).arg("--http-auth=changes").start();
    doctor_says(&guarded, 0, "Nothing is wrong");
    let mut open = member.join(&guarded).arg("--trust=localhost").start();
    doctor_says(&guarded, 5, "lets clients publish and consume by --trust localhost, while");
    wait_for_metric(&open, "guards", 1);
    open.terminate();
    open.start_again_with_all(&[&tokens, "--trust=any"]);
    doctor_says(&guarded, 5, "lets anybody publish and consume, while");
    open.terminate();
    open.start_again_with_all(&["--trust=localhost", "--http-auth=changes"]);
    doctor_says(&guarded, 0, "needs no token from --trust localhost");
}

#[test]
fn a_new_node_hides_no_unread_channel_of_the_others() {
    let old = impatient().arg("--warn-unread=3s").start();
    fill(&old, "t", 100);
    doctor_says(&old, 5, "has no consumer. 100 messages wait.");
    let new = Options::new().arg("--warn-after=30m").join(&old).start();
    new.wait_for_channel_name("t", "c");
    new.client().publish("t", "one more");
    let mut said = String::new();
    wait::until("both parts are counted", || {
        said = old.http().get("/ui/data?rows=5&sort=both&fresh=1&again=1").text();
        said.contains(r#""depth":101"#)
    });
    assert!(said.contains("has no consumer. 101 messages wait."), "{said}");
}

#[test]
fn a_channel_is_not_said_to_have_caught_up_when_its_consumer_has_gone() {
    let node = impatient().start();
    fill(&node, "t", 10);
    let mut consumer = node.consumer("t", "c", 1);
    let id = consumer.message().id;
    consumer.requeue(&id, 600_000);
    assert_eq!(wait_for(&node, "finding_began")["finding"], "failing");
    drop(consumer);
    // Another finding shows that the node has looked again.
    node.wait_for("t", "c", "client_count", 0);
    node.http().post_ok("/channel/create?topic=t&channel=c.dead", "");
    node.http().post_ok("/messages/give?topic=t&channel=c.dead&from=first", "");
    wait_for(&node, "dead+letters");
    assert_eq!(events(&node, "finding_ended"), [] as [Value; 0]);
}

#[test]
fn dead_letters_keep_their_number_and_age_when_their_node_retires() {
    let mesh = copying(2, &impatient());
    mesh[0].http().post_ok("/policies/set?pattern=t/c&key=max-attempts&value=1", "");
    fill(&mesh[0], "t", 1);
    wait::pause(Duration::from_secs(2));
    let published = wait::Stopwatch::start();
    mesh[0].client().publish("t", "fails");
    let mut consumer = mesh[0].consumer("t", "c", 1);
    consumer.finish_messages(1);
    let id = consumer.message().id;
    consumer.requeue(&id, 0);
    doctor_says(&mesh[0], 5, "has 1 dead letter.");
    wait_until_safe(&mesh[0]);
    assert_eq!(asked(&mesh[0], &["drain", "--wait"]).code, Some(0));
    wait::until("the replica serves it", || copies(&mesh[1])["owners"][0]["handed_out"] == true);

    for node in mesh.iter() {
        doctor_says(node, 5, "has 1 dead letter.");
        let overview = node.http().get("/ui/data?rows=5&sort=both&fresh=1&again=1").json();
        let last = overview["sums"]["waited"].as_array().and_then(|points| points.last());
        assert_eq!(last, Some(&overview["sums"]["waiting"]), "the chart ends with the figure above it");
        let queues = node.http().get("/mesh/queues?topic=t").json();
        let dead = &queues["topics"][0]["channels"][1];
        assert_eq!(dead["depth"], 1, "{queues}");
        assert!(dead["oldest_ms"].as_u64() <= Some(published.elapsed().as_millis() as u64 + 100), "{queues}");
    }
}

#[test]
fn messages_beside_an_idle_consumer_have_their_reason_named_while_one_is_in_flight() {
    let mesh = Mesh::start(2);
    let said = |words: &[&str]| command::said(&mesh[0], words);
    said(&["policy", "set", "t/c", "order=all"]);
    let mut consumer = mesh[0].consumer("t", "c", 5);
    mesh[1].client().publish_all("t", &["running", "next"]);
    consumer.message();
    doctor_says(&mesh[0], 0, "t / c: Messages wait for older ones of their keys.");
    assert!(said(&["channels", "-o", "table"]).contains("waits for older messages of its keys"));
    let queues = mesh[0].http().get("/mesh/queues?topic=t").json();
    assert_eq!(queues["topics"][0]["channels"][0]["wait"]["reason"], "own_key");

    said(&["channel", "pause", "t", "c"]);
    doctor_says(&mesh[0], 0, "t / c: It is paused.");
}
