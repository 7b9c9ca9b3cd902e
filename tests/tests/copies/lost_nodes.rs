//! Each message lies on two nodes: one may be lost with its disk, and consumers elsewhere miss nothing.

use std::{fs, sync::atomic::AtomicBool, thread};

use bruit_tests::{
    Client, Mesh, Node, Options, accept_alone, command,
    command::asked,
    copies::{bring_back, copies, copying, destroy, wait_until_safe},
    data_directory::{copy_files, damage},
    load,
    messages::{fill, finish_all},
    texts, wait,
};

#[test]
fn a_node_is_lost_with_its_disk_and_no_message_is_missing() {
    let mut mesh = copying(3, &Options::new());
    let mut bodies = fill(&mesh[0], "t", 500);
    mesh[2].wait_for_channel_name("t", "c");
    let mut consumer = mesh[2].consumer("t", "c", 20);
    for text in texts(&consumer.finish_messages(100)) {
        bodies.remove(&text);
    }
    mesh[0].client().publish("t", "the last one");
    bodies.insert("the last one".to_owned());
    wait_until_safe(&mesh[0]);
    destroy(&mut mesh[0]);
    finish_all(&mut consumer, bodies);
}

#[test]
fn a_node_that_is_back_delivers_nothing_that_was_finished_elsewhere() {
    let mut mesh = copying(2, &Options::new());
    let bodies = fill(&mesh[0], "t", 50);
    mesh[1].wait_for_channel_name("t", "c");
    wait_until_safe(&mesh[0]);
    mesh[0].kill();
    let mut consumer = mesh[1].consumer("t", "c", 5);
    finish_all(&mut consumer, bodies);
    wait::until("nothing is left", || copies(&mesh[1])["owners"][0]["messages"] == 0);
    bring_back(&mut mesh);
    mesh[0].client().publish("t", "new");
    assert_eq!(texts(&consumer.finish_messages(1)), ["new"]);
}

#[test]
fn a_failed_over_backlog_is_shown_once_with_who_serves_it() {
    let mut mesh = copying(3, &Options::new());
    fill(&mesh[0], "t", 7);
    let id = mesh[0].id();
    wait_until_safe(&mesh[0]);
    mesh[0].kill();
    mesh[1].wait_for_state(&id, "down");
    let table = |words: &[&str]| asked(&mesh[1], &[words, &["-o", "table"]].concat());
    wait::until("another node serves for the dead one", || table(&["members"]).stdout.contains("served by"));
    let members = table(&["members"]);
    let line = members.stdout.lines().find(|line| line.starts_with(&id)).unwrap_or_default();
    assert!(line.contains(": 7 messages"), "{members:?}");
    wait::until("gossip has announced the failover", || table(&["channels"]).code == Some(0));
    let channels = table(&["channels"]);
    let row: Vec<&str> = channels.stdout.lines().nth(1).unwrap_or_default().split_whitespace().collect();
    assert_eq!((channels.code, row.get(..2)), (Some(0), Some(&["t/c", "7"][..])), "{channels:?}");
}

#[test]
fn publishes_are_refused_while_too_few_nodes_can_keep_them_if_that_is_wanted() {
    let options = Options::new().arg("--when-alone=refuse");
    let mut mesh = copying(2, &options);
    let publish = |node: &Node| node.http().post("/pub?topic=t", "x").status;
    assert_eq!(publish(&mesh[0]), 200);
    mesh[1].kill();
    wait::until("publishes are refused", || publish(&mesh[0]) == 503);
    mesh[1].start_again();
    wait::until("publishes are taken again", || publish(&mesh[0]) == 200);
}

#[test]
fn with_one_copy_and_for_topics_that_stay_at_home_nothing_is_copied() {
    let options = Options::new().arg("--topic-copies=metrics.*=1");
    let mut mesh = copying(2, &options);
    fill(&mesh[0], "metrics.cpu", 3);
    fill(&mesh[0], "orders", 4);
    wait_until_safe(&mesh[0]);
    assert_eq!(copies(&mesh[1])["owners"][0]["messages"], 4);
    mesh.push(options.arg("--copies=1").join(&mesh[0]).start());
    mesh.wait_until_whole();
    fill(&mesh[2], "alone", 5);
    let alone = copies(&mesh[2]);
    assert_eq!((&alone["wanted"], alone["holders"].as_array().map(Vec::len)), (&1.into(), Some(0)));
    mesh[0].kill();
    let mut consumer = mesh[1].consumer("orders", "c", 5);
    assert_eq!(consumer.finish_messages(4).len(), 4);
}

#[test]
fn nodes_that_keep_copies_find_each_other_where_half_of_the_mesh_keeps_none() {
    let mut mesh = Mesh::start_with(2, &Options::new().arg("--copies=1").arg("--hold-copies=false"));
    for _ in 0..2 {
        mesh.push(Options::new().join(&mesh[0]).start());
    }
    mesh.wait_until_whole();
    for node in mesh.iter().skip(2) {
        wait::until("the other one keeps copies", || copies(node)["holders"][0]["complete"] == true);
    }
    let bodies = fill(&mesh[2], "t", 20);
    wait_until_safe(&mesh[2]);
    mesh[1].wait_for_channel_name("t", "c");
    destroy(&mut mesh[2]);
    finish_all(&mut mesh[1].consumer("t", "c", 5), bodies);
}

#[test]
fn a_policy_says_from_any_node_whether_a_topic_is_copied_and_synced() {
    let mesh = copying(2, &Options::new());
    fill(&mesh[0], "t", 3);
    let kept = || copies(&mesh[1])["owners"][0]["messages"].as_u64().unwrap_or(0);
    wait::until("the other node has them", || kept() == 3);
    let set = |words: &[&str]| {
        assert_eq!(asked(&mesh[1], &[&["policy"], words].concat()).code, Some(0), "{words:?}")
    };
    set(&["set", "t", "copies=1", "durability=os"]);
    wait::until("the other node has forgotten them", || kept() == 0);
    let durability =
        || mesh[0].http().get("/stats?format=json&topic=t").json()["topics"][0]["durability"].clone();
    wait::until("the topic is synced no more", || durability() == "os");
    set(&["unset", "t", "copies"]);
    set(&["unset", "t", "durability"]);
    wait::until("the other node has them again", || kept() == 3);
    wait::until("the topic is synced again", || durability() == "fsync");
    let wrong = asked(&mesh[1], &["policy", "set", "t", "copies=8"]);
    assert!(wrong.code == Some(1) && wrong.stderr.contains("write 1 to keep messages only on"), "{wrong:?}");
}

#[test]
fn consumers_without_relays_get_what_their_own_node_has_taken_over() {
    let mut mesh = copying(2, &Options::new().arg("--relay=off"));
    let bodies = fill(&mesh[0], "t", 20);
    mesh[1].wait_for_channel_name("t", "c");
    wait_until_safe(&mesh[0]);
    mesh[0].kill();
    finish_all(&mut mesh[1].consumer("t", "c", 5), bodies);
}

#[test]
fn a_node_that_hangs_keeps_no_publisher_waiting() {
    accept_alone();
    let mesh = copying(2, &Options::new());
    mesh[1].signal("STOP");
    let mut publisher = mesh[0].client();
    (0..10).for_each(|number| publisher.publish("t", number.to_string()));
    assert_eq!(copies(&mesh[0])["at_risk"], 10);
    mesh[1].signal("CONT");
    wait::until("all have copies again", || copies(&mesh[0])["at_risk"] == 0);
}

#[test]
fn a_node_that_stops_answers_every_publish_that_it_stores() {
    let mut mesh = copying(2, &Options::new());
    fill(&mesh[0], "t", 1);
    let depth = |node: &Node| node.channel_stats("t", "c").and_then(|stats| stats["depth"].as_u64());
    let (address, never) = (mesh[0].tcp_address(), &AtomicBool::new(false));
    let acknowledged: usize = thread::scope(|scope| {
        let publish = |name| scope.spawn(move || load::publish_until(address, "t", name, never));
        let publishers = ["a", "b", "c", "d", "e", "f", "g", "h"].map(publish);
        wait::until("messages come in", || depth(&mesh[0]) > Some(200));
        mesh[0].terminate();
        publishers.into_iter().map(|publisher| publisher.join().unwrap().acknowledged.len()).sum()
    });
    mesh[0].start_again();
    assert_eq!(depth(&mesh[0]), Some(1 + acknowledged as u64));
}

#[test]
fn a_node_that_stops_answers_a_publish_that_waits_for_a_replica_that_hangs() {
    accept_alone();
    let mut mesh = copying(2, &Options::new());
    fill(&mesh[0], "t", 1);
    mesh[1].signal("STOP");
    let mut publisher = mesh[0].client();
    publisher.send(command("PUB t", b"unconfirmed"));
    mesh[0].wait_for("t", "c", "depth", 2);
    assert!(mesh[0].terminate().success());
    publisher.expect_ok();
}

#[test]
fn the_disk_of_a_drained_node_can_be_thrown_away_although_nobody_consumes() {
    let mut mesh = copying(3, &Options::new());
    let bodies = fill(&mesh[0], "t", 300);
    let drained = asked(&mesh[0], &["drain", "--wait"]);
    assert_eq!(drained.code, Some(0), "{drained:?}");
    assert!(drained.stdout.contains("has handed over everything to 2 nodes and has left"), "{drained:?}");
    destroy(&mut mesh[0]);
    finish_all(&mut mesh[1].consumer("t", "c", 20), bodies);
}

#[test]
fn a_node_that_gets_sigusr2_hands_over_everything_and_stops() {
    let mut mesh = copying(2, &Options::new());
    let bodies = fill(&mesh[0], "t", 300);
    mesh[0].signal("USR2");
    wait::until("the node stops by itself", || !mesh[0].is_running());
    fs::remove_dir_all(mesh[0].data_path()).expect("the directory can be deleted");
    finish_all(&mut mesh[1].consumer("t", "c", 20), bodies);
}

#[test]
fn a_node_that_starts_from_an_old_backup_gets_back_what_it_lacks() {
    let mut mesh = copying(2, &Options::new());
    let mut bodies = fill(&mesh[0], "t", 10);
    wait_until_safe(&mesh[0]);
    mesh[0].kill();
    let backup = tempfile::tempdir().expect("a directory");
    copy_files(mesh[0].data_path(), backup.path());
    bring_back(&mut mesh);
    bodies.extend(["new", "newer"].map(str::to_owned));
    mesh[0].client().publish_all("t", &["new", "newer"]);
    let later = fill(&mesh[0], "later", 5);
    wait::until("another node has everything", || copies(&mesh[0])["holders"][0]["complete"] == true);
    wait_until_safe(&mesh[0]);
    destroy(&mut mesh[0]);
    copy_files(backup.path(), mesh[0].data_path());
    bring_back(&mut mesh);
    mesh[0].wait_for("t", "c", "depth", 12);
    mesh[0].wait_for("later", "c", "depth", 5);
    finish_all(&mut mesh[0].consumer("t", "c", 5), bodies);
    finish_all(&mut mesh[1].consumer("later", "c", 5), later);
}

#[test]
fn damaged_messages_come_back_from_another_node() {
    let mut mesh = copying(2, &Options::new().arg("--segment-size=64KiB"));
    let bodies = fill(&mesh[0], "t", 10_000);
    wait_until_safe(&mesh[0]);
    mesh[0].kill();
    damage(&mesh[0]);
    bring_back(&mut mesh);
    finish_all(&mut mesh[0].consumer("t", "c", 100), bodies);
    assert!(mesh[0].log().contains("another node may have"), "nothing was damaged");
}

#[test]
fn what_an_absent_node_has_left_can_be_paused_emptied_and_deleted() {
    let mut mesh = copying(2, &Options::new());
    fill(&mesh[0], "emptied", 10);
    fill(&mesh[0], "deleted", 10);
    wait_until_safe(&mesh[0]);
    mesh[0].kill();
    wait::until("the other node hands them out", || copies(&mesh[1])["owners"][0]["handed_out"] == true);
    let http = mesh[1].http();
    http.post_ok("/channel/pause?topic=emptied&channel=c", "");
    let mut consumer = mesh[1].consumer("emptied", "c", 5);
    http.post_ok("/channel/empty?topic=emptied&channel=c", "");
    http.post_ok("/topic/delete?topic=deleted", "");
    wait::until("nothing is left", || copies(&mesh[1])["owners"][0]["messages"] == 0);
    http.post_ok("/channel/unpause?topic=emptied&channel=c", "");
    bring_back(&mut mesh);
    mesh[0].client().publish("emptied", "new");
    assert_eq!(texts(&consumer.finish_messages(1)), ["new"]);
}

#[test]
fn a_channel_that_is_resumed_after_its_node_was_lost_delivers_what_the_node_has_left() {
    let mut mesh = copying(2, &Options::new());
    let bodies = fill(&mesh[0], "t", 10);
    let mut consumer = mesh[1].consumer("t", "c", 5);
    let on_each = |mesh: &Mesh, what| {
        mesh.iter().for_each(|node| {
            node.http().post_ok(&format!("/channel/{what}?topic=t&channel=c&nodes=here"), "")
        });
    };
    on_each(&mesh, "pause");
    mesh[0].client().publish("t", "while the channel is paused");
    wait_until_safe(&mesh[0]);
    destroy(&mut mesh[0]);
    mesh[1].http().post_ok("/channel/unpause?topic=t&channel=c&nodes=here", "");
    finish_all(&mut consumer, bodies.into_iter().chain(["while the channel is paused".to_owned()]).collect());
}

/// A channel whose name leaves no room for `.dead`, and the one with its dead letters.
const FAILING: &str = "invoices-to-accounting-eu-central-1-production-worker-pool-b2";
const LETTERS: &str = "invoices-to-accounting-eu-central-1-production-wor-585a98c1.dead";

/// Requeue the messages of a consumer whose bodies begin with `bad`, and finish the others, until `node` has so many dead letters.
fn fail(consumer: &mut Client, node: &Node, letters: u64) {
    wait::until("the bad messages are dead letters", || {
        if let Some(message) = consumer.message_within(wait::QUIET) {
            if message.text().starts_with("bad") {
                consumer.requeue(&message.id, 0);
            } else {
                consumer.finish(&message.id);
            }
        }
        node.channel_stats("t", LETTERS).is_some_and(|stats| stats["depth"] == letters)
    });
}

#[test]
fn a_message_that_fails_while_its_node_is_away_is_a_dead_letter_and_still_one_when_the_node_is_back() {
    let mut mesh = copying(3, &Options::new());
    let set = asked(&mesh[1], &["policy", "set", "t/*", "max-attempts=3"]);
    assert_eq!(set.code, Some(0), "{set:?}");
    mesh[0].http().post_ok("/topic/create?topic=t", "");
    mesh[0].http().post_ok(&format!("/channel/create?topic=t&channel={FAILING}"), "");
    mesh[2].wait_for_channel_name("t", FAILING);
    let mut consumer = mesh[2].consumer("t", FAILING, 1);
    mesh[0].client().publish("t", "bad and old");
    fail(&mut consumer, &mesh[0], 1);
    // The node is killed before anybody has it.
    drop(consumer);
    mesh[0].client().publish("t", "bad and new");
    wait_until_safe(&mesh[0]);
    mesh[0].kill();
    let mut consumer = mesh[2].consumer("t", FAILING, 1);
    // The last failures of the first one may be news to the other node: then it fails again.
    fail(&mut consumer, &mesh[1], 2);
    let mut letters = mesh[1].consumer("t", LETTERS, 1);
    let mut first = letters.message();
    while first.text() != "bad and old" {
        letters.requeue(&first.id, 0);
        first = letters.message();
    }
    letters.finish(&first.id);
    letters.settle();
    drop(letters);
    let dead = || asked(&mesh[1], &["dead", "-o", "table"]).stdout;
    wait::until("the other one is shown", || dead().contains("requeued"));
    bring_back(&mut mesh);
    mesh[0].wait_for("t", LETTERS, "depth", 1);
    mesh[0].wait_for("t", FAILING, "depth", 0);
    mesh[0].client().publish("t", "new");
    assert_eq!(texts(&consumer.finish_messages(1)), ["new"]);
    assert_eq!(texts(&mesh[1].consumer("t", LETTERS, 5).finish_messages(1)), ["bad and new"]);
    mesh[0].wait_for("t", LETTERS, "depth", 0);
}
