//! How old messages may be and how many may wait, from the command line and over crashes; and policies of one node.

use bruit_tests::{
    Mesh, Node, Options,
    command::{asked, bruit_with, said},
    wait,
};
use serde_json::{Value, json};

fn count(node: &Node, channel: &str, key: &str) -> u64 {
    node.channel_stats("t", channel).and_then(|stats| stats[key].as_u64()).unwrap_or(0)
}

#[test]
fn what_is_too_old_is_a_dead_letter_that_says_so_and_never_comes_also_after_a_crash() {
    let mut mesh = Mesh::without_failover(2);
    mesh[0].http().post_ok("/topic/create?topic=t", "");
    mesh[0].http().post_ok("/channel/create?topic=t&channel=c", "");
    mesh[0].client().publish_all("t", &["1", "2", "3"]);
    mesh[1].wait_for_channel_name("t", "c");
    said(&mesh[1], &["policy", "set", "t/c", "expire=1ms dead", "--yes"]);
    wait::until("all are dead letters", || count(&mesh[0], "c.dead", "depth") == 3);
    mesh[0].wait_for("t", "c", "depth", 0);
    assert_eq!(count(&mesh[0], "c", "dead_count"), 3);
    let dead: Value = serde_json::from_str(&said(&mesh[1], &["dead"])).expect("it is JSON");
    assert_eq!((&dead["t/c.dead"]["messages"], &dead["t/c.dead"]["why"]), (&json!(3), &json!(["expired"])));
    let table = said(&mesh[1], &["dead", "-o", "table"]);
    assert!(table.contains("t/c.dead") && table.contains("expired"), "{table}");
    mesh[0].crash();
    let peeked = said(&mesh[0], &["peek", "t/c.dead", "-o", "json"]);
    let peeked: Value = serde_json::from_str(&peeked).expect("it is JSON");
    let letters = peeked["messages"].as_array().expect("there are messages");
    assert!(letters.len() == 3 && letters.iter().all(|letter| letter["died"] == "expired"), "{peeked}");
    assert!(letters.iter().all(|letter| letter["died_ms"].as_u64() > Some(1_700_000_000_000)), "{peeked}");
    mesh[0].consumer("t", "c", 5).expect_silence();
}

#[test]
fn a_full_channel_refuses_publishes_until_its_consumers_have_made_room() {
    let node = Node::start();
    node.http().post_ok("/topic/create?topic=t", "");
    node.http().post_ok("/channel/create?topic=t&channel=c", "");
    said(&node, &["policy", "set", "t/c", "max-depth=3 refuse"]);
    wait::until("it is full", || {
        node.client().publish("t", "x");
        count(&node, "c", "depth") >= 3 && node.channel_stats("t", "c").expect("it exists")["full"] == true
    });
    let mut client = node.client();
    client.send(bruit_tests::command("PUB t", b"no"));
    client.expect_fatal("E_PUB_FAILED PUB failed channel c is full");
    let refused = node.http().post("/pub?topic=t", "no");
    assert_eq!((refused.status, refused.text().contains("channel c is full")), (503, true));
    let metrics = node.http().get("/metrics").text();
    assert!(metrics.contains("bruit_topic_channel_full{topic=\"t\",channel=\"c\"} 1"), "{metrics}");
    let waiting = count(&node, "c", "depth") as usize;
    node.consumer("t", "c", 100).finish_messages(waiting);
    node.client().publish("t", "yes");
}

#[test]
fn a_change_that_costs_messages_says_how_many_on_all_nodes_and_asks() {
    let mesh = Mesh::start(2);
    for node in mesh.iter() {
        node.http().post_ok("/topic/create?topic=t", "");
        node.http().post_ok("/channel/create?topic=t&channel=c", "");
        node.client().publish_all("t", &["1", "2", "3"]);
    }
    mesh.iter().for_each(|node| node.wait_for("t", "c", "depth", 3));
    let set = ["policy", "set", "t/*", "max-depth=1 drop"];
    let would = said(&mesh[0], &[&set[..], &["--dry-run"]].concat());
    assert_eq!(would, "max-depth: 4 messages of t/c will be dropped\n");
    let refused = asked(&mesh[0], &set);
    assert!(refused.code == Some(2) && refused.stderr.contains("4 messages of t/c"), "{refused:?}");
    assert!(said(&mesh[0], &["policy", "ls"]).contains("\"policies\": []"), "nothing was changed");
    said(&mesh[0], &[&set[..], &["--yes"]].concat());
    mesh.iter().for_each(|node| node.wait_for("t", "c", "depth", 1));
    said(&mesh[0], &["policy", "set", "t/*", "max-depth=10 drop"]);
    said(&mesh[0], &["policy", "unset", "t/*", "max-depth"]);
}

#[test]
fn a_node_has_policies_of_its_own_until_the_mesh_has_one_for_the_same() {
    let node = Options::new().arg("--policy=t/*: max-attempts=7 drop").arg("--policy=t: keep=1d").start();
    let explained = || -> Value {
        serde_json::from_str(&said(&node, &["policy", "explain", "t/c", "-o", "json"])).expect("it is JSON")
    };
    let own = explained();
    assert_eq!(
        (&own["policies"][1]["value"], &own["policies"][1]["holds"]),
        (&json!("7 drop"), &json!(true)),
        "{own}"
    );
    assert_eq!(own["policies"][1]["by"], "settings of this node", "{own}");
    said(&node, &["policy", "set", "t/*", "max-attempts=5"]);
    wait::until("the mesh covers it", || explained()["policies"][1]["value"] == "5");
    assert_eq!(explained()["policies"].as_array().map(Vec::len), Some(2));
    let directory = tempfile::tempdir().expect("a directory");
    let wrong = Options::new().arg("--policy=t/*: expire=soon").data_path(directory.path());
    let (_, why) = wrong.start_refused();
    assert!(why.contains("10m"), "{why}");
}

#[test]
fn a_mesh_is_made_from_what_another_has() {
    let (from, to) = (Node::start(), Node::start());
    said(&from, &["policy", "set", "t/*", "max-attempts=5"]);
    from.http().post_ok("/topic/create?topic=t", "");
    for channel in ["c", "d"] {
        from.http().post_ok(&format!("/channel/create?topic=t&channel={channel}"), "");
    }
    from.http().post_ok("/channel/pause?topic=t&channel=d", "");
    let exported = said(&from, &["export"]);
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("mesh.toml");
    std::fs::write(&file, &exported).expect("the file is written");
    let import = ["import", file.to_str().expect("it is UTF-8")];

    to.http().post_ok("/topic/create?topic=old", "");
    to.client().publish_all("old", &["1", "2"]);
    assert!(said(&to, &[&import[..], &["--dry-run"]].concat()).contains("would create t/c\n"));
    said(&to, &import);
    assert_eq!(to.channel_stats("t", "d").expect("it exists")["paused"], true);
    assert_eq!(said(&to, &import), "the mesh has all of it already\n");
    let prune = [&import[..], &["--prune"]].concat();
    let refused = asked(&to, &prune);
    assert!(
        refused.code == Some(2) && refused.stderr.contains("delete old; 2 unread messages of old"),
        "{refused:?}"
    );
    // A failed export leaves a file that is empty or ends early.
    for (part, why) in
        [(0, "has no topics"), (exported.len() / 2, "was cut"), (exported.len() - 6, "was cut")]
    {
        std::fs::write(&file, &exported[..part]).expect("the file is written");
        let refused = asked(&to, &[&prune[..], &["--yes"]].concat());
        assert!(refused.code == Some(1) && refused.stderr.contains(why), "{part}: {refused:?}");
    }
    std::fs::write(&file, &exported).expect("the file is written");
    said(&to, &[&prune[..], &["--yes"]].concat());
    assert_eq!(said(&to, &["export"]), exported);
    std::fs::write(&file, "[topics]\n\"a b\" = {}").expect("the file is written");
    let wrong = asked(&to, &import);
    assert!(wrong.code == Some(1) && wrong.stderr.contains("a b"), "{wrong:?}");
}

#[test]
fn the_counter_of_dead_letters_exists_before_the_first_one() {
    let policies = ["tried: max-attempts=3", "old: expire=1h dead", "dropped: max-attempts=3 drop"];
    let node = Node::start();
    node.http().post_ok("/topic/create?topic=t", "");
    for (channel, policy) in policies.map(|policy| policy.split_once(": ").expect("it has a colon")) {
        node.http().post_ok(&format!("/channel/create?topic=t&channel={channel}"), "");
        said(&node, &["policy", "set", &format!("t/{channel}"), policy, "--yes"]);
    }
    wait::until("the channels that may get dead letters show 0", || {
        let metrics = node.http().get("/metrics").text();
        let series = metrics.lines().filter_map(|line| line.strip_prefix("bruit_topic_channel_dead_total"));
        series.eq([r#"{topic="t",channel="old"} 0"#, r#"{topic="t",channel="tried"} 0"#])
    });
}

#[test]
fn a_policy_is_answered_as_it_was_understood_or_refused() {
    let node = Node::start();
    assert_eq!(said(&node, &["policy", "set", "t", "keep=50 GiB"]), "keep is 50GiB for t on all nodes\n");
    assert!(asked(&node, &["policy", "set", "t", "keep=500m"]).stderr.contains("500 minutes"));
    for (pattern, typed, says) in [("t", "keep=6M", "180d or 6MiB"), ("t/c", "only=json:/n >= 5", "one key")]
    {
        let refused = asked(&node, &["policy", "set", pattern, typed, "--yes"]);
        assert!(refused.code == Some(1) && refused.stderr.contains(says), "{refused:?}");
    }
    assert_eq!(node.http().post("/policies/set?pattern=t/c&key=only&value=body=de+or+at", "").status, 400);
}

#[test]
fn a_policy_that_reads_bodies_is_tried_on_the_messages_of_all_nodes() {
    let mesh = Mesh::start(2);
    for node in mesh.iter() {
        node.http().post_ok("/topic/create?topic=t", "");
        node.http().post_ok("/channel/create?topic=t&channel=c", "");
        node.client().publish_all("t", &["a|1", "b|2", "no key"]);
    }
    mesh.iter().for_each(|node| node.wait_for("t", "c", "depth", 3));
    for (pattern, typed, says) in [
        ("t/c", "order=by upto:|", "order finds its key in 4 of the last 6 messages"),
        ("t", "dedupe=5m by json:/id", "dedupe finds its key in none of the last 6 messages"),
        ("t/c", "only=upto:| = a", "4 messages of t/c will be finished unseen"),
    ] {
        let set = asked(&mesh[0], &["policy", "set", pattern, typed]);
        assert!(set.code == Some(0) && set.stderr.contains(says), "{set:?}");
    }
}

#[test]
fn a_file_takes_the_values_that_the_command_takes_and_sets_them_once() {
    let node = Node::start();
    let address = format!("--node={}", node.http_address());
    let import = |text: &str| bruit_with(&["import", "-", &address], &[], text.as_bytes());
    let file = r#"[policies]
        a = { keep = "50GB" }
        "a/*" = { expire = "1h30m", only = "json:/country = de, at", max-attempts = 5 }"#;
    let first = import(file);
    assert!(first.code == Some(0) && first.stdout.contains("set expire=\"90m\" for a/*"), "{first:?}");
    assert_eq!(import(file).stdout, "the mesh has all of it already\n");
    let refused = import("[policies]\nb = { keep = '1d' }\n'b/*' = { only = 'json:/n != 5' }");
    assert!(refused.code == Some(1) && refused.stdout.is_empty(), "{refused:?}");
}

#[test]
fn the_policies_that_come_and_go_with_an_sqs_queue_are_audited_without_its_tags() {
    let node = Node::start();
    let http = node.http();
    http.post_ok("/", "Action=CreateQueue&QueueName=q&Tag.1.Key=owner&Tag.1.Value=private");
    http.post_ok("/", "Action=DeleteQueue&QueueUrl=q");
    for did in ["set the policies of the queue q: expire=4d", "unset the policies of the queue q"] {
        wait::until(did, || http.get("/events").text().contains(did));
    }
    assert!(!http.get("/events").text().contains("private"));
}

#[test]
fn sqs_takes_its_extreme_attributes_and_a_fifo_queue_whatever_operators_have_set() {
    let node = Node::start();
    said(&node, &["policy", "set", "*/*", "priority=by header:p"]);
    for (name, lease, retention) in [("least", 1, 60), ("most", 43_200, 1_209_600)] {
        let request = format!(
            "Action=CreateQueue&QueueName={name}.fifo&Attribute.1.Name=FifoQueue&Attribute.1.Value=true\
             &Attribute.2.Name=VisibilityTimeout&Attribute.2.Value={lease}\
             &Attribute.3.Name=MessageRetentionPeriod&Attribute.3.Value={retention}"
        );
        node.http().post_ok("/", request);
    }
}

#[test]
fn a_preview_names_a_stopped_node_whose_messages_it_cannot_count() {
    let mut mesh = Mesh::without_failover(2);
    mesh[1].http().post_ok("/topic/create?topic=t", "");
    mesh[1].http().post_ok("/channel/create?topic=t&channel=c", "");
    mesh[1].client().publish_all("t", &["1", "2", "3"]);
    mesh[0].wait_for_channel_name("t", "c");
    let id = mesh[1].id();
    mesh[1].terminate();
    mesh[0].wait_for_state(&id, "left");

    let preview = |pattern| asked(&mesh[0], &["policy", "set", pattern, "expire=1s", "--dry-run"]);
    for pattern in ["t/c", "*/*"] {
        let ended = preview(pattern);
        assert!(ended.code == Some(4) && ended.stdout.matches("did not respond").count() == 1, "{ended:?}");
    }
    let other = preview("other/c");
    assert!(other.code == Some(0) && other.stderr.contains("1 absent node had no such topic"), "{other:?}");
}
