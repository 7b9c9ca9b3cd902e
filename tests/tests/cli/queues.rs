//! `bruit topics`, `channels`, `topic` and `channel`: see what waits in a mesh and act on it, from any node.

use bruit_tests::{
    Mesh, Node, Options,
    command::{Ended, asked, bruit},
    wait,
};
use serde_json::{Value, json};

/// The rows of a table, each as its words, without the heading.
fn rows(ended: &Ended) -> Vec<Vec<&str>> {
    ended.stdout.lines().skip(1).map(|line| line.split_whitespace().collect()).collect()
}

/// Publish three messages that wait in the channel `c` of the topic `t`.
fn fill(node: &Node) {
    node.http().post_ok("/topic/create?topic=t", "");
    node.http().post_ok("/channel/create?topic=t&channel=c", "");
    node.client().publish_all("t", &["one", "two", "three"]);
    node.wait_for("t", "c", "depth", 3);
}

fn assert_refused(ended: &Ended, code: i32, reasons: &[&str]) {
    assert_eq!(ended.code, Some(code), "{ended:?}");
    for reason in reasons {
        assert!(ended.stderr.contains(reason), "{reason:?} is missing: {ended:?}");
    }
}

#[test]
fn a_channel_that_nobody_reads_comes_first() {
    let node = Node::start();
    fill(&node);
    node.http().post_ok("/topic/create?topic=audit", "");
    node.http().post_ok("/channel/create?topic=audit&channel=all", "");
    let table = asked(&node, &["channels", "-o", "table"]);
    assert_eq!(table.code, Some(0), "{table:?}");
    let shown = rows(&table);
    assert_eq!((shown.len(), &shown[0][..2], shown[1][0]), (2, &["t/c", "3"][..], "audit/all"), "{table:?}");
    assert!(shown[0].ends_with(&["no", "consumer"]), "{table:?}");
    let by_name = asked(&node, &["topics", "-o", "table", "--sort", "name"]);
    let names: Vec<&str> = rows(&by_name).iter().map(|row| row[0]).collect();
    assert_eq!(names, ["audit", "t"], "{by_name:?}");
    let document: Value =
        serde_json::from_str(&asked(&node, &["channels", "t"]).stdout).expect("a pipe gets JSON");
    assert_eq!(document["topics"][0]["channels"][0]["depth"], 3, "{document}");
}

#[test]
fn a_node_that_refuses_publishes_is_ill_wherever_one_asks() {
    // No disk has this much free space.
    let node = Options::new().arg("--min-free-disk=1000000TiB").start();
    let ping = || node.http().get("/ping").outcome();
    wait::until("publishes are refused", || ping().0 == 500);
    let (_, health) = ping();
    let why = health.strip_prefix("NOK - ").expect("a reason");
    let doctor = asked(&node, &["doctor", "-o", "table"]);
    // Other tests change the free space between the two answers.
    let words = |text: &str| text.replace(char::is_numeric, "");
    assert!(
        doctor.code == Some(5)
            && words(&doctor.stdout).contains(&format!("refuses publishes: {}.", words(why))),
        "{doctor:?}"
    );
    assert!(node.http().get("/metrics").text().contains("\nbruit_healthy 0\n"));
}

#[test]
fn a_queue_is_changed_wherever_it_is_from_any_node() {
    let mesh = Mesh::start(2);
    fill(&mesh[0]);
    mesh[1].wait_for_channel_name("t", "c");
    mesh.wait_for_producers("t", &[0]);
    let held = |key: &str| mesh[0].channel_stats("t", "c").expect("the channel exists")[key].clone();

    let shown = asked(&mesh[1], &["channel", "show", "t", "c", "-o", "table"]);
    assert_eq!(rows(&shown)[0][..2], ["t/c", "3"], "{shown:?}");
    assert!(rows(&shown).len() > 1, "there is no row for a node: {shown:?}");

    let paused = asked(&mesh[1], &["channel", "pause", "t", "c"]);
    assert!(paused.code == Some(0) && paused.stdout.starts_with("paused t/c on "), "{paused:?}");
    assert_eq!(held("paused"), true);
    assert_eq!(asked(&mesh[1], &["channel", "unpause", "t", "c"]).code, Some(0));
    assert_eq!(held("paused"), false);

    let unconfirmed = asked(&mesh[1], &["channel", "empty", "t", "c"]);
    assert_refused(&unconfirmed, 2, &["3 unread messages of t/c will be lost", "--yes"]);
    assert_eq!(held("depth"), 3);
    let emptied = asked(&mesh[1], &["channel", "empty", "t", "c", "--yes"]);
    assert!(emptied.code == Some(0) && emptied.stdout.starts_with("emptied 3 messages on "), "{emptied:?}");
    assert_eq!(held("depth"), 0);

    assert_refused(&asked(&mesh[1], &["topic", "delete", "t"]), 2, &["t has no unread messages", "--yes"]);
    let deleted = asked(&mesh[1], &["topic", "delete", "t", "--yes"]);
    assert!(deleted.code == Some(0) && deleted.stdout.starts_with("deleted t"), "{deleted:?}");
    mesh[0].wait_until_unknown("t");
}

#[test]
fn a_count_that_lacks_a_node_says_so_before_anything_is_dropped() {
    let mut mesh = Mesh::start_with(2, &Options::new().arg("--copies=1"));
    mesh.iter().for_each(fill);
    mesh[1].http().post_ok("/pub?topic=t&defer=3000000", "later");
    mesh.wait_for_producers("t", &[0, 1]);
    let plan = mesh[1].data_path().join("plan.toml");
    let exported = asked(&mesh[1], &["export"]).stdout;
    std::fs::write(&plan, exported.replace("\"c\"", "\"other\"")).expect("it can be written");
    mesh[0].kill();

    for words in [
        &["channel", "empty", "t/c"][..],
        &["topic", "delete", "t"],
        &["skip", "t/c", "--to", "now"],
        &["cancel", "t", "--to", "now"],
        &["policy", "set", "t/c", "max-depth=1 drop"],
        &["import", "--prune", plan.to_str().expect("it is text")],
    ] {
        assert_refused(&asked(&mesh[1], words), 2, &["at least ", "did not respond"]);
    }
}

#[test]
fn a_command_is_suggested_with_the_node_also_before_that_is_asked() {
    let node = Node::start();
    let named = format!("--node {}", node.http_address());
    let hint = format!("`bruit channel empty t c {named}`");
    assert_refused(&asked(&node, &["skip", "t/c"]), 1, &[&hint]);

    let address = node.http_address().to_string();
    let set = bruit(&["policy", "set", "--node", &address, "--", "-t", "store=off"]);
    let (_, hint) = set.stderr.split_once("to keep them: bruit ").expect("it has a hint");
    let hint = hint.lines().next().unwrap_or_default().replace('\'', "");
    let added = bruit(&Vec::from_iter(hint.split(' ')));
    assert!(added.code == Some(0) && added.stdout.contains("from -t to TOPIC"), "{hint}: {added:?}");
}

#[test]
fn emptying_and_deleting_name_the_scheduled_messages_that_they_drop() {
    let node = Node::start();
    node.http().post_ok("/topic/create?topic=t", "");
    node.http().post_ok("/channel/create?topic=t&channel=c", "");
    for words in [["channel", "empty", "t/c", "--yes"], ["topic", "delete", "t", "--yes"]] {
        node.http().post_ok("/pub?topic=t&defer=3000000", "later");
        let spared = asked(&node, &["topic", "empty", "t", "--yes"]);
        assert!(spared.code == Some(0) && !spared.stderr.contains("scheduled"), "{spared:?}");

        assert_refused(&asked(&node, &words[..3]), 2, &["including 1 message scheduled"]);
        let dropped = asked(&node, &words);
        assert!(dropped.code == Some(0) && dropped.stderr.contains("1 message scheduled"), "{dropped:?}");
    }
}

#[test]
fn an_unknown_name_is_answered_with_similar_ones() {
    let node = Node::start();
    node.http().post_ok("/topic/create?topic=orders", "");
    node.http().post_ok("/channel/create?topic=orders&channel=billing", "");
    for words in [
        ["channels", "ordres"].as_slice(),
        &["topic", "show", "ordres"],
        &["topic", "pause", "ordres"],
        &["channel", "delete", "ordres", "billing"],
    ] {
        assert_refused(&asked(&node, words), 3, &["ordres", "did you mean orders?"]);
    }
    for words in [["show", "orders", "biling"].as_slice(), &["empty", "orders", "biling", "--yes"]] {
        let ended = asked(&node, &[&["channel"], words].concat());
        assert_refused(&ended, 3, &["biling", "did you mean billing?"]);
    }
}

#[test]
fn a_node_that_is_down_makes_the_answer_partial() {
    let mut mesh = Mesh::start_with(2, &Options::new().arg("--copies=1"));
    mesh.iter().for_each(fill);
    let id = mesh[1].id();
    mesh[1].kill();
    mesh[0].wait_for_state(&id, "down");
    for words in [["topics"].as_slice(), &["channels", "t"], &["topic", "show", "t"]] {
        let shown = asked(&mesh[0], &[words, &["-o", "table"]].concat());
        assert_eq!(shown.code, Some(4), "{shown:?}");
        assert!(shown.stdout.lines().last().is_some_and(|line| line.contains(", down for ")), "{shown:?}");
    }
}

#[test]
fn nodes_that_are_asked_do_not_ask_all_others_in_turn() {
    let mesh = Mesh::start(3);
    fill(&mesh[0]);
    mesh.wait_for_producers("t", &[0]);
    let queues = mesh[1].http().get("/mesh/queues?nodes=all&topic=t").json();
    assert_eq!((&queues["missing"], &queues["topics"][0]["channels"][0]["depth"]), (&json!([]), &json!(3)));
    let messages = mesh[1].http().get("/mesh/messages?nodes=all&topic=t&last=9").json();
    assert_eq!((&messages["missing"], messages["messages"].as_array().map(Vec::len)), (&json!([]), Some(3)));
}

#[test]
fn leaving_asks_before_it_cuts_off_messages() {
    let mesh = Mesh::start(2);
    fill(&mesh[1]);
    wait::until("the replica is named", || {
        asked(&mesh[1], &["leave"]).stderr.contains("a replica will deliver them too")
    });
    let refused = asked(&mesh[1], &["leave"]);
    assert_refused(&refused, 2, &["3 unread messages of t/c stay on this node", "--yes"]);
    assert_eq!(mesh[1].alive().len(), 2);
    assert_eq!(asked(&mesh[1], &["leave", "--yes"]).code, Some(0));
    mesh[0].wait_for_state(&mesh[1].id(), "left");
}

#[test]
fn a_deletion_counts_the_messages_of_every_node() {
    let mesh = Mesh::start(3);
    for (topic, words) in [
        ("a", &["topic", "delete", "a"][..]),
        ("b", &["channel", "delete", "b", "c"]),
        ("c", &["topic", "delete", "c"]),
    ] {
        for node in mesh.iter() {
            assert_eq!(asked(node, &["topic", "create", topic]).code, Some(0));
            node.http().post_ok(&format!("/channel/create?topic={topic}&channel=c"), "");
            node.client().publish_all(topic, &["one", "two"]);
            node.wait_for(topic, "c", "depth", 2);
        }
        mesh.wait_for_producers(topic, &[0, 1, 2]);
        let deleted = asked(&mesh[0], &[words, &["--yes"]].concat());
        assert_eq!(deleted.stdout.matches("2 messages on").count(), 3, "{deleted:?}");
    }
}

#[test]
fn a_refusal_names_its_limit() {
    let node = ["--max-topics=1", "--max-channels=1", "--max-msg-size=10", "--max-body-size=2000"];
    let node = node.into_iter().fold(Options::new(), Options::arg).start();
    fill(&node);
    assert_refused(&asked(&node, &["topic", "create", "u"]), 1, &["503", "--max-topics"]);
    assert_refused(&asked(&node, &["channel", "create", "t", "d"]), 1, &["503", "--max-channels"]);
    assert_refused(&asked(&node, &["replay", "t/d", "--create"]), 1, &["--max-channels"]);
    let long = format!("only=json:/a = {}", "b".repeat(220));
    assert_refused(&asked(&node, &["policy", "set", "u/*", &long]), 1, &["220 bytes"]);
    for (target, size, hint) in [
        ("/pub?topic=t", 11, "10 bytes (--max-msg-size)"),
        ("/mpub?topic=t", 11, "10 bytes (--max-msg-size)"),
        ("/mpub?topic=t", 2001, "2000 bytes (--max-body-size)"),
    ] {
        let refused = node.http().post(target, vec![b'x'; size]);
        assert!(
            refused.status == 413 && refused.header("x-bruit-hint").is_some_and(|it| it.ends_with(hint)),
            "{refused:?}"
        );
    }
}

#[test]
fn a_node_without_copies_is_drained_by_consumers_elsewhere_and_then_leaves() {
    let mesh = Mesh::start_with(2, &Options::new().arg("--copies=1"));
    fill(&mesh[0]);
    mesh[1].wait_for_channel_name("t", "c");
    let partly = asked(&mesh[0], &["drain", "--wait", "--timeout", "1s"]);
    assert!(
        partly.code == Some(4) && partly.stderr.contains("nobody consumes 3 messages of t/c"),
        "{partly:?}"
    );
    let (status, why) = mesh[0].http().post("/pub?topic=t", "x").outcome();
    assert!(status == 503 && why.contains("being drained"), "{why}");
    assert_eq!(asked(&mesh[0], &["drain", "--cancel"]).code, Some(0));
    mesh[0].client().publish("t", "one more");
    mesh[1].consumer("t", "c", 10).finish_messages(4);
    let drained = asked(&mesh[0], &["drain", "--wait"]);
    assert!(
        drained.code == Some(0) && drained.stdout.contains("is empty and has left the mesh"),
        "{drained:?}"
    );
    wait::until("the drained node is in no list", || !mesh[1].members().contains_key(&mesh[0].id()));
}

#[test]
fn a_node_that_restarts_while_it_is_drained_goes_on_refusing_publishes() {
    let mut node = Node::start();
    fill(&node);
    let publish = |node: &Node| node.http().post("/pub?topic=t", "x").outcome().0;
    assert_eq!(asked(&node, &["drain"]).code, Some(0));
    node.crash();
    assert_eq!((publish(&node), node.log().contains("still being drained")), (503, true));
    assert_eq!(asked(&node, &["drain", "--cancel"]).code, Some(0));
    assert_eq!(publish(&node), 200);
    node.crash();
    assert_eq!(publish(&node), 200);
}

#[test]
fn a_node_that_will_not_come_back_is_forgotten_with_a_warning() {
    let mut mesh = Mesh::start(3);
    let id = mesh[2].id();
    let alive = asked(&mesh[0], &["members", "--forget", &id]);
    assert!(alive.code == Some(1) && alive.stderr.contains("is alive: stop it first"), "{alive:?}");
    assert_refused(&asked(&mesh[0], &["members", "--forget", "nobody"]), 3, &["nobody", "bruit members"]);
    mesh[2].kill();
    mesh[0].wait_for_state(&id, "down");
    mesh[1].wait_for_state(&id, "down");
    assert_eq!(asked(&mesh[0], &["members", "--forget", &id, "--yes"]).code, Some(0));
    for node in [&mesh[0], &mesh[1]] {
        wait::until("the node is forgotten", || !node.members().contains_key(&id));
    }
}
