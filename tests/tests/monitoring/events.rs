//! The mesh's own events: what is recorded, who can read it, and that the topic disturbs nobody.

use bruit_tests::{
    Mesh, Node, Options,
    command::{Ended, bruit},
    copies::{copies, copying, wait_until_safe},
    events::{events, wait_for, wait_until_written},
    wait,
};

fn run(node: &Node, args: &[&str]) -> Ended {
    bruit(&[args, &["--node", &node.http_address().to_string()]].concat())
}

#[test]
fn an_outage_and_a_retirement_are_recorded_and_reach_a_pager() {
    let mut mesh = Mesh::start(3);
    mesh.wait_for_producers("bruit.events", &[0, 1, 2]);
    let mut pager = mesh[0].consumer("bruit.events", "pager", 100);
    mesh[0].wait_for_links("bruit.events", "pager", 2);
    mesh[2].http().post_ok("/policies/set?pattern=orders/*&key=max-attempts&value=5&by=mara", "");
    wait::until("a replica has everything", || {
        mesh[2].http().get("/mesh/copies?nodes=here").json()["holders"][0]["complete"] == true
    });
    let mut page = |text: &str| loop {
        let message = pager.message();
        pager.finish(&message.id);
        if message.text().contains(text) {
            break;
        }
    };
    page("mara set the policy orders/*: max-attempts=5");
    mesh[2].wait_until_done("bruit.events", "pager");
    mesh[2].client().publish_all("orders", &["a", "b", "c"]);
    wait_until_safe(&mesh[2]);
    let id = mesh[2].id();
    mesh[2].kill();
    page(r#""event":"node_down","level":"error""#);
    let failover = wait_for(&mesh[0], "failover_began");
    assert_eq!((&failover["subject"], &failover["messages"]), (&id.as_str().into(), &3.into()));
    assert_eq!(wait_for(&mesh[1], "mara")["node"], id, "a replica has the events of the dead node");
    mesh[2].start_again();
    for kind in ["node_back", "failover_ended"] {
        assert_eq!(wait_for(&mesh[1], kind)["subject"], id);
    }
    assert_eq!(events(&mesh[1], "node_down").iter().filter(|event| event["subject"] == id).count(), 1);
    mesh[2].signal("USR2");
    assert_eq!(wait_for(&mesh[0], "node_retired")["subject"], id);
    let night = run(&mesh[0], &["events", "--since", "-1d", "-o", "table"]).stdout;
    assert!(
        night.contains(" went down") && night.contains(" took over 3 unfinished messages from "),
        "{night}"
    );
}

#[test]
fn messages_without_a_replica_are_at_risk_until_it_is_back() {
    let mut mesh = Mesh::start_with(2, &Options::new().arg("--warn-after=0s"));
    mesh[0].client().publish("orders", "a");
    mesh[1].terminate();
    wait_for(&mesh[0], "node_stopped");
    assert_eq!(wait_for(&mesh[0], "copies_at_risk")["messages"], 1);
    mesh[1].start_again();
    wait_for(&mesh[0], "copies_safe");
}

#[test]
fn a_dead_node_whose_events_nobody_has_is_named() {
    let mut mesh = Mesh::start_with(2, &Options::new().arg("--copies=1"));
    mesh.wait_for_producers("bruit.events", &[0, 1]);
    mesh[1].kill();
    wait_for(&mesh[0], "node_down");
    let ended = run(&mesh[0], &["events"]);
    assert!(ended.code == Some(4) && ended.stderr.contains("are missing: down for"), "{ended:?}");
}

#[test]
fn changes_survive_a_crash_and_are_no_backlog() {
    let mut node = Options::new().arg("--max-topics=1").arg("--warn-unread=1ms").start();
    node.http().post_ok("/policies/set?pattern=*&key=keep&value=1s&by=mara", "");
    wait_until_written(&node, "mara");
    node.http().post_ok("/topic/create?topic=t", "");
    node.http().post_ok("/topic/pause?topic=t&dry=false", "");
    wait_until_written(&node, "127.0.0.1 paused topic t");
    node.crash();
    assert_eq!(events(&node, "change").len(), 3);
    assert_eq!(node.http().get("/ui/data?activity=1").json()["activity"][2]["who"], "mara");
    assert!(run(&node, &["peek", "bruit.events"]).stdout.contains("created topic t"));
    for list in [
        "/topics",
        "/nodes",
        "/debug",
        "/stats",
        "/metrics",
        "/mesh/topics",
        "/mesh/queues",
        "/usage",
        "/policies",
        "/ui/data?rows=9",
    ] {
        assert!(!node.http().get(list).text().contains("bruit.events"), "{list}");
    }
    assert!(!run(&node, &["export"]).stdout.contains("bruit.events"));
    assert_eq!(run(&node, &["doctor"]).code, Some(0));
    assert_eq!(run(&node, &["drain", "--wait"]).code, Some(0));
}

#[test]
fn clients_cannot_write_events_and_the_topic_comes_back_after_a_delete() {
    let node = Node::start();
    node.http().post_ok("/topic/create?topic=before", "");
    wait_until_written(&node, "started");
    for path in ["/pub", "/mpub"] {
        assert_eq!(node.http().post(&format!("{path}?topic=bruit.events"), "x").status, 403);
    }
    let mut client = node.client();
    client.send(bruit_tests::command("PUB bruit.events", b"x"));
    client.expect_error("E_PUB_FAILED PUB failed only nodes publish to bruit.events: choose another topic");
    node.http().post_ok("/channel/create?topic=bruit.events&channel=pager", "");
    let file = node.data_path().join("queues.toml");
    std::fs::write(&file, "[topics.before]\n").expect("a file can be written");
    let pruned = run(&node, &["import", "--prune", "--yes", &file.display().to_string()]);
    assert_eq!(pruned.stdout, "the mesh has all of it already\n", "{pruned:?}");
    node.http().post_ok("/topic/delete?topic=bruit.events", "");
    node.http().post_ok("/topic/create?topic=after", "");
    wait_until_written(&node, "topic after");
    assert_eq!(events(&node, "").len(), 1);
    for (args, code, says) in [
        (["--since", "1d"], 0, "topic after"),
        (["--until", "-1h"], 0, "no events"),
        (["--since", "soon"], 1, "is not a time"),
        (["--since", ""], 1, "is empty"),
        (["-n", "0"], 2, "1..=10000"),
    ] {
        let ended = run(&node, &[&["events", "-o", "table"], &args[..]].concat());
        assert!(ended.code == Some(code) && format!("{ended:?}").contains(says), "{ended:?}");
    }
    let unknown = node.http().get("/events?since=-1d");
    assert!(unknown.header("x-bruit-hint").is_some_and(|hint| hint.starts_with("ignored: since=-1d")));
}

#[test]
fn a_users_topic_of_the_same_name_stays_theirs() {
    let mut node = Options::new().arg("--events=false").start();
    node.client().publish("bruit.events", "mine");
    node.terminate();
    node.start_again_with("--events=true");
    wait::until("the node says so", || node.log().contains("in memory only"));
    node.http().post_ok("/topic/create?topic=t", "");
    node.client().publish("bruit.events", "mine too");
    assert_eq!(node.topic_stats("bruit.events").expect("the topic")["depth"], 2);
    assert!(node.topic_names().contains("bruit.events"));
    assert_eq!(events(&node, "change").len(), 1);
}

#[test]
fn events_that_are_not_written_are_capped() {
    let node = Options::new().arg("--events=false").start();
    (0..1001).for_each(|_| node.http().post_ok("/mesh/log_level?level=warn", ""));
    assert_eq!(events(&node, "change&n=2000").len(), 1000);
    assert_eq!(node.http().get("/events").json()["more"], true);
    assert!(node.topic_names().is_empty());
}

#[test]
fn events_do_not_count_as_copied_or_journalled_messages() {
    let mesh = copying(2, &Options::new());
    wait::until("each node has the other one's events", || {
        mesh[0].http().get("/usage?topic=bruit.events").json()["replicas"].as_array().map(Vec::len) == Some(2)
    });
    assert_eq!(copies(&mesh[1])["owners"], serde_json::json!([]));
    let verified = bruit(&["journal", "verify", &mesh[1].data_path().display().to_string()]);
    assert!(verified.stdout.contains(" 0 messages"), "{verified:?}");
}
