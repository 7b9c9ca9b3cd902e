//! `bruit peek`, `skip` and `replay`, over all nodes of a mesh and over crashes.

use std::collections::BTreeSet;

use bruit_tests::{
    Mesh, Node, Options,
    command::{asked, said},
    wait,
};
use serde_json::{Value, json};

/// Give two nodes a channel of which each holds three messages: `a1` to `a3` and `b1` to `b3`.
fn filled(mesh: Mesh) -> Mesh {
    for (node, name) in mesh.iter().zip(["a", "b"]) {
        node.http().post_ok("/topic/create?topic=t", "");
        node.http().post_ok("/channel/create?topic=t&channel=c", "");
        let bodies: Vec<String> = (1..=3).map(|number| format!("{name}{number}")).collect();
        node.client().publish_all("t", &bodies.iter().map(String::as_str).collect::<Vec<_>>());
        node.wait_for("t", "c", "depth", 3);
    }
    mesh.wait_for_producers("t", &[0, 1]);
    mesh.iter().for_each(|node| node.wait_for_channel_name("t", "c"));
    mesh
}

fn peeked(node: &Node, words: &[&str]) -> Vec<Value> {
    let ended = asked(node, &[&["peek", "-o", "json"], words].concat());
    assert_eq!(ended.code, Some(0), "{ended:?}");
    let document: Value = serde_json::from_str(&ended.stdout).expect("it is JSON");
    document["messages"].as_array().expect("there are messages").clone()
}

fn bodies(messages: &[Value]) -> BTreeSet<&str> {
    messages.iter().filter_map(|message| message["body"].as_str()).collect()
}

#[test]
fn messages_of_all_nodes_are_seen_skipped_and_replayed_from_any_node() {
    let mesh = filled(Mesh::start(2));
    let seen = peeked(&mesh[1], &["t/c"]);
    assert_eq!(bodies(&seen), ["a1", "a2", "a3", "b1", "b2", "b3"].into());
    assert!(seen.iter().all(|message| message["state"] == "waiting" && message["attempts"] == 0));
    assert_eq!(bodies(&peeked(&mesh[0], &["t/c", "--contains", "2"])), ["a2", "b2"].into());

    assert!(
        said(&mesh[1], &["skip", "t/c", "--contains", "2", "--dry-run"]).starts_with("2 messages of t/c")
    );
    let refused = asked(&mesh[1], &["skip", "t/c", "--contains", "2"]);
    assert_eq!(refused.code, Some(2), "it loses messages: {refused:?}");
    assert_eq!(said(&mesh[1], &["skip", "t/c", "--contains", "2", "--yes"]), "skipped 2 messages of t/c\n");
    mesh.iter().for_each(|node| node.wait_for("t", "c", "depth", 2));

    let replayed = || said(&mesh[0], &["replay", "t/c", "--from", "-1h"]);
    assert!(replayed().starts_with("delivering 2 messages of t/c published since 20"));
    assert!(replayed().starts_with("delivering 0 messages of t/c published since 20"));
    assert_eq!(
        said(&mesh[0], &["replay", "t/new", "--from", "first", "--create"]),
        "delivering 6 messages of t/new\n"
    );
    let id = seen[0]["id"].as_str().expect("a message has an id");
    assert_eq!(said(&mesh[1], &["skip", "t/c", "--id", id, "--yes"]), "skipped 1 message of t/c\n");
}

#[test]
fn a_topic_that_another_node_has_just_made_is_found() {
    let mesh = Mesh::start(2);
    for number in 0..200 {
        // This makes the topic and waits for no commit, so the next request races with gossip.
        mesh[0].http().post_ok(&format!("/mpub?topic=t{number}"), "\n");
        let answer = mesh[1].http().get(&format!("/messages?topic=t{number}"));
        assert_eq!(answer.status, 200, "t{number}: {}", answer.text());
    }
}

#[test]
fn an_unset_variable_skips_nothing() {
    let node = Node::start();
    node.http().post_ok("/topic/create?topic=t", "");
    node.http().post_ok("/channel/create?topic=t&channel=c", "");
    node.client().publish_all("t", &["one"]);
    node.wait_for("t", "c", "depth", 1);
    for empty in [["--contains", ""], ["--id", ""], ["--to", ""]] {
        for command in [&["skip", "t/c", "--yes"][..], &["dead", "purge", "t/c", "--yes"], &["replay", "t/c"]]
        {
            let refused = asked(&node, &[command, &empty].concat());
            assert!(
                refused.code == Some(1) && refused.stderr.contains("is empty"),
                "{command:?}: {refused:?}"
            );
        }
    }
    let seen = peeked(&node, &["t/c", "--contains", ""]);
    let published = seen[0]["timestamp"].to_string();
    assert_eq!(peeked(&node, &["t/c", "--from", &published]).len(), 1, "its own time finds a message");
    let skipped = asked(&node, &["skip", "t/c", "--to", "-1h", "--yes"]);
    assert!(skipped.stderr.contains("0 messages of t/c published before 20"), "{skipped:?}");
    node.wait_for("t", "c", "depth", 1);
}

#[test]
fn a_replayed_message_is_delivered_as_if_for_the_first_time_and_survives_a_crash() {
    let mut node = Node::start();
    node.http().post_ok("/topic/create?topic=t", "");
    let mut consumer = node.consumer("t", "c", 10);
    node.client().publish_all("t", &["one", "two"]);
    let first: BTreeSet<_> =
        consumer.finish_messages(2).into_iter().map(|one| (one.id, one.attempts)).collect();
    node.wait_for("t", "c", "in_flight_count", 0);
    drop(consumer);
    assert_eq!(said(&node, &["replay", "t/c"]), "delivering 2 messages of t/c\n");
    node.crash();
    let again = node.consumer("t", "c", 10).finish_messages(2).into_iter();
    let again: BTreeSet<_> = again.map(|one| (one.id, one.attempts)).collect();
    assert_eq!(again, first, "the same ids, at attempt 1");
}

#[test]
fn a_node_that_is_down_is_named_and_wrong_requests_are_explained() {
    let mut mesh = filled(Mesh::without_failover(2));
    let ended = asked(&mesh[0], &["skip", "t/c"]);
    assert!(ended.code == Some(1) && ended.stderr.contains("--to now"), "{ended:?}");
    let ended = asked(&mesh[0], &["replay", "t/d"]);
    assert!(ended.code == Some(3) && ended.stderr.contains("no channel d"), "{ended:?}");
    let ended = asked(&mesh[0], &["peek", "t", "--state", "lost"]);
    assert!(ended.code == Some(1) && ended.stderr.contains("in-flight"), "{ended:?}");
    let id = mesh[1].id();
    mesh[1].kill();
    mesh[0].wait_for_state(&id, "down");
    let ended = asked(&mesh[0], &["skip", "t/c", "--to", "now", "--yes"]);
    assert!(ended.code == Some(4) && ended.stdout.contains("did not respond"), "{ended:?}");
    for words in [&["peek", "t/c"][..], &["skip", "t/c", "--to=now", "--dry-run"]] {
        let ended = asked(&mesh[0], words);
        assert!(ended.code == Some(4) && ended.stderr.contains("did not respond"), "{ended:?}");
    }
}

#[test]
fn commands_create_what_is_missing_defer_and_take_a_needless_yes() {
    let node = Node::start();
    let asked = |words: &[&str]| asked(&node, words);
    node.http().post_ok("/topic/create?topic=u", "");
    let early = asked(&["channel", "create", "t", "c"]);
    assert!(early.code == Some(0) && early.stderr.contains("topic t too; did you mean u?"), "{early:?}");
    assert_eq!(asked(&["pub", "t", "later", "as well", "--defer=1h"]).stdout, "2 acknowledged\n");
    let late = asked(&["pub", "t", "never", "--defer=2h"]);
    assert!(late.code == Some(1) && late.stderr.contains("--max-defer-timeout"), "{late:?}");
    node.wait_for("t", "c", "deferred_count", 2);
    let peeked = asked(&["peek", "t/c", "-o", "table"]);
    assert!(peeked.stdout.contains("deferred until 2"), "{peeked:?}");
    assert_eq!(asked(&["replay", "t/c", "--from", "-1h", "--yes"]).code, Some(0));
}

#[test]
#[ignore = "long: tests/run all runs it"]
fn a_search_goes_on_past_what_a_node_reads_at_a_time_and_takes_each_message_once() {
    let options = Options::new().arg("--copies=1").arg("--durability=os").arg("--segment-size=16MiB");
    let mesh = filled(Mesh::start_with(2, &options));
    // Nothing that is longer than a body needs comparing, which an unoptimised build does slowly.
    let needle = "needle".repeat(200);
    mesh[0].client().publish("t", format!("first {needle}"));
    let (mut client, hay) = (mesh[0].client(), vec![vec![b'x'; 1100]; 4000]);
    (0..16).for_each(|_| client.publish_all("t", &hay));
    mesh.iter().for_each(|node| node.client().publish("t", format!("last {needle}")));
    let asked = mesh[0].http().get(&format!("/messages?topic=t&contains={needle}")).json();
    assert!(asked["next_ms"].is_u64(), "{}", asked["missing"]);
    assert_eq!(peeked(&mesh[0], &["t/c", "--contains", &needle]).len(), 3);
    let counted = said(&mesh[0], &["skip", "t/c", "--contains", &needle, "--dry-run"]);
    assert!(counted.starts_with("3 messages"), "{counted}");
}

#[test]
fn large_messages_are_shown_over_several_answers_or_said_to_be_missing() {
    let node = Node::start();
    let large = vec![b'x'; 1 << 20];
    for _ in 0..3 {
        node.client().publish("t", &large);
        wait::pause(std::time::Duration::from_millis(2));
    }
    assert_eq!(peeked(&node, &["t"]).len(), 3);
    node.client().publish_all("at-once", &[&large, &large, &large]);
    let part = asked(&node, &["peek", "at-once", "-o", "table"]);
    assert!(part.code == Some(4) && part.stderr.contains("stopped at"), "{part:?}");
}

#[test]
fn a_replay_says_that_older_messages_are_gone_and_why() {
    let mut node = Options::new().arg("--segment-size=64KiB").start();
    let mut consumer = node.consumer("t", "c", 100);
    let replay = |node: &Node, from| asked(node, &["replay", "t/c", "--from", from, "--dry-run"]);
    node.client().publish("t", "first");
    assert_eq!(replay(&node, "-1h").stderr, "", "everything is there");
    consumer.finish_messages(1);
    for _ in 0..5 {
        node.client().publish_all("t", &[[b'x'; 4000]; 20]);
        consumer.finish_messages(20);
    }
    node.wait_for("t", "c", "in_flight_count", 0);
    wait::until("some are deleted", || !replay(&node, "-1h").stdout.starts_with("would deliver 101 "));
    for _ in 0..2 {
        for said in [replay(&node, "-1h"), asked(&node, &["peek", "t", "--from=-1h"])] {
            assert!(said.stderr.contains("t no longer has all messages from before 20"), "{said:?}");
            assert!(said.code == Some(0) && said.stderr.contains("without the policy keep"), "{said:?}");
        }
        node.restart();
    }
    node.http().post_ok("/policies/set?pattern=t&key=keep&value=7d", "");
    node.client().publish("t", "kept");
    wait::until("the policy is named", || replay(&node, "-1h").stderr.contains("keep=7d"));
    wait::pause(std::time::Duration::from_millis(2));
    assert_eq!(replay(&node, "now").stderr, "");
}

#[test]
fn the_audit_trail_says_how_many_messages_and_which() {
    let mesh = filled(Mesh::start(2));
    said(&mesh[0], &["skip", "t/c", "--contains", "2", "--from", "2020-01-01T00:00Z", "--yes"]);
    said(&mesh[0], &["replay", "t/c"]);
    said(&mesh[0], &["channel", "empty", "t", "c", "--yes"]);
    for words in [
        "skipped 2 messages of t/c published since 2020-01-01",
        r#" containing \"2\""#,
        r#""messages":2"#,
        "redelivered 2 messages to t/c",
        "emptied channel t/c with 6 messages",
    ] {
        wait::until(words, || mesh[0].http().get("/events").text().contains(words));
    }
}

/// A node with a message for tomorrow and one for now in `t/c`.
fn with_a_schedule() -> Node {
    let node = Options::new().arg("--policy=t: keep=1h").arg("--policy=t/audit: start=first").start();
    node.http().post_ok("/topic/create?topic=t", "");
    node.http().post_ok("/channel/create?topic=t&channel=c", "");
    let tomorrow = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() + 86_400;
    assert_eq!(node.http().post(&format!("/publish?topic=t&at={tomorrow}"), "tomorrow").status, 200);
    node.client().publish("t", "now");
    node.wait_for("t", "c", "depth", 1);
    node
}

#[test]
fn a_scheduled_message_keeps_its_time_however_a_channel_comes_by_it() {
    let mut node = with_a_schedule();
    node.http().post_ok("/channel/create?topic=t&channel=audit", "");
    said(&node, &["replay", "t/new", "--from", "first", "--create"]);
    said(&node, &["skip", "t/c", "--contains", "tomorrow", "--yes"]);
    said(&node, &["replay", "t/c", "--from", "first"]);
    let check = |node: &Node| {
        for channel in ["audit", "new", "c"] {
            node.wait_for("t", channel, "deferred_count", 1);
            node.wait_for("t", channel, "depth", 1);
        }
    };
    check(&node);
    node.terminate();
    node.start_again();
    check(&node);
}

#[test]
fn skip_says_how_many_messages_are_not_due_yet() {
    let node = with_a_schedule();
    let skip = ["skip", "t/c", "--from", "-1h"];
    let note = "skipped, including 1 scheduled or deferred until later";
    assert!(said(&node, &[&skip[..], &["--dry-run"]].concat()).contains(note));
    assert!(said(&node, &["skip", "t/c", "--contains", "now", "--dry-run"]).ends_with("would be skipped\n"));
    let done = asked(&node, &[&skip[..], &["--yes"]].concat());
    assert!(done.stderr.contains(note), "{done:?}");
}

#[test]
fn a_peek_finds_the_first_messages_in_each_state_behind_many_in_others() {
    let node = Node::start();
    node.http().post_ok("/declare?topic=t&channel=c", "");
    let state_of = |number: usize| match number {
        700 | 1400 => "in-flight",
        1401 | 1990 | 1999 => "waiting",
        _ => "deferred",
    };
    // The later ones are due first.
    let delay = |number| if state_of(number) == "deferred" { 9000 - number } else { 0 };
    let all = Vec::from_iter(
        (0..2000).map(|it| json!({ "body": it.to_string(), "delay": format!("{}s", delay(it)) })),
    );
    for batch in all.chunks(500) {
        node.http().post_ok("/publish/batch?topic=t", json!({ "messages": batch }).to_string());
    }
    node.http().post_ok("/pull?topic=t&channel=c&n=2&wait=30s&lease=10m", "");

    for (state, count) in
        [("deferred", 3), ("deferred", 800), ("in-flight", 3), ("waiting", 2), ("waiting", 5)]
    {
        let seen = node.http().get(&format!("/messages?topic=t&channel=c&state={state}&n={count}")).json();
        let seen =
            seen["messages"].as_array().unwrap().iter().map(|it| it["body"].as_str().unwrap().to_owned());
        let first = (0..2000).filter(|it| state_of(*it) == state).take(count).map(|it| it.to_string());
        assert_eq!(BTreeSet::from_iter(seen), BTreeSet::from_iter(first), "{count} {state}");
    }
}
